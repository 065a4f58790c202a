//! Witnesses: which entries a leader sends to a voter that stores no content, and when.
//!
//! The paper has no witnesses; chapter 11 of the thesis describes the idea. A
//! [witness](crate::NodeId::witness) keeps the index and term of each entry, votes, and counts in
//! every quorum like any voter, so Raft's safety argument is unchanged. But it has no content to
//! pass on, and never leads. The other voters are called *data voters*.
//!
//! The danger is to availability. Take data voters A and B and a witness W. If the leader A sends
//! an entry to W before B has it, and then fails, W refuses B its vote, because B's log is behind.
//! W cannot lead, so the group has no leader until A returns.
//!
//! So a witness receives only entries that are durable at the leader and at all data voters that
//! [keep up](Progress::keeps_up), and any of those can get its vote. The leader stops waiting for a
//! data voter that lags or is silent for a few heartbeats. If a quorum then needs the witness,
//! entries are sent to it as soon as they qualify. While no quorum keeps up, it receives only
//! committed entries.

use crate::election::{Leadership, State};
use crate::machine::{Core, StepContext};
use crate::progress::Progress;
use crate::quorum::Quorum;
use crate::{Index, NodeId};

impl Leadership {
    /// The voters other than the leader that are not witnesses.
    fn data_voters<'a>(&'a self, quorum: &'a Quorum) -> impl Iterator<Item = &'a Progress> {
        let has_data = |peer: &&Progress| !peer.node.is_witness() && quorum.contains(peer.node);
        self.peers.iter().filter(has_data)
    }

    /// The last index that may be sent to witnesses. `id` is the leader's, and `durable` is the
    /// durable end of its log, or `None` if it is not a voter.
    pub(crate) fn witness_end(
        &self,
        quorum: &Quorum,
        id: NodeId,
        durable: Option<Index>,
        commit: Index,
    ) -> Index {
        let keeps_up = |node| node == id || self.peer(node).is_some_and(Progress::keeps_up);
        if !quorum.is_met(keeps_up) {
            // This leader may be cut off with only a witness. Its further entries may never commit,
            // and would cost the other members that witness's vote.
            return commit;
        }
        // Witnesses are never a majority, so the quorum that keeps up includes a data voter. No
        // entry is therefore held by witnesses alone.
        let current = self.data_voters(quorum).filter(|peer| peer.keeps_up());
        let held_by_all = current.map(|peer| peer.match_index).chain(durable).min();
        held_by_all.unwrap_or(commit)
    }

    /// Whether the leader `id` and the data voters that keep up are no quorum without witnesses.
    pub(crate) fn needs_witnesses(&self, quorum: &Quorum, id: NodeId) -> bool {
        let has_data = |node| {
            node == id || self.data_voters(quorum).any(|peer| peer.node == node && peer.keeps_up())
        };
        self.has_witnesses() && !quorum.is_met(has_data)
    }

    pub(crate) fn has_witnesses(&self) -> bool {
        self.peers.iter().any(|peer| peer.node.is_witness())
    }
}

impl Core {
    /// Marks a peer whose process has ended as not keeping up, so that commits need not wait for it
    /// to miss several heartbeats before a witness takes its place.
    pub(crate) fn mark_peer_gone(&mut self, node: NodeId, ctx: &mut StepContext<'_>) {
        let State::Leader(lead) = &mut self.state else { return };
        if let Some(peer) = lead.peer_mut(node) {
            peer.missed = u8::MAX;
            self.replicate_to_witnesses(ctx);
        }
    }

    /// Replicates to witnesses if a quorum needs them. Otherwise they catch up with the next
    /// proposal, or when they reply.
    pub(crate) fn replicate_to_witnesses(&mut self, ctx: &mut StepContext<'_>) {
        let id = self.config.id;
        if !matches!(&self.state, State::Leader(lead) if lead.needs_witnesses(&self.quorum, id)) {
            return;
        }
        let Some((lead, replicator)) = self.leading() else { return };
        for peer in lead.peers.iter_mut().filter(|peer| peer.node.is_witness()) {
            replicator.replicate(peer, ctx);
        }
    }
}
