//! The comparison of the initial members' directories.

use bytes::Bytes;
use quorate_node::{Entry, NodeIo};
use quorate_raft::{EntryId, EntryKind, EntryMeta, HardState, Index, IoToken, SnapshotMeta};

use super::*;

/// A member that was added later.
const THREE: NodeId = NodeId(3);

fn entry(payload: &'static [u8]) -> Entry {
    let bytes = u32::try_from(payload.len()).unwrap();
    let meta = EntryMeta { term: Term(1), kind: EntryKind::Normal, bytes };
    Entry { meta, payload: Bytes::from_static(payload) }
}

/// Takes each byte of an entry for a directory of the peer.
fn directories_of_two(entry: &Entry) -> Vec<(NodeId, DirectoryId)> {
    entry.payload.iter().map(|byte| (TWO, DirectoryId(u64::from(*byte)))).collect()
}

impl Guarded {
    /// Hears a statement that confirms this start.
    fn hear_founders(&self, founders: Vec<(NodeId, DirectoryId)>) {
        let known = vec![self.shown()];
        let statement =
            Statement { wants_reply: false, starts: starts(&[7]), known, founders, standing: None };
        assert_eq!(self.guard.screen(self, TWO, statement.encode()), None);
    }

    /// Replaces the log from `index` on by one entry, for [`directories_of_two`].
    fn append(&self, index: u64, payload: &'static [u8]) {
        self.process.host.note_log_writes(&[NodeIo::Save {
            group: SYSTEM_GROUP,
            token: IoToken(1),
            hard_state: None,
            first: Index(index),
            entries: vec![entry(payload)],
        }]);
    }
}

#[test]
fn late_founder_is_held_and_ignored_if_its_log_has_another_directory() {
    for (theirs, is_foreign) in [(0, false), (1, true)] {
        let one = Guarded::off(&MemoryVfs::new());
        one.guard.open(settings()).unwrap();
        one.guard.count_start(1).unwrap();
        let host = &one.process.host;
        let me = host.identity.me;
        let own = host.peer_info().directory;
        host.learn_directories([(me, own)]).unwrap();
        one.meet(ANSWERS);
        assert!(!one.passes_message());
        assert_eq!(one.said().pop().unwrap().founders, [(me, own)]);

        one.hear_founders(vec![(me, DirectoryId(own.0 ^ theirs)), (TWO, DirectoryId(9))]);
        one.meet(ANSWERS);
        one.tick_after(Duration::from_mins(1));
        assert_eq!(one.guard.foreign_peers().get(&TWO), is_foreign.then_some(&me));
        assert_eq!(*one.delivered.lock(), usize::from(!is_foreign));
        assert_eq!(one.passes_message(), !is_foreign);
    }
}

#[test]
fn first_appended_record_counts_until_it_is_overwritten() {
    let one = Guarded::start(&MemoryVfs::new(), 1);
    one.guard.read_directories_with(directories_of_two);
    let is_heard = || {
        one.hear_founders(vec![(TWO, DirectoryId(9))]);
        one.passes_message()
    };
    one.append(2, &[8]);
    one.append(3, &[9]);
    assert!(!is_heard());
    one.guard.set_refusing_records(true);
    assert!(is_heard());
    one.guard.set_refusing_records(false);
    assert!(!is_heard());
    one.append(2, &[]);
    assert!(is_heard() && one.guard.foreign_peers().is_empty());
    one.append(3, &[8]);
    one.guard.note_committed(&[(TWO, DirectoryId(9))]);
    assert!(is_heard(), "the state's record is the earlier one");
}

#[test]
fn reconnected_peer_is_held_while_a_founder_is_unrecorded() {
    for (own_count, their_count, passes) in [(1, 2, false), (2, 1, false), (2, 2, true)] {
        let one = Guarded::start(&MemoryVfs::new(), 1);
        one.guard.read_directories_with(directories_of_two);
        let host = &one.process.host;
        let founders = [(host.identity.me, host.peer_info().directory), (TWO, DirectoryId(9))];
        one.guard.note_committed(&founders[..own_count]);
        one.hear_founders(founders[..their_count].to_vec());
        assert!(one.passes_message());
        host.peer_disconnected(TWO);
        assert_eq!(one.passes_message(), passes);
        one.hear_founders(founders.to_vec());
        assert!(one.passes_message());
    }
}

#[test]
fn directories_that_are_applied_later_are_shown_once() {
    let one = Guarded::start(&MemoryVfs::new(), 1);
    let founders = [(TWO, DirectoryId(9))];
    one.process.host.learn_directories(founders).unwrap();
    for _ in 0..2 {
        one.tick_after(Duration::from_millis(1));
    }
    let said = one.said();
    assert!(said.len() == 1 && said[0].wants_reply && said[0].founders == founders, "{said:?}");
}

#[test]
fn appended_record_stops_counting_once_it_is_applied_without_effect() {
    let one = Guarded::start(&MemoryVfs::new(), 1);
    one.guard.read_directories_with(directories_of_two);
    one.guard.note_unapplied(Index(2), &entry(&[8]));
    let host = &one.process.host;
    for (applied, count) in [(1, 1), (2, 0)] {
        host.replica(SYSTEM_GROUP).unwrap().status.set_applied(applied);
        assert_eq!(host.founders().len(), count, "applied up to {applied}");
    }
}

#[test]
fn snapshot_discards_the_records_behind_it() {
    let one = Guarded::start(&MemoryVfs::new(), 1);
    one.guard.read_directories_with(directories_of_two);
    one.append(5, &[8]);
    let host = &one.process.host;
    for (index, count) in [(5, 1), (4, 0)] {
        let last = EntryId { term: Term(1), index: Index(index) };
        host.note_log_writes(&[NodeIo::Install {
            group: SYSTEM_GROUP,
            token: IoToken(1),
            hard_state: HardState::default(),
            snapshot: SnapshotMeta { last, ..SnapshotMeta::default() },
        }]);
        assert_eq!(host.founders().len(), count, "snapshot at {index}");
    }
}

#[test]
fn known_founders_are_unrecorded_until_they_are_committed() {
    let one = Guarded::start(&MemoryVfs::new(), 1);
    let host = &one.process.host;
    host.admits(THREE, PeerInfo { directory: DirectoryId(3), command_version: ANSWERS });
    let founders = [(TWO, DirectoryId(9)), (host.identity.me, host.peer_info().directory)];
    one.guard.note_committed(&[(THREE, DirectoryId(3))]);
    for count in 0..=2 {
        one.guard.note_committed(&founders[..count]);
        assert_eq!(one.guard.unrecorded_founders(), founders[count..]);
        assert_eq!(one.guard.has_all_founders(), count == 2);
    }
}

#[test]
fn added_member_is_not_held_for_its_records() {
    let one = Guarded::start(&MemoryVfs::new(), 1);
    one.guard.read_directories_with(directories_of_two);
    one.append(2, &[9]);
    let host = &one.process.host;
    host.admits(THREE, PeerInfo { directory: DirectoryId(3), command_version: ANSWERS });
    host.peer_disconnected(THREE);
    assert!(!one.guard.state().gate.lock().awaited.contains_key(&THREE));
}

#[test]
fn record_of_another_member_does_not_make_a_peer_complete() {
    let one = Guarded::start(&MemoryVfs::new(), 1);
    one.guard.read_directories_with(directories_of_two);
    let host = &one.process.host;
    let own = (host.identity.me, host.peer_info().directory);
    one.guard.note_committed(&[own, (TWO, DirectoryId(9))]);
    one.hear_founders(vec![own, (THREE, DirectoryId(3))]);
    host.peer_disconnected(TWO);
    assert!(!one.passes_message());
}
