//! Loads of watchers. A value begins with the time of its put, so that each event gives its own
//! latency.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::{Buf, Bytes};
use quorate_dial::grpc::Call;
use quorate_etcd_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tokio::task::JoinSet;

use crate::{
    client::{Channel, all_succeed},
    keys::KEY_BYTES,
    load::{Kind, Workload},
    pace::{Latencies, Pace},
    requests,
    writers::Writers,
};

pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// Marks the last put, in place of its time.
const LAST: u64 = u64::MAX;

/// The watchers of one stream.
#[derive(Debug)]
pub(crate) struct Watchers {
    call: Call,
    count: u32,
}

impl Watchers {
    /// Spreads `count` watchers over a stream on each channel.
    pub(crate) async fn create(
        channels: &[Channel],
        count: u32,
        load: &Workload,
    ) -> Result<Vec<Self>> {
        let create = |number| {
            let key = load.key(if load.kind == Kind::IdleWatch { number } else { 0 });
            let create = pb::WatchCreateRequest { key, ..Default::default() };
            pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
        };
        let mut streams = Vec::new();
        for (first, channel) in (0..count).zip(channels) {
            let mut stream = Self { call: channel.stream(WATCH, &create(first)).await?, count: 0 };
            let numbers = (first..count).step_by(channels.len());
            numbers.clone().skip(1).try_for_each(|number| stream.call.send(&create(number)))?;
            for _ in numbers {
                ensure!(stream.next().await?.created, "a watcher was not created");
                stream.count += 1;
            }
            streams.push(stream);
        }
        Ok(streams)
    }

    async fn next(&mut self) -> Result<pb::WatchResponse> {
        let response: pb::WatchResponse = self.call.next().await?;
        ensure!(!response.canceled, "a watcher was canceled: {}", response.cancel_reason);
        Ok(response)
    }

    async fn listen(mut self, begun: Instant, latencies: Latencies) -> Result<()> {
        while self.count > 0 {
            for event in self.next().await?.events {
                match event.kv.unwrap_or_default().value.try_get_u64()? {
                    LAST => self.count -= 1,
                    put_us => latencies.record(begun + Duration::from_micros(put_us)),
                }
            }
            tokio::task::consume_budget().await;
        }
        Ok(())
    }
}

/// Watches `span` keys from the first revision, until all their versions have come.
pub(crate) async fn catch_up(channel: &Channel, first: u32, load: &Workload) -> Result<()> {
    let is_range = load.span_keys > 1;
    let create = pb::WatchCreateRequest {
        key: load.key(first),
        range_end: if is_range { load.key(first + load.span_keys) } else { Bytes::new() },
        start_revision: 1,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut watcher = Watchers { call: channel.stream(WATCH, &request).await?, count: 1 };
    let expected = u64::from(load.span_keys) * u64::from(load.versions());
    let mut versions = 0;
    while versions < expected {
        let pairs = watcher.next().await?.events.into_iter().filter_map(|event| event.kv);
        // The deleted keys are longer.
        versions += pairs.filter(|pair| pair.key.len() == KEY_BYTES).count() as u64;
    }
    ensure!(versions == expected, "{versions} of {expected} versions came");
    Ok(())
}

/// Writes the watched key for the time `lasts`, and waits until every watcher has received every
/// put.
pub(crate) async fn write_and_listen(
    channel: &Channel,
    writers: &Writers,
    streams: Vec<Watchers>,
    load: &Workload,
    lasts: Duration,
) -> Result<Latencies> {
    let begun = Instant::now();
    let latencies = Latencies::new();
    let listeners: JoinSet<_> =
        streams.into_iter().map(|it| it.listen(begun, latencies.clone())).collect();
    let put = async |time: u64| {
        let mut put = requests::put(0, load);
        put.value = [&time.to_be_bytes()[..], &put.value.slice(size_of::<u64>()..)].concat().into();
        let channel = channel.clone();
        writers.spawn(async move { channel.write(requests::PUT, &put).await }).await
    };
    let mut pace = Pace::new(begun, lasts, load.rate, 0, 1);
    let mut events = 0;
    let writing = async {
        while let Some(due) = pace.next().await {
            put((due - begun).as_micros().try_into()?).await?;
            events += u64::from(load.clients);
        }
        put(LAST).await
    };
    tokio::try_join!(writing, all_succeed(listeners))?;
    ensure!(latencies.count() == events, "{} of {events} events came", latencies.count());
    Ok(latencies)
}
