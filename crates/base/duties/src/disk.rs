//! A disk's reserve: its size, and the point at which growth stops.
//!
//! Logs, flushes and compactions write before they free, and so do deletions. A process whose disk
//! has no room for that ends, and ends again at each start. So writes that add data are refused
//! while the reserve is still free. See `docs/decisions/0063-a-reserve-on-every-disk.md`.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};

use serde::{Deserialize, Serialize};

use crate::{DiskState, HealthFinding, Severity, codes};

/// The reserve of a large disk: one step of compaction, two flushes, and the logs' next segments.
const RESERVE_BYTES_MAX: u64 = 512 << 20;
/// From this size of the disk on, logs and table files have their usual sizes.
const LARGE_DISK_BYTES: u64 = 2 << 30;
/// On the smallest disks they are smaller by this factor.
const SHRINK_FACTOR_MAX: u64 = 32;
/// A write takes its bytes twice: in the log, and in the state.
const COPIES_PER_WRITE: u64 = 2;
/// With so much room, writes between two measurements are not counted.
const UNCOUNTED_ROOM_BYTES: u64 = 4 << 30;

/// A component that keeps its files on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskUser {
    /// etcd's key space, on a member without a store.
    Keys,
    /// The same beside a store. It stops after the regions, so that they can't take its room.
    KeysBesideRegions,
    /// The same with Byzantine-safe consensus, whose checkpoints are large on any disk.
    BftKeys,
    /// A store of regions.
    Regions,
}

impl DiskUser {
    /// The bytes that it leaves free on a disk of `disk_bytes`. `flag` is `--disk-reserve-bytes`.
    pub fn reserve_bytes(self, disk_bytes: u64, flag: Option<u64>) -> u64 {
        let usual = (disk_bytes / 4).min(RESERVE_BYTES_MAX);
        match self {
            Self::Keys => flag.unwrap_or(usual / 2),
            Self::KeysBesideRegions => flag.unwrap_or(usual) / 4 * 3,
            Self::BftKeys => flag.unwrap_or((disk_bytes / 3).min(RESERVE_BYTES_MAX)),
            Self::Regions => flag.unwrap_or(usual),
        }
    }
}

/// The factor by which segments, memtables and table files are smaller than usual on a disk of
/// `disk_bytes`, so that their work fits its smaller reserve.
pub fn shrink_factor(disk_bytes: u64) -> u64 {
    LARGE_DISK_BYTES.div_ceil(disk_bytes.max(1)).next_power_of_two().min(SHRINK_FACTOR_MAX)
}

/// The fill level of a disk. The order of the variants is part of a message between stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DiskLevel {
    /// It has room.
    #[default]
    Ok,
    /// Less than twice the reserve is free. Logs are kept short.
    Low,
    /// It is down to the reserve. Growth is refused.
    Full,
    /// Half of the reserve is used too. Only writes that free space or end a transaction are
    /// accepted.
    Exhausted,
}

impl DiskLevel {
    const ALL: [Self; 4] = [Self::Ok, Self::Low, Self::Full, Self::Exhausted];

    /// The level after a measurement. A disk stays full or low until it has a quarter of its
    /// reserve above the limit, so that the level does not change with each segment that a log
    /// frees.
    #[must_use]
    pub fn after(self, free_bytes: u64, reserve_bytes: u64) -> Self {
        let above =
            |level| free_bytes.saturating_sub(if self >= level { reserve_bytes / 4 } else { 0 });
        if free_bytes < reserve_bytes / 2 {
            Self::Exhausted
        } else if above(Self::Full) < reserve_bytes {
            Self::Full
        } else if above(Self::Low) / 2 < reserve_bytes {
            Self::Low
        } else {
            Self::Ok
        }
    }

    /// Whether growth is refused.
    pub fn is_full(self) -> bool {
        self >= Self::Full
    }
}

/// The room of one [`DiskUser`]: one thread measures it, and all that write ask it. Until its first
/// measurement, and with a reserve of 0, it refuses nothing.
#[derive(Debug, Default)]
pub struct DiskRoom {
    level: AtomicU8,
    free_bytes: AtomicU64,
    reserve_bytes: AtomicU64,
    /// The bytes written since the last measurement.
    taken_bytes: AtomicU64,
}

impl DiskRoom {
    /// Records a measurement. Returns the level if it has changed.
    pub fn observe(&self, free_bytes: u64, reserve_bytes: u64) -> Option<DiskLevel> {
        self.free_bytes.store(free_bytes, Relaxed);
        self.reserve_bytes.store(reserve_bytes, Relaxed);
        self.taken_bytes.store(0, Relaxed);
        let before = self.level();
        let level = before.after(free_bytes, reserve_bytes);
        self.level.store(level as u8, Relaxed);
        (level != before).then_some(level)
    }

    /// The disk's fill level.
    pub fn level(&self) -> DiskLevel {
        DiskLevel::ALL.get(usize::from(self.level.load(Relaxed))).copied().unwrap_or_default()
    }

    /// The last measurement.
    pub fn state(&self) -> DiskState {
        DiskState {
            level: self.level(),
            free_bytes: self.free_bytes(),
            reserve_bytes: self.reserve_bytes(),
        }
    }

    /// The reserve; 0 if there is none.
    pub fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes.load(Relaxed)
    }

    /// The bytes that were free at the last measurement.
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Relaxed)
    }

    /// The bytes that were free above the reserve at the last measurement.
    pub fn spare_bytes(&self) -> u64 {
        self.free_bytes.load(Relaxed).saturating_sub(self.reserve_bytes())
    }

    /// Whether a write may add `bytes`. Writes count until the next measurement, so a burst cannot
    /// outrun it, and the first that is refused makes the disk full.
    pub fn admit(&self, bytes: impl FnOnce() -> usize) -> bool {
        if self.level().is_full() {
            return false;
        }
        let spare_bytes = self.spare_bytes();
        if self.reserve_bytes() == 0 || spare_bytes >= UNCOUNTED_ROOM_BYTES {
            return true;
        }
        let bytes = bytes() as u64 * COPIES_PER_WRITE;
        let fits = self.taken_bytes.fetch_add(bytes, Relaxed) + bytes <= spare_bytes;
        if !fits {
            self.level.fetch_max(DiskLevel::Full as u8, Relaxed);
        }
        fits
    }

    /// The trouble with the disk of `whose`, if there is any.
    pub fn finding(&self, whose: &str) -> Option<HealthFinding> {
        let (code, severity) = match self.level() {
            DiskLevel::Ok => return None,
            DiskLevel::Low => (codes::space::DISK_LOW, Severity::Warning),
            DiskLevel::Full | DiskLevel::Exhausted => (codes::space::DISK_FULL, Severity::Critical),
        };
        let free = self.free_bytes.load(Relaxed) >> 20;
        let reserve = self.reserve_bytes() >> 20;
        let effect = if self.level().is_full() {
            format!("It takes no writes that add data until {} MiB are free", reserve + reserve / 4)
        } else {
            "At the reserve, it will take no writes that add data".to_owned()
        };
        let what =
            format!("The disk of {whose} has {free} MiB free, and a reserve of {reserve} MiB.");
        Some(code.finding(severity, format!("{what} {effect}.")))
    }
}

#[cfg(test)]
mod tests {
    use super::{DiskLevel::*, DiskUser::*, *};

    #[test]
    fn reserve_and_files_follow_the_size_of_the_disk() {
        let sizes = |disk_mib: u64, flag| {
            let mib = |user: DiskUser| user.reserve_bytes(disk_mib << 20, flag) >> 20;
            ([Keys, KeysBesideRegions, BftKeys, Regions].map(mib), shrink_factor(disk_mib << 20))
        };
        assert_eq!(sizes(260, None), ([32, 48, 86, 65], 8));
        assert_eq!(sizes(1 << 20, None), ([256, 384, 512, 512], 1));
        assert_eq!(sizes(0, Some(100 << 20)), ([100, 75, 100, 100], 32));
    }

    #[test]
    fn full_disk_needs_a_quarter_more_than_its_reserve() {
        let room = DiskRoom::default();
        let steps = [(200, Ok), (199, Low), (100, Low), (99, Full), (49, Exhausted), (124, Full)];
        for (free, level) in steps.into_iter().chain([(125, Low), (224, Low), (225, Ok)]) {
            room.observe(free, 100);
            assert_eq!((room.level(), room.admit(|| 0)), (level, !level.is_full()), "{free}");
            assert_eq!(room.finding("it").is_some(), level != Ok);
        }
    }

    #[test]
    fn burst_between_two_measurements_stops_at_the_reserve() {
        let room = DiskRoom::default();
        assert!(room.admit(|| usize::MAX));
        room.observe(1100, 100);
        assert_eq!((0..1000).filter(|_| room.admit(|| 100)).count(), 5);
        assert_eq!(room.finding("it").unwrap().code, "disk-full");
        room.observe(0, 0);
        assert_eq!((room.level(), room.admit(|| 100)), (Ok, true));
    }
}
