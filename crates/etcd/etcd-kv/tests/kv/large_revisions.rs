//! Watches across revisions that are too large for one step: the same events, in bounded polls.

use std::{cell::Cell, sync::Arc};

use prost::Message;
use quorate_etcd_kv::{
    Budget, ChangeSearch, Command, KeyRange, LargeRevision, Predecessor, ReadError, Reader,
    RevisionEvents, StoreLimits, TakeEvent, WatchHub, WatchStream,
    watch::{ChangeId, History, VisitKey, WatchLimits},
};
use quorate_etcd_proto::{
    etcdserverpb::{self as pb, WatchCreateRequest, WatchResponse},
    mvccpb::{Event, KeyValue},
};

use crate::world::{World, bytes, delete_request, op_put, put};

const KEYS: usize = 600;
const CHANGES_MAX: usize = 20;
const SLICE_STEPS: usize = 50;

fn limits() -> WatchLimits {
    WatchLimits {
        revision_changes_max: CHANGES_MAX,
        slice_steps: SLICE_STEPS,
        fragment_bytes: 500,
        ..WatchLimits::default()
    }
}

/// Counts the events and previous values that are read.
struct Counting(Reader, Cell<usize>);

impl History for Counting {
    fn revision(&self) -> i64 {
        self.0.revision()
    }

    fn compact_revision(&self) -> i64 {
        self.0.compact_revision()
    }

    fn changed_keys(&self, from: i64, visit: &mut VisitKey<'_>) -> Result<(), ReadError> {
        self.0.changed_keys(from, visit)
    }

    fn revisions(
        &self,
        wanted: &[i64],
        bytes_max: usize,
    ) -> Result<Vec<Arc<RevisionEvents>>, ReadError> {
        let run = self.0.revisions(wanted, bytes_max)?;
        assert!(run.iter().all(|revision| revision.changes() <= CHANGES_MAX));
        Ok(run)
    }

    fn changes(
        &self,
        wanted: &[ChangeId],
        bytes_max: usize,
    ) -> Result<Vec<Arc<RevisionEvents>>, ReadError> {
        self.0.changes(wanted, bytes_max)
    }

    fn large_revision(&self, from: i64, max: usize) -> Result<Option<LargeRevision>, ReadError> {
        self.0.large_revision(from, max)
    }

    fn search(
        &self,
        search: &mut ChangeSearch,
        keys: KeyRange<'_>,
        budget: &mut Budget,
        take: &mut TakeEvent<'_>,
    ) -> Result<bool, ReadError> {
        self.0.search(search, keys, budget, &mut |event, budget| {
            self.1.update(|count| count + 1);
            take(event, budget)
        })
    }

    fn previous(
        &self,
        change: &KeyValue,
        place: Option<Predecessor>,
    ) -> Result<Option<KeyValue>, ReadError> {
        self.1.update(|count| count + 1);
        self.0.previous(change, place)
    }
}

fn key(number: usize) -> String {
    format!("k/{number:03}")
}

/// All keys with the lease 1, each in a revision of its own.
fn filled() -> World {
    let mut world = World::new();
    world.grant(1, 60).unwrap();
    for number in 0..KEYS {
        world.try_put(pb::PutRequest { lease: 1, ..put(&key(number), "v") }).unwrap();
    }
    world
}

/// A deletion, a revocation, and a transaction whose changes are not in key order.
fn large_commands() -> [Command; 3] {
    let success = (0..100).map(|number| op_put(&key(number * 37 % 100 * 6), "w")).collect();
    [
        Command::DeleteRange(delete_request("k/", "k0")),
        Command::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 }),
        Command::Txn(pb::TxnRequest { success, ..Default::default() }),
    ]
}

fn on(key: &str, end: &str, start_revision: i64) -> WatchCreateRequest {
    let key = bytes(key);
    let range_end = bytes(end);
    WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() }
}

/// All responses with events, and the number of polls.
fn drain(
    world: &World,
    hub: &mut WatchHub,
    stream: &mut WatchStream,
) -> (Vec<WatchResponse>, usize) {
    let history = Counting(world.reader(), Cell::new(0));
    let mut all = Vec::new();
    for polls in 1..100_000 {
        stream.pull(hub);
        for message in stream.poll_messages(&history, usize::MAX).unwrap() {
            let decoded = WatchResponse::decode(&message.encode_to_vec()[..]).unwrap();
            assert_eq!(message.events(), decoded.events.len());
            assert_eq!(message.into_response(), decoded);
            all.extend(Some(decoded).filter(|response| !response.created));
        }
        assert!(history.1.take() <= SLICE_STEPS, "poll {polls} read too much");
        if !stream.has_more() {
            return (all, polls);
        }
    }
    panic!("the stream never catches up");
}

fn expected(world: &World, request: &WatchCreateRequest, revision: i64) -> Vec<Event> {
    let reader = world.reader();
    let keys = KeyRange::new(&request.key, &request.range_end);
    let mut events = reader.events(revision, 1, usize::MAX).unwrap()[0].events.clone();
    events.retain(|event| keys.contains(&event.kv.as_ref().unwrap().key));
    for event in &mut events {
        event.prev_kv = reader.key_before(&event.kv.as_ref().unwrap().key, revision).unwrap();
    }
    events
}

#[test]
fn large_revision_arrives_whole_in_bounded_polls() {
    let ranges = [("\0", "\0"), ("k/", "k0"), ("k/100", "k/130"), ("k/006", ""), ("k/590", "\0")];
    for (command, is_live) in large_commands().iter().flat_map(|it| [(it, true), (it, false)]) {
        let mut world = filled();
        let revision = world.revision() + 1;
        let mut hub = WatchHub::new(world.revision(), limits());
        let mut stream = hub.open();
        let requests = ranges.map(|(key, end)| on(key, end, revision));
        let output = world.apply_run(std::slice::from_ref(command));
        if !is_live {
            hub.publish(&output.revisions);
        }
        for request in &requests {
            stream.create(&mut hub, request);
        }
        hub.publish(&output.revisions);
        let (responses, _) = drain(&world, &mut hub, &mut stream);
        assert_eq!(responses.len(), requests.len(), "one response for each watcher");
        for (response, request) in responses.iter().zip(&requests) {
            assert_eq!(response.events, expected(&world, request, revision));
            assert!(!response.fragment);
        }
    }
}

#[test]
fn watchers_of_other_keys_skip_a_large_revision() {
    let mut world = filled();
    let before = world.put("other/a", "1");
    world.delete("k/", "k0");
    world.put("other/a", "2");
    let mut hub = WatchHub::new(world.revision(), limits());
    let mut stream = hub.open();
    stream.create(&mut hub, &on("other/a", "", before));
    stream.create(&mut hub, &on("other/", "other0", before));
    let (responses, polls) = drain(&world, &mut hub, &mut stream);
    assert_eq!(responses.iter().map(|it| it.events.len()).sum::<usize>(), 4);
    assert_eq!(polls, 3, "before, across and after the deletion");
}

#[test]
fn fragments_of_a_large_revision_are_bounded_and_marked() {
    let mut world = filled();
    world.delete("k/", "k0");
    let mut hub = WatchHub::new(world.revision(), limits());
    let mut stream = hub.open();
    let request = WatchCreateRequest { fragment: true, ..on("k/", "k0", world.revision()) };
    stream.create(&mut hub, &request);
    let (responses, _) = drain(&world, &mut hub, &mut stream);
    let (last, others) = responses.split_last().unwrap();
    assert!(!last.fragment && others.iter().all(|it| it.fragment));
    assert!(responses.iter().all(|it| it.encoded_len() < limits().fragment_bytes));
    let events: Vec<_> = responses.into_iter().flat_map(|it| it.events).collect();
    assert_eq!(events, expected(&world, &request, world.revision()));
}

#[test]
fn compaction_during_a_large_revision_cancels_without_a_part_of_it() {
    let mut world = filled();
    world.delete("k/", "k0");
    let mut hub = WatchHub::new(world.revision(), limits());
    let mut stream = hub.open();
    stream.create(&mut hub, &on("k/", "k0", world.revision()));
    for _ in 0..40 {
        stream.pull(&mut hub);
        stream.poll(&world.reader(), usize::MAX).unwrap();
    }
    assert!(stream.unfinished_bytes() > 0);
    let later = world.put("other", "1");
    world.compact(later).unwrap();
    let (responses, _) = drain(&world, &mut hub, &mut stream);
    let told: Vec<_> = responses.iter().map(|it| (it.compact_revision, it.events.len())).collect();
    assert_eq!((told, stream.unfinished_bytes()), (vec![(later, 0)], 0));
}

#[test]
fn sliced_publication_wakes_matching_streams_and_those_that_came_meanwhile() {
    let mut world = filled();
    let mut hub = WatchHub::new(world.revision(), limits());
    let [mut matching, mut other, mut late] = [(); 3].map(|()| hub.open());
    matching.create(&mut hub, &on("k/599", "", 0));
    other.create(&mut hub, &on("other", "", 0));
    let revisions = world.apply_run(&large_commands()[..1]).revisions;
    let keys: Vec<_> = revisions[0].keys().collect();
    hub.survey(revisions[0].revision, &keys[..300]);
    late.create(&mut hub, &on("k/000", "", 0));
    hub.survey(revisions[0].revision, &keys[300..]);
    assert_eq!(hub.publish(&revisions), [matching.id(), late.id()]);
    assert_eq!(drain(&world, &mut hub, &mut late).0.len(), 1);
}

#[test]
fn deletion_with_too_many_bytes_of_keys_keeps_none_and_reaches_its_watchers() {
    for command in &large_commands()[..2] {
        let limits_of_store = StoreLimits { deletion_part_bytes: 1_000, ..StoreLimits::default() };
        let mut world = filled();
        world.store = world.store.with_limits(limits_of_store);
        let mut hub = WatchHub::new(world.revision(), limits());
        let [mut matching, mut other] = [(); 2].map(|()| hub.open());
        matching.create(&mut hub, &on("k/599", "", 0));
        other.create(&mut hub, &on("other", "", 0));
        let revisions = world.apply_run(std::slice::from_ref(command)).revisions;
        assert_eq!((revisions[0].changes(), revisions[0].keys().count()), (KEYS, 0));
        assert!(hub.publish(&revisions).contains(&matching.id()));
        assert_eq!(drain(&world, &mut hub, &mut matching).0.len(), 1);
        assert_eq!(drain(&world, &mut hub, &mut other).0, []);
    }
}
