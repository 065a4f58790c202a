//! The log's framing: segment headers, batch headers and footers, records, and the checksum chain
//! that links them.
//!
//! Everything here is total: any bytes give a value or a [`Flaw`]. [`super::record`] defines the
//! content of records. The byte-exact description is `docs/formats/wal.md`.

use bytes::Bytes;
use crc32c::{crc32c, crc32c_append};

/// The magic at the start of a segment.
pub(super) const SEGMENT_MAGIC: [u8; 8] = *b"QRTWLOG\0";
/// The version of the format that this code writes.
pub(super) const VERSION: u32 = 4;
/// The oldest version that it reads. Its headers have no salt.
pub(super) const VERSION_LEAST: u32 = 1;
/// The offset of the version in a segment, the same in every version.
pub(super) const VERSION_OFFSET: usize = 12;
/// Length of a segment's header.
pub(super) const SEGMENT_HEADER_BYTES: usize = 72;
/// The offset of a segment's first batch. It is on a new page, so that no later write touches the
/// header's page.
pub(super) const DATA_START: u64 = 4096;
/// The magic at the start of a batch.
pub(super) const BATCH_MAGIC: [u8; 4] = *b"QBAT";
/// Length of a batch's header.
pub(super) const BATCH_HEADER_BYTES: usize = 56;
/// The magic of a batch's footer.
pub(super) const FOOTER_MAGIC: [u8; 4] = *b"QEND";
/// Length of a batch's footer.
pub(super) const FOOTER_BYTES: usize = 16;
/// Length of a record's header.
pub(super) const RECORD_HEADER_BYTES: usize = 24;
/// Everything starts at a multiple of this.
pub(super) const ALIGN: usize = 8;

/// The check that failed.
pub(super) type Flaw = &'static str;

/// The only flaw that is not corruption: a later release wrote the segment.
pub(super) const UNKNOWN_VERSION: Flaw = "unknown version of the log format";

/// The layout of a segment's header and of its batch headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    /// Version 1: both lack the salt, which is read as 0.
    Unsalted,
    /// Every later version.
    Salted,
}

impl Framing {
    /// The framing of the segment that `image` starts.
    pub(super) fn of(image: &[u8]) -> Self {
        if version(image) == Some(VERSION_LEAST) { Self::Unsalted } else { Self::Salted }
    }

    pub(super) fn batch_header_bytes(self) -> usize {
        self.shorten(BATCH_HEADER_BYTES)
    }

    fn shorten(self, salted_bytes: usize) -> usize {
        match self {
            Self::Unsalted => salted_bytes - size_of::<u64>(),
            Self::Salted => salted_bytes,
        }
    }

    fn salt(self, fields: &mut Fields<'_>) -> Result<u64, Flaw> {
        match self {
            Self::Unsalted => Ok(0),
            Self::Salted => fields.u64(),
        }
    }
}

/// The version that the segment names, before any checksum is verified. `None` without the magic,
/// and for 0, which a torn header leaves.
pub(super) fn version(image: &[u8]) -> Option<u32> {
    let field = image.get(VERSION_OFFSET..).filter(|_| image.starts_with(&SEGMENT_MAGIC))?;
    Fields(field).u32().ok().filter(|version| *version != 0)
}

/// The header of a segment: its number, and the end of the previous segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub number: u64,
    pub size_bytes: u64,
    /// Number of the first batch in it.
    pub first_batch: u64,
    /// The opening of the log that created it.
    pub opening: u64,
    /// The end of the previous segment's batches; 0 in the first segment.
    pub previous_end: u64,
    /// The checksum chain at that point.
    pub chain: u32,
    /// Random for each use of the file, and repeated in every batch. Previously stored data cannot
    /// contain it.
    pub salt: u64,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(SEGMENT_HEADER_BYTES);
        bytes.extend_from_slice(&SEGMENT_MAGIC);
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        for field in
            [self.number, self.size_bytes, self.first_batch, self.opening, self.previous_end]
        {
            bytes.extend_from_slice(&field.to_le_bytes());
        }
        bytes.extend_from_slice(&self.chain.to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&self.salt.to_le_bytes());
        let crc = crc32c(bytes.get(12..).unwrap_or_default());
        set_u32(&mut bytes, 8, crc);
        bytes
    }

    pub(super) fn decode(image: &[u8]) -> Result<Self, Flaw> {
        if version(image).is_some_and(|version| version > VERSION) {
            return Err(UNKNOWN_VERSION);
        }
        let framing = Framing::of(image);
        let bytes = image.get(..framing.shorten(SEGMENT_HEADER_BYTES));
        let mut fields = Fields(bytes.ok_or("segment header is cut off")?);
        if fields.take(8)? != SEGMENT_MAGIC.as_slice() {
            return Err("no segment magic");
        }
        let crc = fields.u32()?;
        let covered = fields.0;
        if crc != crc32c(covered) {
            return Err("segment header checksum");
        }
        if fields.u32()? < VERSION_LEAST {
            return Err("segment header has no version");
        }
        let [number, size_bytes, first_batch, opening, previous_end] = fields.u64s()?;
        let chain = fields.u32()?;
        let _reserved = fields.u32()?;
        let salt = framing.salt(&mut fields)?;
        Ok(Self { number, size_bytes, first_batch, opening, previous_end, chain, salt })
    }
}

/// Whether the segment that `image` starts, whose header is good, is of the version that this code
/// writes.
pub(super) fn is_current(image: &[u8]) -> bool {
    version(image) == Some(VERSION)
}

/// The header of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchHeader {
    /// The salt of the segment's current use.
    pub salt: u64,
    /// The segment it was written to: a recycled file shows its old batches with old numbers.
    pub segment: u64,
    /// Batches are numbered without gaps, from 1.
    pub batch: u64,
    /// All batches up to this number were durable when this one was written.
    pub synced: u64,
    /// The opening of the log that wrote it.
    pub opening: u64,
    /// Length of its records.
    pub records_bytes: u32,
    /// The checksum chain before it.
    pub chain: u32,
}

impl BatchHeader {
    /// Appends the header to `buffer`; returns the chain after it.
    pub(super) fn encode(&self, buffer: &mut Vec<u8>) -> u32 {
        let start = buffer.len();
        buffer.extend_from_slice(&BATCH_MAGIC);
        buffer.extend_from_slice(&[0; 4]);
        for field in [self.salt, self.segment, self.batch, self.synced, self.opening] {
            buffer.extend_from_slice(&field.to_le_bytes());
        }
        buffer.extend_from_slice(&self.records_bytes.to_le_bytes());
        buffer.extend_from_slice(&self.chain.to_le_bytes());
        let crc = crc32c(buffer.get(start + 8..).unwrap_or_default());
        set_u32(buffer, start + 4, crc);
        crc
    }

    /// The header at the start of `bytes`, and the chain after it.
    pub(super) fn decode(bytes: &[u8], framing: Framing) -> Result<(Self, u32), Flaw> {
        let bytes = bytes.get(..framing.batch_header_bytes()).ok_or("batch header is cut off")?;
        let mut fields = Fields(bytes);
        if fields.take(4)? != BATCH_MAGIC.as_slice() {
            return Err("no batch magic");
        }
        let crc = fields.u32()?;
        let covered = fields.0;
        if crc != crc32c(covered) {
            return Err("batch header checksum");
        }
        let salt = framing.salt(&mut fields)?;
        let [segment, batch, synced, opening] = fields.u64s()?;
        let records_bytes = fields.u32()?;
        let chain = fields.u32()?;
        Ok((Self { salt, segment, batch, synced, opening, records_bytes, chain }, crc))
    }
}

/// One record as stored in a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Raw<'a> {
    pub kind: u8,
    pub flags: u8,
    pub count: u32,
    pub group: u64,
    pub body: &'a [u8],
    /// The record's offset in the image that it was read from.
    pub offset: usize,
    /// Its length with header and padding.
    pub bytes: usize,
    /// The checksum chain before it.
    pub seed: u32,
}

/// The record at `offset` of `image`, which must chain from `seed`, and the chain after it.
pub(super) fn record_at(image: &[u8], offset: usize, seed: u32) -> Result<(Raw<'_>, u32), Flaw> {
    let rest = image.get(offset..).ok_or("record is cut off")?;
    let mut fields = Fields(rest);
    let crc = fields.u32()?;
    let length = usize::try_from(fields.u32()?).map_err(|_| "record is too long")?;
    let bytes = record_bytes(length);
    let covered = rest.get(4..bytes).ok_or("record is cut off")?;
    if crc != crc32c_append(seed, covered) {
        return Err("record checksum");
    }
    let [kind, flags] = fields.array::<2>()?;
    let _reserved = fields.array::<2>()?;
    let count = fields.u32()?;
    let group = fields.u64()?;
    let body = fields.take(length)?;
    Ok((Raw { kind, flags, count, group, body, offset, bytes, seed }, crc))
}

/// Length of a record with a body of `body_bytes`.
pub(super) fn record_bytes(body_bytes: usize) -> usize {
    RECORD_HEADER_BYTES.saturating_add(body_bytes).saturating_add(ALIGN - 1) / ALIGN * ALIGN
}

/// The header values that the next batch must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Expected {
    pub salt: u64,
    pub segment: u64,
    pub batch: u64,
    /// A lower bound.
    pub opening: u64,
    pub chain: u32,
}

/// A batch that passed every check.
#[derive(Clone, Copy, Debug)]
pub(super) struct Batch {
    pub header: BatchHeader,
    pub end: usize,
    /// The checksum chain after it.
    pub chain: u32,
}

/// The batch at the start of `bytes`, which lie at `offset` of their segment. Its records go to
/// `records`.
pub(super) fn batch_at<'a>(
    bytes: &'a [u8],
    offset: usize,
    framing: Framing,
    expected: &Expected,
    records: &mut Vec<Raw<'a>>,
) -> Result<Batch, Flaw> {
    records.clear();
    let (header, mut chain) = BatchHeader::decode(bytes, framing)?;
    if header.salt != expected.salt
        || header.segment != expected.segment
        || header.batch != expected.batch
        || header.opening < expected.opening
        || header.chain != expected.chain
    {
        return Err("batch does not follow the one before");
    }
    let mut at = framing.batch_header_bytes();
    let length = usize::try_from(header.records_bytes).map_err(|_| "batch is too long")?;
    let records_end = at.checked_add(length).ok_or("batch is too long")?;
    while at < records_end {
        let (raw, next) = record_at(bytes, at, chain)?;
        records.push(Raw { offset: offset + at, ..raw });
        at += raw.bytes;
        chain = next;
    }
    if at != records_end {
        return Err("records end beyond their batch");
    }
    let chain = footer_at(bytes, at, chain, records.len(), at + FOOTER_BYTES)?;
    Ok(Batch { header, end: offset + at + FOOTER_BYTES, chain })
}

fn footer_at(
    image: &[u8],
    offset: usize,
    seed: u32,
    records: usize,
    bytes: usize,
) -> Result<u32, Flaw> {
    let footer = image.get(offset..).and_then(|rest| rest.get(..FOOTER_BYTES));
    let mut fields = Fields(footer.ok_or("batch footer is cut off")?);
    let crc = fields.u32()?;
    let covered = fields.0;
    if crc != crc32c_append(seed, covered) {
        return Err("batch footer checksum");
    }
    let magic = fields.take(4)? == FOOTER_MAGIC.as_slice();
    let same = (fields.u32()? as usize, fields.u32()? as usize) == (records, bytes);
    if magic && same { Ok(crc) } else { Err("batch footer does not fit its batch") }
}

/// A payload of this size is written from where it is. A smaller one is cheaper to copy.
const SHARED_PAYLOAD_BYTES_MIN: usize = 8 << 10;

/// Encodes one batch into a reused buffer, except for its large payloads.
#[derive(Debug, Default)]
pub(super) struct BatchWriter {
    buffer: Vec<u8>,
    /// The payloads that are not copied, each with its place in `buffer`.
    shared: Vec<(usize, Bytes)>,
    shared_bytes: usize,
    chain: u32,
    records: u32,
}

impl BatchWriter {
    pub(super) fn start(&mut self, header: &BatchHeader) {
        self.buffer.clear();
        self.shared.clear();
        (self.shared_bytes, self.records) = (0, 0);
        self.chain = header.encode(&mut self.buffer);
    }

    /// The length of the batch so far.
    pub(super) fn len(&self) -> usize {
        self.buffer.len() + self.shared_bytes
    }

    /// Appends a record whose body is what `fields` writes, and then `payloads`.
    pub(super) fn record<'a>(
        &mut self,
        kind: u8,
        flags: u8,
        count: u32,
        group: u64,
        fields: impl FnOnce(&mut Vec<u8>),
        payloads: impl IntoIterator<Item = &'a Bytes>,
    ) -> Written {
        let offset = self.len();
        let start = self.buffer.len();
        let first_shared = self.shared.len();
        self.buffer.extend_from_slice(&[0; 8]);
        self.buffer.extend_from_slice(&[kind, flags, 0, 0]);
        self.buffer.extend_from_slice(&count.to_le_bytes());
        self.buffer.extend_from_slice(&group.to_le_bytes());
        fields(&mut self.buffer);
        for payload in payloads {
            if payload.len() < SHARED_PAYLOAD_BYTES_MIN {
                self.buffer.extend_from_slice(payload);
            } else {
                self.shared.push((self.buffer.len(), payload.clone()));
                self.shared_bytes += payload.len();
            }
        }
        let length = self.len() - offset - RECORD_HEADER_BYTES;
        let bytes = record_bytes(length);
        self.buffer.resize(self.buffer.len() + (offset + bytes - self.len()), 0);
        set_u32(&mut self.buffer, start + 4, u32::try_from(length).unwrap_or(u32::MAX));
        let seed = self.chain;
        self.chain = self.parts(start + 4, first_shared).fold(seed, crc32c_append);
        set_u32(&mut self.buffer, start, self.chain);
        self.records += 1;
        Written { offset, bytes, seed }
    }

    /// Appends the footer; returns the chain after it.
    pub(super) fn finish(&mut self) -> u32 {
        let start = self.buffer.len();
        let bytes = u32::try_from(self.len() + FOOTER_BYTES).unwrap_or(u32::MAX);
        self.buffer.extend_from_slice(&[0; 4]);
        self.buffer.extend_from_slice(&FOOTER_MAGIC);
        self.buffer.extend_from_slice(&self.records.to_le_bytes());
        self.buffer.extend_from_slice(&bytes.to_le_bytes());
        self.chain = crc32c_append(self.chain, self.buffer.get(start + 4..).unwrap_or_default());
        set_u32(&mut self.buffer, start, self.chain);
        self.chain
    }

    /// Passes the finished batch to `write` in parts, and then releases its payloads.
    pub(super) fn write<T>(&mut self, write: impl FnOnce(&[&[u8]]) -> T) -> T {
        if self.shared.is_empty() {
            return write(&[&self.buffer]);
        }
        let outcome = write(&self.parts(0, 0).collect::<Vec<_>>());
        self.shared.clear();
        outcome
    }

    /// The batch from the place `from` in the buffer on, where the payload `first_shared` is next.
    fn parts(&self, mut from: usize, first_shared: usize) -> impl Iterator<Item = &[u8]> {
        let shared = self.shared.iter().skip(first_shared).map(|(at, payload)| (*at, &**payload));
        let parts = shared.chain([(self.buffer.len(), &[][..])]).flat_map(move |(at, payload)| {
            [self.buffer.get(std::mem::replace(&mut from, at)..at).unwrap_or_default(), payload]
        });
        parts.filter(|part| !part.is_empty())
    }
}

/// The position of a record in its batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    pub offset: usize,
    pub bytes: usize,
    pub seed: u32,
}

/// Reads little-endian fields from the front of bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    pub(super) fn take(&mut self, bytes: usize) -> Result<&'a [u8], Flaw> {
        let (taken, rest) = self.0.split_at_checked(bytes).ok_or("field is cut off")?;
        self.0 = rest;
        Ok(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Flaw> {
        let (taken, rest) = self.0.split_first_chunk::<N>().ok_or("field is cut off")?;
        self.0 = rest;
        Ok(*taken)
    }

    pub(super) fn u32(&mut self) -> Result<u32, Flaw> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub(super) fn u64(&mut self) -> Result<u64, Flaw> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    fn u64s<const N: usize>(&mut self) -> Result<[u64; N], Flaw> {
        let mut numbers = [0; N];
        for number in &mut numbers {
            *number = self.u64()?;
        }
        Ok(numbers)
    }
}

fn set_u32(bytes: &mut [u8], offset: usize, value: u32) {
    if let Some(place) = bytes.get_mut(offset..offset + 4) {
        place.copy_from_slice(&value.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(writer: &mut BatchWriter) -> (Vec<u8>, Expected) {
        let body = b"thirteen chars";
        let header = BatchHeader {
            salt: 0x5a17,
            segment: 7,
            batch: 3,
            synced: 2,
            opening: 1,
            records_bytes: u32::try_from(record_bytes(body.len()) + record_bytes(0)).unwrap(),
            chain: 99,
        };
        writer.start(&header);
        writer.record(1, 0, 2, 5, |buffer| buffer.extend_from_slice(body), []);
        writer.record(2, 1, 0, 6, |_| {}, []);
        writer.finish();
        (
            writer.write(|parts| parts.concat()),
            Expected { salt: 0x5a17, segment: 7, batch: 3, opening: 1, chain: 99 },
        )
    }

    #[test]
    fn large_payloads_are_not_copied_and_give_the_same_bytes() {
        let sizes = [SHARED_PAYLOAD_BYTES_MIN, 100_003, 5, SHARED_PAYLOAD_BYTES_MIN + 1];
        let payloads = sizes.map(|bytes| Bytes::from(vec![bytes.to_le_bytes()[0] | 1; bytes]));
        let mut copying = BatchWriter::default();
        let mut sharing = BatchWriter::default();
        for group in 0..2 {
            let copied = copying.record(1, 0, 4, group, |out| out.extend(payloads.concat()), []);
            let shared = sharing.record(1, 0, 4, group, |_| {}, &payloads);
            assert_eq!((copied.offset, copied.bytes), (shared.offset, shared.bytes));
        }
        assert_eq!(copying.finish(), sharing.finish());
        assert!(sharing.buffer.len() < 100, "{} bytes were copied", sharing.buffer.len());
        assert!(sharing.write(|parts| parts.concat()) == copying.buffer);
        assert!(payloads.iter().all(Bytes::is_unique));
    }

    #[test]
    fn a_batch_reads_back_as_written() {
        let (image, expected) = batch(&mut BatchWriter::default());
        let mut records = Vec::new();
        let read = batch_at(&image, 0, Framing::Salted, &expected, &mut records).unwrap();
        assert_eq!(read.end, image.len());
        assert_eq!(records.len(), 2);
        assert_eq!(records[0].body, b"thirteen chars");
        assert_eq!((records[1].kind, records[1].flags, records[1].group), (2, 1, 6));
    }

    #[test]
    fn every_flipped_bit_and_every_cut_of_a_batch_is_noticed() {
        let (image, expected) = batch(&mut BatchWriter::default());
        let mut records = Vec::new();
        for at in 0..image.len() {
            for bit in 0..8 {
                let mut flipped = image.clone();
                flipped[at] ^= 1 << bit;
                assert!(
                    batch_at(&flipped, 0, Framing::Salted, &expected, &mut Vec::new()).is_err(),
                    "{at} {bit}"
                );
            }
            assert!(batch_at(&image[..at], 0, Framing::Salted, &expected, &mut records).is_err());
        }
    }

    #[test]
    fn a_batch_of_another_place_is_refused() {
        let (image, expected) = batch(&mut BatchWriter::default());
        for wrong in [
            Expected { salt: 1, ..expected },
            Expected { segment: 8, ..expected },
            Expected { batch: 4, ..expected },
            Expected { opening: 2, ..expected },
            Expected { chain: 98, ..expected },
        ] {
            assert!(batch_at(&image, 0, Framing::Salted, &wrong, &mut Vec::new()).is_err());
        }
    }

    #[test]
    fn a_segment_header_reads_back_and_notices_every_flip() {
        let header = SegmentHeader {
            number: 4,
            size_bytes: 8192,
            first_batch: 17,
            opening: 2,
            previous_end: 8000,
            chain: 5,
            salt: 6,
        };
        let image = header.encode();
        assert_eq!(image.len(), SEGMENT_HEADER_BYTES);
        assert_eq!(SegmentHeader::decode(&image).unwrap(), header);
        for at in 0..image.len() {
            let mut flipped = image.clone();
            flipped[at] ^= 1;
            assert!(SegmentHeader::decode(&flipped).is_err(), "{at}");
        }
    }
}
