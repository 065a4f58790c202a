//! Imports, in place, a data directory that holds a member of etcd.
//!
//! etcd's files are never changed or removed. Before the restore beside them finishes, `member` is
//! renamed to `member.etcd` and a file takes its name, so that an etcd started there by mistake
//! fails instead of serving old data or none. Until the restore finishes, `member.etcd` is still
//! the member. Afterwards `member` is Quorate's ([`member_dir`]).
//!
//! etcd's files in `member` supersede an earlier member of Quorate in the same directory, which is
//! moved aside.

use std::{
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, bail};
use quorate_engine::Engine;
use quorate_etcd_disk::backup::{EtcdMember, NewMember, Restored, restore};
use quorate_etcd_kv::{Applied, COMMAND_VERSION, Store};
use quorate_host::Bootstrap;
use quorate_vfs::{RealVfs, Vfs};

use crate::{
    datadir::member_dir::{self, GUARDS, MEMBER},
    progress::{
        files::{self, Metered},
        stages,
    },
};

const SET_ASIDE: &str = "member.etcd";
const DATABASE: &str = "snap/db";
const NOTE: &str = "This directory is Quorate's. etcd's files are in member.etcd, as they were before the import.\n";

/// The directory of a stopped etcd, locked so that etcd cannot start.
#[derive(Debug)]
pub struct EtcdDir {
    dir: PathBuf,
    /// Its database and log.
    pub member: EtcdMember,
    _held: File,
}

impl EtcdDir {
    /// Whether `dir` has files of etcd, in use or set aside.
    pub fn is_in(dir: &Path) -> bool {
        GUARDS.iter().any(|name| dir.join(name).is_dir())
            || (dir.join(SET_ASIDE).is_dir() && dir.join(MEMBER).exists())
            || Self::is_member(dir)
    }

    /// Whether `dir` holds a member of etcd that is not imported yet.
    pub fn is_member(dir: &Path) -> bool {
        home(dir).is_ok_and(|home| home.join(DATABASE).exists())
    }

    /// Opens the member in `dir`, if there is one. `wal_dir` is etcd's `--wal-dir`.
    ///
    /// # Errors
    /// etcd is running, or [`EtcdMember::open`] fails.
    pub fn open(dir: &Path, wal_dir: Option<&Path>) -> Result<Option<Self>> {
        let home = home(dir)?;
        let database = home.join(DATABASE);
        let log = home.join("wal");
        if !database.exists() {
            return Ok(None);
        }
        let shown = dir.display();
        let held = File::open(&database).with_context(|| format!("open {}", database.display()))?;
        match held.try_lock_shared() {
            Err(TryLockError::WouldBlock) => bail!("etcd still runs on {shown}: stop it first"),
            locked => locked.with_context(|| format!("lock {}", database.display()))?,
        }
        if wal_dir.is_none() && !log.is_dir() {
            bail!(
                "{shown} holds a member of etcd without its log, which may have writes that the database lacks. Give etcd's --wal-dir to \
                 `quorate import` or `quorate export` as --etcd-wal-dir"
            );
        }
        let member = EtcdMember::open(&Metered(RealVfs), &database, wal_dir.unwrap_or(&log))?;
        Ok(Some(Self { dir: dir.to_owned(), member, _held: held }))
    }

    /// Loads the member's data into an empty engine, and reports progress.
    ///
    /// # Errors
    /// Those of [`EtcdMember::load`].
    pub fn load(&self, engine: Box<dyn Engine>) -> Result<Store> {
        let size_bytes = Some(self.member.size_bytes());
        Ok(files::measure("load etcd's data", size_bytes, || self.member.load(engine))?)
    }

    /// Converts the directory to that of the member that replaces etcd, with the data from `load`.
    ///
    /// # Errors
    /// Those of [`restore`].
    pub fn replace(
        &self,
        feature_level: u8,
        load: impl FnOnce(Box<dyn Engine>) -> Result<Store>,
    ) -> Result<Restored> {
        let disk = Arc::new(RealVfs) as _;
        let member = NewMember { feature_level, ..self.member.successor()? };
        // Nothing kept etcd from bootstrapping an empty cluster beside the files of release 0.1.3.
        let may_be_mistake = !self.member.is_restored() && !self.dir.join(SET_ASIDE).is_dir();
        if may_be_mistake && member_dir::is_flat_member(&self.dir) {
            bail!(
                "{} holds a member of Quorate, and in {MEMBER} one of etcd that has run. To keep Quorate's, move {MEMBER} away; to keep \
                 etcd's, move all else away",
                self.dir.display()
            );
        }
        let earlier_import: &[&str] =
            if self.dir.join(MEMBER).is_dir() { &[SET_ASIDE] } else { &[] };
        member_dir::vacate(&self.dir, earlier_import)?;
        let load = |engine| {
            let store = load(engine)?;
            self.set_aside().with_context(|| {
                format!("rename {MEMBER} to {SET_ASIDE} in {}", self.dir.display())
            })?;
            anyhow::Ok(store)
        };
        let restored = stages::follow(|meter| restore(&disk, &self.dir, member, load, meter))?;
        member_dir::arrange(&self.dir)?;
        member_dir::follow_feature_level(&self.dir, feature_level)?;
        Ok(restored)
    }

    fn set_aside(&self) -> std::io::Result<()> {
        let member = self.dir.join(MEMBER);
        if member.is_dir() {
            fs::rename(&member, self.dir.join(SET_ASIDE))?;
        }
        fs::write(member, NOTE)?;
        RealVfs.sync_dir(&self.dir)
    }
}

/// The path of etcd's member, if `dir` has one.
fn home(dir: &Path) -> Result<PathBuf> {
    let is_aside = !dir.join(MEMBER).is_dir()
        && dir.join(SET_ASIDE).is_dir()
        && Bootstrap::is_unfinished(&RealVfs, dir)?;
    Ok(dir.join(if is_aside { SET_ASIDE } else { MEMBER }))
}

/// Imports `dir` at a server's start, if it is etcd's and no other member can have newer data.
///
/// # Errors
/// Another member may have newer data (the message gives the steps), or the import fails.
pub fn take_over(dir: &Path, wal_dir: Option<&Path>) -> Result<()> {
    let Some(etcd) = EtcdDir::open(dir, wal_dir)? else { return Ok(()) };
    let shown = dir.display();
    if !etcd.member.is_complete() {
        let Applied { index, term } = etcd.member.last();
        bail!(
            "{shown} holds one of several members of etcd, at term {term}, index {index}, and Quorate can't be a member beside etcd. Stop \
             all of them; on the one with the highest term, and then index, run `quorate export --data-dir {shown} etcd.db`; on each run \
             `quorate import etcd.db --data-dir {shown}`; then start with the same flags"
        );
    }
    etcd.member.check_log()?;
    tracing::info!(data_dir = %shown, "importing the member of etcd that is in the data directory");
    let Restored { hash, .. } = etcd.replace(COMMAND_VERSION, |engine| etcd.load(engine))?;
    let revision = hash.hash_revision;
    let kept = dir.join(SET_ASIDE);
    tracing::info!(revision, hash_kv = hash.hash, etcd_files = %kept.display(), "imported etcd's data");
    Ok(())
}
