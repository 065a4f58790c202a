//! The agent's settings and its clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    hash::{BuildHasher, RandomState},
    sync::{Arc, LazyLock},
    time::{Duration, Instant, SystemTime},
};

use quorate_tikv_placement::{SchedulerConfig, SettingName, SettingSeed, StoreInfo};
use quorate_tikv_store::StoreConfig;
use quorate_tikv_txn::memcomparable;

/// Neighbours merge up to this fraction of the size at which a region splits.
pub(crate) const MERGE_DIVISOR: u64 = 4;

/// The agent's clocks. The order of timestamps rests on neither.
pub trait PdClock: Debug + Send + Sync {
    /// The time since some fixed moment. It never falls.
    fn elapsed(&self) -> Duration;

    /// The wall clock. It may jump.
    fn unix_millis(&self) -> u64;
}

/// The system's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemPdClock;

impl PdClock for SystemPdClock {
    fn elapsed(&self) -> Duration {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
        ORIGIN.elapsed()
    }

    fn unix_millis(&self) -> u64 {
        let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        since.as_millis().try_into().unwrap_or(u64::MAX)
    }
}

/// The disk that a store is on.
pub trait DiskGauge: Debug + Send + Sync {
    /// The bytes that are free, if that can be found out. It is asked once a second.
    fn free_bytes(&self) -> Option<u64>;
}

/// The settings of an agent. Those that have a [`SettingName`] only seed the cluster's.
#[derive(Clone, Debug)]
pub struct PdConfig {
    /// The cluster. Clients refuse 0.
    pub cluster_id: u64,
    /// This store.
    pub store: StoreInfo,
    /// The lowest id that no initial region has.
    pub first_free_region_id: u64,
    /// Distinguishes this run's messages from those of the store's earlier runs. [`PdConfig::new`]
    /// draws it at random; a simulator sets it, to another value at each start.
    pub incarnation: u64,
    /// The number of voters per region, if there are enough stores.
    pub replicas: usize,
    /// The stores' [`StoreConfig::split_bytes`]. Neighbours merge up to a quarter of it.
    pub split_bytes: u64,
    /// The stores' [`StoreConfig::split_keys`], likewise.
    pub split_keys: u64,
    /// The time for which old versions are kept, unless a client manages the safe point.
    pub gc_life_time: Duration,
    /// Whether the scheduler runs. Without it regions change only on request.
    pub schedules: bool,
    /// The time for which a range must be unchanged before it may be merged.
    pub merge_delay: Duration,
    /// The same for a boundary that a client asked for.
    pub requested_merge_delay: Duration,
    /// The time for which a store must be down before its replicas are replaced.
    pub replace_delay: Duration,
    /// The time for which a store must be up before its regions are balanced or merged.
    pub steady_delay: Duration,
    /// The time for which the scheduler leaves a region where a client has put it.
    pub manual_delay: Duration,
    /// This store's disk. Without it and a capacity, the store never counts as full.
    pub disk: Option<Arc<dyn DiskGauge>>,
    /// The most that this store's engine should take, however much of the disk is free.
    pub capacity_bytes: Option<u64>,
    /// Whether this store is on a member. A joined store's values yield to the members'.
    pub is_member: bool,
    /// The settings whose flags were given.
    pub given_flags: BTreeSet<SettingName>,
    /// The settings and rules that a restore has brought. They take the place of the defaults.
    pub restored: crate::SavedSettings,
}

impl PdConfig {
    /// The settings that suit a server.
    pub fn new(cluster_id: u64, store: StoreInfo, first_free_region_id: u64) -> Self {
        let stores = StoreConfig::default();
        let scheduler = SchedulerConfig::default();
        Self {
            cluster_id,
            store,
            first_free_region_id,
            incarnation: RandomState::new().hash_one(cluster_id),
            replicas: scheduler.replicas,
            split_bytes: stores.split_bytes,
            split_keys: stores.split_keys,
            gc_life_time: Duration::from_mins(10),
            schedules: true,
            merge_delay: scheduler.merge_delay,
            requested_merge_delay: scheduler.requested_merge_delay,
            replace_delay: scheduler.replace_delay,
            steady_delay: scheduler.steady_delay,
            manual_delay: Duration::from_mins(10),
            disk: None,
            capacity_bytes: None,
            is_member: true,
            given_flags: BTreeSet::new(),
            restored: crate::SavedSettings::default(),
        }
    }

    /// This store's own value of a setting.
    pub(crate) fn flag(&self, name: SettingName) -> u64 {
        if let Some(value) = self.restored.value(name).filter(|_| !self.given_flags.contains(&name))
        {
            return value;
        }
        let millis = |time: Duration| time.as_millis().try_into().unwrap_or(u64::MAX);
        match name {
            SettingName::Replicas => self.replicas as u64,
            SettingName::SplitSize => self.split_bytes,
            SettingName::GcLifeTime => millis(self.gc_life_time),
            SettingName::StoreDownTime => millis(self.replace_delay),
            SettingName::MoveRate | SettingName::SnapshotRate => 0,
            SettingName::RawSplits => 1,
        }
    }

    pub(crate) fn seeds(&self) -> BTreeMap<SettingName, SettingSeed> {
        let seed = |name| SettingSeed {
            is_of_member: self.is_member,
            is_given: self.given_flags.contains(&name),
            value: self.flag(name),
        };
        SettingName::ALL.map(|name| (name, seed(name))).into()
    }

    pub(crate) fn scheduler(&self, setting: impl Fn(SettingName) -> u64) -> SchedulerConfig {
        let split_bytes = setting(SettingName::SplitSize);
        let move_rate = setting(SettingName::MoveRate).try_into().unwrap_or(u32::MAX);
        SchedulerConfig {
            replicas: setting(SettingName::Replicas).try_into().unwrap_or(usize::MAX),
            merge_size: (split_bytes / MERGE_DIVISOR, self.split_keys / MERGE_DIVISOR),
            merge_delay: self.merge_delay,
            requested_merge_delay: self.requested_merge_delay,
            replace_delay: Duration::from_millis(setting(SettingName::StoreDownTime)),
            steady_delay: self.steady_delay,
            move_interval: Duration::from_mins(1).checked_div(move_rate).unwrap_or_default(),
            is_fixed: is_fixed_boundary,
            boundary_for: match setting(SettingName::RawSplits) {
                0 => memcomparable::ceiling,
                _ => <[u8]>::to_vec,
            },
            ..SchedulerConfig::default()
        }
    }
}

/// Whether clients rely on this boundary: it is an initial one, or a keyspace's.
pub(crate) fn is_fixed_boundary(boundary: &[u8]) -> bool {
    let key = memcomparable::decode(boundary).unwrap_or_default();
    matches!(*key, [b'r' | b'x', _, _, _]) || key == [0xFF; 8]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_and_keyspace_boundaries_are_fixed() {
        let mut fixed = quorate_tikv_txn::bootstrap_boundaries();
        fixed.extend(quorate_tikv_txn::keyspace_boundaries(4_096));
        assert!(fixed.iter().all(|boundary| is_fixed_boundary(boundary)));
        assert!(!is_fixed_boundary(&memcomparable::encode(b"x\0\0\0k")));
    }
}
