//! The key space in the log-structured engine.
//!
//! It adds to [`Lsm`] what a member needs of its engine: the exact size of the live data, on which
//! the quota is based; the record of the installed snapshot; and memory that grows with the state.

use std::{ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use quorate_engine::{
    ALL_KEYS, Batch, BulkLoad, CompactionStatus, Direction, Durability, Engine, Error, Flush,
    SizeBytes, Table, View,
};
use quorate_etcd_kv::{INSERT_ONLY_TABLES, TABLES, VERSIONED_TABLES, stored_feature_level};
use quorate_lsm::{IngestWriter, Lsm, LsmConfig, LsmResources, TableRange};
use quorate_storage::{EngineConfig, INSTALLED_KEY, LIVE_BYTES_KEY, OWN_TABLE, StateDir};
use quorate_vfs::VfsLock;

/// The memtable takes this fraction of the live data, so that a large state has large files and
/// rewrites its index less often.
const MEMTABLE_SHARE: u64 = 64;
/// The block cache takes this fraction of the data. That is half of the engine's usual share, since
/// the values in frequent use are in the store's cache of newest versions.
const CACHE_SHARE: u64 = 32;
/// The maximum factor by which the memtable may exceed its configured size.
const MEMTABLE_GROWTH_MAX: usize = 8;
/// The feature level from which table files are compressed, which earlier releases cannot read.
const FORMAT_2_FEATURE_LEVEL: u8 = 5;

/// Keeps the directory locked for as long as the engine lives.
#[derive(Debug)]
struct HeldStateDir {
    _dir: StateDir,
}

impl VfsLock for HeldStateDir {}

#[derive(Debug)]
pub(crate) struct LsmState {
    lsm: Lsm,
    /// Bytes of all keys and values. Every commit stores it.
    live_bytes: u64,
    memtable_bytes_max: usize,
    dir: StateDir,
    /// Dropped after `lsm`.
    draft: Draft,
}

/// Removes table files that have not become the state.
#[derive(Debug)]
struct Draft(Option<StateDir>);

impl Drop for Draft {
    fn drop(&mut self) {
        if let Some(dir) = &self.0 {
            // Leftovers are removed by the next attempt, or at the next start.
            let _ = dir.remove_tables();
        }
    }
}

impl LsmState {
    /// Opens the table files that are the state of `dir`.
    pub(crate) fn open(dir: &StateDir, resources: &LsmResources) -> Result<Self, Error> {
        let mut state = Self::start(dir, resources, Draft(None))?;
        state.load_live_bytes()?;
        Ok(state)
    }

    /// The same, and writes the engine's own records anew if they are damaged.
    pub(crate) fn open_beside_damage(
        dir: &StateDir,
        resources: &LsmResources,
    ) -> Result<Self, Error> {
        let mut state = Self::start(dir, resources, Draft(None))?;
        let has_damage = |state: &Self| state.lsm.damaged().iter().any(|it| it.table.is(OWN_TABLE));
        match state.load_live_bytes() {
            Err(Error::Corrupt { .. }) if has_damage(&state) => state.count_live_bytes()?,
            loaded => loaded?,
        }
        // The read only records damage. The caller repeats it, and reports any other error.
        let _ = state.lsm.view()?.get(OWN_TABLE, INSTALLED_KEY);
        if has_damage(&state) {
            tracing::warn!(dir = %dir.path().display(), "the state's own records are damaged: writing them anew");
            state.replace_range(&TableRange::all(OWN_TABLE), Batch::new())?;
        }
        Ok(state)
    }

    /// Counts the live bytes by reading all. A damaged table counts as all its stored bytes, since
    /// a snapshot is refused if it is much larger than its sender has said.
    fn count_live_bytes(&mut self) -> Result<(), Error> {
        let view = self.lsm.view()?;
        let mut bytes = 0;
        for table in TABLES {
            let mut counted = 0;
            let scanned = view.scan(table, ALL_KEYS, Direction::Forward, &mut |key, value| {
                counted += (key.len() + value.len()) as u64;
                ControlFlow::Continue(())
            });
            bytes += match scanned {
                Err(Error::Corrupt { .. }) => {
                    let levels = self.lsm.levels().into_iter().filter(|it| it.table.is(table));
                    counted.max(levels.map(|level| level.bytes).sum())
                }
                scanned => scanned.map(|()| counted)?,
            };
        }
        self.set_live_bytes(bytes);
        Ok(())
    }

    fn load_live_bytes(&mut self) -> Result<(), Error> {
        let stored = self.lsm.view()?.get(OWN_TABLE, LIVE_BYTES_KEY)?;
        let stored = stored.and_then(|bytes| <[u8; 8]>::try_from(&*bytes).ok());
        let stored = stored.ok_or_else(|| Error::Corrupt {
            location: self.dir.path().display().to_string(),
            offset: 0,
            what: "bad record of the live bytes".into(),
        })?;
        self.set_live_bytes(u64::from_le_bytes(stored));
        Ok(())
    }

    /// An empty engine beside the redb file of `dir`, which stays the state until
    /// [`Self::switch`].
    pub(crate) fn create(dir: &StateDir, resources: &LsmResources) -> Result<Self, Error> {
        dir.remove_tables()?;
        Self::start(dir, resources, Draft(Some(dir.clone())))
    }

    fn start(dir: &StateDir, resources: &LsmResources, draft: Draft) -> Result<Self, Error> {
        let EngineConfig { cache_bytes, memtable_bytes } = dir.config();
        let config = LsmConfig {
            cache_share: CACHE_SHARE,
            memtable_bytes: memtable_bytes.max(1),
            cache_bytes,
            block_bytes: (memtable_bytes / 16).clamp(128, 4 << 10),
            // The history of one flush is then large enough to move down without being rewritten.
            file_bytes: (memtable_bytes as u64).saturating_mul(2).clamp(2 << 10, 64 << 20),
            ..LsmConfig::default()
        };
        let held: Box<dyn VfsLock> = Box::new(HeldStateDir { _dir: dir.clone() });
        let vfs = Arc::clone(dir.vfs());
        let lsm =
            Lsm::open_locked(vfs, dir.path(), held, config.with(resources), &VERSIONED_TABLES)?;
        let memtable_bytes_max = resources.memtable_bytes_max;
        Ok(Self { lsm, live_bytes: 0, memtable_bytes_max, dir: dir.clone(), draft })
    }

    /// Makes the durable content the state of the directory, unless it is already.
    pub(crate) fn switch(&mut self) -> Result<(), Error> {
        // Taken first: after a failure the table files may be the state.
        self.draft.0.take().map_or(Ok(()), |dir| dir.switch_to_tables())
    }

    /// Commits `batch`, whose puts to the `insert_only` tables replace nothing. `replaced` is
    /// that of [`Engine::commit_replacing`].
    pub(crate) fn write(
        &mut self,
        batch: &mut Batch,
        insert_only: &[Table],
        replaced: &[(Table, u64)],
        durability: Durability,
    ) -> Result<(), Error> {
        if durability == Durability::Durable {
            self.prepare_flush()?;
        }
        if !batch.is_empty() {
            let live_bytes = self.live_bytes_after(batch, insert_only, replaced)?;
            batch.put(OWN_TABLE, LIVE_BYTES_KEY, live_bytes.to_le_bytes());
            self.set_live_bytes(live_bytes);
        }
        self.lsm.commit_replacing(batch, replaced, durability)
    }

    fn live_bytes_after(
        &self,
        batch: &Batch,
        insert_only: &[Table],
        replaced: &[(Table, u64)],
    ) -> Result<u64, Error> {
        let mut view = None;
        let mut added = 0;
        let mut removed = 0;
        for table in batch.tables().filter(|table| !table.is(OWN_TABLE)) {
            let (bytes, removes) = batch.net_bytes(table);
            added += bytes;
            let may_replace = !table.is_among(insert_only);
            if let Some((_, bytes)) = replaced.iter().find(|(other, _)| other.is(table)) {
                removed += bytes;
            } else if may_replace || removes {
                for (key, _) in batch.writes(table).filter(|it| may_replace || it.1.is_none()) {
                    let view = match &mut view {
                        Some(view) => view,
                        none @ None => none.insert(self.lsm.view()?),
                    };
                    removed += view.get(table, key)?.map_or(0, |old| key.len() + old.len()) as u64;
                }
            }
        }
        Ok((self.live_bytes + added as u64).saturating_sub(removed))
    }

    fn set_live_bytes(&mut self, live_bytes: u64) {
        self.live_bytes = live_bytes;
        let bytes = memtable_for(self.dir.config(), live_bytes);
        self.lsm.resize_memtable(bytes.min(self.memtable_bytes_max));
    }

    /// Upgrades the format of new files if the state that `get` reads rules out a downgrade.
    fn follow_feature_level(
        &self,
        get: impl FnOnce(Table, &[u8]) -> Result<Option<Bytes>, Error>,
    ) -> Result<(), Error> {
        if !self.lsm.is_format_upgraded()
            && stored_feature_level(get)? >= Some(FORMAT_2_FEATURE_LEVEL)
        {
            self.lsm.upgrade_format();
        }
        Ok(())
    }

    fn prepare_flush(&self) -> Result<(), Error> {
        match self.follow_feature_level(|table, key| self.lsm.view()?.get(table, key)) {
            // The old format is always allowed, and the engine has recorded the damage.
            Err(Error::Corrupt { .. }) => Ok(()),
            outcome => outcome,
        }
    }
}

/// The size of the memtable for a state of `live_bytes`.
pub(crate) fn memtable_for(config: EngineConfig, live_bytes: u64) -> usize {
    let bytes = usize::try_from(live_bytes / MEMTABLE_SHARE).unwrap_or(usize::MAX);
    bytes.clamp(config.memtable_bytes, config.memtable_bytes.saturating_mul(MEMTABLE_GROWTH_MAX))
}

impl Engine for LsmState {
    fn commit(&mut self, mut batch: Batch, durability: Durability) -> Result<(), Error> {
        self.commit_replacing(&mut batch, &[], durability)
    }

    fn commit_replacing(
        &mut self,
        batch: &mut Batch,
        replaced: &[(Table, u64)],
        durability: Durability,
    ) -> Result<(), Error> {
        self.write(batch, &INSERT_ONLY_TABLES, replaced, durability)
    }

    fn begin_part(&mut self) -> bool {
        self.lsm.begin_part()
    }

    fn commit_snapshot(&mut self, mut batch: Batch, origin: Bytes) -> Result<(), Error> {
        batch.put(OWN_TABLE, INSTALLED_KEY, origin);
        self.write(&mut batch, &[], &[], Durability::Durable)?;
        self.switch()
    }

    fn wants_flush(&self) -> bool {
        self.lsm.wants_flush()
    }

    fn begin_flush(&mut self) -> Result<Flush, Error> {
        self.prepare_flush()?;
        self.lsm.begin_flush()
    }

    fn end_flush(&mut self) -> Result<bool, Error> {
        self.lsm.end_flush()
    }

    fn view(&self) -> Result<Arc<dyn View>, Error> {
        self.lsm.view()
    }

    fn views_held(&self) -> usize {
        self.lsm.views_held()
    }

    /// `total` includes the files that only views keep, and is never below `in_use`, as etcd's
    /// clients expect.
    fn size_bytes(&self) -> Result<SizeBytes, Error> {
        let SizeBytes { total, pinned, .. } = self.lsm.size_bytes()?;
        let total = total + self.compaction().map_or(0, |status| status.retained_bytes);
        Ok(SizeBytes { total: total.max(self.live_bytes), in_use: self.live_bytes, pinned })
    }

    fn compaction(&self) -> Option<CompactionStatus> {
        self.lsm.compaction()
    }

    fn next_compaction(&mut self) -> Result<Option<Flush>, Error> {
        self.lsm.next_compaction()
    }

    fn begin_full_compaction(&mut self) {
        self.lsm.begin_full_compaction();
    }

    /// The engine's own records need no peer. That of the installed snapshot is dropped if it
    /// cannot be read: it only serves a start that directly follows the install.
    fn replace_range(&mut self, range: &TableRange, mut batch: Batch) -> Result<(), Error> {
        if range.table.is(OWN_TABLE) {
            batch.put(OWN_TABLE, LIVE_BYTES_KEY, self.live_bytes.to_le_bytes());
            match self.lsm.view()?.get(OWN_TABLE, INSTALLED_KEY) {
                Ok(Some(origin)) => batch.put(OWN_TABLE, INSTALLED_KEY, origin),
                Ok(None) | Err(Error::Corrupt { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        self.lsm.replace_range(range, batch)
    }

    fn begin_load(&mut self) -> Option<Box<dyn BulkLoad + '_>> {
        Some(Box::new(SnapshotLoad { writer: self.lsm.ingest_writer(), bytes: 0, state: self }))
    }

    /// The sender's count of live bytes holds here too. Its record of a snapshot is overwritten.
    fn adopt_files(&mut self, listing: &[u8], origin: Bytes) -> Result<(), Error> {
        self.lsm.adopt(listing, OWN_TABLE, INSTALLED_KEY, &origin)?;
        self.load_live_bytes()?;
        self.switch()
    }
}

/// A snapshot on its way into table files.
struct SnapshotLoad<'a> {
    writer: IngestWriter,
    bytes: u64,
    state: &'a mut LsmState,
}

impl BulkLoad for SnapshotLoad<'_> {
    fn put(&mut self, name: &str, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let table = TABLES.into_iter().find(|table| table.0 == name);
        let table = table.ok_or_else(|| Error::Backend {
            location: self.state.dir.path().display().to_string(),
            what: format!("the snapshot has a table {name:?}, which the key space does not have"),
        })?;
        self.bytes += (key.len() + value.len()) as u64;
        // The level is in the first table, so the large ones get the new format.
        self.state.follow_feature_level(|in_table, wanted| {
            Ok(((in_table, wanted) == (table, key)).then(|| Bytes::copy_from_slice(value)))
        })?;
        self.writer.put(table, key, value)
    }

    fn finish(self: Box<Self>, origin: Bytes) -> Result<(), Error> {
        let Self { writer, bytes, state } = *self;
        let mut notes = Batch::new();
        notes.put(OWN_TABLE, INSTALLED_KEY, origin);
        notes.put(OWN_TABLE, LIVE_BYTES_KEY, bytes.to_le_bytes());
        let all: Vec<_> = TABLES.into_iter().chain([OWN_TABLE]).map(TableRange::all).collect();
        state.lsm.replace(&all, writer.finish()?, notes)?;
        state.set_live_bytes(bytes);
        state.switch()
    }
}
