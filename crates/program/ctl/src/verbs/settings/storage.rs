//! The quota and automatic compaction, which the key space stores.

use anyhow::anyhow;
use quorate_cli_common::{
    CliError,
    flags::{sizes, storage::CompactionMode, values::ValueError},
    output,
};
use quorate_duties::{ClusterSetting, ProcessHealth, SettingOrigin};
use quorate_etcd_common::{COMPACTION_MODE_FLAG, COMPACTION_RETENTION_FLAG, QUOTA_BYTES_DEFAULT};
use quorate_etcd_kv::{
    AutoCompaction, COMPACTION_SETTING, QUOTA_SETTING, Setting, SettingRequest, StoredSetting,
};
use quorate_etcd_proto::etcdserverpb::StatusRequest;

use super::{SettingRow, safety};
use crate::{
    args::bad_arguments,
    client::{channel::Channel, session::CallError},
};

/// A flag that a setting of the key space overrides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageFlag {
    /// `--quota-backend-bytes`
    Quota,
    /// `--auto-compaction-mode`
    Mode,
    /// `--auto-compaction-retention`
    Retention,
}

impl StorageFlag {
    /// All flags, in the order in which they are shown.
    pub const ALL: [Self; 3] = [Self::Quota, Self::Mode, Self::Retention];

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|flag| flag.name() == name)
    }

    /// The flag's name, without its dashes.
    pub fn name(self) -> &'static str {
        match self {
            Self::Quota => QUOTA_SETTING,
            Self::Mode => COMPACTION_MODE_FLAG,
            Self::Retention => COMPACTION_RETENTION_FLAG,
        }
    }

    /// The name of the setting that holds it.
    pub fn setting(self) -> &'static str {
        if self == Self::Quota { QUOTA_SETTING } else { COMPACTION_SETTING }
    }

    /// Its value in force. A Byzantine-safe member reports the agreed quota after its own.
    fn find(self, report: &ProcessHealth) -> Option<&ClusterSetting> {
        report.settings.iter().rfind(|it| it.name == self.name())
    }

    /// The member's own value.
    pub fn own(self, report: &ProcessHealth) -> Option<&ClusterSetting> {
        report.settings.iter().find(|it| it.name == self.name())
    }

    /// The setting that the member has stored, as far as its report tells.
    pub fn stored(self, report: &ProcessHealth) -> Setting {
        let text = |flag: Self| flag.own(report).map_or("", |it| it.value.as_str());
        let value = match self.own(report).map(|it| it.origin) {
            Some(SettingOrigin::Flag | SettingOrigin::Default) => Some(String::new()),
            Some(SettingOrigin::Cluster) if self == Self::Quota => {
                quota_bytes(text(self)).ok().map(|bytes| bytes.to_string())
            }
            Some(SettingOrigin::Cluster) => CompactionMode::parse(text(Self::Mode))
                .and_then(|mode| mode.with_retention(text(Self::Retention)))
                .ok()
                .map(AutoCompaction::to_setting),
            Some(SettingOrigin::Members | SettingOrigin::Fallback) | None => None,
        };
        Setting { version: 0, value: value.unwrap_or_else(|| "unreadable".to_owned()).into() }
    }

    /// The value of the member's flag, or its default.
    fn given(self, report: &ProcessHealth) -> &str {
        let default = if self == Self::Mode { "periodic" } else { "0" };
        self.find(report).and_then(|it| it.flag.as_deref()).unwrap_or(default)
    }

    fn invalid(self, text: &str) -> impl Fn(ValueError) -> CliError {
        move |why| bad_arguments(format!("{text:?} for {}: {why}", self.name()))
    }
}

/// The values in force at the member that made the report.
pub(super) fn rows(report: &ProcessHealth) -> Vec<SettingRow> {
    let mode = StorageFlag::Mode.find(report).and_then(|it| CompactionMode::parse(&it.value).ok());
    let number = |flag, text: &str| match flag {
        StorageFlag::Quota => quota_bytes(text).ok(),
        StorageFlag::Mode => None,
        StorageFlag::Retention => match mode?.with_retention(text).ok()? {
            AutoCompaction::Off => Some(0),
            AutoCompaction::Periodic(age) => age.as_millis().try_into().ok(),
            AutoCompaction::Revision(count) => count.try_into().ok(),
        },
    };
    let row = |of: StorageFlag| {
        let ClusterSetting { name, value, flag, origin } = of.find(report)?.clone();
        Some(SettingRow { name, value: number(of, &value), text: value, from: origin, flag })
    };
    StorageFlag::ALL.into_iter().filter_map(row).collect()
}

/// Whether the report is that of a Byzantine-safe member.
pub fn is_of_bft(report: &ProcessHealth) -> bool {
    StorageFlag::Quota.find(report).is_some_and(|it| it.origin == SettingOrigin::Members)
}

/// Whether a Byzantine-safe member has its settings from the replicated state.
pub fn are_replicated(report: &ProcessHealth) -> bool {
    let is_agreed = |it: &ClusterSetting| it.origin == SettingOrigin::Members;
    report.settings.iter().any(|it| it.name == "feature-level" && is_agreed(it))
}

/// The quota that the member applies, in bytes.
pub fn quota_in_force(report: &ProcessHealth) -> Option<u64> {
    quota_bytes(&StorageFlag::Quota.find(report)?.value).ok()
}

/// Why a report lacks these settings.
pub fn why_none(report: &ProcessHealth) -> &'static str {
    if report.is_codes_only {
        "this member is catching up: try again, or ask another one"
    } else {
        "this is a witness, a joined store or an older release: ask a member of this release"
    }
}

/// The error for a report without these settings.
pub(super) fn none_reported(report: &ProcessHealth) -> CliError {
    anyhow!("no quota and no retention were reported; {}", why_none(report)).into()
}

/// Stores `text` as the flag's value in the cluster; `None` removes the cluster's value.
pub(super) async fn change(
    channel: &Channel,
    report: &ProcessHealth,
    flag: StorageFlag,
    text: Option<&str>,
    is_forced: bool,
) -> Result<(), CliError> {
    let request = |replace| SettingRequest { name: flag.setting().to_owned(), replace };
    let stored = channel.unary(&request(None)).await?;
    flag.find(report).ok_or_else(|| none_reported(report))?;
    let value = if flag == StorageFlag::Quota {
        let bytes = wanted_quota(text, report)?;
        check_size(data_bytes(channel).await?, bytes, is_forced)?;
        text.map(|_| bytes.to_string())
    } else {
        wanted_compaction(flag, text, &stored, report, is_forced)?
    };
    let wanted = Setting { version: stored.version, value: value.unwrap_or_default().into() };
    // No second attempt: after another change of the mode, the same number may mean far less.
    if channel.unary(&request(Some(wanted.clone()))).await?.value == wanted.value {
        return Ok(());
    }
    Err(anyhow!("another change came first: see `quorate ctl settings`, and try again").into())
}

/// The quota that `text` names, or else the member's flag.
pub fn wanted_quota(text: Option<&str>, report: &ProcessHealth) -> Result<u64, CliError> {
    let wanted = text.unwrap_or_else(|| StorageFlag::Quota.given(report));
    quota_bytes(wanted).map_err(StorageFlag::Quota.invalid(wanted))
}

/// The value that replaces `stored` when `flag` changes to `text`; `None` for a reset.
pub fn wanted_compaction(
    flag: StorageFlag,
    text: Option<&str>,
    stored: &Setting,
    report: &ProcessHealth,
    is_forced: bool,
) -> Result<Option<String>, CliError> {
    let Some(text) = text else { return check_reset(stored, report, is_forced).map(|()| None) };
    let before = match StoredSetting::compaction(&stored.value) {
        StoredSetting::Set(before) => before,
        StoredSetting::Unreadable => AutoCompaction::Off,
        StoredSetting::Unset => CompactionMode::parse(StorageFlag::Mode.given(report))
            .and_then(|mode| mode.with_retention(StorageFlag::Retention.given(report)))
            .map_err(|why| anyhow!("the member's flags can't be read: {why}"))?,
    };
    let after = compaction(flag, text, stored, before)?;
    check_unit(after, stored, is_forced)?;
    safety::confirm(safety::of_retention(before, after), is_forced)?;
    Ok(Some(after.to_setting()))
}

/// A number that the other members' flags count in hours must not become revisions unnoticed.
fn check_unit(after: AutoCompaction, stored: &Setting, is_forced: bool) -> Result<(), CliError> {
    match after {
        AutoCompaction::Revision(count @ 1..) if stored.value.is_empty() && !is_forced => {
            Err(anyhow!(
                "this member's flag has the mode revision, so the whole cluster would keep only \
                 {count} revisions, whatever the other members' mode is: confirm with --force"
            )
            .into())
        }
        AutoCompaction::Revision(_) | AutoCompaction::Periodic(_) | AutoCompaction::Off => Ok(()),
    }
}

/// Any member may lead, and then compacts by its own flags, which this member does not know.
fn check_reset(stored: &Setting, report: &ProcessHealth, is_forced: bool) -> Result<(), CliError> {
    if is_forced || stored.value.is_empty() {
        return Ok(());
    }
    Err(anyhow!(
        "this resets both the mode and the retention, and the leader's flags can then delete \
         history at once; this member's are {} and {}: check every member's, and confirm with \
         --force",
        StorageFlag::Mode.given(report),
        StorageFlag::Retention.given(report)
    )
    .into())
}

/// Reads a value of `--quota-backend-bytes`.
fn quota_bytes(text: &str) -> Result<u64, ValueError> {
    Ok(match sizes::bytes::<i64>(text)? {
        0 => QUOTA_BYTES_DEFAULT,
        bytes => bytes.try_into().unwrap_or(u64::MAX),
    })
}

/// The size of the member's data, as the quota counts it.
pub async fn data_bytes(channel: &Channel) -> Result<u64, CallError> {
    Ok(channel.unary(&StatusRequest::default()).await?.db_size.cast_unsigned())
}

/// Refuses a quota that stops all puts, or only warns of it if `is_forced`.
pub fn check_size(size_bytes: u64, quota_bytes: u64, is_forced: bool) -> Result<(), CliError> {
    if size_bytes < quota_bytes {
        return Ok(());
    }
    let what = format!(
        "the data takes {size_bytes} bytes, so a quota of {quota_bytes} bytes stops all puts"
    );
    if !is_forced {
        return Err(anyhow!("{what}: give a larger one, or confirm with --force").into());
    }
    output::complain(format_args!("Warning: {what}"));
    Ok(())
}

/// The automatic compaction after `flag` has changed to `text`.
fn compaction(
    flag: StorageFlag,
    text: &str,
    stored: &Setting,
    before: AutoCompaction,
) -> Result<AutoCompaction, CliError> {
    if flag == StorageFlag::Retention {
        let mode = before.mode();
        let after = CompactionMode::parse(mode).and_then(|it| it.with_retention(text));
        return after
            .map_err(|why| format!("{why}; the mode is {mode}"))
            .map_err(flag.invalid(text));
    }
    let after = CompactionMode::parse(text).and_then(|mode| mode.with_retention("0"));
    let after = after.map_err(flag.invalid(text))?;
    // One member's flag must not become the cluster's retention: the leader's may keep more.
    if after.mode() == before.mode() && !stored.value.is_empty() {
        Ok(before)
    } else if before.is_off() {
        Ok(after)
    } else {
        // A retention of 1 hour must not become one of 1 revision.
        Err(anyhow!(
            "the mode is the retention's unit: set {COMPACTION_RETENTION_FLAG} to 0, then the \
             mode, then the new retention"
        )
        .into())
    }
}
