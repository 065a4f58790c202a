//! The core's part in snapshots (Raft paper 7). The driver creates, sends, verifies and stores
//! them.
//!
//! A leader reports a peer whose next entry was compacted. The driver streams a snapshot to it,
//! announced by `InstallSnapshot`, and reports the result. The receiver's driver passes the
//! announcement to its core; the verdict `Stale` means that the snapshot is not needed. Once the
//! snapshot has arrived, the core decides whether to install it.
//!
//! Order of durability: the snapshot is durable beside the state before the core learns of it. The
//! installation, with term and vote, is one atomic write. The acknowledgement is sent only after
//! that write.

use crate::configurations::Configurations;
use crate::machine::{Core, StepContext};
use crate::progress::ProgressState;
use crate::{Index, Mutant, NodeId, Reject, SnapshotMeta, Term, Verdict};

impl Core {
    /// Handles the announcement, which counts as a heartbeat. Returns `Stale` if the snapshot is
    /// not needed.
    pub(crate) fn on_install_snapshot(
        &mut self,
        from: NodeId,
        snapshot: &SnapshotMeta,
        ctx: &mut StepContext<'_>,
    ) -> Verdict {
        self.follow(from, ctx);
        if snapshot.last.index > self.commit || self.config.has(Mutant::OldSnapshotInstalled) {
            return Verdict::Ok;
        }
        self.send_matched(from, self.emitted, 0, ctx);
        Verdict::Stale
    }

    /// `InstallSnapshot`, receiver side (figure 13, rules 1 and 6 to 8).
    pub(crate) fn on_snapshot_received(
        &mut self,
        from: NodeId,
        term: Term,
        snapshot: &SnapshotMeta,
        ctx: &mut StepContext<'_>,
    ) -> Result<Verdict, Reject> {
        self.check_snapshot(from, term, snapshot)?;
        if term < self.term {
            return Ok(Verdict::Stale);
        }
        self.rouse(ctx.now);
        if term > self.term && !self.follow_term(from, term, Some(from), ctx) {
            return Ok(Verdict::Ok);
        }
        let verdict = self.on_install_snapshot(from, snapshot, ctx);
        if verdict == Verdict::Stale {
            return Ok(verdict);
        }
        let own = self.log.term_at(snapshot.last.index);
        if own == Some(snapshot.last.term)
            || (own.is_some() && self.config.has(Mutant::SnapshotMatchedByIndex))
        {
            self.follow_commit(snapshot.last.index);
        } else {
            self.install(snapshot, ctx);
        }
        if self.config.has(Mutant::SnapshotAckBeforeDurable) {
            let outcome = crate::AppendOutcome::Matched(snapshot.last.index);
            ctx.send(
                from,
                None,
                crate::Message::AppendEntriesReply { term: self.term, round: 0, outcome },
            );
            return Ok(Verdict::Ok);
        }
        self.send_matched(from, snapshot.last.index, 0, ctx);
        Ok(Verdict::Ok)
    }

    /// Installs a snapshot whose last entry is not in the log, and discards the whole log.
    ///
    /// The write includes the term and vote, but they are unchanged or were staged by the code that
    /// changed them. Messages of this term therefore do not wait for the snapshot to load, which
    /// may take longer than an election timeout.
    fn install(&mut self, snapshot: &SnapshotMeta, ctx: &mut StepContext<'_>) {
        let last = snapshot.last;
        let lease_ns = self.configurations.lease_ns(self.commit);
        self.log.restore(last);
        self.durability.forget_from(Index(1));
        self.durability.stage_entries(ctx.now, last.index);
        self.commit = last.index;
        self.emitted = last.index;
        self.configurations = Configurations::new(snapshot.membership.clone());
        self.go_by_newest();
        self.respect_lease(lease_ns, ctx.now);
        self.staged.install = Some(snapshot.clone());
    }

    /// Handles the result of sending a snapshot. Replication resumes at the peer's next reply, at
    /// the latest to the next heartbeat.
    pub(crate) fn on_snapshot_sent(
        &mut self,
        to: NodeId,
        snapshot: Option<&SnapshotMeta>,
    ) -> Result<Verdict, Reject> {
        if snapshot.is_some_and(|snapshot| snapshot.last.index > self.log.last().index) {
            return Err(Reject::Malformed("a snapshot of what the log does not reach was sent"));
        }
        let Some((lead, replicator)) = self.leading() else { return Ok(Verdict::Stale) };
        let peer = lead.peer_mut(to).ok_or(Reject::UnknownPeer(to))?;
        let lost = snapshot.is_none() && replicator.config.has(Mutant::FailedSnapshotAwaited);
        if peer.state != ProgressState::Snapshot || lost {
            return Ok(Verdict::Stale);
        }
        let compacted = replicator.log.compacted().index;
        peer.snapshot_sent(snapshot.map(|snapshot| snapshot.last), compacted);
        Ok(Verdict::Ok)
    }
}
