//! A backup of the releases before backups became etcd's database: the tables of the key space as a
//! snapshot stream, zeroes up to a whole sector, then the SHA-256 of both.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, bail};
use prost::Message;
use quorate_engine::{Batch, Durability, Engine, Table};
use quorate_etcd_kv::{Applied, Store, TABLES};
use quorate_etcd_proto::mvccpb::KeyValue;
use quorate_storage::snapshot::{Record, SnapshotReader};
use quorate_vfs::{Open, Vfs, VfsFile};
use sha2::{Digest, Sha256};

use crate::backup::{DatabaseStatus, database::SECTOR_BYTES, stopped::COPIED_BYTES_MAX};

/// The table of changes, in the order of revisions.
const CHANGES: &str = "rev";
/// The tables that are restored.
const KEPT: [&str; 6] = ["meta", CHANGES, "idx", "lease", "lease_key", "alarm"];
/// The data directories of the old cluster. A restored member with the same id would be refused for
/// its new one.
const DIRECTORIES: &str = "member";
/// The key of a change: main revision 8 bytes, sub revision 4. That of a deletion has one more.
const CHANGE_KEY_BYTES: usize = 12;

/// An open backup, which is only read.
#[derive(Debug)]
pub(crate) struct StreamBackup {
    file: Arc<dyn VfsFile>,
    path: PathBuf,
    size_bytes: u64,
}

impl StreamBackup {
    /// `None` if the file is of another kind. Only its versions are checked.
    pub(crate) fn find(vfs: &dyn Vfs, path: &Path) -> Result<Option<Self>> {
        let file: Arc<dyn VfsFile> = vfs.open(path, Open::Read)?.into();
        let size_bytes = file.size_bytes()? / SECTOR_BYTES * SECTOR_BYTES;
        let found = SnapshotReader::of_backup(Arc::clone(&file), path)?;
        Ok(found.map(|_| Self { file, path: path.to_owned(), size_bytes }))
    }

    /// Its size without the hash.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// The last entry that was applied to it.
    pub(crate) fn last(&self) -> Result<Applied> {
        let Some(Record::Head(head)) = self.reader()?.next_record()? else {
            bail!("{} has no head", self.path.display());
        };
        Ok(Applied { index: head.index, term: head.term })
    }

    /// The hash is of the tables that are restored, so it differs from that of etcd's database with
    /// the same data.
    pub(crate) fn status(&self) -> Result<DatabaseStatus> {
        let mut hash = 0;
        let mut revision = 0;
        let mut alive = BTreeSet::new();
        self.walk(|table, key, value| {
            hash = [table.0.as_bytes(), key, value].into_iter().fold(hash, crc32c::crc32c_append);
            if table.0 == CHANGES {
                revision =
                    i64::from_be_bytes(*key.first_chunk().context("a change has no revision")?);
                let pair =
                    KeyValue::decode(value).with_context(|| format!("revision {revision}"))?;
                let user_key = Sha256::digest(pair.key);
                if key.len() > CHANGE_KEY_BYTES {
                    alive.remove(&user_key);
                } else {
                    alive.insert(user_key);
                }
            }
            Ok(())
        })?;
        let total_key = alive.len();
        let total_size = self.size_bytes;
        Ok(DatabaseStatus { hash, revision, total_key, total_size, version: String::new() })
    }

    /// Loads its data into an empty engine.
    pub(crate) fn load(&self, mut engine: Box<dyn Engine>) -> Result<Store> {
        let mut batch = Batch::new();
        let mut bytes = 0;
        self.walk(|table, key, value| {
            batch.put(table, key, value);
            bytes += key.len() + value.len();
            if bytes >= COPIED_BYTES_MAX {
                engine.commit(std::mem::take(&mut batch), Durability::Durable)?;
                bytes = 0;
            }
            Ok(())
        })?;
        engine.commit(batch, Durability::Durable)?;
        Store::open(engine).with_context(|| format!("read {}", self.path.display()))
    }

    fn reader(&self) -> Result<SnapshotReader> {
        let reader = SnapshotReader::of_backup(Arc::clone(&self.file), &self.path)?;
        reader.with_context(|| format!("{} changed while it was read", self.path.display()))
    }

    /// Checks every chunk, and visits the pairs that are restored.
    fn walk(&self, mut visit: impl FnMut(Table, &[u8], &[u8]) -> Result<()>) -> Result<()> {
        let mut reader = self.reader()?;
        let mut name = String::new();
        let shown = self.path.display();
        while let Some(record) = reader.next_record()? {
            match record {
                Record::Head(_) | Record::End { .. } => {}
                Record::Table(next) => name = next,
                Record::Pair(..) if name == DIRECTORIES => {}
                Record::Pair(key, value) => {
                    let table = TABLES.into_iter().find(|it| it.0 == name && KEPT.contains(&it.0));
                    let table = table.with_context(|| {
                        format!("{shown}: no release had the table {name:?}, and what it holds would be lost")
                    })?;
                    visit(table, &key, &value).with_context(|| format!("read {shown}"))?;
                }
                Record::Kept(..) | _ => {
                    bail!("{shown} is not a backup: it leaves out part of its state")
                }
            }
        }
        Ok(())
    }
}
