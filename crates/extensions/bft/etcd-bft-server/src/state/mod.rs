//! The replicated state: etcd's key space, the deadlines of leases, and what members announce.
//!
//! - `machine` applies blocks; `leases` keeps their time; `allowance` bounds each member's work;
//! - `signers` has the sessions and keys of signed requests; `disk_alarm` counts full disks;
//! - `settings` has the quota and automatic compaction;
//! - `layers` holds in memory what is newer than the last certified checkpoint;
//! - `digest` hashes the state incrementally, so a checkpoint costs the same at any size;
//! - `files` stores certified checkpoints, and `restoring` a backup as the first state.

mod allowance;
mod digest;
mod disk_alarm;
mod files;
mod layers;
mod leases;
mod machine;
mod restoring;
mod settings;
mod signers;

use quorate_engine::Table;

#[cfg(test)]
pub(crate) use self::allowance::{CHECKPOINT_KEPT_BYTES_MAX, COMMAND_STEPS_MAX};
pub use self::files::BftDirectory;
#[cfg(test)]
pub(crate) use self::machine::signed::BLOCK_FORGERIES_MAX;
pub(crate) use self::{
    allowance::BLOCK_OPERATIONS_MAX,
    digest::StateDigest,
    disk_alarm::{OVERRUN_BYTES_MAX, merge_alarms},
    files::{Certified, StateFiles},
    layers::Layers,
    leases::remaining_seconds,
    machine::{BlockOutput, Machine, Outcome, announcements},
};
pub(crate) use self::{
    machine::signed::{
        Executed, Step, Trust, caller_of, cluster_hash, needs_no_signature, unsigned,
    },
    signers::{Certificates, has_run, is_revoked},
};

quorate_engine::replicated_tables! {
    const OWN_TABLES;
    /// The declarations of the rows beside the key space.
    pub(crate) const REPLICATED;

    const TOTALS = "bft_totals" {
        /// The lease clock, the number of keys, the members' debts of work, and the settings.
        TOTALS_ROWS = b"" =>
            backup: Rebuilt, archive: Unsupported, standby: Unsupported, recovery: Unsupported;
    }

    const DEADLINES = "bft_lease" {
        /// Each lease's time to live and deadline.
        DEADLINE_ROWS = b"" =>
            backup: Rebuilt, archive: Unsupported, standby: Unsupported, recovery: Unsupported;
    }

    const ANNOUNCED = "bft_member" {
        /// Each member's announcement.
        ANNOUNCEMENT_ROWS = b"" =>
            backup: Dropped, archive: Unsupported, standby: Unsupported, recovery: Unsupported;
    }

    const SIGNERS = "bft_signer" {
        /// Present once the cluster requires signatures.
        ADOPTED_ROOT = &[signers::ROOT_ROW] =>
            backup: Protection, archive: Unsupported, standby: Unsupported, recovery: Unsupported;
        REVOKED_KEYS = &[signers::REVOKED_ROW] =>
            backup: Protection, archive: Unsupported, standby: Unsupported, recovery: Unsupported;
        /// A statement names its genesis, so none can run again in a restored cluster.
        SESSIONS = &[signers::SESSION_ROW] =>
            backup: Dropped, archive: Unsupported, standby: Unsupported, recovery: Unsupported;
        COMPACTION_VOTES = &[signers::COMPACTION_ROW] =>
            backup: Dropped, archive: Unsupported, standby: Unsupported, recovery: Unsupported;
    }
}

/// Every table of the replicated state, in the order of a snapshot.
pub(crate) fn tables() -> impl Iterator<Item = Table> {
    quorate_etcd_kv::TABLES.into_iter().chain(OWN_TABLES)
}
