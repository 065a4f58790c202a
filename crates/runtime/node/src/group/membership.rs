//! Membership changes and their answers.
//!
//! A leader makes one change at a time. The caller gets an answer when the requested membership is
//! committed, when the change is rejected, when this node loses leadership, or when the request
//! times out. In the last two cases the change may still happen, since the next leader completes a
//! half-done one; the caller must then read the membership.

use quorate_raft::{Event, GroupId, Membership, Mono, Reject, Role, Term, Verdict};

use super::effects::Content;
use super::{Group, Round};
use crate::api::{ChangeAnswer, ChangeError, MembershipChange};

/// The change that this node is making.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    id: u64,
    target: Membership,
    term: Term,
    since: Mono,
}

impl Change {
    /// When the caller gets an answer at the latest.
    pub(crate) fn deadline(&self, timeout_ns: u64) -> Mono {
        self.since.after(timeout_ns)
    }

    /// The answer when the group leaves this node.
    pub(crate) fn close(self, group: GroupId) -> ChangeAnswer {
        ChangeAnswer { group, id: self.id, result: Err(ChangeError::NoGroup) }
    }
}

impl Group {
    /// Starts a membership change if this node leads.
    pub(crate) fn change_membership(
        &mut self,
        id: u64,
        change: MembershipChange,
        round: &mut Round<'_>,
    ) {
        // The previous change may have ended since the last round.
        self.end_change(round);
        let MembershipChange { from, to: target } = change;
        let is_late = self.leads().is_some() && *self.core.view().membership != from;
        let event = Event::ChangeMembership { membership: &target };
        let verdict = if is_late {
            Verdict::Rejected(Reject::Changing)
        } else {
            self.step_core(event, Content::None, round)
        };
        let result = match verdict {
            Verdict::Proposed { term, .. } => {
                // A demotion names its joint configuration, and is done when that is left.
                let mut target = target;
                target.voters_outgoing.clear();
                self.change = Some(Change { id, target, term, since: round.now });
                return;
            }
            // The group already has this membership.
            Verdict::Ok | Verdict::Stale => Ok(()),
            Verdict::Rejected(why) => Err(refusal(why)),
        };
        round.out.changes.push(ChangeAnswer { group: self.id, id, result });
    }

    /// Answers the pending change if it is committed, has lost its leader, or has timed out.
    pub(crate) fn end_change(&mut self, round: &mut Round<'_>) {
        let view = self.core.view();
        let timeout_ns = round.config.request_timeout_ns;
        let outcome = |change: &Change| {
            if *self.core.membership_at(view.commit) == change.target {
                Some(Ok(()))
            } else if (view.role, view.term) != (Role::Leader, change.term) {
                Some(Err(ChangeError::LeaderLost))
            } else {
                let is_late = change.deadline(timeout_ns) <= round.now;
                is_late.then_some(Err(ChangeError::Timeout))
            }
        };
        let Some(result) = self.change.as_ref().and_then(outcome) else { return };
        if let Some(Change { id, .. }) = self.change.take() {
            round.out.changes.push(ChangeAnswer { group: self.id, id, result });
        }
    }
}

fn refusal(why: Reject) -> ChangeError {
    match why {
        Reject::NotLeader { .. } => ChangeError::NotLeader,
        Reject::Malformed(problem) => ChangeError::Impossible(problem),
        Reject::Faulted => ChangeError::Faulted,
        // `Reject` is non-exhaustive; a new reason counts as transient.
        Reject::Changing | Reject::Transferring | _ => ChangeError::Busy,
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{Config, EntryId, NodeId};

    use super::*;
    use crate::api::{NodeEffects, NodeEvent, NodeIo};
    use crate::config::{GroupConfig, NodeConfig};
    use crate::group::recovery::GroupStart;
    use crate::log::{GroupLog, MemoryLogStore};
    use crate::node::Node;

    const GROUP: GroupId = GroupId(3);

    /// A node that leads a group of its own, on an instant disk.
    struct Lone {
        node: Node,
        log: MemoryLogStore,
        now: Mono,
        answers: Vec<ChangeAnswer>,
    }

    impl Lone {
        fn new() -> Self {
            let start = GroupStart {
                group: GROUP,
                log: GroupLog::default(),
                memberships: Vec::new(),
                applied: EntryId::default(),
                installed: None,
                first_membership: of(&[1], &[]),
                config: GroupConfig::default(),
            };
            let config = NodeConfig::new(Config { id: NodeId(1), ..Config::default() }, 5);
            let node = Node::recover(config, [start], Mono(0), 1).unwrap();
            let log = MemoryLogStore::default();
            let mut lone = Self { node, log, now: Mono(0), answers: Vec::new() };
            while lone.node.view(GROUP).unwrap().role != Role::Leader {
                lone.wait();
            }
            lone
        }

        /// Advances time to the next deadline.
        fn wait(&mut self) {
            self.now = self.node.next_deadline().unwrap().max(self.now);
            self.tell(NodeEvent::Wake);
        }

        fn tell(&mut self, event: NodeEvent) {
            let mut events = vec![event];
            while !events.is_empty() {
                let mut out = NodeEffects::default();
                for event in events.drain(..) {
                    self.node.step(self.now, event, &mut self.log, &mut out);
                }
                self.node.finish(self.now, &mut self.log, &mut out);
                self.answers.append(&mut out.changes);
                let done = NodeIo::newest_tokens(&out.io).into_iter();
                events.extend(done.map(|(group, token)| NodeEvent::IoDone { group, token }));
            }
        }

        fn change(&mut self, id: u64, to: Membership) {
            let view = self.node.view(GROUP);
            let from = view.map_or_default(|view| view.membership.clone());
            let change = Box::new(MembershipChange { from, to });
            self.tell(NodeEvent::ChangeMembership { group: GROUP, id, change });
        }

        fn results(&mut self) -> Vec<(u64, Result<(), ChangeError>)> {
            std::mem::take(&mut self.answers).iter().map(|one| (one.id, one.result)).collect()
        }
    }

    fn of(voters: &[u64], learners: &[u64]) -> Membership {
        let mut members = Membership::of_voters(voters.iter().copied().map(NodeId));
        members.learners = learners.iter().copied().map(NodeId).collect();
        members
    }

    #[test]
    fn demotion_passes_through_the_joint_configuration_that_it_names() {
        let mut lone = Lone::new();
        let mut change = |from, to| {
            let change = Box::new(MembershipChange { from, to });
            lone.tell(NodeEvent::ChangeMembership { group: GROUP, id: 1, change });
            lone.node.view(GROUP).unwrap().membership.clone()
        };
        let first = of(&[1], &[]);
        let demoted = of(&[2], &[1]);
        assert_eq!(change(first.clone(), demoted.clone()), first);
        let joint = Membership { voters_outgoing: first.voters.clone(), ..demoted };
        assert_eq!(change(first, joint.clone()), joint);
    }

    #[test]
    fn change_is_answered_when_committed() {
        let mut lone = Lone::new();
        lone.change(7, of(&[1], &[2]));
        assert_eq!(lone.results(), [(7, Ok(()))]);
        assert_eq!(*lone.node.view(GROUP).unwrap().membership, of(&[1], &[2]));
        lone.change(8, of(&[1], &[2]));
        assert_eq!(lone.results(), [(8, Ok(()))], "they are those already");
        lone.change(9, of(&[], &[2]));
        assert!(matches!(lone.results()[..], [(9, Err(ChangeError::Impossible(_)))]));
    }

    /// A change based on an older list would bring back a member that was removed since.
    #[test]
    fn a_change_of_other_members_than_there_are_changes_nothing() {
        let mut lone = Lone::new();
        let change = MembershipChange { from: of(&[1], &[2]), to: of(&[1], &[2, 3]) };
        lone.tell(NodeEvent::ChangeMembership { group: GROUP, id: 1, change: Box::new(change) });
        assert_eq!(lone.results(), [(1, Err(ChangeError::Busy))]);
        assert_eq!(*lone.node.view(GROUP).unwrap().membership, of(&[1], &[]));
    }

    /// The second voter is never there: the change can't be committed.
    #[test]
    fn uncommitted_change_is_answered_in_time() {
        let mut lone = Lone::new();
        lone.change(1, of(&[1, 2], &[]));
        lone.change(2, of(&[1], &[]));
        assert_eq!(lone.results(), [(2, Err(ChangeError::Busy))]);
        while lone.answers.is_empty() {
            lone.wait();
        }
        // A leader without a quorum steps down before the timeout.
        assert_eq!(lone.results(), [(1, Err(ChangeError::LeaderLost))]);
        lone.change(3, of(&[1], &[]));
        assert_eq!(lone.results(), [(3, Err(ChangeError::NotLeader))]);
    }

    #[test]
    fn a_group_that_is_gone_has_no_members_to_change() {
        let mut lone = Lone::new();
        lone.change(1, of(&[1, 2], &[]));
        let mut out = NodeEffects::default();
        lone.node.remove_group(GROUP, &mut out);
        lone.answers.append(&mut out.changes);
        lone.change(2, of(&[1], &[]));
        let gone = Err(ChangeError::NoGroup);
        assert_eq!(lone.results(), [(1, gone), (2, gone)]);
    }
}
