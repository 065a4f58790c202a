//! The choice of members and connections. No test dials an endpoint.

use std::sync::atomic::AtomicU32;

use super::{
    link::{LONG_CALLS_MAX, LONG_CONNECTIONS_MAX},
    *,
};

/// Without the tasks of [`Members::start`].
fn members(endpoints: &[&str]) -> Members {
    let dialer = Dialer {
        tls: None,
        server_name: None,
        ping_interval: None,
        ping_timeout: PROBE_TIMEOUT,
        pings_idle: false,
        response_bytes_max: usize::MAX,
    };
    let links = endpoints.iter().map(|it| dialer.link(it).unwrap()).collect();
    Members {
        dialer,
        links: watch::Sender::new(links),
        has_warned: Arc::default(),
        logged_changes: Arc::default(),
    }
}

/// The result and the number of attempts of a write whose first `failures` attempts fail.
async fn write(caller: &Caller, failure: fn(String) -> Failure, failures: u32) -> (bool, u32) {
    let attempts = AtomicU32::new(0);
    let attempt = |_| {
        let fails = attempts.fetch_add(1, Relaxed) < failures;
        std::future::ready(if fails { Err(failure(String::new())) } else { Ok(()) })
    };
    let result = members(&["a:1", "b:1"]).try_members(caller, false, attempt).await;
    (result.is_ok(), attempts.into_inner())
}

#[tokio::test]
async fn endpoints_are_compared_by_meaning() {
    for (one, other, is_same) in [
        ("127.0.0.1:2379", "http://127.0.0.1:2379/", true),
        ("http://Member", "member:80", true),
        ("[0:0::1]:1", "http://[::1]:1", true),
        ("[::ffff:127.0.0.1]:1", "127.0.0.1:1", true),
        ("unix:///run/a", "unix:/run/a", true),
        ("unix:///run/a:1", "unix:///tmp/a:1", false),
        ("unix://a:1", "a:1", false),
        ("a:1", "a:2", false),
    ] {
        let links = members(&[one, other]).links();
        assert_eq!(links[0].is_same_endpoint(&links[1]), is_same, "{one} {other}");
    }
}

#[tokio::test]
async fn member_list_keeps_the_current_member_in_another_spelling() {
    let members = members(&["b:1", "gone:1"]);
    let current = members.links().remove(0);
    members.replace(&["http://a:1", "http://b:1", "http://A:1"].map(str::to_owned));
    let links = members.links();
    assert!(is_current(&links, &current));
    assert_eq!(links.iter().map(|it| &it.endpoint).collect::<Vec<_>>(), ["b:1", "http://a:1"]);
}

#[tokio::test(start_paused = true)]
async fn write_waits_for_a_member_only_while_it_is_unsent() {
    let caller = Caller::default();
    assert_eq!(write(&caller, Failure::Unsent, 20).await, (true, 21));
    assert_eq!(write(&caller, Failure::Broken, 20).await, (false, 1));
    let began = time::Instant::now();
    assert!(!write(&caller, Failure::Unsent, u32::MAX).await.0);
    assert_eq!(began.elapsed().as_secs(), MEMBER_WAIT_MAX.as_secs());
    let caller = Caller { requires_leader: true, ..caller };
    assert_eq!(write(&caller, Failure::Unsent, 20).await, (false, 2));
}

#[tokio::test(start_paused = true)]
async fn outage_logs_one_round_of_endpoints() {
    let members = members(&["a:1", "b:1"]);
    let caller = Caller::default();
    let down = |_| std::future::ready(Err::<(), _>(Failure::Unsent(String::new())));
    members.try_members(&caller, false, down).await.unwrap_err();
    assert_eq!(members.logged_changes.load(Relaxed), 2);
    members.try_members(&caller, false, |_| std::future::ready(Ok(()))).await.unwrap();
    assert_eq!(members.logged_changes.load(Relaxed), 0);
}

#[tokio::test]
async fn long_calls_spread_over_a_bounded_number_of_connections() {
    let link = members(&["a:1"]).links().remove(0);
    let most = LONG_CALLS_MAX * LONG_CONNECTIONS_MAX;
    for (count, each) in [(LONG_CALLS_MAX, 1), (most, 1), (2 * most, 2)] {
        let calls: Vec<_> = (0..count).map(|_| link.long_connection()).collect();
        assert!(calls.iter().all(|it| Arc::strong_count(it) - 1 == each * LONG_CALLS_MAX));
    }
}
