//! The journal: a member's file of statements and proofs, apart from Raft's log.
//!
//! It is [`JOURNAL_MAGIC`] and then frames. The driver writes one frame and syncs it before the
//! next, so only the last frame can be torn.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, EvidenceError},
    continuity::Continuity,
    proof::MisdeedProof,
    statement::SignedStatement,
};

/// The first bytes of a journal.
pub const JOURNAL_MAGIC: &[u8] = b"quorate statements 1\n";

/// One record of a journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalRecord {
    /// A certificate. It precedes the statements of its key.
    Certificate(Vec<u8>),
    /// A statement of this member or of a peer.
    Statement(SignedStatement),
    /// A proof.
    Proof(Box<MisdeedProof>),
    /// A revocation. The registry may lose it.
    Revocation(Vec<u8>),
    /// This member's state under certified commits.
    Continuity(Continuity),
}

/// One frame: the body's length, the length's CRC-32C, the body's CRC-32C, and the body.
pub fn journal_frame(records: &[JournalRecord]) -> Vec<u8> {
    let body = codec::encode(&[], &records);
    let length = (body.len() as u64).to_le_bytes();
    let sums = [crc32c::crc32c(&length), crc32c::crc32c(&body)].map(u32::to_le_bytes);
    [&length[..], sums.as_flattened(), &body].concat()
}

/// The most records of a journal that an audit reads.
pub(crate) const AUDITED_RECORDS_MAX: usize = 1 << 18;
/// The largest record. A proof that came in a packet has half of it at most.
pub(crate) const JOURNAL_RECORD_BYTES_MAX: usize = 2 << 20;

/// The body of the frame at the start of `bytes`, as far as it is there, whether it is whole and
/// matches its checksum, and the bytes after it. `None`: no frame begins here.
fn split_frame(bytes: &[u8]) -> Option<(&[u8], bool, &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<8>()?;
    let (length_sum, rest) = rest.split_first_chunk::<4>()?;
    let (body_sum, rest) = rest.split_first_chunk::<4>()?;
    if crc32c::crc32c(length).to_le_bytes() != *length_sum {
        return None;
    }
    let length = usize::try_from(u64::from_le_bytes(*length)).unwrap_or(usize::MAX);
    let (body, rest) = rest.split_at(length.min(rest.len()));
    Some((body, body.len() == length && crc32c::crc32c(body).to_le_bytes() == *body_sum, rest))
}

/// Whether a good frame follows. The body of a bad one is not searched: peers choose some of its
/// bytes, and a search of overlapping bodies would take quadratic time.
fn has_frame(mut rest: &[u8]) -> bool {
    while let Some((_, behind)) = rest.split_first() {
        rest = match split_frame(rest) {
            Some((_, true, _)) => return true,
            Some((_, false, after)) => after,
            None => behind,
        };
    }
    false
}

/// The records of a journal, without a torn last frame.
///
/// # Errors
/// It is no journal, or a frame is damaged that had been synced.
pub fn read_journal(bytes: &[u8]) -> Result<Vec<JournalRecord>, EvidenceError> {
    read_up_to(bytes, usize::MAX)
}

/// As [`read_journal`]. Memory is about that of `bytes`, and a few hundred bytes for each record.
pub(crate) fn read_up_to(
    bytes: &[u8],
    records_max: usize,
) -> Result<Vec<JournalRecord>, EvidenceError> {
    let malformed = || EvidenceError::Malformed("journal of statements");
    let mut rest = bytes.strip_prefix(JOURNAL_MAGIC).ok_or_else(malformed)?;
    let mut records = Vec::new();
    while let Some((body, true, after)) = split_frame(rest) {
        let (count, mut body) =
            postcard::take_from_bytes::<usize>(body).map_err(|_| malformed())?;
        if count > records_max - records.len() {
            return Err(EvidenceError::TooManyRecords(records_max));
        }
        for _ in 0..count {
            let window = body.get(..JOURNAL_RECORD_BYTES_MAX).unwrap_or(body);
            let (record, left) = postcard::take_from_bytes(window).map_err(|_| malformed())?;
            // An empty certificate takes one byte here, and 24 in memory.
            if matches!(&record, JournalRecord::Proof(it) if it.certificates.len() > 2) {
                return Err(malformed());
            }
            body = body.split_at(window.len() - left.len()).1;
            records.push(record);
        }
        if !body.is_empty() {
            return Err(malformed());
        }
        rest = after;
    }
    // The first frame is synced before the file gets its name.
    let offset = bytes.len() - rest.len();
    if offset == JOURNAL_MAGIC.len() || has_frame(rest) {
        return Err(EvidenceError::Damaged(offset));
    }
    Ok(records)
}
