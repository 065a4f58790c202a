//! The fate of each [setting](crate::Setting) in a backup and its restore.
//!
//! A setting that returns is in every backup, and its changes are in the feed, so an archive has it
//! as of each restore point. A standby keeps its own settings. One that is not declared here stays
//! behind, also if a later release has put it into a backup.

use super::timeline::RESTORED_SETTING;
use crate::{
    COMPACTION_SETTING, FEATURE_LEVEL_PROMISES, FEATURE_LEVEL_RECORDS, QUOTA_SETTING,
    TIMELINE_SETTING, UNFINISHED_RESTORE_SETTING,
};

/// The setting in which a cluster records its archive.
pub const ARCHIVE_SETTING: &str = "archive";
/// The copy of the settings and zone rules that the stores replicate in their placement region.
pub const STORES_SETTING: &str = "stores";
/// The record that an operator has chosen to run without `tikv-auth`.
pub const TIKV_AUTH_SETTING: &str = "tikv-auth";

/// A setting, and what a restore does with it.
pub(crate) struct SettingDeclaration {
    pub(crate) name: &'static str,
    pub(crate) on_restore: OnRestore,
}

/// What a restore does with a setting.
#[derive(Clone, Copy)]
pub(crate) enum OnRestore {
    /// It describes the old cluster or its repository, so no backup has it as a setting.
    Stays,
    /// It returns with the data. A cluster that begins below `level` goes by its flags instead,
    /// since its members may not know the setting, and no operator could reset it.
    Returns { level: u8 },
}

pub(crate) const SETTINGS: &[SettingDeclaration] = &[
    // These two override the members' flags, as they did in the cluster that was backed up.
    SettingDeclaration {
        name: QUOTA_SETTING,
        on_restore: OnRestore::Returns { level: FEATURE_LEVEL_PROMISES },
    },
    SettingDeclaration {
        name: COMPACTION_SETTING,
        on_restore: OnRestore::Returns { level: FEATURE_LEVEL_PROMISES },
    },
    // It seeds the new stores. A flag that a member is given prevails, as in any new cluster.
    SettingDeclaration {
        name: STORES_SETTING,
        on_restore: OnRestore::Returns { level: FEATURE_LEVEL_RECORDS },
    },
    // Without it, a restore would ask for that choice again.
    SettingDeclaration {
        name: TIKV_AUTH_SETTING,
        on_restore: OnRestore::Returns { level: FEATURE_LEVEL_PROMISES },
    },
    // It would make a drill or a clone tend production's history.
    SettingDeclaration { name: ARCHIVE_SETTING, on_restore: OnRestore::Stays },
    // A restore begins a timeline of its own, and these name the old members' directories.
    SettingDeclaration { name: TIMELINE_SETTING, on_restore: OnRestore::Stays },
    SettingDeclaration { name: RESTORED_SETTING, on_restore: OnRestore::Stays },
    // Each restore has its own steps.
    SettingDeclaration { name: UNFINISHED_RESTORE_SETTING, on_restore: OnRestore::Stays },
];

/// The settings that return, each with the lowest feature level at which it does.
pub(crate) fn returning() -> impl Iterator<Item = (&'static str, u8)> {
    SETTINGS.iter().filter_map(|it| match it.on_restore {
        OnRestore::Returns { level } => Some((it.name, level)),
        OnRestore::Stays => None,
    })
}

/// Whether the setting of this name returns with the data.
pub(crate) fn returns(name: &str) -> bool {
    returning().any(|(known, _)| known == name)
}
