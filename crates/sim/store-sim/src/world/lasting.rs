//! The phase of lasting faults. Every region keeps a healthy quorum, the other stores stay ill, and
//! clients must be answered in time, again and again. The source is `TigerBeetle`'s liveness mode.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_duties::DiskLevel;
use quorate_tikv_region::{StoreId, codec};
use quorate_tikv_store::StoreEvent;

use super::{Event, Illness, World, directory::VolumeCopy, host::Host};
use crate::{Breach, StoreCheck, StoreCluster, plan::MS};

/// The time in which every key must be read and written once: fifteen election timeouts.
const ANSWER_NS_MAX: u64 = 3_000 * MS;
/// With a lower limit of requests, that time counts from the last key that was served.
const REQUESTS_AT_ONCE_MIN: usize = 64;
/// With a lower limit, a healthy store can lose so many packets that a region needs a full one.
const LOSSLESS_BACKLOG_BYTES: usize = 1 << 20;
/// The pause between two rounds of such requests.
const ROUND_GAP_NS: u64 = 300 * MS;
/// The interval at which a client that has no answer looks for the leader again.
const RETRY_GAP_NS: u64 = 10 * MS;
/// The interval of a process's own timers: notices of a full disk, and steps of its directory.
const TEND_GAP_NS: u64 = 50 * MS;
/// The time after which all stores must know of a full disk.
const NOTICED_NS: u64 = 4 * TEND_GAP_NS;

impl Host {
    /// A flipped bit can hide behind the cache, and come to light at any time.
    fn is_healthy(&self) -> bool {
        self.illness.is_none() && !self.is_flipped
    }
}

impl StoreCluster {
    /// Whether the stores without a lasting fault are a majority of `voters`.
    pub(super) fn has_healthy_quorum(&self, voters: &BTreeSet<StoreId>) -> bool {
        let is_healthy = |it: &&StoreId| self.hosts.get(it).is_some_and(Host::is_healthy);
        2 * voters.iter().filter(is_healthy).count() > voters.len()
    }
}

impl World<'_> {
    /// Runs the phase on a settled cluster, and ends its faults. Returns whether all stores can
    /// recover: one that has run from an old copy must be replaced, which is not simulated here.
    pub(super) fn run_lasting_faults(&mut self) -> Result<bool, Breach> {
        self.wait_until(|world| world.placement.widen(&mut world.cluster))?;
        self.wait_until(|world| world.unsettled().or_else(|| world.placement.unanswered()))?;
        self.is_lasting = true;
        for event in [Event::Clients, Event::Tend] {
            self.schedule(0, event);
        }
        // The faults meet requests in flight.
        self.advance_to(self.cluster.now + 100 * MS)?;
        self.choose_ill_stores();
        self.schedule(0, Event::Order);
        self.spared_from = self.cluster.now + NOTICED_NS;
        let end = self.cluster.now + self.plan.lasting_ns;
        while self.cluster.now < end {
            self.demand_answers(true)?;
        }
        self.spared_from = u64::MAX;
        // A region with one full and one hung replica of three has no healthy quorum.
        let mut illnesses = self.cluster.hosts.values().filter_map(|host| host.illness).peekable();
        if illnesses.peek().is_some() && illnesses.all(|it| it == Illness::FullDisk) {
            self.fill_more_disks()?;
        }
        self.is_lasting = false;
        self.cure();
        let mut copies = self.cluster.hosts.values().filter_map(|host| host.copy.as_ref());
        Ok(!copies.any(VolumeCopy::has_started))
    }

    /// Makes stores ill, for as long as every region keeps a healthy quorum.
    fn choose_ill_stores(&mut self) {
        let voters: BTreeSet<_> =
            self.cluster.table.iter().map(|it| it.region.voter_stores()).collect();
        let has_level = self.plan.level_rise < self.cluster.now;
        let mut kinds = self.plan.illnesses.clone();
        kinds.retain(|(kind, _)| has_level || !kind.needs_level());
        let mut stores = self.cluster.stores();
        let unhealthy = self.cluster.hosts.iter().filter(|(_, host)| !host.is_healthy());
        let mut ill: BTreeSet<_> = unhealthy.map(|(store, _)| *store).collect();
        while !stores.is_empty() {
            let store = stores.swap_remove(self.cluster.rng.index(stores.len()));
            let was_healthy = ill.insert(store);
            let is_spare = voters.iter().all(|it| 2 * it.intersection(&ill).count() < it.len());
            match self.cluster.rng.weighted(&kinds).filter(|_| is_spare) {
                Some(illness) => {
                    self.cluster.coverage.add("ill_stores", 1);
                    self.fall_ill(store, illness);
                }
                None if was_healthy => drop(ill.remove(&store)),
                None => {}
            }
        }
    }

    /// The cluster's own data fills further disks. Reads and deletions must go on.
    fn fill_more_disks(&mut self) -> Result<(), Breach> {
        for store in self.cluster.stores() {
            let is_healthy = self.cluster.hosts.get(&store).is_some_and(|it| it.illness.is_none());
            if is_healthy && !self.cluster.rng.one_in(3) {
                self.fill_disk(store);
            }
        }
        self.advance_to(self.cluster.now + NOTICED_NS)?;
        self.demand_answers(false)
    }

    /// Waits until every key has been read and written. Without `grows`, the writes are deletions.
    fn demand_answers(&mut self, grows: bool) -> Result<(), Breach> {
        let mut deadline = self.cluster.now + ANSWER_NS_MAX;
        let mut fewest = usize::MAX;
        self.workload.begin_probes(grows);
        while let Some((missing, unserved)) = self.workload.probe(&mut self.cluster) {
            // A store that takes only a few requests at a time can't serve all its regions at once.
            if self.plan.config.requests_max < REQUESTS_AT_ONCE_MIN && missing < fewest {
                fewest = missing;
                deadline = self.cluster.now + ANSWER_NS_MAX;
            }
            StoreCheck::Availability.require(self.cluster.now < deadline, || {
                let hosts = self.cluster.hosts.iter();
                let ill: Vec<_> = hosts.filter_map(|(id, it)| Some((id.0, it.illness?))).collect();
                format!("{unserved} in {} ms, beside the ill stores {ill:?}", ANSWER_NS_MAX / MS)
            })?;
            self.advance_to(self.cluster.now + RETRY_GAP_NS)?;
        }
        self.advance_to(self.cluster.now + ROUND_GAP_NS)
    }

    /// The timers of the stores' processes, and the recurring faults.
    pub(super) fn tend(&mut self) {
        let stores = self.cluster.stores();
        for store in stores.iter().copied() {
            self.count_step(store);
            self.relapse(store);
            let Some(handle) = self.cluster.handle(store) else { continue };
            let level = handle.disk_level();
            for other in stores.iter().filter(|other| level.is_full() && **other != store) {
                handle.send(*other, codec::encode(&level).into());
            }
        }
        self.schedule(TEND_GAP_NS, Event::Tend);
    }

    /// Passes the notices of full disks on, as TiKV's API does.
    pub(super) fn take_notices(&self, store: StoreId, events: &[StoreEvent]) {
        for event in events {
            if let StoreEvent::Message(from, notice) = event
                && let Ok(level) = codec::decode::<DiskLevel>(notice)
                && let Some(handle) = self.cluster.handle(store)
            {
                handle.note_disk_level(*from, level);
            }
        }
    }

    /// A healthy store must send no entries to a full one that no region needs.
    pub(super) fn check_spared(
        &self,
        from: StoreId,
        to: StoreId,
        packet: &Bytes,
    ) -> Result<(), Breach> {
        let illness = |store| self.cluster.hosts.get(&store).and_then(|host| host.illness);
        if self.cluster.now < self.spared_from
            || self.plan.config.packet_backlog_bytes_max < LOSSLESS_BACKLOG_BYTES
            || illness(from).is_some()
            || illness(to) != Some(Illness::FullDisk)
        {
            return Ok(());
        }
        let text = quorate_tikv_store::describe_packet(packet);
        StoreCheck::FullDisk
            .require(!text.contains("AppendEntries {"), || format!("{from} > {to}: {text}"))
    }
}
