//! Classifies errors as damage of stored bytes, by their types and fields.

use std::path::PathBuf;

use quorate_engine::Error as EngineError;
use quorate_node::LogError;
use quorate_storage::snapshot::SnapshotError;
use quorate_vfs::{UNREADABLE_SECTOR, Vfs, is_readable};

/// The kind of damage that a member has met.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Damage {
    /// The stored bytes are wrong, and stay so.
    Corrupt,
    /// The disk cannot read a sector of this file. It may only be unavailable for a while.
    Unreadable(PathBuf),
}

impl Damage {
    /// The damage that `error` reports. A missing part of the directory is none: its disk may just
    /// not be mounted yet.
    pub fn of(error: &anyhow::Error) -> Option<Self> {
        let (location, what) = error.chain().find_map(|cause| {
            match (cause.downcast_ref(), cause.downcast_ref(), cause.downcast_ref()) {
                (Some(LogError::Corrupt { location, what, .. }), _, _)
                | (_, Some(EngineError::Corrupt { location, what, .. }), _)
                | (_, _, Some(SnapshotError::Corrupt { location, what, .. })) => {
                    Some((location, what))
                }
                _ => None,
            }
        })?;
        let is_unreadable = what == UNREADABLE_SECTOR;
        Some(if is_unreadable { Self::Unreadable(location.into()) } else { Self::Corrupt })
    }

    /// Whether the disk reads the file again. Its checksums then decide as usual.
    pub fn is_over(&self, vfs: &dyn Vfs) -> bool {
        matches!(self, Self::Unreadable(path) if is_readable(vfs, path))
    }
}

/// Whether an error reports [`Damage`].
pub fn is_damage(error: &anyhow::Error) -> bool {
    Damage::of(error).is_some()
}
