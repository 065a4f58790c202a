//! Hands leadership over when the leader's state machine hangs.
//!
//! Such a leader still sends heartbeats, so no follower replaces it. But it learns of no change of
//! the members, and soon refuses all proposals.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use quorate_host::{Inspection, Waiter, nanoseconds};
use quorate_raft::{Mono, NodeId};

use super::Group;

/// A leader hands over when one call of its state machine has taken this many election timeouts.
const STALL_ELECTION_TIMEOUTS: u32 = 3;

/// Watches the calls that the apply thread makes to a state machine.
#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    /// Counts the beginnings and ends of calls, so it is odd during one.
    edges: Arc<AtomicU64>,
    /// The call that the ticks have seen, and since when.
    seen: Mutex<Option<(u64, Mono)>>,
}

/// A guard that lasts as long as a call.
pub(crate) struct Watched(Arc<AtomicU64>);

impl Watchdog {
    pub(crate) fn watch(&self) -> Watched {
        self.edges.fetch_add(1, Relaxed);
        Watched(Arc::clone(&self.edges))
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.0.fetch_add(1, Relaxed);
    }
}

/// One tick's look at a group. Returns whether a call has lasted for an election timeout.
pub(super) fn tend(group: &Arc<Group>) -> bool {
    let host = &group.replica.host;
    let call = group.watchdog.edges.load(Relaxed);
    let mut seen = group.watchdog.seen.lock();
    let earlier = seen.take().filter(|(earlier, _)| *earlier == call);
    if call.is_multiple_of(2) {
        return false;
    }
    let (_, since) = *seen.insert(earlier.unwrap_or_else(|| (call, host.clock.now())));
    let lasted = host.clock.elapsed(since);
    let limit = host.config.election_timeout.saturating_mul(STALL_ELECTION_TIMEOUTS);
    if lasted >= limit && group.replica.status.leads().is_some() {
        // The next attempt follows after another election timeout.
        *seen = Some((call, since.after(nanoseconds(host.config.election_timeout))));
        hand_over(group, "the state machine hangs", |_| true);
    }
    lasted >= host.config.election_timeout
}

/// Hands leadership to a voter that `is_fit`, for the reason `why`.
pub(super) fn hand_over(
    group: &Group,
    why: &'static str,
    is_fit: impl Fn(NodeId) -> bool + Send + 'static,
) {
    let replica = Arc::clone(&group.replica);
    let me = group.replica.id();
    let hand_over = move |seen: Result<Inspection, _>| {
        let Ok(Inspection { peers, voters, .. }) = seen else { return };
        let may_lead = |node: NodeId| {
            node != me && voters.contains(&node) && !node.is_witness() && is_fit(node)
        };
        let able = peers.iter().filter(|peer| peer.is_replicating() && may_lead(peer.node));
        // The next voter in a ring, so that two hung members do not take turns.
        let next = able.min_by_key(|peer| (!peer.recent_active, peer.node.0.wrapping_sub(me.0)));
        if let Some(to) = next.map(|peer| peer.node) {
            tracing::warn!(group = replica.group.0, "{why}: handing over");
            replica.transfer_leader(to);
        }
    };
    group.replica.inspect(Waiter::Call(Box::new(hand_over)));
}
