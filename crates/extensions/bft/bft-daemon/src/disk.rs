//! A Byzantine-safe member's directory, and the reserve of its disk.

use std::sync::Arc;

use quorate_assembly::{
    Process,
    space::{self, AlarmPort, Applied, alarm_request, is_alarm_raised},
};
use quorate_duties::DiskUser;
use quorate_etcd_bft_server::{BftDirectory, BftHandle};
use quorate_etcd_proto::etcdserverpb::alarm_request::AlarmAction;

/// Opens the directory, with its files sized for its disk.
pub(crate) fn open_directory(process: &Process) -> anyhow::Result<BftDirectory> {
    let config = &process.config;
    let factor = space::shrink_factor(&*process.ports.volumes, config, &config.data_dir);
    let vfs = Arc::clone(&process.ports.data_vfs);
    BftDirectory::open_shrunk(vfs, &config.data_dir, factor, &config.engine.keys)
}

/// Keeps the reserve of the member's disk.
pub(crate) fn watch(process: &mut Process, handle: &BftHandle) -> anyhow::Result<()> {
    let dir = process.config.data_dir.join(BftDirectory::FOLDER);
    process.watch_disk(&dir, DiskUser::BftKeys, Box::new(Alarm(handle.clone())))
}

struct Alarm(BftHandle);

impl AlarmPort for Alarm {
    fn is_raised(&self) -> Option<bool> {
        is_alarm_raised(&self.0).filter(|_| !self.0.requires_signatures())
    }

    fn change(&self, action: AlarmAction) -> Applied {
        Box::pin(self.0.propose_alarm(alarm_request(&self.0, action)))
    }
}
