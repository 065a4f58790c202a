//! etcd's key space as a pure, replicated state machine: revisions, transactions, compaction,
//! leases, watches, users.
//!
//! A [`Store`] takes committed [`Command`]s in log order and answers each with a [`Reply`] that is
//! the same on every replica. A [`Reader`] is one applied state, for any number of threads. This
//! crate deliberately knows nothing of gRPC, Raft, disks, clocks or randomness. The data lies in an
//! engine behind the traits of `quorate-engine`; the format is in `src/schema.rs` and
//! `docs/formats/kv.md`.
//!
//! `run.rs` applies the plain key space. Each optional feature is a layer around it, in `layers/`.
//!
//! Invariants, of which `invariants.rs` asserts those of apply:
//! - one command is one atomic change, checked whole before anything is written;
//! - the applied index is committed with the data, so replaying a log from [`Store::applied`] is
//!   exact;
//! - an error of a request is a [`Reply`]'s `Err`; an [`Error`] is fatal and stops the node;
//! - purging compacted versions never changes an answer.

pub mod auth;
pub mod check;
pub mod feed;

mod account;
mod alarm;
mod author;
mod budget;
mod cache;
mod change;
mod change_search;
mod command;
mod compare;
mod cost;
mod coverage;
mod cut_reply;
mod deletion;
mod error;
mod event_bytes;
mod feature_level;
mod get;
mod hash;
mod history;
mod index;
mod invariants;
mod key_counts;
mod key_range;
mod known;
mod layers;
mod lease;
pub mod lessor;
mod long_read;
mod member;
mod member_info;
mod output;
mod page_counts;
mod pair_batch;
mod point;
mod prefetch;
mod protections;
mod purge;
mod questions;
mod range;
mod read_view;
mod reader;
mod run;
mod schema;
mod settings;
pub mod standby;
mod state_check;
mod storage_settings;
mod store;
mod store_table;
mod stream;
pub mod transfer;
mod txn;
pub mod watch;
mod work;
mod writer;

pub use account::AccountRecords;
pub use author::{AUTHOR_FIELD_BYTES_MAX, Requester, author_of, split_author};
pub use budget::Budget;
pub use change_search::{ChangeSearch, LargeRevision, TakeEvent};
pub use command::{COMMAND_VERSION, COMMAND_VERSION_FIRST, Command};
pub use cost::{Cost, LongCost, is_costly};
pub use cut_reply::{CutReply, LongReply};
pub use deletion::Deletions;
pub use error::{Error, ReadError, RequestError};
pub use feature_level::{
    FEATURE_LEVEL_FIRST, FEATURE_LEVEL_PROMISES, FEATURE_LEVEL_RECOVERY, FEATURE_LEVEL_STORES,
    stored_feature_level,
};
pub use get::{GetResponse, is_get};
pub use key_range::KeyRange;
pub use layers::sites;
pub use lessor::Lessor;
pub use long_read::{LongHash, LongRange, LongTxn};
pub use member::{MemberDirectories, MemberDirectory};
pub use member_info::{MemberAttributes, MemberInfo};
pub use output::{
    Applied, ApplyOutput, Committed, EntrySource, HashKv, LeaseChange, LeaseRecord, Predecessor,
    Reply, RevisionEvents,
};
pub use purge::PURGE_CHANGE_STEPS;
pub use questions::{Dated, LongHistory, LongUsage};
pub use reader::Reader;
pub use schema::{INSERT_ONLY_TABLES, REPLICATED, TABLES, VERSIONED_TABLES, WITNESS_TABLES};
pub use settings::{SETTING_BYTES_MAX, SETTING_PATH, Setting, SettingChange, SettingRequest};
pub use state_check::StateCheck;
pub use storage_settings::{
    AutoCompaction, COMPACTION_SETTING, QUOTA_SETTING, StorageSettings, StoredSetting,
};
pub use store::{Rewritten, Store, StoreLimits};
pub use store_table::{
    JOINED_STORES_MAX, JoinedStore, StoreAdoption, StoreChange, StoreCommand, StoreFounding,
    StoreRow, StoreStart, StoreTable,
};
pub use stream::{RangeStream, StreamStep};
pub use watch::{WatchHub, WatchStream};
pub use work::{CommandWork, WorkKind};

/// Longest time to live of a lease, in seconds. Source: etcd `server/lease/lessor.go`.
pub const LEASE_TTL_MAX_SECONDS: i64 = 9_000_000_000;

/// Shortest time to live of a lease, in seconds: shorter ones are raised to it, also 0 and negative
/// ones (etcd-semantics#lease-ttl). It is etcd's minimum for the default election timeout of 1 s;
/// with a longer timeout, the API layer raises the TTL before it proposes.
pub const LEASE_TTL_MIN_SECONDS: i64 = 2;
