//! The scheduler's view of a store: whether it is up, where it is, and how full.

use std::time::Duration;

use crate::StoreStage;

/// The labels that place a store, from the widest, each with the cost of two replicas sharing it.
pub(crate) const LOCATION_LABELS: [(&str, u64); 3] =
    [("zone", 1 << 24), ("rack", 1 << 12), ("host", 1)];
/// A store keeps this fraction of its room free.
const RESERVE_DIVISOR: u64 = 10;

/// Whether a store is reachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreCondition {
    /// Whether it is.
    pub is_up: bool,
    /// Since when it has been so, or not.
    pub since: Duration,
}

/// The fill level of a store's disk. The gap between the two limits keeps regions from moving back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskState {
    /// It has room.
    #[default]
    Ok,
    /// Less than twice its reserve is free. Only a repair or a drain gives it a replica.
    Low,
    /// Less than its reserve is free. It sheds replicas.
    Full,
}

impl DiskState {
    /// The reserve is a tenth of the store's used and free space, and at least one region.
    pub fn of(used_bytes: u64, free_bytes: Option<u64>, region_bytes: u64) -> Self {
        let Some(free_bytes) = free_bytes else { return Self::Ok };
        let reserve = (used_bytes.saturating_add(free_bytes) / RESERVE_DIVISOR).max(region_bytes);
        if free_bytes < reserve {
            Self::Full
        } else if free_bytes / 2 < reserve {
            Self::Low
        } else {
            Self::Ok
        }
    }

    /// Its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Low => "low",
            Self::Full => "full",
        }
    }
}

/// A store's zone, rack and host. Stores that lack a label count as sharing it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreLocation([String; 3]);

impl StoreLocation {
    /// The location in a store's labels.
    pub fn of(labels: &[(String, String)]) -> Self {
        let value = |name| labels.iter().find(|(key, _)| key == name).map(|(_, it)| it.clone());
        Self(LOCATION_LABELS.map(|(name, _)| value(name).unwrap_or_default()))
    }

    /// The label `zone`; empty if the store has none.
    pub fn zone(&self) -> &str {
        let [zone, ..] = &self.0;
        zone
    }

    /// The labels that name its zone at `depth` 0, its rack at 1, and its host at 2.
    pub(crate) fn domain(&self, depth: usize) -> &[String] {
        self.0.get(..=depth).unwrap_or(&self.0)
    }

    /// The cost of having a replica in both places: 0 in different zones.
    pub fn overlap(&self, other: &Self) -> u64 {
        let levels = self.0.iter().zip(&other.0).zip(LOCATION_LABELS);
        levels.take_while(|((own, other), _)| own == other).map(|(_, (_, cost))| cost).sum()
    }
}

/// A store of the cluster. One that has no profile is gone for good.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreProfile {
    /// Whether it is reachable.
    pub condition: StoreCondition,
    /// Whether it is leaving.
    pub stage: StoreStage,
    /// The fill level of its disk.
    pub disk: DiskState,
    /// Its location.
    pub location: StoreLocation,
    /// Whether an operator keeps leaders off it.
    pub is_evicted: bool,
}

impl StoreProfile {
    /// A serving store with room and without labels.
    pub fn new(condition: StoreCondition) -> Self {
        let disk = DiskState::Ok;
        let location = StoreLocation::default();
        Self { condition, stage: StoreStage::Serving, disk, location, is_evicted: false }
    }

    /// Whether it is up, not leaving and not evicted.
    pub fn takes_leaders(&self) -> bool {
        self.condition.is_up && self.stage == StoreStage::Serving && !self.is_evicted
    }
}
