//! Records that no file holds the state which a replica's log begins with.
//!
//! A program may begin with data, and the library cannot tell such a state from an empty one. So
//! the commands alone are no copy of a replica that has this record. Release 0.5.0 and earlier keep
//! none, and their logs are taken to begin with an empty state.

use std::{
    io,
    path::{Path, PathBuf},
};

use anyhow::Context;
use quorate_host::Host;
use quorate_vfs::{Open, Vfs, write_durably};

use super::{SnapshotStore, remove_durably};
use crate::{
    codec::{Decoder, Encoder},
    replicated::Fingerprint,
};

const VERSION: u8 = 1;
const FILE_BYTES_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unsaved {
    /// The replica has had no state machine yet.
    Awaited,
    /// It began with this state. `None` if that could not be serialized, or the record is damaged.
    Began(Option<Fingerprint>),
}

fn path_of(snapshot: &Path) -> PathBuf {
    snapshot.with_added_extension("unsaved")
}

impl Unsaved {
    /// Reads the record beside the path of a `snapshot`.
    pub(super) fn read(vfs: &dyn Vfs, snapshot: &Path) -> anyhow::Result<Option<Self>> {
        let path = path_of(snapshot);
        let mut bytes = [0; FILE_BYTES_MAX];
        let count = match vfs.open(&path, Open::Read).and_then(|it| it.read_at(&mut bytes, 0)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("read {}", path.display()))?,
        };
        Ok(Some(Self::decode(bytes.split_at(count).0)))
    }

    fn decode(bytes: &[u8]) -> Self {
        if bytes.is_empty() {
            return Self::Awaited;
        }
        Self::Began(Decoder::whole(bytes, |from| {
            from.u8().filter(|version| *version == VERSION)?;
            Fingerprint::decode(from)
        }))
    }

    fn encode(self) -> Vec<u8> {
        match self {
            Self::Awaited => Vec::new(),
            Self::Began(None) => vec![VERSION],
            Self::Began(Some(state)) => Encoder::collect(|to| state.encode(to.u8(VERSION))),
        }
    }
}

impl SnapshotStore {
    /// The record, which counts only while no snapshot has taken the place of the initial state.
    pub(crate) fn unsaved(&self) -> Option<Unsaved> {
        self.unsaved.lock().filter(|_| self.newest_file().is_none_or(|it| it.follows_given_state()))
    }

    pub(crate) fn unsaved_path(&self) -> PathBuf {
        path_of(&self.path)
    }

    /// Writes the record durably.
    pub(crate) fn note_unsaved(&self, unsaved: Unsaved) -> anyhow::Result<()> {
        let path = self.unsaved_path();
        let written = match unsaved {
            Unsaved::Awaited => (self.vfs.open(&path, Open::Create))
                .and_then(|file| file.set_len(0))
                .and_then(|()| path.parent().map_or(Ok(()), |dir| self.vfs.sync_dir(dir))),
            Unsaved::Began(_) => write_durably(&*self.vfs, &path, &unsaved.encode()),
        };
        written.with_context(|| format!("write {}", path.display()))?;
        *self.unsaved.lock() = Some(unsaved);
        Ok(())
    }

    /// Moves the snapshot of an initial state, if any, to the [kept](Self::keep_initial) ones.
    pub(crate) fn forget_initial(&self, host: &Host) -> anyhow::Result<()> {
        if let Some(file) = self.newest_file().filter(|it| it.is_initial()) {
            self.keep_initial(host, &file)?;
            self.note_unsaved(Unsaved::Awaited)?;
            let mut replacing = self.replacing.lock();
            let removed = remove_durably(&*self.vfs, &self.path);
            removed.with_context(|| format!("remove {}", self.path.display()))?;
            self.newest.store(None);
            *replacing = None;
        }
        Ok(())
    }

    /// A record that stays is harmless: a snapshot overrules it, and a new replica replaces it.
    pub(super) fn forget_unsaved(&self) {
        if self.unsaved.lock().take().is_some() {
            let _ = self.vfs.remove(&self.unsaved_path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_matches_its_fixture_and_a_damaged_one_still_counts() {
        let fixture = include_bytes!("../../testdata/unsaved-1");
        let state = Fingerprint { whole: 1, collections: 2, stream_bytes: 3, program: 4 };
        assert_eq!(Unsaved::Began(Some(state)).encode(), fixture);
        for unsaved in [Unsaved::Awaited, Unsaved::Began(None), Unsaved::Began(Some(state))] {
            assert_eq!(Unsaved::decode(&unsaved.encode()), unsaved);
        }
        assert_eq!(Unsaved::decode(&fixture[1..]), Unsaved::Began(None));
    }
}
