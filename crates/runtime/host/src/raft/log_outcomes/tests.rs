//! A sole voter on a slow disk, whose syncs the test ends in an order of its choice.

use std::time::Duration;

use quorate_node::{LogStore, Scope};
use quorate_raft::{EntryRange, Index};
use quorate_vfs::{Faults, MemoryVfs};

use crate::{LogSync, SYSTEM_GROUP, log::SYNCS_MAX, testing::SteppedProcess};

const SYNC: Duration = Duration::from_millis(3);
const SPACING: Duration = Duration::from_millis(1);

struct Voter {
    process: SteppedProcess,
    vfs: MemoryVfs,
    /// The commit index before the test's own proposals.
    base: u64,
}

impl Voter {
    /// A voter whose last write took `sync` and was met by a proposal, whose job is queued.
    fn contended(sync: Duration) -> Self {
        let vfs = MemoryVfs::new();
        let mut process = SteppedProcess::leading_on(&vfs);
        process.raft.allow_overlapping_syncs();
        let base = process.groups[0].replica.status.commit() + 1;
        let mut voter = Self { process, vfs, base };
        voter.propose();
        voter.propose();
        voter.process.env.pass(sync);
        assert!(voter.begin().is_none());
        voter
    }

    fn propose(&mut self) {
        self.process.groups[0].propose();
        self.process.raft.round().unwrap();
    }

    /// Runs the queued job, and returns its sync if that overlaps.
    fn begin(&mut self) -> Option<LogSync> {
        let sync = self.process.log.begin_round();
        self.process.raft.round().unwrap();
        sync
    }

    fn propose_and_begin(&mut self) -> Option<LogSync> {
        self.process.env.pass(SPACING);
        self.propose();
        self.begin()
    }

    /// Ends `sync`, and returns the number of committed proposals.
    fn finish(&mut self, sync: LogSync) -> anyhow::Result<u64> {
        self.process.log.finish(sync);
        self.process.raft.round()?;
        Ok(self.committed())
    }

    fn committed(&self) -> u64 {
        self.process.groups[0].replica.status.commit() - self.base
    }
}

#[test]
fn syncs_overlap_only_on_a_slow_disk_and_under_contention() {
    assert!(Voter::contended(SYNC / 10).begin().is_none());
    let mut voter = Voter::contended(SYNC);
    let mut overlapped = 0;
    let mut next = voter.begin();
    while let Some(sync) = next.filter(|_| overlapped < 100) {
        voter.process.env.pass(SYNC);
        voter.finish(sync).unwrap();
        overlapped += 1;
        next = voter.propose_and_begin();
    }
    assert_eq!(overlapped, 32);
    assert!(voter.propose_and_begin().is_none());
}

#[test]
fn entries_commit_in_order_and_only_after_their_own_sync() {
    let mut voter = Voter::contended(SYNC);
    let first = voter.begin().unwrap();
    let [second, third] = [(); 2].map(|()| voter.propose_and_begin().unwrap());
    assert_eq!(voter.committed(), 0);
    assert!(!voter.process.raft.log.is_idle(), "a stop waits for the syncs");
    assert_eq!([first, third, second].map(|sync| voter.finish(sync).unwrap()), [1, 1, 3]);
    assert!(voter.process.raft.log.is_idle());
}

#[test]
fn failed_overlapped_sync_ends_the_loop() {
    let mut voter = Voter::contended(SYNC);
    let first = voter.begin().unwrap();
    let second = voter.propose_and_begin().unwrap();
    assert_eq!(voter.finish(second).unwrap(), 0);
    voter.vfs.set_faults(Faults { fail_sync: Some(0), ..Faults::default() });
    assert_eq!(voter.finish(first).unwrap_err().to_string(), "the log can't be written");
    assert_eq!(voter.committed(), 0);
}

#[test]
fn sync_of_the_whole_log_covers_running_ones_only_if_it_succeeds() {
    for (fail_sync, expected) in [(None, 2), (Some(0), 0)] {
        let mut voter = Voter::contended(SYNC);
        let _first = voter.begin().unwrap();
        voter.propose();
        voter.process.log.queue.forbid_overlap();
        voter.vfs.set_faults(Faults { fail_sync, ..Faults::default() });
        voter.process.log.round();
        assert_eq!(voter.process.raft.round().is_err(), fail_sync.is_some());
        assert_eq!(voter.committed(), expected);
        assert_eq!(voter.process.raft.log.unsynced_since().is_some(), fail_sync.is_some());
    }
}

#[test]
fn running_syncs_are_bounded_and_the_last_ones_are_spaced() {
    let mut voter = Voter::contended(SYNC);
    let mut syncs = vec![voter.begin().unwrap()];
    for _ in 0..SYNCS_MAX {
        // The records of many groups come without the spacing of one leader's batches.
        voter.process.raft.node.space_batches(None);
        voter.propose();
        syncs.extend(voter.begin());
    }
    assert_eq!(syncs.len(), 5);
    let due = voter.process.host.clock.now().after(crate::nanoseconds(SPACING));
    assert_eq!(voter.process.raft.next_deadline(), Some(due));
    (0..SYNCS_MAX).for_each(|_| syncs.extend(voter.propose_and_begin()));
    assert_eq!(syncs.len(), SYNCS_MAX);
    assert!(!voter.process.raft.is_ready(), "the loop sleeps until a sync ends");
    voter.finish(syncs.remove(0)).unwrap();
    assert!(voter.begin().is_some());
}

#[test]
fn leader_spaces_its_batches_by_a_third_of_a_sync() {
    let mut voter = Voter::contended(SYNC);
    let first = voter.begin().unwrap();
    // The leader learns of many clients, and that a commit takes long.
    let group = &voter.process.groups[0];
    (0..20).for_each(|_| group.replica.propose(&group.pending, b"x", Scope::Anywhere, None));
    voter.process.raft.round().unwrap();
    let second = voter.begin().unwrap();
    voter.process.env.pass(SYNC);
    assert_eq!([first, second].map(|sync| voter.finish(sync).unwrap()), [1, 21]);
    let _third = voter.propose_and_begin().unwrap();
    voter.propose();
    assert!(!voter.process.log.is_ready());
    assert!(voter.propose_and_begin().is_some());
}

#[test]
fn hang_is_timed_from_the_oldest_running_sync() {
    let mut voter = Voter::contended(SYNC);
    let first = voter.begin().unwrap();
    let hangs_at = voter.process.raft.log_hangs_at.unwrap();
    let second = voter.propose_and_begin().unwrap();
    voter.process.env.pass(SYNC);
    voter.finish(second).unwrap();
    assert_eq!(voter.process.host.log_busy_for(), Some(SYNC + SPACING));
    assert_eq!(voter.process.raft.log_hangs_at, Some(hangs_at));
    voter.finish(first).unwrap();
    assert_eq!((voter.process.host.log_busy_for(), voter.process.raft.log_hangs_at), (None, None));
}

#[test]
fn read_of_the_log_makes_no_batch_durable() {
    let mut voter = Voter::contended(SYNC);
    let first = voter.begin().unwrap();
    let range = EntryRange { first: Index(voter.base), last: Index(voter.base) };
    voter.process.raft.log.read(SYSTEM_GROUP, range, 1).unwrap_err();
    voter.process.raft.round().unwrap();
    assert!(voter.process.log.has_serial_job() && voter.begin().is_none());
    assert_eq!(voter.committed(), 0);
    assert_eq!(voter.finish(first).unwrap(), 1);
}

#[test]
fn write_without_a_sync_of_its_own_syncs_the_log() {
    let mut voter = Voter::contended(SYNC);
    // Without its name, the segment gives no further handle.
    let files = voter.vfs.files().into_iter().map(|(path, _)| path);
    let mut segments = files.filter(|path| path.extension().is_some_and(|it| it == "wal"));
    let segment = segments.next_back().unwrap();
    quorate_vfs::Vfs::remove(&voter.vfs, &segment).unwrap();
    let syncs = voter.vfs.counts().syncs;
    assert!(voter.process.log.has_overlapping_job() && voter.begin().is_none());
    assert_eq!((voter.committed(), voter.vfs.counts().syncs), (1, syncs + 1));
}
