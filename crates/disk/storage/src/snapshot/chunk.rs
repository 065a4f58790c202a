//! One chunk of a snapshot stream.
//!
//! | Bytes | Content |
//! |---|---|
//! | 0..4 | magic `QSN2` |
//! | 4..8 | CRC32C of everything after these eight bytes |
//! | 8..12 | length of the payload |
//! | 12 | 1 when it is the last chunk, else 0 |
//! | 13 | 1 when the payload is a part of table files, 0 when it is records |
//! | 14..16 | zero |
//! | 16..24 | sequence number, from 0 |
//! | 24..28 | the CRC32C of the chunk before, 0 for the first |
//! | 28..32 | zero |
//! | 32..40 | salt: random per transfer, the same in all of its chunks |
//! | 40.. | payload |
//!
//! Integers are little-endian. Chunks of version 1 (`QSN1`) lack the salt, and are read in backups
//! only.

use bytes::Bytes;

use super::CHUNK_BYTES_MAX;

const MAGIC: [u8; 4] = *b"QSN2";
/// Bytes before the payload.
pub(crate) const CHUNK_HEADER_BYTES: usize = 40;

/// The layout of a chunk's header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Framing {
    /// Version 1.
    Unsalted,
    /// Version 2.
    #[default]
    Salted,
}

impl Framing {
    pub(super) fn header_bytes(self) -> usize {
        match self {
            Self::Unsalted => CHUNK_HEADER_BYTES - size_of::<u64>(),
            Self::Salted => CHUNK_HEADER_BYTES,
        }
    }

    fn version(self) -> u32 {
        match self {
            Self::Unsalted => 1,
            Self::Salted => 2,
        }
    }

    /// The framing of a known version.
    pub(super) fn of(version: u32) -> Option<Self> {
        [Self::Unsalted, Self::Salted].into_iter().find(|framing| framing.version() == version)
    }
}

/// The version that the chunk at the start of `bytes` names; `None` if they do not start with a
/// chunk.
pub(super) fn version(bytes: &[u8]) -> Option<u32> {
    let [name @ .., _] = MAGIC;
    char::from(*bytes.strip_prefix(&name)?.first()?).to_digit(10)
}

/// One encoded chunk of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// Its position in the stream, from 0.
    pub sequence: u64,
    /// Whether the snapshot ends with it.
    pub last: bool,
    /// The encoded chunk, as sent to the receiver.
    pub bytes: Bytes,
}

impl Chunk {
    fn encode(chain: &Chain, last: bool, payload: &[u8]) -> Self {
        let Chain { salt, next: sequence, sum: previous, is_files, .. } = *chain;
        let mut bytes = Vec::with_capacity(CHUNK_HEADER_BYTES + payload.len());
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&u32::try_from(payload.len()).unwrap_or(u32::MAX).to_le_bytes());
        bytes.extend_from_slice(&[u8::from(last), u8::from(is_files), 0, 0]);
        bytes.extend_from_slice(&sequence.to_le_bytes());
        bytes.extend_from_slice(&previous.to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&salt.to_le_bytes());
        bytes.extend_from_slice(payload);
        let sum = crc32c::crc32c(bytes.get(8..).unwrap_or_default());
        if let Some(field) = bytes.get_mut(4..8) {
            field.copy_from_slice(&sum.to_le_bytes());
        }
        Self { sequence, last, bytes: bytes.into() }
    }
}

/// A chunk that passed its check.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decoded<'a> {
    pub(super) sequence: u64,
    pub(super) last: bool,
    pub(super) is_files: bool,
    pub(super) sum: u32,
    pub(super) previous: u32,
    pub(super) salt: u64,
    pub(super) payload: &'a [u8],
}

/// The payload length in a chunk's header. Only its limit is checked here.
pub(super) fn payload_bytes(header: &[u8], framing: Framing) -> Result<usize, String> {
    let (Some(magic), Some(length)) = (header.first_chunk::<4>(), u32_at(header, 8)) else {
        return Err(format!("{} bytes are too short for a chunk", header.len()));
    };
    let found = version(magic).ok_or_else(|| format!("no chunk starts with {magic:02x?}"))?;
    if found != framing.version() {
        return Err(format!("a chunk of version {found} where {} is expected", framing.version()));
    }
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    if length > CHUNK_BYTES_MAX {
        return Err(format!("a payload of {length} bytes is over the limit of {CHUNK_BYTES_MAX}"));
    }
    Ok(length)
}

/// Checks one whole chunk.
pub(super) fn decode(bytes: &[u8], framing: Framing) -> Result<Decoded<'_>, String> {
    let length = payload_bytes(bytes, framing)?;
    let (header, payload) = bytes.split_at_checked(framing.header_bytes()).unwrap_or((bytes, &[]));
    if payload.len() != length {
        return Err(format!("{} bytes of payload, but the header says {length}", payload.len()));
    }
    let sum = u32_at(bytes, 4).unwrap_or_default();
    let actual = crc32c::crc32c(bytes.get(8..).unwrap_or_default());
    if sum != actual {
        return Err(format!("its checksum is {actual:08x}, but the header says {sum:08x}"));
    }
    Ok(Decoded {
        sequence: u64_at(bytes, 16).unwrap_or_default(),
        last: bytes.get(12) == Some(&1),
        is_files: bytes.get(13) == Some(&1),
        sum,
        previous: u32_at(bytes, 24).unwrap_or_default(),
        salt: u64_at(header, 32).unwrap_or_default(),
        payload,
    })
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    let field = bytes.get(offset..)?.first_chunk::<4>()?;
    Some(u32::from_le_bytes(*field))
}

fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    let field = bytes.get(offset..)?.first_chunk::<8>()?;
    Some(u64::from_le_bytes(*field))
}

/// The position in the stream: the next chunk's number, and the checksum that it must follow.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Chain {
    pub(super) next: u64,
    sum: u32,
    /// The first chunk's salt; 0 until it arrives.
    pub(super) salt: u64,
    pub(super) complete: bool,
    /// The payloads have turned from records to table files.
    pub(super) is_files: bool,
    pub(super) framing: Framing,
}

impl Chain {
    /// The chain of a sender.
    pub(super) fn salted(salt: u64) -> Self {
        Self { salt, ..Self::default() }
    }

    /// The chain of a reader of such chunks.
    pub(super) fn framed(framing: Framing) -> Self {
        Self { framing, ..Self::default() }
    }

    /// Checks that `bytes` are the next chunk; the chain moves on only with [`Chain::follow`].
    pub(super) fn check<'a>(&self, bytes: &'a [u8]) -> Result<Decoded<'a>, String> {
        if self.complete {
            return Err("the snapshot is complete".into());
        }
        let chunk = decode(bytes, self.framing)?;
        if chunk.sequence != self.next {
            return Err(format!("it is chunk {}", chunk.sequence));
        }
        if chunk.previous != self.sum || (self.next > 0 && chunk.salt != self.salt) {
            return Err("it follows another chunk: it is from another snapshot".into());
        }
        Ok(chunk)
    }

    pub(super) fn follow(&mut self, chunk: Decoded<'_>) {
        let Decoded { sum, salt, last: complete, is_files, .. } = chunk;
        *self = Self { next: self.next + 1, sum, salt, complete, is_files, ..*self };
    }

    /// The chunk that comes next, with this payload.
    pub(super) fn append(&mut self, last: bool, payload: &[u8]) -> Chunk {
        let chunk = Chunk::encode(self, last, payload);
        let sum = u32_at(&chunk.bytes, 4).unwrap_or_default();
        *self = Self { next: self.next + 1, sum, complete: last, ..*self };
        chunk
    }
}
