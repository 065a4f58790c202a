//! The archive's rounds among clients that are slow, faulty or never done.

use super::*;
use crate::{ArchiveHold, round_end};

const INTERVAL_MS: u64 = 2000;
const PAUSE_MS: u64 = 250;

/// The archive's side: its end, and what it has read at each end.
#[derive(Default)]
struct Archive {
    hold: ArchiveHold,
    hold_ms: u64,
    end: u64,
    snapshots: Vec<(u64, String)>,
    held_rounds: usize,
}

impl World {
    fn round(&mut self, archive: &mut Archive, steps_max: usize) {
        let begun = self.timestamp();
        let patience = archive.hold.begin_round(archive.end, begun);
        let mut end = Some(begun);
        while let Some(timestamp) = end {
            match self.attempt(SnapshotReader { timestamp, patience }, archive.hold_ms, steps_max) {
                Ok(read) => {
                    archive.snapshots.push((timestamp, read));
                    archive.end = timestamp;
                    break;
                }
                Err(earliest_commit) => {
                    assert!(earliest_commit <= timestamp);
                    end = round_end(archive.end, earliest_commit);
                }
            }
        }
        archive.held_rounds += usize::from(archive.end != begun);
        let lag_ms = (begun - archive.end) >> LOGICAL_BITS;
        assert!(lag_ms <= archive.hold_ms, "the archive is {lag_ms} ms behind");
    }

    /// Reads all keys, or returns the timestamp below which the round must end.
    fn attempt(
        &mut self,
        reader: SnapshotReader,
        hold_ms: u64,
        steps_max: usize,
    ) -> Result<String, u64> {
        let mut blockers = Blockers::default();
        for _ in 0..BACKUP_WAIT_MS_MAX / PAUSE_MS + 4 {
            let level = if blockers.are_gone() { IsolationLevel::Rc } else { IsolationLevel::Si };
            let context = Some(Context { isolation_level: level.into(), ..Context::default() });
            let request = ScanRequest { context, ..scan("", "", reader.timestamp, 100) };
            let pairs = self.region.call(request).pairs;
            let locks: Vec<_> = pairs.iter().filter_map(|it| it.error.clone()?.locked).collect();
            if locks.is_empty() {
                return Ok(show(&pairs));
            }
            let mut bounds = Vec::new();
            for locks in blockers.meet(locks) {
                let is_young = (self.now - locks[0].lock_version) >> LOGICAL_BITS < hold_ms;
                let rows = || KEYS.map(|key| self.info(key.as_bytes()));
                let before = (is_young && steps_max == 0).then(rows);
                let (fate, yields_at) = self.inquire(reader, &locks[0], steps_max);
                let after = KEYS.map(|key| self.info(key.as_bytes()));
                assert!(before.is_none_or(|it| it == after), "{locks:?} was disturbed");
                bounds.extend(yields_at.filter(|_| fate == Fate::Pending));
                self.resolve(locks, fate, &mut blockers);
            }
            if let Some(earliest_commit) = bounds.into_iter().min() {
                return Err(earliest_commit);
            }
            self.now += PAUSE_MS << LOGICAL_BITS;
            self.run(steps_max);
        }
        panic!("the round does not end");
    }
}

#[test]
fn rounds_are_consistent_cuts_that_lag_by_a_bounded_time_and_disturb_no_young_transaction() {
    let mut values = 0;
    let mut held_rounds = 0;
    for seed in 0..cases(15, 120) {
        let mut world = World::new(seed);
        let life_time_ms = world.dice.choice([5000, 20_000, 600_000]).unwrap();
        let hold_ms = life_time_ms.min(LOCK_HOLD_MS_MAX);
        world.now += LOCK_HOLD_MS_MAX << LOGICAL_BITS;
        let mut archive = Archive { hold_ms, end: world.timestamp(), ..Archive::default() };
        archive.hold.set_gc_life_time(Some(life_time_ms));
        let steps_max = world.dice.usize(..3);
        for _ in 0..45 {
            world.run(8);
            world.now += INTERVAL_MS << LOGICAL_BITS;
            world.round(&mut archive, steps_max);
        }
        world.run(40);
        for (timestamp, read) in &archive.snapshots {
            values += world.check_snapshot(seed, *timestamp, read);
        }
        held_rounds += archive.held_rounds;
    }
    assert!(values > 100 && held_rounds > 100, "{values} values, {held_rounds} held rounds");
}

#[test]
fn round_goes_on_to_the_timestamp_to_which_a_primary_was_pushed() {
    let lock = LockInfo { lock_version: 5, min_commit_ts: 6, ..Default::default() };
    let primary = LockInfo { min_commit_ts: 9, ..lock.clone() };
    let status = CheckTxnStatusResponse { lock_info: Some(primary), ..Default::default() };
    let patience = Patience::Round { begun: 10, overdue_up_to: 0 };
    let reader = SnapshotReader { timestamp: 10, patience };
    let mut inquiry = Inquiry::new(reader, &lock, 1000 << LOGICAL_BITS);
    assert_eq!(inquiry.on_primary(status), InquiryStep::Found(Fate::Pending));
    assert_eq!(inquiry.yields_at(), Some(9));
}
