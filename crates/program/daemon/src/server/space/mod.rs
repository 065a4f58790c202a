//! The reserve of the process's disks, in every mode. `quorate_duties::DiskRoom` decides.
//!
//! | File | Job |
//! |---|---|
//! | `gauge` | measuring the disks below a directory |
//! | `alarm` | etcd's alarm NOSPACE, which makes the other members refuse growth too |
//! | `report` | the subsystem "disk" |

mod alarm;
mod gauge;
mod report;

use std::{
    path::Path,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use anyhow::Context;
use quorate_duties::DiskUser;
use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_bft_server::{BftDirectory, BftHandle};
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_storage::WalConfig;
use quorate_tikv_store::StoreConfig;

use self::alarm::{AlarmPort, DiskAlarm};
pub(super) use self::{gauge::DiskMeter, report::register};

/// The measuring interval while a disk is far from its reserve.
const SLOW_INTERVAL: Duration = Duration::from_millis(200);
/// The interval otherwise. A follower notices its leader's writes only by measuring.
const FAST_INTERVAL: Duration = Duration::from_millis(10);
/// A disk is far from its reserve with this many times the reserve to spare.
const FAR_RESERVES: u64 = 8;

/// The factor by which the files in `dir` are smaller than usual, for a small disk.
pub(super) fn shrink_factor(config: &ServerConfig, dir: &Path) -> u64 {
    let disk = gauge::measure(dir).filter(|_| config.disk.reserve_bytes != Some(0));
    disk.map_or(1, |disk| quorate_duties::shrink_factor(disk.total_bytes))
}

/// `config` with the key space's files sized for its disk.
pub(super) fn fit_keys(config: &ServerConfig) -> ServerConfig {
    let (factor, mut config) = (shrink_factor(config, &config.data_dir), config.clone());
    if factor > 1 {
        config.wal_segment_bytes.get_or_insert(WalConfig::default().segment_bytes / factor);
        config.memtable_bytes =
            config.memtable_bytes.min(shrunk(ServerConfig::default().memtable_bytes, factor));
    }
    config
}

/// A store's usual settings, with its files sized for the disk of `dir`.
pub(super) fn fit_store(config: &ServerConfig, dir: &Path) -> StoreConfig {
    let (factor, mut store) = (shrink_factor(config, dir), StoreConfig::default());
    store.wal.segment_bytes /= factor;
    store.log_bytes_max /= factor;
    store.engine = store.engine.with(&config.engine.regions);
    store.engine.file_bytes /= factor;
    store.engine.memtable_bytes = shrunk(store.engine.memtable_bytes, factor);
    store
}

fn shrunk(bytes: usize, factor: u64) -> usize {
    bytes / usize::try_from(factor).unwrap_or(1)
}

/// The thread `disk` of a member. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct DiskWatch {
    _running: mpsc::Sender<()>,
}

impl DiskWatch {
    /// Watches the disk of a member that runs Raft.
    pub(super) fn of_member(
        config: &ServerConfig,
        metrics: &Arc<Metrics>,
        handle: &Handle,
    ) -> anyhow::Result<Self> {
        let user =
            if config.tikv.is_enabled { DiskUser::KeysBesideRegions } else { DiskUser::Keys };
        Self::start(config, &config.data_dir, user, metrics, handle.clone())
    }

    /// Watches the disk of a Byzantine-safe member.
    pub(super) fn of_bft_member(
        config: &ServerConfig,
        metrics: &Arc<Metrics>,
        handle: &BftHandle,
    ) -> anyhow::Result<Self> {
        let dir = config.data_dir.join(BftDirectory::FOLDER);
        Self::start(config, &dir, DiskUser::BftKeys, metrics, handle.clone())
    }

    /// `dir` has the log and the state.
    fn start(
        config: &ServerConfig,
        dir: &Path,
        user: DiskUser,
        metrics: &Arc<Metrics>,
        member: impl AlarmPort,
    ) -> anyhow::Result<Self> {
        register(config, metrics);
        let meter = DiskMeter::new(config, user, dir);
        let room = Arc::clone(&config.disk.keys);
        let mut alarm = DiskAlarm::new(member, &config.data_dir);
        let (running, ended) = mpsc::channel();
        meter.measure();
        let watch = move || {
            loop {
                let is_far = room.spare_bytes() / FAR_RESERVES >= room.reserve_bytes();
                let interval = if is_far { SLOW_INTERVAL } else { FAST_INTERVAL };
                if ended.recv_timeout(interval) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
                meter.measure();
                alarm.tend(&room);
            }
        };
        thread::Builder::new().name("disk".into()).spawn(watch).context("start a thread")?;
        Ok(Self { _running: running })
    }
}
