//! Encrypts a stream.

use std::{
    fmt,
    io::{self, Write},
};

use crate::{
    BackupRecipients,
    error::Result,
    header,
    kdf::{FileKey, random},
    payload::{CHUNK_BYTES, PayloadKey, TAG_BYTES},
};

/// Encrypts the data written to it. Without [`finish`](Self::finish) the file is rejected as
/// truncated, and after an error the writer accepts no more data.
pub struct AgeWriter<W> {
    out: W,
    file_key: FileKey,
    key: PayloadKey,
    /// A full chunk waits here until it is known whether it is the last.
    chunk: Vec<u8>,
    number: u64,
    has_failed: bool,
}

/// Opens the one file that was just written, so that its writer can verify it without the private
/// key. It exists in memory only.
pub struct ReadBackKey(pub(crate) FileKey);

impl<W: Write> AgeWriter<W> {
    /// Draws a file key, and writes the header.
    pub fn begin(mut out: W, recipients: &BackupRecipients) -> Result<Self> {
        let file_key = random()?;
        let salt = random()?;
        out.write_all(&header::encode(&recipients.wrap(&file_key)?, &file_key)?)?;
        out.write_all(&*salt)?;
        let key = PayloadKey::new(&file_key, &salt)?;
        let chunk = Vec::with_capacity(CHUNK_BYTES + TAG_BYTES);
        Ok(Self { out, file_key, key, chunk, number: 0, has_failed: false })
    }

    /// Writes the last chunk, and flushes.
    pub fn finish(mut self) -> Result<ReadBackKey> {
        self.emit(true)?;
        self.out.flush()?;
        Ok(ReadBackKey(self.file_key))
    }

    fn emit(&mut self, is_last: bool) -> io::Result<()> {
        // Sealing a chunk again would use its nonce twice.
        if std::mem::replace(&mut self.has_failed, true) {
            return Err(io::Error::other("an earlier write of the encrypted file failed"));
        }
        self.key.seal(self.number, is_last, &mut self.chunk)?;
        self.out.write_all(&self.chunk)?;
        self.chunk.clear();
        self.number += 1;
        self.has_failed = false;
        Ok(())
    }
}

impl<W: Write> Write for AgeWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() >= CHUNK_BYTES && !bytes.is_empty() {
            self.emit(false)?;
        }
        let taken = bytes.get(..CHUNK_BYTES.saturating_sub(self.chunk.len())).unwrap_or(bytes);
        self.chunk.extend_from_slice(taken);
        Ok(taken.len())
    }

    /// The open chunk stays: only the last may be short.
    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl<W> fmt::Debug for AgeWriter<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AgeWriter").field("number", &self.number).finish_non_exhaustive()
    }
}

impl fmt::Debug for ReadBackKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadBackKey").finish_non_exhaustive()
    }
}
