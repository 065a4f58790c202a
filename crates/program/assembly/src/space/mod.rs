//! The reserve of the process's disks, in every mode. `quorate_duties::DiskRoom` decides.
//!
//! | File | Job |
//! |---|---|
//! | `gauge` | measuring the disks below a directory |
//! | `alarm` | a member's own alarm NOSPACE, in the Byzantine-safe mode and from earlier releases |
//! | `report` | the subsystem "disk" |

mod alarm;
mod gauge;
mod report;

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::Context;
use quorate_duties::{DiskLevel, DiskUser};
use quorate_etcd_server::ServerConfig;
use quorate_storage::WalConfig;
use quorate_tasks::Task;

use self::alarm::DiskAlarm;
pub use self::{
    alarm::{AlarmPort, Applied, alarm_request, is_alarm_raised},
    gauge::DiskMeter,
    report::register,
};
use crate::{Process, Volumes};

/// The measuring interval while a disk is far from its reserve.
const SLOW_INTERVAL: Duration = Duration::from_millis(200);
/// The interval otherwise. A follower notices its leader's writes only by measuring.
const FAST_INTERVAL: Duration = Duration::from_millis(10);
/// The interval in an idle member, whose disk another program may fill.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// A disk is far from its reserve with this many times the reserve to spare.
const FAR_RESERVES: u64 = 8;

/// The factor by which the files in `dir` are smaller than usual, for a small disk.
pub fn shrink_factor(volumes: &dyn Volumes, config: &ServerConfig, dir: &Path) -> u64 {
    let disk = volumes.measure(dir).filter(|_| config.disk.reserve_bytes != Some(0));
    disk.map_or(1, |disk| quorate_duties::shrink_factor(disk.total_bytes))
}

/// `config` with the key space's files sized for its disk.
pub(super) fn fit_keys(volumes: &dyn Volumes, config: &ServerConfig) -> ServerConfig {
    let factor = shrink_factor(volumes, config, &config.data_dir);
    let mut config = config.clone();
    if factor > 1 {
        config.wal_segment_bytes.get_or_insert(WalConfig::default().segment_bytes / factor);
        config.memtable_bytes =
            config.memtable_bytes.min(shrunk(ServerConfig::default().memtable_bytes, factor));
    }
    config
}

/// A size in memory, smaller by a [`shrink_factor`].
pub fn shrunk(bytes: usize, factor: u64) -> usize {
    bytes / usize::try_from(factor).unwrap_or(1)
}

/// Starts the task `disk` of a member whose log and state are in `dir`.
pub(super) fn watch(
    process: &Process,
    dir: &Path,
    user: DiskUser,
    member: Box<dyn AlarmPort>,
) -> anyhow::Result<Task> {
    let Process { config, metrics, ports, .. } = process;
    register(config, metrics);
    let meter = DiskMeter::new(&ports.volumes, config, user, dir);
    let room = Arc::clone(&config.disk.keys);
    let mut alarm = DiskAlarm::new(member, Arc::clone(&ports.volumes), &config.data_dir);
    let runtime = ports.runtime.clone();
    meter.measure();
    // Before the peers connect, so that a full member takes no backlog.
    alarm.tend(runtime.now(), &room);
    let watch = async move {
        loop {
            let is_far = room.spare_bytes() / FAR_RESERVES >= room.reserve_bytes();
            let interval = if is_far { SLOW_INTERVAL } else { FAST_INTERVAL };
            runtime.rest_at_most(interval, IDLE_INTERVAL).await;
            meter.measure();
            if room.level() != DiskLevel::Ok {
                runtime.note_work();
            }
            alarm.tend(runtime.now(), &room);
        }
    };
    ports.runtime.spawn("disk", watch).context("start a thread")
}
