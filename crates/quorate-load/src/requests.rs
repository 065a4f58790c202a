//! What the clients of each kind of load ask. Every answer is checked: a server that refuses is not a fast one.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use bytes::Bytes;
use quorate_proto::etcdserverpb::{self as pb, compare::TargetUnion, request_op::Request};
use tokio::task::JoinSet;

use crate::{
    client::{Call, Channel},
    load::{Kind, Load},
};

pub(crate) const PUT: &str = "http://etcd/etcdserverpb.KV/Put";
const RANGE: &str = "http://etcd/etcdserverpb.KV/Range";
const TXN: &str = "http://etcd/etcdserverpb.KV/Txn";
const DELETE: &str = "http://etcd/etcdserverpb.KV/DeleteRange";
const COMPACT: &str = "http://etcd/etcdserverpb.KV/Compact";
const GRANT: &str = "http://etcd/etcdserverpb.Lease/LeaseGrant";
const KEEP_ALIVE: &str = "http://etcd/etcdserverpb.Lease/LeaseKeepAlive";
const STATUS: &str = "http://etcd/etcdserverpb.Maintenance/Status";

pub(crate) const KEY_BYTES: usize = 64;
/// How many transactions fill a cluster at a time.
const FILLERS: usize = 16;

/// Of a `RangeResponse`, without the cost of its pairs.
#[derive(prost::Message)]
struct RangeCount {
    #[prost(uint32, tag = "4")]
    count: u32,
}

pub(crate) fn key(number: u32) -> Bytes {
    let mut key = format!("/bench/{number:010}/").into_bytes();
    key.resize(KEY_BYTES, b'k');
    key.into()
}

/// With a value that does not compress.
pub(crate) fn put(number: u32, load: &Load) -> pb::PutRequest {
    let mut value = vec![0; load.value_bytes as usize];
    fastrand::Rng::new().fill(&mut value);
    pb::PutRequest { key: key(number), value: value.into(), ..Default::default() }
}

fn put_op(number: u32, load: &Load) -> pb::RequestOp {
    pb::RequestOp { request: Some(Request::RequestPut(put(number, load))) }
}

/// Whether a member leads, once it has answered a linearizable read.
pub(crate) async fn leads(address: SocketAddr) -> Result<bool> {
    let channel = Channel::connect(address).await?;
    channel.unary::<()>(RANGE, &pb::RangeRequest { key: key(0), ..Default::default() }).await?;
    let status: pb::StatusResponse = channel.unary(STATUS, &()).await?;
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}

/// Writes every key of the load once.
pub(crate) async fn fill(channel: &Channel, load: &Load) -> Result<()> {
    let (at_once, mut under_way) = (((1 << 19) / load.value_bytes).clamp(1, 100), JoinSet::new());
    for first in (0..load.keys).step_by(at_once as usize) {
        if under_way.len() == FILLERS {
            under_way.join_next().await.transpose()?.transpose()?;
        }
        let success = (first..load.keys.min(first + at_once)).map(|it| put_op(it, load)).collect();
        let (channel, txn) = (channel.clone(), pb::TxnRequest { success, ..Default::default() });
        under_way.spawn(async move { channel.unary::<()>(TXN, &txn).await });
    }
    under_way.join_all().await.into_iter().collect()
}

pub(crate) async fn delete_all(channel: &Channel, load: &Load) -> Result<()> {
    let request = pb::DeleteRangeRequest { key: key(0), range_end: key(load.keys), prev_kv: false };
    let pb::DeleteRangeResponse { deleted, .. } = channel.unary(DELETE, &request).await?;
    ensure!(deleted == i64::from(load.keys), "{deleted} keys were deleted");
    Ok(())
}

pub(crate) async fn compact(channel: &Channel) -> Result<()> {
    let status: pb::StatusResponse = channel.unary(STATUS, &()).await?;
    let revision = status.header.unwrap_or_default().revision;
    channel.unary(COMPACT, &pb::CompactionRequest { revision, physical: true }).await
}

/// One client, with one request under way at a time.
#[derive(Debug)]
pub(crate) struct Asker {
    channel: Channel,
    load: Load,
    /// The number of a key that nobody else writes, and the id of its lease.
    own: u32,
    asked: u32,
    renewals: Option<Call>,
}

impl Asker {
    pub(crate) fn new(channel: Channel, load: &Load, number: u32) -> Self {
        Self { channel, load: load.clone(), own: load.keys + number, asked: 0, renewals: None }
    }

    pub(crate) async fn ask(&mut self) -> Result<()> {
        let Load { kind, keys, span_keys, .. } = self.load;
        self.asked += 1;
        match kind {
            Kind::Mixed | Kind::Count if (self.asked + self.own).is_multiple_of(10) => {
                self.put(fastrand::u32(..keys)).await
            }
            Kind::Put => self.put(fastrand::u32(..keys)).await,
            Kind::Get | Kind::Serializable | Kind::Mixed => {
                self.range(fastrand::u32(..=keys - span_keys), span_keys, 0).await
            }
            Kind::Count | Kind::Restart => self.range(0, keys, 1).await,
            Kind::Swap => self.swap().await,
            Kind::KeepAlive => self.renew().await,
            Kind::Delete | Kind::Compact | Kind::Watch | Kind::SlowWatch | Kind::IdleWatch => {
                self.put(self.own).await
            }
        }
    }

    async fn put(&self, number: u32) -> Result<()> {
        self.channel.unary(PUT, &put(number, &self.load)).await
    }

    async fn range(&self, first: u32, keys: u32, limit: i64) -> Result<()> {
        let range_end = if keys > 1 { key(first + keys) } else { Bytes::new() };
        let serializable = self.load.kind == Kind::Serializable;
        let request = pb::RangeRequest {
            key: key(first),
            range_end,
            limit,
            serializable,
            ..Default::default()
        };
        let RangeCount { count } = self.channel.unary(RANGE, &request).await?;
        ensure!(count == keys, "a range of {keys} keys has {count}");
        Ok(())
    }

    async fn swap(&self) -> Result<()> {
        let target_union = Some(TargetUnion::Version(i64::from(self.asked) - 1));
        let compare = vec![pb::Compare { key: key(self.own), target_union, ..Default::default() }];
        let txn = pb::TxnRequest {
            compare,
            success: vec![put_op(self.own, &self.load)],
            failure: Vec::new(),
        };
        let pb::TxnResponse { succeeded, .. } = self.channel.unary(TXN, &txn).await?;
        ensure!(succeeded, "a key has another version than its only writer gave it");
        Ok(())
    }

    async fn renew(&mut self) -> Result<()> {
        let request = pb::LeaseKeepAliveRequest { id: self.own.into() };
        let call = if let Some(call) = &mut self.renewals {
            call.send(&request)?;
            call
        } else {
            self.channel
                .unary::<()>(GRANT, &pb::LeaseGrantRequest { id: request.id, ttl: 60 })
                .await?;
            self.renewals.insert(self.channel.stream(KEEP_ALIVE, &request).await?)
        };
        ensure!(call.next::<pb::LeaseKeepAliveResponse>().await?.ttl > 0, "a lease is lost");
        Ok(())
    }
}
