//! The file `generation`: how far this directory has come, and how far each peer's had.
//!
//! A copy of a directory has the same ids as the original. But the original goes on counting, and
//! its peers remember the count. Each start draws a number too, so a copy that is started again and
//! again does not pass for the original.

use std::{collections::BTreeMap, io};

use anyhow::{Context, ensure};
use quorate_host::Host;
use quorate_raft::NodeId;
use quorate_vfs::{read_at_most, write_durably};

use crate::{
    Config, FatalKind,
    codec::{Decoder, Encoder, unseal},
    error::REPLACE_ADVICE,
};

const FILE: &str = "generation";
const MAGIC: &[u8; 8] = b"QLIBGENS";
const VERSION: u8 = 1;
/// The number of its own starts that a directory remembers.
const STARTS_KEPT: usize = 64;
/// The most bytes read from the file, which is more than all members' generations need.
const GENERATIONS_READ_BYTES: usize = 1 << 20;

/// A point in the life of a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Generation {
    /// Counts the starts, from 1.
    start: u64,
    /// Drawn at that start.
    nonce: u64,
    /// Counts the intervals since then in which the log was written.
    pub(crate) step: u64,
}

impl Generation {
    pub(crate) fn is_same_start(self, other: Self) -> bool {
        (self.start, self.nonce) == (other.start, other.nonce)
    }

    /// Whether a directory with these `starts`, oldest first, has been at this point. A start that
    /// is too old to be listed counts as passed.
    pub(crate) fn is_within(self, starts: &[Self]) -> bool {
        starts.first().is_some_and(|oldest| self.start < oldest.start)
            || starts.iter().any(|it| it.is_same_start(self) && it.step >= self.step)
    }

    pub(crate) fn encode(self, to: &mut Encoder) -> &mut Encoder {
        to.u64(self.start).u64(self.nonce).u64(self.step)
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        Some(Self { start: from.u64()?, nonce: from.u64()?, step: from.u64()? })
    }
}

/// The file's content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Generations {
    /// The last generation of each start, oldest first.
    pub(crate) own: Vec<Generation>,
    /// The newest generation that each peer has shown.
    pub(crate) peers: BTreeMap<NodeId, Generation>,
    /// The evidence that this directory is an old copy; empty if there is none.
    pub(crate) evidence: String,
}

/// A file with other ids is left from before a replacement, a restore or a forced cluster.
fn ids(host: &Host) -> [u64; 3] {
    [host.identity.cluster_id, host.identity.me.0, host.peer_info().directory.0]
}

impl Generations {
    /// Empty in a directory that is new, or of an earlier release. Refuses a known old copy.
    pub(super) fn read(host: &Host, config: &Config) -> anyhow::Result<Self> {
        let path = config.data_dir.join(FILE);
        let bytes = match read_at_most(&*host.vfs, &path, GENERATIONS_READ_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            read => read.with_context(|| format!("read {}", path.display()))?,
        };
        let version = bytes.strip_prefix(MAGIC).and_then(<[u8]>::first).unwrap_or(&VERSION);
        ensure!(
            *version <= VERSION,
            "{} has version {version}: use a later release",
            path.display()
        );
        let found = unseal(&bytes).and_then(|content| {
            Decoder::whole(content.get(MAGIC.len() + 1..)?, |from| {
                let ids = [from.u64()?, from.u64()?, from.u64()?];
                let own = from.list(Generation::decode)?;
                let peers = from.list(|from| Some((from.node()?, Generation::decode(from)?)))?;
                Some((ids, Self { own, peers, evidence: from.text()? }))
            })
        });
        let (owner, found) = found.ok_or_else(|| {
            FatalKind::Damaged.error(format!("{} is corrupt: {REPLACE_ADVICE}", path.display()))
        })?;
        let found = if owner == ids(host) { found } else { Self::default() };
        found.check(config).map(|()| found)
    }

    /// Replaces the file atomically and durably.
    pub(crate) fn write(&self, host: &Host) -> anyhow::Result<()> {
        let [cluster, node, directory] = ids(host);
        let path = host.config.data_dir.join(FILE);
        let bytes = Encoder::collect(|to| {
            to.raw(MAGIC).u8(VERSION).u64(cluster).u64(node).u64(directory);
            to.list(&self.own, |to, it| it.encode(to));
            to.list(&self.peers, |to, (node, it)| it.encode(to.u64(node.0)));
            to.bytes(&self.evidence).seal()
        });
        write_durably(&*host.vfs, &path, &bytes)
            .with_context(|| format!("write {}", path.display()))
    }

    /// Fails if the directory is known to be an old copy.
    pub(crate) fn check(&self, config: &Config) -> anyhow::Result<()> {
        ensure!(
            self.evidence.is_empty(),
            FatalKind::Mismatch.error(format!(
                "member {} has forgotten votes or acknowledged commands: {}. {} is an old copy, or \
                 its disk loses synced writes. Put the directory back as it was when the member \
                 last ran, or {REPLACE_ADVICE}. If no majority is left for that, force a new \
                 cluster on the member with the newest data",
                config.me,
                self.evidence,
                config.data_dir.display()
            ))
        );
        Ok(())
    }

    pub(crate) fn current(&self) -> Generation {
        self.own.last().copied().unwrap_or_default()
    }

    /// Counts a start.
    pub(crate) fn begin(&mut self, nonce: u64) {
        self.own.push(Generation { start: self.current().start.saturating_add(1), nonce, step: 0 });
        self.own.drain(..self.own.len().saturating_sub(STARTS_KEPT));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_lacks_later_steps_and_starts_however_often_it_starts() {
        let mut original = Generations::default();
        original.begin(1);
        let mut copy = original.clone();
        let shared = original.current();
        original.own[0].step += 1;
        let stepped = original.current();
        original.begin(2);
        for nonce in 10..20 {
            copy.begin(nonce);
            assert!(shared.is_within(&copy.own));
            for later in [stepped, original.current()] {
                assert!(later.is_within(&original.own) && !later.is_within(&copy.own));
            }
        }
    }

    #[test]
    fn peer_that_missed_many_starts_accuses_no_directory() {
        let mut directory = Generations::default();
        directory.begin(0);
        let known = directory.current();
        (1..200).for_each(|nonce| directory.begin(nonce));
        assert_eq!(directory.own.len(), STARTS_KEPT);
        assert!(known.is_within(&directory.own));
    }
}
