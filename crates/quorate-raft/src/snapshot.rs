//! Snapshots: whether a follower needs one, and what becomes of its log (paper 7, figure 13).
//!
//! A peer whose next entry the leader has compacted cannot be repaired by appends. In the paper the
//! leader then sends chunks by `InstallSnapshot`. Here the driver creates, streams, verifies and
//! stores snapshots, and the core only decides:
//!
//! 1. The leader lists the peer in [`Effects::snapshots`](crate::Effects::snapshots).
//! 2. Its driver announces the snapshot with `InstallSnapshot`. The receiver's core returns `Stale`
//!    if it does not need the snapshot.
//! 3. Once the snapshot has arrived and is durable beside the old state, the receiver's core
//!    decides again, since its term and log may have changed meanwhile.
//! 4. The installation, with term and vote, is one atomic write. The acknowledgement waits for it,
//!    because the leader counts it like that of an append.
//! 5. The leader's driver reports the result, and replication resumes.

use crate::configurations::Configurations;
use crate::machine::{Core, StepContext};
use crate::progress::ProgressState;
use crate::{Index, NodeId, Reject, SnapshotMeta, Term, Verdict, injected};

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
        // A snapshot that ends at or before the commit index holds nothing new, and installing it
        // could roll the state machine back.
        if snapshot.last.index > self.commit || injected::takes_old_snapshot(self) {
            return Verdict::Ok;
        }
        // The acknowledgement lets the leader return to appends.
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
        self.unquiesce(ctx.now);
        if term > self.term && !self.follow_term(from, term, Some(from), ctx) {
            return Ok(Verdict::Ok);
        }
        let verdict = self.on_install_snapshot(from, snapshot, ctx);
        if verdict == Verdict::Stale {
            return Ok(verdict);
        }
        let last = snapshot.last;
        let matches = self.log.term_at(last.index) == Some(last.term);
        if matches || injected::matches_snapshot_by_index(self, last) {
            // The log holds all that the snapshot covers (log matching), so only the commit index
            // is new. The log must stay: it may have later entries that were acknowledged.
            self.follow_commit(last.index);
        } else {
            // The log is too short, or conflicts with a committed entry. In that case all entries
            // after the conflict are wrong too.
            self.install(snapshot, ctx);
        }
        self.send_matched(from, last.index, 0, ctx);
        injected::after_snapshot_ack(self, last, ctx);
        Ok(Verdict::Ok)
    }

    /// Installs a snapshot whose last entry is not in the log, and discards the whole log.
    ///
    /// The write includes the term and vote, but they are unchanged or were staged by the code that
    /// changed them. Messages of this term therefore do not wait for the snapshot to load, which
    /// may take longer than an election timeout.
    fn install(&mut self, snapshot: &SnapshotMeta, ctx: &mut StepContext<'_>) {
        let last = snapshot.last;
        debug_assert!(
            last.index > self.commit || injected::is_on(&self.config),
            "a snapshot never lowers the commit index"
        );
        let lease_ns = self.configurations.lease_ns(self.commit);
        self.log.restore(last);
        // No earlier write says anything about the new log.
        self.durability.forget_from(Index(1));
        self.durability.stage_entries(ctx.now, last.index);
        self.commit = last.index;
        // The snapshot replaces the state machine, so its entries are never emitted.
        self.emitted = last.index;
        self.configurations = Configurations::new(snapshot.membership.clone());
        self.adopt_newest_membership();
        self.wait_out_lease(lease_ns, ctx.now);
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
        // A failure ends the wait too. Otherwise the peer would get neither appends nor another
        // snapshot.
        if peer.state != ProgressState::Snapshot
            || injected::skips_snapshot_result(replicator.config, snapshot)
        {
            return Ok(Verdict::Stale);
        }
        let compacted = replicator.log.compacted().index;
        peer.snapshot_sent(snapshot.map(|snapshot| snapshot.last), compacted);
        Ok(Verdict::Ok)
    }
}
