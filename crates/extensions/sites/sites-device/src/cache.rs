//! Reads, and the refresh of the cache that serves them.

use std::ops::Bound;

use bytes::Bytes;
use quorate_etcd_proto::etcdserverpb as pb;
use redb::{ReadableDatabase, ReadableTable};

use crate::{
    CACHE, Device, Error, SUMS, WAITING,
    seal::{CachedKey, KeyTables, KeyWriter},
};

/// The keys of one page of a refresh.
const PAGE_KEYS: i64 = 256;

/// One page of a refresh.
#[derive(Clone, Debug)]
pub struct CacheRefresh {
    /// The request to send. It is linearizable, so its answer has every write that was delivered.
    pub request: pb::RangeRequest,
    delivered: u64,
}

impl Device {
    /// The key's value: this device's last write of it, or the value from a later refresh.
    ///
    /// # Errors
    /// [`Error::ForeignKey`], [`Error::Storage`].
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        if !self.state()?.is_own(key) {
            return Err(Error::ForeignKey);
        }
        let view = self.0.begin_read()?;
        let cache = view.open_table(CACHE)?;
        let waiting = view.open_table(WAITING)?;
        Ok(KeyTables { cache, waiting, sums: view.open_table(SUMS)? }.get(key)?.value)
    }

    /// The first page of a refresh.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn begin_refresh(&self) -> Result<CacheRefresh, Error> {
        let state = self.state()?;
        let mut end = state.prefix.to_vec();
        while end.pop_if(|last| *last == u8::MAX).is_some() {}
        match end.last_mut() {
            Some(last) => *last += 1,
            None => end.push(0),
        }
        let key = state.prefix;
        let range_end = end.into();
        let request = pb::RangeRequest { key, range_end, limit: PAGE_KEYS, ..Default::default() };
        Ok(CacheRefresh { request, delivered: state.delivered })
    }

    /// Takes the answer to a page, and gives the next page if there is one. Keys with a write in
    /// the outbox keep that.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn refresh(
        &self,
        page: CacheRefresh,
        response: &pb::RangeResponse,
    ) -> Result<Option<CacheRefresh>, Error> {
        let (change, state) = self.begin()?;
        if state.delivered != page.delivered {
            // The answer may be older than a write that has left the outbox since.
            return Ok(Some(CacheRefresh { delivered: state.delivered, ..page }));
        }
        let last = response.kvs.last().filter(|_| response.more).map(|pair| &pair.key[..]);
        {
            let mut keys = KeyWriter::open(&change)?;
            let span = (
                Bound::Included(&page.request.key[..]),
                last.map_or(Bound::Unbounded, Bound::Included),
            );
            let old = keys.cache.range(span)?.map(|row| Ok(row?.0.value().to_vec()));
            for key in old.collect::<Result<Vec<_>, Error>>()? {
                if keys.get(&key)?.waiting.is_none() {
                    keys.set(&key, &CachedKey::default())?;
                }
            }
            for pair in response.kvs.iter().filter(|pair| state.is_own(&pair.key)) {
                if keys.get(&pair.key)?.waiting.is_none() {
                    let value = Some(pair.value.to_vec());
                    keys.set(&pair.key, &CachedKey { value, waiting: None })?;
                }
            }
        }
        change.commit()?;
        let next = last.map(|last| Bytes::from([last, &[0]].concat()));
        Ok(next
            .map(|key| CacheRefresh { request: pb::RangeRequest { key, ..page.request }, ..page }))
    }
}
