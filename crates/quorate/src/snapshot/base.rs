//! The *base* of a replica: the entry after which its log began.
//!
//! In a forced or restored cluster, a new group may have the id of one that was lost. Its record
//! then has an index above all that the old cluster gave out, and every replica begins there. The
//! initial state keeps the index 0 in all files, so the base stands for "no entry".

use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::Ordering::Relaxed,
};

use anyhow::Context;
use quorate_raft::{EntryId, Index, Term};
use quorate_vfs::{Open, Vfs, write_durably};

use super::{SnapshotStore, remove_durably};
use crate::codec::{Decoder, Encoder, unseal};

const VERSION: u8 = 1;
const FILE_BYTES_MAX: usize = 64;
/// The term of a base above 0. Every entry after it has a later one.
pub(crate) const BASE_TERM: Term = Term(1);

fn path_of(snapshot: &Path) -> PathBuf {
    snapshot.with_added_extension("base")
}

fn encode(index: u64) -> Vec<u8> {
    Encoder::collect(|to| to.u8(VERSION).u64(index).seal())
}

/// Reads the base beside the path of a `snapshot`. A damaged file counts as a missing one: the log
/// then begins behind the state, and the replica fails, unless a snapshot has replaced the base.
pub(super) fn read(vfs: &dyn Vfs, snapshot: &Path) -> anyhow::Result<u64> {
    let path = path_of(snapshot);
    let mut bytes = [0; FILE_BYTES_MAX];
    let count = match vfs.open(&path, Open::Read).and_then(|it| it.read_at(&mut bytes, 0)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        read => read.with_context(|| format!("read {}", path.display()))?,
    };
    let decode = |from: &mut Decoder<'_>| from.u8().filter(|it| *it == VERSION).and(from.u64());
    Ok(unseal(bytes.split_at(count).0).and_then(|it| Decoder::whole(it, decode)).unwrap_or(0))
}

impl SnapshotStore {
    pub(crate) fn base(&self) -> EntryId {
        match self.base.load(Relaxed) {
            0 => EntryId::default(),
            index => EntryId { term: BASE_TERM, index: Index(index) },
        }
    }

    /// `index`, or 0 if the log had no entry up to there.
    pub(crate) fn past_base(&self, index: u64) -> u64 {
        if index > self.base().index.0 { index } else { 0 }
    }

    /// The same for an entry.
    pub(crate) fn entry_past_base(&self, entry: EntryId) -> EntryId {
        if entry.index > self.base().index { entry } else { EntryId::default() }
    }

    /// Stores the base durably, before the log has the replica or after it has forgotten it.
    pub(crate) fn set_base(&self, index: u64) -> anyhow::Result<()> {
        let path = path_of(&self.path);
        let written = match index {
            0 if self.base.load(Relaxed) == 0 => Ok(()),
            0 => remove_durably(&*self.vfs, &path),
            _ => write_durably(&*self.vfs, &path, &encode(index)),
        };
        written.with_context(|| format!("write {}", path.display()))?;
        self.base.store(index, Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_matches_its_fixture_and_a_damaged_one_gives_no_base() {
        let fixture = include_bytes!("../../testdata/base-1");
        assert_eq!(encode(1 << 50), fixture);
        let vfs = quorate_vfs::MemoryVfs::with_seed(0);
        vfs.create_dir_all(Path::new("data")).unwrap();
        let snapshot = Path::new("data/7");
        let mut damaged = *fixture;
        damaged[1] ^= 1;
        for (bytes, base) in [(fixture, 1 << 50), (&damaged, 0)] {
            write_durably(&vfs, &path_of(snapshot), bytes).unwrap();
            assert_eq!(read(&vfs, snapshot).unwrap(), base);
        }
    }

    #[test]
    fn base_is_stored_and_removed() {
        let cluster = crate::test_cluster::TestCluster::new(1);
        let member = cluster.member(1);
        let store = &member.process().first.store;
        for base in [5, 0] {
            store.set_base(base).unwrap();
            assert_eq!(read(&*store.vfs, &store.path).unwrap(), base);
        }
    }
}
