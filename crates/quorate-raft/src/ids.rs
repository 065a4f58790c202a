//! The protocol's ids and numbers (paper 5.1, 5.3).
//!
//! Most are a `u64` underneath. Each has its own type, so that a term cannot be passed as an index.
//! The derived order of [`EntryId`] is the election restriction of paper 5.4.1, so the order of its
//! fields matters.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// A member of the cluster. Zero is never a member.
    NodeId
}
number! {
    /// One Raft group among the many that share a node.
    GroupId
}
number! {
    /// An election period (Raft paper 5.1). Zero comes before the first election.
    Term
}
number! {
    /// A position in the log, from 1; 0 is the position before the first entry.
    Index
}
number! {
    /// Nanoseconds on a monotonic clock that the driver owns. Only differences are meaningful.
    Mono
}
number! {
    /// Identifies one durable write. A core's tokens only increase, and a completed token implies
    /// that all earlier ones are complete.
    IoToken
}
number! {
    /// The driver's id for one linearizable read.
    ReadContext
}

/// The upper 32 bits of every witness's id: "qwit".
const WITNESS: u64 = 0x7177_6974;

impl NodeId {
    /// The id of a witness. A witness votes and stores entries without their content. It votes for
    /// a candidate whose log is up to date, and never leads.
    ///
    /// A witness can never become a data member, because its log lacks the content. The role is
    /// therefore encoded in the id, where no configuration can contradict it.
    pub fn witness(number: u32) -> Self {
        Self(WITNESS << 32 | u64::from(number))
    }

    /// Whether this is a witness's id.
    pub fn is_witness(self) -> bool {
        self.0 >> 32 == WITNESS
    }
}

impl Term {
    /// The term after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl Index {
    /// The index after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The index before this one; 0 stays 0.
    #[must_use]
    pub fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl Mono {
    /// The moment `wait_ns` nanoseconds later.
    #[must_use]
    pub fn after(self, wait_ns: u64) -> Self {
        Self(self.0.saturating_add(wait_ns))
    }

    /// Nanoseconds since `earlier`; 0 when `earlier` is not earlier.
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The identity of an entry. Two logs that hold the same id agree on everything up to it (Raft
/// paper 5.3, log matching).
///
/// Ids are ordered by the "up-to-date" rule (5.4.1): by term, then by index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// Its position in the log.
    pub index: Index,
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.term, self.index)
    }
}

/// Entries `first` to `last`, both included; empty when `last < first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EntryRange {
    /// Index of the first entry.
    pub first: Index,
    /// Index of the last entry, included.
    pub last: Index,
}

impl EntryRange {
    /// The empty range at `first`, which must be at least 1.
    pub fn empty_at(first: Index) -> Self {
        Self { first, last: first.previous() }
    }

    /// The number of entries in the range.
    pub fn len(self) -> u64 {
        (self.last.0 + 1).saturating_sub(self.first.0)
    }

    /// Whether the range is empty.
    pub fn is_empty(self) -> bool {
        self.last < self.first
    }
}

impl fmt::Display for EntryRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}..{}]", self.first, self.last)
    }
}

/// The kind of an entry. The core does not otherwise inspect its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum EntryKind {
    /// A command of the state machine.
    Normal,
    /// An entry without content, which begins a leader's term (Raft paper 8) or renews its lease.
    Noop,
    /// A change of membership.
    Membership,
}

/// An entry's metadata, which is all that the core knows of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct EntryMeta {
    /// The term of the leader that created it.
    pub term: Term,
    /// Whether it is a command, a no-op or a change of membership.
    pub kind: EntryKind,
    /// Size of its content, as it counts against byte limits.
    pub bytes: u32,
}
