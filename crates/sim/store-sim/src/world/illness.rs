//! Lasting faults of one store, which stays connected as far as the fault allows.

use quorate_tikv_region::StoreId;
use quorate_tikv_store::{JobKind, LinkEvent};

use super::{World, directory::VolumeCopy};
use crate::plan::MS;

/// The reserve of every disk. The free space is given as a share of it.
const RESERVE_BYTES: u64 = 100;
/// The free space of a disk that has room.
const ROOMY_BYTES: u64 = 1 << 40;

/// The kinds of lasting faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Illness {
    /// Another program has filled the disk, down to the reserve or far into it.
    FullDisk,
    /// Every job takes up to several election timeouts.
    SlowDisk,
    /// No job ends.
    HungDisk,
    /// Only the log's volume hangs.
    HungLog,
    /// Only the engine's volume hangs.
    HungEngine,
    /// The coordinator hangs too, as in a read.
    Frozen,
    /// Bits of the engine's files keep flipping.
    Damage,
    /// The volume is put back to a copy from this phase.
    PutBack,
    CrashLoop,
    /// The store's links carry a few kilobytes a second.
    ThinLink,
    /// The store receives nothing from some stores, or they receive nothing from it.
    OneWayLink,
}

impl Illness {
    /// Every kind, with its weight.
    pub(crate) const ALL: [(Self, u64); 11] = [
        (Self::FullDisk, 4),
        (Self::SlowDisk, 2),
        (Self::HungDisk, 1),
        (Self::HungLog, 1),
        (Self::HungEngine, 1),
        (Self::Frozen, 1),
        (Self::Damage, 2),
        (Self::PutBack, 3),
        (Self::CrashLoop, 2),
        (Self::ThinLink, 3),
        (Self::OneWayLink, 3),
    ];

    /// Whether stores protect themselves against it only above their first feature level.
    pub(super) fn needs_level(self) -> bool {
        matches!(self, Self::FullDisk | Self::PutBack | Self::ThinLink | Self::OneWayLink)
    }

    pub(super) fn hangs(self, kind: JobKind) -> bool {
        let is_log = kind == JobKind::Log;
        matches!(self, Self::HungDisk | Self::Frozen)
            || self == if is_log { Self::HungLog } else { Self::HungEngine }
    }
}

impl World<'_> {
    pub(super) fn fall_ill(&mut self, store: StoreId, illness: Illness) {
        self.cluster.note(|| format!("store {store} falls ill: {illness:?}"));
        let mut others = self.cluster.stores();
        others.retain(|other| *other != store);
        let now = self.cluster.now;
        let rng = &mut self.cluster.rng;
        let Some(host) = self.cluster.hosts.get_mut(&store) else { return };
        host.illness = Some(illness);
        match illness {
            Illness::FullDisk => self.fill_disk(store),
            Illness::SlowDisk => host.job_delay = rng.one_of([50, 150, 600]) * MS,
            Illness::Frozen => host.paused_until = u64::MAX,
            Illness::PutBack => {
                let age = rng.one_of([100, 1_200, 1_200]) * MS;
                host.copy = Some(VolumeCopy::of(host, now + rng.between(age / 4, age), rng.draw()));
            }
            Illness::ThinLink => host.link_bytes_per_second = rng.one_of([2, 8, 32]) << 10,
            Illness::OneWayLink => {
                let is_deaf = rng.one_in(2);
                let is_noticed = rng.one_in(3);
                if rng.one_in(3) {
                    others = Vec::from_iter(rng.pick(others));
                }
                for other in others {
                    let (from, to) = if is_deaf { (other, store) } else { (store, other) };
                    self.network.cut_until.insert((from, to), u64::MAX);
                    if is_noticed {
                        self.tell(from, to, LinkEvent::Down);
                    }
                }
            }
            Illness::HungDisk
            | Illness::HungLog
            | Illness::HungEngine
            | Illness::Damage
            | Illness::CrashLoop => {}
        }
    }

    pub(super) fn fill_disk(&mut self, store: StoreId) {
        // An ill store may lag so far that it needs its reserve to catch up.
        let is_ill = self.cluster.hosts.get(&store).is_some_and(|it| it.illness.is_some());
        let free_bytes = self.cluster.rng.one_of([90, 40, if is_ill { 10 } else { 90 }]);
        self.cluster.note(|| format!("store {store} has {free_bytes} % of its reserve left"));
        if let Some(host) = self.cluster.hosts.get(&store) {
            host.room.observe(free_bytes, RESERVE_BYTES);
        }
    }

    /// The recurring part of a store's illness.
    pub(super) fn relapse(&mut self, store: StoreId) {
        let Some(host) = self.cluster.hosts.get(&store).filter(|it| it.process.is_some()) else {
            return;
        };
        if host.copy.as_ref().is_some_and(|copy| copy.is_due(self.cluster.now)) {
            self.put_back(store);
        } else if host.illness == Some(Illness::Damage) && self.cluster.rng.one_in(4) {
            self.flip(store);
        } else if host.illness == Some(Illness::CrashLoop) && self.cluster.rng.one_in(4) {
            let loses_power = self.cluster.rng.one_in(2);
            self.crash(store, loses_power);
        }
    }

    /// Ends all lasting faults, as an operator would.
    pub(super) fn cure(&mut self) {
        self.cluster.note(|| "the lasting faults end".into());
        for (from, to) in std::mem::take(&mut self.network.cut_until).into_keys() {
            self.reconnect(from, to);
        }
        for store in self.cluster.stores() {
            self.bring_newest_files_back(store);
            let Some(host) = self.cluster.hosts.get_mut(&store) else { continue };
            host.illness = None;
            host.paused_until = 0;
            host.job_delay = 0;
            host.link_bytes_per_second = 0;
            host.room.observe(ROOMY_BYTES, RESERVE_BYTES);
        }
    }
}
