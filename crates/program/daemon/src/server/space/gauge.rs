//! Measuring the disks below a directory.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_duties::{DiskLevel, DiskRoom, DiskUser};
use quorate_etcd_server::ServerConfig;

/// The folders of a member or a store that may be volumes of their own.
const VOLUMES: [&str; 3] = ["wal", "state", "engine"];

#[derive(Clone, Copy, Debug)]
pub(super) struct DiskFigures {
    pub(super) total_bytes: u64,
    free_bytes: u64,
}

fn figures(path: &Path) -> Option<DiskFigures> {
    let disk = rustix::fs::statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    // Some in-memory and user-space file systems report no size.
    (disk.f_blocks > 0).then(|| DiskFigures {
        total_bytes: bytes(disk.f_blocks),
        free_bytes: bytes(disk.f_bavail),
    })
}

/// The disk that holds `dir`, or will once it is created.
pub(super) fn measure(dir: &Path) -> Option<DiskFigures> {
    figures(std::path::absolute(dir).ok()?.ancestors().find(|it| it.exists())?)
}

/// Updates the [`DiskRoom`] of one [`DiskUser`].
#[derive(Debug)]
pub(in crate::server) struct DiskMeter {
    user: DiskUser,
    flag: Option<u64>,
    dirs: Vec<PathBuf>,
    room: Arc<DiskRoom>,
}

impl DiskMeter {
    /// For the store in `dir`.
    pub(in crate::server) fn of_store(config: &ServerConfig, dir: &Path) -> Self {
        Self::new(config, DiskUser::Regions, dir)
    }

    /// For the files of `user` in `dir`, which exists.
    pub(super) fn new(config: &ServerConfig, user: DiskUser, dir: &Path) -> Self {
        let folders = VOLUMES.iter().map(|name| dir.join(name)).filter(|it| it.exists());
        let dirs = folders.chain([dir.to_owned()]).collect();
        let room = if user == DiskUser::Regions { &config.disk.regions } else { &config.disk.keys };
        Self { user, flag: config.disk.reserve_bytes, dirs, room: Arc::clone(room) }
    }

    /// Measures the disk that is closest to its reserve.
    pub(in crate::server) fn measure(&self) {
        let disks = self.dirs.iter().filter_map(|dir| {
            let disk = figures(dir)?;
            Some((dir, disk.free_bytes, self.user.reserve_bytes(disk.total_bytes, self.flag)))
        });
        let tightest =
            disks.min_by_key(|(_, free, reserve)| i128::from(*free) - i128::from(*reserve));
        let Some((dir, free_bytes, reserve_bytes)) = tightest else { return };
        let dir = dir.display();
        match self.room.observe(free_bytes, reserve_bytes) {
            Some(DiskLevel::Full | DiskLevel::Exhausted) => {
                tracing::warn!(%dir, free_bytes, reserve_bytes, "the disk is full: growth is refused");
            }
            Some(DiskLevel::Low) => {
                tracing::info!(%dir, free_bytes, reserve_bytes, "the disk is low: writes are still accepted");
            }
            Some(DiskLevel::Ok) | None => {}
        }
    }
}
