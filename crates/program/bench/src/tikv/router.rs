//! Brings a request to the leader of its key's region, wherever that has gone meanwhile.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::Bytes;
use prost::Message;
use quorate_tikv_proto::{
    errorpb::Error as RegionError,
    kvrpcpb::{self as pb, Context, KeyError},
};
use tokio::sync::Mutex;

use super::placement::{Region, RegionCache};
use crate::client::{Channel, Dial};

/// How long one request pauses in all before it is given up. TiKV takes ten to twenty seconds to elect a leader.
const BACKOFF_MAX: Duration = Duration::from_secs(40);
/// Pauses double from a millisecond up to this.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The first pause for a store that says it is busy.
const BUSY_PAUSE_MIN: Duration = Duration::from_millis(100);

/// One connection to each store that is needed, for any number of clients.
#[derive(Debug)]
pub(super) struct Router<D> {
    pub(super) regions: Arc<RegionCache>,
    dial: D,
    stores: Mutex<BTreeMap<u64, Channel>>,
    /// How often a request or a transaction was tried again.
    pub(super) retries: AtomicU64,
}

impl<D: Dial> Router<D> {
    pub(super) fn new(regions: Arc<RegionCache>, dial: &D) -> Self {
        Self { regions, dial: dial.clone(), stores: Mutex::default(), retries: AtomicU64::new(0) }
    }

    /// Sends what `request` makes for the region of `key`, until that region's leader takes it. Also answers which region that was.
    pub(super) async fn send<Q: Message, A: Answer>(
        &self,
        path: &'static str,
        key: &Bytes,
        request: impl Fn(Option<Context>, &Region) -> Q,
    ) -> Result<(A, Arc<Region>)> {
        let mut backoff = Backoff::default();
        loop {
            let Some(region) = self.regions.locate(key).await? else {
                self.pause(&mut backoff, anyhow!("PD knows no leader for {key:?}")).await?;
                continue;
            };
            let context = Context {
                region_id: region.id,
                region_epoch: Some(region.epoch),
                peer: Some(region.leader),
                api_version: self.regions.keyspace.version as i32,
                ..Context::default()
            };
            let place = || format!("region {} at store {}", region.id, region.leader.store_id);
            let store = self.store(region.leader.store_id).await.with_context(place)?;
            let mut answer: A =
                store.unary(path, &request(Some(context), &region)).await.with_context(place)?;
            let Some(error) = answer.region_error() else { return Ok((answer, region)) };
            let refusal = anyhow!("{}: {}", place(), words(&error));
            if error.raft_entry_too_large.is_some() || error.disk_full.is_some() {
                return Err(refusal);
            }
            if error.server_is_busy.is_some() {
                backoff.next = backoff.next.max(BUSY_PAUSE_MIN);
            } else {
                self.regions.correct(&region, error.not_leader.and_then(|it| it.leader));
            }
            self.pause(&mut backoff, refusal).await?;
        }
    }

    /// Before another try, or gives up with `cause`.
    pub(super) async fn pause(&self, backoff: &mut Backoff, cause: anyhow::Error) -> Result<()> {
        let pause = backoff.next().ok_or_else(|| {
            anyhow!("a request was tried again for {BACKOFF_MAX:?}; the last time: {cause:#}")
        })?;
        self.retries.fetch_add(1, Relaxed);
        if !pause.is_zero() {
            // Clients that collided are not to meet again.
            tokio::time::sleep(pause.mul_f64(0.5 + fastrand::f64())).await;
        }
        Ok(())
    }

    async fn store(&self, id: u64) -> Result<Channel> {
        let mut stores = self.stores.lock().await;
        if let Some(channel) = stores.get(&id) {
            return Ok(channel.clone());
        }
        let url = self.regions.pd.store_url(id).await?;
        let channel = Channel::dial_nameless(&self.dial, &url).await?;
        Ok(stores.entry(id).or_insert(channel).clone())
    }
}

/// The pauses of one request. The first is none: a cache that was out of date is right now.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    next: Duration,
    paused: Duration,
}

impl Iterator for Backoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let pause = self.next;
        self.next = (2 * pause).clamp(Duration::from_millis(1), PAUSE_MAX);
        self.paused += pause;
        (self.paused <= BACKOFF_MAX).then_some(pause)
    }
}

/// Stores may leave the message empty.
fn words(error: &RegionError) -> &str {
    if error.disk_full.is_some() {
        "its disk is full"
    } else if error.raft_entry_too_large.is_some() {
        "the request is too large for its log"
    } else if error.server_is_busy.is_some() {
        "it is busy"
    } else if error.message.is_empty() {
        "it does not serve the region as it was named"
    } else {
        &error.message
    }
}

/// What a store says.
pub(super) trait Answer: Message + Default {
    /// Why it has not looked at the request.
    fn region_error(&mut self) -> Option<Box<RegionError>>;
}

macro_rules! answers {
    ($($answer:ty),*) => {$(
        impl Answer for $answer {
            fn region_error(&mut self) -> Option<Box<RegionError>> {
                self.region_error.take()
            }
        }
    )*};
}

answers!(
    pb::BatchRollbackResponse,
    pb::CommitResponse,
    pb::DeleteRangeResponse,
    pb::GetResponse,
    pb::MvccGetByKeyResponse,
    pb::MvccGetByStartTsResponse,
    pb::PrewriteResponse,
    pb::RawBatchPutResponse,
    pb::RawCasResponse,
    pb::RawDeleteResponse,
    pb::RawDeleteRangeResponse,
    pb::RawGetResponse,
    pb::RawPutResponse,
    pb::RawScanResponse,
    pb::ScanLockResponse,
    pb::ScanResponse
);

/// Another transaction was in the way, and nothing was written: a new one may succeed.
#[derive(Debug)]
pub(super) struct Conflict;

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("another transaction has locked or written a key")
    }
}

/// Of a transactional request.
pub(super) fn check_key_error(error: Option<&KeyError>) -> Result<()> {
    let Some(error) = error else { return Ok(()) };
    if error.locked.is_some() || error.conflict.is_some() {
        bail!(Conflict);
    }
    bail!("a store refuses a transaction: {}{}", error.abort, error.retryable)
}

/// Of a raw request.
pub(super) fn check_raw_error(error: &str) -> Result<()> {
    ensure!(error.is_empty(), "a store refuses: {error}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_to_tikv_is_tried_again_for_a_bounded_time() {
        let pauses: Vec<_> = Backoff::default().collect();
        assert!(pauses.iter().take(4).map(Duration::as_millis).eq([0, 1, 2, 4]));
        assert_eq!(pauses.last(), Some(&PAUSE_MAX));
        assert!(BACKOFF_MAX.checked_sub(pauses.iter().sum()).unwrap() < PAUSE_MAX);
    }
}
