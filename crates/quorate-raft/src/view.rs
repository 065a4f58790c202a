//! A read-only view of a member, for status, metrics, tests and the driver's decisions.
//!
//! It shows the state of figure 2 as it is in memory, which may be ahead of the disk. In
//! particular, the role `Leader` does not prove that no later leader exists, so a linearizable read
//! must go through [`read`](crate::read). The module also ranks the targets of a leadership
//! transfer (thesis 3.10).

use crate::election::State;
use crate::machine::Core;
use crate::progress::{Progress, ProgressState};
use crate::{EntryId, Fault, Index, Membership, NodeId, Role, Term};

/// A member's current state.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// Id of this member.
    pub id: NodeId,
    /// Its role.
    pub role: Role,
    /// The latest term it has seen.
    pub term: Term,
    /// The candidate that it voted for in that term.
    pub vote: Option<NodeId>,
    /// The leader of that term, if known. It may be this member.
    pub leader: Option<NodeId>,
    /// Its commit index.
    pub commit: Index,
    /// The last committed index emitted to the driver. Never ahead of `commit`.
    pub emitted: Index,
    /// The end of its log.
    pub last: EntryId,
    /// The entry just before its log.
    pub compacted: EntryId,
    /// The index up to which its log is durable.
    pub durable: Index,
    /// The newest membership in its log, committed or not.
    pub membership: &'a Membership,
    /// The index of that membership's entry, if the log still holds it. The change is committed
    /// when that entry is.
    pub membership_index: Option<Index>,
    /// Its disk fault, if it has one.
    pub fault: Option<Fault>,
    /// Whether the group is hibernating. A quiet member sends nothing and has no deadline. It
    /// relies on the driver to report when the leader's node falls silent
    /// ([`Event::Silent`](crate::Event::Silent)) or its process may have restarted.
    pub is_quiet: bool,
    /// The target of a leadership transfer in progress.
    pub transferee: Option<NodeId>,
    peers: &'a [Progress],
}

/// A leader's replication progress for one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerView {
    /// Id of the peer.
    pub node: NodeId,
    /// Its replication state.
    pub state: ProgressState,
    /// The index up to which its log is known to be durable and equal to the leader's.
    pub match_index: Index,
    /// The next index to send.
    pub next_index: Index,
    /// Whether it was heard from since the last quorum check.
    pub recent_active: bool,
}

impl PeerView {
    pub(crate) fn of(peer: &Progress) -> Self {
        Self {
            node: peer.node,
            state: peer.state,
            match_index: peer.match_index,
            next_index: peer.next_index,
            recent_active: peer.recent_active,
        }
    }

    /// Whether entries are streamed to the peer. That ends when it is reported unreachable, while
    /// [`Self::recent_active`] stays set until the next quorum check, which clears it for all
    /// peers.
    pub fn is_replicating(&self) -> bool {
        self.state == ProgressState::Replicate
    }

    /// Orders the targets of a leadership transfer: the greatest is the likeliest to take over.
    pub fn successor_rank(&self) -> impl Ord + use<> {
        (self.is_replicating(), self.recent_active, self.match_index)
    }
}

impl<'a> View<'a> {
    /// The progress of a leader's peers, in order of ids. Empty unless this member leads.
    pub fn peers(&self) -> impl ExactSizeIterator<Item = PeerView> + use<'a> {
        self.peers.iter().map(PeerView::of)
    }

    /// The voter to which this leader should hand over, if any seems to be up. The target of a
    /// transfer in progress remains the choice until it is unreachable or misses heartbeats.
    pub fn successor(&self) -> Option<NodeId> {
        let may_lead = |node: NodeId| self.membership.voters.contains(&node) && !node.is_witness();
        let able = self.peers.iter().filter(|peer| may_lead(peer.node) && peer.seems_up());
        let best = able.max_by_key(|peer| {
            let view = PeerView::of(peer);
            let is_sound = view.is_replicating() && peer.keeps_up();
            let is_chosen = self.transferee == Some(peer.node);
            (is_sound, is_sound && is_chosen, peer.missed == 0, view.successor_rank())
        });
        best.map(|peer| peer.node)
    }
}

impl Core {
    /// The first entry of each term in the log, in order. With [`View::compacted`] and
    /// [`View::last`] it determines the term of every entry.
    pub fn log_terms(&self) -> impl DoubleEndedIterator<Item = EntryId> + ExactSizeIterator {
        self.log.terms()
    }

    /// The total size of the entries after `from` up to `upto`, in bytes. Takes time linear in
    /// their number.
    pub fn log_bytes(&self, from: Index, upto: Index) -> u64 {
        self.log.bytes_between(from, upto)
    }

    /// The membership at applied index `index`. Known from the start of the log on.
    pub fn membership_at(&self, index: Index) -> &Membership {
        self.configurations.at(index)
    }

    /// A view of this member's current state.
    #[inline]
    pub fn view(&self) -> View<'_> {
        let lead = match &self.state {
            State::Leader(lead) => Some(lead),
            State::Follower | State::PreCandidate(_) | State::Candidate(_) => None,
        };
        View {
            id: self.config.id,
            role: self.state.role(),
            term: self.term,
            vote: self.vote,
            leader: self.leader,
            commit: self.commit,
            emitted: self.emitted,
            last: self.log.last(),
            compacted: self.log.compacted(),
            durable: self.durability.durable(),
            membership: self.configurations.newest(),
            membership_index: self.configurations.changed_at(),
            fault: self.fault,
            is_quiet: self.is_quiet,
            transferee: lead.and_then(|lead| lead.transfer).map(|transfer| transfer.to),
            peers: lead.map_or(&[], |lead| &lead.peers),
        }
    }
}
