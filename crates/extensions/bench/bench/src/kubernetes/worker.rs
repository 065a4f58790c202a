//! One worker of an API server. It alone writes its share of the objects, so it knows what each
//! response must be.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use quorate_dial::grpc::Code;
use quorate_etcd_proto::etcdserverpb::{
    self as pb,
    compare::{CompareTarget, TargetUnion},
    request_op::Request,
    response_op::Response,
};

use super::{
    api_server::{ApiServer, Connection, has_code},
    objects::{Objects, Resource},
    timings::{Timed, Timings},
    traffic::{Operation, PERIOD, Pool},
};
use crate::{
    pace::Pace,
    requests::{RANGE, TXN},
};

/// The page size of Kubernetes' clients.
const PAGE_KEYS: i64 = 500;
/// A rate is sustained if each request is sent by this long after the end of the run.
const BACKLOG_MAX: Duration = Duration::from_secs(1);

pub(super) struct Worker {
    pub(super) server: Arc<ApiServer>,
    /// Used in place of the API server's connections, with the setting `connections`.
    pub(super) connection: Option<Arc<Connection>>,
    pub(super) objects: Arc<Objects>,
    pub(super) pool: Pool,
    /// Its number in the pool.
    pub(super) number: u32,
}

impl Worker {
    /// Sends the requests that are due in the run, and returns whether it kept up with them. If
    /// `may_give_up`, it drops a backlog that is left after the end.
    pub(super) async fn work(
        self,
        timings: Arc<Timings>,
        begun: Instant,
        lasts: Duration,
        may_give_up: bool,
    ) -> Result<bool> {
        let Pool { mix, workers, rate } = self.pool;
        let mut pace = Pace::new(begun, lasts, rate, self.number, workers);
        // The workers are spread evenly over the period, and so are their lists.
        let mut turn = self.number * PERIOD / workers;
        let mut has_kept_up = true;
        while let Some(since) = pace.next().await {
            has_kept_up &= begun.elapsed() < lasts + BACKLOG_MAX;
            if !has_kept_up && may_give_up {
                break;
            }
            let kind = self.perform(mix.operation(turn), turn).await?;
            timings.of(kind).record(since);
            turn = turn.wrapping_add(1);
        }
        Ok(has_kept_up)
    }

    async fn perform(&self, operation: Operation, turn: u32) -> Result<Timed> {
        match operation {
            // In turn, so that each node renews at the same interval.
            Operation::Update(resource @ Resource::Leases) => {
                self.update(resource, turn).await.map(|()| Timed::LeaseUpdate)
            }
            Operation::Update(resource) => {
                self.update(resource, fastrand::u32(..)).await?;
                Ok(if resource == Resource::Nodes { Timed::NodeUpdate } else { Timed::PodUpdate })
            }
            // Boxed, so that the common operations have a small future.
            Operation::CreateEvent => {
                Box::pin(self.create_event()).await.map(|()| Timed::EventCreation)
            }
            Operation::Get => self.get().await.map(|()| Timed::Get),
            Operation::List => Box::pin(self.list()).await.map(|()| Timed::List),
        }
    }

    fn connection(&self, resource: Resource) -> &Connection {
        self.connection.as_ref().unwrap_or_else(|| self.server.connection(resource))
    }

    /// The number of one of this worker's objects. Consecutive `choice`s take them in turn.
    fn own(&self, resource: Resource, choice: u32) -> u32 {
        let owned = (self.objects.count(resource) - self.number).div_ceil(self.pool.workers);
        self.number + self.pool.workers * (choice % owned)
    }

    async fn update(&self, resource: Resource, choice: u32) -> Result<()> {
        let objects = &self.objects;
        let number = self.own(resource, choice);
        let revision = objects.revision(resource, number);
        let put = objects.put(resource, number);
        revision.store(self.swap(resource, put, revision.load(Relaxed)).await?, Relaxed);
        objects.updates(resource).fetch_add(1, Relaxed);
        Ok(())
    }

    async fn create_event(&self) -> Result<()> {
        loop {
            let lease = self.server.event_lease().await?;
            let put = self.objects.put(Resource::Events, fastrand::u32(..));
            match self.swap(Resource::Events, pb::PutRequest { lease: lease.id, ..put }, 0).await {
                Err(error) if has_code(&error, Code::NotFound) && lease.may_have_expired() => {}
                created => return created.map(drop),
            }
        }
    }

    /// Puts a key if it has this revision, 0 for none. Returns the new one.
    async fn swap(&self, resource: Resource, put: pb::PutRequest, revision: i64) -> Result<i64> {
        let connection = self.connection(resource);
        let value = put.value.clone();
        let compare = pb::Compare {
            key: put.key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Default::default()
        };
        let get = pb::RangeRequest { key: put.key.clone(), ..Default::default() };
        let only = |request| vec![pb::RequestOp { request: Some(request) }];
        let txn = pb::TxnRequest {
            compare: vec![compare],
            success: only(Request::RequestPut(put)),
            failure: if revision == 0 { Vec::new() } else { only(Request::RequestRange(get)) },
        };
        let response: pb::TxnResponse = connection.call(TXN, &txn).await?;
        // An attempt that timed out may have been applied all the same.
        let is_repeated =
            || connection.repeats() && (revision == 0 || found(&response, &value).is_some());
        ensure!(
            response.succeeded || is_repeated(),
            "an object has a revision that its only writer did not write"
        );
        Ok(found(&response, &value).unwrap_or(response.header.unwrap_or_default().revision))
    }

    async fn get(&self) -> Result<()> {
        let objects = &self.objects;
        let pods = Resource::Pods;
        let number = self.own(pods, fastrand::u32(..));
        let request =
            pb::RangeRequest { key: objects.key(pods, number), limit: 1, ..Default::default() };
        let pb::RangeResponse { kvs, .. } = self.connection(pods).call(RANGE, &request).await?;
        let found = kvs.first().map(|kv| (kv.mod_revision, kv.value.len()));
        let written = (objects.revision(pods, number).load(Relaxed), objects.size(pods, number));
        ensure!(found == Some(written), "an object is not the one that was written last");
        Ok(())
    }

    /// Like Kubernetes, starts over when a compaction has overtaken the list.
    async fn list(&self) -> Result<()> {
        loop {
            match self.list_pages().await {
                Err(error) if has_code(&error, Code::OutOfRange) => {}
                listed => return listed,
            }
        }
    }

    /// Reads a namespace in pages, all at the revision of the first.
    async fn list_pages(&self) -> Result<()> {
        let (keys, pods) = self.objects.random_namespace();
        let key = keys.start;
        let range_end = keys.end;
        let mut left = i64::from(pods);
        let mut request =
            pb::RangeRequest { key, range_end, limit: PAGE_KEYS, ..Default::default() };
        while left > 0 {
            let pb::RangeResponse { header, kvs, count, .. } =
                self.connection(Resource::Pods).call(RANGE, &request).await?;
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

/// The revision of the key that a failed swap has read, if the key holds `value`.
fn found(response: &pb::TxnResponse, value: &[u8]) -> Option<i64> {
    let Some(Response::ResponseRange(range)) = &response.responses.first()?.response else {
        return None;
    };
    range.kvs.first().filter(|kv| kv.value == value).map(|kv| kv.mod_revision)
}
