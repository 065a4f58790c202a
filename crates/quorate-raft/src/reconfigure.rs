//! Membership changes by joint consensus: when a change may begin, and how it ends (paper 6; thesis
//! 4.3).
//!
//! Members cannot all switch at the same moment. In a direct change from voters {1, 2, 3} to {1, 2,
//! 3, 4, 5}, members 1 and 2 could elect a leader as a majority of the old voters while 3, 4 and 5
//! elect another as a majority of the new (figure 10). So a change of voters takes two entries:
//!
//! 1. The leader appends the joint configuration `C_old,new`. Under it, every election and commit
//!    needs a majority of the old voters *and* one of the new ([`quorum`](crate::quorum)).
//! 2. When that entry commits, no member without it can be elected, so `C_old` cannot decide alone
//!    any more. The leader appends `C_new`. Any leader does so, so the change completes even if the
//!    leader that began it fails.
//! 3. When `C_new` commits, the change is complete. A leader that is not among the new voters hands
//!    over and steps down. Until then it leads without counting its own copy (thesis 4.2.2).
//!
//! # When a membership takes effect
//!
//! A member uses a membership as soon as the entry is in its log, before it is committed, as in the
//! paper. etcd's raft waits until the entry is applied. Step 2 relies on the paper's rule: a
//! committed entry is then *in use* on a quorum, whether or not those members know that it is
//! committed. If the entry is truncated, the member falls back to the membership before it
//! ([`configurations`](crate::configurations)).
//!
//! # Differences from the paper and the thesis
//!
//! - Every change of voters is joint, even of a single one. The single-server changes of thesis 4.1
//!   are not used. A change of only the learners or the lease alters no quorum, and takes one
//!   entry.
//! - A new leader may begin a change before it has committed anything. That is unsafe for
//!   single-server changes, where the changes of two leaders can have disjoint quorums (Ongaro,
//!   "bug in single-server membership changes", raft-dev, July 2015). Here both need a majority of
//!   the same old voters.
//! - The leader keeps replicating to a removed member, so that it learns of its removal and can
//!   send its outstanding replies. That ends when the member falls silent or needs a snapshot, or
//!   when the leader changes.
//!
//! Left out: whether a change is safe for availability. The driver first catches new members up as
//! learners (thesis 4.2.1), and checks which members are alive. `testdata/membership/joint.txt`
//! runs a change step by step.

use std::collections::BTreeSet;

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::progress::Progress;
use crate::quorum::Quorum;
use crate::recover::membership_problem;
use crate::{Index, Membership, Origin, Reject, Verdict, injected};

impl Core {
    /// Begins changing the membership to `target`, at the leader.
    ///
    /// `target` normally has no outgoing voters, and the joint configuration is derived here. To
    /// demote a voter to a learner, the caller must pass the joint configuration itself. A member
    /// that runs a release without demotion cannot read that entry, so it must not be written by
    /// accident.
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
        // Only the quorums of consecutive memberships are sure to overlap. With two changes in
        // progress, members two steps apart could each elect a leader.
        if self.is_changing() {
            return Err(Reject::Changing);
        }
        if let Some(problem) = membership_problem(target) {
            return Err(Reject::Malformed(problem));
        }
        let current = self.configurations.newest();
        let demotes = !target.learners.is_disjoint(&current.voters);
        let is_joint = !target.voters_outgoing.is_empty();
        if (demotes || is_joint) && !(demotes && target.voters_outgoing == current.voters) {
            return Err(Reject::Malformed("a voter leaves before it can be a learner"));
        }
        if target == current {
            return Ok(Verdict::Stale);
        }
        let mut next = target.clone();
        // Any change of voters passes through a joint configuration.
        let needs_joint = next.voters != current.voters;
        if needs_joint && !injected::skips_joint(self) {
            next.voters_outgoing.clone_from(&current.voters);
        }
        Ok(self.append_membership(next, ctx))
    }

    /// Whether the newest membership is uncommitted or joint.
    fn is_changing(&self) -> bool {
        let is_uncommitted = self.configurations.changed_at() > Some(self.commit);
        let is_joint = !self.configurations.newest().voters_outgoing.is_empty();
        (is_uncommitted || is_joint) && !injected::overlaps_changes(self)
    }

    /// Appends a membership entry at the leader, puts it into effect, and replicates it.
    fn append_membership(&mut self, next: Membership, ctx: &mut StepContext<'_>) -> Verdict {
        debug_assert!(matches!(self.state, State::Leader(_)), "only a leader creates entries");
        debug_assert!(
            self.configurations.changed_at() <= Some(self.commit) || injected::is_on(&self.config),
            "the previous membership is committed"
        );
        let term = self.term;
        let bytes = next.content_bytes();
        let range = self.log.append(term, [bytes]);
        self.configurations.push(range.first, next);
        self.stage_append(range, Origin::Membership { term }, ctx);
        let quorum_due = ctx.now.after(self.config.election_timeout_ns);
        if let Some((lead, _)) = self.leading() {
            lead.uncommitted_bytes += u64::from(bytes);
            if lead.peers.is_empty() {
                // A leader without peers sets no timer for its quorum check, so the check may be
                // overdue. It would depose the leader before the first peer could reply.
                lead.quorum_due = quorum_due;
            }
        }
        self.adopt_newest_membership();
        // The new membership is in effect from here, so it decides the commit of its own entry.
        self.replicate_all(ctx);
        Verdict::Proposed { range, term }
    }

    /// Puts the newest membership in the log into effect: updates the quorum and, at a leader, the
    /// peers.
    pub(crate) fn adopt_newest_membership(&mut self) {
        let newest = self.configurations.newest();
        self.quorum = Quorum::of(newest);
        let State::Leader(lead) = &mut self.state else { return };
        // Peers are only added here. The quorum check drops removed members once they are silent.
        for node in newest.members() {
            if node != self.config.id && lead.peer(node).is_none() {
                lead.peers.push(Progress::new(node, self.log.last().index.next()));
            }
        }
        lead.peers.sort_unstable_by_key(|peer| peer.node);
        // A transfer to a member that has lost its vote is aborted.
        lead.transfer = lead.transfer.filter(|transfer| self.quorum.contains(transfer.to));
    }

    /// Takes the next step of a membership change, if the leader's commit index has reached the
    /// newest membership. `before` is the previous commit index.
    pub(crate) fn finish_change(&mut self, before: Index, ctx: &mut StepContext<'_>) {
        // The change may be compacted, so that the log starts in a joint configuration.
        let changed_at = self.configurations.changed_at().unwrap_or_default();
        if !matches!(self.state, State::Leader(_)) || changed_at > self.commit {
            return;
        }
        let newest = self.configurations.newest();
        if !newest.voters_outgoing.is_empty() {
            // `C_old,new` is committed, so `C_new` may follow. An earlier leader may have committed
            // it; this leader then gets here with its own first commit.
            if !injected::skips_leaving_joint(self) {
                let next = Membership { voters_outgoing: BTreeSet::default(), ..newest.clone() };
                self.append_membership(next, ctx);
            }
        } else if changed_at > before {
            // The last entry of the change has just been committed. It has been in effect since it
            // was appended, so the quorum stays as it is.
            self.adopt_newest_membership();
            if !self.quorum.contains(self.config.id) {
                // The new voters can elect a leader without this member from here on. Had it
                // stepped down earlier, it might have been the only one that could win.
                self.hand_over(ctx);
                self.become_follower(self.term, None, ctx);
            }
        }
    }
}
