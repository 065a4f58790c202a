//! Spreads the leaders of the further groups over the members.
//!
//! Each member hands over by itself, to voters that lead at least two groups fewer. The counts come
//! from reports, so a round waits for those of the last one.

use std::sync::{Arc, atomic::Ordering::SeqCst};

use quorate_host::{Inspection, Waiter};
use quorate_raft::{Mono, NodeId};

use super::{Group, Process, leader};
use crate::replicated::Records;

/// The time between two rounds.
const ROUND_NS: u64 = 3_000_000_000;
/// The most groups that a member hands over in one round.
const HAND_OVERS_MAX: usize = 64;

/// When the last round began, and at which of the led groups the next one does.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    began: Mono,
    next: usize,
}

impl Process {
    pub(super) fn spread_leaders(&self, records: &Records, further: &[Arc<Group>]) {
        let (now, mut rounds) = (self.host.clock.now(), self.rounds.lock());
        if self.config.groups.factory.is_none() || now.since(rounds.began) < ROUND_NS {
            return;
        }
        rounds.began = now;
        let led: Vec<_> = further.iter().filter(|it| it.replica.status.leads().is_some()).collect();
        let (mut counts, mut handed) = (self.leader_counts(), 0);
        for group in led.iter().cycle().skip(rounds.next % led.len().max(1)).take(led.len()) {
            rounds.next += 1;
            let (id, voters) = (group.replica.group, self.nodes_of(group).voters);
            let is_chosen = group.replica.status.leadership().term.0 <= group.chosen.load(SeqCst);
            if is_chosen || records.is_moving(id.0) || records.lineage(id.0).is_filling {
                continue;
            }
            let may_lead = |node: NodeId| {
                voters.contains(&node)
                    && self.may_have_open(node, id)
                    && records.members.iter().any(|it| it.node == node && it.may_lead())
            };
            let able = counts.iter_mut().filter(|(node, _)| may_lead(**node));
            if let Some((node, count)) = able.min_by_key(|(_, count)| **count)
                && *count + 2 <= led.len() - handed
            {
                hand_over(group, records.replica_on(id.0, *node));
                *count += 1;
                handed += 1;
            }
            if handed == HAND_OVERS_MAX {
                break;
            }
        }
    }
}

/// Commands wait during a transfer, so the successor must be ready for it.
fn hand_over(group: &Group, to: NodeId) {
    let replica = Arc::clone(&group.replica);
    let inspected = move |seen: Result<Inspection, _>| {
        let Ok(seen) = seen else { return };
        let peer = seen.peers.iter().find(|peer| peer.node == to);
        if peer.is_some_and(|peer| peer.is_replicating() && leader::is_level(peer, &seen)) {
            replica.transfer_leader(to);
        }
    };
    group.replica.inspect(Waiter::Call(Box::new(inspected)));
}
