//! Turns the tables of a snapshot into its file: those that a leader sent, or those in the engine
//! of an earlier release.

use std::{io::Write, ops::ControlFlow, sync::Arc};

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use quorate_engine::{
    ALL_KEYS, Batch, BulkLoad, Direction, Durability, Engine, Error, MemoryEngine, SizeBytes, View,
};
use quorate_host::Install;
use quorate_raft::{EntryId, Index, Membership, Term};

use super::{
    Draft, Head, Pace, SnapshotFile, SnapshotStore,
    file::{APPLIED, HEAD, LIBRARY, PIECES, WITNESS_HEAD},
};
use crate::codec::Decoder;

/// A snapshot file being built from pairs in key order.
#[derive(Debug)]
struct Incoming {
    draft: Draft,
    head: Head,
}

impl Incoming {
    fn put(&mut self, table: &str, key: &[u8], value: &[u8]) -> anyhow::Result<()> {
        let table = if table == WITNESS_HEAD.0 { HEAD.0 } else { table };
        if table == PIECES.0 {
            self.draft.write_all(value)?;
        } else if (table, key) == (HEAD.0, APPLIED) {
            self.head.applied = entry_id(value)?;
        } else if (table, key) == (HEAD.0, LIBRARY) {
            self.head.library = Bytes::copy_from_slice(value);
        } else {
            bail!("the snapshot has an unknown key in table {table:?}");
        }
        Ok(())
    }
}

fn entry_id(bytes: &[u8]) -> anyhow::Result<EntryId> {
    Decoder::whole(bytes, |from| {
        Some(EntryId { term: Term(from.u64()?), index: Index(from.u64()?) })
    })
    .with_context(|| format!("a snapshot's last entry id is malformed: {} bytes", bytes.len()))
}

/// The engine that the host loads a snapshot into. It holds nothing: pairs go straight to the file.
#[derive(Debug)]
struct Sink {
    store: Arc<SnapshotStore>,
    incoming: Option<Incoming>,
    empty: MemoryEngine,
}

/// One load of a [`Sink`].
struct Load<'a>(&'a SnapshotStore, Incoming);

impl Engine for Sink {
    fn commit(&mut self, _: Batch, _: Durability) -> Result<(), Error> {
        Err(self.store.failed(&anyhow!("a snapshot can only be loaded as a whole")))
    }

    fn view(&self) -> Result<Arc<dyn View>, Error> {
        self.empty.view()
    }

    fn views_held(&self) -> usize {
        0
    }

    fn size_bytes(&self) -> Result<SizeBytes, Error> {
        self.empty.size_bytes()
    }

    fn begin_load(&mut self) -> Option<Box<dyn BulkLoad + '_>> {
        Some(Box::new(Load(&self.store, self.incoming.take()?)))
    }
}

impl BulkLoad for Load<'_> {
    fn put(&mut self, table: &str, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.1.put(table, key, value).map_err(|error| self.0.failed(&error))
    }

    /// `origin` is the index, the term, the size and the membership of the snapshot.
    fn finish(self: Box<Self>, origin: Bytes) -> Result<(), Error> {
        let Self(store, incoming) = *self;
        let keep = || {
            let (index, term, membership) = Decoder::whole(&origin, |from| {
                let index = from.u64()?;
                let term = from.u64()?;
                let _ = from.u64()?;
                Some((Index(index), Term(term), Membership::from_bytes(from.rest())?))
            })
            .context("the snapshot's head is malformed")?;
            let found = incoming.head.applied;
            ensure!(
                found == EntryId { term, index },
                "the snapshot of index {index} holds {found}"
            );
            store.keep(incoming, Some(membership))
        };
        keep().map_err(|error| store.failed(&error))
    }
}

impl SnapshotStore {
    /// Makes the snapshot that a leader sent the newest, durably.
    pub(crate) fn install(
        self: &Arc<Self>,
        install: Install<'_>,
    ) -> anyhow::Result<Arc<SnapshotFile>> {
        let store = Arc::clone(self);
        let incoming = Some(self.incoming()?);
        install(Box::new(Sink { store, incoming, empty: MemoryEngine::new() }))?;
        self.newest_file().context("the snapshot is empty")
    }

    fn failed(&self, error: &anyhow::Error) -> Error {
        Error::Backend { location: self.path.display().to_string(), what: format!("{error:#}") }
    }

    /// Moves the snapshot in `engine`, if it has one, to the file, and empties the engine.
    pub(crate) fn take_from(&self, engine: &dyn Engine) -> anyhow::Result<()> {
        let view = engine.view()?;
        let Some(applied) = view.get(HEAD, APPLIED)? else { return Ok(()) };
        if entry_id(&applied)?.index > self.applied().index {
            let mut incoming = self.incoming()?;
            for table in [HEAD, PIECES] {
                let mut outcome = Ok(());
                view.scan(table, ALL_KEYS, Direction::Forward, &mut |key, value| {
                    outcome = incoming.put(table.0, key, value);
                    if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                })?;
                outcome?;
            }
            self.keep(incoming, None)?;
        }
        let mut empty = engine.rewrite(&[])?;
        empty.copy(&*view, 0)?;
        empty.finish()?;
        Ok(())
    }

    fn incoming(&self) -> anyhow::Result<Incoming> {
        Ok(Incoming { draft: self.draft(&self.path, Pace::Full)?, head: Head::default() })
    }

    fn keep(&self, incoming: Incoming, installed: Option<Membership>) -> anyhow::Result<()> {
        let Incoming { draft, head } = incoming;
        let (file, name) = draft.finish(Head { installed, ..head }, true)?;
        self.replace(file, name, Pace::Full)
    }
}
