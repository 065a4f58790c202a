//! The file `library` in the data directory, which complements the host's `identity` file.

use std::{collections::BTreeMap, io, path::Path};

use anyhow::{Context, ensure};
use quorate_host::Identity;
use quorate_raft::NodeId;
use quorate_vfs::{Open, Vfs};

use crate::{
    codec::{Decoder, Encoder, unseal},
    error::REPLACE_ADVICE,
    replicated::Record,
};

const FILE: &str = "library";
const MAGIC: &[u8; 8] = b"QLIBSELF";
const FIRST_VERSION: u8 = 1;
/// Written only with incarnations. An earlier release would run such a replica under its node's id.
const VERSION: u8 = 2;
/// The most bytes read from the file, which is more than the records of all members need.
const READ_BYTES: u64 = 1 << 20;

/// The file's content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalFile {
    /// The program's number for this member.
    pub(crate) id: u64,
    pub(crate) name_hash: u64,
    /// The command version assumed for a member that has never connected.
    pub(crate) oldest_version: u8,
    /// The member replaced a damaged one here, so an on-disk state may be ahead of a new log.
    pub(crate) is_successor: bool,
    /// The cluster that `hints` describe.
    pub(crate) cluster_id: u64,
    /// The members as they were last known; empty while they are the initial members.
    pub(crate) hints: Vec<Record>,
    pub(crate) incarnations: Incarnations,
}

/// The incarnation of the replica of a group that this directory has, or had last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Incarnation {
    pub(crate) number: u64,
    /// It has not run yet, so a tombstone is its predecessor's.
    pub(crate) is_pending: bool,
}

impl Incarnation {
    /// Whether a replica of the incarnation `wanted` may be made, where the log has none.
    pub(crate) fn allows(self, wanted: u64, has_tombstone: bool) -> bool {
        wanted > self.number || (wanted == self.number && (self.is_pending || !has_tombstone))
    }
}

/// The incarnations above 0, by group. They do not hold for a successor, or in a forced cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Incarnations {
    /// The ids of the cluster and the node.
    owner: (u64, NodeId),
    groups: BTreeMap<u64, Incarnation>,
}

impl Incarnations {
    pub(crate) fn get(&self, cluster_id: u64, node: NodeId, group: u64) -> Incarnation {
        let found = self.groups.get(&group).filter(|_| self.owner == (cluster_id, node));
        found.copied().unwrap_or_default()
    }

    pub(crate) fn all(&self, cluster_id: u64, node: NodeId) -> BTreeMap<u64, u64> {
        let valid = self.groups.iter().filter(|_| self.owner == (cluster_id, node));
        valid.map(|(group, incarnation)| (*group, incarnation.number)).collect()
    }

    /// Also forgets each group that `is_gone` for good.
    pub(crate) fn set(
        &mut self,
        of: &Identity,
        group: u64,
        incarnation: Incarnation,
        is_gone: impl Fn(u64) -> bool,
    ) {
        let before = std::mem::replace(&mut self.owner, (of.cluster_id, of.me));
        self.groups.retain(|id, _| before == self.owner && !is_gone(*id));
        self.groups.insert(group, incarnation);
    }

    fn encode<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        to.u64(self.owner.0).u64(self.owner.1.0);
        to.list(&self.groups, |to, (id, it)| to.u64(*id).u64(it.number).flag(it.is_pending))
    }

    fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        let owner = (from.u64()?, from.node()?);
        let groups = from.list(|from| {
            Some((from.u64()?, Incarnation { number: from.u64()?, is_pending: from.flag()? }))
        })?;
        Some(Self { owner, groups })
    }
}

impl LocalFile {
    /// `None` in a directory that is new, or of an earlier release.
    pub(super) fn read(vfs: &dyn Vfs, dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = dir.join(FILE);
        let read = || {
            let file = vfs.open(&path, Open::Read)?;
            let mut bytes = vec![0; file.size_bytes()?.min(READ_BYTES).try_into().unwrap_or(0)];
            file.read_exact_at(&mut bytes, 0).map(|()| bytes)
        };
        let bytes = match read() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("read {}", path.display()))?,
        };
        let version = bytes.strip_prefix(MAGIC).and_then(<[u8]>::first).unwrap_or(&VERSION);
        ensure!(
            *version <= VERSION,
            "{}: unknown version of the format: it says {version}, and this program reads up to {VERSION}",
            path.display()
        );
        let found = unseal(&bytes).and_then(|content| {
            Decoder::whole(content.get(MAGIC.len() + 1..)?, |from| {
                Some(Self {
                    id: from.u64()?,
                    name_hash: from.u64()?,
                    oldest_version: from.u8()?,
                    is_successor: from.flag()?,
                    cluster_id: from.u64()?,
                    hints: from.list(Record::decode)?,
                    incarnations: if *version == VERSION {
                        Incarnations::decode(from)?
                    } else {
                        Incarnations::default()
                    },
                })
            })
        });
        found.map(Some).with_context(|| format!("{} is corrupt: {REPLACE_ADVICE}", path.display()))
    }

    /// Replaces the file atomically and durably.
    pub(crate) fn write(&self, vfs: &dyn Vfs, dir: &Path) -> anyhow::Result<()> {
        let bytes = Encoder::collect(|to| {
            let version = if self.incarnations.groups.is_empty() { FIRST_VERSION } else { VERSION };
            to.raw(MAGIC).u8(version).u64(self.id).u64(self.name_hash);
            to.u8(self.oldest_version).flag(self.is_successor).u64(self.cluster_id);
            to.list(&self.hints, |to, hint| hint.encode(to));
            if version == VERSION { self.incarnations.encode(to).seal() } else { to.seal() }
        });
        let path = dir.join(FILE);
        let write = || {
            let draft = path.with_extension("new");
            let file = vfs.open(&draft, Open::Create)?;
            file.set_len(0)?;
            file.write_all_at(&bytes, 0)?;
            file.sync_data()?;
            vfs.rename(&draft, &path)?;
            vfs.sync_dir(dir)
        };
        write().with_context(|| format!("write {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use quorate_vfs::{MemoryVfs, write_durably};

    use super::*;

    #[test]
    fn replica_that_may_have_voted_is_not_made_again() {
        for (is_pending, has_tombstone, least) in
            [(false, false, 2), (true, true, 2), (false, true, 3)]
        {
            let allows =
                |wanted: &u64| Incarnation { number: 2, is_pending }.allows(*wanted, has_tombstone);
            assert!((0..5).filter(allows).eq(least..5));
        }
    }

    #[test]
    fn incarnations_of_the_fixture_hold_for_their_cluster_and_node_alone() {
        let vfs = MemoryVfs::new();
        let dir = Path::new("data");
        vfs.create_dir_all(dir).unwrap();
        write_durably(&vfs, &dir.join(FILE), include_bytes!("../../testdata/library-2")).unwrap();
        let mut incarnations = LocalFile::read(&vfs, dir).unwrap().unwrap().incarnations;
        let me = NodeId(2);
        let incarnation = Incarnation { number: 3, is_pending: true };
        assert_eq!(incarnations.get(5, me, 7), incarnation);
        assert_eq!(
            [incarnations.get(6, me, 7), incarnations.get(5, NodeId(3), 7)],
            [Incarnation::default(); 2]
        );
        for (cluster_id, new, gone, left) in
            [(5, 8, 0, &[7, 8][..]), (5, 9, 7, &[8, 9]), (6, 7, 0, &[7])]
        {
            let identity = Identity { cluster_id, me, members: BTreeMap::new() };
            incarnations.set(&identity, new, incarnation, |group| group == gone);
            assert!(incarnations.all(cluster_id, me).keys().eq(left));
        }
        assert!(incarnations.all(5, me).is_empty());
    }
}
