//! The parts of an etcd member that are the same in `quorate-etcd-server` (Raft) and in
//! `quorate-etcd-bft-server`.
//!
//! | Module | Topic |
//! |---|---|
//! | `config` | [`ServerConfig`], the parsed settings |
//! | `identity` | member and cluster ids, computed as etcd does |
//! | `in_force` | the quota and the retention: the cluster's, or else the flags' |
//! | `auto_compaction` | when old revisions are compacted |
//! | `backup_metrics` | the metrics of scheduled backups |
//! | `respondent` | the port for the console's questions |
//!
//! Left out: consensus, the key space, and the parsing of flags.

mod auto_compaction;
mod backup_metrics;
mod config;
mod identity;
mod in_force;
mod respondent;

pub use auto_compaction::AutoCompactor;
pub use backup_metrics::BackupMetrics;
#[cfg(feature = "mutants")]
pub use config::Breaks;
pub use config::{
    ArchiveSettings, BackupSchedule, Bug, CorruptionChecks, DiskSettings, EngineSettings,
    FEED_BUFFER_BYTES_DEFAULT, LowerLimits, QUOTA_BYTES_DEFAULT, ServerConfig, TikvSettings,
};
pub use identity::{InitialClusterError, identity, later_member_id, replacement_id, same_urls};
pub use in_force::{COMPACTION_MODE_FLAG, COMPACTION_RETENTION_FLAG, quota_text};
pub use quorate_etcd_kv::AutoCompaction;
pub use respondent::{Respond, Respondent};
