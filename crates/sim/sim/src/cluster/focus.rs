//! A share of the seeds concentrates on one subject that random faults seldom reach.
//!
//! A focus changes the plan after everything else is drawn, and draws from streams of its own: a
//! seed without one runs as if there were none. A bug that needs a focus is hunted in the same
//! worlds as ordinary seeds of that focus.

use quorate_etcd_server::LowerLimits;

use super::{
    bugs,
    plan::{InjectedFault, MS, Plan, SECOND},
};
use crate::rng::Rng;

/// The label of the stream that picks the focus.
const STREAM: u64 = 0xf0_c4cc;

/// The subject that a seed concentrates on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Focus {
    /// Users, roles and grants change while callers of all kinds use their permissions: see
    /// [`access`](super::access).
    Access,
    /// Entries are applied between two steps of a watch stream.
    WatchSteps,
    /// Members restart when a membership entry is the last that they have written, committed or
    /// applied.
    MembershipRestarts,
    /// A leader with a read lease gets its acknowledgements late, and is then cut off.
    LateAnswers,
    /// A follower applies entries while the difference between its state and a snapshot is sent to
    /// it.
    MovingBase,
}

/// Each focus with its share of the seeds, in percent.
const SHARES: [(Focus, u64); 5] = [
    (Focus::Access, 12),
    (Focus::WatchSteps, 4),
    (Focus::MembershipRestarts, 4),
    (Focus::LateAnswers, 4),
    (Focus::MovingBase, 4),
];

impl Focus {
    fn draw(rng: &mut Rng) -> Option<Self> {
        let mut all = SHARES.iter().flat_map(|(focus, share)| (0..*share).map(|_| *focus));
        all.nth(rng.position(100))
    }
}

impl Plan {
    /// Gives a share of the plans a focus. Plans with distant members get none, since they cannot
    /// carry more load.
    pub(super) fn concentrate(&mut self) {
        let rng = &mut Rng::fork(self.seed, STREAM);
        let drawn = Focus::draw(rng);
        let focus = if self.mutant == 0 { drawn } else { bugs::focus(self.mutant) };
        self.focus = focus.filter(|_| !self.is_far());
        match self.focus {
            None => {}
            Some(Focus::Access) => {
                self.load.has_warden = false;
                self.joins = rng.position(3);
                self.faults.extend([InjectedFault::Crash, InjectedFault::Isolate]);
                self.fault_every_ns = self.fault_every_ns.clamp(2 * SECOND, 5 * SECOND);
            }
            Some(Focus::WatchSteps) => {
                // Previous values reveal the age of a stream's view, so use few keys and no
                // compaction.
                (self.load.watchers, self.load.keys, self.load.compacts) = (2, 2, false);
                self.load.pause_ns = self.load.pause_ns.min(300 * MS);
                self.apply_bytes_max = 64 << 20;
            }
            Some(Focus::MembershipRestarts) => {
                self.joins = 2;
                self.fault_every_ns = self.fault_every_ns.max(5 * SECOND);
            }
            Some(Focus::LateAnswers) => {
                self.read_leases = true;
                self.prefer(InjectedFault::LateAnswers);
            }
            Some(Focus::MovingBase) => {
                (self.snapshot_count, self.catchup_entries) = (3, 0);
                (self.apply_bytes_max, self.job_delay_ns) = (64 << 20, MS);
                // A state that fits into the first chunk is sent whole.
                self.lower_limits = Some(LowerLimits {
                    snapshot_chunk_bytes: 1_000,
                    inbox_bytes_max: 64 << 20,
                    unwritten_bytes_max: 640 << 20,
                    ..Self::drawn_limits(rng)
                });
                self.prefer(InjectedFault::LagThenIsolate);
            }
        }
    }

    /// Makes `fault` two thirds of all faults, with enough time between them for it to play out.
    fn prefer(&mut self, fault: InjectedFault) {
        let others = self.faults.len().max(1);
        self.faults.extend(std::iter::repeat_n(fault, 2 * others));
        self.fault_every_ns = 5 * SECOND;
    }

    /// Whether authentication may be on, so that ordinary clients call as root.
    pub(super) fn authenticates(&self) -> bool {
        self.load.has_warden || self.focus == Some(Focus::Access)
    }
}
