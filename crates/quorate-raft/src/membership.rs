//! The membership of a group, which the paper calls its configuration (paper 6).
//!
//! With `voters_outgoing` empty it is a plain configuration. Otherwise it is the joint
//! configuration `C_old,new`, with `C_old` in `voters_outgoing` and `C_new` in `voters`. Learners
//! are the paper's non-voting members (thesis 4.2.1).
//!
//! It is the only entry content that the core interprets. A membership entry holds the whole new
//! membership, not a difference, so its meaning depends on no earlier entry.

use std::collections::BTreeSet;

use crate::{EntryId, NodeId};

/// The members of a group: voters, outgoing voters during a change, and learners.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Membership {
    /// The members whose majority is a quorum.
    pub voters: BTreeSet<NodeId>,
    /// The previous voters during joint consensus, whose majority is also required. Empty
    /// outside a change.
    pub voters_outgoing: BTreeSet<NodeId>,
    /// The members that receive the log but do not count towards a quorum.
    pub learners: BTreeSet<NodeId>,
    /// The read lease in milliseconds, at most [`LEASE_MS_MAX`](crate::LEASE_MS_MAX); 0 disables
    /// leases. A leader serves reads without a quorum for seven eighths of this time after creating
    /// an entry that is committed, and any later leader waits this long before it commits. Keep it
    /// below the election timeout, or failover takes longer. Assumes clock drift below 12.5 %.
    pub lease_ms: u32,
}

impl Membership {
    /// A membership of voters only.
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self { voters: voters.into_iter().collect(), ..Self::default() }
    }

    /// Every member once, in order.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.voters.iter().chain(&self.voters_outgoing).chain(&self.learners).copied().collect()
    }

    /// Whether `node` has a vote.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.voters_outgoing.contains(&node)
    }

    /// Size of [`Self::to_bytes`].
    pub fn content_bytes(&self) -> u32 {
        let members = self.voters.len() + self.voters_outgoing.len() + self.learners.len();
        let words = 3 + members + usize::from(self.lease_ms > 0);
        u32::try_from(8 * words).unwrap_or(u32::MAX)
    }

    /// Encodes the content of a membership entry, as little-endian 8-byte words: a count and the
    /// ids for each of voters, outgoing voters and learners; then the lease, if there is one.
    pub fn to_bytes(&self) -> Vec<u8> {
        let parts = [&self.voters, &self.voters_outgoing, &self.learners];
        let words = parts.into_iter().flat_map(|part| {
            std::iter::once(part.len() as u64).chain(part.iter().map(|node| node.0))
        });
        let lease = (self.lease_ms > 0).then_some(u64::from(self.lease_ms));
        words.chain(lease).flat_map(u64::to_le_bytes).collect()
    }

    /// Decodes the output of [`Self::to_bytes`]; `None` for any other input.
    pub fn from_bytes(content: &[u8]) -> Option<Self> {
        let (words, []) = content.as_chunks() else { return None };
        let mut words = words.iter().map(|word| u64::from_le_bytes(*word));
        let mut part = || {
            let count = usize::try_from(words.next()?).ok()?;
            let part: BTreeSet<NodeId> = words.by_ref().take(count).map(NodeId).collect();
            (part.len() == count).then_some(part)
        };
        let voters = part()?;
        let voters_outgoing = part()?;
        let learners = part()?;
        let lease_ms = u32::try_from(words.next().unwrap_or(0)).ok()?;
        let read = Self { voters, voters_outgoing, learners, lease_ms };
        // Encoding again rejects trailing words, unsorted ids and an explicit zero lease.
        (read.to_bytes() == content).then_some(read)
    }

    /// Whether `node` is a voter, an outgoing voter or a learner.
    pub fn contains(&self, node: NodeId) -> bool {
        self.is_voter(node) || self.learners.contains(&node)
    }
}

/// A snapshot's position in the log and its membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct SnapshotMeta {
    /// The last entry it contains.
    pub last: EntryId,
    /// The membership at that entry.
    pub membership: Membership,
}
