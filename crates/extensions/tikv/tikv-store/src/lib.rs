//! A store: any number of regions on one engine and one log.
//!
//! One *coordinator*, [`RegionStore`], owns the Raft groups and the engine's writing end. Splits,
//! merges, snapshots and removals all happen inside its rounds, so none can race with another or
//! with a read's choice of its view. In a large round it lends the groups to workers for their Raft
//! steps, and the workers evaluate committed writes. Work that waits for the disk runs in jobs:
//!
//! ```text
//!  StoreHandle --> inbox --> RegionStore::round --> StoreNetwork (one packet a store and lane)
//!                    ^             |        \-----> StoreObserver, callbacks of requests
//!                    |             v
//!                    +---- Executor: log writes, flushes, compactions, snapshot chunks, checksums
//! ```
//!
//! [`StoreThreads`] gives rounds and jobs threads. A simulator calls them itself, in an order that
//! a seed decides. Both run the same code. A thread that brings input may run a [brief
//! round](RegionStore::brief_round) itself, which saves waking the coordinator's thread.
//!
//! | Folder | Holds |
//! |---|---|
//! | `api` | the handle, requests and errors, and the ports that a program fills |
//! | `disk` | the engine and the log as the coordinator uses them, and the records of regions |
//! | `coordinator` | rounds: requests, messages, applying, the life of a replica, and recovery |
//! | `journal` | the keys that were written lately, for the archive |
//! | `snapshot` | sending a region's range to a store, and installing it |
//! | `stopped` | reading a stopped store, with its log replayed, for a backup |
//! | `upkeep` | merges, moves, log compaction, sizes, checksums, full disks, congested links, damage |
//!
//! Invariants:
//! - The ranges of a store's replicas never overlap, and the engine holds no key outside them.
//! - A replica comes only from the bootstrap, a split, a snapshot or a recovery, never from a Raft
//!   message.
//! - A replica takes part in Raft only once its record is durable in the engine, and leaves the log
//!   only once its tombstone is. So a crash can't leave a vote without its replica.
//! - No round waits for a flush or a compaction, except in an operator's recovery.
//! - A replica is removed only on proof that a committed change removed it or merged its region,
//!   or by a recovery. A leader proposes such a change only while a verified copy outlasts it.
//!
//! The store does not interpret commands ([`RegionMachine`]), and does not decide where regions go:
//! placement gives it a [`RegionOrder`].

mod api;
mod coordinator;
mod disk;
#[cfg(test)]
mod fixture;
mod journal;
mod snapshot;
mod stopped;
mod threads;
mod upkeep;
mod wire;

pub use api::{
    CLEAR_FEATURE_LEVEL, COMMAND_BYTES_MAX, Executor, JobKind, LinkEvent, MachineReply, PacketLane,
    RegionError, RegionMachine, RegionOrder, RegionRoute, RegionStatus, RegionView, StoreBug,
    StoreConfig, StoreEnv, StoreError, StoreEvent, StoreHandle, StoreIdentity, StoreJob,
    StoreNetwork, StoreObserver, StoreStats, StoreWaker,
};
pub use coordinator::{RegionStore, ReplicaSummary};
pub use disk::records::{REPLICATED, last_region};
pub use journal::{JournalEntry, JournalFilter, WriteJournal};
pub use stopped::{ReplayedStore, StoppedStore};
pub use threads::{StoreThreads, ThreadExecutor};
pub use upkeep::{DISK_NOTICE_FEATURE_LEVEL, RECOVERY_FEATURE_LEVEL};
#[doc(hidden)]
pub use wire::{describe_packet, is_packet};
