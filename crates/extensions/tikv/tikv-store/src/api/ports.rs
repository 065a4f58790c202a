//! The ports that a store needs from its program. A server and a simulator implement them
//! differently.

use std::{any::Any, fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_engine::{Staged, Table};
use quorate_lsm::RangeSize;
use quorate_raft::{Index, Term};
use quorate_tikv_region::{RegionDescriptor, RegionId, ReplicaId, StoreId};
use quorate_vfs::Vfs;

/// A command's result, for the store that proposed it. The proposer knows its type.
pub type MachineReply = Box<dyn Any + Send>;

/// The state machine of all regions. It keeps no state outside the engine.
pub trait RegionMachine: fmt::Debug + Send + Sync {
    /// The tables of `region`: one list for the placement region, and one for all others. A region
    /// owns its key range in each of its tables; the placement region owns its tables whole. Names
    /// that begin with `store.` are taken. The order is part of the snapshot format: add at the
    /// end.
    fn tables(&self, region: RegionId) -> &'static [Table];

    /// The tables that get prefix filters: see
    /// [`LsmConfig::partly_versioned`](quorate_lsm::LsmConfig::partly_versioned).
    fn partly_versioned(&self) -> &'static [(Table, u16)] {
        &[]
    }

    /// Applies a command. Every replica must write the same, and only inside `region`.
    ///
    /// [`Corrupt`](quorate_engine::Error::Corrupt) costs this replica, which is then replaced. Any
    /// other error stops the store.
    fn apply(
        &self,
        region: &RegionDescriptor,
        command: &Bytes,
        state: &mut Staged,
    ) -> Result<MachineReply, quorate_engine::Error>;

    /// Whether `command` may remove old versions, which a read of the past could need.
    fn prunes_history(&self, _region: RegionId, _command: &[u8]) -> bool {
        false
    }

    /// A key near `key` of `table` at which a region may end.
    fn boundary(&self, table: Table, key: &[u8]) -> Vec<u8>;
}

/// The connection that a packet uses. Packets of one lane should arrive in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PacketLane {
    /// Votes, heartbeats and acknowledgements.
    Urgent,
    /// Entries and snapshots.
    Bulk,
}

/// The way to the other stores. Packets may be lost, repeated or delayed, but not changed.
pub trait StoreNetwork: fmt::Debug + Send + Sync {
    /// Sends without waiting, and returns whether the packet was accepted. `to` is never this
    /// store.
    fn send(&self, to: StoreId, lane: PacketLane, packet: Bytes) -> bool;

    /// Whether bulk data that was sent `age` ago may still be on its way to `to`, over a connection
    /// that is alive. It is then neither lost nor late. A transport that cannot tell says no.
    fn is_in_transit(&self, to: StoreId, age: Duration) -> bool {
        let _ = (to, age);
        false
    }

    /// Whether bulk data has been arriving from `from` for a while, and more waits behind it. The
    /// sender is then not silent. A transport that cannot tell says no.
    fn is_receiving(&self, from: StoreId) -> bool {
        let _ = from;
        false
    }
}

/// Work outside the coordinator.
pub type StoreJob = Box<dyn FnOnce() + Send>;

/// Kinds of jobs. A job must not wait behind one of another kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum JobKind {
    /// Appends to the log and syncs it.
    Log,
    /// Writes a memtable to files.
    Flush,
    /// One step of the engine's compaction.
    Compaction,
    /// Reads or writes one chunk of a snapshot.
    Snapshot,
    /// Reads a region for its checksum.
    Checksum,
}

/// Runs jobs.
pub trait Executor: fmt::Debug + Send + Sync {
    /// Runs `job` later, outside the coordinator's round.
    fn spawn(&self, kind: JobKind, job: StoreJob);

    /// Runs all `jobs`, side by side if it can, and returns when they are done.
    fn join(&self, jobs: Vec<StoreJob>) {
        for job in jobs {
            job();
        }
    }
}

/// A replica as placement needs to know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionStatus {
    /// The region as this replica has applied it.
    pub descriptor: Arc<RegionDescriptor>,
    /// This store's replica.
    pub replica: ReplicaId,
    /// The leader of `term`, if this replica knows one.
    pub leader: Option<ReplicaId>,
    /// The latest term that it has seen.
    pub term: Term,
    /// Whether the region takes part in a merge.
    pub is_merging: bool,
    /// The region's estimated size. Only a leader measures it, and not at once after a change.
    pub size: Option<RangeSize>,
    /// The split key, if the region is too large.
    pub split_key: Option<Bytes>,
}

impl RegionStatus {
    /// Whether this store's replica leads.
    pub fn leads(&self) -> bool {
        self.leader == Some(self.replica)
    }
}

/// Something that happened on a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreEvent {
    /// A replica is new or has changed. The first round reports all. A split's regions, and a
    /// merge's target with the source's removal, come in one call.
    Changed(RegionStatus),
    /// This store no longer has a replica of the region.
    Removed(RegionId),
    /// A message that a store passed to [`StoreHandle::send`](crate::StoreHandle::send).
    Message(StoreId, Bytes),
    /// A replica's data is damaged, for the given reason.
    Damaged(RegionId, String),
    /// Two replicas have different data at the same index.
    Diverged {
        /// The region.
        region: RegionId,
        /// The index.
        index: Index,
        /// The stores of the two replicas.
        stores: [StoreId; 2],
    },
}

/// Receives a store's events.
pub trait StoreObserver: fmt::Debug + Send + Sync {
    /// The events of one round. It runs inside that round, on any thread, so it must be short and
    /// must not wait for a request. It may make one.
    fn observe(&self, events: Vec<StoreEvent>);
}

/// The ports of one store.
#[derive(Clone, Debug)]
pub struct StoreEnv {
    /// Its disk.
    pub vfs: Arc<dyn Vfs>,
    /// The state machine.
    pub machine: Arc<dyn RegionMachine>,
    /// The other stores.
    pub network: Arc<dyn StoreNetwork>,
    /// The executor for jobs.
    pub executor: Arc<dyn Executor>,
    /// Placement's agent on this store.
    pub observer: Arc<dyn StoreObserver>,
}
