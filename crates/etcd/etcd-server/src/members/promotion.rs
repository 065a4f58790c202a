//! Waits for the vote of a new member that serves already.
//!
//! In etcd a member votes from its addition on. Here it begins as a learner, and may serve a few
//! ticks before the leader promotes it. A removal that counts on its vote must not fail for that.

use std::collections::BTreeSet;

use quorate_host::nanoseconds;
use quorate_raft::NodeId;

use crate::shared::{Shared, TICK};

/// The ticks that a promotion may take beside its health check.
const PROMOTION_TICKS: u32 = 5;

/// Waits until those of `awaiting` that have served are no learners any more, for a limited time.
/// Returns whether there were any.
pub(crate) async fn await_votes(shared: &Shared, mut awaiting: BTreeSet<NodeId>) -> bool {
    let listed = super::list(shared);
    awaiting.retain(|node| listed.iter().any(|it| it.id == node.0 && !it.client_ur_ls.is_empty()));
    let clock = &shared.host.clock;
    let began = clock.now();
    let patience = shared.config.election_timeout + TICK * PROMOTION_TICKS;
    while !shared.replica.members().learners.is_disjoint(&awaiting)
        && clock.elapsed(began) < patience
    {
        clock.sleep_until(clock.now().after(nanoseconds(TICK / 10))).await;
    }
    !awaiting.is_empty()
}
