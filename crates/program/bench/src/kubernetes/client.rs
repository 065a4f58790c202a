//! One worker of an API server. It alone writes its share of the objects, so it knows what each
//! response must be.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quorate_dial::grpc::{CallError, Code};
use quorate_etcd_proto::etcdserverpb::{
    self as pb,
    compare::{CompareTarget, TargetUnion},
    request_op::Request,
};

use super::objects::{Objects, Resource};
use crate::{
    client::Channel,
    load::Workload,
    requests::{GRANT, RANGE, TXN},
    run::Asks,
};

const EVENT_BYTES: usize = 700;
/// The page size of Kubernetes' clients.
const PAGE_KEYS: i64 = 500;
/// A lease is given to at most this many events, and for this long.
const LEASE_EVENTS: u32 = 1_000;
const LEASE_REUSE: Duration = Duration::from_secs(5);
/// Far below Kubernetes' hour, so that events expire during a run.
const LEASE_TTL_SECONDS: i64 = 20;

pub(super) struct Client {
    channel: Channel,
    objects: Arc<Objects>,
    number: u32,
    clients: u32,
    /// The position in the mix of requests.
    turn: u32,
    lease: Option<EventLease>,
}

#[derive(Clone, Copy)]
struct EventLease {
    id: i64,
    asked: Instant,
    events: u32,
}

impl Asks for Client {
    async fn ask(&mut self) -> Result<()> {
        let turn = self.turn;
        // The stride is coprime to the period, so each request has exactly its share.
        self.turn = (turn + 617) % 1_000;
        match turn {
            0 => self.list().await,
            1..150 => self.get().await,
            150..300 => self.create_event().await,
            300..550 => self.update(Resource::NodeLeases).await,
            _ => self.update(Resource::Pods).await,
        }
    }
}

impl Client {
    pub(super) fn new(
        channel: &Channel,
        objects: &Arc<Objects>,
        load: &Workload,
        number: u32,
    ) -> Self {
        let (channel, objects, clients) = (channel.clone(), Arc::clone(objects), load.clients);
        // The clients are spread evenly over the period, and so are their lists.
        let turn = number * 1_000 / clients * 617 % 1_000;
        Self { channel, objects, number, clients, turn, lease: None }
    }

    /// A random object of this client.
    fn own(&self, resource: Resource) -> u32 {
        let all = self.objects.numbers(resource);
        let first = all.start + self.number;
        first + self.clients * fastrand::u32(..(all.end - first).div_ceil(self.clients))
    }

    async fn update(&self, resource: Resource) -> Result<()> {
        let (objects, number) = (&self.objects, self.own(resource));
        let (revision, bytes) = (objects.revision(number), objects.size(number));
        let written = self.swap(objects.key(number), revision.load(Relaxed), bytes, 0).await?;
        revision.store(written, Relaxed);
        objects.updates(resource).fetch_add(1, Relaxed);
        Ok(())
    }

    async fn create_event(&mut self) -> Result<()> {
        let is_usable =
            |it: &EventLease| it.events < LEASE_EVENTS && it.asked.elapsed() < LEASE_REUSE;
        let lease = if let Some(lease) = self.lease.filter(is_usable) {
            lease
        } else {
            let (asked, grant) =
                (Instant::now(), pb::LeaseGrantRequest { id: 0, ttl: LEASE_TTL_SECONDS });
            let pb::LeaseGrantResponse { id, .. } = self.channel.unary(GRANT, &grant).await?;
            EventLease { id, asked, events: 0 }
        };
        self.lease = Some(EventLease { events: lease.events + 1, ..lease });
        let key = format!("{}events/{:032x}", self.objects.prefix, fastrand::u128(..));
        self.swap(key.into(), 0, EVENT_BYTES, lease.id).await.map(drop)
    }

    /// Puts `key` if it has this revision, 0 for none. Returns the new one.
    async fn swap(&self, key: Bytes, revision: i64, bytes: usize, lease: i64) -> Result<i64> {
        let compare = pb::Compare {
            key: key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Default::default()
        };
        let get =
            Request::RequestRange(pb::RangeRequest { key: key.clone(), ..Default::default() });
        let txn = pb::TxnRequest {
            compare: vec![compare],
            success: vec![self.objects.put(key, bytes, lease)],
            failure: if revision == 0 {
                Vec::new()
            } else {
                vec![pb::RequestOp { request: Some(get) }]
            },
        };
        let pb::TxnResponse { succeeded, header, .. } = self.channel.write(TXN, &txn).await?;
        ensure!(succeeded, "an object has a revision that its only writer did not write");
        Ok(header.unwrap_or_default().revision)
    }

    async fn get(&self) -> Result<()> {
        let (objects, number) = (&self.objects, self.own(Resource::Pods));
        let request = pb::RangeRequest { key: objects.key(number), limit: 1, ..Default::default() };
        let pb::RangeResponse { kvs, .. } = self.channel.unary(RANGE, &request).await?;
        let found = kvs.first().map(|kv| (kv.mod_revision, kv.value.len()));
        let written = (objects.revision(number).load(Relaxed), objects.size(number));
        ensure!(found == Some(written), "an object is not the one that was written last");
        Ok(())
    }

    /// Like Kubernetes, starts over when a compaction has overtaken the list.
    async fn list(&self) -> Result<()> {
        let is_compacted = |error: &anyhow::Error| {
            matches!(error.downcast_ref(), Some(CallError::Status { code: Code::OutOfRange, .. }))
        };
        loop {
            match self.list_pages().await {
                Err(error) if is_compacted(&error) => {}
                listed => return listed,
            }
        }
    }

    /// Reads a namespace in pages, all at the revision of the first.
    async fn list_pages(&self) -> Result<()> {
        let (keys, pods) = self.objects.random_namespace();
        let (key, range_end, mut left) = (keys.start, keys.end, i64::from(pods));
        let mut request =
            pb::RangeRequest { key, range_end, limit: PAGE_KEYS, ..Default::default() };
        while left > 0 {
            let pb::RangeResponse { header, kvs, count, .. } =
                self.channel.unary(RANGE, &request).await?;
            let listed = i64::try_from(kvs.len())?;
            ensure!(
                count == left && listed == left.min(PAGE_KEYS),
                "a page has {listed} of {count} objects, and {left} are left"
            );
            left -= listed;
            request.key = [&kvs.last().context("a page is empty")?.key[..], &[0]].concat().into();
            if request.revision == 0 {
                request.revision = header.unwrap_or_default().revision;
            }
        }
        Ok(())
    }
}
