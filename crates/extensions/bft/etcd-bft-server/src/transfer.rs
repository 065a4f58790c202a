//! Snapshots between members. The receiver pulls one chunk at a time.
//!
//! The first chunk carries the checkpoint's certificate, which fixes the size and the digest. So a
//! faulty sender can waste one download of that size, at a minimum rate: see [`Senders`].

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use prost::Message;
use quorate_bft as bft;
use quorate_engine::Direction;
use quorate_lsm::{IngestFiles, IngestWriter};

use crate::state::{Certified, StateDigest, tables};

/// The least bytes of keys and values in every chunk but the last.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;
/// How long either side waits for the other's next message.
const CHUNK_WAIT: Duration = Duration::from_secs(10);

/// The minimum rate of a download, in bytes a second, until several senders have missed it.
const RATE_FIRST: u64 = 8 << 20;

/// Keeps faulty senders from stalling a download, or from getting every turn.
#[derive(Debug, Default)]
pub(crate) struct Senders {
    pub(crate) too_slow: usize,
    /// The senders that have begun a download, and whether each was skipped since the last one
    /// began.
    tried: BTreeMap<u64, bool>,
}

impl Senders {
    /// Whether to abandon a download that has received `bytes` in the time `taken`. The minimum
    /// rate halves when f+1 senders were too slow, since one of them is honest.
    pub(crate) fn is_slow(&self, bytes: u64, taken: Duration, liars: usize) -> bool {
        let rate = RATE_FIRST >> (self.too_slow / (liars + 1)).min(16);
        taken > CHUNK_WAIT + Duration::from_secs(bytes / rate)
    }

    /// The engine picks senders round-robin, also during a download, so a faulty one could end its
    /// own just before its turn. It gets another only after a whole cycle without a download.
    pub(crate) fn may_ask(&mut self, member: u64) -> bool {
        let Some(was_passed) = self.tried.get_mut(&member) else { return true };
        if std::mem::replace(was_passed, true) {
            self.tried.clear();
        }
        self.tried.is_empty()
    }

    pub(crate) fn note_begun(&mut self, member: u64) {
        self.tried.values_mut().for_each(|was_passed| *was_passed = false);
        self.tried.insert(member, false);
    }
}

/// A pair of the state; `table` counts in the order of [`tables`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Row {
    #[prost(uint32, tag = "1")]
    pub(crate) table: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) value: Bytes,
}

/// Requests the chunk after the key of `after`; without one, the newest checkpoint.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Fetch {
    #[prost(message, optional, tag = "1")]
    pub(crate) after: Option<Row>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Chunk {
    /// Only in the first chunk.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) anchor: Bytes,
    /// Each [`Row`] with its length before it. Decoding them one by one bounds the memory.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) rows: Bytes,
    #[prost(bool, tag = "3")]
    pub(crate) is_last: bool,
}

/// The checkpoint that each peer is downloading, and when it last asked.
#[derive(Debug, Default)]
pub(crate) struct Uploads(BTreeMap<u64, (Certified, Instant)>);

impl Uploads {
    /// The chunk that `peer` asks for; `None` if there is no such snapshot.
    pub(crate) fn serve(
        &mut self,
        peer: u64,
        fetch: &Fetch,
        newest: &Certified,
    ) -> Result<Option<Chunk>> {
        let mut chunk = Chunk::default();
        if fetch.after.is_none() {
            let Some(anchor) = newest.anchor.clone() else { return Ok(None) };
            chunk.anchor = anchor;
            self.0.insert(peer, (newest.clone(), Instant::now()));
        }
        let Some((certified, asked)) = self.0.get_mut(&peer) else { return Ok(None) };
        *asked = Instant::now();
        let mut rows = Vec::new();
        let mut bytes = 0;
        let first = fetch.after.as_ref().map_or(0, |after| after.table);
        for (number, table) in (0..).zip(tables()).filter(|(number, _)| *number >= first) {
            let after = fetch.after.as_ref().filter(|after| after.table == number);
            let low = after.map_or(Bound::Unbounded, |after| Bound::Excluded(&*after.key));
            let mut visit = |key: &[u8], value: &[u8]| {
                bytes += key.len() + value.len();
                let key = Bytes::copy_from_slice(key);
                let value = Bytes::copy_from_slice(value);
                rows.extend(Row { table: number, key, value }.encode_length_delimited_to_vec());
                if bytes < CHUNK_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            certified.view.scan(table, (low, Bound::Unbounded), Direction::Forward, &mut visit)?;
            if bytes >= CHUNK_BYTES {
                break;
            }
        }
        (chunk.rows, chunk.is_last) = (rows.into(), bytes < CHUNK_BYTES);
        if chunk.is_last {
            self.0.remove(&peer);
        }
        Ok(Some(chunk))
    }

    /// Releases the checkpoints that are no longer requested.
    pub(crate) fn expire(&mut self) {
        self.0.retain(|_, (_, asked)| asked.elapsed() < CHUNK_WAIT);
    }
}

/// A snapshot being written to table files, which are removed if it is dropped.
#[derive(Debug)]
pub(crate) struct Download {
    pub(crate) height: u64,
    pub(crate) anchor: Bytes,
    certified: bft::State,
    writer: IngestWriter,
    digest: StateDigest,
    last: Option<Row>,
    begun: Instant,
    heard: Instant,
}

impl Download {
    /// Begins the snapshot of a checkpoint whose certificate was verified.
    pub(crate) fn new(
        height: u64,
        anchor: Bytes,
        certified: bft::State,
        writer: IngestWriter,
    ) -> Self {
        let digest = StateDigest::default();
        let begun = Instant::now();
        Self { height, anchor, certified, writer, digest, last: None, begun, heard: begun }
    }

    /// The bytes so far, and the time that they took.
    pub(crate) fn progress(&self) -> (u64, Duration) {
        (self.digest.bytes(), self.begun.elapsed())
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.heard.elapsed() > CHUNK_WAIT
    }

    /// Takes a chunk, and returns the request for the next.
    ///
    /// # Errors
    /// The chunk is invalid, or the files cannot be written. The download must be abandoned.
    pub(crate) fn take(&mut self, chunk: &Chunk) -> Result<Fetch> {
        let mut rows = chunk.rows.clone();
        let before = self.digest.bytes();
        while !rows.is_empty() {
            let Row { table: number, key, value } = Row::decode_length_delimited(&mut rows)?;
            let table = tables().nth(number as usize).context("an unknown table")?;
            let ascends = self.last.as_ref().is_none_or(|it| (it.table, &it.key) < (number, &key));
            ensure!(ascends, "keys are out of order");
            self.digest.add(table, &key, &value)?;
            ensure!(self.digest.bytes() <= self.certified.bytes, "it is larger than certified");
            self.writer.put(table, &key, &value)?;
            self.last = Some(Row { table: number, key, value: Bytes::new() });
        }
        let is_full = self.digest.bytes() - before >= CHUNK_BYTES as u64;
        ensure!(is_full || chunk.is_last, "a chunk is too short");
        self.heard = Instant::now();
        Ok(Fetch { after: self.last.clone() })
    }

    /// The files and their digest, after the last chunk.
    ///
    /// # Errors
    /// The content is not the certified one, or the files cannot be written.
    pub(crate) fn finish(self) -> Result<(StateDigest, IngestFiles)> {
        ensure!(self.digest.state() == self.certified, "its digest is not the certified one");
        Ok((self.digest, self.writer.finish()?))
    }
}
