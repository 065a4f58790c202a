//! Clients of one token, of which one catches up on history or gets an oversized event.

use std::task::Waker;

use super::*;
use crate::watch::hub::placement::CATCH_UP_SESSIONS_MAX;

#[tokio::test(start_paused = true)]
async fn catch_up_does_not_delay_the_progress_of_others() {
    let world = World::new();
    let [mut live, mut behind, mut resumed] = [""; 3].map(|token| world.client(token));
    live.watch("a", 0).await;
    for key in ["old", "b", "old"] {
        world.put(key);
    }
    world.change(|state| state.slow_keys = vec!["ns/old"]);
    behind.watch("old", 1).await;
    resumed.watch("b", 2).await;
    assert_eq!(resumed.next().await.events.len(), 1);
    let began = Instant::now();
    assert_eq!([live.progress().await, resumed.progress().await], [4, 4]);
    assert!(began.elapsed() < PROGRESS_RETRY);

    behind.ask_in_vain(PROGRESS_INTERVAL * 2).await;
    world.change(|state| state.slow_keys.clear());
    for revision in [2, 4] {
        assert_eq!(behind.next().await.events[0].kv.as_ref().unwrap().mod_revision, revision);
    }
    let progress = behind.next().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 4));
    assert_eq!(world.metric("upstream_watch_streams").await, 1);
    assert_eq!(world.metric("upstream_watches").await, 3);
    world.put("old");
    assert_eq!(behind.events().await, [(0, 5)]);
}

#[tokio::test(start_paused = true)]
async fn catch_up_streams_are_bounded_and_end_with_their_watches() {
    let world = World::new();
    let keys = ["ns/0", "ns/1", "ns/2", "ns/3", "ns/4", "ns/5", "ns/6"];
    world.change(|state| state.slow_keys = keys.into());
    let mut client = world.client("");
    for key in keys {
        world.put(&key[3..]);
        client.watch(&key[3..], 1).await;
    }
    assert_eq!(world.metric("upstream_watch_streams").await, 1 + CATCH_UP_SESSIONS_MAX);
    world.change(|state| state.slow_keys.truncate(1));
    assert_eq!(client.events().await.len(), keys.len() - 1);
    assert_eq!(world.metric("upstream_watch_streams").await, 2);
    drop(client);
    assert_eq!(world.metric("upstream_watches").await, 0);
    assert_eq!(world.cluster.0.receiver_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn watch_whose_move_is_refused_goes_on_and_moves_later() {
    let world = World::new();
    let [mut live, mut client] = [""; 2].map(|token| world.client(token));
    live.watch("a", 0).await;
    world.put("a");
    world.change(|state| state.slow_keys = vec!["ns/a"]);
    client.watch("a", 1).await;
    drop(live);
    world.change(|state| (state.slow_keys, state.refuses) = (Vec::new(), true));
    assert_eq!(client.events().await, [(0, 2)]);
    world.put("a");
    assert_eq!(client.events().await, [(0, 3)]);
    world.change(|state| state.refuses = false);
    assert!(client.try_next().await.is_none());
    assert_eq!(world.metric("upstream_watches").await, 1);
    world.put("a");
    assert_eq!(client.events().await, [(0, 4)]);
}

/// Writes, new watches, stalls and restarts in a pseudo-random order.
#[tokio::test(start_paused = true)]
async fn moving_watches_get_each_event_once_and_no_progress_ahead_of_it() {
    for mut seed in 0..40_u64 {
        let mut pick = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            usize::try_from((seed >> 33) % below).unwrap()
        };
        let world = World::new();
        let mut written = Vec::new();
        let mut clients = Vec::new();
        for _ in 0..60 {
            let key = ["ns/a", "ns/b", "ns/c"][pick(3)];
            match pick(12) {
                0 | 1 => {
                    let mut client = world.client("");
                    let start = 1 + pick(written.len() as u64 + 2);
                    let start = i64::try_from(start).unwrap();
                    client.watch(&key[3..], start).await;
                    client.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
                    client.stream.read_requests(&mut Context::from_waker(Waker::noop())).unwrap();
                    clients.push((client, key, start));
                }
                2 => world.change(|state| state.slow_keys = vec![key]),
                3 => world.change(|state| state.delays_answers ^= true),
                4 => world.change(|state| state.epoch += 1),
                5 => drop(time::timeout(PROGRESS_RETRY, std::future::pending::<()>()).await),
                6 | 7 => wait_until_idle().await,
                _ => {
                    world.put(&key[3..]);
                    written.push((key, world.cluster.0.borrow().revision));
                }
            }
        }
        world.change(|state| (state.slow_keys, state.delays_answers) = (Vec::new(), false));
        for (client, key, start) in &mut clients {
            let wanted = written.iter().filter(|it| it.0 == *key && it.1 >= *start);
            let mut wanted = wanted.map(|it| it.1).peekable();
            let mut answers = 0;
            while let Some(response) = client.try_next().await {
                let WatchResponse { header, events, .. } = response.unwrap();
                if let Some(event) = events.first() {
                    assert_eq!(event.kv.as_ref().map(|it| it.mod_revision), wanted.next());
                } else {
                    assert!(wanted.peek().is_none_or(|next| *next > header.unwrap().revision));
                    answers += 1;
                }
            }
            assert_eq!((wanted.next(), answers), (None, 1));
        }
        assert!(world.metric("upstream_watch_streams").await <= 1);
    }
}

#[tokio::test(start_paused = true)]
async fn oversized_event_cancels_only_the_watches_that_want_it() {
    let world = World::new();
    world.change(|state| state.response_bytes_max = Some(2000));
    let [mut both, mut other, mut later] = [""; 3].map(|token| world.client(token));
    let [large, small] = [both.watch("large", 0).await, both.watch("small", 0).await];
    other.watch("small", 0).await;
    later.watch("large", 4).await;
    world.write("large", 1, 3000);
    let canceled = both.next().await;
    assert_eq!((canceled.watch_id, canceled.canceled), (large, true));
    assert!(canceled.cancel_reason.contains("--max-recv-bytes"), "{canceled:?}");
    world.put("small");
    world.put("large");
    assert_eq!(both.events().await, [(small, 3)]);
    assert_eq!(other.events().await, [(0, 3)]);
    assert_eq!(later.events().await, [(0, 4)]);
}
