//! Tasks that run while their member leads.

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::*;

/// Reports the end of a task.
struct Running(UnboundedSender<&'static str>);

impl Drop for Running {
    fn drop(&mut self) {
        _ = self.0.send("dropped");
    }
}

#[tokio::test]
async fn task_runs_in_each_term_of_its_member_and_ends_with_it() {
    let cluster = Cluster::new(29301, 3);
    let network = Network::default();
    let members = [1, 2, 3].map(|id| started(network.config(&cluster, id)));
    lead(&members[1]).await;
    let (events, mut heard) = unbounded_channel();
    let first = members[0].clone();
    let task = tokio::spawn(async move {
        let task = || async {
            events.send("begun").unwrap();
            let _running = Running(events.clone());
            std::future::pending::<()>().await;
        };
        first.while_leading(task).await
    });
    add(&members[0], 0..1).await;
    assert!(heard.is_empty());
    let mut hears =
        async |event| assert_eq!(timeout(PATIENCE, heard.recv()).await, Ok(Some(event)));
    lead(&members[0]).await;
    hears("begun").await;
    lead(&members[2]).await;
    hears("dropped").await;
    lead(&members[0]).await;
    hears("begun").await;
    network.mute(&[1]);
    hears("dropped").await;
    members[0].stop_async().await.unwrap();
    assert_eq!(task.await.unwrap(), Err(Error::Stopped));
}

#[tokio::test]
async fn task_begins_after_the_replay() {
    let cluster = Cluster::new(29302, 1);
    let gate = Gate::default();
    let member = gated(cluster.config(1), &gate);
    assert_eq!(member.propose(&()).await, Ok(1));
    drop(member);
    gate.set_closed(true);
    // The replay outlasts several requests.
    let member = gated(cluster.config(1).request_timeout(Duration::from_millis(100)), &gate);
    until(async || member.leader() == Some(1)).await;
    let mut task = begin(member.while_leading(|| std::future::ready(member.applied())));
    tokio::select! {
        early = &mut task => panic!("{early:?}"),
        () = until(async || metric(&member, "quorate_reads_failed_total") >= 2) => {}
    }
    let commit = metric(&member, "quorate_commit_index");
    gate.set_closed(false);
    assert!(task.await.unwrap() >= commit - 1);
}

#[tokio::test]
async fn task_and_wait_of_a_removed_group_end() {
    let cluster = Cluster::new(29303, 1);
    let member = started(cluster.config(1).groups(|_| Ok(Numbers::default())));
    member.create_group(7, &[1]).await.unwrap();
    let group = member.replica::<Numbers>(7).await.unwrap();
    assert_eq!(group.while_leading(async || group.propose(&0).await).await, Ok(Ok(1)));
    let task = begin(group.while_leading(std::future::pending::<()>));
    let wait = begin(group.wait_until(|_| None::<()>).local());
    member.remove_group(7).await.unwrap();
    for ended in timeout(PATIENCE, async { [task.await, wait.await] }).await.unwrap() {
        assert!(matches!(ended, Err(Error::GroupRemoved | Error::NotHere)), "{ended:?}");
    }
}
