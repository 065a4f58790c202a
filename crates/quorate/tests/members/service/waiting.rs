//! Waits for a condition on the state.

use super::*;

#[tokio::test]
async fn wait_outlasts_the_request_timeout_and_ends_at_its_own() {
    let cluster = Cluster::new(29304, 2);
    let first = started(cluster.config(1).request_timeout(Duration::from_millis(100)));
    let waiter = first.clone();
    let wait = tokio::spawn(async move { waiter.wait_until(|it| it.0.get(2).copied()).await });
    // The local state would do, but without a majority it is not known to be current.
    let limit = Duration::from_millis(500);
    let began = Instant::now();
    assert_eq!(first.wait_until(|_| Some(())).timeout(limit).await, Err(Error::Timeout));
    assert!(began.elapsed() >= limit);
    assert_eq!(first.wait_until(|_| Some(())).local().await, Ok(()));
    let second = cluster.start(2);
    add(&second, 0..2).await;
    first.wait_until(|it| it.0.get(1).copied()).await.unwrap();
    assert_eq!(first.wait_until(|_| None::<()>).timeout(limit).await, Err(Error::Timeout));
    add(&second, 2..3).await;
    assert_eq!(timeout(PATIENCE, wait).await.unwrap().unwrap(), Ok(2));
}

#[test]
fn wait_needs_no_runtime_and_ends_with_its_member() {
    let (member, _root) = alone();
    let (looks, looked) = channel();
    std::thread::scope(|scope| {
        let look = move |it: &Journal| looks.send(it.0.len()).err().map(drop);
        let wait = scope.spawn(|| block_on(member.wait_until(look).timeout(PATIENCE)));
        assert_eq!(looked.recv(), Ok(0));
        block_on(member.propose(&"a".into())).unwrap();
        assert!(looked.iter().any(|count| count == 1));
        member.stop().unwrap();
        assert_eq!(wait.join().unwrap(), Err(Error::Stopped));
    });
}
