//! Fetches a base, which is the snapshot of a member of the source.

use std::{fs::File, io::Write, os::unix::fs::OpenOptionsExt, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use quorate_dial::grpc::CallError;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_disk::backup::Database;
use quorate_etcd_kv::{Applied, feed::FeedPosition, standby::Fault};
use quorate_etcd_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use quorate_vfs::{RealVfs, Vfs};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep_until, timeout},
};

use super::{QuorateSource, member::Member};
use crate::{Sink, SourceError};

/// The longest silence of a member within its snapshot.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The bytes of one write to the file.
const WRITE_BYTES: usize = 1 << 20;
/// The free space below which a download ends, so that the standby's log can still grow.
const FREE_BYTES_MIN: u64 = 64 << 20;
/// The pauses between bases that do not lead to the feed, which double.
const BASE_PAUSE_MIN: Duration = Duration::from_secs(1);
const BASE_PAUSE_MAX: Duration = Duration::from_mins(5);

/// Spares the source a snapshot after a snapshot.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    pause: Duration,
    not_before: Option<Instant>,
}

impl Pacing {
    /// The feed was read, so the last base has served.
    pub(super) fn note_progress(&mut self) {
        *self = Self::default();
    }

    fn note_attempt(&mut self) {
        self.pause = (self.pause * 2).clamp(BASE_PAUSE_MIN, BASE_PAUSE_MAX);
        self.not_before = Some(Instant::now() + self.pause);
    }
}

impl QuorateSource {
    /// Merges the snapshot of a member that records its changes, and returns its position.
    pub(super) async fn take_base(
        &self,
        member: &Member,
        sink: &Sink,
    ) -> Result<FeedPosition, SourceError> {
        let not_before = self.pacing.lock().not_before;
        sleep_until(not_before.unwrap_or_else(Instant::now)).await;
        let taken = async {
            let Applied { index, term } =
                download(member, &sink.base_path()).await.map_err(|it| {
                    SourceError::new(
                        Fault::Local,
                        it.context(format!("fetch a base of {}", member.url)),
                    )
                })?;
            sink.observe(index, &member.version, 0);
            sink.load_base(member.cluster_id, None).await?;
            Ok(FeedPosition { index, term, revision: sink.0.handle.reader().revision(), mark: 0 })
        };
        let taken = taken.await;
        self.pacing.lock().note_attempt();
        taken
    }
}

/// Writes the snapshot to `path`, checks its hash, and returns its last entry.
async fn download(member: &Member, path: &Path) -> Result<Applied> {
    let begin = member.channel.request("/etcdserverpb.Maintenance/Snapshot", &SnapshotRequest {});
    let mut call = timeout(STALL_MAX, begin).await.context("timed out")??;
    // A new file, since an abandoned load may still read the old one.
    let _ = std::fs::remove_file(path);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    let mut is_whole = false;
    while !is_whole {
        let mut bytes = Vec::new();
        while !is_whole && bytes.len() < WRITE_BYTES {
            match timeout(STALL_MAX, call.next::<SnapshotResponse>()).await.context("timed out")? {
                Ok(piece) => bytes.extend_from_slice(&piece.blob),
                // The hash tells whether the stream has ended early.
                Err(CallError::Incomplete(_)) => is_whole = true,
                Err(error) => return Err(error.into()),
            }
        }
        let path = path.to_owned();
        file = spawn_blocking(move || append(file, &path, &bytes)).await??;
    }
    let path = path.to_owned();
    Ok(spawn_blocking(move || Database::open_backup(&RealVfs, &path).map(|it| it.last())).await??)
}

fn append(mut file: File, path: &Path, bytes: &[u8]) -> Result<File> {
    let free_bytes = path.parent().and_then(|directory| RealVfs.free_bytes(directory));
    ensure!(
        free_bytes.is_none_or(|free| free >= FREE_BYTES_MIN),
        "the standby's disk has no room for it: free some space"
    );
    file.write_all(bytes).with_context(|| format!("write {}", path.display()))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bases_that_do_not_help_become_rare() {
        let mut pacing = Pacing::default();
        let pauses = [(); 12].map(|()| {
            pacing.note_attempt();
            pacing.pause
        });
        assert_eq!(pauses[..2], [BASE_PAUSE_MIN, BASE_PAUSE_MIN * 2]);
        assert_eq!(pauses[11], BASE_PAUSE_MAX);
        pacing.note_progress();
        assert_eq!(pacing.not_before, None);
    }
}
