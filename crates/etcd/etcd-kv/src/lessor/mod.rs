//! Lease expiry, as the leader tracks it.
//!
//! The set of leases and their keys is replicated state, in the store. Expiry times are not: only
//! the leader tracks them, on its own monotonic clock, and an expiry takes effect through a revoke
//! in the log. A [`Lessor`] does only this tracking: it receives every applied [`LeaseChange`], and
//! while it is *primary* it returns the leases to revoke and to checkpoint. Time is an argument, in
//! nanoseconds of any monotonic clock.
//!
//! ## Why no lease ends early
//! - A lease's expiry is set when it is granted or renewed, or at [`Lessor::promote`]: now, plus
//!   the remaining TTL of the last checkpoint or the whole TTL, plus one election timeout. A
//!   renewal that the former leader acknowledged cannot last longer, since it preceded the new
//!   leader's election. **The caller promotes only when all entries of earlier terms are applied**:
//!   the last of them may reset a checkpoint.
//! - A checkpoint is valid until the next renewal. So a renewal of a checkpointed lease first
//!   resets the checkpoint through the log ([`Renewal::ResetCheckpointFirst`]); only then may it be
//!   acknowledged. The same holds while a checkpoint is proposed but not applied: it would follow
//!   the renewal and undo it. **The caller appends the result of [`Lessor::checkpoints`] to the log
//!   before it serves another renewal.**
//! - Resetting a checkpoint restarts the lease's TTL on whichever member is primary, so it does not
//!   matter which member proposed the reset.
//! - A lessor tracks expiry for one leadership, that of the term in which it was promoted. A leader
//!   that lost and won again must not expire a lease by its former deadlines: other leaders may
//!   have acknowledged renewals meanwhile. **The caller compares [`Lessor::primary_term`] with the
//!   term in which it leads, before it renews and before it expires a lease.**
//! - A leader without a quorum may still be primary. It can't revoke anything, as its revoke
//!   doesn't commit; and it must not acknowledge renewals: **the caller confirms leadership, as for
//!   a linearizable read, before it acknowledges one.**
//!
//! ## After an election
//! Every lease restarts its TTL, so leases that had drifted apart would expire together.
//! [`Lessor::promote`] spreads them out: at most [`PILE_UP_MAX`] of one owner expire within one
//! second, and none earlier than it otherwise would.
//!
//! Left out: forwarding renewals to the leader (done by the node), choosing ids (by the API layer),
//! and the keys (by the store).
//!
//! Sources: etcd `server/lease/lessor.go`; its issues 13294, 15247.

mod owners;
mod queue;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use self::owners::{OwnerQueues, Revoking};
pub use self::{
    owners::{Holdings, lease_owner},
    steps::{CHECKPOINT_BATCH_MAX, LEASE_STEP_NS, LeaseStep, REVOKE_BATCH_MAX},
};
use crate::{LEASE_TTL_MAX_SECONDS, LEASE_TTL_MIN_SECONDS, LeaseChange, LeaseRecord};

const SECOND_NS: u64 = 1_000_000_000;

/// The maximum number of one owner's leases that expire within one second after a promotion. It
/// is well below the rate of revocations.
pub const PILE_UP_MAX: usize = 750;

/// An owner's next lease is revoked only while its revocations in flight delete fewer keys than
/// this. One lease is revoked atomically however many keys it has, so such leases go one by one.
pub const REVOKING_KEYS_MAX: usize = 256;

/// The delay before an expired lease that still exists is returned for revocation again.
const REVOKE_RETRY_NS: u64 = 3 * SECOND_NS;

/// The default interval between checkpoints of a lease, in seconds. Leases with a shorter TTL are
/// never checkpointed.
///
/// Source: etcd `server/lease/lessor.go` (`defaultLeaseCheckpointInterval`).
pub const CHECKPOINT_INTERVAL_SECONDS: u32 = 300;

/// The minimum TTL in seconds for an election timeout: 1.5 times the timeout, rounded up, and not
/// below [`LEASE_TTL_MIN_SECONDS`]. Shorter requests are raised to it (etcd-semantics#lease-ttl).
pub fn ttl_min_seconds(election_timeout_ms: u64) -> i64 {
    let seconds = (election_timeout_ms.saturating_mul(3) / 2).div_ceil(1000);
    i64::try_from(seconds)
        .unwrap_or(LEASE_TTL_MAX_SECONDS)
        .clamp(LEASE_TTL_MIN_SECONDS, LEASE_TTL_MAX_SECONDS)
}

/// The outcome of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease now lasts its whole time to live, in seconds.
    Renewed {
        /// Seconds, as granted.
        ttl: i64,
    },
    /// A checkpoint with remaining TTL 0 must be applied first; then retry. It must follow every
    /// earlier checkpoint in the log, and no new one is issued until it is applied. Propose it only
    /// in this leadership.
    ResetCheckpointFirst,
    /// The lease has expired and its revoke is in progress. Respond as for an unknown lease,
    /// preferably once it is gone.
    Expiring,
    /// No lease has this id.
    Unknown,
    /// This lessor is not primary; only the leader's is.
    NotPrimary,
}

/// One lease and its scheduling state.
#[derive(Clone, Copy, Debug)]
struct Lease {
    record: LeaseRecord,
    /// The expiry time; `None` unless the lessor is primary.
    expires_at_ns: Option<u64>,
    /// A checkpoint was issued in this leadership and none was applied since.
    is_checkpointing: bool,
    /// The number of resets (checkpoints with remaining TTL 0) requested in this leadership and not
    /// yet applied. A checkpoint issued meanwhile would follow them, and undo the renewals that
    /// they allow. A reset that is never applied keeps the lease from being checkpointed until the
    /// leadership ends.
    resets_under_way: u32,
}

impl Lease {
    /// A lease without an expiry time.
    fn uncounted(record: LeaseRecord) -> Self {
        Self { record, expires_at_ns: None, is_checkpointing: false, resets_under_way: 0 }
    }

    /// The seconds that a new leader gives it.
    fn seconds_left(&self) -> i64 {
        if self.record.remaining_ttl > 0 { self.record.remaining_ttl } else { self.record.ttl }
    }
}

/// Tracks the expiry of all leases; see the [module](self).
///
/// Invariant: only a primary has expiry times and non-empty queues, and then each lease has an
/// expiry time and is in `revokes`.
#[derive(Debug)]
pub struct Lessor {
    leases: BTreeMap<i64, Lease>,
    /// The term in which it was promoted, while it is primary.
    primary_term: Option<u64>,
    revokes: OwnerQueues,
    holdings: Holdings,
    checkpoints: OwnerQueues,
    revoking: Revoking,
    /// When the last [step](Self::step) was due, if it has left a backlog.
    backlog_stepped_at_ns: Option<u64>,
    checkpoint_interval_seconds: u32,
}

impl Default for Lessor {
    fn default() -> Self {
        Self {
            leases: BTreeMap::new(),
            primary_term: None,
            revokes: OwnerQueues::default(),
            holdings: Holdings::default(),
            checkpoints: OwnerQueues::default(),
            revoking: Revoking::default(),
            backlog_stepped_at_ns: None,
            checkpoint_interval_seconds: CHECKPOINT_INTERVAL_SECONDS,
        }
    }
}

impl Lessor {
    /// A lessor over the leases of a store, not yet primary. A leader checkpoints the remaining
    /// TTLs every `checkpoint_interval_seconds`, at least 1; see [`CHECKPOINT_INTERVAL_SECONDS`].
    pub fn new(
        leases: impl IntoIterator<Item = (i64, LeaseRecord)>,
        checkpoint_interval_seconds: u32,
    ) -> Self {
        let checkpoint_interval_seconds = checkpoint_interval_seconds.max(1);
        let mut lessor = Self { checkpoint_interval_seconds, ..Self::default() };
        lessor.load(leases);
        lessor
    }

    /// Replaces all leases, after the store was replaced by a snapshot, and demotes the lessor.
    pub fn load(&mut self, leases: impl IntoIterator<Item = (i64, LeaseRecord)>) {
        self.demote();
        let leases = leases.into_iter();
        self.leases = leases.map(|(id, record)| (id, Lease::uncounted(record))).collect();
        self.holdings.clear();
        self.leases.values().for_each(|lease| self.holdings.add(lease.record.owner));
    }

    /// The number of leases of each owner, which stays up to date.
    pub fn holdings(&self) -> Holdings {
        self.holdings.clone()
    }

    /// Records an applied change.
    pub fn apply(&mut self, now_ns: u64, change: &LeaseChange) {
        match *change {
            LeaseChange::Granted { id, ttl, owner } => {
                self.forget(id);
                let record = LeaseRecord { ttl, remaining_ttl: 0, owner };
                self.leases.insert(id, Lease::uncounted(record));
                self.holdings.add(owner);
                if self.is_primary() {
                    self.start(id, now_ns, 0);
                }
            }
            LeaseChange::Revoked { id } => self.forget(id),
            LeaseChange::Checkpointed { id, remaining_ttl } => {
                if let Some(lease) = self.leases.get_mut(&id) {
                    lease.record.remaining_ttl = remaining_ttl;
                    lease.is_checkpointing = false;
                    lease.resets_under_way -=
                        u32::from(remaining_ttl == 0).min(lease.resets_under_way);
                    self.take_back(id, now_ns, remaining_ttl);
                }
            }
        }
    }

    /// Makes the lessor primary for the leadership of `term`. Call it once all entries of earlier
    /// terms are applied. `extend_ns` is one election timeout.
    pub fn promote(&mut self, now_ns: u64, extend_ns: u64, term: u64) {
        self.demote();
        self.primary_term = Some(term);
        let mut ends = BTreeMap::<u32, Vec<(u64, i64)>>::new();
        for (id, lease) in &self.leases {
            let end = after_seconds(now_ns, lease.seconds_left()).saturating_add(extend_ns);
            ends.entry(lease.record.owner).or_default().push((end, *id));
        }
        for (end, id) in ends.into_values().flat_map(move_apart) {
            self.set_end(id, now_ns, end);
        }
    }

    /// Stops tracking expiry, at the end of a leadership.
    pub fn demote(&mut self) {
        self.primary_term = None;
        self.revokes.clear();
        self.checkpoints.clear();
        self.revoking.clear();
        self.backlog_stepped_at_ns = None;
        self.leases.values_mut().for_each(|lease| *lease = Lease::uncounted(lease.record));
    }

    /// Demotes the lessor unless it is primary for `term`. Returns whether it stays primary.
    pub fn demote_unless(&mut self, term: Option<u64>) -> bool {
        let goes_on = term.is_some() && self.primary_term == term;
        if !goes_on {
            self.demote();
        }
        goes_on
    }

    /// Whether this lessor tracks expiry.
    pub fn is_primary(&self) -> bool {
        self.primary_term.is_some()
    }

    /// The term for which this lessor is primary, if it is.
    pub fn primary_term(&self) -> Option<u64> {
        self.primary_term
    }

    /// Restores a lease's whole TTL. Acknowledge it only after leadership has been confirmed *since
    /// the request came in*.
    pub fn renew(&mut self, now_ns: u64, id: i64) -> Renewal {
        if !self.is_primary() {
            return Renewal::NotPrimary;
        }
        let Some(lease) = self.leases.get_mut(&id) else { return Renewal::Unknown };
        if lease.expires_at_ns.is_some_and(|end| end <= now_ns) {
            return Renewal::Expiring;
        }
        if lease.record.remaining_ttl > 0 || lease.is_checkpointing {
            lease.resets_under_way = lease.resets_under_way.saturating_add(1);
            return Renewal::ResetCheckpointFirst;
        }
        let ttl = lease.record.ttl;
        self.start(id, now_ns, 0);
        Renewal::Renewed { ttl }
    }

    /// Returns expired leases to revoke. Owners take turns, each with its longest overdue lease.
    /// A lease is returned once, and again only if it still exists some seconds later.
    ///
    /// `keys_of` gives the number of a lease's keys, and may stop at [`REVOKING_KEYS_MAX`].
    pub fn expired(
        &mut self,
        now_ns: u64,
        leases_max: usize,
        mut keys_of: impl FnMut(i64) -> usize,
    ) -> Vec<i64> {
        let again_ns = now_ns.saturating_add(REVOKE_RETRY_NS);
        let mut ids = Vec::new();
        self.revokes.take_turns(now_ns, leases_max, |owner, queue| {
            if self.revoking.keys(owner, now_ns) >= REVOKING_KEYS_MAX {
                return false;
            }
            let Some(id) = queue.pop_due(now_ns) else { return false };
            queue.set(id, again_ns);
            self.revoking.add(owner, id, keys_of(id), again_ns);
            ids.push(id);
            true
        });
        ids
    }

    /// Returns up to `leases_max` leases whose checkpoint is due, with their remaining seconds,
    /// rounded up; to be proposed in one log entry. Owners take turns. Each lease is due again
    /// after the interval, as long as it has more than that left.
    pub fn checkpoints(&mut self, now_ns: u64, leases_max: usize) -> Vec<(i64, i64)> {
        let interval = i64::from(self.checkpoint_interval_seconds);
        let mut due = Vec::new();
        self.checkpoints.take_turns(now_ns, leases_max, |_, queue| {
            let Some(id) = queue.pop_due(now_ns) else { return false };
            let Some(lease) = self.leases.get_mut(&id) else { return true };
            let left_ns = lease.expires_at_ns.map_or(0, |end| end.saturating_sub(now_ns));
            let left = i64::try_from(left_ns.div_ceil(SECOND_NS)).unwrap_or(i64::MAX);
            if left > 0 && left < lease.record.ttl && lease.resets_under_way == 0 {
                lease.is_checkpointing = true;
                due.push((id, left));
            }
            if left > interval {
                queue.set(id, after_seconds(now_ns, interval));
            }
            true
        });
        due
    }

    /// Whole seconds a lease has left, 0 when it has expired. `None` for an unknown lease, and
    /// unless the lessor is primary.
    pub fn remaining(&self, now_ns: u64, id: i64) -> Option<i64> {
        let end = self.leases.get(&id)?.expires_at_ns?;
        i64::try_from(end.saturating_sub(now_ns) / SECOND_NS).ok()
    }

    /// The next time at which [`expired`](Self::expired) or [`checkpoints`](Self::checkpoints)
    /// returns a lease.
    pub fn next_deadline_ns(&self) -> Option<u64> {
        [self.revokes.first(), self.checkpoints.first()].into_iter().flatten().min()
    }

    /// Number of leases.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there is no lease.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    fn forget(&mut self, id: i64) {
        let Some(lease) = self.leases.remove(&id) else { return };
        self.holdings.remove(lease.record.owner);
        self.revokes.remove(lease.record.owner, id);
        self.checkpoints.remove(lease.record.owner, id);
        self.revoking.remove(lease.record.owner, id);
    }

    /// Resetting a checkpoint restores a lease's whole TTL, if it had less and has not expired.
    fn take_back(&mut self, id: i64, now_ns: u64, remaining_ttl: i64) {
        let Some(lease) = self.leases.get(&id).filter(|_| remaining_ttl == 0) else { return };
        let whole = after_seconds(now_ns, lease.record.ttl);
        if lease.expires_at_ns.is_some_and(|end| end > now_ns && end < whole) {
            self.set_end(id, now_ns, whole);
        }
    }

    /// Starts a lease's TTL from now.
    fn start(&mut self, id: i64, now_ns: u64, extend_ns: u64) {
        if let Some(lease) = self.leases.get(&id) {
            let end = after_seconds(now_ns, lease.seconds_left()).saturating_add(extend_ns);
            self.set_end(id, now_ns, end);
        }
    }

    /// Sets a lease's expiry, and schedules its first checkpoint if it is long and has none
    /// scheduled.
    fn set_end(&mut self, id: i64, now_ns: u64, end: u64) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        lease.expires_at_ns = Some(end);
        let owner = lease.record.owner;
        self.revokes.set(owner, id, end);
        let interval = i64::from(self.checkpoint_interval_seconds);
        if lease.seconds_left() > interval && !self.checkpoints.contains(owner, id) {
            self.checkpoints.set(owner, id, after_seconds(now_ns, interval));
        }
    }
}

/// The time `seconds` from now, saturating.
fn after_seconds(now_ns: u64, seconds: i64) -> u64 {
    now_ns.saturating_add(u64::try_from(seconds).unwrap_or(0).saturating_mul(SECOND_NS))
}

/// Delays expiry times so that no more than [`PILE_UP_MAX`] lie within a second, keeping their
/// order.
fn move_apart(mut ends: Vec<(u64, i64)>) -> Vec<(u64, i64)> {
    ends.sort_unstable();
    let mut window: VecDeque<u64> = VecDeque::new();
    for (end, _) in &mut ends {
        if window.len() == PILE_UP_MAX {
            let earliest = window.pop_front().unwrap_or(0).saturating_add(SECOND_NS);
            *end = earliest.max(*end);
        }
        window.push_back(*end);
    }
    ends
}
