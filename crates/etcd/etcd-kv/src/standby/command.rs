//! The commands that change a standby.

use bytes::Bytes;
use prost::Message;
use quorate_etcd_proto::etcdserverpb::AlarmMember;

use super::{Comparison, Observation};
use crate::Command;

/// A [`StandbyChange`] as a message.
#[derive(Clone, PartialEq, Message)]
pub struct StandbyCommand {
    /// Always set in a decoded command.
    #[prost(oneof = "StandbyChange", tags = "1, 2, 3, 4, 5, 10, 15")]
    pub change: Option<StandbyChange>,
}

/// One change of a standby.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum StandbyChange {
    /// Makes an unused key space a standby of this kind of source.
    #[prost(string, tag = "1")]
    Begin(String),
    /// Applies entries of the source.
    #[prost(message, tag = "2")]
    Follow(FollowedBatch),
    /// Loads a part of a base.
    #[prost(message, tag = "3")]
    Load(BaseStep),
    /// Records the state of the link.
    #[prost(message, tag = "4")]
    Observe(Observation),
    /// Records a comparison of hashes.
    #[prost(message, tag = "5")]
    Compare(Comparison),
    /// Stops following for good, for this reason.
    #[prost(string, tag = "10")]
    Halt(String),
    /// Advances a take-over.
    #[prost(message, tag = "15")]
    Advance(super::Advance),
}

impl StandbyChange {
    /// The kind of change. Its content may hold values and hashes of passwords.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Begin(_) => "begin",
            Self::Follow(_) => "follow",
            Self::Load(_) => "load",
            Self::Halt(_) => "halt",
            Self::Observe(_) => "observe",
            Self::Compare(_) => "compare",
            Self::Advance(_) => "advance",
        }
    }
}

impl From<StandbyChange> for Command {
    fn from(change: StandbyChange) -> Self {
        Self::Standby(Box::new(StandbyCommand { change: Some(change) }))
    }
}

/// The source's committed entries after `after_index`, up to `last_index`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FollowedBatch {
    /// The source's cluster id.
    #[prost(uint64, tag = "1")]
    pub source_id: u64,
    /// The position that it continues from.
    #[prost(uint64, tag = "2")]
    pub after_index: u64,
    /// The position after it.
    #[prost(uint64, tag = "3")]
    pub last_index: u64,
    /// The rules of an etcd, whose log also holds the requests that it refused. `None`: every entry
    /// has succeeded at the source.
    #[prost(message, optional, tag = "4")]
    pub etcd_rules: Option<EtcdRules>,
    /// The entries that concern the key space, ascending.
    #[prost(message, repeated, tag = "5")]
    pub entries: Vec<FollowedEntry>,
    /// The position after it, in the feed of a Quorate source or in a watch of etcd.
    #[prost(message, optional, tag = "6")]
    pub feed_position: Option<crate::feed::FeedPosition>,
    /// The term of etcd's entry `last_index`; 0 if unknown, and below feature level 6.
    #[prost(uint64, tag = "7")]
    pub last_term: u64,
}

/// One entry of a source's log.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FollowedEntry {
    /// Its index at the source.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The time at which the source applied it, in milliseconds since 1970; 0 if unknown.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// The source's revision after it; 0 if unknown.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// An encoded [`Command`].
    #[prost(bytes = "bytes", tag = "4")]
    pub command: Bytes,
}

/// The rules in which etcd's releases differ.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct EtcdRules {
    /// The operations of nested transactions are checked.
    #[prost(bool, tag = "1")]
    pub checks_nested_txns: bool,
    /// The lease and `prev_kv` of a put within a transaction are checked.
    #[prost(bool, tag = "2")]
    pub checks_txn_puts: bool,
    /// A user with the `root` role may revoke any lease, even with an outdated auth revision.
    #[prost(bool, tag = "3")]
    pub root_revokes_any: bool,
    /// A role may be granted a range that holds no key.
    #[prost(bool, tag = "4")]
    pub grants_empty_ranges: bool,
    /// A space alarm does not refuse the puts of nested transactions.
    #[prost(bool, tag = "5")]
    pub overlooks_nested_puts: bool,
    /// Only the kind of alarm that was raised last has an effect, and none once a kind is cleared.
    #[prost(bool, tag = "6")]
    pub alarms_replace_each_other: bool,
}

/// One step of merging a base, which is a backup of the source, into the key space.
///
/// The first step replaces users, roles and alarms, and removes all leases. Later ones add leases,
/// and the changes that the key space lacks.
#[derive(Clone, PartialEq, Message)]
pub struct BaseStep {
    /// The source's cluster id.
    #[prost(uint64, tag = "1")]
    pub source_id: u64,
    /// The source's index that the base stands for.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// Identifies this attempt to load it.
    #[prost(uint64, tag = "3")]
    pub attempt: u64,
    /// Counts the attempt's steps, from 0.
    #[prost(uint64, tag = "4")]
    pub step: u64,
    /// The base is complete after this step.
    #[prost(bool, tag = "5")]
    pub is_last: bool,
    /// The base's compacted revision; at most 0 if it has none.
    #[prost(int64, tag = "6")]
    pub compact_revision: i64,
    /// Rows of etcd's bucket `key`, ascending.
    #[prost(message, repeated, tag = "7")]
    pub changes: Vec<BaseRow>,
    /// Rows of the bucket `lease`.
    #[prost(message, repeated, tag = "8")]
    pub leases: Vec<BaseRow>,
    /// In the first step, all rows of the bucket `auth`.
    #[prost(message, repeated, tag = "9")]
    pub auth: Vec<BaseRow>,
    /// In the first step, all rows of the bucket `authUsers`.
    #[prost(message, repeated, tag = "10")]
    pub users: Vec<BaseRow>,
    /// In the first step, all rows of the bucket `authRoles`.
    #[prost(message, repeated, tag = "11")]
    pub roles: Vec<BaseRow>,
    /// In the first step, all alarms.
    #[prost(message, repeated, tag = "12")]
    pub alarms: Vec<AlarmMember>,
}

/// A row of etcd's database.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BaseRow {
    /// Its key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Its value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}
