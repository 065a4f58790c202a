//! The watches of the API servers' caches: one for each resource at each member, with previous
//! values. Each must get every update, in order.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering::Relaxed},
};

use anyhow::{Result, ensure};
use quorate_dial::grpc::Call;
use quorate_etcd_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tokio::task::JoinSet;

use super::objects::{Objects, Resource};
use crate::{
    client::{Channel, all_succeed},
    requests,
    watchers::WATCH,
};

const WATCHED: [Resource; 2] = [Resource::Pods, Resource::NodeLeases];

pub(super) struct Watches {
    objects: Arc<Objects>,
    /// The revision of each watch's last event.
    reached: Vec<Arc<AtomicI64>>,
}

impl Watches {
    /// Watches after `revision`, each resource on half of `channels`. The returned future is done
    /// when all watches have reached the [end](Self::end).
    pub(super) async fn create(
        channels: &[Channel],
        objects: &Arc<Objects>,
        revision: i64,
    ) -> Result<(Self, impl Future<Output = Result<()>> + use<>)> {
        let (mut reached, mut listeners) = (Vec::new(), JoinSet::new());
        for (resource, channels) in WATCHED.into_iter().zip(channels.chunks(channels.len() / 2)) {
            objects.updates(resource).store(0, Relaxed);
            let keys = objects.keys(resource);
            let create = pb::WatchCreateRequest {
                key: keys.start,
                range_end: keys.end,
                start_revision: revision + 1,
                prev_kv: true,
                progress_notify: true,
                ..Default::default()
            };
            let create =
                pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            for channel in channels {
                let (call, last) =
                    (channel.stream(WATCH, &create).await?, Arc::new(revision.into()));
                reached.push(Arc::clone(&last));
                listeners.spawn(listen(call, Arc::clone(objects), resource, last));
            }
        }
        Ok((Self { objects: Arc::clone(objects), reached }, all_succeed(listeners)))
    }

    /// The revision that all watches have reached.
    pub(super) fn revision(&self) -> i64 {
        self.reached.iter().map(|last| last.load(Relaxed)).min().unwrap_or_default()
    }

    /// Marks the end of the updates with an empty value.
    pub(super) async fn end(&self, channel: &Channel) -> Result<()> {
        for resource in WATCHED {
            requests::touch(channel, self.objects.keys(resource).start).await?;
        }
        Ok(())
    }
}

async fn listen(
    mut call: Call,
    objects: Arc<Objects>,
    resource: Resource,
    last: Arc<AtomicI64>,
) -> Result<()> {
    let mut events = 0;
    loop {
        let response: pb::WatchResponse = call.next().await?;
        ensure!(!response.canceled, "a watch was canceled: {}", response.cancel_reason);
        for event in response.events {
            let kv = event.kv.unwrap_or_default();
            if kv.value.is_empty() {
                let updates = objects.updates(resource).load(Relaxed);
                ensure!(events == updates, "{events} of {updates} events came");
                return Ok(());
            }
            ensure!(
                last.swap(kv.mod_revision, Relaxed) < kv.mod_revision,
                "events are out of order"
            );
            let previous = event.prev_kv.map(|previous| previous.version);
            ensure!(previous == Some(kv.version - 1), "an event lacks the version before it");
            events += 1;
        }
        tokio::task::consume_budget().await;
    }
}
