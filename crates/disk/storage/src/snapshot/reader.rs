//! Reading a snapshot file.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    Record, SnapshotError,
    chunk::{self, CHUNK_HEADER_BYTES, Chain, Framing},
    record::{self, Decoder},
};
use quorate_vfs::{Open, Vfs, VfsFile};

/// Enough for the versions of the first chunk and of its stream.
const VERSIONS_BYTES: u64 = CHUNK_HEADER_BYTES as u64 + 5;

/// Reads the records of a snapshot file and checks every byte of it. Memory is one chunk and one
/// record.
#[derive(Debug)]
pub struct SnapshotReader {
    file: Arc<dyn VfsFile>,
    path: PathBuf,
    offset: u64,
    chain: Chain,
    decoder: Decoder,
}

impl SnapshotReader {
    /// Reads the file at `path`.
    ///
    /// # Errors
    /// [`SnapshotError::Io`] when it can't be opened.
    pub fn open(vfs: &dyn Vfs, path: &Path) -> Result<Self, SnapshotError> {
        let file = vfs.open(path, Open::Read).map_err(SnapshotError::io(path, "open"))?;
        let path = path.to_owned();
        let chain = Chain::default();
        let decoder = Decoder::default();
        Ok(Self { file: file.into(), path, offset: 0, chain, decoder })
    }

    /// Reads a backup of a release that saved this format, of either version; what follows the last
    /// chunk is ignored. `None` if the file at `path` is of another kind. No checksum is verified
    /// yet.
    ///
    /// # Errors
    /// [`SnapshotError::UnknownVersion`]; [`SnapshotError::Io`].
    pub fn of_backup(file: Arc<dyn VfsFile>, path: &Path) -> Result<Option<Self>, SnapshotError> {
        let size_bytes = file.size_bytes().map_err(SnapshotError::io(path, "measure"))?;
        let mut start = vec![0; usize::try_from(size_bytes.min(VERSIONS_BYTES)).unwrap_or(0)];
        file.read_exact_at(&mut start, 0).map_err(SnapshotError::io(path, "read"))?;
        let Some(version) = chunk::version(&start) else { return Ok(None) };
        let unknown = |found, offset| {
            let location = path.display().to_string();
            SnapshotError::UnknownVersion { location, found, offset }
        };
        let framing = Framing::of(version).ok_or_else(|| unknown(version, 3))?;
        let stream = start.get(framing.header_bytes()..).and_then(record::version);
        if let Some(found) = stream.filter(|found| *found > record::VERSION) {
            return Err(unknown(found, framing.header_bytes() + 1));
        }
        let path = path.to_owned();
        let chain = Chain::framed(framing);
        let decoder = Decoder::of_backup();
        Ok(Some(Self { file, path, offset: 0, chain, decoder }))
    }

    /// The next record; `None` after [`Record::End`], when the snapshot was complete.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`] with the offset of the chunk at fault; [`SnapshotError::Io`].
    pub fn next_record(&mut self) -> Result<Option<Record>, SnapshotError> {
        loop {
            let start = self.offset;
            match self.decoder.next() {
                Ok(Some(record)) => return Ok(Some(record)),
                Ok(None) if self.chain.complete => return self.finish(),
                Ok(None) => self.read_chunk()?,
                Err(what) => return Err(self.corrupt(start, what)),
            }
        }
    }

    /// The error for an invalid last record.
    pub(crate) fn reject(&self, what: String) -> SnapshotError {
        self.corrupt(self.offset, what)
    }

    fn finish(&self) -> Result<Option<Record>, SnapshotError> {
        if self.decoder.has_rest() || !self.decoder.ended {
            return Err(self.corrupt(self.offset, "the stream ends inside a record".into()));
        }
        Ok(None)
    }

    fn read_chunk(&mut self) -> Result<(), SnapshotError> {
        let framing = self.chain.framing;
        let header_bytes = self.chain.framing.header_bytes();
        let mut bytes = vec![0; header_bytes];
        self.read(&mut bytes, self.offset)?;
        let length = chunk::payload_bytes(&bytes, framing)
            .map_err(|what| self.corrupt(self.offset, what))?;
        bytes.resize(header_bytes + length, 0);
        let (_, payload) = bytes.split_at_mut(header_bytes);
        self.read(payload, self.offset + header_bytes as u64)?;
        let chunk = self.chain.check(&bytes).map_err(|what| self.corrupt(self.offset, what))?;
        self.decoder.push(chunk.payload);
        self.chain.follow(chunk);
        self.offset += bytes.len() as u64;
        Ok(())
    }

    fn read(&self, bytes: &mut [u8], offset: u64) -> Result<(), SnapshotError> {
        self.file.read_exact_at(bytes, offset).map_err(|error| {
            if error.kind() == std::io::ErrorKind::UnexpectedEof {
                self.corrupt(offset, "the file ends inside a chunk".into())
            } else {
                SnapshotError::io(&self.path, "read")(error)
            }
        })
    }

    fn corrupt(&self, offset: u64, what: String) -> SnapshotError {
        SnapshotError::Corrupt { location: self.path.display().to_string(), offset, what }
    }
}
