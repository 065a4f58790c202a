//! How far a member's logs go, as it shows that to a peer in a dispute.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut};
use quorate_raft::{EntryId, GroupId, Index, Membership, NodeId, Term, View};

use crate::datadir::SYSTEM_GROUP;

/// The most terms that a summary lists.
const TERMS_SHOWN_MAX: usize = 64;

/// The summaries of a member's replicas.
pub(crate) type Logs = BTreeMap<GroupId, LogSummary>;

/// One replica's log and its view of the group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogSummary {
    /// The id by which the group knows the replica.
    pub(super) id: NodeId,
    pub(super) term: Term,
    pub(super) leader: Option<NodeId>,
    pub(super) commit: Index,
    pub(super) durable: Index,
    pub(super) last: EntryId,
    /// The oldest entry whose term is shown, and then the first entry of each later term.
    pub(super) terms: Vec<EntryId>,
    pub(super) membership: Membership,
}

impl LogSummary {
    /// `firsts` are the first entries of the log's terms, in order.
    pub(crate) fn of(view: &View<'_>, firsts: impl Iterator<Item = EntryId>) -> Self {
        let later = firsts.filter(|first| first.index > view.compacted.index);
        let mut terms: Vec<_> = [view.compacted].into_iter().chain(later).collect();
        terms.drain(..terms.len().saturating_sub(TERMS_SHOWN_MAX));
        Self {
            id: view.id,
            term: view.term,
            leader: view.leader,
            commit: view.commit,
            durable: view.durable,
            last: view.last,
            terms,
            membership: view.membership.clone(),
        }
    }

    /// The entry at `index`, if the summary shows it.
    pub(super) fn entry(&self, index: Index) -> Option<EntryId> {
        let first = self.terms.iter().rfind(|first| first.index <= index)?;
        (index <= self.last.index).then_some(EntryId { term: first.term, index })
    }

    /// Whether this log may have had `entry`. It has not shown the terms of compacted entries.
    pub(super) fn may_have(&self, entry: EntryId) -> bool {
        match self.terms.first() {
            Some(oldest) if entry.index < oldest.index => entry.term <= oldest.term,
            Some(_) | None => self.entry(entry.index) == Some(entry),
        }
    }

    /// Whether `other` lacks an entry that this replica knows to be committed.
    pub(super) fn is_contradicted_by(&self, other: &Self) -> bool {
        self.entry(self.commit).is_some_and(|committed| !other.may_have(committed))
    }

    /// Whether the members for which `counts` holds are a quorum.
    pub(super) fn has_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let Membership { voters, voters_outgoing, .. } = &self.membership;
        let is_majority = |all: &BTreeSet<NodeId>| {
            2 * all.iter().filter(|voter| counts(**voter)).count() > all.len()
        };
        is_majority(voters) && (voters_outgoing.is_empty() || is_majority(voters_outgoing))
    }

    pub(super) fn is_voter(&self) -> bool {
        self.membership.is_voter(self.id)
    }

    /// Whether the replica needs no peer to commit.
    pub(super) fn is_alone(&self) -> bool {
        self.has_quorum(|voter| voter == self.id)
    }
}

/// A number that changes with each new entry. A further group that needs no peer is left out: its
/// entries are part of no other member's history.
pub(super) fn mark(logs: &Logs) -> u32 {
    let shared = logs.iter().filter(|(group, log)| **group == SYSTEM_GROUP || !log.is_alone());
    let numbers = shared.flat_map(|(group, log)| [group.0, log.last.term.0, log.last.index.0]);
    numbers.fold(0, |mark, number| crc32c::crc32c_append(mark, &number.to_le_bytes()))
}

pub(super) fn encode(logs: &Logs, to: &mut Vec<u8>) {
    for (group, log) in logs {
        let LogSummary { id, term, leader, commit, durable, last, terms, membership } = log;
        let leader = leader.unwrap_or_default();
        for number in [group.0, id.0, term.0, leader.0, commit.0, durable.0, terms.len() as u64] {
            to.put_u64_le(number);
        }
        for entry in terms.iter().chain([last]) {
            to.put_u64_le(entry.term.0);
            to.put_u64_le(entry.index.0);
        }
        let membership = membership.to_bytes();
        to.put_u64_le(membership.len() as u64);
        to.put_slice(&membership);
    }
}

/// Nothing is reserved for an announced length, so memory follows the input.
pub(super) fn decode(mut from: &[u8]) -> Option<Logs> {
    let number = |from: &mut &[u8]| from.try_get_u64_le().ok();
    let entry =
        |from: &mut &[u8]| Some(EntryId { term: Term(number(from)?), index: Index(number(from)?) });
    let from = &mut from;
    let mut logs = Logs::new();
    while !from.is_empty() {
        let group = GroupId(number(from)?);
        let log = LogSummary {
            id: NodeId(number(from)?),
            term: Term(number(from)?),
            leader: Some(NodeId(number(from)?)).filter(|it| it.0 != 0),
            commit: Index(number(from)?),
            durable: Index(number(from)?),
            terms: (0..number(from)?).map(|_| entry(from)).collect::<Option<_>>()?,
            last: entry(from)?,
            membership: {
                let bytes = usize::try_from(number(from)?).ok()?;
                Membership::from_bytes(from.split_off(..bytes)?)?
            },
        };
        logs.insert(group, log);
    }
    Some(logs)
}
