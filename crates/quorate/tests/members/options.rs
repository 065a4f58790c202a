//! The options of proposals and reads.

use quorate::Error;

use super::{cluster::*, transports::Channels, *};

#[tokio::test]
async fn read_after_a_proposals_index_sees_it_at_a_member_that_lagged() {
    let cluster = Cluster::new(28404, 1);
    let channels = Channels::default();
    let start = |id| started(cluster.config(id).transport(channels.clone()));
    let first = start(1);
    first.add_learner(2, cluster.address(2)).await.unwrap();
    let second = start(2);
    has(&second, 0).await;
    let links = std::mem::take(&mut *channels.0.lock().unwrap());
    let request = first.open_session().await.unwrap();
    let (answer, index) = first.propose(&7).session(request).with_index().await.unwrap();
    let (again, later) = first.propose(&7).with_index().session(request).await.unwrap();
    assert!((answer, again) == (1, 1) && later > index);
    let read = || second.read(|numbers| numbers.0.clone());
    assert_eq!(read().local().await, Ok(vec![]));
    assert_eq!(read().after(index).local().timeout(Duration::ZERO).await, Err(Error::Timeout));
    *channels.0.lock().unwrap() = links;
    assert_eq!(read().after(index).await, Ok(vec![7]));
}

#[test]
fn timeout_of_one_call_ends_it_without_a_runtime() {
    let cluster = Cluster::new(28405, 2);
    // The other initial member never starts.
    let member = started(cluster.config(1).request_timeout(Duration::MAX));
    let timeout = Duration::from_millis(50);
    let began = Instant::now();
    assert_eq!(block_on(member.propose(&0).timeout(timeout)), Err(Error::Timeout));
    assert!(began.elapsed() >= timeout);
    assert_eq!(block_on(member.read(|_| ()).timeout(timeout)), Err(Error::Timeout));
    member.stop().unwrap();
    assert_eq!(block_on(member.propose(&0).timeout(PATIENCE)), Err(Error::Stopped));
}

#[tokio::test]
async fn command_that_is_too_large_or_never_polled_has_no_effect() {
    let (member, _root) = alone();
    drop(member.propose(&"unsent".into()));
    let large = "x".repeat(quorate::COMMAND_BYTES_MAX + 1);
    assert_eq!(member.propose(&large).await, Err(Error::TooLarge));
    assert_eq!(member.propose(&"first".into()).timeout(PATIENCE).await, Ok(1));
}
