//! The values of the flags for automatic compaction, which `ctl settings` takes too.

use std::time::Duration;

use quorate_etcd_kv::AutoCompaction;

use super::{
    human,
    values::{self, ValueError},
};

/// The unit of `--auto-compaction-retention`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionMode {
    /// Time.
    Periodic,
    /// Revisions.
    Revision,
}

impl CompactionMode {
    /// Reads a value of `--auto-compaction-mode`.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        match text {
            "periodic" => Ok(Self::Periodic),
            "revision" => Ok(Self::Revision),
            _ => Err("neither periodic nor revision".to_owned()),
        }
    }

    /// Reads a value of `--auto-compaction-retention` in this mode.
    pub fn with_retention(self, text: &str) -> Result<AutoCompaction, ValueError> {
        Ok(match self {
            Self::Revision => match values::number(text)? {
                count @ 0.. => AutoCompaction::Revision(count),
                _ => return Err("must not be negative".to_owned()),
            },
            Self::Periodic => match periodic(text)? {
                Duration::ZERO => AutoCompaction::Off,
                age => AutoCompaction::Periodic(age),
            },
        })
    }
}

/// A plain number counts hours. Beside etcd's units there are days and weeks.
fn periodic(text: &str) -> Result<Duration, ValueError> {
    match text.parse::<u32>() {
        _ if text.is_empty() => Ok(Duration::ZERO),
        Ok(hours) => Ok(Duration::from_secs(u64::from(hours) * 3600)),
        Err(_) => values::duration(text).or_else(|_| human::duration(text)),
    }
}
