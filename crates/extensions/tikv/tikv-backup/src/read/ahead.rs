//! Reads several regions at a time, and yields their records in key order.
//!
//! Each region has a lane. Only the first lane is emptied, and the others fill a shared budget.

use std::{collections::VecDeque, ops::Range, pin::pin};

use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt,
    future::{Either, LocalBoxFuture, select},
    stream::FuturesUnordered,
};

use crate::{
    error::Result,
    record::{Pair, Record},
};

/// The memory for records that are read ahead, for each lane but the first.
const READ_AHEAD_BYTES_MAX: u64 = 48 << 20;
/// The first lane reads regardless of the budget while it holds fewer records.
const FIRST_LANE_RECORDS: usize = 4;

/// One space of a cluster.
pub(super) trait PageSource: Copy {
    /// A position in a range.
    type Cursor;

    /// A cursor for the part of `range` in its first region, and the end of that part.
    async fn open(self, range: Range<Bytes>) -> Result<(Self::Cursor, Bytes)>;

    /// The next records, which may be none; `None` at the end.
    async fn page(self, cursor: &mut Self::Cursor) -> Result<Option<Vec<Record>>>;
}

struct Lane<C> {
    /// `None` while a page is being read, and at the end.
    cursor: Option<C>,
    is_done: bool,
    records: VecDeque<Record>,
}

enum Event<C> {
    /// A new lane's cursor, and the range behind it.
    Opened(C, Option<Range<Bytes>>),
    /// A page of the lane with this number.
    Read(usize, C, Option<Vec<Record>>),
}

pub(super) struct ReadAhead<'c, S: PageSource> {
    pub(super) source: S,
    concurrency: usize,
    /// The range that has no lane yet; `None` while a lane is being opened, and at the end.
    rest: Option<Range<Bytes>>,
    lanes: VecDeque<Lane<S::Cursor>>,
    /// The number of the first lane.
    first: usize,
    buffered_bytes: u64,
    calls: FuturesUnordered<LocalBoxFuture<'c, Result<Event<S::Cursor>>>>,
}

impl<'c, S: PageSource + 'c> ReadAhead<'c, S> {
    pub(super) fn new(source: S, range: Range<Bytes>, concurrency: usize) -> Self {
        let (lanes, calls) = Default::default();
        Self { source, concurrency, rest: Some(range), lanes, first: 0, buffered_bytes: 0, calls }
    }

    /// The next record; `None` at the end. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> Result<Option<Record>> {
        // The connections run on this thread too, also while a full lane is being emptied.
        tokio::task::yield_now().await;
        loop {
            while self.lanes.front().is_some_and(|lane| lane.is_done && lane.records.is_empty()) {
                self.lanes.pop_front();
                self.first += 1;
            }
            self.start_calls();
            if let Some(event) = self.calls.next().now_or_never().flatten() {
                self.take(event?);
            } else if let Some(record) =
                self.lanes.front_mut().and_then(|it| it.records.pop_front())
            {
                self.buffered_bytes -= memory_of(&record);
                return Ok(Some(record));
            } else if let Some(event) = self.calls.next().await {
                self.take(event?);
            } else {
                return Ok(None);
            }
        }
    }

    /// Runs `work` beside the calls in flight, one of which may hold a lock that it needs.
    pub(super) async fn beside(&mut self, work: impl Future<Output = Result<()>>) -> Result<()> {
        let mut work = pin!(work);
        loop {
            match select(work.as_mut(), self.calls.next()).await {
                Either::Left((outcome, _)) => return outcome,
                Either::Right((Some(event), _)) => self.take(event?),
                Either::Right((None, work)) => return work.await,
            }
        }
    }

    fn start_calls(&mut self) {
        let source = self.source;
        if let Some(range) = self.rest.take_if(|_| self.lanes.len() < self.concurrency) {
            self.calls.push(Box::pin(async move {
                let (cursor, end) = source.open(range.clone()).await?;
                Ok(Event::Opened(cursor, (end != range.end).then_some(end..range.end)))
            }));
        }
        let has_room = self.buffered_bytes < READ_AHEAD_BYTES_MAX * (self.concurrency as u64 - 1);
        for (number, lane) in (self.first..).zip(&mut self.lanes) {
            let may_read = if number == self.first {
                lane.records.len() < FIRST_LANE_RECORDS
            } else {
                has_room
            };
            if let Some(mut cursor) = lane.cursor.take_if(|_| may_read) {
                self.calls.push(Box::pin(async move {
                    let page = source.page(&mut cursor).await?;
                    Ok(Event::Read(number, cursor, page))
                }));
            }
        }
    }

    fn take(&mut self, event: Event<S::Cursor>) {
        match event {
            Event::Opened(cursor, rest) => {
                self.rest = rest;
                self.lanes.push_back(Lane {
                    cursor: Some(cursor),
                    is_done: false,
                    records: VecDeque::new(),
                });
            }
            Event::Read(number, cursor, page) => {
                let lane =
                    self.lanes.get_mut(number - self.first).expect("a lane outlives its calls");
                (lane.is_done, lane.cursor) = (page.is_none(), page.is_some().then_some(cursor));
                self.buffered_bytes += page.iter().flatten().map(memory_of).sum::<u64>();
                lane.records.extend(page.into_iter().flatten());
            }
        }
    }
}

fn memory_of(record: &Record) -> u64 {
    let pairs = if let Record::Pairs(_, pairs) = record { pairs.capacity() } else { 0 };
    record.data_bytes() + (pairs * size_of::<Pair>()) as u64
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::{DataSpace, Error};

    const PAGES: u8 = 100;

    /// Regions whose pages have one pair with this value, and take a second each. Region 8 fails.
    impl PageSource for &Bytes {
        type Cursor = (u8, Range<u8>);

        async fn open(self, range: Range<Bytes>) -> Result<(Self::Cursor, Bytes)> {
            Ok(((range.start[0], 0..PAGES), vec![range.start[0] + 1].into()))
        }

        async fn page(self, (region, pages): &mut Self::Cursor) -> Result<Option<Vec<Record>>> {
            let Some(page) = pages.next() else { return Ok(None) };
            if *region == 8 {
                return Err(Error::Changed);
            }
            sleep(Duration::from_secs(1)).await;
            let pair = Pair { key: vec![*region, page].into(), value: self.clone(), expiry_ms: 0 };
            Ok(Some(Record::batches(DataSpace::Txn, vec![pair])))
        }
    }

    /// The simulated seconds, and the most MiB that were buffered.
    async fn read(regions: u8, value_bytes: usize, concurrency: usize) -> Result<(u64, u64)> {
        let value = Bytes::from(vec![0; value_bytes]);
        let began = Instant::now();
        let mut most = 0;
        let mut reader = ReadAhead::new(&value, vec![0].into()..vec![regions].into(), concurrency);
        for key in (0..regions).flat_map(|region| (0..PAGES).map(move |page| [region, page])) {
            let Some(Record::Pairs(_, pairs)) = reader.next().await? else { panic!("no {key:?}") };
            assert_eq!(pairs[0].key, &key[..]);
            most = most.max(reader.buffered_bytes);
            reader.beside(tokio::task::yield_now().map(Ok)).await?;
        }
        assert_eq!(reader.next().await?, None);
        Ok((began.elapsed().as_secs(), most >> 20))
    }

    #[tokio::test(start_paused = true)]
    async fn regions_are_read_ahead_in_order_within_the_budget() {
        assert_eq!(read(8, 1, 1).await.unwrap(), (800, 0));
        assert_eq!(read(8, 1, 4).await.unwrap(), (200, 0));
        let (seconds, buffered) = read(8, 1 << 20, 4).await.unwrap();
        assert!(seconds < 450 && (140..152).contains(&buffered), "{seconds} s, {buffered} MiB");
        assert!(read(9, 1, 4).await.is_err());
    }
}
