//! The replicated state: etcd's key space, the deadlines of leases, and what members announce.
//!
//! - `machine` applies blocks; `leases` keeps their time; `allowance` bounds each member's work;
//! - `signers` has the sessions and keys of signed requests;
//! - `layers` holds in memory what is newer than the last certified checkpoint;
//! - `digest` hashes the state incrementally, so a checkpoint costs the same at any size;
//! - `files` stores certified checkpoints, and `restoring` a backup as the first state.

mod allowance;
mod digest;
mod files;
mod layers;
mod leases;
mod machine;
mod restoring;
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
    files::{Certified, StateFiles},
    layers::Layers,
    leases::remaining_seconds,
    machine::{BlockOutput, Machine, Outcome, announcements},
};
pub(crate) use self::{
    machine::signed::{Executed, Step, Trust, caller_of, needs_no_signature, unsigned},
    signers::{Certificates, has_run, is_revoked},
};

/// The lease clock, the number of keys, and the members' debts of work.
const TOTALS: Table = Table("bft_totals");
/// Each lease's time to live and deadline.
const DEADLINES: Table = Table("bft_lease");
/// Each member's announcement.
const ANNOUNCED: Table = Table("bft_member");
/// Empty until the cluster requires signatures.
const SIGNERS: Table = Table("bft_signer");

/// Every table of the replicated state, in the order of a snapshot.
pub(crate) fn tables() -> impl Iterator<Item = Table> {
    quorate_etcd_kv::TABLES.into_iter().chain([TOTALS, DEADLINES, ANNOUNCED, SIGNERS])
}
