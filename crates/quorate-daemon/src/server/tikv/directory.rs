//! The store's directory. Format: `docs/formats/directory.md`.
//!
//! The file `claim` names the store before anything else is in the directory. No data is ever
//! removed here: the directory of a retired store is renamed.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use quorate_cli_common::datadir::STORE_DIR;
use quorate_storage::vfs::{RealVfs, Vfs};

const CLAIM_FILE: &str = "claim";
const CLAIM_HEAD: &str = "quorate store 1";
/// The directories of the store's log and engine.
const PARTS: [&str; 2] = ["wal", "engine"];

/// Which store a directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    /// The nonce of the store table that gave out the id.
    pub(super) nonce: u64,
    pub(super) store: u32,
}

impl Claim {
    fn text(self) -> String {
        format!("{CLAIM_HEAD}\nnonce {:016x}\nstore {}\n", self.nonce, self.store)
    }

    fn parse(text: &str) -> Option<Self> {
        let rest = text.strip_prefix(CLAIM_HEAD)?.strip_prefix("\nnonce ")?;
        let (nonce, store) = rest.strip_suffix('\n')?.split_once("\nstore ")?;
        Some(Self { nonce: u64::from_str_radix(nonce, 16).ok()?, store: store.parse().ok()? })
    }
}

/// What is found in the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contents {
    /// Neither log nor engine. A claim alone holds no votes.
    Empty,
    /// The files of this store.
    Store(Claim),
}

/// The place of a member's store.
#[derive(Debug)]
pub(super) struct StoreDirectory(PathBuf);

impl StoreDirectory {
    /// That of the member whose files are in `data_dir`.
    pub(super) fn of(data_dir: &Path) -> Self {
        Self(data_dir.join(STORE_DIR))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Whether a log or an engine has files here.
    pub(super) fn is_used(&self) -> anyhow::Result<bool> {
        for part in PARTS.map(|part| self.0.join(part)) {
            match RealVfs.list(&part) {
                Ok(names) if names.iter().any(|name| name != "LOCK") => return Ok(true),
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(error).with_context(|| format!("list {}", part.display()));
                }
                Ok(_) | Err(_) => {}
            }
        }
        Ok(false)
    }

    /// Looks at the directory.
    pub(super) fn contents(&self) -> anyhow::Result<Contents> {
        if !self.is_used()? {
            return Ok(Contents::Empty);
        }
        let path = self.0.join(CLAIM_FILE);
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let claim = Claim::parse(&text);
        claim.map(Contents::Store).with_context(|| {
            format!("{} is damaged, or was written by a later version", path.display())
        })
    }

    /// Durably gives an empty directory to a store.
    pub(super) fn claim(&self, claim: Claim) -> anyhow::Result<()> {
        let path = self.0.join(CLAIM_FILE);
        let write = || {
            RealVfs.create_dir_all(&self.0)?;
            let mut file = fs::File::create(&path)?;
            file.write_all(claim.text().as_bytes())?;
            file.sync_all()?;
            RealVfs.sync_dir(&self.0)
        };
        write().with_context(|| format!("write {}", path.display()))
    }

    /// Renames the directory of a retired store, and returns its new path.
    pub(super) fn set_aside(&self, store: u32) -> anyhow::Result<PathBuf> {
        let aside = self.0.with_extension(format!("retired-{store}"));
        let advice = || {
            let path = self.0.display();
            format!("store {store} is retired, and cannot be renamed: move the files out of {path}")
        };
        ensure!(!aside.exists(), "{}: {} exists", advice(), aside.display());
        fs::rename(&self.0, &aside).with_context(advice)?;
        self.0.parent().map_or(Ok(()), |dir| RealVfs.sync_dir(dir)).with_context(advice)?;
        Ok(aside)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_counts_as_a_store_only_with_files_and_a_claim() {
        let home = tempfile::tempdir().unwrap();
        let (directory, claim) = (StoreDirectory::of(home.path()), Claim { nonce: 7, store: 2 });
        directory.claim(claim).unwrap();
        assert_eq!(directory.contents().unwrap(), Contents::Empty);
        fs::create_dir(directory.path().join("wal")).unwrap();
        fs::write(directory.path().join("wal/1.wal"), "votes").unwrap();
        assert_eq!(directory.contents().unwrap(), Contents::Store(claim));
        fs::write(directory.path().join(CLAIM_FILE), "quorate store 2\n").unwrap();
        assert!(directory.contents().is_err());
        let aside = directory.set_aside(2).unwrap();
        assert!(aside.join("wal/1.wal").exists() && !directory.is_used().unwrap());
    }
}
