//! The question of a member that has paused, and its answer.

use bytes::Bytes;
use quorate_etcd_kv::auth::AuthStore;
use quorate_etcd_proto::etcdserverpb::{AlarmMember, Member};

/// The bytes after which a page of a snapshot ends.
pub(crate) const SNAPSHOT_PAGE_BYTES: usize = 256 << 10;

/// Asks for the members and alarms, or for a page of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Consultation {
    /// The caller's revision of users and roles.
    #[prost(uint64, tag = "1")]
    auth_revision: u64,
    /// Turning authentication on does not change that revision.
    #[prost(bool, tag = "2")]
    has_auth: bool,
    /// The number that the caller has drawn for the snapshot.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) snapshot: Option<u64>,
    #[prost(uint64, tag = "4")]
    pub(crate) page: u64,
}

impl Consultation {
    /// The question of a member with these users.
    pub(crate) fn with(auth: &AuthStore) -> Self {
        Self { auth_revision: auth.revision(), has_auth: auth.is_enabled(), ..Self::default() }
    }

    /// Whether the caller has these users.
    pub(crate) fn has(self, auth: &AuthStore) -> bool {
        self.auth_revision == auth.revision() && self.has_auth == auth.is_enabled()
    }
}

/// The answer, which travels as `Answer::Inspected`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Consulted {
    #[prost(message, repeated, tag = "1")]
    pub(crate) members: Vec<Member>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) alarms: Vec<AlarmMember>,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) page: Bytes,
    #[prost(uint64, tag = "4")]
    pub(crate) size_bytes: u64,
    #[prost(bool, tag = "5")]
    pub(crate) is_last: bool,
}
