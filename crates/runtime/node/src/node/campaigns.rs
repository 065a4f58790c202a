//! Decides which of the groups whose election timers have expired campaign in this round. The
//! others wait for a [slot](crate::sharing::Elections).

use quorate_raft::{GroupId, Index, Mono, Role};

use super::{Node, node_of};
use crate::config::ElectionLimit;
use crate::group::GroupSlot;
use crate::sharing::{Priority, Standing};

impl Node {
    /// The groups whose timers are due. Those that must not campaign yet are marked, and ignore
    /// their core's timer.
    #[inline]
    pub(super) fn due_groups(&mut self, now: Mono) -> Vec<GroupId> {
        if let Some(limit) = self.shared.config.elections {
            self.queue_campaigns(limit, now);
            self.release_campaigns(limit, now);
        }
        self.scheduler.due(now)
    }

    fn queue_campaigns(&mut self, limit: ElectionLimit, now: Mono) {
        for id in self.scheduler.due(now) {
            let Some(GroupSlot::Active(group)) = self.groups.get_mut(id) else { continue };
            if id == limit.exempt || group.awaits_slot || !group.is_campaign_due(now) {
                continue;
            }
            let view = group.core.view();
            let voters = &view.membership.voters;
            let others = voters.iter().filter(|voter| **voter != view.id);
            let nodes = others.map(|voter| node_of(&self.aliases, &self.shared, *voter));
            let reachable = nodes.filter(|node| self.connected.contains(node)).count();
            // A campaign that reaches no quorum causes little work, and would only block a slot.
            if reachable == 0 || reachable < voters.len() / 2 {
                continue;
            }
            let priority = if group.is_requested || group.has_requests() {
                Priority::Requested
            } else if view.role == Role::Follower {
                Priority::FirstAttempt
            } else {
                Priority::Retry
            };
            group.is_requested = priority == Priority::Requested;
            group.awaits_slot = true;
            self.elections.enqueue(id, priority, now);
        }
    }

    fn release_campaigns(&mut self, limit: ElectionLimit, now: Mono) {
        let standing = |id, last| standing(self.groups.get(id), last);
        self.elections.check(now, &self.shared.config.raft, limit.window_max, standing);
        while let Some(id) = self.elections.dequeue(limit.window_max) {
            // It may have found a leader meanwhile.
            if let Some(GroupSlot::Active(group)) = self.groups.get_mut(id)
                && std::mem::take(&mut group.awaits_slot)
                && group.is_campaign_due(now)
            {
                group.is_requested = false;
                self.elections.begin(id, group.core.view().last.index, now);
                self.scheduler.wake_at(id, &mut group.schedule, now);
            }
        }
    }

    /// Records that a client waits for a group, which then campaigns before the others.
    pub(super) fn note_requested(&mut self, id: GroupId, now: Mono) {
        if let Some(GroupSlot::Active(group)) = self.groups.get_mut(id)
            && !std::mem::replace(&mut group.is_requested, true)
            && std::mem::take(&mut group.awaits_slot)
        {
            self.scheduler.wake_at(id, &mut group.schedule, now);
        }
    }
}

/// The state of a group's election, which began when its log ended at `last`.
fn standing(slot: Option<&GroupSlot>, last: Index) -> Standing {
    let Some(GroupSlot::Active(group)) = slot else { return Standing::Over };
    let view = group.core.view();
    match view.role {
        Role::Leader if view.commit > last => Standing::Won,
        Role::Leader | Role::Candidate | Role::PreCandidate => Standing::Running,
        Role::Follower => Standing::Over,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_raft::{Config, EntryId, Membership, NodeId};

    use super::*;
    use crate::api::{NodeEffects, NodeEvent};
    use crate::config::{GroupConfig, NodeConfig};
    use crate::group::GroupStart;
    use crate::log::{GroupLog, MemoryLogStore};
    use crate::peers::PeerMessage;

    const GROUPS: u64 = 30;

    /// Node 1 with groups of five voters, whose election timers have all expired.
    struct Crowd {
        node: Node,
        now: Mono,
    }

    impl Crowd {
        fn new() -> Self {
            let raft = Config { id: NodeId(1), ..Config::default() };
            let now = Mono(2 * raft.election_timeout_ns);
            let elections = Some(ElectionLimit { window_max: 16, exempt: GroupId(0) });
            let start = |group| GroupStart {
                group: GroupId(group),
                log: GroupLog::default(),
                memberships: Vec::new(),
                applied: EntryId::default(),
                installed: None,
                first_membership: Membership::of_voters((1..=5).map(NodeId)),
                config: GroupConfig { flight_bytes_max: 0, ..GroupConfig::default() },
            };
            let config = NodeConfig { elections, ..NodeConfig::new(raft, 1) };
            Self { node: Node::recover(config, (0..GROUPS).map(start), Mono(0), 1).unwrap(), now }
        }

        /// The groups that campaign in a round with these events.
        fn round(&mut self, events: impl IntoIterator<Item = NodeEvent>) -> BTreeSet<GroupId> {
            let mut log = MemoryLogStore::new();
            let mut out = NodeEffects::default();
            for event in events.into_iter().chain([NodeEvent::Wake]) {
                self.node.step(self.now, event, &mut log, &mut out);
            }
            self.node.finish(self.now, &mut log, &mut out);
            out.send.iter().filter_map(|(_, message)| message.group()).collect()
        }

        fn waiting(&self) -> impl Iterator<Item = GroupId> {
            self.node.groups().filter(|id| self.node.role(*id) == Some(Role::Follower))
        }
    }

    fn up(node: u64) -> NodeEvent {
        NodeEvent::PeerUp { node: NodeId(node) }
    }

    #[test]
    fn campaigns_wait_for_a_slot_only_if_they_can_reach_a_quorum() {
        let alive = NodeEvent::Peer { from: NodeId(3), message: PeerMessage::Alive };
        let begun = Crowd::new().round([up(2), alive]);
        assert!(begun.len() == 9 && begun.contains(&GroupId(0)), "{begun:?}");
        let down = NodeEvent::PeerDown { node: NodeId(3) };
        assert_eq!(Crowd::new().round([up(2), up(3), down]).len() as u64, GROUPS);
    }

    #[test]
    fn group_with_a_request_does_not_wait() {
        let mut crowd = Crowd::new();
        crowd.round([up(2), up(3)]);
        assert!(crowd.node.next_deadline() > Some(crowd.now), "waiting groups have no timers");
        let group = crowd.waiting().next().unwrap();
        crowd.node.hurry(crowd.now, group, &mut MemoryLogStore::new(), &mut NodeEffects::default());
        assert_eq!(crowd.round([]), [group].into());
        let group = crowd.waiting().next().unwrap();
        crowd.round([NodeEvent::Read { group, id: 1 }]);
        assert_eq!(crowd.round([]), [group].into());
    }

    #[test]
    fn first_attempts_go_before_retries() {
        let mut crowd = Crowd::new();
        crowd.round([up(2), up(3)]);
        for waiting in [21, 13, 5, 0] {
            assert_eq!(crowd.waiting().count(), waiting);
            crowd.now = crowd.now.after(2 * Config::default().election_timeout_ns);
            crowd.round([]);
        }
    }
}
