//! This store's configuration for placement: its labels, its disk, and the store-down time.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_duties::DiskRoom;
use quorate_etcd_server::ServerConfig;
use quorate_tasks::{Moment, Runtime};
use quorate_tikv_pd::{DiskGauge, PdClock, PdConfig, SettingName};
use quorate_vfs::Vfs;

/// The process's clocks, for placement's agent.
#[derive(Debug)]
pub(super) struct AgentClock {
    runtime: Runtime,
    began: Moment,
}

impl AgentClock {
    pub(super) fn start(runtime: &Runtime) -> Arc<Self> {
        Arc::new(Self { runtime: runtime.clone(), began: runtime.now() })
    }
}

impl PdClock for AgentClock {
    fn elapsed(&self) -> Duration {
        self.runtime.elapsed(self.began)
    }

    fn unix_millis(&self) -> u64 {
        self.runtime.wall_ms()
    }
}

#[derive(Debug)]
struct StoreDisk {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    room: Arc<DiskRoom>,
}

impl DiskGauge for StoreDisk {
    fn free_bytes(&self) -> Option<u64> {
        // The reserve is not available to replicas.
        let is_full = self.room.level().is_full();
        let free_bytes = self.vfs.free_bytes(&self.dir)?;
        Some(if is_full { 0 } else { free_bytes.saturating_sub(self.room.reserve_bytes()) })
    }
}

/// Applies the flags for balancing to the agent of the store in `dir`.
pub(super) fn configure(pd: &mut PdConfig, config: &ServerConfig, vfs: &Arc<dyn Vfs>, dir: &Path) {
    let settings = crate::settings(config);
    let room = Arc::clone(&config.disk.regions);
    pd.store.labels.clone_from(&settings.labels);
    let is_given = |name: &SettingName| settings.given_flags.contains(&name.flag());
    pd.given_flags = SettingName::ALL.into_iter().filter(is_given).collect();
    pd.replace_delay = settings.store_down_time;
    pd.capacity_bytes = settings.capacity_bytes;
    pd.disk = Some(Arc::new(StoreDisk { vfs: Arc::clone(vfs), dir: dir.to_owned(), room }));
}
