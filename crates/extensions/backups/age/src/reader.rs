//! Decrypts a file at any offset, and diagnoses a file that fails to decrypt.

use std::{
    collections::VecDeque,
    fmt,
    io::{self, Read, Seek, SeekFrom},
};

use crate::{
    BackupIdentities, ReadBackKey,
    error::{Error, Result},
    header::{AGE_HEADER_BYTES_MAX, Header, Stanza},
    kdf::FileKey,
    payload::{CHUNK_BYTES, PayloadKey, SALT_BYTES, TAG_BYTES},
};

const PLAIN_BYTES: u64 = CHUNK_BYTES as u64;
const SEALED_BYTES: u64 = (CHUNK_BYTES + TAG_BYTES) as u64;
/// The decrypted chunks that are kept: a walk of a tree alternates between a few places.
pub(crate) const CACHED_CHUNKS_MAX: usize = 8;
/// The search distance for the true number of a chunk that fails. A chunk not found within it
/// counts as altered.
pub(crate) const REORDER_CHUNKS_MAX: u64 = 1024;

/// The bytes of a file, at any offset.
pub trait AgeInput: Read + Seek + Send {}

impl<T: Read + Seek + Send> AgeInput for T {}

/// The plaintext of an encrypted file.
pub struct AgeFile {
    input: Box<dyn AgeInput>,
    key: PayloadKey,
    /// The offsets of the first chunk and of the end of the file.
    start: u64,
    end: u64,
    chunks: u64,
    /// The most recently used is last.
    pub(crate) cache: VecDeque<(u64, Vec<u8>)>,
    position: u64,
}

impl AgeFile {
    /// Opens a file, and authenticates all of it. `progress` is called with the bytes processed.
    pub fn open(
        input: Box<dyn AgeInput>,
        identities: &BackupIdentities,
        progress: &dyn Fn(u64),
    ) -> Result<Self> {
        Self::open_by(input, &|stanzas| identities.open(stanzas), progress)
    }

    /// The same for the writer of the file.
    pub fn read_back(input: Box<dyn AgeInput>, key: &ReadBackKey) -> Result<Self> {
        Self::open_by(input, &|_| Ok(key.0.clone()), &|_| {})
    }

    /// The size of the plaintext.
    pub fn size_bytes(&self) -> u64 {
        (self.end - self.start).saturating_sub(self.chunks * TAG_BYTES as u64)
    }

    fn open_by(
        mut input: Box<dyn AgeInput>,
        file_key: &dyn Fn(&[Stanza]) -> Result<FileKey>,
        progress: &dyn Fn(u64),
    ) -> Result<Self> {
        let end = input.seek(SeekFrom::End(0))?;
        let mut first = Vec::new();
        input.rewind()?;
        input.by_ref().take(AGE_HEADER_BYTES_MAX as u64).read_to_end(&mut first)?;
        let header = Header::parse(&first)?;
        let file_key = file_key(&header.stanzas)?;
        header.authenticate(&file_key)?;
        let start = (header.size_bytes + SALT_BYTES) as u64;
        let mut salt = [0; SALT_BYTES];
        if end <= start {
            return Err(Error::Truncated(end));
        }
        input.seek(SeekFrom::Start(header.size_bytes as u64))?;
        input.read_exact(&mut salt)?;
        let key = PayloadKey::new(&file_key, &salt)?;
        let chunks = (end - start).div_ceil(SEALED_BYTES);
        let mut file = Self { input, key, start, end, chunks, cache: VecDeque::new(), position: 0 };
        for number in 0..chunks {
            progress(file.chunk(number)?.len() as u64);
        }
        Ok(file)
    }

    fn chunk(&mut self, number: u64) -> Result<&[u8]> {
        let cached = self.cache.iter().position(|(cached, _)| *cached == number);
        let entry = if let Some(entry) = cached.and_then(|at| self.cache.remove(at)) {
            entry
        } else {
            let oldest = (self.cache.len() >= CACHED_CHUNKS_MAX).then(|| self.cache.pop_front());
            let mut chunk = oldest.flatten().unwrap_or_default().1;
            self.read_sealed(number, &mut chunk)?;
            let is_authentic = self.key.open(number, number + 1 == self.chunks, &mut chunk);
            if !is_authentic || (chunk.is_empty() && number > 0) {
                self.read_sealed(number, &mut chunk)?;
                return Err(self.diagnose(number, &chunk));
            }
            (number, chunk)
        };
        self.cache.push_back(entry);
        Ok(self.cache.back().map_or(&[], |(_, chunk)| chunk))
    }

    fn read_sealed(&mut self, number: u64, chunk: &mut Vec<u8>) -> io::Result<()> {
        let offset = self.start + number * SEALED_BYTES;
        chunk.resize(usize::try_from(SEALED_BYTES.min(self.end - offset)).unwrap_or_default(), 0);
        self.input.seek(SeekFrom::Start(offset))?;
        self.input.read_exact(chunk)
    }

    /// Tries the nonces that the chunk would have in another place.
    fn diagnose(&self, expected: u64, sealed: &[u8]) -> Error {
        let opens = |number, is_last| self.key.open(number, is_last, &mut sealed.to_vec());
        let offset = self.start + expected * SEALED_BYTES;
        let is_last = expected + 1 == self.chunks;
        let is_full = sealed.len() as u64 == SEALED_BYTES;
        let mut near = expected.saturating_sub(REORDER_CHUNKS_MAX)..=expected + REORDER_CHUNKS_MAX;
        let fits = |number: u64| {
            (is_full && opens(number, false))
                || ((is_last || number + 1 == self.chunks) && opens(number, true))
        };
        if opens(expected, !is_last) {
            if is_last {
                Error::Truncated(self.end)
            } else {
                Error::Extended(offset + SEALED_BYTES)
            }
        } else if let Some(found) = near.find(|number| *number != expected && fits(*number)) {
            Error::Reordered { expected, found }
        } else if is_last {
            Error::BadEnd(offset)
        } else {
            Error::Altered(offset)
        }
    }
}

impl Read for AgeFile {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        if self.position >= self.size_bytes() {
            return Ok(0);
        }
        let within = usize::try_from(self.position % PLAIN_BYTES).unwrap_or_default();
        let mut rest = self.chunk(self.position / PLAIN_BYTES)?.get(within..).unwrap_or_default();
        let count = rest.read(room)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for AgeFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(by) => self.size_bytes().checked_add_signed(by),
            SeekFrom::Current(by) => self.position.checked_add_signed(by),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

impl fmt::Debug for AgeFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AgeFile").field("chunks", &self.chunks).finish_non_exhaustive()
    }
}
