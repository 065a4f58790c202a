//! The fields of etcd's Raft messages that a learner needs.
//!
//! Source: etcd-io/raft `raftpb/raft.proto`.

use bytes::Bytes;
use prost::Message as _;

pub(crate) const PROPOSAL: i32 = 2;
pub(crate) const APPEND: i32 = 3;
pub(crate) const APPEND_RESPONSE: i32 = 4;
pub(crate) const VOTE: i32 = 5;
pub(crate) const VOTE_RESPONSE: i32 = 6;
pub(crate) const SNAPSHOT: i32 = 7;
pub(crate) const HEARTBEAT: i32 = 8;
pub(crate) const HEARTBEAT_RESPONSE: i32 = 9;
pub(crate) const PRE_VOTE: i32 = 17;
pub(crate) const PRE_VOTE_RESPONSE: i32 = 18;

/// The kind of an entry that holds a [`MemberChange`].
const MEMBER_CHANGE: i32 = 1;
/// The change that adds a voter, which is also how etcd promotes a learner.
pub(crate) const ADD_VOTER: i32 = 0;
pub(crate) const REMOVE_MEMBER: i32 = 1;

/// A message between members of etcd.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Message {
    #[prost(int32, tag = "1")]
    pub(crate) kind: i32,
    /// The receiver's member id.
    #[prost(uint64, tag = "2")]
    pub to: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) from: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) term: u64,
    /// In an append, the term of the entry before its first.
    #[prost(uint64, tag = "5")]
    pub(crate) log_term: u64,
    /// In an append, the entry before its first. In a response, the entry that it is about.
    #[prost(uint64, tag = "6")]
    pub(crate) index: u64,
    #[prost(message, repeated, tag = "7")]
    pub(crate) entries: Vec<Entry>,
    #[prost(uint64, tag = "8")]
    pub(crate) commit: u64,
    #[prost(message, optional, tag = "9")]
    pub(crate) snapshot: Option<Snapshot>,
    #[prost(bool, tag = "10")]
    pub(crate) reject: bool,
    #[prost(uint64, tag = "11")]
    pub(crate) reject_hint: u64,
    #[prost(bytes = "bytes", tag = "12")]
    pub(crate) context: Bytes,
}

/// An entry of etcd's log.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Entry {
    /// 0: a request; others change the members.
    #[prost(int32, tag = "1")]
    pub(crate) kind: i32,
    /// The term in which it was proposed.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Its index.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) data: Bytes,
}

/// Raft's `ConfChange`.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct MemberChange {
    #[prost(int32, tag = "2")]
    pub(crate) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(crate) member: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Snapshot {
    #[prost(message, optional, tag = "2")]
    pub(crate) metadata: Option<SnapshotMetadata>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct SnapshotMetadata {
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
}

impl Message {
    /// The last entry of the snapshot that it announces, if it does.
    pub fn snapshot_index(&self) -> Option<u64> {
        Some(self.snapshot.filter(|_| self.kind == SNAPSHOT)?.metadata?.index)
    }

    /// The term of the sender's entry at `index`, if this append shows it.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        let previous = (self.index == index && self.log_term > 0).then_some(self.log_term);
        previous.or_else(|| Some(self.entries.iter().find(|entry| entry.index == index)?.term))
    }

    pub(crate) fn held_bytes(&self) -> usize {
        size_of::<Self>() + self.entries.iter().map(Entry::held_bytes).sum::<usize>()
    }
}

impl From<MemberChange> for Entry {
    fn from(change: MemberChange) -> Self {
        Self { kind: MEMBER_CHANGE, data: change.encode_to_vec().into(), ..Self::default() }
    }
}

impl Entry {
    pub(crate) fn member_change(&self) -> Option<MemberChange> {
        (self.kind == MEMBER_CHANGE).then(|| MemberChange::decode(&self.data[..]).ok())?
    }

    pub(crate) fn held_bytes(&self) -> usize {
        size_of::<Self>() + self.data.len()
    }
}
