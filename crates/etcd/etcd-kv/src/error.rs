//! The errors of requests, reads and the store.

use quorate_engine as engine;

use crate::auth::AuthError;

/// The reason for refusing a request. One variant for each error of etcd's API that the key space
/// can return.
///
/// No variant is fatal: the store's data is as if the request had never arrived. The texts are
/// etcd's, without its `etcdserver: ` prefix; the API layer has the table of codes and exact client
/// texts.
///
/// Source: etcd `api/v3rpc/rpctypes/error.go`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The revision asked for lies below the compacted one.
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    /// The revision asked for does not exist yet.
    #[error("mvcc: required revision is a future revision")]
    FutureRevision,
    /// `ignore_value` or `ignore_lease` on a key that does not exist; also an empty operation.
    #[error("key not found")]
    KeyNotFound,
    /// No lease has this id.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// A lease has this id already.
    #[error("lease already exists")]
    LeaseExists,
    /// The time to live is above [`LEASE_TTL_MAX_SECONDS`](crate::LEASE_TTL_MAX_SECONDS).
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    /// The key is empty.
    #[error("key is not provided")]
    EmptyKey,
    /// `ignore_value` together with a value.
    #[error("value is provided")]
    ValueProvided,
    /// `ignore_lease` together with a lease.
    #[error("lease is provided")]
    LeaseProvided,
    /// A list of a transaction is longer than the limit, counting nested ones.
    #[error("too many operations in txn request")]
    TooManyOps,
    /// Two operations of one transaction write the same key.
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    /// A sort order or target that does not exist.
    #[error("invalid sort option")]
    InvalidSortOption,
    /// The space alarm is raised: nothing that takes space is accepted.
    #[error("mvcc: database space exceeded")]
    NoSpace,
    /// The corruption alarm is raised: no change is accepted.
    #[error("corrupt cluster")]
    Corrupt,
    /// A streamed range with a sort order or revision filters.
    #[error("range stream does not support sorting or revision filters")]
    StreamUnsupported,
    /// A transaction that writes was given to a reader.
    #[error("transaction is not read-only")]
    NotReadOnly,
    /// The caller lacks permission, or a change to users and roles is refused.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// Another cluster owns the keys, or this site can't serve them now.
    #[error(transparent)]
    Site(#[from] crate::sites::SiteRefusal),
    /// The cluster is a standby, or a change of a standby does not fit.
    #[error(transparent)]
    Standby(#[from] crate::standby::StandbyRefusal),
}

impl RequestError {
    /// Whether every replica returns this error for the same command at the same log index. Always
    /// true.
    pub fn is_deterministic(self) -> bool {
        true
    }
}

/// The error of a read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The request is refused.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] Error),
}

impl From<AuthError> for ReadError {
    fn from(error: AuthError) -> Self {
        Self::Request(error.into())
    }
}

impl From<engine::Error> for ReadError {
    fn from(error: engine::Error) -> Self {
        Self::Store(Error::Engine(error))
    }
}

/// A fatal error of the store: the node stops.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The engine failed. Local to this node.
    #[error("engine failed")]
    Engine(#[from] engine::Error),
    /// A stored pair does not have the shape its table demands. Local to this node.
    #[error("table {table}: malformed {what} at key {key}")]
    Malformed {
        /// Name of the engine's table.
        table: &'static str,
        /// The malformed item, as `schema` names it.
        what: &'static str,
        /// The key, in hexadecimal, cut after 64 bytes.
        key: String,
    },
    /// The data was written by a version that this one does not know.
    #[error(
        "schema version {found} is not supported, the newest known is {supported}: start a build that supports feature level {found}"
    )]
    SchemaVersion {
        /// The version in the data.
        found: u64,
        /// The newest that this code reads.
        supported: u64,
    },
    /// A command of a version that this one does not know.
    #[error("command version {found} is not supported, the newest known is {supported}")]
    CommandVersion {
        /// The command's version; 0 for an empty command.
        found: u8,
        /// The newest that this code reads.
        supported: u8,
    },
    /// A command that does not decode.
    #[error("command does not decode: {what}")]
    CommandMalformed {
        /// The decoder's message.
        what: String,
    },
    /// No layer of the store applies the command with this name.
    #[error("the data needs the layer {0}, which this program lacks: use the released binary")]
    LayerMissing(&'static str),
    /// The state or the command needs the rules of sites, which the store was opened without.
    #[error("the data needs the layer Sites, which this program lacks: use the released binary")]
    SiteRulesMissing,
    /// The run needs an account, which the caller does not keep.
    #[error(
        "the data needs the layer Accountable, which this program lacks: use the released binary"
    )]
    AccountMissing,
    /// The entry does not follow the last applied one.
    #[error("entry {found} does not follow the applied entry {applied}")]
    Gap {
        /// The last applied index.
        applied: u64,
        /// The index that came.
        found: u64,
    },
}

impl Error {
    /// Whether every replica that applies the same log meets this error at the same entry.
    pub fn is_deterministic(&self) -> bool {
        match self {
            Self::CommandVersion { .. } | Self::CommandMalformed { .. } => true,
            Self::Engine(_)
            | Self::Malformed { .. }
            | Self::SchemaVersion { .. }
            | Self::LayerMissing(_)
            | Self::SiteRulesMissing
            | Self::AccountMissing
            | Self::Gap { .. } => false,
        }
    }
}

impl Error {
    /// Whether stored bytes have failed their check.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Engine(engine::Error::Corrupt { .. }))
    }
}
