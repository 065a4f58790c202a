//! The number of this member's start, which its data directory keeps: `docs/formats/timelines.md`.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use quorate_assembly::Process;
use quorate_etcd_archive::lineage::MemberStart;
use quorate_tasks::Runtime;
use quorate_vfs::{RealVfs, Vfs};

use super::Cluster;

const FILE: &str = "starts";
const DRAFT: &str = "starts.new";

/// Counts this process's start when it is first asked for, and another for each full backup.
#[derive(Debug)]
pub(crate) struct StartCounter {
    runtime: Runtime,
    data_dir: PathBuf,
    /// Held while a start is counted.
    counting: tokio::sync::Mutex<()>,
    latest: Mutex<Option<MemberStart>>,
}

impl StartCounter {
    pub(crate) fn new(process: &Process) -> Self {
        Self {
            runtime: process.ports.runtime.clone(),
            data_dir: process.config.data_dir.clone(),
            counting: tokio::sync::Mutex::default(),
            latest: Mutex::default(),
        }
    }

    /// The newest start whose number is durable.
    pub(crate) fn latest(&self) -> Option<MemberStart> {
        self.latest.lock().clone()
    }

    /// Counts the first start of this process, unless that is done.
    pub(super) async fn begin(&self, cluster: &Cluster) {
        if self.latest().is_none() {
            self.renew(cluster).await;
        }
    }

    /// Counts another start. If that fails, as on a full disk, the last one stands.
    pub(crate) async fn renew(&self, cluster: &Cluster) {
        if self.runtime.is_simulated() || !cluster.serves() {
            return;
        }
        let _counting = self.counting.lock().await;
        match self.count(cluster).await {
            Ok(start) => *self.latest.lock() = Some(start),
            Err(error) => tracing::debug!(error = format!("{error:#}"), "count the start"),
        }
    }

    async fn count(&self, cluster: &Cluster) -> Result<MemberStart> {
        // A copy that reaches no quorum is no second cluster.
        cluster.catch_up().await?;
        let dir = self.data_dir.clone();
        let now_ms = self.runtime.wall_ms();
        let job = self.runtime.spawn_blocking("start", move || next_serial(&dir, now_ms));
        let serial = job.context("start a thread")?.await.context("a panic")??;
        let (member, overlap) = cluster.member_and_overlap()?;
        // A clone of the memory shares this process's generator, and for a while the kernel's.
        let nonce = RealVfs.random()? ^ now_ms;
        let start = MemberStart { member, serial, nonce, overlap, earlier: Vec::new() };
        let Some(last) = self.latest() else { return Ok(start) };
        ensure!(serial > last.serial, "the file `{FILE}` has gone back");
        Ok(start.after(last))
    }
}

/// Stores the next serial number durably. The first one is the time, so that a member whose file
/// is lost or damaged does not take its earlier starts for a twin's.
fn next_serial(dir: &Path, now_ms: u64) -> io::Result<u64> {
    let content = match fs::read(dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read?,
    };
    let stored = content.first_chunk().map(|it| u64::from_le_bytes(*it));
    let serial =
        stored.filter(|it| encode(*it) == content).map_or(now_ms, |it| it.saturating_add(1));
    let mut draft = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(dir.join(DRAFT))?;
    draft.write_all(&encode(serial))?;
    draft.sync_all()?;
    fs::rename(dir.join(DRAFT), dir.join(FILE))?;
    RealVfs.sync_dir(dir)?;
    Ok(serial)
}

fn encode(serial: u64) -> Vec<u8> {
    let bytes = serial.to_le_bytes();
    [&bytes[..], &crc32c::crc32c(&bytes).to_le_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serial_rises_by_one_and_begins_at_the_time_after_damage() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        assert_eq!([7, 100].map(|now_ms| next_serial(dir, now_ms).unwrap()), [7, 8]);
        let mut content = fs::read(dir.join(FILE)).unwrap();
        assert_eq!(content, b"\x08\0\0\0\0\0\0\0\x50\xb6\x13\xce");
        content[0] ^= 1;
        fs::write(dir.join(FILE), content).unwrap();
        assert_eq!(next_serial(dir, 200).unwrap(), 200);
    }
}
