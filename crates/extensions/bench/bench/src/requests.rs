//! The requests of each kind of load to etcd's API. Every response is checked, so that a server
//! that refuses requests does not look fast.

use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use quorate_dial::{Target, grpc::Call};
use quorate_etcd_proto::etcdserverpb::{
    self as pb, compare::TargetUnion, request_op::Request, response_op::Response,
};

use crate::{
    client::{Channel, patiently},
    load::{Kind, Workload},
    range_count::RangeCount,
    run::Asks,
    watchers,
    writers::Writers,
};

pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
pub(crate) const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub(crate) const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(crate) const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";
const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
const HASH: &str = "/etcdserverpb.Maintenance/HashKV";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";

/// The most keys that one request deletes in a clean-up, because other clients' writes wait for it.
const CLEARED_KEYS_MAX: u32 = 5_000;
/// The TTL of a mutex's lease, which is not renewed: longer than any run.
const SESSION_SECONDS: i64 = 100_000;

/// Reads a range, and returns its count without decoding or keeping its pairs.
async fn range_count(channel: &Channel, request: &pb::RangeRequest) -> Result<u64> {
    let mut call = channel.request(RANGE, request).await?;
    let mut count = RangeCount::default();
    while let Some(part) = call.next_part().await? {
        count.read(&part)?;
    }
    count.finish()
}

/// Refuses a cluster that has keys under the load's prefix. Returns the cluster's id.
pub(crate) async fn check_unused(channel: &Channel, load: &Workload) -> Result<u64> {
    let prefix = &load.prefix;
    let Range { start: key, end: range_end } = load.whole_prefix();
    let request = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
    let pb::RangeResponse { count, header, .. } = channel.unary(RANGE, &request).await?;
    ensure!(
        count == 0,
        "{prefix} has {count} keys: give another --prefix, or delete them if an earlier run has left them"
    );
    Ok(header.unwrap_or_default().cluster_id)
}

/// Refuses the etcd inside TiKV's placement driver, whose leadership and timestamps depend on that
/// store's speed.
pub(crate) async fn check_not_pd(channel: &Channel) -> Result<()> {
    let request = pb::RangeRequest { key: "/pd/cluster_id".into(), ..Default::default() };
    // A user may be forbidden to read it; PD has no users.
    let is_pd = matches!(range_count(channel, &request).await, Ok(1..));
    ensure!(
        !is_pd,
        "this is the store of TiKV's placement driver: for TiKV, put tikv:// before its endpoints"
    );
    Ok(())
}

/// Deletes the load's keys from `first` on. A put whose connection broke may be applied late, so
/// this repeats until it finds no key.
pub(crate) async fn clear(channel: &Channel, load: &Workload, first: u32) -> Result<()> {
    for from in (first..u32::MAX - CLEARED_KEYS_MAX).step_by(CLEARED_KEYS_MAX as usize) {
        if delete(channel, load, from..from + CLEARED_KEYS_MAX).await? == 0 {
            break;
        }
    }
    let rest = async {
        while delete(channel, load, first..u32::MAX).await? > 0 {}
        Ok(())
    };
    patiently(rest).await
}

async fn delete(channel: &Channel, load: &Workload, keys: Range<u32>) -> Result<i64> {
    let request = pb::DeleteRangeRequest {
        key: load.key(keys.start),
        range_end: load.key(keys.end),
        prev_kv: false,
    };
    Ok(patiently(channel.unary::<pb::DeleteRangeResponse>(DELETE, &request)).await?.deleted)
}

pub(crate) fn put(number: u32, load: &Workload) -> pb::PutRequest {
    pb::PutRequest { key: load.key(number), value: load.value(), ..Default::default() }
}

fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn put_op(number: u32, load: &Workload) -> pb::RequestOp {
    operation(Request::RequestPut(put(number, load)))
}

/// The status of a member that has applied all earlier writes, as a linearizable read of `key`
/// shows.
pub(crate) async fn caught_up(channel: &Channel, key: Bytes) -> Result<pb::StatusResponse> {
    channel.unary::<()>(RANGE, &pb::RangeRequest { key, ..Default::default() }).await?;
    channel.unary(STATUS, &()).await.context("ask a member for its status")
}

/// The cluster's newest revision.
pub(crate) async fn revision(channel: &Channel, load: &Workload) -> Result<i64> {
    let request = pb::RangeRequest { key: load.key(0), count_only: true, ..Default::default() };
    let pb::RangeResponse { header, .. } = patiently(channel.unary(RANGE, &request)).await?;
    Ok(header.unwrap_or_default().revision)
}

/// Whether a member leads, once it has answered a linearizable read.
pub(crate) async fn leads(member: &Target) -> Result<bool> {
    let status = caught_up(&Channel::connect(member).await?, "health".into()).await?;
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}

/// Writes the first `keys` keys of the load once.
pub(crate) async fn fill(
    channel: &Channel,
    writers: &Writers,
    load: &Workload,
    keys: u32,
) -> Result<()> {
    let write = |positions: Range<u32>| {
        let success = positions.map(|at| put_op(load.scattered(at, keys), load)).collect();
        let channel = channel.clone();
        let txn = pb::TxnRequest { success, ..Default::default() };
        async move { channel.write(TXN, &txn).await }
    };
    load.fill(writers, keys, write).await
}

pub(crate) async fn delete_all(channel: &Channel, load: &Workload) -> Result<()> {
    let deleted = delete(channel, load, 0..load.keys).await?;
    ensure!(deleted == i64::from(load.keys), "{deleted} keys were deleted");
    Ok(())
}

pub(crate) async fn compact(channel: &Channel) -> Result<()> {
    let status: pb::StatusResponse = channel.unary(STATUS, &()).await?;
    let revision = status.header.unwrap_or_default().revision;
    compact_at(channel, revision, true).await
}

pub(crate) async fn compact_at(channel: &Channel, revision: i64, physical: bool) -> Result<()> {
    channel.unary(COMPACT, &pb::CompactionRequest { revision, physical }).await
}

/// Puts an empty value, and returns its revision.
pub(crate) async fn touch(channel: &Channel, key: Bytes) -> Result<i64> {
    let pb::PutResponse { header, .. } =
        channel.write(PUT, &pb::PutRequest { key, ..Default::default() }).await?;
    Ok(header.unwrap_or_default().revision)
}

/// One client, with one request in flight at a time.
#[derive(Debug)]
pub(crate) struct Asker {
    channel: Channel,
    load: Workload,
    /// The number of a key that only this client writes.
    own: u32,
    asked: u32,
    renewals: Option<(Call, pb::LeaseKeepAliveRequest)>,
    /// The lease of its mutex.
    session: Option<i64>,
}

impl Asks for Asker {
    async fn ask(&mut self) -> Result<()> {
        let Workload { kind, keys, span_keys, .. } = self.load;
        self.asked += 1;
        let turn = self.asked + self.own;
        match kind {
            _ if self.load.is_put(turn) => self.put(self.load.random_key(turn)).await,
            Kind::Get | Kind::Serializable | Kind::Keys | Kind::Mixed => {
                self.range(self.load.random_key(turn), span_keys, 0).await
            }
            Kind::Count | Kind::Restart | Kind::Disk => self.range(0, keys, 1).await,
            Kind::Queue | Kind::Roles => self.range(0, keys, 0).await,
            Kind::QueueTxn => self.put_and_peek().await,
            Kind::Lock => self.lock_and_unlock().await,
            Kind::CatchUp => {
                watchers::catch_up(&self.channel, self.load.random_key(turn), &self.load).await
            }
            Kind::Snapshot => self.snapshot().await,
            Kind::Hash => self.channel.unary(HASH, &()).await,
            Kind::Swap => self.swap().await,
            Kind::KeepAlive => self.renew().await,
            Kind::Put
            | Kind::Delete
            | Kind::Compact
            | Kind::Kubernetes
            | Kind::Watch
            | Kind::SlowWatch
            | Kind::IdleWatch => self.put(self.own).await,
        }
    }
}

impl Asker {
    pub(crate) fn new(channel: Channel, load: &Workload, number: u32) -> Self {
        Self {
            channel,
            load: load.clone(),
            own: load.keys + number,
            asked: 0,
            renewals: None,
            session: None,
        }
    }

    /// All clients of a load, which share the channels.
    pub(crate) fn all(channels: &[Channel], load: &Workload) -> impl Iterator<Item = Self> {
        let clients = (0..load.clients).zip(channels.iter().cycle());
        clients.map(|(number, channel)| Self::new(channel.clone(), load, number))
    }

    async fn put(&self, number: u32) -> Result<()> {
        self.channel.write(PUT, &put(number, &self.load)).await
    }

    async fn range(&self, first: u32, keys: u32, limit: i64) -> Result<()> {
        let range_end = if keys > 1 { self.load.key(first + keys) } else { Bytes::new() };
        let serializable = self.load.kind == Kind::Serializable;
        let request = pb::RangeRequest {
            key: self.load.key(first),
            range_end,
            limit,
            serializable,
            revision: self.load.revision,
            keys_only: self.load.kind == Kind::Keys,
            count_only: self.load.kind == Kind::Roles,
            ..Default::default()
        };
        let count = range_count(&self.channel, &request).await?;
        ensure!(count == u64::from(keys), "a range of {keys} keys has {count}");
        Ok(())
    }

    async fn swap(&self) -> Result<()> {
        let target_union = Some(TargetUnion::Version(i64::from(self.asked) - 1));
        let compare =
            vec![pb::Compare { key: self.load.key(self.own), target_union, ..Default::default() }];
        let txn = pb::TxnRequest {
            compare,
            success: vec![put_op(self.own, &self.load)],
            failure: Vec::new(),
        };
        let pb::TxnResponse { succeeded, .. } = self.channel.write(TXN, &txn).await?;
        ensure!(succeeded, "a key has a version that its only writer did not write");
        Ok(())
    }

    /// Puts its own key, and reads the first of the load's keys in the same transaction.
    async fn put_and_peek(&self) -> Result<()> {
        let peek = pb::RangeRequest {
            key: self.load.key(0),
            range_end: self.load.key(self.load.keys),
            limit: 1,
            ..Default::default()
        };
        let success = vec![put_op(self.own, &self.load), operation(Request::RequestRange(peek))];
        let count = self.last_range(&pb::TxnRequest { success, ..Default::default() }).await?.count;
        ensure!(count == i64::from(self.load.keys), "a queue has {count} keys");
        Ok(())
    }

    /// Sends what Go's `concurrency.Mutex` sends while no other session wants it.
    async fn lock_and_unlock(&mut self) -> Result<()> {
        if self.session.is_none() {
            let grant = pb::LeaseGrantRequest { id: 0, ttl: SESSION_SECONDS };
            let pb::LeaseGrantResponse { id, .. } = self.channel.unary(GRANT, &grant).await?;
            self.session = Some(id);
        }
        let lease = self.session.unwrap_or_default();
        let below_first = |text: &str| Bytes::from([&self.load.key(0), text.as_bytes()].concat());
        let key = below_first(&format!("/{lease:x}"));
        let is_absent = pb::Compare {
            key: key.clone(),
            target: pb::compare::CompareTarget::Create.into(),
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Default::default()
        };
        let own = pb::PutRequest { key: key.clone(), lease, ..Default::default() };
        let oldest = pb::RangeRequest {
            key: below_first("/"),
            range_end: below_first("0"),
            limit: 1,
            sort_order: pb::range_request::SortOrder::Ascend.into(),
            sort_target: pb::range_request::SortTarget::Create.into(),
            ..Default::default()
        };
        let oldest = operation(Request::RequestRange(oldest));
        let get =
            Request::RequestRange(pb::RangeRequest { key: key.clone(), ..Default::default() });
        let txn = pb::TxnRequest {
            compare: vec![is_absent],
            success: vec![operation(Request::RequestPut(own)), oldest.clone()],
            failure: vec![operation(get), oldest],
        };
        let owner = self.last_range(&txn).await?.kvs.pop().map(|pair| pair.key);
        ensure!(owner.as_ref() == Some(&key), "a free mutex has another owner");
        self.channel.write(DELETE, &pb::DeleteRangeRequest { key, ..Default::default() }).await
    }

    /// Runs a transaction that ends with a range, and returns the response to that.
    async fn last_range(&self, txn: &pb::TxnRequest) -> Result<pb::RangeResponse> {
        let pb::TxnResponse { mut responses, .. } = self.channel.write(TXN, txn).await?;
        let Some(Response::ResponseRange(range)) = responses.pop().and_then(|it| it.response)
        else {
            bail!("a transaction lacks the response to its range");
        };
        Ok(range)
    }

    async fn snapshot(&self) -> Result<()> {
        let mut call = self.channel.request(SNAPSHOT, &()).await?;
        let mut bytes = 0;
        while let Some(part) = call.next_part().await? {
            bytes += part.len() as u64;
        }
        let value_bytes = u64::from(self.load.keys) * u64::from(self.load.value_bytes);
        ensure!(bytes > value_bytes, "a snapshot of {value_bytes} bytes of values has {bytes}");
        Ok(())
    }

    async fn renew(&mut self) -> Result<()> {
        let (call, _) = if let Some(renewals) = &mut self.renewals {
            renewals.0.send(&renewals.1)?;
            renewals
        } else {
            let grant = pb::LeaseGrantRequest { id: 0, ttl: 60 };
            let pb::LeaseGrantResponse { id, .. } = self.channel.unary(GRANT, &grant).await?;
            let request = pb::LeaseKeepAliveRequest { id };
            self.renewals.insert((self.channel.stream(KEEP_ALIVE, &request).await?, request))
        };
        ensure!(call.next::<pb::LeaseKeepAliveResponse>().await?.ttl > 0, "a lease is lost");
        Ok(())
    }
}
