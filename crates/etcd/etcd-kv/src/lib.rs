//! etcd's key space as a pure, replicated state machine: revisions, transactions, compaction,
//! leases, watches, users.
//!
//! A [`Store`] takes committed [`Command`]s in log order and answers each with a [`Reply`] that is
//! the same on every replica. A [`Reader`] is one applied state, for any number of threads. This
//! crate deliberately knows nothing of gRPC, Raft, disks, clocks or randomness. The data lies in an
//! engine behind the traits of `quorate-engine`; the format is in `src/schema.rs` and
//! `docs/formats/kv.md`.
//!
//! | Module | Topic |
//! |---|---|
//! | `command`, `wire`, [`check`], `cost` | a command: its encoding, its validation, the estimate of its work |
//! | `store` | [`Store`], the single writer, and what it keeps in memory |
//! | `layers` | each optional feature, as a layer around `apply` |
//! | `apply`, `txn`, `lease` | a run of entries in the plain key space |
//! | `reader`, `read`, `cache` | [`Reader`], and the reads of keys |
//! | `mvcc`, `schema`, `purge` | the versions of keys, their rows, and their removal after a compaction |
//! | [`watch`], [`lessor`], [`auth`] | watches, the expiry of leases, users and roles |
//! | [`repair`] | a damaged key range, from another member's rows |
//! | `quotas` | the usage of each prefix that has a quota |
//! | `cluster` | members, stores, alarms, settings, the feature level |
//! | `questions` | who changed what, and what takes space |
//! | [`transfer`], [`feed`], [`standby`] | a whole state or its changes, to and from elsewhere |
//!
//! Invariants, of which `apply/invariants.rs` asserts those of apply:
//! - one command is one atomic change, checked whole before anything is written;
//! - the applied index is committed with the data, so replaying a log from [`Store::applied`] is
//!   exact;
//! - an error of a request is a [`Reply`]'s `Err`; an [`Error`] is fatal and stops the node;
//! - purging compacted versions never changes an answer.

pub mod auth;
pub mod check;
pub mod feed;

mod apply;
mod budget;
mod cache;
mod cluster;
mod command;
mod cost;
mod error;
mod key_range;
mod layers;
mod lease;
pub mod lessor;
mod mvcc;
mod purge;
mod questions;
mod quotas;
mod read;
mod reader;
pub mod repair;
mod schema;
pub mod standby;
mod store;
pub mod transfer;
mod txn;
pub mod watch;
mod wire;

pub use apply::cut_reply::{CutReply, LongReply};
pub use apply::deletion::Deletions;
pub use apply::operations::Operations;
pub use apply::output::{
    Applied, ApplyOutput, Committed, EntrySource, HashKv, LeaseChange, LeaseRecord, Predecessor,
    Reply, RevisionEvents,
};
pub use budget::Budget;
pub use cluster::account::AccountRecords;
pub use cluster::feature_level::{
    FEATURE_LEVEL_FIRST, FEATURE_LEVEL_NET_QUOTAS, FEATURE_LEVEL_PROMISES, FEATURE_LEVEL_RECORDS,
    FEATURE_LEVEL_RECOVERY, FEATURE_LEVEL_RESTORE_GATE, FEATURE_LEVEL_STANDING_GRANTS,
    FEATURE_LEVEL_STORES, FEATURE_LEVEL_TENANTS, FEATURE_LEVEL_TIKV_AUTH, FEATURE_LEVEL_TOKEN_KEY,
    stored_feature_level,
};
pub use cluster::member::{MemberDirectories, MemberDirectory};
pub use cluster::member_info::{MemberAttributes, MemberInfo};
pub use cluster::setting_declarations::{ARCHIVE_SETTING, STORES_SETTING, TIKV_AUTH_SETTING};
pub use cluster::settings::{
    SETTING_BYTES_MAX, SETTING_PATH, Setting, SettingChange, SettingRequest,
};
pub use cluster::storage_settings::{
    AutoCompaction, COMPACTION_SETTING, QUOTA_SETTING, StorageSettings, StoredSetting,
    quota_bytes_max,
};
pub use cluster::store_table::{
    JOINED_STORES_MAX, JoinedStore, StoreAdoption, StoreChange, StoreCommand, StoreFounding,
    StoreRow, StoreStart, StoreTable,
};
pub use cluster::timeline::{
    TIMELINE_PATH, TIMELINE_SETTING, Timeline, TimelineId, TimelineReply, TimelineRequest,
};
pub use cluster::unfinished_restore::{UNFINISHED_RESTORE_SETTING, UnfinishedRestore};
pub use command::author::{AUTHOR_FIELD_BYTES_MAX, Requester, author_of, split_author};
pub use command::{COMMAND_VERSION, COMMAND_VERSION_FIRST, Command, kind::CommandKind};
pub use cost::work::{CommandWork, WorkKind};
pub use cost::{Cost, LongCost, is_costly};
pub use error::{Error, ReadError, RequestError};
pub use key_range::KeyRange;
pub use layers::sites;
pub use lessor::Lessor;
pub use mvcc::change_search::{ChangeSearch, LargeRevision, TakeEvent};
pub use purge::PURGE_CHANGE_STEPS;
pub use questions::{Dated, LongHistory, LongUsage};
pub use quotas::{VERSION_OVERHEAD_BYTES, quota_bytes_with_history};
pub use read::get::{GetResponse, is_get};
pub use read::long_read::{LongHash, LongRange, LongTxn};
pub use read::stream::{RangeStream, StreamStep};
pub use reader::Reader;
pub use schema::{
    INSERT_ONLY_TABLES, REPLICATED, TABLES, VERSIONED_TABLES, WITNESS_TABLES, push_pair,
    push_pair_head,
};
pub use store::{Rewritten, Store, StoreLimits};
pub use transfer::state_check::StateCheck;
pub use watch::{WatchHub, WatchStream};
pub use wire::push_header;

/// Longest time to live of a lease, in seconds. Source: etcd `server/lease/lessor.go`.
pub const LEASE_TTL_MAX_SECONDS: i64 = 9_000_000_000;

/// Shortest time to live of a lease, in seconds: shorter ones are raised to it, also 0 and negative
/// ones (etcd-semantics#lease-ttl). It is etcd's minimum for the default election timeout of 1 s;
/// with a longer timeout, the API layer raises the TTL before it proposes.
pub const LEASE_TTL_MIN_SECONDS: i64 = 2;
