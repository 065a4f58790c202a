//! The quota and the automatic compaction that are in force: the cluster's, or else the flags'.

use std::time::Duration;

use quorate_duties::{ClusterSetting, SettingOrigin};
pub use quorate_etcd_common::COMPACTION_MODE_FLAG;
pub use quorate_etcd_common::COMPACTION_RETENTION_FLAG;
use quorate_etcd_kv::{
    AutoCompaction, COMPACTION_SETTING, QUOTA_SETTING, SettingChange, StorageSettings,
    StoredSetting::{self, Set, Unreadable, Unset},
};

use crate::config::{QUOTA_BYTES_DEFAULT, ServerConfig};

impl ServerConfig {
    /// The quota in force, in bytes. An unreadable setting never means that there is no limit.
    pub fn quota_in_force(&self, stored: StorageSettings) -> u64 {
        match (stored.quota, self.quota_flag_bytes()) {
            (Unreadable, u64::MAX) => QUOTA_BYTES_DEFAULT,
            (quota, flag_bytes) => quota.in_force(flag_bytes, self.is_accountable),
        }
    }

    /// The automatic compaction in force. An unreadable setting keeps all history, since the flag
    /// may keep less than the setting does.
    pub fn compaction_in_force(&self, stored: StorageSettings) -> AutoCompaction {
        match stored.compaction {
            Unset => self.auto_compaction,
            Set(compaction) => compaction,
            Unreadable => AutoCompaction::Off,
        }
    }

    /// The values in force beside the flags, in the flags' syntax.
    pub fn storage_settings(&self, stored: StorageSettings) -> [ClusterSetting; 3] {
        let quota = self.quota_in_force(stored);
        let quota_flag = (self.quota_backend_bytes != 0).then_some(self.quota_backend_bytes);
        let compaction = self.compaction_in_force(stored);
        let flag = (self.auto_compaction != AutoCompaction::Off).then_some(self.auto_compaction);
        let mode = |it: AutoCompaction| it.mode().to_owned();
        [
            row(QUOTA_SETTING, stored.quota, quota, quota_flag, quota_text),
            row(COMPACTION_MODE_FLAG, stored.compaction, compaction, flag, mode),
            row(COMPACTION_RETENTION_FLAG, stored.compaction, compaction, flag, retention_text),
        ]
    }

    /// Checks a client's change of a setting.
    ///
    /// # Errors
    /// The reason why this member would not obey it.
    pub fn check_setting(&self, change: &SettingChange) -> Result<(), String> {
        let SettingChange { name, value, .. } = change;
        let unreadable =
            || format!("the setting {name} has no such value: use `quorate ctl settings`");
        match &**name {
            QUOTA_SETTING => match StoredSetting::quota(value) {
                Unreadable => Err(unreadable()),
                Set(bytes) if bytes > self.quota_bytes_max() => Err(format!(
                    "with --consensus accountable the quota is at most {}, twice \
                     --quota-backend-bytes, since a lying member can change it too: for more, \
                     restart the members one at a time with a larger flag",
                    quota_text(self.quota_bytes_max())
                )),
                Set(_) | Unset => Ok(()),
            },
            COMPACTION_SETTING if StoredSetting::compaction(value) == Unreadable => {
                Err(unreadable())
            }
            _ => Ok(()),
        }
    }

    fn quota_bytes_max(&self) -> u64 {
        quorate_etcd_kv::quota_bytes_max(self.quota_flag_bytes(), self.is_accountable)
    }
}

fn row<T: Copy>(
    name: &str,
    stored: StoredSetting<T>,
    value: T,
    flag: Option<T>,
    text: impl Fn(T) -> String,
) -> ClusterSetting {
    let origin = match (stored, flag) {
        (Set(_), _) => SettingOrigin::Cluster,
        (Unreadable, _) => SettingOrigin::Fallback,
        (Unset, Some(_)) => SettingOrigin::Flag,
        (Unset, None) => SettingOrigin::Default,
    };
    ClusterSetting { name: name.to_owned(), value: text(value), flag: flag.map(text), origin }
}

/// A quota as a value of its flag, exactly.
pub fn quota_text(bytes: u64) -> String {
    const UNITS: &[(u64, &str)] = &[
        (1 << 40, "TiB"),
        (1_000_000_000_000, "TB"),
        (1 << 30, "GiB"),
        (1_000_000_000, "GB"),
        (1 << 20, "MiB"),
        (1_000_000, "MB"),
        (1 << 10, "KiB"),
        (1_000, "kB"),
    ];
    if bytes == u64::MAX { "-1".to_owned() } else { in_largest_unit(bytes, UNITS, "") }
}

fn retention_text(compaction: AutoCompaction) -> String {
    const UNITS: &[(u64, &str)] =
        &[(3_600_000_000_000, "h"), (60_000_000_000, "m"), (1_000_000_000, "s"), (1_000_000, "ms")];
    let ns = |age: Duration| age.as_nanos().try_into().unwrap_or(u64::MAX);
    match compaction {
        AutoCompaction::Off => "0".to_owned(),
        AutoCompaction::Periodic(age) => in_largest_unit(ns(age), UNITS, "ns"),
        AutoCompaction::Revision(count) => count.to_string(),
    }
}

fn in_largest_unit(amount: u64, units: &[(u64, &str)], least: &str) -> String {
    let fitting = units.iter().copied().find(|(size, _)| amount.is_multiple_of(*size));
    let (size, unit) = fitting.unwrap_or((1, least));
    format!("{}{unit}", amount / size)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(bytes: u64) -> SettingChange {
        SettingChange { name: QUOTA_SETTING.into(), version: 0, value: bytes.to_string().into() }
    }

    #[test]
    fn unreadable_settings_keep_a_quota_and_all_history() {
        let auto_compaction = AutoCompaction::Revision(1);
        let config =
            ServerConfig { quota_backend_bytes: u64::MAX, auto_compaction, ..<_>::default() };
        let stored = StorageSettings { quota: Unreadable, compaction: Unreadable };
        let rows = config.storage_settings(stored).map(|it| (it.value, it.origin));
        assert_eq!(rows, ["2GiB", "periodic", "0"].map(|it| (it.into(), SettingOrigin::Fallback)));
        config.check_setting(&quota(0)).unwrap_err();
    }

    #[test]
    fn accountable_quota_is_at_most_twice_the_flag() {
        let config =
            ServerConfig { quota_backend_bytes: 1_000, is_accountable: true, ..<_>::default() };
        config.check_setting(&quota(2_000)).unwrap();
        assert!(config.check_setting(&quota(2_001)).unwrap_err().contains("at most 2kB"));
        let of_liar = StorageSettings { quota: Set(u64::MAX), ..StorageSettings::UNSET };
        assert_eq!(config.quota_in_force(of_liar), 2_000);
    }

    #[test]
    fn values_are_exact_in_their_largest_unit() {
        let sizes = [8 << 30, 3 << 29, 8_000_000_000, 1_001, u64::MAX].map(quota_text);
        assert_eq!(sizes, ["8GiB", "1536MiB", "8GB", "1001", "-1"]);
        let age = |ms| retention_text(AutoCompaction::Periodic(Duration::from_millis(ms)));
        assert_eq!([7_200_000, 5_400_000, 1_500].map(age), ["2h", "90m", "1500ms"]);
    }
}
