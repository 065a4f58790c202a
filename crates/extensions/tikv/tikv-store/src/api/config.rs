//! The settings and limits of a store.

use std::time::Duration;

use quorate_lsm::LsmConfig;
use quorate_storage::wal::WalConfig;
use quorate_tikv_region::StoreId;
use serde::{Deserialize, Serialize};

/// The store that a directory belongs to. Written once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreIdentity {
    /// The cluster.
    pub cluster: u64,
    /// The store.
    pub store: StoreId,
}

/// The settings of a store. The default suits a server.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The engine.
    pub engine: LsmConfig,
    /// The log's files.
    pub wal: WalConfig,
    /// The heartbeat interval of an active region's leader.
    pub heartbeat_interval: Duration,
    /// The longest time that a follower waits for its leader before it campaigns.
    pub election_timeout: Duration,
    /// The most idle regions that start or wake in a heartbeat interval after a restart or the loss
    /// of a store. Regions with a request go first and don't count. It is also the most of them
    /// that campaign at a time; fewer do while elections are slow.
    pub wakes_per_heartbeat: usize,
    /// A follower waits the whole election timeout for a silent leader, and does not adapt.
    pub waits_full_timeout: bool,
    /// The time that a request waits for an election, a split or a merge before it is refused.
    pub hold_time: Duration,
    /// The most unanswered requests. More are refused as overload.
    pub requests_max: usize,
    /// The limit on the total size of their commands.
    pub request_bytes_max: usize,
    /// The limit on the size of the packets that wait for the coordinator. More are dropped.
    pub packet_backlog_bytes_max: usize,
    /// The budget of all regions' log entries. From half of it on, active regions' logs are cut
    /// too.
    pub log_bytes_max: u64,
    /// The largest payload of one write to the log. A larger record is written alone.
    pub log_batch_bytes_max: u64,
    /// The memory for recent entries. Older ones are read from the log.
    pub entry_cache_bytes_max: u64,
    /// The most vote requests that wait for their region's split.
    pub early_votes_max: usize,
    /// The most regions that one sweep examines.
    pub sweep_regions_max: usize,
    /// The time for which an idle store keeps applied entries only in memory and the log.
    pub idle_flush_delay: Duration,
    /// The number of threads that step a round's regions and evaluate its committed entries, the
    /// coordinator included.
    pub apply_workers: usize,
    /// The fewest Raft steps for which a round is spread over the workers.
    pub parallel_steps_min: usize,
    /// The fewest entries for which a round is spread over the workers.
    pub parallel_apply_entries_min: usize,
    /// The bytes that one worker reads and writes for committed entries before the round goes on.
    /// The command that exceeds them is finished.
    pub apply_step_bytes: usize,
    /// A larger region reports a split key.
    pub split_bytes: u64,
    /// So does a region with more keys in its tables.
    pub split_keys: u64,
    /// The most snapshots that are sent at a time, and the most that are received. Those that wait
    /// for a slow store count only against that store.
    pub transfers_max: usize,
    /// The size of a snapshot's chunks.
    pub chunk_bytes: usize,
    /// The time for which a snapshot's other end may be silent before the transfer is dropped.
    pub transfer_timeout: Duration,
    /// The time that a merge may wait for a store before it is aborted.
    pub merge_timeout: Duration,
    /// The time that a move may take before its order fails.
    pub move_timeout: Duration,
    /// The interval at which a store has one of the regions that it leads compare checksums.
    /// `None`: never.
    pub checksum_interval: Option<Duration>,
    /// The time for which another store's notice of a full disk counts.
    pub disk_notice_life: Duration,
    /// Whether the store goes on although it has lost acknowledged entries, as an operator has
    /// asked.
    pub accepts_old_copy: bool,
    /// The memory of the flight recorders that active regions take turns with. 0: none.
    pub flight_bytes_max: usize,
    /// The injected bug. It has no effect without the feature `mutants`.
    pub bug: Option<StoreBug>,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            engine: LsmConfig::default(),
            wal: WalConfig { segment_bytes: 16 << 20, spare_segments_max: 4, on_sync: None },
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            wakes_per_heartbeat: 256,
            waits_full_timeout: false,
            hold_time: Duration::from_secs(1),
            requests_max: 1 << 16,
            request_bytes_max: 128 << 20,
            packet_backlog_bytes_max: 64 << 20,
            log_bytes_max: 128 << 20,
            log_batch_bytes_max: 16 << 20,
            entry_cache_bytes_max: 16 << 20,
            early_votes_max: 1_024,
            sweep_regions_max: 128,
            idle_flush_delay: Duration::from_secs(5),
            apply_workers: 2,
            parallel_steps_min: 512,
            parallel_apply_entries_min: 512,
            apply_step_bytes: 8 << 20,
            split_bytes: 96 << 20,
            split_keys: 2_000_000,
            transfers_max: 2,
            chunk_bytes: 1 << 20,
            transfer_timeout: Duration::from_secs(30),
            merge_timeout: Duration::from_secs(2),
            move_timeout: Duration::from_mins(10),
            checksum_interval: Some(Duration::from_mins(1)),
            disk_notice_life: Duration::from_secs(2),
            accepts_old_copy: false,
            flight_bytes_max: 8 << 20,
            bug: None,
        }
    }
}

impl StoreConfig {
    /// Whether `bug` is switched on.
    pub(crate) fn has(&self, bug: StoreBug) -> bool {
        quorate_probe::injected!(self.bug == Some(bug))
    }
}

/// A bug that can be injected, to show that the simulator's checkers detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreBug {
    /// A merge's frozen source keeps serving reads as if it had a lease (tikv#8034).
    FrozenSourceReads,
    /// A read's epoch is checked on admission, and not when its view is taken (tikv#1682).
    EpochCheckedOnAdmission,
    /// A read that was admitted gets a view after its replica is removed (tikv#18570).
    ReadAfterRemoval,
    /// A snapshot is installed although it overlaps another replica (tikv#866).
    OverlappingSnapshot,
    /// A snapshot's range is cleared and filled in two durable steps (tikv#6366).
    InstallInTwoSteps,
    /// A split reports the parent without the new regions (tikv#17602).
    SplitReportsParentOnly,
    /// A new region votes and takes entries before its split is durable.
    ChildStartsEarly,
    /// A store confirms a frozen source that is not durable yet.
    FreezeConfirmedEarly,
    /// A write is applied although the region's range has changed since its proposal.
    WriteIgnoresEpoch,
    /// The log records a snapshot that is not durable in the engine yet.
    InstallLoggedEarly,
    /// Every region campaigns when its timer expires, however many elections are running.
    ElectionsUnbounded,
    /// A region refuses growth although its voters with room are a quorum.
    OneFullDiskStopsRegion,
    /// Full replicas get no entries although the quorum needs them.
    FullReplicasAllStop,
    /// Writes to the log are not counted, so a copy from the store's last run looks current.
    WritesUncounted,
    /// A leader stays although its heartbeats queue for many election timeouts on a thin link.
    CongestedLeaderStays,
}
