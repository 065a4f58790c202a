//! The receiver's side.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use quorate_engine::{FileImport, IMPORTED_SUFFIX};
use quorate_vfs::{Open, Vfs, VfsFile};

use super::{
    Record, SnapshotError, SnapshotHead,
    chunk::{Chain, Decoded},
    record::Decoder,
};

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

/// A snapshot that is being received into a file, and into table files beside that.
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
    /// The receiver of table files, if the sender may send them and they are not complete.
    import: Option<Box<dyn FileImport>>,
    /// The listing of the table files, once all of them are there.
    listing: Option<Bytes>,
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
            import: None,
            listing: None,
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

    /// Allows the sender to [send table files](super::SnapshotWriter::send_files). `import` must
    /// write them to the directory of this snapshot's file.
    pub fn allow_files(&mut self, import: Box<dyn FileImport>) {
        self.import.get_or_insert(import);
    }

    /// Whether the sender may send table files.
    pub fn allows_files(&self) -> bool {
        self.import.is_some()
    }

    /// Whether the state comes as table files.
    pub fn is_files(&self) -> bool {
        self.chain.is_files
    }

    /// The bytes of table files that are still to come, once the sender has listed them.
    pub fn missing_file_bytes(&self) -> Option<u64> {
        self.import.as_ref()?.missing_bytes()
    }

    /// The listing of a complete snapshot of table files.
    pub(crate) fn listing(&self) -> Option<&[u8]> {
        self.listing.as_deref()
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
        if chunk.is_files {
            self.write_files(chunk)?;
            self.offset += bytes.len() as u64;
        } else {
            self.write_records(chunk, bytes)?;
        }
        self.chain.follow(chunk);
        self.failed = false;
        Ok(if chunk.last { Progress::Complete } else { Progress::Wants(self.chain.next) })
    }

    fn write_files(&mut self, chunk: Decoded<'_>) -> Result<(), SnapshotError> {
        let is_in_place = self.head.is_some() && !self.decoder.has_rest() && !self.decoder.ended;
        let Some(import) = self.import.as_mut().filter(|_| is_in_place) else {
            return Err(self.corrupt("table files are out of place, or were not requested".into()));
        };
        import.write(chunk.payload)?;
        if let Some(import) = self.import.take_if(|_| chunk.last) {
            self.listing = Some(import.finish()?);
        }
        Ok(())
    }

    /// Appends a chunk of records, whose encoding is `bytes`, to the file.
    fn write_records(&mut self, chunk: Decoded<'_>, bytes: &[u8]) -> Result<(), SnapshotError> {
        if self.chain.is_files {
            return Err(self.corrupt("records follow table files".into()));
        }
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
        Ok(())
    }

    /// Abandons the snapshot and removes its files.
    ///
    /// # Errors
    /// [`SnapshotError::Io`]. They are then removed when the directory is next opened.
    pub fn discard(self) -> Result<(), SnapshotError> {
        let Self { vfs, path, file, import, listing, .. } = self;
        let may_have_files = import.is_some() || listing.is_some() || self.failed;
        drop((file, import));
        if may_have_files {
            remove_imported(&*vfs, path.parent().unwrap_or(Path::new(".")))?;
        }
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
        let location = "stream".into();
        let offset = self.decoder.position();
        SnapshotError::Corrupt { location, offset, what }
    }
}

/// The names of the table files in `dir` that were received and are not installed.
pub(crate) fn imported_files(vfs: &dyn Vfs, dir: &Path) -> io::Result<Vec<String>> {
    let mut names = vfs.list(dir)?;
    names.retain(|name| name.ends_with(IMPORTED_SUFFIX));
    Ok(names)
}

/// Removes those files.
pub(crate) fn remove_imported(vfs: &dyn Vfs, dir: &Path) -> Result<(), SnapshotError> {
    for name in imported_files(vfs, dir).map_err(SnapshotError::io(dir, "list"))? {
        let path = dir.join(name);
        vfs.remove(&path).map_err(SnapshotError::io(&path, "remove"))?;
    }
    Ok(())
}
