//! The two ways in which a restored cluster may fall short of the one that was backed up: it lacks
//! the regions, or its quota is below its data.

use anyhow::{Result, bail};
use quorate_cli_common::configured_member::ConfiguredMember;
use quorate_etcd_common::QUOTA_BYTES_DEFAULT;
use quorate_etcd_kv::StoredSetting;

/// What a configuration file says of the restored member. The default is for a restore without one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RestoreTarget {
    has_store: bool,
    quota_flag_bytes: Option<u64>,
}

impl RestoreTarget {
    pub(super) fn of(file: &ConfiguredMember) -> Self {
        Self { has_store: file.has_store, quota_flag_bytes: file.quota_flag_bytes }
    }

    /// Judges a restore that brings no regions, and returns its warning. `had_regions` is the
    /// backup's record of its cluster, and `skips` is `--skip-regions`.
    pub(super) fn without_regions(
        self,
        had_regions: Option<bool>,
        skips: bool,
    ) -> Result<Option<&'static str>> {
        let expects_regions = self.has_store && !skips;
        Ok(match had_regions {
            Some(true) if expects_regions => bail!(
                "the backup holds only etcd's keys, and its cluster had regions, so all keys of \
                 TiKV's API would be lost. Restore from a backup that has the regions, which \
                 `quorate backup list` shows, or add --skip-regions to begin with empty ones"
            ),
            Some(true) => Some(
                "the backup's cluster had regions, and this restore has none: the new cluster \
                 lacks all keys of TiKV's API",
            ),
            None if expects_regions => Some(
                "the backup holds only etcd's keys, and does not say whether its cluster had \
                 regions: the new cluster has no keys of TiKV's API",
            ),
            Some(false) | None => None,
        })
    }

    /// The warning for `data_bytes` beyond the quota, if `stored` is the new cluster's setting.
    pub(super) fn beyond_quota(
        self,
        data_bytes: u64,
        stored: StoredSetting<u64>,
        is_accountable: bool,
    ) -> Option<String> {
        let flag_bytes = self.quota_flag_bytes.unwrap_or(QUOTA_BYTES_DEFAULT);
        let quota_bytes = stored.in_force(flag_bytes, is_accountable);
        let (origin, remedy) = if stored == StoredSetting::Set(quota_bytes) {
            ("the backup's setting", "`quorate ctl settings set quota-backend-bytes SIZE`")
        } else if self.quota_flag_bytes.is_some() {
            ("the configuration", "the members' --quota-backend-bytes")
        } else {
            ("the default", "the members' --quota-backend-bytes, unless they have a larger one")
        };
        (data_bytes > quota_bytes).then(|| {
            format!(
                "the data and its history take {data_bytes} bytes, and {origin} gives a quota of \
                 {quota_bytes}. The cluster refuses puts while it holds more: raise the quota with \
                 {remedy}"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_of_regions_stops_only_a_target_with_a_store_that_does_not_skip_them() {
        let verdicts = |has_store, skips| {
            let target = RestoreTarget { has_store, quota_flag_bytes: None };
            [Some(true), None, Some(false)].map(|had| match target.without_regions(had, skips) {
                Ok(None) => "silent",
                Ok(Some(_)) => "warns",
                Err(_) => "stops",
            })
        };
        assert_eq!(verdicts(true, false), ["stops", "warns", "silent"]);
        assert_eq!(verdicts(true, true), ["warns", "silent", "silent"]);
        assert_eq!(verdicts(false, false), ["warns", "silent", "silent"]);
    }

    #[test]
    fn data_is_compared_with_the_quota_that_will_be_in_force() {
        let target = RestoreTarget { has_store: false, quota_flag_bytes: Some(100) };
        let warning = |bytes, stored, is_accountable| {
            target.beyond_quota(bytes, stored, is_accountable).unwrap_or_default()
        };
        assert_eq!(warning(100, StoredSetting::Unset, false), "");
        assert!(
            warning(101, StoredSetting::Unset, false)
                .contains("configuration gives a quota of 100")
        );
        assert_eq!(warning(300, StoredSetting::Set(300), false), "");
        assert!(warning(60, StoredSetting::Set(50), false).contains("setting gives a quota of 50"));
        assert!(warning(300, StoredSetting::Set(300), true).contains("a quota of 200"));
    }
}
