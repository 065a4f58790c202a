//! Frames: their numbers, compression and checksums.
//!
//! A frame's header has a checksum of its own, which distinguishes a misplaced frame from a damaged
//! one, and a damaged length from a truncated file.

use std::io::{Read, Write};

use bytes::{Buf, BufMut, Bytes};
use sha2::{Digest, Sha256};

use crate::{
    BackupContents, BackupFileInfo, Error,
    error::{Result, during},
};

/// The first bytes of a backup of regions.
const MAGIC: &[u8; 8] = b"QREGIONS";
const VERSION: u32 = 1;
/// Number, kind, the body's size, its compressed size, and the CRC-32C of those.
pub(super) const HEADER_BYTES: usize = 8 + 1 + 4 + 4 + 4;
pub(super) const DIGEST_BYTES: usize = 32;
/// The size of a frame's body, compressed or not: twice the largest write.
pub(super) const BACKUP_FRAME_BYTES_MAX: usize = 16 << 20;

/// The position in a file, and the hash of all bytes before it.
#[derive(Clone, Default)]
pub(super) struct Chain {
    pub(super) offset: u64,
    pub(super) frames: u64,
    hash: Sha256,
    pub(super) last_digest: [u8; DIGEST_BYTES],
}

impl Chain {
    fn absorb(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.offset += bytes.len() as u64;
    }

    /// Ends a frame. Returns the digest that belongs there.
    fn seal(&mut self) -> [u8; DIGEST_BYTES] {
        self.frames += 1;
        self.last_digest = self.hash.clone().finalize().into();
        self.last_digest
    }

    pub(super) fn info(&self, contents: BackupContents) -> BackupFileInfo {
        let checksum = format!("{:x}", Bytes::copy_from_slice(&self.last_digest));
        BackupFileInfo { contents, size_bytes: self.offset, checksum }
    }
}

pub(crate) struct FrameWriter<'w> {
    out: &'w mut dyn Write,
    pub(super) chain: Chain,
}

impl<'w> FrameWriter<'w> {
    pub(crate) fn begin(out: &'w mut dyn Write) -> Result<Self> {
        let mut writer = Self { out, chain: Chain::default() };
        writer.write(MAGIC)?;
        writer.write(&VERSION.to_le_bytes())?;
        Ok(writer)
    }

    pub(crate) fn push(&mut self, kind: u8, body: &[u8]) -> Result<()> {
        let compressed = lz4_flex::block::compress(body);
        let mut header = Vec::with_capacity(HEADER_BYTES);
        header.put_u64_le(self.chain.frames);
        header.put_u8(kind);
        for size in [body.len(), compressed.len()] {
            let fitting = u32::try_from(size).ok().filter(|_| size <= BACKUP_FRAME_BYTES_MAX);
            header.put_u32_le(fitting.ok_or_else(|| {
                Error::Refused(format!("a pair of {size} bytes is too large for a backup"))
            })?);
        }
        header.put_u32_le(crc32c::crc32c(&header));
        self.write(&header)?;
        self.write(&compressed)?;
        let digest = self.chain.seal();
        self.write(&digest)
    }

    pub(super) fn flush(&mut self) -> Result<()> {
        self.out.flush().map_err(during("write the backup"))
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.chain.absorb(bytes);
        self.out.write_all(bytes).map_err(during("write the backup"))
    }
}

pub(crate) struct FrameReader<'r> {
    input: &'r mut dyn Read,
    pub(super) chain: Chain,
}

impl<'r> FrameReader<'r> {
    pub(crate) fn begin(input: &'r mut dyn Read) -> Result<Self> {
        let mut reader = Self { input, chain: Chain::default() };
        if !MAGIC.starts_with(&reader.up_to(MAGIC.len())?) {
            return Err(Error::NotABackup);
        }
        match reader.exactly(size_of::<u32>())?.get_u32_le() {
            VERSION => Ok(reader),
            0 => Err(Error::Damaged { offset: 8, what: "there is no version 0" }),
            later => Err(Error::NewerFormat(later)),
        }
    }

    /// Continues `chain`, at whose offset `input` stands.
    pub(super) fn resume(input: &'r mut dyn Read, chain: Chain) -> Self {
        Self { input, chain }
    }

    /// The offset of the next frame.
    pub(crate) fn offset(&self) -> u64 {
        self.chain.offset
    }

    /// The next frame's kind and body.
    pub(crate) fn next(&mut self) -> Result<(u8, Bytes)> {
        let offset = self.chain.offset;
        let expected = self.chain.frames;
        let damaged = |what| Error::Damaged { offset, what };
        let mut header = self.exactly(HEADER_BYTES)?;
        let mut fields = header.split_to(HEADER_BYTES - size_of::<u32>());
        if crc32c::crc32c(&fields) != header.get_u32_le() {
            return Err(damaged("the checksum of a frame's header is wrong"));
        }
        let found = fields.get_u64_le();
        let kind = fields.get_u8();
        if found != expected {
            return Err(Error::OutOfOrder { offset, expected, found });
        }
        let size = fields.get_u32_le() as usize;
        let compressed_size = fields.get_u32_le() as usize;
        if size.max(compressed_size) > BACKUP_FRAME_BYTES_MAX {
            return Err(damaged("a frame is too large"));
        }
        let compressed = self.exactly(compressed_size)?;
        let digest = self.chain.seal();
        if *self.exactly(DIGEST_BYTES)? != digest {
            return Err(damaged("a frame's SHA-256 is wrong"));
        }
        let body = lz4_flex::block::decompress(&compressed, size).ok();
        let body = body.filter(|body| body.len() == size);
        Ok((kind, body.ok_or_else(|| damaged("a frame cannot be decompressed"))?.into()))
    }

    pub(crate) fn expect_end(&mut self) -> Result<()> {
        let offset = self.chain.offset;
        if self.up_to(1)?.is_empty() {
            Ok(())
        } else {
            Err(Error::Damaged { offset, what: "bytes follow the last frame" })
        }
    }

    fn exactly(&mut self, length: usize) -> Result<Bytes> {
        let bytes = self.up_to(length)?;
        if bytes.len() == length { Ok(bytes) } else { Err(Error::Incomplete(self.chain.offset)) }
    }

    fn up_to(&mut self, length: usize) -> Result<Bytes> {
        let mut bytes = Vec::with_capacity(length);
        let read = Read::take(&mut *self.input, length as u64).read_to_end(&mut bytes);
        read.map_err(during("read the backup"))?;
        self.chain.absorb(&bytes);
        Ok(bytes.into())
    }
}
