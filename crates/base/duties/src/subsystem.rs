//! The interface that every subsystem implements whole.

use serde::{Deserialize, Serialize};

use crate::{HealthReport, UnsafeStep};

/// A part of a server process that keeps data, or works in the background.
///
/// Any thread may call these methods, also one that serves clients. They answer from memory, and
/// wait for neither a disk nor a peer.
pub trait Subsystem: Send + Sync {
    /// The name under which reports list it: "regions".
    fn name(&self) -> &'static str;

    /// Health: adds the examined subjects and the current findings.
    fn examine(&self, report: &mut HealthReport);

    /// Safety: whether the member with this id may be removed or replaced together with its
    /// directory. A subsystem with replicated data answers through [`check_step`].
    ///
    /// [`check_step`]: crate::check_step
    fn check_member_loss(&self, member: u64) -> Result<(), UnsafeStep>;

    /// Space: the size of its files, and how to reduce it. `None`: it writes no files.
    fn space(&self) -> Option<SpaceUse>;

    /// Damage: the files that it owns.
    fn files(&self) -> &'static [OwnedFile];

    /// Backup: the part of a whole backup that saves its data. `None`: it has nothing to save.
    fn backup(&self) -> Option<BackupPart>;

    /// Settings: the cluster-wide ones, for which a flag only gives the initial value.
    fn settings(&self) -> Vec<ClusterSetting>;
}

/// A subsystem's share of the disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceUse {
    /// The bytes of its files.
    pub used_bytes: u64,
    /// One sentence on how an operator frees space.
    pub remedy: String,
}

/// A file or folder that a subsystem owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnedFile {
    /// The path below the member's directory. It covers every path that begins with it.
    pub path: &'static str,
    /// The automatic repair if the file is damaged, or else the operator's remedy.
    pub when_damaged: &'static str,
}

/// A part of a whole backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BackupPart {
    /// etcd's key space, with its leases, users and roles.
    Keys,
    /// The regions of TiKV's API.
    Regions,
}

/// A replicated setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSetting {
    /// The name of the flag that it overrides, without the dashes.
    pub name: String,
    /// The value in force.
    pub value: String,
    /// The value of this process's flag, in the same form. `None`: the flag is not given.
    pub flag: Option<String>,
    /// The source of the value.
    #[serde(default)]
    pub origin: SettingOrigin,
}

/// The source of a setting's value in force.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SettingOrigin {
    /// The cluster stores it.
    #[default]
    Cluster,
    /// This process's flag.
    Flag,
    /// The default of that flag.
    Default,
    /// The flags of all members, on which Byzantine-safe members agree.
    Members,
    /// A safe value in place of a stored one that this process cannot read.
    Fallback,
}
