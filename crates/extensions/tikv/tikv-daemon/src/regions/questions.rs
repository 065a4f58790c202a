//! A joined store's request to a member, and the reply. Format: `docs/formats/stores.md`.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_etcd_kv::StoreTable;
use quorate_etcd_proto::etcdserverpb::Member;

/// The state of the store that asks.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct StoreQuestion {
    /// The id of its directory.
    #[prost(uint64, tag = "1")]
    pub(super) directory: u64,
    /// The nonce of the table that gave it its id.
    #[prost(uint64, tag = "2")]
    pub(super) nonce: u64,
    /// Its id; 0 while it has none.
    #[prost(uint32, tag = "3")]
    pub(super) store: u32,
    /// Its peer URL.
    #[prost(string, tag = "4")]
    pub(super) peer_url: String,
    /// This process has had no view yet. Only then may it change its store's URL.
    #[prost(bool, tag = "5")]
    pub(super) is_starting: bool,
    /// Its files are complete.
    #[prost(bool, tag = "6")]
    pub(super) is_created: bool,
    /// The number that this process has given its start; 0 if none.
    #[prost(uint64, tag = "7")]
    pub(super) start: u64,
    /// If not 0, a member asks whether the regions need this store; then only `nonce` is also read.
    #[prost(uint32, tag = "8")]
    pub(super) about: u32,
    /// A store asks only for the certificate that the member shows as a client.
    #[prost(bool, tag = "9")]
    pub(super) wants_certificate: bool,
    /// If set, the store asks for the encoded list of users from this byte on, instead of a view.
    #[prost(uint64, optional, tag = "10")]
    pub(super) users_from: Option<u64>,
    /// If set, a member asks whether the store with this `directory` and `nonce` has these users.
    #[prost(message, optional, tag = "11")]
    pub(super) awaited: Option<AccessVersion>,
    /// A member asks only for the leases of the views that another member has sent.
    #[prost(bool, tag = "12")]
    pub(super) wants_leases: bool,
    /// The highest feature level that it supports; 0 from a build that knows only the first with
    /// stores.
    #[prost(uint32, tag = "15")]
    pub(super) feature_level_max: u32,
}

/// A member's answer.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub(super) enum StoreAnswer {
    /// The store belongs to this cluster.
    #[prost(message, tag = "1")]
    View(ClusterView),
    /// This member cannot answer now, for this reason.
    #[prost(string, tag = "2")]
    Later(String),
    /// The store must end, for this reason.
    #[prost(string, tag = "3")]
    Refused(String),
    /// The store does not belong to this member's cluster, which has this id.
    #[prost(uint64, tag = "4")]
    Foreign(u64),
    /// The store, which had this id, has left the table for good.
    #[prost(uint32, tag = "5")]
    Retired(u32),
    /// The answer to a question about a store.
    #[prost(message, tag = "6")]
    Need(NeedAnswer),
    /// The certificate that this member shows as a client; empty if it has none.
    #[prost(bytes = "bytes", tag = "7")]
    Certificate(Bytes),
    /// A part of the list of users.
    #[prost(message, tag = "8")]
    Users(UsersPage),
    /// Whether the joined store has the awaited users, or later ones.
    #[prost(bool, tag = "9")]
    Confirmed(bool),
    /// The leases of the views that this member has sent.
    #[prost(message, tag = "10")]
    Leases(LeasesAnswer),
}

/// A state of the users and roles. Later states compare as greater: enabling authentication keeps
/// the revision, and disabling it raises the revision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(super) struct AccessVersion {
    /// The auth revision.
    #[prost(uint64, tag = "1")]
    pub(super) revision: u64,
    #[prost(bool, tag = "2")]
    pub(super) is_enabled: bool,
}

/// The time for which the joined stores may still trust a member's views.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct LeasesAnswer {
    /// By the store's id.
    #[prost(btree_map = "uint32, uint64", tag = "1")]
    pub(super) remaining_ms: BTreeMap<u32, u64>,
}

/// A part of an encoded list of users.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct UsersPage {
    /// The auth revision of the list.
    #[prost(uint64, tag = "1")]
    pub(super) revision: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) bytes: Bytes,
    #[prost(bool, tag = "3")]
    pub(super) is_last: bool,
}

/// Whether the regions need a store.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct NeedAnswer {
    /// 1: none lists it; 2: all can spare it; 3: one needs it; else: unknown. With 5, the member
    /// that answers has no files of a store.
    #[prost(uint32, tag = "1")]
    pub(super) kind: u32,
    #[prost(string, tag = "2")]
    pub(super) reason: String,
}

/// Group 0's state, read linearizably after the question arrived.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct ClusterView {
    /// The cluster's id in handshakes.
    #[prost(uint64, tag = "1")]
    pub(super) cluster_id: u64,
    #[prost(message, required, tag = "2")]
    pub(super) table: StoreTable,
    #[prost(message, repeated, tag = "3")]
    pub(super) members: Vec<Member>,
    /// Required to be true for open access, so that a missing field closes it.
    #[prost(bool, tag = "4")]
    pub(super) is_auth_off: bool,
    /// The cluster's feature level; 0 from a member that knows only the first with stores.
    #[prost(uint32, tag = "5")]
    pub(super) feature_level: u32,
    /// The revision of the users and roles; 0 from a member that does not send them.
    #[prost(uint64, tag = "6")]
    pub(super) auth_revision: u64,
    /// Whether the cluster has a quota or a rate.
    #[prost(bool, tag = "7")]
    pub(super) has_limits: bool,
    /// Whether the restore that made the cluster is unfinished.
    #[prost(bool, tag = "8")]
    pub(super) is_restoring: bool,
}

/// An answer on the wire.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct StoreAnswerFrame {
    #[prost(oneof = "StoreAnswer", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10")]
    pub(super) answer: Option<StoreAnswer>,
}
