//! A range streamed in chunks, over one pinned state.
//!
//! The first chunk has few keys, so that it arrives at once; the next ones double until they reach
//! the byte budget. Only the last has a header, `more` and `count`, since only then the count is
//! known.
//!
//! Source: etcd `server/etcdserver/v3_server.go`, `RangeStream` (3.7).

use std::ops::ControlFlow;

use prost::Message;
use quorate_etcd_proto::{etcdserverpb as pb, mvccpb::KeyValue};

use super::{
    key_counts::CountedScan,
    pair_batch::PairBatch,
    range::{self, RangeWork},
};
use crate::{
    Budget, Error, KeyRange, ReadError, Reader, check,
    mvcc::{
        index::{IndexRange, Pause},
        read_view,
    },
};

/// Keys in the first chunk. Source: etcd, as above.
const CHUNK_KEYS_FIRST: usize = 10;
/// The maximum number of keys in a chunk, so that a chunk of tiny pairs does not block a thread for
/// long.
const CHUNK_KEYS_MAX: usize = 10_000;

/// The outcome of one slice of a streamed range.
#[derive(Debug)]
pub enum StreamStep {
    /// The next chunk.
    Chunk(pb::RangeResponse),
    /// The budget was spent before the next chunk was complete.
    Working,
    /// The last chunk was already returned.
    Ended,
}

/// A streamed range: call [`RangeStream::next_chunk`] until it returns `None`, or
/// [`RangeStream::advance`] until it has ended.
#[derive(Debug)]
pub struct RangeStream {
    reader: Reader,
    request: pb::RangeRequest,
    chunk_bytes: usize,
    chunk_keys: usize,
    source: Source,
    chunk: Chunk,
    /// The first pair of the next chunk, read when the previous one was full.
    ahead: Option<KeyValue>,
    /// Pairs returned so far, including those of the current chunk.
    returned: usize,
    /// Keys counted so far.
    count: i64,
}

/// The source of the pairs.
#[derive(Debug)]
enum Source {
    /// A scan in key order.
    Keys(Box<CountedScan>),
    /// A range sorted by another target: it is sorted as a whole, and so is one chunk (etcd sorts
    /// each chunk by itself, and loses its position).
    Whole(Box<RangeWork>),
    /// The last chunk was returned.
    Ended,
}

/// The chunk being filled.
#[derive(Debug, Default)]
struct Chunk {
    kvs: Vec<KeyValue>,
    bytes: usize,
}

impl Chunk {
    fn push(&mut self, kv: KeyValue) {
        self.bytes += kv.encoded_len();
        self.kvs.push(kv);
    }
}

impl RangeStream {
    pub(crate) fn new(
        reader: Reader,
        request: &pb::RangeRequest,
        chunk_bytes: usize,
    ) -> Result<Self, ReadError> {
        check::range_stream(request)?;
        let revision = reader.read_view().resolve(request.revision)?;
        let limit = match usize::try_from(request.limit) {
            _ if request.count_only => 0,
            Ok(0) | Err(_) => usize::MAX,
            Ok(limit) => limit,
        };
        let source = if request.sort_target == i32::from(pb::range_request::SortTarget::Key) {
            let index_range = IndexRange::new(KeyRange::new(&request.key, &request.range_end));
            Source::Keys(Box::new(CountedScan::new(index_range, revision, limit)))
        } else {
            Source::Whole(Box::new(RangeWork::new(&reader.read_view(), request)?))
        };
        Ok(Self {
            reader,
            source,
            request: request.clone(),
            chunk_bytes,
            chunk_keys: CHUNK_KEYS_FIRST,
            chunk: Chunk::default(),
            ahead: None,
            returned: 0,
            count: 0,
        })
    }

    /// The next chunk, in key order. Only the last has a header, `more` and `count`.
    ///
    /// # Errors
    /// [`ReadError::Store`] only: the state is pinned, so a compaction meanwhile does not disturb
    /// it.
    pub fn next_chunk(&mut self) -> Result<Option<pb::RangeResponse>, ReadError> {
        loop {
            match self.advance(&mut Budget::unlimited())? {
                StreamStep::Chunk(chunk) => return Ok(Some(chunk)),
                StreamStep::Ended => return Ok(None),
                StreamStep::Working => {}
            }
        }
    }

    /// Continues within `budget`, at most to the end of the next chunk. After an error it can be
    /// called again: the slice is undone, and a sorted range starts over.
    ///
    /// # Errors
    /// As [`RangeStream::next_chunk`].
    pub fn advance(&mut self, budget: &mut Budget) -> Result<StreamStep, ReadError> {
        match &mut self.source {
            Source::Ended => Ok(StreamStep::Ended),
            Source::Whole(work) => {
                let read_view = self.reader.read_view();
                let end = work.advance(&read_view, budget, &mut self.chunk.kvs);
                if end.is_err() {
                    self.chunk.kvs.clear();
                    **work = RangeWork::new(&read_view, &self.request)?;
                }
                let Some(end) = end? else { return Ok(StreamStep::Working) };
                self.source = Source::Ended;
                let kvs = std::mem::take(&mut self.chunk.kvs);
                Ok(StreamStep::Chunk(pb::RangeResponse { kvs, ..end }))
            }
            Source::Keys(_) => Ok(match self.fill(budget)? {
                Pause::Spent => StreamStep::Working,
                Pause::Stopped => StreamStep::Chunk(self.cut()),
                Pause::Ended => StreamStep::Chunk(self.finish()),
            }),
        }
    }

    /// The approximate bytes held for the next chunk: for a sorted range, all pairs.
    pub fn held_bytes(&self) -> usize {
        match &self.source {
            Source::Whole(work) => work.bytes(),
            Source::Keys(_) | Source::Ended => self.chunk.bytes,
        }
    }

    /// Reads pairs until the chunk is full and there is one more, which is kept for the next.
    fn fill(&mut self, budget: &mut Budget) -> Result<Pause, Error> {
        let Source::Keys(scan) = &mut self.source else { return Ok(Pause::Ended) };
        let chunk = &mut self.chunk;
        let ahead = &mut self.ahead;
        let read_view = self.reader.read_view();
        if let Some(kv) = ahead.take() {
            chunk.push(kv);
        }
        let before = (CountedScan::clone(scan), chunk.kvs.len(), chunk.bytes, self.returned);
        let mut batch = PairBatch::default();
        let keys_only = self.request.keys_only;
        let pause = scan.advance(&read_view, budget, &mut |found, budget| {
            self.returned += 1;
            if chunk.kvs.len() >= self.chunk_keys || chunk.bytes >= self.chunk_bytes {
                *ahead = Some(range::found_pair(&read_view, keys_only, found, budget)?);
                return Ok(ControlFlow::Break(()));
            }
            if keys_only {
                chunk.push(range::found_pair(&read_view, keys_only, found, budget)?);
            } else {
                chunk.bytes += batch.push(&read_view, found.meta()?, &mut chunk.kvs, budget)?;
            }
            Ok(ControlFlow::Continue(()))
        });
        let pause = pause.and_then(|pause| batch.read(&read_view, &mut chunk.kvs).map(|()| pause));
        if pause.is_err() {
            let pairs;
            (**scan, pairs, chunk.bytes, self.returned) = before;
            chunk.kvs.truncate(pairs);
            *ahead = None;
        }
        self.count = scan.count;
        pause
    }

    /// Takes the current chunk, which is not the last.
    fn cut(&mut self) -> pb::RangeResponse {
        let chunk = std::mem::take(&mut self.chunk);
        if chunk.bytes.saturating_mul(2) <= self.chunk_bytes {
            self.chunk_keys = self.chunk_keys.saturating_mul(2).min(CHUNK_KEYS_MAX);
        }
        pb::RangeResponse { kvs: chunk.kvs, ..pb::RangeResponse::default() }
    }

    /// The last chunk.
    fn finish(&mut self) -> pb::RangeResponse {
        self.source = Source::Ended;
        let left = self.count > i64::try_from(self.returned).unwrap_or(i64::MAX);
        pb::RangeResponse {
            header: Some(read_view::header(self.reader.revision())),
            kvs: std::mem::take(&mut self.chunk.kvs),
            more: left && !self.request.count_only,
            count: self.count,
        }
    }
}
