//! Scratch space for downloads and trial restores.

use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_cli_common::{CliError, go};
use quorate_vfs::{RealVfs, Vfs};
use tempfile::TempDir;

use crate::signals::StopSignals;

/// After a signal, the work may add a file while its directory is being removed.
const REMOVAL_TRIES: usize = 10;

/// A directory has too little free space.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} has {} free, and about {} are needed: make room, or choose another disk",
    dir.display(), go::size(*free_bytes), go::size(*needed_bytes)
)]
pub struct NoRoom {
    dir: PathBuf,
    free_bytes: u64,
    needed_bytes: u64,
}

/// Fails if `dir` is known to have fewer than `needed_bytes` free.
pub fn check_room(dir: &Path, needed_bytes: u64) -> Result<(), NoRoom> {
    match RealVfs.free_bytes(dir).filter(|free_bytes| *free_bytes < needed_bytes) {
        Some(free_bytes) => Err(NoRoom { dir: dir.to_owned(), free_bytes, needed_bytes }),
        None => Ok(()),
    }
}

/// A private directory for plaintext, which is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct Scratch(TempDir);

impl Scratch {
    pub(crate) fn new(parent: &Path) -> anyhow::Result<Self> {
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let made =
            tempfile::Builder::new().prefix("quorate-").permissions(private).tempdir_in(parent);
        made.map(Self).with_context(|| {
            format!("make a directory in {} (choose another with --scratch-dir)", parent.display())
        })
    }

    /// Runs `work` in it, on a thread that goes on if the future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> Result<T, CliError> + Send + 'static,
    ) -> Result<T, CliError> {
        let (path, (done, outcome)) = (self.0.path().to_owned(), tokio::sync::oneshot::channel());
        // Not a thread of the runtime: a bucket's client blocks on a runtime of its own.
        std::thread::Builder::new().name("scratch".into()).spawn(move || done.send(work(&path)))?;
        outcome.await.context("the work has stopped")?
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if !(0..REMOVAL_TRIES).any(|_| std::fs::remove_dir_all(&self.0).is_ok()) {
            tracing::warn!(path = %self.0.path().display(), "can't remove the scratch directory");
        }
    }
}

/// Runs `work` with a private directory below `parent`, which is also removed at `SIGINT` and `SIGTERM`.
pub fn with_scratch(
    parent: &Path,
    work: impl FnOnce(&Path) -> Result<(), CliError> + Send + 'static,
) -> Result<(), CliError> {
    crate::block_on(Box::pin(async {
        let mut stop = StopSignals::listen()?;
        stop.cancels(Scratch::new(parent)?.run(work)).await
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lack_of_room_is_told_with_both_sizes() {
        let home = tempfile::tempdir().unwrap();
        check_room(home.path(), 1).unwrap();
        let refusal = check_room(home.path(), u64::MAX).unwrap_err().to_string();
        assert!(refusal.contains("free, and about 18 EB are needed"), "{refusal}");
    }
}
