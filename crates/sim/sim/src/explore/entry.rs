//! A log entry: its term, and the new membership if it changes that.
//!
//! A term's leader creates at most one entry per position, so a term and a position identify an
//! entry. Its membership is stored too, since two worlds may differ in nothing else.

use std::collections::BTreeSet;

use quorate_raft::{EntryKind, EntryMeta, Membership, NodeId, Term};

use super::MEMBERS;
use super::hash::rename;

/// One entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) term: Term,
    pub(super) seats: Option<MemberBits>,
}

impl Entry {
    /// An entry that changes no membership.
    pub(super) fn plain(term: Term) -> Self {
        Self { term, seats: None }
    }

    /// Encodes it as one word, with members renamed.
    pub(super) fn word(self, renaming: usize) -> u64 {
        self.term.0 << 16 | self.seats.map_or(0, |seats| seats.word(renaming))
    }
}

/// The voters, as one bit per member, numbered from 0. A witness has the last number, and its own
/// bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MemberBits {
    /// The voters.
    voters: u8,
    /// The outgoing voters of a joint configuration; their majority is needed too (Raft paper 6).
    outgoing: u8,
}

/// The usual initial membership: all members are voters with data.
pub(super) const ALL: MemberBits = MemberBits { voters: (1 << MEMBERS) - 1, outgoing: 0 };
/// The initial membership in which the last member is a witness.
pub(super) const WITH_WITNESS: MemberBits =
    MemberBits { voters: 1 << MEMBERS | ((1 << (MEMBERS - 1)) - 1), outgoing: 0 };

impl Default for MemberBits {
    fn default() -> Self {
        ALL
    }
}

impl MemberBits {
    /// Converts from the core's membership.
    pub(super) fn of(membership: &Membership) -> Self {
        let bits = |part: &BTreeSet<NodeId>| part.iter().fold(0, |bits, node| bits | bit(*node));
        Self { voters: bits(&membership.voters), outgoing: bits(&membership.voters_outgoing) }
    }

    /// Converts to the core's membership.
    pub(super) fn membership(self) -> Membership {
        let nodes = |bits: u8| everybody().filter(|node| bits & bit(*node) != 0).collect();
        Membership {
            voters: nodes(self.voters),
            voters_outgoing: nodes(self.outgoing),
            ..Membership::default()
        }
    }

    /// The voters, in order of their numbers.
    pub(super) fn nodes(self) -> impl Iterator<Item = NodeId> {
        everybody().filter(move |node| self.voters & bit(*node) != 0)
    }

    /// All sets of voters that a change can lead to. No change adds a witness.
    pub(super) fn targets(self) -> impl Iterator<Item = Self> {
        let others = (1..=ALL.voters).filter(move |voters| *voters != self.voters);
        others.map(|voters| Self { voters, outgoing: 0 })
    }

    /// The joint configuration of these voters and those of `target`.
    pub(super) fn joined_by(self, target: Self) -> Self {
        Self { voters: target.voters, outgoing: self.voters }
    }

    /// This membership without its outgoing voters; `None` if it is not joint.
    pub(super) fn left(self) -> Option<Self> {
        (self.outgoing != 0).then_some(Self { outgoing: 0, ..self })
    }

    pub(super) fn is_voter(self, node: NodeId) -> bool {
        (self.voters | self.outgoing) & bit(node) != 0
    }

    /// Whether the members for which `holds` is true are a quorum.
    pub(super) fn is_quorum(self, holds: impl Fn(NodeId) -> bool) -> bool {
        let holders =
            everybody().filter(|node| holds(*node)).fold(0, |bits, node| bits | bit(node));
        is_majority(self.voters, holders)
            && (self.outgoing == 0 || is_majority(self.outgoing, holders))
    }

    /// Like [`Self::is_quorum`], ignoring the outgoing voters.
    pub(super) fn is_quorum_to_come(self, holds: impl Fn(NodeId) -> bool) -> bool {
        Self { outgoing: 0, ..self }.is_quorum(holds)
    }

    /// Encodes it as one word, with members renamed. Never zero: there is always a voter.
    pub(super) fn word(self, renaming: usize) -> u64 {
        let renamed = |bits: u8| {
            let nodes = everybody().filter(|node| bits & bit(*node) != 0);
            nodes.fold(0, |bits, node| bits | u64::from(bit(rename(renaming, node))))
        };
        renamed(self.voters) << 8 | renamed(self.outgoing)
    }

    /// Formats it as in golden scripts.
    pub(super) fn text(self) -> String {
        let list = |bits: u8| {
            let nodes = everybody().filter(|node| bits & bit(*node) != 0);
            nodes.map(|node| number_of(node).to_string()).collect::<Vec<_>>().join(",")
        };
        match self.outgoing {
            0 => list(self.voters),
            outgoing => format!("{}/{}", list(self.voters), list(outgoing)),
        }
    }
}

fn is_majority(voters: u8, holders: u8) -> bool {
    2 * (voters & holders).count_ones() > voters.count_ones()
}

fn everybody() -> impl Iterator<Item = NodeId> {
    (1..=MEMBERS as u64).map(NodeId).chain(u32::try_from(MEMBERS).map(NodeId::witness))
}

fn bit(node: NodeId) -> u8 {
    if node.is_witness() { 1 << MEMBERS } else { 1 << (number_of(node) - 1) }
}

/// A member's number, from 1, whether or not it is a witness.
pub(super) fn number_of(node: NodeId) -> u64 {
    node.0 & 7
}

/// A member's position in a list.
pub(super) fn place_of(node: NodeId) -> usize {
    usize::try_from(number_of(node)).unwrap_or(0).wrapping_sub(1)
}

/// The newest membership in a log, or `initial_members` if it has none.
pub(super) fn newest_seats(log: &[Entry], initial_members: MemberBits) -> MemberBits {
    log.iter().rev().find_map(|entry| entry.seats).unwrap_or(initial_members)
}

/// The core's metadata for these entries, which follow one of the term `before`. A leader's first
/// entry is empty.
pub(super) fn metas(before: Term, entries: &[Entry]) -> Vec<EntryMeta> {
    let befores = std::iter::once(before).chain(entries.iter().map(|entry| entry.term));
    let meta = |(before, entry): (Term, &Entry)| {
        let (kind, bytes) = match entry.seats {
            Some(seats) => (EntryKind::Membership, seats.membership().content_bytes()),
            None if before != entry.term => (EntryKind::Noop, 0),
            None => (EntryKind::Normal, 1),
        };
        EntryMeta { term: entry.term, kind, bytes }
    };
    befores.zip(entries).map(meta).collect()
}

/// The memberships that these entries hold.
pub(super) fn memberships(entries: &[Entry]) -> Vec<Membership> {
    entries.iter().filter_map(|entry| entry.seats).map(MemberBits::membership).collect()
}

#[cfg(test)]
mod tests {
    use super::super::hash::RENAMINGS;
    use super::*;

    fn seats(voters: &[u64], outgoing: &[u64]) -> MemberBits {
        let nodes = |part: &[u64]| part.iter().copied().map(NodeId).collect();
        MemberBits::of(&Membership {
            voters: nodes(voters),
            voters_outgoing: nodes(outgoing),
            ..Membership::default()
        })
    }

    #[test]
    fn a_change_needs_a_majority_of_both() {
        let joint = seats(&[1, 2, 3], &[]).joined_by(seats(&[1], &[]));
        assert_eq!((joint, joint.left()), (seats(&[1], &[1, 2, 3]), Some(seats(&[1], &[]))));
        let decides = |nodes: &[u64]| joint.is_quorum(|node| nodes.contains(&node.0));
        assert_eq!([decides(&[1]), decides(&[2, 3]), decides(&[1, 3])], [false, false, true]);
        assert!(joint.is_quorum_to_come(|node| node == NodeId(1)));
        assert_eq!(MemberBits::of(&joint.membership()), joint);
        assert_eq!((ALL.targets().count(), joint.text()), (6, "1/1,2,3".to_owned()));
    }

    #[test]
    fn a_witness_is_one_under_every_name() {
        let witness = NodeId::witness(3);
        assert_eq!(WITH_WITNESS.nodes().collect::<Vec<_>>(), [NodeId(1), NodeId(2), witness]);
        assert_eq!(MemberBits::of(&WITH_WITNESS.membership()), WITH_WITNESS);
        assert!((0..RENAMINGS).all(|renaming| rename(renaming, witness).is_witness()));
        assert_ne!(WITH_WITNESS.word(0), ALL.word(0));
    }

    #[test]
    fn an_entry_says_what_it_changes() {
        let log = [Entry::plain(Term(1)), Entry { term: Term(1), seats: Some(seats(&[2], &[1])) }];
        let kinds: Vec<EntryKind> = metas(Term(0), &log).iter().map(|meta| meta.kind).collect();
        assert_eq!(kinds, [EntryKind::Noop, EntryKind::Membership]);
        assert_eq!(newest_seats(&log, ALL), seats(&[2], &[1]));
        assert_eq!(newest_seats(&log[..1], ALL), ALL);
    }
}
