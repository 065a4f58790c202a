//! A stream of any length as objects: numbered parts, and a manifest that is written last.
//!
//! The manifest holds the parts' checksums and the end of the stream, so a short stream is one
//! object. Only the stream is compressed and then encrypted: a member has no private key, and reads
//! manifests to go on.

use std::{
    io::{self, Read, Seek, SeekFrom, Write},
    mem::take,
};

use bytes::{Buf, Bytes};
use prost::Message;
use quorate_age::{AgeFile, AgeWriter, BackupIdentities};
use quorate_archive_target::ReadAhead;
use quorate_tikv_proto::changes::JournalCursor;
use sha2::{Digest, Sha256};

use super::{
    RegionArchive,
    catalog::{Entry, PARTS},
};
use crate::{
    Error,
    error::{Result, during},
};

const MAGIC: &[u8; 8] = b"QARCHREG";
const VERSION: u32 = 1;
/// That of a compressed stream, which release 0.2.0 refuses.
const VERSION_COMPRESSED: u32 = 2;
/// The memory of a decompressor, as a power of two. The default level needs 2 MiB.
const WINDOW_LOG_MAX: u32 = 23;
const DIGEST_BYTES: usize = 32;
/// The size of a part.
pub(super) const BUNDLE_PART_BYTES: usize = 8 << 20;

/// The description of a base or an increment.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Manifest {
    /// Its own name in the regions' folder.
    #[prost(string, tag = "1")]
    pub(super) name: String,
    /// The timestamp in its parts' names.
    #[prost(uint64, tag = "2")]
    pub(super) stamp: u64,
    /// The SHA-256 of each part.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(super) parts: Vec<Bytes>,
    /// The stream after the last part.
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) tail: Bytes,
    #[prost(bool, tag = "5")]
    pub(super) is_encrypted: bool,
    /// The timestamp at which transactional keys were read.
    #[prost(uint64, tag = "6")]
    pub(super) to: u64,
    /// A timestamp from after the last read.
    #[prost(uint64, tag = "7")]
    pub(super) sealed: u64,
    /// Of an increment: the timestamp at which its chain began.
    #[prost(uint64, tag = "8")]
    pub(super) chain_start: u64,
    /// Of an increment: the places in the stores' journals from which the next one reads.
    #[prost(message, repeated, tag = "9")]
    pub(super) cursors: Vec<JournalCursor>,
    #[prost(bool, tag = "15")]
    pub(super) is_compressed: bool,
}

impl Manifest {
    fn part(&self, number: usize) -> String {
        Entry { timestamp: self.stamp, other: number as u64 }.name(PARTS)
    }
}

impl RegionArchive {
    /// Whether new objects are compressed, which members of release 0.2.0 cannot read.
    #[must_use]
    pub fn compressing(self, compresses: bool) -> Self {
        Self { compresses, ..self }
    }

    pub(super) fn manifest(&self, name: &str) -> Result<Manifest> {
        let damaged = |what| Error::Object { name: self.name(name), what };
        let mut object = self.object(name)?;
        let size = object.len().checked_sub(DIGEST_BYTES).filter(|size| *size >= MAGIC.len() + 4);
        let digest = object.split_off(size.ok_or_else(|| damaged("is too short"))?);
        let is_intact = *Sha256::digest(&object) == *digest;
        if *object.split_to(MAGIC.len()) != *MAGIC {
            return Err(damaged("is no object of the regions' archive"));
        }
        if object.get_u32_le() > VERSION_COMPRESSED {
            return Err(damaged("was written by a later version"));
        }
        let manifest = Manifest::decode(object).ok().filter(|_| is_intact);
        let manifest = manifest.ok_or_else(|| damaged("is damaged"))?;
        if manifest.name == name { Ok(manifest) } else { Err(damaged("has been renamed")) }
    }

    /// The stream of a manifest, decrypted and expanded.
    pub(super) fn stream(
        &self,
        manifest: Manifest,
        identities: Option<&BackupIdentities>,
    ) -> Result<Box<dyn Read>> {
        let Manifest { is_encrypted, is_compressed, .. } = manifest;
        let name = self.name(&manifest.name);
        let reader = BundleReader::new(self, manifest);
        let input: Box<dyn Read> = match (is_encrypted, identities) {
            (false, _) => Box::new(reader),
            (true, Some(keys)) => Box::new(AgeFile::open(Box::new(reader), keys, &|_| {})?),
            (true, None) => {
                return Err(Error::Object { name, what: "is encrypted: give --decrypt-with" });
            }
        };
        if !is_compressed {
            return Ok(input);
        }
        let mut expanded = zstd::Decoder::new(input).map_err(during("expand the archive"))?;
        expanded.window_log_max(WINDOW_LOG_MAX).map_err(during("expand the archive"))?;
        Ok(Box::new(expanded))
    }

    /// Reads a manifest and its parts back, and checks their checksums. It needs no private key.
    pub(super) fn verify(&self, name: &str) -> Result<()> {
        let manifest = self.manifest(name)?;
        let parts = manifest.parts.len();
        let mut reader = BundleReader::new(self, manifest);
        (0..parts).try_for_each(|number| reader.piece(number).map(drop))
    }

    fn object(&self, name: &str) -> Result<Bytes> {
        let name = self.name(name);
        self.target.get(&name)?.ok_or(Error::Object { name, what: "is missing" })
    }
}

/// Stores a stream's parts as they fill. Dropping it before the commit removes them.
pub(super) struct BundleWriter<'a> {
    archive: &'a RegionArchive,
    stamp: u64,
    parts: Vec<Bytes>,
    tail: Vec<u8>,
}

/// The writing end of a bundle's stream.
pub(super) enum Encoder<'w, 'a> {
    Direct(Sink<'w, 'a>),
    Compressed(Box<zstd::Encoder<'static, Sink<'w, 'a>>>),
}

/// The part of an [`Encoder`] after the compression.
pub(super) enum Sink<'w, 'a> {
    Plain(&'w mut BundleWriter<'a>),
    Encrypted(Box<AgeWriter<&'w mut BundleWriter<'a>>>),
}

impl<'a> BundleWriter<'a> {
    /// No other bundle may have the timestamp `stamp`.
    pub(super) fn new(archive: &'a RegionArchive, stamp: u64) -> Self {
        Self { archive, stamp, parts: Vec::new(), tail: Vec::new() }
    }

    pub(super) fn encoder(&mut self) -> Result<Encoder<'_, 'a>> {
        let archive = self.archive;
        let sink = match &archive.recipients {
            Some(recipients) => Sink::Encrypted(Box::new(AgeWriter::begin(self, recipients)?)),
            None => Sink::Plain(self),
        };
        if !archive.compresses {
            return Ok(Encoder::Direct(sink));
        }
        let writer = zstd::Encoder::new(sink, zstd::DEFAULT_COMPRESSION_LEVEL);
        Ok(Encoder::Compressed(Box::new(writer.map_err(during("write the backup"))?)))
    }

    /// Stores the manifest. Returns the size of all objects.
    pub(super) fn commit(mut self, name: &str, manifest: Manifest) -> Result<u64> {
        // The parts stay even after a failure, since the manifest may have arrived.
        let manifest = Manifest {
            name: name.to_owned(),
            stamp: self.stamp,
            parts: take(&mut self.parts),
            tail: take(&mut self.tail).into(),
            is_encrypted: self.archive.recipients.is_some(),
            is_compressed: self.archive.compresses,
            ..manifest
        };
        let version = if manifest.is_compressed { VERSION_COMPRESSED } else { VERSION };
        let mut object = [&MAGIC[..], &version.to_le_bytes(), &manifest.encode_to_vec()].concat();
        object.extend_from_slice(&Sha256::digest(&object));
        let size = object.len() + manifest.parts.len() * BUNDLE_PART_BYTES;
        self.archive.target.put(&self.archive.name(name), object.into())?;
        Ok(size as u64)
    }

    fn part_name(&self, number: usize) -> String {
        self.archive.name(&Entry { timestamp: self.stamp, other: number as u64 }.name(PARTS))
    }
}

impl Write for BundleWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.tail.len() == BUNDLE_PART_BYTES {
            let name = self.part_name(self.parts.len());
            let part = take(&mut self.tail);
            self.parts.push(Bytes::copy_from_slice(&Sha256::digest(&part)));
            self.archive.target.put(&name, part.into()).map_err(io::Error::other)?;
        }
        let taken = bytes.get(..BUNDLE_PART_BYTES - self.tail.len()).unwrap_or(bytes);
        self.tail.extend_from_slice(taken);
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for BundleWriter<'_> {
    fn drop(&mut self) {
        // The retention removes what a failing target keeps.
        let delete = |number| self.archive.target.delete(&self.part_name(number));
        let _ = (0..self.parts.len()).try_for_each(delete);
    }
}

impl Encoder<'_, '_> {
    pub(super) fn finish(self) -> Result<()> {
        let sink = match self {
            Self::Direct(sink) => sink,
            Self::Compressed(writer) => writer.finish().map_err(during("write the backup"))?,
        };
        if let Sink::Encrypted(writer) = sink {
            writer.finish()?;
        }
        Ok(())
    }
}

impl Write for Encoder<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Direct(sink) => sink.write(bytes),
            Self::Compressed(writer) => writer.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Write for Sink<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(writer) => writer.write(bytes),
            Self::Encrypted(writer) => writer.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct BundleReader {
    archive: RegionArchive,
    manifest: Manifest,
    position: u64,
    /// The part that was read last, with its number.
    part: Option<(usize, Bytes)>,
    ahead: ReadAhead,
}

impl BundleReader {
    fn new(archive: &RegionArchive, manifest: Manifest) -> Self {
        let ahead = ReadAhead::default();
        Self { archive: archive.clone(), manifest, position: 0, part: None, ahead }
    }

    fn piece(&mut self, number: usize) -> Result<Bytes> {
        let Manifest { parts, tail, .. } = &self.manifest;
        let Some(digest) = parts.get(number) else {
            return Ok(if number == parts.len() { tail.clone() } else { Bytes::new() });
        };
        if let Some((_, part)) = self.part.as_ref().filter(|(held, _)| *held == number) {
            return Ok(part.clone());
        }
        // An encrypted stream is read twice, since all of it is authenticated first.
        if self.part.as_ref().is_none_or(|(held, _)| *held > number) {
            let names = (number..parts.len()).map(|it| self.archive.name(&self.manifest.part(it)));
            self.ahead = self.archive.target.read_ahead(names.collect());
        }
        let name = self.manifest.part(number);
        let part = self.archive.object(&name)?;
        if *Sha256::digest(&part) != **digest {
            return Err(Error::Object { name: self.archive.name(&name), what: "is damaged" });
        }
        self.part = Some((number, part.clone()));
        Ok(part)
    }
}

impl Read for BundleReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let position = usize::try_from(self.position).map_err(io::Error::other)?;
        let piece = self.piece(position / BUNDLE_PART_BYTES).map_err(io::Error::other)?;
        let count = piece.get(position % BUNDLE_PART_BYTES..).unwrap_or_default().read(buffer)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for BundleReader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let size = self.manifest.parts.len() * BUNDLE_PART_BYTES + self.manifest.tail.len();
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::End(offset) => (size as u64).checked_add_signed(offset),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_archive_target::Directory;

    use super::*;

    #[test]
    fn regions_stream_is_compressed_only_on_request() {
        let home = tempfile::tempdir().unwrap();
        let stream = vec![1; 5000];
        let archive = RegionArchive::new(Arc::new(Directory::new(home.path().into())), "h", None);
        for (compresses, version) in [(false, 1), (true, 2)] {
            let writing = archive.clone().compressing(compresses);
            let mut bundle = BundleWriter::new(&writing, 7);
            let mut out = bundle.encoder().unwrap();
            out.write_all(&stream).unwrap();
            out.finish().unwrap();
            assert_eq!(bundle.commit("one", Manifest::default()).unwrap() < 200, compresses);
            assert_eq!(archive.object("one").unwrap()[MAGIC.len()], version);
            let manifest = archive.manifest("one").unwrap();
            let mut found = Vec::new();
            archive.stream(manifest, None).unwrap().read_to_end(&mut found).unwrap();
            assert_eq!(found, stream);
        }
    }

    #[test]
    fn regions_stream_with_a_larger_window_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let archive = RegionArchive::new(Arc::new(Directory::new(home.path().into())), "h", None);
        // An empty frame of zstd, with a window of 2^(10 + exponent) bytes.
        let expands = |exponent: u8| {
            let tail = vec![0x28, 0xb5, 0x2f, 0xfd, 0, exponent << 3, 1, 0, 0].into();
            let manifest = Manifest { tail, is_compressed: true, ..Manifest::default() };
            archive.stream(manifest, None).unwrap().read_to_end(&mut Vec::new()).is_ok()
        };
        assert_eq!([13, 14].map(expands), [true, false]);
    }
}
