//! Scratch space for downloads and trial restores. It may share a disk with a member, so it leaves
//! a reserve. So does a restore beside a member's data.

use std::{
    fmt,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context;
use quorate_cli_common::{
    CliError,
    datadir::{BFT_DIR, holds_member},
    go,
};
use quorate_duties::DiskUser;
use quorate_engine::Engine;
use quorate_storage::{EngineConfig, RedbEngine};
use quorate_vfs::{Open, RealVfs, Vfs, VfsFile};
use tempfile::TempDir;

use crate::signals::StopSignals;

/// After a signal, the work may add a file while its directory is being removed.
const REMOVAL_TRIES: usize = 10;
/// Scratch files may take one in so many of the free bytes even on a disk that is below the
/// reserve, so that small work is still done there.
const SCRATCH_SHARE_LEAST: u64 = 32;

/// A directory has too little free space.
#[derive(Debug, thiserror::Error)]
pub struct NoRoom {
    dir: PathBuf,
    free_bytes: u64,
    needed_bytes: u64,
    reserve_bytes: u64,
}

impl fmt::Display for NoRoom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [free, needed, reserve] =
            [self.free_bytes, self.needed_bytes, self.reserve_bytes].map(go::size);
        write!(f, "{} has {free} free, and about {needed} are needed", self.dir.display())?;
        if self.reserve_bytes == 0 {
            return f.write_str(": make room, or choose another disk");
        }
        let other_way = if member_beside(&self.dir).is_some() {
            "stop that member and move its data to another disk"
        } else {
            "give another --scratch-dir"
        };
        write!(f, " beside a reserve of {reserve}: make room, or {other_way}")
    }
}

/// Like [`check_room`] for a new member's directory, with [the reserve of a
/// restore](Reserve::of_restore).
pub fn check_free(dir: &Path, needed_bytes: u64) -> Result<(), NoRoom> {
    Reserve::of_restore(dir).check(needed_bytes)
}

/// The data directory of a member, if `dir` is a folder of one.
fn member_beside(dir: &Path) -> Option<&Path> {
    dir.parent().filter(|it| it.is_dir() && (holds_member(it) || it.join(BFT_DIR).exists()))
}

/// Fails if `dir` is known to have fewer than `needed_bytes` free above its reserve.
pub fn check_room(dir: &Path, needed_bytes: u64) -> Result<(), NoRoom> {
    Reserve::of(dir).check(needed_bytes)
}

/// Creates an engine in `dir` whose writes fail before they reach the reserve.
pub fn scratch_engine(dir: &Path) -> anyhow::Result<Box<dyn Engine>> {
    let disk = Arc::new(Reserved(RealVfs, Reserve::of(dir)));
    Ok(Box::new(RedbEngine::open(disk, dir, EngineConfig::default())?))
}

/// The bytes that scratch files leave free on a directory's disk.
#[derive(Clone, Debug)]
pub struct Reserve {
    dir: PathBuf,
    pub(crate) bytes: u64,
}

impl Reserve {
    /// The reserve of a restore into `dir`. It has one if `dir` is a folder of another member's data
    /// directory, since that member may serve. Otherwise it may use the whole disk.
    pub fn of_restore(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), bytes: member_beside(dir).map_or(0, |it| Self::of(it).bytes) }
    }

    /// The real disk, on which writes fail before they reach the reserve.
    pub fn disk(self) -> Arc<dyn Vfs> {
        if self.bytes == 0 { Arc::new(RealVfs) } else { Arc::new(Reserved(RealVfs, self)) }
    }

    /// Wraps a file on this disk, so that its writes fail before they reach the reserve.
    pub fn guard<W: Write>(self, file: W) -> Reserved<W> {
        Reserved(file, self)
    }

    pub(crate) fn of(dir: &Path) -> Self {
        let disk = RealVfs::measure_disk(dir);
        let bytes = disk.map_or(0, |disk| reserve_bytes(disk.total_bytes, disk.free_bytes));
        Self { dir: dir.to_owned(), bytes }
    }

    pub(crate) fn check(&self, needed_bytes: u64) -> Result<(), NoRoom> {
        let reserve_bytes = self.bytes;
        match RealVfs.free_bytes(&self.dir) {
            Some(free_bytes) if free_bytes.saturating_sub(reserve_bytes) < needed_bytes => {
                Err(NoRoom { dir: self.dir.clone(), free_bytes, needed_bytes, reserve_bytes })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Fails if a write of `bytes` would reach the reserve.
    pub fn admit(&self, bytes: u64) -> io::Result<()> {
        self.check(bytes).map_err(|error| io::Error::new(io::ErrorKind::StorageFull, error))
    }
}

/// More than any member's default reserve, at which the member would refuse writes.
fn reserve_bytes(disk_bytes: u64, free_bytes: u64) -> u64 {
    let usual = DiskUser::Regions.reserve_bytes(disk_bytes, None) / 2 * 3;
    usual.min(free_bytes - free_bytes / SCRATCH_SHARE_LEAST)
}

/// A disk or a file that keeps a reserve.
#[derive(Debug)]
pub struct Reserved<T>(T, Reserve);

impl<W: Write> Write for Reserved<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.admit(bytes.len() as u64)?;
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Vfs for Reserved<RealVfs> {
    quorate_vfs::forward_vfs!(
        self => self.0;
        create_dir_all, list, rename, remove, sync_dir, random, free_bytes, lock
    );

    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
        Ok(Box::new(Reserved(self.0.open(path, open)?, self.1.clone())))
    }
}

impl VfsFile for Reserved<Box<dyn VfsFile>> {
    // `set_len` leaves a hole, which takes no space.
    quorate_vfs::forward_vfs!(self => self.0; read_at, size_bytes, set_len, sync_data);

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.1.admit(bytes.len() as u64)?;
        self.0.write_all_at(bytes, offset)
    }

    fn allocate(&self, size_bytes: u64) -> io::Result<()> {
        self.1.admit(size_bytes.saturating_sub(self.0.size_bytes()?))?;
        self.0.allocate(size_bytes)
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
        let path = self.0.path().to_owned();
        let (done, outcome) = tokio::sync::oneshot::channel();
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

/// Runs `work` with a private directory below `parent`, which is also removed at [`StopSignals`].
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
    fn scratch_files_stop_before_the_reserve() {
        let home = tempfile::tempdir().unwrap();
        for (bytes, size) in [(u64::MAX, 0), (0, 9)] {
            let disk = Reserved(RealVfs, Reserve { dir: home.path().to_owned(), bytes });
            let file = disk.open(&home.path().join("state"), Open::Create).unwrap();
            let outcomes = [file.write_all_at(b"x", 0).is_ok(), file.allocate(9).is_ok()];
            assert_eq!((outcomes, file.size_bytes().unwrap()), ([size > 0; 2], size));
        }
        assert!(Reserve::of(home.path()).bytes > 0);
    }

    #[test]
    fn restore_keeps_a_reserve_only_beside_a_member() {
        let home = tempfile::tempdir().unwrap();
        let staged = home.path().join("staged");
        assert_eq!(Reserve::of_restore(&staged).bytes, 0);
        for name in ["identity", BFT_DIR] {
            std::fs::write(home.path().join(name), "").unwrap();
            assert!(Reserve::of_restore(&staged).bytes > 0, "{name}");
            std::fs::remove_file(home.path().join(name)).unwrap();
        }
        let full = Reserve { dir: home.path().to_owned(), bytes: u64::MAX };
        assert!(full.clone().guard(Vec::new()).write_all(b"x").is_err());
        let file = full.disk().open(&staged, Open::Create).unwrap();
        assert!(file.write_all_at(b"x", 0).is_err());
    }

    #[test]
    fn reserve_exceeds_a_members_but_leaves_room_for_small_work() {
        for disk in [200 << 20, 1 << 40] {
            for user in [DiskUser::Keys, DiskUser::BftKeys, DiskUser::Regions] {
                assert!(reserve_bytes(disk, disk) > user.reserve_bytes(disk, None));
            }
        }
        assert_eq!(reserve_bytes(1 << 40, 1 << 39), 768 << 20);
        assert_eq!(reserve_bytes(1 << 40, 320 << 20), 310 << 20);
    }

    #[test]
    fn lack_of_room_is_told_with_both_sizes() {
        let home = tempfile::tempdir().unwrap();
        check_room(home.path(), 1).unwrap();
        let refusal = check_room(home.path(), u64::MAX).unwrap_err().to_string();
        assert!(refusal.contains("free, and about 18 EB are needed beside a reserve"), "{refusal}");
        let refusal = check_free(home.path(), u64::MAX).unwrap_err().to_string();
        assert!(refusal.contains("are needed: make room"), "{refusal}");
    }
}
