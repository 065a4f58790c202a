//! The apply side: etcd's key space as the state machine of the system group.
//!
//! `kv_machine` applies committed entries, purges compacted revisions and takes checkpoints.
//! `publication` makes the results visible in a fixed order.

mod bugs;
mod kv_machine;
mod log_size;
mod publication;

pub use kv_machine::KvMachine;

/// The apply side: etcd's key space.
pub type ApplyLoop = quorate_host::ApplyLoop<KvMachine>;
