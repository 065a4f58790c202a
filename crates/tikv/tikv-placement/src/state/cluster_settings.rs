//! The settings of the whole cluster, which the stores' flags only seed.

use std::{collections::BTreeMap, fmt::Write, ops::RangeInclusive};

use serde::{Deserialize, Serialize};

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
}

impl SettingName {
    /// Every setting.
    pub const ALL: [Self; 4] =
        [Self::Replicas, Self::SplitSize, Self::GcLifeTime, Self::StoreDownTime];

    /// The flag that seeds it, without the dashes.
    pub fn flag(self) -> &'static str {
        match self {
            Self::Replicas => "tikv-replicas",
            Self::SplitSize => "tikv-region-split-size",
            Self::GcLifeTime => "tikv-gc-life-time",
            Self::StoreDownTime => "tikv-store-down-time",
        }
    }

    /// The values that its flag takes.
    pub fn range(self) -> RangeInclusive<u64> {
        match self {
            Self::Replicas => 1..=7,
            Self::SplitSize => 1 << 10..=u64::MAX,
            Self::GcLifeTime => 1_000..=u64::MAX,
            Self::StoreDownTime => 5_000..=u64::MAX,
        }
    }

    /// A value as its flag takes it.
    pub fn text(self, value: u64) -> String {
        match self {
            Self::Replicas | Self::SplitSize => value.to_string(),
            Self::GcLifeTime | Self::StoreDownTime => duration_text(value),
        }
    }
}

/// Milliseconds in the form of a flag, such as `1h30m`.
pub fn duration_text(mut millis: u64) -> String {
    let mut text = String::new();
    for (unit, size) in [("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)] {
        if millis >= size {
            _ = write!(text, "{}{unit}", millis / size);
            millis %= size;
        }
    }
    if text.is_empty() { "0s".into() } else { text }
}

/// The stored settings. Every copy is committed, so the higher revision is the later one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicatedSettings {
    /// Rises with each change; 0 until they are seeded.
    pub revision: u64,
    /// The values.
    pub values: BTreeMap<SettingName, u64>,
}

impl ReplicatedSettings {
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
