//! The watches of the API servers' caches: one for each updated resource at each API server, with
//! previous values. Each must get every update once and in order, also across reconnects.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use quorate_dial::grpc::Call;
use quorate_etcd_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tokio::task::JoinSet;

use super::{
    api_server::{ApiServer, Connection},
    objects::{Objects, Resource},
    timings::{Timed, Timings},
};
use crate::{requests::PUT, watchers::WATCH};

/// The progress of all watches.
pub(super) struct Watches {
    objects: Arc<Objects>,
    watched: Vec<Resource>,
    /// Each watch's resource, and the revision of its last event.
    reached: Vec<(Resource, Arc<AtomicI64>)>,
}

/// The connections of one API server.
pub(super) struct Caches(Vec<Cache>);

/// The connection for one resource, with its watch if it has one.
struct Cache {
    connection: Arc<Connection>,
    opened: Option<(Watch, Call)>,
}

struct Watch {
    objects: Arc<Objects>,
    resource: Resource,
    last: Arc<AtomicI64>,
    events: u64,
}

impl Watches {
    /// Has each of `servers` watch the `watched` resources after `revision`.
    pub(super) async fn create(
        servers: &[Arc<ApiServer>],
        objects: &Arc<Objects>,
        watched: Vec<Resource>,
        revision: i64,
    ) -> Result<(Self, Vec<Caches>)> {
        let mut reached = Vec::new();
        let mut all = Vec::new();
        for server in servers {
            let mut caches = Vec::new();
            for resource in Resource::ALL {
                objects.updates(resource).store(0, Relaxed);
                let connection = Arc::clone(server.connection(resource));
                let mut opened = None;
                if watched.contains(&resource) {
                    let objects = Arc::clone(objects);
                    let last = Arc::new(revision.into());
                    reached.push((resource, Arc::clone(&last)));
                    let watch = Watch { objects, resource, last, events: 0 };
                    let call = watch.open(&connection).await?;
                    opened = Some((watch, call));
                }
                caches.push(Cache { connection, opened });
            }
            all.push(Caches(caches));
        }
        Ok((Self { objects: Arc::clone(objects), watched, reached }, all))
    }

    /// The revision that all watches have reached.
    pub(super) fn revision(&self) -> i64 {
        self.reached.iter().map(|(_, last)| last.load(Relaxed)).min().unwrap_or_default()
    }

    /// The number of events that all watches together must get for the updates so far.
    pub(super) fn due_events(&self) -> u64 {
        self.reached.iter().map(|(resource, _)| self.objects.updates(*resource).load(Relaxed)).sum()
    }

    /// Marks the end of the updates with an empty value.
    pub(super) async fn end(&self, connection: &Connection) -> Result<()> {
        for resource in &self.watched {
            let key = self.objects.keys(*resource).start;
            connection.call::<()>(PUT, &pb::PutRequest { key, ..Default::default() }).await?;
        }
        Ok(())
    }
}

impl Caches {
    /// Spawns tasks that reconnect at the `times`, and read the watches up to their
    /// [end](Watches::end).
    pub(super) fn spawn(
        self,
        tasks: &mut JoinSet<Result<()>>,
        timings: &Arc<Timings>,
        times: &[Instant],
    ) {
        for Cache { connection, opened } in self.0 {
            let timings = Arc::clone(timings);
            let times = times.to_vec();
            tasks.spawn(async move {
                if let Some((watch, call)) = opened {
                    return watch.follow(call, &connection, &timings, times).await;
                }
                for time in times {
                    tokio::time::sleep_until(time.into()).await;
                    connection.reconnect().await?;
                }
                Ok(())
            });
        }
    }
}

/// The times after the beginning at which the API server `number` of `servers` reconnects. They
/// take turns, one after each `interval`.
pub(super) fn reconnects(
    interval: Option<Duration>,
    lasts: Duration,
    number: usize,
    servers: usize,
) -> impl Iterator<Item = Duration> {
    let all = (1..u32::MAX).map_while(move |turn| interval.map(|it| it * turn));
    all.take_while(move |time| *time < lasts).skip(number).step_by(servers)
}

impl Watch {
    /// Watches from behind the last event.
    async fn open(&self, connection: &Connection) -> Result<Call> {
        let keys = self.objects.keys(self.resource);
        let create = pb::WatchCreateRequest {
            key: keys.start,
            range_end: keys.end,
            start_revision: self.last.load(Relaxed) + 1,
            prev_kv: true,
            progress_notify: true,
            ..Default::default()
        };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut call = connection.channel().stream(WATCH, &create).await?;
        ensure!(next(&mut call).await?.created, "a watch was not created");
        Ok(call)
    }

    async fn follow(
        mut self,
        mut call: Call,
        connection: &Connection,
        timings: &Timings,
        reconnects: Vec<Instant>,
    ) -> Result<()> {
        for time in reconnects {
            let listening = self.listen(&mut call, timings);
            if let Ok(ended) = tokio::time::timeout_at(time.into(), listening).await {
                return ended;
            }
            // The events that are on their way are lost with it, and must come again.
            drop(call);
            let dropped = Instant::now();
            connection.reconnect().await?;
            call = self.open(connection).await?;
            timings.of(Timed::Reconnect).record(dropped);
        }
        self.listen(&mut call, timings).await
    }

    /// Reads up to the end. It can be cancelled, since it handles each response in one step.
    async fn listen(&mut self, call: &mut Call, timings: &Timings) -> Result<()> {
        loop {
            for event in next(call).await?.events {
                let kv = event.kv.unwrap_or_default();
                let Some(sent) = self.objects.put_at(&kv.value) else {
                    let events = self.events;
                    let updates = self.objects.updates(self.resource).load(Relaxed);
                    ensure!(events == updates, "{events} of {updates} events came");
                    return Ok(());
                };
                ensure!(
                    self.last.swap(kv.mod_revision, Relaxed) < kv.mod_revision,
                    "events are out of order"
                );
                let previous = event.prev_kv.map(|previous| previous.version);
                ensure!(previous == Some(kv.version - 1), "an event lacks the version before it");
                timings.of(Timed::WatchLag).record(sent);
                self.events += 1;
            }
            tokio::task::consume_budget().await;
        }
    }
}

async fn next(call: &mut Call) -> Result<pb::WatchResponse> {
    let response: pb::WatchResponse = call.next().await?;
    ensure!(!response.canceled, "a watch was canceled: {}", response.cancel_reason);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_servers_reconnect_in_turn_before_the_end() {
        let seconds = |interval: Option<u64>, number| {
            reconnects(interval.map(Duration::from_secs), Duration::from_secs(50), number, 3)
                .map(|time| time.as_secs())
                .collect::<Vec<_>>()
        };
        assert_eq!([0, 1, 2].map(|it| seconds(Some(10), it)), [vec![10, 40], vec![20], vec![30]]);
        assert!(seconds(None, 0).is_empty());
    }
}
