//! Ages a store before a run, as use does between two compactions: keys are written in random
//! order and many times, and others are created and deleted.

use std::ops::Range;

use anyhow::Result;
use bytes::Bytes;
use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request};
use tokio::task::JoinSet;

use crate::{
    client::{Channel, all_succeed, patiently},
    keys::KEY_BYTES,
    load::{Kind, Workload},
    requests::{self, TXN},
    writers::Writers,
};

/// A smaller fill adds little to a server's memory.
pub(crate) const LARGE_FILL_BYTES: u64 = 16 << 20;
/// etcd takes a snapshot every 10,000 entries, and then keeps 5,000 more.
const DISPLACING_WRITES: usize = 16_000;
const DISPLACING_WRITERS: usize = 100;

/// Writes all versions of the load's keys, and its deleted keys. Returns the revision at which half
/// of the versions were written.
pub(crate) async fn fill(channel: &Channel, writers: &Writers, load: &Workload) -> Result<i64> {
    let mut halfway = 0;
    for version in 1..=load.versions() {
        requests::fill(channel, writers, load, load.keys).await?;
        if version == load.versions().div_ceil(2) {
            halfway = requests::revision(channel, load).await?;
        }
    }
    let create = |key| Request::RequestPut(pb::PutRequest { key, ..Default::default() });
    let delete =
        |key| Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() });
    for request in [create, delete] as [fn(Bytes) -> Request; 2] {
        let write = |numbers: Range<u32>| {
            let operation = |nth| pb::RequestOp { request: Some(request(deleted_key(load, nth))) };
            let txn =
                pb::TxnRequest { success: numbers.map(operation).collect(), ..Default::default() };
            let channel = channel.clone();
            async move { channel.write(TXN, &txn).await }
        };
        load.fill(writers, load.deleted(), write).await?;
    }
    Ok(halfway)
}

/// A queue and a lock have their deleted keys together, and other loads have them everywhere.
fn deleted_key(load: &Workload, nth: u32) -> Bytes {
    let is_together = matches!(load.kind, Kind::Queue | Kind::QueueTxn | Kind::Lock);
    let before = if is_together { 0 } else { load.scattered(nth % load.keys, load.keys) };
    [&load.key(before), format!("/{nth:010}").as_bytes()].concat().into()
}

/// The bytes of keys and values that [`fill`] writes, about.
pub(crate) fn filled_bytes(load: &Workload) -> u64 {
    let pair_bytes = KEY_BYTES as u64 + u64::from(load.value_bytes);
    let live = u64::from(load.keys) * u64::from(load.versions());
    live.saturating_mul(pair_bytes).saturating_add(2 * u64::from(load.deleted()) * KEY_BYTES as u64)
}

/// Writes so many empty values to `key` that no earlier entry stays in a member's log. etcd keeps
/// its recent log in memory, and loads it again at a restart. A fill's large transactions would
/// otherwise count as the memory of the run, which is then nearly four times as much.
pub(crate) async fn displace_log(leader: &Channel, key: Bytes) -> Result<()> {
    let mut writers = JoinSet::new();
    for _ in 0..DISPLACING_WRITERS {
        let leader = leader.clone();
        let key = key.clone();
        writers.spawn(async move {
            for _ in 0..DISPLACING_WRITES / DISPLACING_WRITERS {
                patiently(requests::touch(&leader, key.clone())).await?;
            }
            Ok(())
        });
    }
    all_succeed(writers).await
}
