//! The load `kubernetes`: the traffic of API servers, one for each member.
//!
//! The requests have the form of those in `k8s.io/apiserver/pkg/storage/etcd3`. Their shares and the
//! objects are made up. The members are at rest before a run, and their CPU time and writes count
//! until they are at rest again, so that no server gains by putting work off.

mod client;
mod objects;
mod watches;

use std::{
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};

pub(crate) use self::objects::{OBJECT_BYTES_MEAN, Objects};
use self::{client::Client, watches::Watches};
use crate::{
    client::{Channel, patiently},
    cluster::Cluster,
    load::Workload,
    processes::Processes,
    report::{Figure, Figures},
    requests, run,
    writers::Writers,
};

/// Members are at rest when each uses less than the next two amounts in this time.
const REST: Duration = Duration::from_secs(1);
const REST_CPU: Duration = Duration::from_millis(100);
const REST_WRITTEN_BYTES: u64 = 1 << 20;
/// The longest wait for that.
const REST_WAIT_MAX: Duration = Duration::from_mins(10);

/// Runs the load on a started cluster that is ready.
pub(crate) async fn run(
    cluster: &mut Cluster,
    writers: &Writers,
    load: &Workload,
    lasts: Duration,
) -> Result<Figures> {
    let leader = cluster.connect().await?;
    let objects = match cluster.objects.clone() {
        Some(filled) => filled,
        None => Objects::fill(&leader, writers, load).await?,
    };
    cluster.objects = Some(Arc::clone(&objects));
    cluster.ready(load).await?;
    let channels = cluster.connect_many(load.connections()).await?;
    let watching = cluster.connect_many(2 * load.members).await?;
    let processes = cluster.processes().context("the cluster was not started for this load")?;
    let compacted = come_to_rest(&leader, processes, load).await?;
    let (watches, listeners) = patiently(Watches::create(&watching, &objects, compacted)).await?;

    let (before, mut operations, mut peak_bytes) = (processes.spent()?, 0, 0);
    let clients = (0..load.clients).zip(channels.iter().cycle());
    let clients = clients.map(|(number, channel)| Client::new(channel, &objects, load, number));
    let asking = async {
        let latencies = tokio::select! {
            asked = run::ask(clients, writers, load, lasts) => asked?,
            Err(error) = compact(&leader, &watches, load, compacted) => return Err(error),
            Err(error) = watch_disk(processes, &mut peak_bytes) => return Err(error),
        };
        watches.end(&leader).await?;
        operations = latencies.count();
        Ok(latencies)
    };
    let work = async { Ok(tokio::try_join!(asking, listeners)?.0) };
    let mut figures = run::measure(Some(processes), load, lasts, work).await?;
    come_to_rest(&leader, processes, load).await?;

    let (after, members) = (processes.spent()?, processes.targets().count() as f64);
    let cpu_us = after.cpu.saturating_sub(before.cpu).as_secs_f64() * 1e6;
    let written_bytes = (after.written_bytes - before.written_bytes) as f64;
    let (stored_bytes, live_bytes) = (processes.stored_bytes()?, objects.bytes() as f64 * members);
    figures.extend([
        (Figure::Cpu, cpu_us / operations as f64),
        (Figure::Written, written_bytes / (objects.take_put_bytes() as f64 * members)),
        (Figure::Stored, stored_bytes as f64 / live_bytes),
        (Figure::StoredPeak, peak_bytes.max(stored_bytes) as f64 / live_bytes),
    ]);
    let killed = Instant::now();
    processes.restart()?;
    processes.ready().await?;
    figures.insert(Figure::Restart, killed.elapsed().as_secs_f64() * 1e3);
    Ok(figures)
}

/// Compacts at each interval, up to the revision that all watches had reached an interval before.
async fn compact(
    channel: &Channel,
    watches: &Watches,
    load: &Workload,
    mut compacted: i64,
) -> Result<Infallible> {
    loop {
        let revision = watches.revision();
        tokio::time::sleep(load.interval()).await;
        if revision > compacted {
            requests::compact_at(channel, revision, false).await?;
            compacted = revision;
        }
    }
}

async fn watch_disk(processes: &Processes, peak_bytes: &mut u64) -> Result<Infallible> {
    loop {
        tokio::time::sleep(REST).await;
        *peak_bytes = processes.stored_bytes()?.max(*peak_bytes);
    }
}

/// Compacts the whole history, and waits for the members' background work. Returns the revision.
async fn come_to_rest(channel: &Channel, processes: &Processes, load: &Workload) -> Result<i64> {
    let rest = async {
        // A revision can be compacted only once.
        let revision = requests::touch(channel, load.key(0)).await?;
        requests::compact_at(channel, revision, true).await?;
        loop {
            let before = processes.spent()?;
            tokio::time::sleep(REST).await;
            let after = processes.spent()?;
            let written_bytes = after.written_bytes - before.written_bytes;
            if after.cpu < before.cpu + REST_CPU * load.members
                && written_bytes < REST_WRITTEN_BYTES * u64::from(load.members)
            {
                return Ok(revision);
            }
        }
    };
    let rested = tokio::time::timeout(REST_WAIT_MAX, rest).await;
    rested.with_context(|| format!("the members are still busy after {REST_WAIT_MAX:?}"))?
}
