//! The work that watchers and streams do for each other, by counts of reads.

use quorate_etcd_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};

use super::{
    super::{EventPart, History, WatchLimits, WatchStream},
    world::{World, on, story},
};

const NOISE: usize = 6_000;

/// A world whose ring is empty, after much noise and then one change of each of 60 quiet keys.
fn noisy(limits: WatchLimits) -> World {
    let mut world = World::new(WatchLimits { ring_revisions_max: 0, ..limits });
    for number in 0..NOISE {
        world.put(&format!("pods/{number}"), "x");
    }
    for number in 0..60 {
        world.put(&format!("quiet/{number}/k"), "x");
    }
    world
}

fn quiet(number: i64) -> WatchCreateRequest {
    on(&format!("quiet/{number}/"), &format!("quiet/{number}0"), 2 + number * 67)
}

fn keys(responses: &[WatchResponse]) -> Vec<String> {
    let pairs = responses.iter().flat_map(|it| &it.events).map(|it| it.kv.as_ref().unwrap());
    pairs.map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()).collect()
}

fn stream_of(world: &mut World, request: &WatchCreateRequest) -> WatchStream {
    let mut stream = world.hub.open();
    stream.create(&mut world.hub, request);
    stream
}

#[test]
fn resumed_streams_share_one_scan_and_read_only_their_revisions() {
    let mut world = noisy(WatchLimits::default());
    let mut streams: Vec<_> =
        (0..60).rev().map(|number| (stream_of(&mut world, &quiet(number)), Vec::new())).collect();
    while streams.iter().any(|(stream, _)| stream.has_more()) {
        for (stream, responses) in &mut streams {
            responses.extend(world.poll_once(stream, 64 << 10));
        }
    }
    for ((_, responses), number) in streams.iter().rev().zip(0..) {
        assert_eq!(keys(responses), [format!("quiet/{number}/k")]);
    }
    // Each scan also sees the change that ends it.
    assert!((NOISE..NOISE + 200).contains(&world.past.scanned_keys.get()));
    assert_eq!(world.past.read_revisions.get(), 60);
}

#[test]
fn many_watchers_of_one_stream_read_only_their_revisions() {
    for (revision_events_max, is_exact) in [(1 << 16, true), (5, false)] {
        let mut world = noisy(WatchLimits { revision_events_max, ..WatchLimits::default() });
        let mut stream = stream_of(&mut world, &on("pods/", "pods0", 0));
        (0..30).for_each(|number| stream.create(&mut world.hub, &quiet(number)));
        let mut told = keys(&world.drain(&mut stream));
        told.sort_by_key(|key| (key.len(), key.clone()));
        assert_eq!(told, (0..30).map(|number| format!("quiet/{number}/k")).collect::<Vec<_>>());
        assert_eq!(world.past.read_revisions.get() == 30, is_exact);
    }
}

#[test]
fn poll_passes_a_bounded_number_of_known_spans() {
    let mut world = noisy(WatchLimits { slice_steps: 64, ..WatchLimits::default() });
    let mut first = stream_of(&mut world, &on("none", "", 2));
    world.drain(&mut first);
    let mut second = stream_of(&mut world, &on("none", "", 2));
    let mut polls = 0;
    world.past.scanned_keys.set(0);
    while second.has_more() {
        world.poll_once(&mut second, usize::MAX);
        polls += 1;
    }
    assert_eq!((polls, world.past.scanned_keys.get()), (4, 0), "seven spans, two in a poll");
}

#[test]
fn index_of_keys_stays_within_its_bytes() {
    for key_index_bytes_max in [0, 12_000] {
        let mut world = noisy(WatchLimits { key_index_bytes_max, ..WatchLimits::default() });
        for number in 0..2 {
            let mut stream = stream_of(&mut world, &quiet(number));
            assert_eq!(keys(&world.drain(&mut stream)), [format!("quiet/{number}/k")]);
            let bytes = world.hub.shared.keys.bytes();
            assert!((key_index_bytes_max / 3..=key_index_bytes_max).contains(&bytes), "{bytes}");
        }
    }
}

#[test]
fn span_of_a_newer_view_reveals_nothing_to_an_older_one() {
    let limits = WatchLimits { ring_revisions_max: 0, ..WatchLimits::default() };
    let mut world = World::new(limits);
    let mut older = World::new(limits);
    world.puts("a", 3);
    older.puts("a", 3);
    let [mut early, mut late] = [(); 2].map(|()| stream_of(&mut world, &on("a", "", 2)));
    early.pull(&mut world.hub);
    world.puts("a", 2);
    world.drain(&mut late);
    let told = early.poll(&older.past, usize::MAX).unwrap();
    assert_eq!(story(&told), ["created 0 @4", "events 0 @4: +a +a +a"]);
    assert_eq!(story(&world.drain(&mut early)), ["events 0 @6: +a +a"]);
}

#[test]
fn restored_store_shares_nothing_with_the_one_before() {
    let limits = WatchLimits { ring_revisions_max: 0, ..WatchLimits::default() };
    let mut world = World::new(limits);
    let mut restored = World::new(limits);
    world.puts("a", 2);
    restored.puts("b", 2);
    let mut stream = stream_of(&mut world, &on("a", "", 2));
    world.drain(&mut stream);
    world.past = restored.past;
    world.hub.restored(world.past.revision());
    assert_eq!(keys(&world.watch(&mut stream, &on("b", "", 2))), ["b", "b"]);
}

/// The events that the next poll yields.
fn encodings(world: &mut World, stream: &mut WatchStream) -> Vec<EventPart> {
    stream.pull(&mut world.hub);
    let messages = stream.poll_messages(&world.past, usize::MAX).unwrap();
    messages.iter().flat_map(|message| message.parts().to_vec()).collect()
}

fn is_same(one: &EventPart, other: &EventPart) -> bool {
    let (EventPart::Encoded(one), EventPart::Encoded(other)) = (one, other) else { return false };
    one.as_ptr() == other.as_ptr()
}

fn with_previous() -> WatchCreateRequest {
    WatchCreateRequest { prev_kv: true, ..on("a", "", 0) }
}

#[test]
fn event_is_built_once_for_all_streams() {
    let mut world = World::new(WatchLimits::default());
    world.put("a", "1");
    let requests = [with_previous(), on("a", "", 0), with_previous(), on("a", "", 0)];
    let mut streams = requests.map(|request| stream_of(&mut world, &request));
    world.put("a", "2");
    let [a, b, c, d] = streams.each_mut().map(|stream| encodings(&mut world, stream).remove(0));
    assert!(is_same(&a, &c) && is_same(&b, &d) && a != b);
    assert_eq!(world.past.read_previous.get(), 1);
}

#[test]
fn encodings_are_bounded_in_number_and_size() {
    let mut world = World::new(WatchLimits { encoded_events_max: 4, ..WatchLimits::default() });
    let [mut first, mut second] = [(); 2].map(|()| stream_of(&mut world, &on("a", "", 0)));
    world.puts("a", 6);
    world.put("a", &"x".repeat(3_000));
    let sent = encodings(&mut world, &mut first);
    assert!(matches!(sent[6], EventPart::Large(_)));
    let again = encodings(&mut world, &mut second);
    assert_eq!(sent, again);
    let shared = sent.iter().zip(&again).map(|(one, other)| is_same(one, other));
    assert_eq!(shared.collect::<Vec<_>>(), [false, false, true, true, false, false, false]);
}

#[test]
fn watchers_of_one_stream_share_a_large_event() {
    let mut world = World::new(WatchLimits::default());
    world.put("a", &"x".repeat(3_000));
    let mut stream = stream_of(&mut world, &with_previous());
    stream.create(&mut world.hub, &with_previous());
    world.delete("a");
    assert_eq!(encodings(&mut world, &mut stream).len(), 2);
    assert_eq!(world.past.read_previous.get(), 1);
}

/// etcd-semantics#watch-prev-kv
#[test]
fn shared_previous_value_is_missing_once_it_is_compacted() {
    let mut world = World::new(WatchLimits::default());
    world.put("a", "1");
    let [mut early, mut late] = [(); 2].map(|()| stream_of(&mut world, &with_previous()));
    let revision = world.put("a", "2");
    assert!(world.drain(&mut early)[1].events[0].prev_kv.is_some());
    world.compact(revision);
    assert!(world.drain(&mut late)[1].events[0].prev_kv.is_none());
}

/// The first watchers need one event of each revision, so only that is read, and their delivery
/// takes several polls.
#[test]
fn partly_read_revision_is_not_kept_for_a_later_watcher() {
    let limits = WatchLimits { ring_revisions_max: 0, revision_events_max: 1, ..<_>::default() };
    let mut world = World::new(limits);
    world.write(&["a", "b", "c", "d", "e"].map(|key| (key, Some(""))));
    let mut stream = stream_of(&mut world, &on("a", "", 2));
    (0..2).for_each(|_| stream.create(&mut world.hub, &on("a", "", 2)));
    let first = keys(&world.poll_once(&mut stream, usize::MAX));
    assert!((1..3).contains(&first.len()), "the revision is under way: {first:?}");
    let rest = keys(&world.watch(&mut stream, &on("b", "", 2)));
    assert_eq!([first, rest].concat(), ["a", "a", "a", "b"]);
}

#[test]
fn aging_drops_old_revisions_and_their_encodings() {
    let mut world = World::new(WatchLimits::default());
    let mut stream = stream_of(&mut world, &on("a", "", 0));
    let mut age_after = |puts| {
        world.puts("a", puts);
        world.drain(&mut stream);
        let bytes = world.hub.age().finish(0);
        let stats = world.hub.stats();
        (stats.ring_revisions, bytes - stats.ring_bytes)
    };
    let [three, two, none] = [3, 2, 0].map(&mut age_after);
    assert_eq!([three.0, two.0, none.0], [3, 2, 0]);
    assert!(two.1 > none.1 && (three.1 - none.1) * 2 == (two.1 - none.1) * 3);
    assert_eq!(world.hub.stats().ring_bytes, 0);
    assert_eq!(keys(&world.watch(&mut stream, &on("a", "", 2))).len(), 5);
}

#[test]
fn aging_keeps_the_revisions_of_a_slow_stream_through_a_compaction() {
    let mut world = World::new(WatchLimits::default());
    let mut slow = stream_of(&mut world, &on("a", "", 0));
    world.drain(&mut slow);
    world.puts("b", 2);
    world.puts("a", 3);
    for _ in 0..3 {
        world.hub.age().finish(0);
    }
    assert_eq!(world.hub.stats().ring_revisions, 3);
    world.compact(6);
    assert_eq!(story(&world.drain(&mut slow)), ["events 0 @6: +a +a +a"]);
}

#[test]
fn aging_drops_the_index_of_keys_below_a_revision() {
    let mut world = noisy(WatchLimits::default());
    let scanned_after = |world: &mut World, index_from| {
        world.hub.age().finish(index_from);
        world.past.scanned_keys.set(0);
        let mut stream = stream_of(world, &quiet(0));
        assert_eq!(keys(&world.drain(&mut stream)), ["quiet/0/k"]);
        (world.past.scanned_keys.get() + 500) / 1_000
    };
    let scans = [0, 0, 2_500, i64::MAX].map(|index_from| scanned_after(&mut world, index_from));
    assert_eq!(scans, [6, 0, 2, 6]);
    world.hub.age().finish(i64::MAX);
    assert_eq!(world.hub.shared.keys.bytes(), 0);
}

#[test]
fn limits_shrink_into_a_budget() {
    for bytes_max in [0, 1 << 20, 30 << 20] {
        let bytes = WatchLimits::default().within(bytes_max).cache_bytes();
        assert!((bytes_max / 2..=bytes_max).contains(&bytes), "{bytes} of {bytes_max}");
    }
}
