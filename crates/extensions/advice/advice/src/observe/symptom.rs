//! The symptoms that a member can have.

use serde::{Deserialize, Serialize};

/// Something that has been wrong with a member for several of the last ten seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Symptom {
    /// The member; for an overload, the leader.
    pub member: u64,
    /// The kind of symptom.
    pub kind: SymptomKind,
    /// When it was established.
    pub since_ms: u64,
    /// The latest figures that show it.
    pub evidence: String,
}

/// The kinds of symptoms, the most pressing first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum SymptomKind {
    /// Its files or its state are damaged.
    Damaged,
    /// Its log syncs much more slowly than its peers'.
    SlowDisk,
    /// Every round trip to it is much longer than it was, and those between the others are not.
    SlowLink,
    /// There is no connection to it.
    Silent,
    /// Its disk is nearly full.
    DiskFull,
    /// It takes much more memory than its peers.
    Memory,
    /// It is seconds behind the others in applying.
    Lagging,
    /// The cluster accepts more writes than it can apply.
    Overload,
}

impl SymptomKind {
    /// All of them.
    pub const ALL: [Self; 8] = [
        Self::Damaged,
        Self::SlowDisk,
        Self::SlowLink,
        Self::Silent,
        Self::DiskFull,
        Self::Memory,
        Self::Lagging,
        Self::Overload,
    ];

    /// Its name in flags and reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Damaged => "damaged",
            Self::SlowDisk => "slow-disk",
            Self::SlowLink => "slow-link",
            Self::Silent => "silent",
            Self::DiskFull => "disk-full",
            Self::Memory => "memory",
            Self::Lagging => "lagging",
            Self::Overload => "overload",
        }
    }
}

/// Seconds in the unit that suits them.
pub(crate) fn duration_text(seconds: f64) -> String {
    match seconds {
        _ if !seconds.is_finite() => "-".to_owned(),
        _ if seconds > 0.0 && seconds < 1.0 => format!("{:.1} ms", seconds * 1e3),
        ..120.0 => format!("{seconds:.0} s"),
        ..7200.0 => format!("{:.0} min", seconds / 60.0),
        ..172_800.0 => format!("{:.0} h", seconds / 3600.0),
        _ => format!("{:.0} days", seconds / 86_400.0),
    }
}

/// Bytes as mebibytes.
pub(crate) fn size_text(bytes: f64) -> String {
    format!("{:.0} MiB", bytes / 1_048_576.0)
}
