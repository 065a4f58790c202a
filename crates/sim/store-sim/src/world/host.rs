//! One store's host: its disk, and its process with simulated ports.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_duties::DiskRoom;
use quorate_tikv_lifecycle::StepPace;
use quorate_tikv_region::{RegionId, StoreId};
use quorate_tikv_store::{
    Executor, JobKind, PacketLane, RegionStatus, RegionStore, StoreEnv, StoreError, StoreEvent,
    StoreIdentity, StoreJob, StoreNetwork, StoreObserver,
};
use quorate_vfs::{CrashStyle, Faults, MemoryVfs};

use super::{
    Event, Illness, World,
    directory::{STEP_INTERVAL, VolumeCopy},
};
use crate::{Breach, Coverage, StoreCheck, plan::MS};

#[derive(Default)]
pub(crate) struct Host {
    pub(super) vfs: MemoryVfs,
    /// The disk fault that is planned or has happened since the last power cycle.
    pub(super) fault: Option<Faults>,
    pub(crate) is_flipped: bool,
    pub(super) paused_until: u64,
    pub(super) stalled_until: BTreeMap<JobKind, u64>,
    pub(super) illness: Option<Illness>,
    pub(super) room: Arc<DiskRoom>,
    /// The most that a slow disk adds to a job.
    pub(super) job_delay: u64,
    /// The speed of each of its connections; 0: unlimited.
    pub(super) link_bytes_per_second: u64,
    /// The number of the last start or step in its directory.
    pub(super) number: u64,
    pub(super) copy: Option<VolumeCopy>,
    pub(crate) process: Option<Process>,
}

pub(crate) struct Process {
    pub(crate) store: RegionStore,
    /// The replicas as reported to the store's observer. `None` before the first round.
    pub(crate) reported: Option<BTreeMap<RegionId, RegionStatus>>,
    pub(crate) jobs: BTreeMap<u64, (JobKind, StoreJob)>,
    pub(super) started: u64,
    pub(super) round_at: u64,
    /// Whether `round_at` already accounts for the pending input.
    pub(super) is_called: bool,
    pub(super) steps: StepPace,
    ports: Arc<Ports>,
}

/// The output that a round has passed to the ports.
#[derive(Default)]
pub(super) struct Output {
    pub(super) packets: Vec<(StoreId, PacketLane, Bytes)>,
    pub(super) jobs: Vec<(JobKind, StoreJob)>,
    pub(super) events: Vec<StoreEvent>,
    /// The stores for which the transport refuses packets.
    refused: Vec<StoreId>,
}

#[derive(Default)]
struct Ports(Mutex<Output>);

impl std::fmt::Debug for Ports {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Ports")
    }
}

impl StoreNetwork for Ports {
    fn send(&self, to: StoreId, lane: PacketLane, packet: Bytes) -> bool {
        let mut output = self.0.lock();
        let is_taken = !output.refused.contains(&to);
        output.packets.extend(is_taken.then_some((to, lane, packet)));
        is_taken
    }
}

impl Executor for Ports {
    fn spawn(&self, kind: JobKind, job: StoreJob) {
        self.0.lock().jobs.push((kind, job));
    }

    fn join(&self, jobs: Vec<StoreJob>) {
        jobs.into_iter().rev().for_each(|job| job());
    }
}

impl StoreObserver for Ports {
    fn observe(&self, mut events: Vec<StoreEvent>) {
        self.0.lock().events.append(&mut events);
    }
}

impl Process {
    pub(super) fn take_output(&self) -> Output {
        let mut output = self.ports.0.lock();
        let next = Output { refused: output.refused.clone(), ..Output::default() };
        std::mem::replace(&mut output, next)
    }

    pub(super) fn set_connected(&self, other: StoreId, is_connected: bool) {
        let refused = &mut self.ports.0.lock().refused;
        refused.retain(|store| *store != other);
        refused.extend((!is_connected).then_some(other));
    }
}

impl Host {
    /// Whether the planned disk fault has happened.
    pub(super) fn has_disk_failed(&self) -> bool {
        let (Some(fault), counts) = (self.fault, self.vfs.counts()) else { return false };
        let calls = [
            (fault.power_off_at_call, counts.total),
            (fault.fail_write, counts.writes),
            (fault.fail_sync, counts.syncs),
        ];
        calls.into_iter().any(|(at, count)| at.is_some_and(|at| at < count))
    }

    /// Fails unless an injected fault explains the error of a read.
    pub(crate) fn excuse(&self, error: &quorate_engine::Error) -> Result<(), Breach> {
        let is_damage = matches!(error, quorate_engine::Error::Corrupt { .. });
        let is_injected = if is_damage { self.is_flipped } else { self.has_disk_failed() };
        StoreCheck::Failure.require(is_injected, || format!("a read failed: {error}"))
    }

    /// Adds the counters of the running process.
    pub(super) fn count(&self, coverage: &mut Coverage) {
        let Some(process) = &self.process else { return };
        let stats = process.store.handle().stats();
        coverage.add("splits", stats.splits);
        coverage.add("merges", stats.merges);
        coverage.add("aborts", stats.merges_aborted);
        coverage.add("snapshots", stats.snapshots_installed);
        coverage.add("removals", stats.replicas_removed);
        coverage.add("parallel_rounds", stats.parallel_rounds);
        coverage.add("checksums", stats.checksums_compared);
    }

    /// Copies the files that survive a crash to a new disk, because the old one retains every
    /// deleted file.
    fn power_cycle(&mut self, style: CrashStyle, seed: u64) {
        self.vfs.crash(style, seed);
        let next = MemoryVfs::with_seed(seed);
        for (path, _) in self.vfs.files() {
            next.put(&path, &self.vfs.content(&path).unwrap_or_default());
        }
        (self.vfs, self.fault) = (next, None);
    }
}

impl World<'_> {
    pub(super) fn start(&mut self, id: StoreId) -> Result<(), Breach> {
        if self.cluster.process(id).is_some() || !self.count_start(id)? {
            return Ok(());
        }
        if self.cluster.rng.one_in(self.odds(12)) {
            self.apply_fault(super::Fault::PowerCut, id);
        }
        self.cluster.note(|| format!("store {id} starts"));
        let seed = self.cluster.rng.draw();
        let now = self.cluster.now;
        let Some(host) = self.cluster.hosts.get_mut(&id) else { return Ok(()) };
        let ports = Arc::new(Ports::default());
        let env = StoreEnv {
            vfs: Arc::new(host.vfs.clone()),
            machine: Arc::clone(&self.machine),
            network: ports.clone(),
            executor: ports.clone(),
            observer: ports.clone(),
        };
        let identity = StoreIdentity { cluster: 1, store: id };
        let config = self.plan.config.clone();
        let dir = Path::new("/store");
        let store = match RegionStore::open(dir, identity, &self.initial_regions, config, env, seed)
        {
            Ok(store) => store,
            Err(error) => return self.failed(id, &error),
        };
        store.handle().follow_disk(Arc::clone(&host.room));
        self.workload.started(&store.handle());
        host.process = Some(Process {
            store,
            reported: None,
            jobs: BTreeMap::new(),
            started: now,
            round_at: now,
            is_called: true,
            steps: StepPace::new(id.0, STEP_INTERVAL),
            ports,
        });
        if !host.is_flipped {
            self.invariants.audit(id, host, &*self.machine)?;
        }
        self.announce_start(id);
        Ok(())
    }

    /// Handles a store's error, which only an injected disk fault or an old copy may cause.
    pub(super) fn failed(&mut self, id: StoreId, error: &StoreError) -> Result<(), Breach> {
        if let Some(host) = self.cluster.hosts.get_mut(&id)
            && host.copy.as_ref().is_some_and(VolumeCopy::has_started)
        {
            // It stays down.
            host.number = 0;
            let is_noticed = matches!(error, StoreError::OldCopy(_));
            self.cluster.coverage.add("old_copies_stopped", is_noticed.into());
            self.crash(id, false);
            return Ok(());
        }
        let is_injected = self.cluster.hosts.get(&id).is_some_and(Host::has_disk_failed);
        StoreCheck::Failure.require(is_injected, || format!("store {id} failed: {error}"))?;
        self.cluster.coverage.add("disk_faults", 1);
        self.crash(id, true);
        Ok(())
    }

    /// Ends a store's process, and schedules its restart.
    pub(super) fn crash(&mut self, id: StoreId, loses_power: bool) {
        let longest = self.cluster.rng.one_of([10, 100, 600]) * MS;
        let downtime = self.cluster.rng.between(MS, longest);
        self.crash_for(id, loses_power, downtime);
    }

    pub(super) fn crash_for(&mut self, id: StoreId, loses_power: bool, downtime: u64) {
        let cluster = &mut self.cluster;
        let Some(host) = cluster.hosts.get_mut(&id) else { return };
        host.count(&mut cluster.coverage);
        cluster.coverage.add("crashes", 1);
        let style =
            cluster.rng.pick(CrashStyle::ALL).filter(|_| loses_power || host.fault.is_some());
        if let Some(style) = style {
            host.power_cycle(style, cluster.rng.draw());
        }
        (host.process, host.paused_until) = (None, 0);
        cluster.note(|| format!("store {id} crashes: {style:?}"));
        self.schedule(downtime, Event::Start(id));
        self.announce_crash(id);
    }
}
