//! The two [settings](crate::Setting) that take the place of members' flags: the quota, and
//! automatic compaction.
//!
//! They decide only what a member proposes, never what a command does. Every [`Reader`] holds
//! them, so asking for them reads nothing.

use std::time::Duration;

use quorate_engine::View;

use super::settings;
use crate::{Error, Reader};

/// The setting of the quota: bytes, in decimal.
pub const QUOTA_SETTING: &str = "quota-backend-bytes";
/// The setting of automatic compaction, as [`AutoCompaction::to_setting`] writes it. The mode is
/// the retention's unit, so the two change together.
pub const COMPACTION_SETTING: &str = "auto-compaction";

/// An accountable member's quota is at most this many times its flag. A liar can change the setting,
/// and must not lift the bound on its own writes; and a member that has not applied the change yet
/// must still take its leader's snapshot.
const ACCOUNTABLE_QUOTA_FLAGS_MAX: u64 = 2;

/// The largest quota that the setting can give a member whose flag says `flag_bytes`.
pub fn quota_bytes_max(flag_bytes: u64, is_accountable: bool) -> u64 {
    if is_accountable { flag_bytes.saturating_mul(ACCOUNTABLE_QUOTA_FLAGS_MAX) } else { u64::MAX }
}

/// When old revisions are compacted automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Never, in the periodic mode.
    Off,
    /// Revisions older than this.
    Periodic(Duration),
    /// All but this many latest revisions; never with 0.
    Revision(i64),
}

impl AutoCompaction {
    /// Whether nothing is ever compacted.
    pub fn is_off(self) -> bool {
        matches!(self, Self::Off | Self::Revision(0))
    }

    /// The value of `--auto-compaction-mode`.
    pub fn mode(self) -> &'static str {
        if matches!(self, Self::Revision(_)) { "revision" } else { "periodic" }
    }

    /// The mode, a space, and the retention in nanoseconds or revisions.
    pub fn to_setting(self) -> String {
        let kept = match self {
            Self::Off => 0,
            Self::Periodic(age) => i64::try_from(age.as_nanos()).unwrap_or(i64::MAX),
            Self::Revision(count) => count,
        };
        format!("{} {kept}", self.mode())
    }
}

/// The cluster's value of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredSetting<T> {
    /// It has none, so each member's flag counts.
    Unset,
    /// It overrides the flags.
    Set(T),
    /// It has one that this release cannot read.
    Unreadable,
}

impl<T> StoredSetting<T> {
    fn parse(value: &[u8], parse: impl FnOnce(&str) -> Option<T>) -> Self {
        if value.is_empty() {
            return Self::Unset;
        }
        str::from_utf8(value).ok().and_then(parse).map_or(Self::Unreadable, Self::Set)
    }
}

impl StoredSetting<u64> {
    /// Reads a value of [`QUOTA_SETTING`].
    pub fn quota(value: &[u8]) -> Self {
        Self::parse(value, |text| text.parse().ok().filter(|bytes| *bytes > 0))
    }

    /// The quota of a member whose flag says `flag_bytes`.
    pub fn in_force(self, flag_bytes: u64, is_accountable: bool) -> u64 {
        match self {
            Self::Set(bytes) => bytes.min(quota_bytes_max(flag_bytes, is_accountable)),
            Self::Unset | Self::Unreadable => flag_bytes,
        }
    }
}

impl StoredSetting<AutoCompaction> {
    /// Reads a value of [`COMPACTION_SETTING`].
    pub fn compaction(value: &[u8]) -> Self {
        Self::parse(value, |text| {
            let (mode, kept) = text.split_once(' ')?;
            match (mode, kept.parse::<i64>().ok()?) {
                ("periodic", 0) => Some(AutoCompaction::Off),
                ("periodic", ns @ 1..) => {
                    Some(AutoCompaction::Periodic(Duration::from_nanos(ns.cast_unsigned())))
                }
                ("revision", count @ 0..) => Some(AutoCompaction::Revision(count)),
                _ => None,
            }
        })
    }
}

/// The cluster's values of both settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StorageSettings {
    /// In bytes.
    pub quota: StoredSetting<u64>,
    /// The mode with its retention.
    pub compaction: StoredSetting<AutoCompaction>,
}

impl StorageSettings {
    /// Those of a cluster in which the flags count.
    pub const UNSET: Self = Self { quota: StoredSetting::Unset, compaction: StoredSetting::Unset };

    pub(crate) fn load(view: &dyn View) -> Result<Self, Error> {
        Ok(Self {
            quota: StoredSetting::quota(&settings::read(view, QUOTA_SETTING)?.value),
            compaction: StoredSetting::compaction(&settings::read(view, COMPACTION_SETTING)?.value),
        })
    }
}

impl Reader {
    /// The cluster's quota and automatic compaction.
    pub fn storage_settings(&self) -> StorageSettings {
        self.layers.storage
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_back_and_others_are_unreadable() {
        let hour = AutoCompaction::Periodic(Duration::from_hours(1));
        for value in [AutoCompaction::Off, hour, AutoCompaction::Revision(0)] {
            let read = StoredSetting::compaction(value.to_setting().as_bytes());
            assert_eq!(read, StoredSetting::Set(value));
        }
        for value in [&b"0"[..], b"-1", b"8GiB", b"\xff", b"revision -1", b"daily 1", b"periodic"] {
            assert_eq!(StoredSetting::quota(value), StoredSetting::Unreadable);
            assert_eq!(StoredSetting::compaction(value), StoredSetting::Unreadable);
        }
    }
}
