//! The directory that holds the state, and the switch to another state.
//!
//! | Name | Content |
//! |---|---|
//! | `LOCK` | held by the process that has the directory open |
//! | `state` | the engine's file, or a marker (`marker.rs`): the state is in table files, or there is none |
//! | `manifest`, `*.table` | the table files (`table_files.rs`); removed at open without the marker |
//! | `state.new` | an engine being built; removed at open |
//! | `state.rewritten` | a copy of the engine without its free space, being made; removed at open |
//! | `snapshot.incoming`, `*.table.incoming` | a snapshot being received; removed at open |
//!
//! A new engine, empty or from a snapshot, is built as `state.new`, made durable, and renamed to
//! `state`; then the directory is synced. A crash before the rename is durable leaves the old
//! state, a crash after it the new one; there is no moment at which neither is complete.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::{Buf, Bytes};
use quorate_engine::{Engine, Error, IMPORTED_SUFFIX, Table, View};

use super::{
    EngineConfig, INSTALLED_KEY, OWN_TABLE, RedbEngine,
    load::{load, read_pairs},
    own_table::origin,
    table_files,
};
use crate::snapshot::{
    Base, IncomingSnapshot, Record, SnapshotError, SnapshotHead, SnapshotReader, changes,
    imported_files, remove_imported,
};
use quorate_vfs::{Vfs, VfsLock};

const LOCK_NAME: &str = "LOCK";
pub(super) const STATE_NAME: &str = "state";
pub(super) const NEW_NAME: &str = "state.new";
pub(super) const REWRITTEN_NAME: &str = "state.rewritten";
const INCOMING_NAME: &str = "snapshot.incoming";

/// The directory of one node's state.
#[derive(Clone, Debug)]
pub struct StateDir {
    pub(super) vfs: Arc<dyn Vfs>,
    pub(super) dir: PathBuf,
    pub(super) config: EngineConfig,
    /// Shared with the engine: the directory is locked as long as either lives.
    _lock: Arc<dyn VfsLock>,
}

impl StateDir {
    /// Opens `dir`, creating it if needed, and the engine in it. Leftovers of a crash are removed.
    ///
    /// # Errors
    /// [`Error::Io`] of kind `WouldBlock` when the directory is already locked; the errors of
    /// opening an engine.
    pub fn open(
        vfs: Arc<dyn Vfs>,
        dir: &Path,
        config: EngineConfig,
    ) -> Result<(Self, RedbEngine), Error> {
        let state_dir = Self::lock(vfs, dir, config)?;
        let engine = state_dir.open_redb()?;
        Ok((state_dir, engine))
    }

    /// As [`StateDir::open`], but opens no engine.
    ///
    /// # Errors
    /// As [`StateDir::open`].
    pub fn lock(vfs: Arc<dyn Vfs>, dir: &Path, config: EngineConfig) -> Result<Self, Error> {
        let state_dir = Self::lock_bare(vfs, dir, config)?;
        let names = state_dir.vfs.list(dir).map_err(io_error(dir, "list"))?;
        if !names.iter().any(|name| name == STATE_NAME) {
            if names.iter().any(|name| table_files::is_table_file(name)) {
                let what = "open the state, whose table files are there";
                return Err(io_error(&dir.join(STATE_NAME), what)(io::ErrorKind::NotFound.into()));
            }
            drop(state_dir.build(NEW_NAME)?);
            state_dir.switch(NEW_NAME)?;
        }
        Ok(state_dir)
    }

    /// As [`StateDir::lock`], but creates no engine: the directory only receives snapshots.
    ///
    /// # Errors
    /// As [`StateDir::open`].
    pub fn lock_bare(vfs: Arc<dyn Vfs>, dir: &Path, config: EngineConfig) -> Result<Self, Error> {
        vfs.create_dir_all(dir).map_err(io_error(dir, "make the directory"))?;
        let lock_path = dir.join(LOCK_NAME);
        let lock = vfs.lock(&lock_path).map_err(io_error(&lock_path, "lock"))?;
        let state_dir = Self { vfs, dir: dir.to_owned(), config, _lock: lock.into() };
        // A killed process may have renamed without syncing. Sync first, so that a power cut cannot
        // revert what is found.
        state_dir.vfs.sync_dir(dir).map_err(io_error(dir, "sync"))?;
        let names = state_dir.vfs.list(dir).map_err(io_error(dir, "list"))?;
        for name in &names {
            let is_leftover = [NEW_NAME, REWRITTEN_NAME, INCOMING_NAME].contains(&name.as_str());
            if is_leftover || name.ends_with(IMPORTED_SUFFIX) {
                state_dir.remove(name)?;
            }
        }
        Ok(state_dir)
    }

    /// Opens the engine in the file `state`, and removes what an unfinished migration has left.
    ///
    /// # Errors
    /// Errors of opening an engine. A state in table files is reported as an unknown version.
    pub fn open_redb(&self) -> Result<RedbEngine, Error> {
        // A damaged marker fails here, before any table file is removed.
        let engine = self.open_engine()?;
        self.remove_tables()?;
        Ok(engine)
    }

    /// Its file system.
    pub fn vfs(&self) -> &Arc<dyn Vfs> {
        &self.vfs
    }

    /// Its path.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// The memory limits of its engine.
    pub fn config(&self) -> EngineConfig {
        self.config
    }

    /// As [`RedbEngine::installed_snapshot`], from a view of whichever engine is here.
    ///
    /// # Errors
    /// Errors of a read.
    pub fn installed_snapshot(&self, view: &dyn View) -> Result<Option<SnapshotHead>, Error> {
        let Some(mut bytes) = view.get(OWN_TABLE, INSTALLED_KEY)? else { return Ok(None) };
        let (Ok(index), Ok(term)) = (bytes.try_get_u64_le(), bytes.try_get_u64_le()) else {
            let location = self.dir.join(STATE_NAME).display().to_string();
            let what = "bad record of the installed snapshot".into();
            return Err(Error::Corrupt { location, offset: 0, what });
        };
        Ok(Some(SnapshotHead { index, term, header: bytes }))
    }

    /// Removes the state in `dir`, which must not be open. After a crash the next call removes the
    /// rest. A process must not open the directory concurrently, because the lock file is removed
    /// too.
    ///
    /// # Errors
    /// [`Error::Io`]; of kind `WouldBlock` if the directory is locked, in which case nothing is
    /// removed.
    pub fn remove_all(vfs: &dyn Vfs, dir: &Path) -> Result<(), Error> {
        let lock_path = dir.join(LOCK_NAME);
        let _held = match vfs.lock(&lock_path) {
            // There is no such directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            locked => locked.map_err(io_error(&lock_path, "lock"))?,
        };
        let names = vfs.list(dir).map_err(io_error(dir, "list"))?;
        let is_table = |it: &&str| table_files::is_table_file(it) || it.ends_with(IMPORTED_SUFFIX);
        let tables = names.iter().map(String::as_str).filter(is_table);
        let rest = [REWRITTEN_NAME, NEW_NAME, INCOMING_NAME, LOCK_NAME];
        for name in [STATE_NAME].into_iter().chain(tables).chain(rest) {
            let path = dir.join(name);
            match vfs.remove(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(io_error(&path, "remove")(error));
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Starts to receive a snapshot; an earlier one that was not installed is discarded.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn receive(&self) -> Result<IncomingSnapshot, SnapshotError> {
        remove_imported(&*self.vfs, &self.dir)?;
        IncomingSnapshot::create(self.vfs.clone(), &self.dir.join(INCOMING_NAME))
    }

    /// Installs a complete snapshot as the state, durably, and opens it. Every byte is verified
    /// again. The previously open engine keeps the old state until it is dropped, and its further
    /// writes are lost. Ranges that the sender omitted are taken from `base`.
    ///
    /// The durability order: the new file, then its name. The log's record of the installation
    /// comes after this returns; a crash between the two shows in
    /// [`RedbEngine::installed_snapshot`].
    ///
    /// # Errors
    /// [`SnapshotError::Incomplete`] when chunks are missing; [`SnapshotError::Corrupt`] when the
    /// file changed since it was received; errors of the new engine. After an error the next
    /// [`StateDir::open`] finds the old state or the new one.
    pub fn install(
        &self,
        incoming: IncomingSnapshot,
        base: Option<&Base>,
    ) -> Result<RedbEngine, SnapshotError> {
        check_complete(&incoming)?;
        let path = incoming.path().to_owned();
        drop(incoming);
        self.remove_if_there(NEW_NAME)?;
        let mut engine = self.build(NEW_NAME)?;
        let mut reader = SnapshotReader::open(&*self.vfs, &path)?;
        load(&mut reader, &mut engine, base)?;
        drop(engine);
        self.switch(NEW_NAME)?;
        self.remove(INCOMING_NAME)?;
        Ok(self.open_engine()?)
    }

    /// As [`StateDir::install`], for an engine that can [replace its content](Engine::begin_load).
    /// Returns `false`, with nothing changed, if this one cannot.
    ///
    /// # Errors
    /// As [`StateDir::install`].
    pub fn install_into(
        &self,
        incoming: &IncomingSnapshot,
        base: Option<&Base>,
        engine: &mut dyn Engine,
    ) -> Result<bool, SnapshotError> {
        check_complete(incoming)?;
        let Some(mut load) = engine.begin_load() else { return Ok(false) };
        let mut reader = SnapshotReader::open(&*self.vfs, incoming.path())?;
        let head =
            read_pairs(&mut reader, base, &mut |table, key, value| load.put(table, key, value))?;
        drop(reader);
        load.finish(origin(&head))?;
        self.remove(INCOMING_NAME)?;
        Ok(true)
    }

    /// As [`StateDir::install_into`], for a snapshot of table files, which `engine` adopts. They
    /// were verified as they arrived, and are not read again. Returns `false` for any other
    /// snapshot.
    ///
    /// # Errors
    /// As [`StateDir::install`].
    pub fn install_files(
        &self,
        incoming: &IncomingSnapshot,
        engine: &mut dyn Engine,
    ) -> Result<bool, SnapshotError> {
        check_complete(incoming)?;
        let Some((listing, head)) = incoming.listing().zip(incoming.head()) else {
            return Ok(false);
        };
        engine.adopt_files(listing, origin(head))?;
        self.remove(INCOMING_NAME)?;
        Ok(true)
    }

    /// Whether the received snapshot is one of table files.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn is_incoming_in_files(&self) -> Result<bool, Error> {
        Ok(!imported_files(&*self.vfs, &self.dir).map_err(io_error(&self.dir, "list"))?.is_empty())
    }

    /// The value at `key` in the completely received snapshot, if the snapshot begins with `table`
    /// and does not omit the pair.
    ///
    /// # Errors
    /// There is no such snapshot, or it is damaged.
    pub fn peek_incoming(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, SnapshotError> {
        let mut reader = SnapshotReader::open(&*self.vfs, &self.dir.join(INCOMING_NAME))?;
        while let Some(record) = reader.next_record()? {
            match record {
                Record::Table(name) if name != table.0 => break,
                Record::Pair(found, value) if found == key => return Ok(Some(value)),
                Record::Head(_)
                | Record::Table(_)
                | Record::Pair(..)
                | Record::Kept(..)
                | Record::End { .. } => {}
            }
        }
        Ok(None)
    }

    /// Applies a complete snapshot as one write to the open `engine`, whose content is `base`.
    /// Existing views keep the old state. Returns `false`, with nothing changed, if the write would
    /// take more than `bytes_max` of memory; the snapshot must then be [installed](Self::install).
    ///
    /// The durability order, and the outcome of a crash, are those of an installation.
    ///
    /// # Errors
    /// As [`StateDir::install`].
    pub fn patch(
        &self,
        incoming: &IncomingSnapshot,
        base: &Base,
        (engine, bytes_max): (&mut dyn Engine, usize),
    ) -> Result<bool, SnapshotError> {
        check_complete(incoming)?;
        if incoming.received_bytes() > bytes_max as u64 {
            return Ok(false);
        }
        let mut reader = SnapshotReader::open(&*self.vfs, incoming.path())?;
        let Some((head, batch)) = changes(&mut reader, base, bytes_max)? else { return Ok(false) };
        drop(reader);
        engine.commit_snapshot(batch, origin(&head))?;
        self.remove(INCOMING_NAME)?;
        Ok(true)
    }

    /// Creates an empty engine in the file `name`.
    pub(super) fn build(&self, name: &str) -> Result<RedbEngine, Error> {
        RedbEngine::create(self, &self.dir.join(name))
    }

    /// Renames the durable engine file `name` to be the state.
    pub(super) fn switch(&self, name: &str) -> Result<(), Error> {
        let new = self.dir.join(name);
        let state = self.dir.join(STATE_NAME);
        self.vfs.rename(&new, &state).map_err(io_error(&new, "rename"))?;
        self.vfs.sync_dir(&self.dir).map_err(io_error(&self.dir, "sync"))
    }

    pub(super) fn open_engine(&self) -> Result<RedbEngine, Error> {
        RedbEngine::open_file(self, &self.dir.join(STATE_NAME))
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        let path = self.dir.join(name);
        self.vfs.remove(&path).map_err(io_error(&path, "remove"))
    }

    pub(super) fn remove_if_there(&self, name: &str) -> Result<(), Error> {
        let path = self.dir.join(name);
        match self.vfs.remove(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(io_error(&path, "remove")(error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

fn check_complete(incoming: &IncomingSnapshot) -> Result<(), SnapshotError> {
    if incoming.is_complete() {
        return Ok(());
    }
    Err(SnapshotError::Incomplete { expected: incoming.next_sequence() })
}

pub(super) fn io_error<'a>(path: &'a Path, what: &'a str) -> impl FnOnce(io::Error) -> Error + 'a {
    move |source| quorate_vfs::file_error(path, what, source)
}
