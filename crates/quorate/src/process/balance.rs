//! Spreads the leaders of the further groups over the members.
//!
//! Each member hands over by itself, to voters that lead at least two groups fewer. The counts come
//! from reports, so a round waits for those of the last one. A member whose state machine hangs
//! gets no group, and neither does one that the program does not prefer.

use std::sync::{Arc, atomic::Ordering::SeqCst};

use quorate_host::{Inspection, Waiter};
use quorate_raft::{Mono, NodeId};

use super::{Group, Process, leader};
use crate::{Config, replicated::Records};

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

impl Config {
    /// Whether this member hands further groups over to voters that lead fewer; true by default. It
    /// needs a [factory](Self::groups). Set it on all members.
    #[must_use]
    pub fn spread_leaders(mut self, spreads_leaders: bool) -> Self {
        self.groups.spreads_leaders = spreads_leaders;
        self
    }

    /// The numbers of the members that are to lead, such as those of the nearest site. Another
    /// member that is elected hands each group over, group 0 too, as soon as one of them is a
    /// healthy voter of it. Leaders are [spread](Self::spread_leaders) among these alone. Set it on
    /// all members. A leader chosen with `transfer_leader` stays until its group's next election.
    #[must_use]
    pub fn prefer_leaders(mut self, members: impl IntoIterator<Item = u64>) -> Self {
        self.groups.preferred_leaders = members.into_iter().collect();
        self
    }
}

impl Process {
    /// `groups` begins with the first.
    pub(super) fn spread_leaders(&self, records: &Records, groups: &[Arc<Group>]) {
        let settings = &self.config.groups;
        let preferred = &settings.preferred_leaders;
        let is_preferred = |id: u64| preferred.is_empty() || preferred.contains(&id);
        let gives_all = !is_preferred(self.config.me);
        let spreads = settings.factory.is_some() && settings.spreads_leaders;
        let now = self.host.clock.now();
        let mut rounds = self.rounds.lock();
        if !(gives_all || spreads) || now.since(rounds.began) < ROUND_NS {
            return;
        }
        rounds.began = now;
        let groups = groups.iter().skip(usize::from(!gives_all));
        let led: Vec<_> = groups.filter(|it| it.replica.status.leads().is_some()).collect();
        let able = self.known().into_iter().filter(|it| it.may_lead() && is_preferred(it.id));
        let is_well = |node: &NodeId| !self.has_stall(*node) && !self.is_full(*node);
        let able: Vec<_> = able.map(|it| it.node).filter(is_well).collect();
        let mut counts = self.leader_counts();
        let mut handed = 0;
        for group in led.iter().cycle().skip(rounds.next % led.len().max(1)).take(led.len()) {
            rounds.next += 1;
            let id = group.replica.group;
            let is_chosen = group.replica.status.leadership().term.0 <= group.chosen.load(SeqCst);
            if is_chosen || records.is_moving(id.0) || records.lineage(id.0).is_filling {
                continue;
            }
            let voters = self.nodes_of(group).voters;
            let may_lead = |node: NodeId| {
                voters.contains(&node)
                    && able.contains(&node)
                    && (group.is_first() || self.may_have_open(node, id))
            };
            let candidates = counts.iter_mut().filter(|(node, _)| may_lead(**node));
            if let Some((node, count)) = candidates.min_by_key(|(_, count)| **count)
                && (gives_all || *count + 2 <= led.len() - handed)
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::test_cluster::{SEGMENT_BYTES, TestCluster};

    #[test]
    fn full_member_is_given_no_group() {
        let mut cluster = TestCluster::new(3);
        (7..13).for_each(|group| cluster.create(group));
        let shards: Vec<_> = (7..13).map(|group| cluster.replica(1, group)).collect();
        let leads = || shards.iter().any(|it| it.leader() == Some(3));
        cluster.until(|_| leads());
        cluster.leave(3, Some(SEGMENT_BYTES));
        cluster.until(|_| shards.iter().all(|it| matches!(it.leader(), Some(1 | 2))));
        for _ in 0..500 {
            cluster.pass(Duration::from_millis(20));
            assert!(!leads());
        }
        cluster.leave(3, None);
        cluster.until(|_| leads());
    }
}
