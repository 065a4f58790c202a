//! Fetches a base, which is the snapshot of a member of the source.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use quorate_dial::grpc::CallError;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_disk::backup::Database;
use quorate_etcd_kv::{Applied, feed::FeedPosition, standby::Fault};
use quorate_tasks::Moment;
use quorate_vfs::{Open, Vfs, VfsFile};

use super::{ClientPort, member::Member};
use crate::{Sink, SourceError, StandbyDriver};

/// The longest silence of a member within its snapshot.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The bytes of one write to the file.
const WRITE_BYTES: usize = 1 << 20;
/// The free space below which a download ends, so that the standby's log can still grow.
const FREE_BYTES_MIN: u64 = 64 << 20;
/// The pauses between bases that do not lead to the feed or a watch, which double.
const BASE_PAUSE_MIN: Duration = Duration::from_secs(1);
const BASE_PAUSE_MAX: Duration = Duration::from_mins(5);

/// Spares the source a snapshot after a snapshot.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    pause: Duration,
    not_before: Option<Moment>,
}

impl Pacing {
    /// The feed or the watch was read, so the last base has served.
    pub(crate) fn note_progress(&mut self) {
        *self = Self::default();
    }

    fn note_attempt(&mut self, now: Moment) {
        self.pause = (self.pause * 2).clamp(BASE_PAUSE_MIN, BASE_PAUSE_MAX);
        self.not_before = Some(now + self.pause);
    }
}

impl ClientPort {
    /// Waits until the source may be asked for another base.
    pub(crate) async fn await_turn(&self) {
        let not_before = self.pacing.lock().not_before;
        self.runtime.sleep_until(not_before.unwrap_or_default()).await;
    }

    /// Merges a member's snapshot, and returns its position.
    pub(crate) async fn take_base(
        &self,
        member: &Member,
        sink: &Sink,
    ) -> Result<FeedPosition, SourceError> {
        let taken = async {
            let Applied { index, term } = download(member, &sink.0).await.map_err(|it| {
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
        self.pacing.lock().note_attempt(self.runtime.now());
        taken
    }
}

/// Writes the snapshot to the base's file, checks its hash, and returns its last entry.
async fn download(member: &Member, driver: &StandbyDriver) -> Result<Applied> {
    let StandbyDriver { runtime, vfs, base_path: path, .. } = driver;
    let begin = member.channel.snapshot();
    let mut call = runtime.timeout(STALL_MAX, begin).await.context("timed out")??;
    // A new file, since an abandoned load may still read the old one.
    let _ = vfs.remove(path);
    let mut file = vfs.open(path, Open::CreateNew)?;
    let mut is_whole = false;
    while !is_whole {
        let mut bytes = Vec::new();
        while !is_whole && bytes.len() < WRITE_BYTES {
            match runtime.timeout(STALL_MAX, call.next_piece()).await.context("timed out")? {
                Ok(piece) => bytes.extend_from_slice(&piece),
                // The hash tells whether the stream has ended early.
                Err(CallError::Incomplete(_)) => is_whole = true,
                Err(error) => return Err(error.into()),
            }
        }
        let path = path.clone();
        let vfs = Arc::clone(vfs);
        let write = move || append(&*vfs, &*file, &path, &bytes).map(|()| file);
        file =
            runtime.spawn_blocking("standby-base", write)?.await.context("it has panicked")??;
    }
    let path = path.clone();
    let vfs = Arc::clone(vfs);
    let check = move || Database::open_backup(&*vfs, &path).map(|it| it.last());
    Ok(runtime.spawn_blocking("standby-base", check)?.await.context("it has panicked")??)
}

fn append(vfs: &dyn Vfs, file: &dyn VfsFile, path: &Path, bytes: &[u8]) -> Result<()> {
    let free_bytes = path.parent().and_then(|directory| vfs.free_bytes(directory));
    ensure!(
        free_bytes.is_none_or(|free| free >= FREE_BYTES_MIN),
        "the standby's disk has no room for it: free some space"
    );
    file.write_all_at(bytes, file.size_bytes()?)
        .with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bases_that_do_not_help_become_rare() {
        let mut pacing = Pacing::default();
        let pauses = [(); 12].map(|()| {
            pacing.note_attempt(Moment::default());
            pacing.pause
        });
        assert_eq!(pauses[..2], [BASE_PAUSE_MIN, BASE_PAUSE_MIN * 2]);
        assert_eq!(pauses[11], BASE_PAUSE_MAX);
        pacing.note_progress();
        assert_eq!(pacing.not_before, None);
    }
}
