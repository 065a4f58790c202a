//! The envelope of a command in the log: its origin, its sequence number and its leader's time.
//!
//! | bytes | what |
//! |---|---|
//! | 1 | version of the envelope: 1, or 2 with a time |
//! | 8 | origin: the node that proposed it, little endian |
//! | 8 | sequence: the origin's number for it, little endian |
//! | 6 | only in version 2: the leader's wall clock in Unix milliseconds, little endian |
//! | rest | the command |
//!
//! The origin answers its client when it applies the entry. Sequences start at a random number in
//! each run of a process, so that an entry of an earlier run is not taken for one of this run.
//!
//! A proposal always has version 1. Only the leader that appends it adds a time, and only in a
//! group for which it is [given one](crate::Node::date_entries).

use bytes::{BufMut, Bytes, BytesMut};
use quorate_raft::NodeId;

/// The version of a proposal's envelope.
pub const ENVELOPE_VERSION: u8 = 1;
/// The size of a proposal's header before the command, in bytes.
pub const ENVELOPE_BYTES: usize = 17;
/// The version of an envelope with its leader's time.
const DATED_VERSION: u8 = 2;
/// The size of that time. It lasts beyond the year 10,000.
pub(crate) const TIME_BYTES: u32 = 6;
/// The size of a buffer that small dated entries share, which saves each an allocation.
const DATED_BUFFER_BYTES: usize = 8 << 10;
/// The largest entry in such a buffer.
const DATED_SHARED_BYTES_MAX: usize = 1 << 10;

/// A command with its envelope opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// The node that proposed it.
    pub origin: NodeId,
    /// The origin's number for it.
    pub sequence: u64,
    /// The leader's wall clock when it appended the entry, in Unix milliseconds.
    pub time_ms: Option<u64>,
    /// What the state machine applies.
    pub command: &'a [u8],
}

/// Why an entry's content is not an envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EnvelopeError {
    /// Shorter than the envelope itself.
    #[error("proposal of {bytes} bytes is shorter than its envelope of {ENVELOPE_BYTES}")]
    TooShort {
        /// How long it is.
        bytes: usize,
    },
    /// Written by a later version of this program.
    #[error("proposal envelope has version {version}, this program knows up to {DATED_VERSION}")]
    UnknownVersion {
        /// The version found.
        version: u8,
    },
}

impl<'a> Envelope<'a> {
    /// Begins a sealed proposal; the caller appends the command.
    pub fn begin(origin: NodeId, sequence: u64, out: &mut BytesMut) {
        out.put_u8(ENVELOPE_VERSION);
        out.put_u64_le(origin.0);
        out.put_u64_le(sequence);
    }

    /// Opens a sealed proposal.
    ///
    /// # Errors
    /// [`EnvelopeError`] if the payload is too short or of an unknown version.
    pub fn open(payload: &'a [u8]) -> Result<Self, EnvelopeError> {
        let too_short = EnvelopeError::TooShort { bytes: payload.len() };
        let (&version, rest) = payload.split_first().ok_or(too_short)?;
        if version != ENVELOPE_VERSION && version != DATED_VERSION {
            return Err(EnvelopeError::UnknownVersion { version });
        }
        let (origin, rest) = rest.split_first_chunk().ok_or(too_short)?;
        let (sequence, mut command) = rest.split_first_chunk().ok_or(too_short)?;
        let mut time_ms = None;
        if version == DATED_VERSION {
            let (time, rest) =
                command.split_first_chunk::<{ TIME_BYTES as usize }>().ok_or(too_short)?;
            let mut whole = [0; 8];
            whole.split_at_mut(time.len()).0.copy_from_slice(time);
            time_ms = Some(u64::from_le_bytes(whole));
            command = rest;
        }
        let origin = NodeId(u64::from_le_bytes(*origin));
        Ok(Self { origin, sequence: u64::from_le_bytes(*sequence), time_ms, command })
    }

    /// Whether a payload claims to have its leader's time.
    pub(crate) fn is_dated(payload: &[u8]) -> bool {
        payload.first() == Some(&DATED_VERSION)
    }
}

/// Copies proposals into envelopes with the leader's time.
#[derive(Debug, Default)]
pub(crate) struct EntryDater {
    /// The time for the entries of this round.
    pub(crate) time_ms: Option<u64>,
    shared: BytesMut,
}

impl EntryDater {
    /// The payload of the entry for an admitted proposal. It has [`TIME_BYTES`] more.
    pub(crate) fn date(&mut self, proposal: &[u8], time_ms: u64) -> Bytes {
        let (header, command) = proposal.split_at(ENVELOPE_BYTES);
        let mut dated = [DATED_VERSION; ENVELOPE_BYTES + 8];
        let (ids, time) = dated.split_at_mut(ENVELOPE_BYTES);
        ids.split_at_mut(1).1.copy_from_slice(header.split_at(1).1);
        time.copy_from_slice(&time_ms.to_le_bytes());
        let header = dated.split_at(ENVELOPE_BYTES + TIME_BYTES as usize).0;
        let bytes = header.len() + command.len();
        if bytes > DATED_SHARED_BYTES_MAX {
            return [header, command].concat().into();
        }
        if self.shared.capacity() < bytes {
            self.shared = BytesMut::with_capacity(DATED_BUFFER_BYTES);
        }
        self.shared.extend_from_slice(header);
        self.shared.extend_from_slice(command);
        self.shared.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opens_what_was_sealed() {
        let mut sealed = BytesMut::new();
        Envelope::begin(NodeId(7), u64::MAX, &mut sealed);
        assert_eq!(sealed.len(), ENVELOPE_BYTES);
        sealed.put_slice(b"command");
        let opened = Envelope::open(&sealed).unwrap();
        let origin = NodeId(7);
        let command = b"command";
        assert_eq!(opened, Envelope { origin, sequence: u64::MAX, time_ms: None, command });
    }

    #[test]
    fn dated_envelope_has_the_bytes_of_its_fixture() {
        let fixture = include_bytes!("../../testdata/v2/entry");
        let mut sealed = BytesMut::new();
        Envelope::begin(NodeId(7), 9, &mut sealed);
        sealed.put_slice(b"command");
        let time_ms = 1_800_000_000_123;
        assert_eq!(*EntryDater::default().date(&sealed, time_ms), *fixture);
        let opened = Envelope::open(fixture).unwrap();
        assert_eq!(opened, Envelope { time_ms: Some(time_ms), ..Envelope::open(&sealed).unwrap() });
        assert_eq!(Envelope::open(&fixture[..22]), Err(EnvelopeError::TooShort { bytes: 22 }));
    }

    #[test]
    fn only_small_dated_entries_share_a_buffer() {
        let mut dater = EntryDater::default();
        let mut date = |bytes: usize| dater.date(&vec![1; bytes - TIME_BYTES as usize], 5);
        let first = date(DATED_SHARED_BYTES_MAX);
        let large = date(DATED_SHARED_BYTES_MAX + 1);
        let second = date(DATED_SHARED_BYTES_MAX);
        assert_eq!(first.as_ptr_range().end, second.as_ptr());
        assert_eq!(large[..first.len()], first);
        for _ in 0..DATED_BUFFER_BYTES / DATED_SHARED_BYTES_MAX {
            assert_eq!(date(DATED_SHARED_BYTES_MAX), first);
        }
        assert!(dater.shared.capacity() < DATED_BUFFER_BYTES);
    }

    #[test]
    fn refuses_what_is_none() {
        assert_eq!(Envelope::open(&[]), Err(EnvelopeError::TooShort { bytes: 0 }));
        assert_eq!(Envelope::open(&[1; 16]), Err(EnvelopeError::TooShort { bytes: 16 }));
        assert_eq!(Envelope::open(&[9; 17]), Err(EnvelopeError::UnknownVersion { version: 9 }));
    }
}
