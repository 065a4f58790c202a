//! The members' disks, and network volumes, on which the syncs of a member's log overlap.

use super::{
    bugs,
    plan::{InjectedFault, MS, one_of},
    world::{Event, THREAD_DELAY_NS, World},
};
use crate::{core::world::Violation, rng::Rng};

/// The chance of a crash at the end of a sync that overlaps another.
const CRASH_PPM: u32 = 20_000;

/// The disk's latency.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskPlan {
    /// The minimum duration of a sync.
    pub(super) sync_least_ns: u64,
    /// The mean additional duration.
    pub(super) sync_more_ns: u64,
    /// Whether it is a network volume, on which the log's syncs may overlap.
    pub(super) overlaps: bool,
}

impl DiskPlan {
    /// A network volume in place of this disk, for some seeds.
    pub(super) fn or_volume(self, seed: u64, mutant: u16) -> Self {
        let mut rng = Rng::fork(seed, 0x5_10e5);
        if mutant != bugs::OF_OVERLAPS && (mutant != 0 || !rng.chance(300_000)) {
            return self;
        }
        let sync_least_ns = one_of(&mut rng, &[MS, 4 * MS, 15 * MS]);
        let sync_more_ns = sync_least_ns / one_of(&mut rng, &[1, 2, 8]);
        Self { sync_least_ns, sync_more_ns, overlaps: true }
    }
}

impl World {
    /// Ends an overlapping sync. Each has a duration of its own, so they end in any order.
    pub(super) fn end_sync(
        &mut self,
        member: usize,
        boot: u64,
        begun: u64,
    ) -> Result<(), Violation> {
        let again = || Event::SyncEnd { member, boot, begun };
        if !self.is_awake(member, Some(boot), again) {
            return Ok(());
        }
        let Some(one) = self.members.get_mut(member) else { return Ok(()) };
        if one.hung_until > self.now {
            let at = one.hung_until + self.rng.below(MS);
            self.put(at, again());
            return Ok(());
        }
        one.tell_time(self.now);
        one.writes_since = None;
        let Some(running) = &mut one.running else { return Ok(()) };
        // Clients are so slow that a crash at a random time seldom meets several unsynced batches.
        let may_crash =
            self.healed_at.is_none() && self.plan.faults.contains(&InjectedFault::Crash);
        if may_crash && running.syncs.len() > 1 && self.rng.chance(CRASH_PPM) {
            self.chronicle.fault(self.now, Some(member), "dies during syncs".to_owned(), None);
            self.crash(member);
            return Ok(());
        }
        if let Some(sync) = running.syncs.remove(&begun) {
            self.overtaking_syncs += u64::from(running.syncs.range(..begun).next().is_some());
            running.log.finish(sync);
        }
        self.after_event(member)
    }

    /// The time from the queueing of a job of the log to its round, on a network volume. An
    /// overlapping sync takes its time after the round.
    pub(super) fn volume_delay(&self, member: usize, sync_ns: u64) -> Option<u64> {
        let running = self.members.get(member)?.running.as_ref()?;
        let delay_ns = if running.log.has_overlapping_job() { THREAD_DELAY_NS } else { sync_ns };
        self.plan.disk.overlaps.then_some(delay_ns)
    }
}
