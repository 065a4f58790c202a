//! Entry points for fuzzers and checkers: recovery's decoders on arbitrary bytes, and the best
//! forgery by an attacker who knows the format but not the salt.

use super::{
    format::{self, BatchHeader, DATA_START, Expected, Raw, SegmentHeader},
    index::LogIndex,
    recover,
};

/// The number of future segments that a forgery covers.
const FORGED_SEGMENTS: u64 = 16;

/// Decodes arbitrary bytes as a segment, and returns the numbers of valid batches and records at
/// its start.
pub fn decode_segment(image: &[u8]) -> (u64, u64) {
    let mut batches = 0;
    let mut records_seen = 0;
    let Ok(header) = SegmentHeader::decode(image) else { return (0, 0) };
    let SegmentHeader { number: segment, first_batch: batch, opening, chain, salt, .. } = header;
    let mut expected = Expected { salt, segment, batch, opening, chain };
    let mut at = usize::try_from(DATA_START).unwrap_or(usize::MAX);
    let mut records: Vec<Raw<'_>> = Vec::new();
    let mut index = LogIndex::default();
    while let Ok(read) = format::batch_at(
        image.get(at..).unwrap_or_default(),
        at,
        format::Framing::of(image),
        &expected,
        &mut records,
    ) {
        for raw in &records {
            if recover::apply(&mut index, segment, raw).is_err() {
                return (batches, records_seen);
            }
            records_seen += 1;
        }
        batches += 1;
        at = read.end;
        let Some(batch) = read.header.batch.checked_add(1) else { break };
        expected = Expected { batch, opening: read.header.opening, chain: read.chain, ..expected };
    }
    (batches, records_seen)
}

/// Decodes and replays `bytes` as record bodies, bypassing the checksums, which stop most random
/// input. Each body follows its kind, flags, count and group (one byte each) and its length (two
/// bytes). Returns the number of records that applied.
pub fn decode_records(mut bytes: &[u8]) -> u64 {
    let mut index = LogIndex::default();
    let mut fitting = 0;
    while let Some(([kind, flags, count, group, low, high], rest)) = bytes.split_first_chunk() {
        let length = usize::from(u16::from_le_bytes([*low, *high])).min(rest.len());
        let (body, behind) = rest.split_at_checked(length).unwrap_or((rest, &[]));
        let raw = Raw {
            kind: *kind % 7,
            flags: *flags,
            count: u32::from(*count),
            group: u64::from(*group % 3),
            body,
            offset: 0,
            bytes: length,
            seed: 0,
        };
        fitting += u64::from(recover::apply(&mut index, 1, &raw).is_ok());
        bytes = behind;
    }
    let _ = index.gap();
    fitting
}

/// About `bytes` of forged batch headers with salt 0, which cycle through the segments from
/// `segment` on and claim that every batch is durable. The first starts at byte `lead`.
pub fn forged_headers(segment: u64, lead: usize, bytes: usize) -> Vec<u8> {
    let mut forged = vec![0; lead];
    for number in (segment..segment.saturating_add(FORGED_SEGMENTS)).cycle() {
        if forged.len() >= bytes {
            break;
        }
        let header = BatchHeader {
            salt: 0,
            segment: number,
            batch: u64::MAX,
            synced: u64::MAX,
            opening: 1,
            records_bytes: 0,
            chain: 0,
        };
        let _ = header.encode(&mut forged);
    }
    forged
}
