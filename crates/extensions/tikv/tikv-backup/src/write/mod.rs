//! Writes records into an empty Quorate cluster, and verifies them.
//!
//! 1. Check that the cluster can take the data. Nothing is written before this is known.
//! 2. Raise its timestamps above the source's, and mark it as holding an unfinished restore.
//! 3. Split at the source's boundaries, and spread the regions.
//! 4. Write each batch, and read back the range from the batch before it. With the range behind the
//!    last batch, these ranges cover each space, so a missing, changed or extra key is found.
//!    The ranges are disjoint, so batches may come in any order.
//! 5. Make the keyspaces, and remove the mark.
//!
//! Every step can be repeated, so an interrupted run is simply run again. Nothing is ever deleted,
//! unless the cluster is marked and the caller asks for it.

mod batch;
mod keyspaces;

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{TryStreamExt, stream::FuturesUnordered};
use quorate_tikv_proto::pdpb;

use self::batch::Writer;
use crate::{
    BackupContents, ClusterClient, DataSpace, Error, UnfinishedRestore,
    client::{ClusterClock, POLICY, Scope},
    error::Result,
    record::{Placed, Record},
};

/// The number of batches that are written at a time, for each unit of concurrency.
const BATCHES_AT_ONCE: usize = 4;

/// The description of the data to write.
pub(crate) struct Plan<'p> {
    /// Names the source in the mark. A run continues only one of the same origin.
    pub(crate) origin: String,
    /// The source's timestamp and keyspaces.
    pub(crate) expected: &'p BackupContents,
    pub(crate) starts_over: bool,
}

/// The data that a restore or an import has written and verified.
#[derive(Clone, Debug)]
pub struct RestoreOutcome {
    /// The source's contents.
    pub contents: BackupContents,
    /// The number of those keys that were left out because they had expired.
    pub expired_keys: u64,
}

/// Writes the records that `next` gives, boundaries first. Returns the number of keys that were
/// left out as expired.
pub(crate) async fn fill(
    client: &ClusterClient,
    plan: &Plan<'_>,
    mut next: impl AsyncFnMut() -> Result<Option<Placed>>,
    progress: &dyn Fn(u64),
) -> Result<u64> {
    let (writer, mark) = Box::pin(prepare(client, plan)).await?;
    // For each space, the key behind the ranges of all its batches.
    let mut uncovered: BTreeMap<_, _> =
        DataSpace::ALL.map(|space| (space, Scope::from(space).range().start)).into();
    let mut batches = FuturesUnordered::new();
    let mut keyspaces = Vec::new();
    let mut expired_keys = 0;
    while let Some((record, before)) = next().await? {
        let bytes = record.data_bytes();
        match record {
            Record::Boundaries(boundaries) => split(client, boundaries).await?,
            Record::Keyspace(keyspace) => keyspaces.push(keyspace),
            Record::Pairs(space, pairs) => {
                let Some(last) = pairs.last() else { continue };
                let after = |key: &Bytes| Bytes::from([&key[..], &[0]].concat());
                let start = before.as_ref().map_or_else(|| Scope::from(space).range().start, after);
                let end = after(&last.key);
                uncovered.entry(space).and_modify(|key| *key = end.clone().max(key.clone()));
                batches.push(async move {
                    client.pace.pay(bytes).await;
                    let expired = Box::pin(writer.put(space, &pairs)).await?;
                    Box::pin(writer.verify(space, start..end, &pairs)).await?;
                    progress(bytes);
                    Ok::<_, Error>(expired)
                });
                if batches.len() >= BATCHES_AT_ONCE * client.pace.concurrency {
                    expired_keys += batches.try_next().await?.unwrap_or_default();
                }
            }
        }
    }
    while let Some(expired) = batches.try_next().await? {
        expired_keys += expired;
    }
    writer.verify_no_more(uncovered).await?;
    Box::pin(keyspaces::create_all(client, keyspaces)).await?;
    client.unmark(&mark).await?;
    Ok(expired_keys)
}

async fn prepare<'c>(
    client: &'c ClusterClient,
    plan: &Plan<'_>,
) -> Result<(Writer<'c>, UnfinishedRestore)> {
    if !client.is_quorate().await? {
        return Err(Error::Refused("the cluster to write to is TiKV, and not Quorate".into()));
    }
    let writer = Writer { client, clock: ClusterClock::at(client.pd().timestamp().await?) };
    let previous = client.unfinished_restore().await?;
    match &previous {
        None => writer.require_empty().await?,
        Some(other) if !other.is_from(&plan.origin) && !plan.starts_over => {
            return Err(Error::OtherRestore(other.clone()));
        }
        Some(_) => {}
    }
    keyspaces::check(&crate::read::keyspace_names(client).await?, &plan.expected.keyspaces)?;
    let now = timestamp_above(client, plan.expected.timestamp).await?;
    let writer = Writer { client, clock: ClusterClock::at(now) };
    let mark = UnfinishedRestore::new(&plan.origin, now);
    client.mark(previous.as_ref(), &mark).await?;
    if previous.is_some() && plan.starts_over {
        writer.delete_all().await?;
    }
    Ok((writer, mark))
}

/// Raises the cluster's timestamps above `floor`, and returns one. They never fall afterwards.
async fn timestamp_above(client: &ClusterClient, floor: u64) -> Result<u64> {
    let mut backoff = POLICY.backoff();
    loop {
        let now = client.pd().timestamp().await?;
        if now > floor {
            return Ok(now);
        }
        if let Err(error) = Box::pin(client.raise_timestamps(floor)).await {
            backoff.after(error).await?;
        }
    }
}

async fn split(client: &ClusterClient, split_keys: Vec<Bytes>) -> Result<()> {
    let header = client.pd().header();
    let request = pdpb::SplitAndScatterRegionsRequest { header, split_keys, ..Default::default() };
    Ok(client.pd().call("/pdpb.PD/SplitAndScatterRegions", &request).await?)
}
