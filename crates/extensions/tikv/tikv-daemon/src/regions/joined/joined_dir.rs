//! The files of a joined store, in `DIR/joined-store`. Format: `docs/formats/stores.md`.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, bail, ensure};
use quorate_cli_common::datadir::JOINED_STORE_DIR;
use quorate_node::DirectoryId;
use quorate_vfs::{Open, VfsLock};

use crate::regions::{checked_file, directory::StoreDirectory};
use quorate_assembly::Volumes;

const ID_FILE: &str = "id";
const RETIRED_FILE: &str = "retired";
const ID_HEAD: &str = "quorate joined store 1\ndirectory ";

/// The directory, locked for this process.
#[derive(Debug)]
pub(super) struct JoinedDir {
    volumes: Arc<dyn Volumes>,
    pub(super) path: PathBuf,
    /// Generated and made durable before the first request, so a repeated join finds the same
    /// store.
    pub(super) id: DirectoryId,
    _lock: Box<dyn VfsLock>,
}

impl JoinedDir {
    /// Opens the directory, creating it if needed.
    pub(super) fn open(volumes: &Arc<dyn Volumes>, data_dir: &Path) -> anyhow::Result<Self> {
        let path = data_dir.join(JOINED_STORE_DIR);
        let shown = data_dir.display();
        volumes.create_dir_all(&path).with_context(|| format!("make {}", path.display()))?;
        let lock = match volumes.lock(&path.join("LOCK")) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                bail!("{shown} is in use by another process")
            }
            locked => locked.with_context(|| format!("lock {}", path.display()))?,
        };
        let file = path.join(ID_FILE);
        let id = checked_file::read(&**volumes, &file, parse)?
            .map_or_else(|| draw_id(volumes, &path), Ok);
        Ok(Self {
            volumes: Arc::clone(volumes),
            id: id.with_context(|| file.display().to_string())?,
            path,
            _lock: lock,
        })
    }

    /// Whether an earlier process has learnt that the store is retired.
    pub(super) fn is_retired(&self) -> bool {
        self.volumes.exists(&self.path.join(RETIRED_FILE))
    }

    /// Records the retirement. This need not be durable, since the members would repeat it.
    pub(super) fn mark_retired(&self) -> anyhow::Result<()> {
        let file = self.path.join(RETIRED_FILE);
        self.volumes
            .open(&file, Open::Create)
            .map(drop)
            .with_context(|| format!("write {}", file.display()))
    }
}

fn parse(text: &str) -> Option<DirectoryId> {
    let digits = text.strip_prefix(ID_HEAD).and_then(|rest| rest.strip_suffix('\n'));
    let id = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
    id.map(DirectoryId)
}

fn draw_id(volumes: &Arc<dyn Volumes>, joined_dir: &Path) -> anyhow::Result<DirectoryId> {
    ensure!(
        !StoreDirectory::of(volumes, joined_dir).is_used()?,
        "it is missing, although the store has files"
    );
    let id = DirectoryId::drawn(volumes.random()?);
    checked_file::write(
        &**volumes,
        &joined_dir.join(ID_FILE),
        &format!("{ID_HEAD}{:016x}\n", id.0),
    )?;
    Ok(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_keeps_its_id_and_has_one_process() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Arc::new(quorate_vfs::RealVfs) as _;
        let refusal =
            || format!("{:#}", JoinedDir::open(&volumes, dir.path()).map(drop).unwrap_err());
        let joined_dir = JoinedDir::open(&volumes, dir.path()).unwrap();
        assert!(refusal().contains("in use"));
        let id = joined_dir.id;
        let file = joined_dir.path.join(ID_FILE);
        drop(joined_dir);
        assert_eq!(JoinedDir::open(&volumes, dir.path()).unwrap().id, id);
        std::fs::write(file, "quorate joined store 2\n").unwrap();
        assert!(refusal().contains("later version"));
    }
}
