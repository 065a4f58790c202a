//! Pausing and resuming a member whose disk is full.
//!
//! To Raft, a paused member is cut off, so a leader of any release sends it nothing but heartbeats.
//! It is not ready, refuses the calls that need a leader, and afterwards catches up as at a start.

use std::sync::Arc;

use quorate_duties::{Headroom, HealthFinding, Severity::Critical, codes::space::MEMBER_PAUSED};
use quorate_host::nanoseconds;
use quorate_raft::NodeId;

use crate::readiness;
use crate::shared::{Shared, room::Phase};

/// Moves `phase` towards the decision. A leader hands over to `successor` before it pauses.
pub(super) fn advance(
    shared: &Arc<Shared>,
    phase: &mut Phase,
    must_pause: bool,
    successor: Option<NodeId>,
) {
    let Shared { config, host, replica, .. } = &**shared;
    if !must_pause {
        if matches!(std::mem::replace(phase, Phase::Running), Phase::Leaving(_) | Phase::Paused) {
            tracing::info!("this member takes entries again, and catches up");
            replica.hold_checkpoints(false);
            replica.resume();
            shared.readiness.reopen(host.clock.now());
        }
        return;
    }
    let now = host.clock.now();
    if matches!(phase, Phase::Starting | Phase::Running) {
        tracing::warn!("the disk is full: this member pauses while the others can do without it");
        shared.readiness.close();
        if let Some(to) = successor.filter(|_| replica.status.leads().is_some()) {
            replica.transfer_leader(to);
        }
        *phase = if *phase == Phase::Starting { Phase::Paused } else { Phase::Leaving(now) };
    }
    if let Phase::Leaving(since) = *phase {
        let follows = replica.status.leader().is_some_and(|leader| leader != host.identity.me);
        let is_drained = shared.pending.tasks() == 0
            || now.since(since) >= nanoseconds(config.heartbeat_interval);
        if !(follows && is_drained) && now.since(since) < nanoseconds(config.election_timeout) {
            return;
        }
        *phase = Phase::Paused;
    }
    // At each tick, for the calls that were admitted just before the gate closed.
    replica.pause();
    shared.watches.end_streams(readiness::PAUSED);
}

/// The finding of a paused member.
pub(crate) fn finding(shared: &Shared) -> Option<HealthFinding> {
    if !shared.readiness.is_closed() {
        return None;
    }
    let others = shared.room.lock().exchange.as_ref().and_then(|it| it.others);
    let cluster = match others {
        Some(Headroom::Ample | Headroom::Low) => "The other members go on without it.",
        Some(Headroom::Reserve) => "The other members refuse puts, since they lack room too.",
        Some(Headroom::Nothing) => "The other members are no majority without it.",
        None => "It has not heard from enough other members.",
    };
    let name = &shared.config.name;
    let what = format!("Member {name} has a full disk, and takes no entries.");
    Some(MEMBER_PAUSED.finding(Critical, format!("{what} {cluster}")))
}
