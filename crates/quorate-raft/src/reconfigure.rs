//! Membership changes (Raft paper 6; thesis 4).
//!
//! A change is a log entry that holds the whole new membership, and takes effect at a member as
//! soon as it is appended there. A change of voters passes through a joint configuration, in which
//! every decision needs a majority of both the old and the new voters. When the joint entry
//! commits, the current leader appends a second entry that leaves it. So a change completes even if
//! the leader that began it fails.
//!
//! Only one change runs at a time. A new leader may begin one before it has committed anything. The
//! conflict with an earlier leader's change (the 2015 erratum of the thesis) arises only without
//! joint configurations; here both changes need a majority of the same old voters. A leader that is
//! removed keeps leading, without counting its own replica, until the change commits, and then
//! hands over. The leader keeps replicating to a removed member until it falls silent, so that it
//! learns of its removal and can send its outstanding replies.
//!
//! Left out: whether a change is safe for availability. The driver first catches new members up as
//! learners, and checks which members are alive.

use std::collections::BTreeSet;

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::progress::Progress;
use crate::quorum::Quorum;
use crate::recover::membership_problem;
use crate::{Index, Membership, Mutant, Origin, Reject, Verdict};

impl Core {
    /// Begins changing the membership to `target`, at the leader.
    ///
    /// A voter becomes a learner only if `target` is the joint configuration itself. Earlier
    /// releases can't read that entry, so it must not be written by accident.
    pub(crate) fn on_change_membership(
        &mut self,
        target: &Membership,
        ctx: &mut StepContext<'_>,
    ) -> Result<Verdict, Reject> {
        let leader = self.leader;
        let Some((lead, _)) = self.leading() else { return Err(Reject::NotLeader { leader }) };
        if lead.transfer.is_some() {
            return Err(Reject::Transferring);
        }
        if self.is_changing() {
            return Err(Reject::Changing);
        }
        if let Some(problem) = membership_problem(target) {
            return Err(Reject::Malformed(problem));
        }
        let now = self.configurations.newest();
        let demotes = !target.learners.is_disjoint(&now.voters);
        let is_joint = !target.voters_outgoing.is_empty();
        if (demotes || is_joint) && !(demotes && target.voters_outgoing == now.voters) {
            return Err(Reject::Malformed("a voter leaves before it can be a learner"));
        }
        if target == now {
            return Ok(Verdict::Stale);
        }
        let mut next = target.clone();
        if next.voters != now.voters && !self.config.has(Mutant::ChangeWithoutJoint) {
            next.voters_outgoing.clone_from(&now.voters);
        }
        Ok(self.append_membership(next, ctx))
    }

    /// Whether the newest membership is uncommitted or joint.
    fn is_changing(&self) -> bool {
        let is_open = self.configurations.changed_at() > Some(self.commit);
        let is_joint = !self.configurations.newest().voters_outgoing.is_empty();
        (is_open || is_joint) && !self.config.has(Mutant::TwoChangesAtOnce)
    }

    fn append_membership(&mut self, next: Membership, ctx: &mut StepContext<'_>) -> Verdict {
        let term = self.term;
        let bytes = next.content_bytes();
        let range = self.log.append(term, [bytes]);
        self.configurations.push(range.first, next);
        self.stage_append(range, Origin::Membership { term }, ctx);
        let quorum_due = ctx.now.after(self.config.election_timeout_ns);
        if let Some((lead, _)) = self.leading() {
            lead.uncommitted_bytes += u64::from(bytes);
            if lead.peers.is_empty() {
                // There was no peer to hear from until now.
                lead.quorum_due = quorum_due;
            }
        }
        self.go_by_newest();
        self.replicate_all(ctx);
        Verdict::Proposed { range, term }
    }

    /// Updates the quorum and the peers after the newest membership may have changed.
    pub(crate) fn go_by_newest(&mut self) {
        let newest = self.configurations.newest();
        self.quorum = Quorum::of(newest);
        let State::Leader(lead) = &mut self.state else { return };
        // Removed members stay tracked until they are silent.
        for node in newest.members() {
            if node != self.config.id && lead.peer(node).is_none() {
                lead.peers.push(Progress::new(node, self.log.last().index.next()));
            }
        }
        lead.peers.sort_unstable_by_key(|peer| peer.node);
        lead.transfer = lead.transfer.filter(|transfer| self.quorum.contains(transfer.to));
    }

    /// Continues or completes a membership change after the leader's commit index moved.
    pub(crate) fn finish_change(&mut self, before: Index, ctx: &mut StepContext<'_>) {
        // The change may be compacted, so that the log starts in a joint configuration.
        let changed_at = self.configurations.changed_at().unwrap_or_default();
        if !matches!(self.state, State::Leader(_)) || changed_at > self.commit {
            return;
        }
        let newest = self.configurations.newest();
        if !newest.voters_outgoing.is_empty() {
            if !self.config.has(Mutant::JointNotLeft) {
                let next = Membership { voters_outgoing: BTreeSet::default(), ..newest.clone() };
                self.append_membership(next, ctx);
            }
        } else if changed_at > before {
            self.go_by_newest();
            if !self.quorum.contains(self.config.id) {
                self.hand_over(ctx);
                self.become_follower(self.term, None, ctx);
            }
        }
    }
}
