//! The file `library` in the data directory, which complements the host's `identity` file.

use std::{io, path::Path};

use anyhow::{Context, ensure};
use quorate_vfs::{Open, Vfs};

use crate::{
    codec::{Decoder, Encoder, unseal},
    error::REPLACE_ADVICE,
    replicated::Record,
};

const FILE: &str = "library";
const MAGIC: &[u8; 8] = b"QLIBSELF";
const VERSION: u8 = 1;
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
    /// The members as they were last known; empty while they are the founders.
    pub(crate) hints: Vec<Record>,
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
                })
            })
        });
        found.map(Some).with_context(|| format!("{} is corrupt: {REPLACE_ADVICE}", path.display()))
    }

    /// Replaces the file atomically and durably.
    pub(crate) fn write(&self, vfs: &dyn Vfs, dir: &Path) -> anyhow::Result<()> {
        let bytes = Encoder::collect(|to| {
            to.raw(MAGIC).u8(VERSION).u64(self.id).u64(self.name_hash);
            to.u8(self.oldest_version).flag(self.is_successor).u64(self.cluster_id);
            to.list(&self.hints, |to, hint| hint.encode(to)).seal()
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
