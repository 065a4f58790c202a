//! The store's directory. Format: `docs/formats/directory.md`.
//!
//! The file `claim` names the store before anything else is in the directory. No data is ever
//! removed here: the directory of a retired store is renamed.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use anyhow::Context;
use quorate_cli_common::datadir::{OLD_STORE_FILE, STORE_DIR};
use quorate_sorted::SharedSort;
pub(super) use quorate_tikv_lifecycle::StoreClaim as Claim;
use quorate_tikv_lifecycle::{FoundStore, USE_ANYWAY_FILE};
use quorate_vfs::Open;

use super::checked_file;
use quorate_assembly::{Volumes, volumes::sync_parent};

const CLAIM_FILE: &str = "claim";
const CLAIM_HEAD: &str = "quorate store 1";
/// The prefix of an empty file whose name ends with the number of the last start or step. A name
/// needs neither a checksum nor a free block.
const START_PREFIX: &str = "start-";
/// The directories of the store's log and engine.
const PARTS: [&str; 2] = ["wal", "engine"];

fn claim_text(claim: Claim) -> String {
    format!("{CLAIM_HEAD}\nnonce {:016x}\nstore {}\n", claim.nonce, claim.store)
}

fn parse_claim(text: &str) -> Option<Claim> {
    let rest = text.strip_prefix(CLAIM_HEAD)?.strip_prefix("\nnonce ")?;
    let (nonce, store) = rest.strip_suffix('\n')?.split_once("\nstore ")?;
    Some(Claim { nonce: u64::from_str_radix(nonce, 16).ok()?, store: store.parse().ok()? })
}

/// The directory of a store.
#[derive(Clone, Debug)]
pub(super) struct StoreDirectory {
    volumes: Arc<dyn Volumes>,
    path: PathBuf,
    /// This process has used up the file [`USE_ANYWAY_FILE`].
    was_forced: Arc<AtomicBool>,
}

impl StoreDirectory {
    /// The store directory of the member whose files are in `data_dir`.
    pub(super) fn of(volumes: &Arc<dyn Volumes>, data_dir: &Path) -> Self {
        Self {
            volumes: Arc::clone(volumes),
            path: data_dir.join(STORE_DIR),
            was_forced: Arc::default(),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether a log or an engine has files here.
    pub(super) fn is_used(&self) -> anyhow::Result<bool> {
        for part in PARTS.map(|part| self.path.join(part)) {
            match self.volumes.list(&part) {
                Ok(names) if names.iter().any(|name| name != "LOCK") => return Ok(true),
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(error).with_context(|| format!("list {}", part.display()));
                }
                Ok(_) | Err(_) => {}
            }
        }
        Ok(false)
    }

    /// The store that is here; `None` without log and engine, since a claim alone holds no votes.
    pub(super) fn contents(&self) -> anyhow::Result<Option<FoundStore>> {
        if !self.is_used()? {
            return Ok(None);
        }
        let path = self.path.join(CLAIM_FILE);
        let claim = checked_file::read(&*self.volumes, &path, parse_claim)?.with_context(|| {
            format!("{} is missing: put it back, or move its directory away", path.display())
        })?;
        // Use the lowest: an old copy may have been written over the newer files.
        let start = self.starts()?.into_iter().min().filter(|_| !self.has(OLD_STORE_FILE));
        let start = start.unwrap_or(0);
        let is_forced = self.has(USE_ANYWAY_FILE);
        Ok(Some(FoundStore { claim, start, is_forced }))
    }

    fn has(&self, file: &str) -> bool {
        self.volumes.exists(&self.path.join(file))
    }

    fn discard(&self, file: &str) -> io::Result<()> {
        if self.has(file) { self.volumes.remove(&self.path.join(file)) } else { Ok(()) }
    }

    fn starts(&self) -> io::Result<Vec<u64>> {
        let names = self.volumes.list(&self.path)?;
        Ok(names.iter().filter_map(|name| name.strip_prefix(START_PREFIX)?.parse().ok()).collect())
    }

    /// Durably records `number` as this start's, and returns it. Returns 0 if the disk accepts no
    /// new file name: the store still runs, and only a copy from its last run goes undetected.
    pub(super) fn count_start(&self, number: u64) -> u64 {
        let count = || {
            self.set_number(number)?;
            if self.has(USE_ANYWAY_FILE) {
                self.was_forced.store(true, Relaxed);
                self.discard(OLD_STORE_FILE)?;
            }
            self.discard(USE_ANYWAY_FILE).map(|()| number)
        };
        self.counted(count())
    }

    /// As [`Self::count_start`], during a run, with a number above the directory's and `recorded`.
    pub(super) fn count_step(&self, recorded: u64) -> u64 {
        self.counted(self.starts().and_then(|starts| {
            let number = starts.into_iter().fold(recorded, u64::max).saturating_add(1);
            self.set_number(number).map(|()| number)
        }))
    }

    /// Makes every later start find an old copy.
    pub(super) fn mark_old_copy(&self) -> anyhow::Result<()> {
        let path = self.path.join(OLD_STORE_FILE);
        let mark = || {
            if !self.volumes.exists(&path) {
                self.volumes.open(&path, Open::Create)?;
            }
            self.volumes.sync_dir(&self.path)
        };
        mark().with_context(|| format!("write {}", path.display()))
    }

    /// Whether an operator has forced this start.
    pub(super) fn was_forced(&self) -> bool {
        self.was_forced.load(Relaxed)
    }

    fn counted(&self, number: io::Result<u64>) -> u64 {
        number.unwrap_or_else(|error| {
            tracing::warn!(%error, path = %self.path.display(), "can't record the store's start");
            0
        })
    }

    fn set_number(&self, number: u64) -> io::Result<()> {
        let path = |number| self.path.join(format!("{START_PREFIX}{number}"));
        let mut earlier = self.starts()?;
        earlier.shared_sort();
        let last = earlier.pop();
        earlier.into_iter().try_for_each(|other| self.volumes.remove(&path(other)))?;
        match last {
            Some(last) => self.volumes.rename(&path(last), &path(number))?,
            None => drop(self.volumes.open(&path(number), Open::Create)?),
        }
        self.volumes.sync_dir(&self.path)
    }

    /// Durably assigns an empty directory to a store.
    pub(super) fn claim(&self, claim: Claim) -> anyhow::Result<()> {
        let path = self.path.join(CLAIM_FILE);
        let write = || {
            self.volumes.create_dir_all(&self.path)?;
            self.discard(OLD_STORE_FILE)?;
            for stale in self.starts()? {
                self.volumes.remove(&self.path.join(format!("{START_PREFIX}{stale}")))?;
            }
            checked_file::write(&*self.volumes, &path, &claim_text(claim))
        };
        write().with_context(|| format!("write {}", path.display()))
    }

    /// Renames the directory of a retired store, and returns its new path.
    pub(super) fn set_aside(&self, store: u32) -> anyhow::Result<PathBuf> {
        let mut aside = self.path.with_extension(format!("retired-{store}"));
        // The same store may be here again, from a copy.
        for copy in 2..=u32::MAX {
            if !self.volumes.exists(&aside) {
                break;
            }
            aside = self.path.with_extension(format!("retired-{store}-{copy}"));
        }
        let advice = || {
            let path = self.path.display();
            format!("store {store} is retired, and cannot be renamed: move the files out of {path}")
        };
        self.volumes.rename_folder(&self.path, &aside).with_context(advice)?;
        sync_parent(&*self.volumes, &self.path).with_context(advice)?;
        Ok(aside)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_vfs::RealVfs;

    use super::*;

    #[test]
    fn directory_counts_as_a_store_only_with_files_and_a_claim() {
        let home = tempfile::tempdir().unwrap();
        let directory = StoreDirectory::of(&(Arc::new(RealVfs) as _), home.path());
        let claim = Claim { nonce: 7, store: 2 };
        directory.claim(claim).unwrap();
        assert_eq!(directory.contents().unwrap(), None);
        fs::create_dir(directory.path().join("wal")).unwrap();
        fs::write(directory.path().join("wal/1.wal"), "votes").unwrap();
        let found = |start, is_forced| Some(FoundStore { claim, start, is_forced });
        assert_eq!(directory.contents().unwrap(), found(0, false));
        assert_eq!(directory.count_start(4), 4);
        assert!(!directory.was_forced());
        for name in ["start-3", USE_ANYWAY_FILE] {
            fs::write(directory.path().join(name), "").unwrap();
        }
        assert_eq!(directory.contents().unwrap(), found(3, true));
        assert_eq!(directory.count_start(5), 5);
        assert_eq!(directory.contents().unwrap(), found(5, false));
        assert!(directory.was_forced());
        assert_eq!([directory.count_step(0), directory.count_step(8)], [6, 9]);
        assert_eq!(directory.contents().unwrap(), found(9, false));
        directory.mark_old_copy().unwrap();
        assert_eq!(directory.contents().unwrap(), found(0, false));
        assert_eq!(directory.count_start(10), 10);
        assert_eq!(directory.contents().unwrap(), found(0, false));
        fs::write(directory.path().join(USE_ANYWAY_FILE), "").unwrap();
        assert_eq!(directory.count_start(10), 10);
        assert_eq!(directory.contents().unwrap(), found(10, false));
        fs::write(directory.path().join(CLAIM_FILE), "quorate store 2\n").unwrap();
        assert!(directory.contents().is_err());
        let aside = directory.set_aside(2).unwrap();
        assert!(aside.join("wal/1.wal").exists() && !directory.is_used().unwrap());
        directory.claim(claim).unwrap();
        assert!(directory.set_aside(2).unwrap().ends_with("store.retired-2-2"));
    }
}
