//! What the placement driver (PD) tells: which region holds a key, where its leader is, and the time.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use quorate_tikv_proto::{
    metapb::{Peer, RegionEpoch},
    pdpb::{self as pb, RequestHeader, ResponseHeader},
};
use tokio::sync::{mpsc, oneshot};

use super::keyspace::Keyspace;
use crate::client::{Call, Channel, Dial, patiently};

const GET_MEMBERS: &str = "/pdpb.PD/GetMembers";
const GET_REGION: &str = "/pdpb.PD/GetRegion";
const GET_STORE: &str = "/pdpb.PD/GetStore";
const TSO: &str = "/pdpb.PD/Tso";

/// A timestamp is its milliseconds, followed by a counter of so many bits.
const LOGICAL_BITS: u32 = 18;
/// How many timestamps are asked for at once, and how many more requests may queue; other clients wait for a place.
const TIMESTAMPS_MAX: usize = 10_000;

/// A connection to the leader of PD.
#[derive(Clone, Debug)]
pub(super) struct Pd {
    channel: Channel,
    header: RequestHeader,
    /// Of the leader's URL. Stores name none, and speak TLS if PD does.
    scheme: &'static str,
    timestamps: mpsc::Sender<TimestampRequest>,
}

type TimestampRequest = oneshot::Sender<Result<u64>>;

impl Pd {
    /// By way of the first endpoint that names a leader who answers.
    pub(super) async fn connect(endpoints: &[String], dial: &impl Dial) -> Result<Self> {
        let mut problems = Vec::new();
        for endpoint in endpoints {
            match patiently(Self::connect_by(endpoint, dial)).await {
                Ok(pd) => return Ok(pd),
                Err(error) => problems.push(format!("{error:#}")),
            }
        }
        bail!("{}", problems.join("; "))
    }

    async fn connect_by(endpoint: &str, dial: &impl Dial) -> Result<Self> {
        let members = Channel::dial_nameless(dial, endpoint).await?.unary(GET_MEMBERS, &()).await;
        let pb::GetMembersResponse { header, leader, .. } = members
            .with_context(|| format!("{endpoint} does not answer as TiKV's placement driver"))?;
        let header = RequestHeader { cluster_id: checked(header)?.cluster_id, sender_id: 0 };
        let url = leader.and_then(|leader| leader.client_urls.into_iter().next());
        let url = url.with_context(|| format!("PD at {endpoint} has no leader"))?;
        let scheme = if url.starts_with("https://") { "https://" } else { "http://" };
        let channel = Channel::dial_nameless(dial, &url).await?;
        let (timestamps, requests) = mpsc::channel(TIMESTAMPS_MAX);
        tokio::spawn(hand_out_timestamps(channel.clone(), header, requests));
        Ok(Self { channel, header, scheme, timestamps })
    }

    /// Greater than all that were given out before this call.
    pub(super) async fn timestamp(&self) -> Result<u64> {
        let (request, answer) = oneshot::channel();
        self.timestamps.send(request).await?;
        answer.await?
    }

    pub(super) async fn store_url(&self, store_id: u64) -> Result<String> {
        let request = pb::GetStoreRequest { header: Some(self.header), store_id };
        let pb::GetStoreResponse { header, store } =
            self.channel.unary(GET_STORE, &request).await?;
        checked(header)?;
        let store = store.with_context(|| format!("PD knows no store {store_id}"))?;
        Ok(format!("{}{}", self.scheme, store.address))
    }
}

fn checked(header: Option<ResponseHeader>) -> Result<ResponseHeader> {
    let header = header.context("an answer of PD has no header")?;
    if let Some(error) = header.error.as_ref().filter(|error| error.r#type != 0) {
        bail!("PD refuses with error {}: {}", error.r#type, error.message);
    }
    Ok(header)
}

/// One request at a time is under way, for all clients that have asked meanwhile, as in TiKV's own clients.
async fn hand_out_timestamps(
    channel: Channel,
    header: RequestHeader,
    mut requests: mpsc::Receiver<TimestampRequest>,
) {
    let (mut stream, mut waiting) = (None, Vec::new());
    while requests.recv_many(&mut waiting, TIMESTAMPS_MAX).await > 0 {
        let first = first_timestamp(&channel, header, &mut stream, waiting.len()).await;
        for (offset, request) in (0..).zip(waiting.drain(..)) {
            let timestamp = first.as_ref().map(|first| first + offset);
            // Its client is gone when the run has ended.
            let _ = request.send(timestamp.map_err(|error| anyhow!("no timestamp: {error:#}")));
        }
    }
}

async fn first_timestamp(
    channel: &Channel,
    header: RequestHeader,
    stream: &mut Option<Call>,
    count: usize,
) -> Result<u64> {
    let request =
        pb::TsoRequest { header: Some(header), count: count.try_into()?, ..Default::default() };
    let mut call = match stream.take() {
        Some(mut call) => call.send(&request).map(|()| call)?,
        None => channel.stream(TSO, &request).await?,
    };
    let pb::TsoResponse { header, count, timestamp } = call.next().await?;
    checked(header)?;
    ensure!(count == request.count, "PD gives {count} timestamps for {}", request.count);
    *stream = Some(call);
    let timestamp = timestamp.context("an answer of PD has no timestamp")?;
    let last = (timestamp.physical << LOGICAL_BITS).checked_add(timestamp.logical);
    let last = last.and_then(|last| u64::try_from(last).ok());
    let first = last.and_then(|last| last.checked_sub(u64::from(count) - 1));
    first.with_context(|| format!("PD gives the timestamp {timestamp:?}"))
}

/// Its bounds are written as the keys of requests are.
#[derive(Clone, Debug)]
pub(super) struct Region {
    pub(super) id: u64,
    pub(super) epoch: RegionEpoch,
    pub(super) leader: Peer,
    start: Bytes,
    /// Empty: it is the last.
    pub(super) end: Bytes,
}

impl Region {
    pub(super) fn contains(&self, key: &Bytes) -> bool {
        self.start <= key && (self.end.is_empty() || *key < self.end)
    }

    /// Where a range that begins in it leaves it. An empty `end` is that of all keys.
    pub(super) fn clip(&self, end: &Bytes) -> Bytes {
        if !end.is_empty() && self.contains(end) { end.clone() } else { self.end.clone() }
    }
}

/// The regions that requests have gone to, by their first key.
#[derive(Debug)]
pub(super) struct RegionCache {
    pub(super) pd: Pd,
    pub(super) keyspace: Keyspace,
    regions: Mutex<BTreeMap<Bytes, Arc<Region>>>,
    /// Held while PD is asked: all clients miss the same region at once, and one answer serves them.
    asking: tokio::sync::Mutex<()>,
}

impl RegionCache {
    pub(super) fn new(pd: &Pd, keyspace: Keyspace) -> Self {
        Self { pd: pd.clone(), keyspace, regions: Mutex::default(), asking: ().into() }
    }

    /// `None` while PD knows no region for `key`, or no leader of it.
    pub(super) async fn locate(&self, key: &Bytes) -> Result<Option<Arc<Region>>> {
        if let Some(region) = self.known(key) {
            return Ok(Some(region));
        }
        let _asking = self.asking.lock().await;
        if let Some(region) = self.known(key) {
            return Ok(Some(region));
        }
        let request = pb::GetRegionRequest {
            header: Some(self.pd.header),
            region_key: self.keyspace.encode(key),
        };
        let pb::GetRegionResponse { header, region, leader, .. } =
            self.pd.channel.unary(GET_REGION, &request).await.context("ask PD for a region")?;
        checked(header)?;
        let Some((meta, leader)) = region.zip(leader.filter(|peer| peer.id != 0)) else {
            return Ok(None);
        };
        let region = Region {
            id: meta.id,
            epoch: meta.region_epoch.unwrap_or_default(),
            leader,
            start: self.keyspace.decode(&meta.start_key)?,
            end: self.keyspace.decode(&meta.end_key)?,
        };
        ensure!(region.contains(key), "PD names region {} for {key:?}, which lacks it", meta.id);
        Ok(Some(self.remember(region)))
    }

    /// After a store has refused a request for `region`, and may have named its `leader`.
    pub(super) fn correct(&self, region: &Arc<Region>, leader: Option<Peer>) {
        let mut regions = self.regions();
        // Another client may have corrected it already.
        if regions.get(&region.start).is_some_and(|known| Arc::ptr_eq(known, region)) {
            regions.remove(&region.start);
            let led = leader.map(|leader| Arc::new(Region { leader, ..Region::clone(region) }));
            regions.extend(led.map(|led| (region.start.clone(), led)));
        }
    }

    fn known(&self, key: &Bytes) -> Option<Arc<Region>> {
        let regions = self.regions();
        let (_, nearest) = regions.range::<Bytes, _>(..=key).next_back()?;
        nearest.contains(key).then(|| Arc::clone(nearest))
    }

    fn remember(&self, region: Region) -> Arc<Region> {
        let (region, mut regions) = (Arc::new(region), self.regions());
        // Those that were merged into it.
        while let Some((start, _)) = regions.range::<Bytes, _>(&region.start..).next()
            && region.contains(start)
        {
            let start = start.clone();
            regions.remove(&start);
        }
        regions.insert(region.start.clone(), Arc::clone(&region));
        region
    }

    fn regions(&self) -> MutexGuard<'_, BTreeMap<Bytes, Arc<Region>>> {
        self.regions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
