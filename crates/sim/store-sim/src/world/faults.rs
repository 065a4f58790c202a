//! Injection and healing of process, disk and link faults.

use std::collections::BTreeSet;

use quorate_tikv_region::StoreId;
use quorate_tikv_store::JobKind;
use quorate_vfs::Faults;

use super::{StoreCluster, World};
use crate::plan::MS;

/// The only store that gets flipped bits, so that every region keeps an intact replica.
const FLIPPED_STORE: StoreId = StoreId(2);
/// The only store that stays down, so that regions keep their quorums and move on without it.
const OUTAGE_STORE: StoreId = StoreId(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The process is killed, and the disk keeps its unsynced writes.
    Kill,
    /// The power fails now.
    Crash,
    /// The power fails at one of the next disk operations.
    PowerCut,
    FailWrite,
    FailSync,
    /// The coordinator does not run for a while.
    Pause,
    /// A region's leader is paused for several election timeouts, unless another store is.
    PauseLeader,
    /// One kind of job does not run for a while.
    Stall,
    /// One store receives no packets, and its own may be lost too.
    Isolate,
    Partition,
    /// One connection breaks.
    Flap,
    /// A bit of a table file flips.
    Flip,
    /// One of the initial stores crashes, and stays down until the faults end.
    Outage,
}

impl Fault {
    /// The faults that any plan may have.
    pub(crate) const COMMON: [Self; 10] = [
        Self::Kill,
        Self::Crash,
        Self::PowerCut,
        Self::FailWrite,
        Self::FailSync,
        Self::Pause,
        Self::Stall,
        Self::Isolate,
        Self::Partition,
        Self::Flap,
    ];
}

impl World<'_> {
    /// Injects one of the plan's faults, at `store` or at a random one.
    pub(super) fn inject(&mut self, store: Option<StoreId>) {
        let stores = self.cluster.stores();
        let store = store.or_else(|| self.cluster.rng.pick(stores));
        if let Some((fault, store)) = self.cluster.rng.weighted(&self.plan.faults).zip(store)
            && self.cluster.process(store).is_some()
        {
            self.apply_fault(fault, store);
        }
    }

    pub(super) fn apply_fault(&mut self, fault: Fault, store: StoreId) {
        if !self.faults_left.take() {
            return;
        }
        let stores = self.cluster.stores();
        let longest = self.cluster.rng.one_of([60, 400, 1_200]) * MS;
        let duration = self.cluster.rng.between(5 * MS, longest);
        self.cluster.note(|| format!("fault at store {store}: {fault:?}, {} ms", duration / MS));
        let until = self.cluster.now + duration;
        let rng = &mut self.cluster.rng;
        let Some(host) = self.cluster.hosts.get_mut(&store) else { return };
        let others: Vec<_> = stores.iter().copied().filter(|other| *other != store).collect();
        let is_noticed = rng.one_in(3);
        match fault {
            Fault::Kill | Fault::Crash => self.crash(store, fault == Fault::Crash),
            Fault::PowerCut | Fault::FailWrite | Fault::FailSync if host.fault.is_some() => {}
            Fault::PowerCut | Fault::FailWrite | Fault::FailSync => {
                let plan = Faults {
                    power_off_at_call: (fault == Fault::PowerCut).then(|| rng.between(0, 60)),
                    fail_write: (fault == Fault::FailWrite).then(|| rng.between(0, 12)),
                    fail_sync: (fault == Fault::FailSync).then(|| rng.between(0, 12)),
                    ..Faults::default()
                };
                host.vfs.set_faults(plan);
                host.fault = Some(plan);
            }
            Fault::Pause => host.paused_until = until,
            Fault::PauseLeader => self.pause_leader(),
            Fault::Stall => {
                let kinds = [JobKind::Log, JobKind::Flush, JobKind::Compaction, JobKind::Snapshot];
                host.stalled_until.extend(rng.pick(kinds).map(|kind| (kind, until)));
            }
            Fault::Isolate => {
                let is_heard = rng.one_in(3);
                for other in others {
                    self.cut(other, store, duration, is_noticed);
                    if !is_heard {
                        self.cut(store, other, duration, is_noticed);
                    }
                }
            }
            Fault::Partition => {
                let (side, rest): (BTreeSet<_>, BTreeSet<_>) =
                    stores.into_iter().partition(|_| rng.one_in(2));
                for (one, other) in side.iter().flat_map(|one| rest.iter().map(move |it| (one, it)))
                {
                    self.cut(*one, *other, duration, is_noticed);
                    self.cut(*other, *one, duration, is_noticed);
                }
            }
            Fault::Flap => {
                if let Some(other) = rng.pick(others) {
                    self.cut(store, other, duration, true);
                }
            }
            Fault::Flip => self.flip(FLIPPED_STORE),
            Fault::Outage if self.cluster.process(OUTAGE_STORE).is_none() => {}
            Fault::Outage => {
                let downtime = self.plan.faults_end.saturating_sub(self.cluster.now);
                self.crash_for(OUTAGE_STORE, true, downtime);
            }
        }
    }

    fn pause_leader(&mut self) {
        let StoreCluster { hosts, rng, table, now, .. } = &mut self.cluster;
        let leader = rng.pick(table.iter().filter_map(|location| location.leader));
        if hosts.values().all(|host| host.paused_until < *now)
            && let Some(host) = leader.and_then(|leader| hosts.get_mut(&leader))
        {
            host.paused_until = *now + 800 * MS;
        }
    }

    pub(super) fn flip(&mut self, store: StoreId) {
        let Some(host) = self.cluster.hosts.get_mut(&store) else { return };
        let files = host.vfs.files().into_iter().filter(|(path, _)| {
            path.starts_with("/store/engine")
                && path.extension().is_some()
                && host.vfs.content(path).is_some_and(|content| self.workload.is_data(&content))
        });
        let rng = &mut self.cluster.rng;
        if let Some((path, length)) = rng.pick(files) {
            host.vfs.flip(&path, rng.between(0, length - 1), 1 << rng.between(0, 7));
            host.is_flipped = true;
            self.cluster.coverage.add("flips", 1);
        }
    }

    /// Ends all faults. Stores that are down restart as scheduled, and links reconnect.
    pub(super) fn heal(&mut self) {
        self.is_healed = true;
        self.cluster.note(|| "the faults end".into());
        self.network.cut_until.clear();
        for store in self.cluster.stores() {
            let Some(host) = self.cluster.hosts.get_mut(&store) else { continue };
            host.paused_until = 0;
            host.stalled_until.clear();
            if host.has_disk_failed() {
                self.crash(store, true);
            } else {
                host.vfs.set_faults(Faults::default());
                host.fault = None;
            }
        }
    }
}
