//! The receiver's side.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{Record, SnapshotError, SnapshotHead, chunk::Chain, record::Decoder};
use quorate_vfs::{Open, Vfs, VfsFile};

/// Received data is synced after this many bytes, so that the last chunk of a large snapshot takes
/// no longer than the others.
const UNSYNCED_BYTES_MAX: u64 = 64 << 20;

/// The result of accepting a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The chunk with this sequence number is expected next.
    Wants(u64),
    /// The snapshot is complete and durable.
    Complete,
}

/// A snapshot that is being received into a file.
#[derive(Debug)]
pub struct IncomingSnapshot {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
    file: Box<dyn VfsFile>,
    offset: u64,
    /// The offset up to which the file is durable.
    synced: u64,
    chain: Chain,
    decoder: Decoder,
    head: Option<SnapshotHead>,
    /// The sender knows the receiver's pieces, and may omit them.
    may_lack: bool,
    /// The file or the stream can't be trusted any more.
    failed: bool,
}

impl IncomingSnapshot {
    /// Starts with an empty file at `path`; an existing file is truncated.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn create(vfs: Arc<dyn Vfs>, path: &Path) -> Result<Self, SnapshotError> {
        let file = vfs.open(path, Open::Create).map_err(SnapshotError::io(path, "create"))?;
        file.set_len(0).map_err(SnapshotError::io(path, "empty"))?;
        Ok(Self {
            vfs,
            path: path.to_owned(),
            file,
            offset: 0,
            synced: 0,
            chain: Chain::default(),
            decoder: Decoder::default(),
            head: None,
            may_lack: false,
            failed: false,
        })
    }

    /// The path of its file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The snapshot's head, once it has arrived.
    pub fn head(&self) -> Option<&SnapshotHead> {
        self.head.as_ref()
    }

    /// Allows the sender to [omit](super::SnapshotWriter::leave_out) what the receiver already has.
    pub fn allow_lacks(&mut self) {
        self.may_lack = true;
    }

    /// The transfer's salt, once the first chunk has arrived.
    pub fn salt(&self) -> u64 {
        self.chain.salt
    }

    /// Bytes received so far.
    pub fn received_bytes(&self) -> u64 {
        self.offset
    }

    /// The sequence number of the next expected chunk.
    pub fn next_sequence(&self) -> u64 {
        self.chain.next
    }

    /// Whether the snapshot is complete and durable.
    pub fn is_complete(&self) -> bool {
        self.chain.complete && !self.failed
    }

    /// Accepts the next chunk's [`Chunk::bytes`](super::Chunk). After the last chunk, the whole
    /// snapshot is durable.
    ///
    /// # Errors
    /// [`SnapshotError::Refused`] for a chunk that is damaged or not the next: nothing changed.
    /// After any other error the snapshot is lost; start again.
    pub fn accept(&mut self, bytes: &[u8]) -> Result<Progress, SnapshotError> {
        if self.failed {
            return Err(self.corrupt("an earlier chunk failed".into()));
        }
        let expected = self.chain.next;
        let refuse = |what| SnapshotError::Refused { expected, what };
        let chunk = self.chain.check(bytes).map_err(refuse)?;
        self.failed = true;
        self.decoder.push(chunk.payload);
        self.take_records()?;
        self.file
            .write_all_at(bytes, self.offset)
            .map_err(SnapshotError::io(&self.path, "write"))?;
        self.offset += bytes.len() as u64;
        if chunk.last {
            self.finish()?;
        } else if self.offset - self.synced >= UNSYNCED_BYTES_MAX {
            self.file.sync_data().map_err(SnapshotError::io(&self.path, "sync"))?;
            self.synced = self.offset;
        }
        self.chain.follow(chunk);
        self.failed = false;
        Ok(if chunk.last { Progress::Complete } else { Progress::Wants(self.chain.next) })
    }

    /// Abandons the snapshot and removes its file.
    ///
    /// # Errors
    /// [`SnapshotError::Io`]. The file is then removed when the directory is next opened.
    pub fn discard(self) -> Result<(), SnapshotError> {
        let Self { vfs, path, file, .. } = self;
        drop(file);
        vfs.remove(&path).map_err(SnapshotError::io(&path, "remove"))
    }

    /// Validates the complete records, and keeps only the head.
    fn take_records(&mut self) -> Result<(), SnapshotError> {
        while let Some(record) = self.decoder.next().map_err(|what| self.corrupt(what))? {
            match record {
                Record::Head(head) => self.head = Some(head),
                Record::Kept(..) if !self.may_lack => {
                    return Err(
                        self.corrupt("the snapshot omits data, but no delta was requested".into())
                    );
                }
                Record::Table(_) | Record::Pair(..) | Record::Kept(..) | Record::End { .. } => {}
            }
        }
        Ok(())
    }

    fn finish(&self) -> Result<(), SnapshotError> {
        if self.decoder.has_rest() || !self.decoder.ended {
            return Err(self.corrupt("the stream ends inside a record".into()));
        }
        self.file.sync_data().map_err(SnapshotError::io(&self.path, "sync"))?;
        let dir = self.path.parent().unwrap_or(Path::new("."));
        self.vfs.sync_dir(dir).map_err(SnapshotError::io(dir, "sync"))
    }

    fn corrupt(&self, what: String) -> SnapshotError {
        let (location, offset) = ("stream".into(), self.decoder.position());
        SnapshotError::Corrupt { location, offset, what }
    }
}
