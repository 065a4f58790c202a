//! The parts of an etcd member that are the same in `quorate-etcd-server` (Raft) and in
//! `quorate-etcd-bft-server`.
//!
//! | Module | Topic |
//! |---|---|
//! | `config` | [`ServerConfig`], the parsed settings |
//! | `identity` | member and cluster ids, computed as etcd does |
//! | `in_force` | the quota and the retention: the cluster's, or else the flags' |
//! | `initial_auth` | the changes of `--initial-auth` |
//! | [`account`] | the port of accountable mode |
//! | `auto_compaction` | when old revisions are compacted |
//! | `backup_metrics` | the metrics of scheduled and continuous backups |
//! | `respondent` | the port for the console's questions |
//!
//! Left out: consensus, the key space, and the parsing of flags.

pub mod account;
mod auto_compaction;
mod backup_metrics;
mod config;
mod identity;
mod in_force;
mod initial_auth;
mod respondent;

pub use auto_compaction::AutoCompactor;
pub use backup_metrics::{ArchiveMetrics, BackupMetrics, RegionArchiveMetrics};
#[cfg(feature = "mutants")]
pub use config::Breaks;
pub use config::{
    Bug, CacheBudget, CorruptionChecks, DiskSettings, EngineSettings, ExtensionConfig,
    ExtensionConfigs, FEED_BUFFER_BYTES_DEFAULT, LowerLimits, QUOTA_BYTES_DEFAULT, ServerConfig,
};
pub use identity::identity;
pub use in_force::{COMPACTION_MODE_FLAG, COMPACTION_RETENTION_FLAG, quota_text};
pub use initial_auth::{
    INITIAL_AUTH_IS_OFF, asks_for_auth, next_initial_change, unmet_auth_requirement,
};
pub use quorate_etcd_disk::identity::{
    InitialClusterError, later_member_id, replacement_id, same_urls,
};
pub use quorate_etcd_kv::AutoCompaction;
pub use respondent::{Respond, Respondent};
