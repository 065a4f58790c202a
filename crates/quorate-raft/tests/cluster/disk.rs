//! One member's disk: writes wait in a queue until they are synced, in order; a crash loses what
//! was not.

use std::collections::{BTreeSet, VecDeque};

use quorate_raft::{
    EntryId, EntryKind, EntryMeta, HardState, Index, IoToken, Membership, Mono, NodeId,
    SnapshotMeta, Term,
};

/// Witnesses use the bits above this one.
const WITNESS_BIT: u64 = 12;

/// The bit that stands for a member.
fn bit(node: NodeId) -> u64 {
    if node.is_witness() { WITNESS_BIT + (node.0 & 3) } else { node.0 }
}

/// The member that a bit stands for.
fn node(bit: u64) -> NodeId {
    let witness = bit.checked_sub(WITNESS_BIT).and_then(|number| u32::try_from(number).ok());
    witness.filter(|number| *number > 0).map_or(NodeId(bit), NodeId::witness)
}

/// An entry with its content, which is a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) meta: EntryMeta,
    pub(crate) payload: u64,
}

impl Entry {
    /// A membership entry. Supports members 1 to 12 and witnesses 1 to 3, with a lease of at most
    /// 65,535 ms.
    pub(crate) fn of_membership(term: Term, membership: &Membership) -> Self {
        let bits =
            |part: &BTreeSet<NodeId>| part.iter().fold(0, |bits, node| bits | 1 << bit(*node));
        let Membership { voters, voters_outgoing, learners, lease_ms } = membership;
        let members = bits(voters) | bits(voters_outgoing) << 16 | bits(learners) << 32;
        let payload = members | u64::from(*lease_ms) << 48;
        let bytes = membership.content_bytes();
        Self { meta: EntryMeta { term, kind: EntryKind::Membership, bytes }, payload }
    }

    /// The membership that it changes to, if it does.
    pub(crate) fn membership(&self) -> Option<Membership> {
        let part = |shift: u32| {
            let bits: u64 = self.payload >> shift;
            (1..16_u64).filter(|id| (bits >> id) & 1 == 1).map(node).collect()
        };
        let membership = || Membership {
            voters: part(0),
            voters_outgoing: part(16),
            learners: part(32),
            lease_ms: u32::try_from(self.payload >> 48).unwrap(),
        };
        (self.meta.kind == EntryKind::Membership).then(membership)
    }

    /// The entry that forged logs hold at `index` in `term`: the same in all of them.
    pub(crate) fn forged(term: u64, index: u64) -> Self {
        let meta = EntryMeta { term: Term(term), kind: EntryKind::Normal, bytes: 1 };
        Self { meta, payload: term * 1_000_000 + index }
    }
}

/// The entries after a compaction point.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shelf {
    pub(crate) compacted: EntryId,
    entries: Vec<Entry>,
}

impl Shelf {
    pub(crate) fn new(compacted: EntryId) -> Self {
        Self { compacted, entries: Vec::new() }
    }

    pub(crate) fn last_index(&self) -> Index {
        Index(self.compacted.index.0 + self.entries.len() as u64)
    }

    pub(crate) fn get(&self, index: Index) -> Option<Entry> {
        let offset = index.0.checked_sub(self.compacted.index.0 + 1)?;
        self.entries.get(usize::try_from(offset).unwrap()).copied()
    }

    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.compacted.index {
            Some(self.compacted.term)
        } else {
            self.get(index).map(|entry| entry.meta.term)
        }
    }

    pub(crate) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Whether the entry is in the log, or was compacted into the state machine.
    pub(crate) fn holds(&self, id: EntryId) -> bool {
        id.index < self.compacted.index || self.term_at(id.index) == Some(id.term)
    }

    pub(crate) fn slice(&self, first: Index, last: Index) -> Vec<Entry> {
        (first.0..=last.0)
            .map(|index| self.get(Index(index)).expect("the core names entries that the log holds"))
            .collect()
    }

    /// Replaces everything from `first` on.
    pub(crate) fn put(&mut self, first: Index, entries: &[Entry]) {
        assert!(
            first > self.compacted.index && first <= self.last_index().next(),
            "a gap in the log at {first}"
        );
        self.entries.truncate(usize::try_from(first.0 - self.compacted.index.0 - 1).unwrap());
        self.entries.extend_from_slice(entries);
    }

    pub(crate) fn compact(&mut self, upto: Index) {
        let term = self.term_at(upto).unwrap();
        self.entries.drain(..usize::try_from(upto.0 - self.compacted.index.0).unwrap());
        self.compacted = EntryId { term, index: upto };
    }
}

/// A state machine's content: every applied entry, from the first on.
pub(crate) type State = Vec<Entry>;

/// One write.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) token: IoToken,
    pub(crate) due: Mono,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) append: Option<(Index, Vec<Entry>)>,
    pub(crate) install: Option<(SnapshotMeta, State)>,
}

/// A disk's durable state and its pending writes.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    pub(crate) hard_state: HardState,
    pub(crate) snapshot: SnapshotMeta,
    pub(crate) log: Shelf,
    pub(crate) checkpoint: State,
    pub(crate) queue: VecDeque<Write>,
    pub(crate) done: IoToken,
}

impl Disk {
    /// The last entry in the durable state.
    pub(crate) fn applied(&self) -> EntryId {
        let term = self.checkpoint.last().map_or(Term(0), |entry| entry.meta.term);
        EntryId { term, index: Index(self.checkpoint.len() as u64) }
    }

    pub(crate) fn new(snapshot: SnapshotMeta) -> Self {
        let log = Shelf::new(snapshot.last);
        let hard_state = HardState::default();
        Self {
            hard_state,
            snapshot,
            log,
            checkpoint: State::new(),
            queue: VecDeque::new(),
            done: IoToken(0),
        }
    }

    /// Makes the oldest write durable and returns its token.
    pub(crate) fn sync_one(&mut self) -> Option<IoToken> {
        let write = self.queue.pop_front()?;
        self.keep(&write);
        self.done = write.token;
        Some(write.token)
    }

    fn keep(&mut self, write: &Write) {
        if let Some(hard_state) = write.hard_state {
            self.hard_state = hard_state;
        }
        if let Some((first, entries)) = &write.append {
            self.log.put(*first, entries);
        }
        if let Some((meta, state)) = &write.install {
            self.log = Shelf::new(meta.last);
            self.snapshot = meta.clone();
            self.checkpoint.clone_from(state);
        }
    }

    /// Simulates power loss. Only the oldest `kept` pending writes survive.
    pub(crate) fn crash(&mut self, kept: usize) {
        for write in self.queue.drain(..).take(kept).collect::<Vec<_>>() {
            self.keep(&write);
        }
        self.done = IoToken(0);
    }

    /// Checkpoints the state machine at `upto`, then compacts the log.
    pub(crate) fn compact(&mut self, upto: Index, membership: &Membership, state: &[Entry]) {
        self.checkpoint = state.to_vec();
        self.log.compact(upto);
        self.snapshot = SnapshotMeta { last: self.log.compacted, membership: membership.clone() };
    }
}
