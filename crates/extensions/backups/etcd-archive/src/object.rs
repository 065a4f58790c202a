//! The frame of every object: a plain head, a body that may be compressed and then encrypted, and a
//! checksum.
//!
//! The head is plain because a member has no private key, and must find where the archive ends.

use std::io::{Cursor, Read, Write};

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use quorate_age::{AgeFile, AgeWriter, BackupIdentities, BackupRecipients};
use quorate_archive_target::{OBJECT_BYTES_MAX, Target};
use quorate_etcd_kv::feed::FeedPosition;

use crate::Error;

const MAGIC: &[u8] = b"QUORARCH";
const VERSION: u8 = 1;
/// That of an object with a compressed body, which release 0.2.0 refuses.
const VERSION_COMPRESSED: u8 = 2;
/// Room for the frame, and for age's header and tags in a usual object.
const OVERHEAD_BYTES: usize = 16 << 10;
/// The default level of zstd takes three times the CPU time, and leaves changes no smaller.
const COMPRESSION_LEVEL: i32 = 1;

/// The [`Head::regions_from`] of a cluster without regions.
pub(crate) const NO_REGIONS: u64 = u64::MAX;

/// The description of an object. Each kind uses some of the fields.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Head {
    /// The object's name, so that it cannot stand in for another.
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// Its writer encrypts. An empty body stays empty.
    #[prost(bool, tag = "2")]
    pub(crate) is_encrypted: bool,
    /// The position before a segment.
    #[prost(message, required, tag = "3")]
    pub(crate) after: FeedPosition,
    /// The position after a segment, of a base, or at which a history begins.
    #[prost(message, required, tag = "4")]
    pub(crate) last: FeedPosition,
    /// The data directories of the writer's cluster, in a segment and a history's marker.
    #[prost(fixed64, repeated, tag = "5")]
    pub(crate) directories: Vec<u64>,
    /// The number of a base's parts.
    #[prost(uint32, tag = "6")]
    pub(crate) parts: u32,
    /// A base's `HashKV`.
    #[prost(fixed32, tag = "7")]
    pub(crate) hash: u32,
    /// In a segment and a manifest, an index from which on the cluster had regions. It is the
    /// first, if that lies in the segment, and [`NO_REGIONS`] without any. Release 0.5.0 omits it.
    #[prost(uint64, optional, tag = "14")]
    pub(crate) regions_from: Option<u64>,
    /// The size of a compressed body once it is expanded; 0 if it is not compressed.
    #[prost(uint64, tag = "15")]
    pub(crate) expanded_bytes: u64,
    /// The part of a description's record that is readable without the key.
    #[prost(bytes = "vec", tag = "16")]
    pub(crate) summary: Vec<u8>,
}

/// An object whose checksum is right.
#[derive(Debug)]
pub(crate) struct Object {
    pub(crate) head: Head,
    body: Bytes,
}

/// Stores an object under the name in its head, and returns its size.
pub(crate) fn put(
    target: &dyn Target,
    recipients: Option<&BackupRecipients>,
    head: Head,
    body: &[u8],
) -> Result<u64, Error> {
    store(target, recipients, Head { expanded_bytes: 0, ..head }, body)
}

/// Like [`put`], but compresses the body if that makes it smaller.
pub(crate) fn put_compressed(
    target: &dyn Target,
    recipients: Option<&BackupRecipients>,
    head: Head,
    body: &[u8],
) -> Result<u64, Error> {
    let expanded_bytes = body.len() as u64;
    let compress = || zstd::bulk::compress(body, COMPRESSION_LEVEL).ok();
    let packed = (1..=OBJECT_BYTES_MAX).contains(&expanded_bytes).then(compress).flatten();
    match packed.filter(|packed| packed.len() < body.len()) {
        Some(packed) => store(target, recipients, Head { expanded_bytes, ..head }, &packed),
        None => put(target, recipients, head, body),
    }
}

fn store(
    target: &dyn Target,
    recipients: Option<&BackupRecipients>,
    head: Head,
    body: &[u8],
) -> Result<u64, Error> {
    let head = Head { is_encrypted: recipients.is_some(), ..head };
    let mut out = Vec::with_capacity(body.len() + OVERHEAD_BYTES);
    out.put_slice(MAGIC);
    out.put_u8(if head.expanded_bytes == 0 { VERSION } else { VERSION_COMPRESSED });
    out.put_slice(&head.encode_length_delimited_to_vec());
    match recipients.filter(|_| !body.is_empty()) {
        Some(recipients) => encrypt(body, recipients, &mut out)
            .map_err(|source| Error::Cipher { name: head.name.clone(), source })?,
        None => out.put_slice(body),
    }
    out.put_u32_le(crc32c::crc32c(&out));
    let size_bytes = out.len() as u64;
    target.put(&head.name, out.into())?;
    Ok(size_bytes)
}

impl Object {
    pub(crate) fn get(target: &dyn Target, name: &str) -> Result<Self, Error> {
        let whole = target.get(name)?.ok_or_else(|| Error::Missing(name.to_owned()))?;
        let damaged = |what| Error::damaged(name, what);
        match whole.strip_prefix(MAGIC).and_then(<[u8]>::first) {
            Some(&(VERSION | VERSION_COMPRESSED)) => {}
            Some(_) if had_known_version(&whole) => return Err(damaged("its version is wrong")),
            Some(&version) => return Err(Error::Version { name: name.to_owned(), version }),
            None => return Err(damaged("it is not an object of an archive")),
        }
        let checked = whole.split_last_chunk().filter(|(content, checksum)| {
            content.len() > MAGIC.len() && crc32c::crc32c(content).to_le_bytes() == **checksum
        });
        let mut body = whole.slice_ref(checked.ok_or_else(|| damaged("its checksum is wrong"))?.0);
        body.advance(MAGIC.len() + 1);
        let head = Head::decode_length_delimited(&mut body);
        let head = head.map_err(|_| damaged("its head is malformed"))?;
        if head.name != name {
            return Err(damaged("it was written under another name"));
        }
        Ok(Self { head, body })
    }

    /// The body as it was given to [`put`].
    pub(crate) fn plaintext(&self, identities: Option<&BackupIdentities>) -> Result<Bytes, Error> {
        let body = self.decrypted(identities)?;
        let size = self.head.expanded_bytes;
        if size == 0 {
            return Ok(body);
        }
        let capacity = usize::try_from(size).ok().filter(|_| size <= OBJECT_BYTES_MAX);
        let expanded = capacity.and_then(|capacity| zstd::bulk::decompress(&body, capacity).ok());
        let expanded = expanded.filter(|expanded| expanded.len() as u64 == size).map(Bytes::from);
        expanded.ok_or_else(|| Error::damaged(&self.head.name, "it does not expand to its size"))
    }

    fn decrypted(&self, identities: Option<&BackupIdentities>) -> Result<Bytes, Error> {
        if !self.head.is_encrypted || self.body.is_empty() {
            return Ok(self.body.clone());
        }
        let name = || self.head.name.clone();
        let identities = identities.ok_or_else(|| Error::Encrypted(name()))?;
        decrypt(self.body.clone(), identities)
            .map_err(|source| Error::Cipher { name: name(), source })
    }
}

/// Whether the checksum fits the object once a known version stands in place of its own.
fn had_known_version(whole: &[u8]) -> bool {
    let rest = whole.get(MAGIC.len() + 1..).and_then(<[u8]>::split_last_chunk);
    rest.is_some_and(|(rest, checksum)| {
        [VERSION, VERSION_COMPRESSED].into_iter().any(|version| {
            let head = crc32c::crc32c_append(crc32c::crc32c(MAGIC), &[version]);
            crc32c::crc32c_append(head, rest).to_le_bytes() == *checksum
        })
    })
}

fn encrypt(
    body: &[u8],
    recipients: &BackupRecipients,
    out: &mut Vec<u8>,
) -> Result<(), quorate_age::Error> {
    let mut writer = AgeWriter::begin(out, recipients)?;
    writer.write_all(body)?;
    writer.finish().map(drop)
}

fn decrypt(body: Bytes, identities: &BackupIdentities) -> Result<Bytes, quorate_age::Error> {
    let mut plaintext = Vec::with_capacity(body.len());
    AgeFile::open(Box::new(Cursor::new(body)), identities, &|_| {})?.read_to_end(&mut plaintext)?;
    Ok(plaintext.into())
}

#[cfg(test)]
mod tests {
    use quorate_archive_target::Directory;

    use super::*;

    fn head() -> Head {
        Head { name: "a".into(), ..Head::default() }
    }

    #[test]
    fn only_a_body_that_shrinks_is_stored_in_version_2() {
        let home = tempfile::tempdir().unwrap();
        let target = Directory::new(home.path().into());
        for (body, version) in [(&[7; 5000][..], 2), (b"short", 1), (b"", 1)] {
            assert!(put_compressed(&target, None, head(), body).unwrap() < 100);
            assert_eq!(target.get("a").unwrap().unwrap()[MAGIC.len()], version);
            assert_eq!(Object::get(&target, "a").unwrap().plaintext(None).unwrap(), body);
        }
    }

    #[test]
    fn compressed_body_expands_only_to_its_recorded_size() {
        let home = tempfile::tempdir().unwrap();
        let target = Directory::new(home.path().into());
        let packed = zstd::bulk::compress(&[7; 5000], 1).unwrap();
        for expanded_bytes in [4999, 5001, OBJECT_BYTES_MAX + 1, u64::MAX] {
            store(&target, None, Head { expanded_bytes, ..head() }, &packed).unwrap();
            assert!(Object::get(&target, "a").unwrap().plaintext(None).unwrap_err().is_damage());
        }
    }

    #[test]
    fn damaged_version_is_told_from_a_later_format() {
        let home = tempfile::tempdir().unwrap();
        let target = Directory::new(home.path().into());
        for body in [&[7; 5000][..], b"short"] {
            put_compressed(&target, None, head(), body).unwrap();
            let mut whole = target.get("a").unwrap().unwrap().to_vec();
            whole[MAGIC.len()] = 3;
            target.put("a", whole.clone().into()).unwrap();
            assert!(Object::get(&target, "a").unwrap_err().is_damage());
            whole.truncate(whole.len() - 4);
            whole.put_u32_le(crc32c::crc32c(&whole));
            target.put("a", whole.into()).unwrap();
            assert!(matches!(Object::get(&target, "a"), Err(Error::Version { version: 3, .. })));
        }
    }
}
