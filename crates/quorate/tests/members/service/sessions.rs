//! The handle that numbers and repeats commands.

use super::*;

#[tokio::test]
async fn session_repeats_a_command_and_returns_its_first_answer() {
    let cluster = Cluster::new(29305, 1);
    let gate = Gate::default();
    let member = gated(cluster.config(1).request_timeout(Duration::from_millis(100)), &gate);
    let mut session = member.session();
    assert_eq!(session.propose(&()).await, Ok(1));
    gate.set_closed(true);
    let commit = || metric(&member, "quorate_commit_index");
    let before = commit();
    let call = tokio::spawn(async move { (session.propose(&()).await, session) });
    // One entry may be a tick of the sessions' clock.
    until(async || commit() >= before + 4).await;
    gate.set_closed(false);
    let (answer, mut session) = call.await.unwrap();
    assert_eq!(answer, Ok(2));
    assert_eq!(session.propose(&()).await, Ok(3));
}

#[tokio::test]
async fn unknown_outcome_is_settled_at_another_member() {
    let cluster = Cluster::new(29306, 3);
    let network = Network::default();
    let members = [1, 2, 3].map(|id| started(network.config(&cluster, id)));
    lead(&members[0]).await;
    let mut session = members[2].session();
    assert!(matches!(session.retry_at(&members[2]).await, Err(Error::Invalid(_))));
    assert_eq!(session.propose(&0).await, Ok(1));
    drop(begin(session.propose(&1)));
    members[2].stop_async().await.unwrap();
    let error = session.retry_at(&members[2]).await.unwrap_err();
    assert!(matches!(error, Error::Unknown(why) if why.contains("has ended")), "{error}");
    let elsewhere = Cluster::new(29307, 1);
    let stranger = started(elsewhere.config(1).cluster_name("another"));
    let error = session.retry_at(&stranger).await.unwrap_err();
    assert!(error.to_string().contains("another group"), "{error}");
    assert_eq!(session.retry_at(&members[1]).await, Ok(2));
    assert_eq!(session.propose(&2).await, Ok(3));
    has(&members[0], 3).await;
    assert_eq!(members[2].session().propose(&3).await, Err(Error::Stopped));

    network.mute(&[2]);
    let mut session = session.timeout(Duration::from_millis(50));
    assert_eq!(session.propose(&3).await, Err(Error::Timeout));
    network.mute(&[]);
    assert_eq!(session.timeout(PATIENCE).retry_at(&members[0]).await, Ok(4));
}

#[tokio::test]
async fn expired_session_is_replaced_only_for_a_new_command() {
    let cluster = Cluster::new(29308, 1);
    let member = started(cluster.config(1).session_timeout(Duration::from_secs(1)));
    let mut session = member.session();
    let expires = || until(async || metric(&member, "quorate_sessions") == 0);
    assert_eq!(session.propose(&0).await, Ok(1));
    expires().await;
    assert_eq!(session.propose(&1).await, Ok(2));
    expires().await;
    assert_eq!(session.retry_at(&member).await, Err(Error::SessionExpired));
    assert_eq!(session.propose(&2).await, Ok(3));
    has(&member, 3).await;
}

#[tokio::test]
async fn dropped_session_is_closed() {
    let (member, _root) = alone();
    let mut session = member.session();
    assert_eq!(session.propose(&"a".into()).await, Ok(1));
    assert_eq!(metric(&member, "quorate_sessions"), 1);
    drop(session);
    until(async || metric(&member, "quorate_sessions") == 0).await;
}
