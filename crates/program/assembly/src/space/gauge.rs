//! Measuring the disks below a directory.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_duties::{DiskLevel, DiskRoom, DiskUser};
use quorate_etcd_server::ServerConfig;

use crate::Volumes;

/// The folders of a member or a store that may be volumes of their own.
const VOLUMES: [&str; 3] = ["wal", "state", "engine"];

/// Updates the [`DiskRoom`] of one [`DiskUser`].
#[derive(Debug)]
pub struct DiskMeter {
    volumes: Arc<dyn Volumes>,
    user: DiskUser,
    flag: Option<u64>,
    dirs: Vec<PathBuf>,
    room: Arc<DiskRoom>,
}

impl DiskMeter {
    /// For the files of `user` in `dir`, which exists.
    pub fn new(
        volumes: &Arc<dyn Volumes>,
        config: &ServerConfig,
        user: DiskUser,
        dir: &Path,
    ) -> Self {
        let folders = VOLUMES.iter().map(|name| dir.join(name)).filter(|it| volumes.exists(it));
        let dirs = folders.chain([dir.to_owned()]).collect();
        let room = if user == DiskUser::Regions { &config.disk.regions } else { &config.disk.keys };
        Self {
            volumes: Arc::clone(volumes),
            user,
            flag: config.disk.reserve_bytes,
            dirs,
            room: Arc::clone(room),
        }
    }

    /// Measures the disk that is closest to its reserve.
    pub fn measure(&self) {
        let disks = self.dirs.iter().filter_map(|dir| {
            let disk = self.volumes.measure(dir)?;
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
