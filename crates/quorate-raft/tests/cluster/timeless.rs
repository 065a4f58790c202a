//! A cluster without a clock, for replaying the explorer's traces.
//!
//! A trace gives the order of timers but no durations. So all of a member's timers are postponed
//! after each step, and fire only when the script says so. A member's seed is its number of starts,
//! and tokens count from the newest durable write, so that its messages equal the explorer's.
//!
//! A snapshot's sender learns the result when the script says so.

use quorate_raft::{IoToken, NOW, NodeId, SnapshotMeta, Timer};

use super::member::{Input, Member, Outcome};
use super::{Cluster, Packet};

impl Cluster {
    /// Stops the clock of a fresh cluster. With `is_judged` off, a mutant can run past a violation.
    pub(crate) fn stop_time(&mut self, is_judged: bool) {
        (self.now, self.is_timeless, self.is_judged) = (NOW, true, is_judged);
        for id in self.ids() {
            self.members.get_mut(&id).unwrap().starts = 0;
            self.restart(id);
        }
    }

    /// Fires a timer of `id`. `Silence` does not wake it.
    pub(crate) fn due(&mut self, id: NodeId, timer: Timer) -> Option<Outcome> {
        let core = self.members.get_mut(&id).unwrap().core.as_mut().unwrap();
        core.explore_due(timer);
        (timer != Timer::Silence).then(|| self.step(id, &Input::Wake))
    }

    /// Reports the result of the last snapshot that `id` sent to `to`.
    pub(crate) fn snapshot_sent(&mut self, id: NodeId, to: NodeId, whole: bool) -> Outcome {
        let meta: Option<SnapshotMeta> = self.snapshots.remove(&(id, to)).filter(|_| whole);
        self.step(id, &Input::SnapshotSent { to, meta })
    }

    /// Finds a message between these two members by its content.
    pub(crate) fn find(
        &self,
        from: NodeId,
        to: NodeId,
        says: impl Fn(&Packet) -> bool,
    ) -> Option<usize> {
        self.flying.iter().position(|packet| (packet.from, packet.to) == (from, to) && says(packet))
    }
}

impl Member {
    /// Postpones all timers, and lowers all tokens by the newest durable one.
    pub(crate) fn normalize_timers_and_tokens(&mut self) {
        let Some(core) = &mut self.core else { return };
        let shift = core.explore_normalize();
        let lower = |token: &mut IoToken| token.0 = token.0.saturating_sub(shift);
        lower(&mut self.disk.done);
        self.disk.queue.iter_mut().for_each(|write| lower(&mut write.token));
        self.held.iter_mut().for_each(|(token, _, _)| lower(token));
    }
}
