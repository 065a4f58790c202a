//! The settings of the whole cluster, which the stores' flags only seed.

use std::{collections::BTreeMap, fmt::Write, ops::RangeInclusive};

use quorate_tikv_region::StoreId;
use serde::{Deserialize, Serialize};

use super::PlacementCatalog;

/// At a lower rate, moves of regions of the default size would miss their deadline.
const SNAPSHOT_RATE_MIN: u64 = 1 << 20;

/// A setting that counts for all stores. A new variant goes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SettingName {
    /// The number of voters per region, if there are enough stores.
    Replicas,
    /// The bytes above which a region is split.
    SplitSize,
    /// The milliseconds for which old versions are kept.
    GcLifeTime,
    /// The milliseconds for which a store is down before its replicas are replaced.
    StoreDownTime,
    /// The replicas per minute that the scheduler gives one store; 0 means no limit.
    MoveRate,
    /// The bytes of snapshots per second that one store sends; 0 means no limit.
    SnapshotRate,
    /// 1 if the scheduler splits between any raw keys of API V1; 0 if only at memcomparable keys.
    RawSplits,
}

impl SettingName {
    /// Every setting.
    pub const ALL: [Self; 7] = [
        Self::Replicas,
        Self::SplitSize,
        Self::GcLifeTime,
        Self::StoreDownTime,
        Self::MoveRate,
        Self::SnapshotRate,
        Self::RawSplits,
    ];

    /// Its name, which is that of the flag that seeds it. The last three have no flag.
    pub fn flag(self) -> &'static str {
        match self {
            Self::Replicas => "tikv-replicas",
            Self::SplitSize => "tikv-region-split-size",
            Self::GcLifeTime => "tikv-gc-life-time",
            Self::StoreDownTime => "tikv-store-down-time",
            Self::MoveRate => "tikv-move-rate",
            Self::SnapshotRate => "tikv-snapshot-rate",
            Self::RawSplits => "tikv-raw-splits",
        }
    }

    /// Refuses a value that is out of range, and names the limit.
    pub fn check(self, value: u64) -> Result<(), String> {
        if self.range().contains(&value) || (self, value) == (Self::SnapshotRate, 0) {
            return Ok(());
        }
        let (least, most) = self.range().into_inner();
        let (side, limit) = if value < least { ("least", least) } else { ("most", most) };
        Err(format!("{} is at {side} {}", self.flag(), self.text(limit)))
    }

    fn range(self) -> RangeInclusive<u64> {
        match self {
            Self::Replicas => 1..=7,
            Self::SplitSize => 1 << 10..=u64::MAX,
            Self::GcLifeTime => 1_000..=u64::MAX,
            Self::StoreDownTime => 5_000..=u64::MAX,
            Self::MoveRate => 0..=u32::MAX.into(),
            Self::SnapshotRate => SNAPSHOT_RATE_MIN..=u64::MAX,
            Self::RawSplits => 0..=1,
        }
    }

    /// A value as its flag takes it.
    pub fn text(self, value: u64) -> String {
        match self {
            Self::Replicas
            | Self::SplitSize
            | Self::MoveRate
            | Self::SnapshotRate
            | Self::RawSplits => value.to_string(),
            Self::GcLifeTime | Self::StoreDownTime => duration_text(value),
        }
    }
}

const UNITS: [(&str, u64); 4] = [("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// Milliseconds in the form of a flag, such as `1h30m`.
pub fn duration_text(mut millis: u64) -> String {
    let mut text = String::new();
    for (unit, size) in UNITS {
        if millis >= size {
            _ = write!(text, "{}{unit}", millis / size);
            millis %= size;
        }
    }
    if text.is_empty() { "0s".into() } else { text }
}

/// The inverse of [`duration_text`].
pub fn duration_millis(text: &str) -> Option<u64> {
    let mut millis = 0_u64;
    let mut rest = text;
    loop {
        let (count, more) = rest.split_at(rest.find(|it: char| !it.is_ascii_digit())?);
        let mut units = UNITS.iter().rev();
        let (more, size) = units.find_map(|(unit, size)| Some((more.strip_prefix(unit)?, size)))?;
        (millis, rest) = (millis.checked_add(size.checked_mul(count.parse().ok()?)?)?, more);
        if rest.is_empty() {
            return Some(millis);
        }
    }
}

/// An operator's mark on a store. A new variant goes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreMark {
    /// The store keeps its replicas, but hands over the regions that it leads.
    Evicted,
    /// The store is a tombstone that lists leave out. Its record stays, so it stays retired.
    Unlisted,
}

/// The stored settings. Every copy is committed, so the higher revision is the later one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicatedSettings {
    /// Rises with each change; 0 until they are seeded.
    pub revision: u64,
    /// The values.
    pub values: BTreeMap<SettingName, u64>,
    /// The marks on stores that are on record.
    pub marks: BTreeMap<StoreId, StoreMark>,
}

impl ReplicatedSettings {
    /// Sets or clears the marks of `stores`.
    pub(super) fn mark(
        &mut self,
        stores: &[StoreId],
        mark: Option<StoreMark>,
        catalog: &PlacementCatalog,
    ) {
        self.marks.retain(|store, _| !stores.contains(store));
        self.marks.extend(stores.iter().filter_map(|store| Some((*store, mark?))));
        self.marks.retain(|store, _| catalog.stores.contains_key(store));
        self.revision += 1;
    }

    /// A seed changes no setting that has a value.
    pub(super) fn change(&mut self, mut values: BTreeMap<SettingName, u64>, is_seed: bool) {
        values.retain(|name, new| self.values.get(name).is_none_or(|old| !is_seed && old != new));
        self.revision += u64::from(!values.is_empty());
        self.values.extend(values);
    }
}

/// A store's flag for one setting. The greatest seeds it: a member's before a joined store's, a
/// given one before a default, and then the value that keeps more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SettingSeed {
    /// Whether the store is on a member.
    pub is_of_member: bool,
    /// Whether the flag was given.
    pub is_given: bool,
    /// Its value.
    pub value: u64,
}
