//! Divides the leader's work on leases into small steps.
//!
//! A client's write waits for all entries before it in the log. So a backlog of revocations and
//! checkpoints is proposed at a steady rate, a few at a time, and a write finds few of them ahead.

use super::Lessor;

/// The interval of the steps while there is a backlog.
pub const LEASE_STEP_NS: u64 = 4_000_000;
/// The leases that one step revokes: 2,500 a second.
pub const REVOKE_BATCH_MAX: usize = 10;
/// The leases that one step checkpoints, in one log entry: 5,000 a second.
pub const CHECKPOINT_BATCH_MAX: usize = 20;
/// A step that comes late makes up for the missed ones, so that the rates hold, up to this many.
const STEPS_AT_ONCE_MAX: u64 = 50;

/// The commands to propose in one step.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LeaseStep {
    /// The result of [`Lessor::expired`].
    pub expired: Vec<i64>,
    /// The result of [`Lessor::checkpoints`].
    pub checkpoints: Vec<(i64, i64)>,
}

impl Lessor {
    /// Returns the next part of the work that is due. While it [leaves some](Self::has_backlog),
    /// call it again every [`LEASE_STEP_NS`]. `keys_of` is as in [`Lessor::expired`].
    pub fn step(&mut self, now_ns: u64, keys_of: impl FnMut(i64) -> usize) -> LeaseStep {
        let (steps, stepped_at_ns) = self.backlog_stepped_at_ns.map_or((1, now_ns), |last_ns| {
            let steps = now_ns.saturating_sub(last_ns) / LEASE_STEP_NS;
            (steps.min(STEPS_AT_ONCE_MAX), last_ns + steps * LEASE_STEP_NS)
        });
        let steps = usize::try_from(steps).unwrap_or(1);
        let expired = self.expired(now_ns, steps * REVOKE_BATCH_MAX, keys_of);
        let checkpoints = self.checkpoints(now_ns, steps * CHECKPOINT_BATCH_MAX);
        let has_backlog = self.next_deadline_ns().is_some_and(|due_ns| due_ns <= now_ns);
        self.backlog_stepped_at_ns = has_backlog.then_some(stepped_at_ns);
        LeaseStep { expired, checkpoints }
    }

    /// Whether the last step has left work that was due.
    pub fn has_backlog(&self) -> bool {
        self.backlog_stepped_at_ns.is_some()
    }
}
