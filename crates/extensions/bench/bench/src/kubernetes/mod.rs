//! The load `kubernetes`: the traffic of API servers, one for each member.
//!
//! The requests have the form of those in `k8s.io/apiserver/pkg/storage/etcd3`. The members are at
//! rest before a run, and their CPU time and writes count until they are at rest again, so that no
//! server gains by putting work off.
//!
//! With `nodes` the question is whether a cluster carries them, so an overload is a result and no
//! error: refused requests are repeated, and a backlog is dropped at the end.

mod api_server;
mod objects;
mod samples;
mod timings;
mod traffic;
mod watches;
mod worker;

use std::{
    convert::Infallible,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use quorate_dial::grpc::Code;
use quorate_etcd_proto::etcdserverpb as pb;
use tokio::task::JoinSet;

use self::{
    api_server::{ApiServer, Connection, Retries, has_code},
    objects::Resource,
    timings::Timings,
    watches::{Caches, Watches},
    worker::Worker,
};
pub(crate) use self::{
    objects::Objects, samples::POD_BYTES_MEAN, timings::Timed, traffic::RENEWAL_SECONDS,
};
use crate::{
    aging,
    client::{Channel, all_succeed, patiently},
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
/// With `nodes`, the time that watches have to catch up after the last write.
const CATCH_UP_WAIT_MAX: Duration = Duration::from_secs(30);

/// Runs the load on a started cluster that is ready.
pub(crate) async fn run(
    cluster: &mut Cluster,
    writers: &Writers,
    load: &Workload,
    lasts: Duration,
) -> Result<Figures> {
    let objects = match cluster.objects.clone() {
        Some(filled) => filled,
        None => fill(cluster, writers, load).await?,
    };
    cluster.objects = Some(Arc::clone(&objects));
    cluster.ready(load).await?;
    let leader = cluster.connect().await?;
    let processes = cluster.processes().context("the cluster was not started for this load")?;
    let compacted = come_to_rest(&leader, processes, load).await?;
    let plane = patiently(ControlPlane::connect(processes, &objects, load, compacted)).await?;

    let before = processes.spent()?;
    let mut operations = 0;
    let mut peak_bytes = 0;
    let timings = Arc::new(Timings::new());
    let mut by_kind = Figures::new();
    let work = async {
        by_kind = tokio::select! {
            ran = plane.run(&timings, load, lasts) => ran?,
            Err(error) = watch_disk(processes, &mut peak_bytes) => return Err(error),
        };
        let latencies = timings.operations();
        operations = latencies.count();
        Ok(latencies)
    };
    let mut figures = run::measure(Some(processes), load, lasts, work).await?;
    figures.extend(by_kind);
    come_to_rest(&leader, processes, load).await?;

    let after = processes.spent()?;
    let members = processes.targets().count() as f64;
    let cpu_us = after.cpu.saturating_sub(before.cpu).as_secs_f64() * 1e6;
    let put_bytes = objects.take_put_bytes() as f64 * members;
    figures.extend(after.device.since(before.device, operations as f64, put_bytes));
    let stored_bytes = processes.stored_bytes()?;
    let live_bytes = objects.bytes() as f64 * members;
    figures.extend([
        (Figure::Cpu, cpu_us / operations as f64),
        (Figure::Stored, stored_bytes as f64 / live_bytes),
        (Figure::StoredPeak, peak_bytes.max(stored_bytes) as f64 / live_bytes),
    ]);
    let killed = Instant::now();
    processes.restart()?;
    processes.ready().await?;
    figures.insert(Figure::Restart, killed.elapsed().as_secs_f64() * 1e3);
    Ok(figures)
}

/// Writes the objects, and leaves the members as a run does: at rest, and then restarted.
async fn fill(cluster: &mut Cluster, writers: &Writers, load: &Workload) -> Result<Arc<Objects>> {
    let leader = cluster.connect().await?;
    let objects = Objects::fill(&leader, writers, load).await?;
    cluster.ready(load).await?;
    let processes = cluster.processes().context("the cluster was not started for this load")?;
    if objects.bytes() as u64 >= aging::LARGE_FILL_BYTES {
        aging::displace_log(&leader, load.key(0)).await?;
    }
    come_to_rest(&leader, processes, load).await?;
    processes.restart()?;
    Ok(objects)
}

/// The API servers of one run, connected and watching.
struct ControlPlane {
    workers: Vec<Worker>,
    watches: Watches,
    caches: Vec<Caches>,
    /// A connection to the leader, and the revision of the last compaction.
    compactor: Arc<Connection>,
    compacted: i64,
    retries: Retries,
}

impl ControlPlane {
    async fn connect(
        processes: &Processes,
        objects: &Arc<Objects>,
        load: &Workload,
        compacted: i64,
    ) -> Result<Self> {
        let retries: Retries = load.nodes.map(|_| Arc::default());
        let pools = traffic::pools(load);
        let mut servers = Vec::new();
        let mut connections = Vec::new();
        for member in processes.targets().take(load.members as usize) {
            servers.push(ApiServer::connect(member, &retries).await?);
        }
        for member in processes.targets().cycle().take(load.connections.unwrap_or(0) as usize) {
            connections.push(Connection::open(member, &retries).await?);
        }
        let mut workers = Vec::new();
        let mut connections = connections.iter().cycle();
        for &pool in &pools {
            for (number, server) in (0..pool.workers).zip(servers.iter().cycle()) {
                let server = Arc::clone(server);
                let connection = connections.next().cloned();
                let objects = Arc::clone(objects);
                workers.push(Worker { server, connection, objects, pool, number });
            }
        }
        let watched = Resource::ALL.into_iter().filter(|it| traffic::is_updated(&pools, *it));
        let (watches, caches) =
            Watches::create(&servers, objects, watched.collect(), compacted).await?;
        let leader = processes.targets().next().context("there is no member")?;
        let compactor = Connection::open(leader, &retries).await?;
        Ok(Self { workers, watches, caches, compactor, compacted, retries })
    }

    /// Sends the requests, and waits for their events. Returns the figures by kind.
    async fn run(
        self,
        timings: &Arc<Timings>,
        load: &Workload,
        lasts: Duration,
    ) -> Result<Figures> {
        let Self { workers, watches, caches, compactor, compacted, retries } = self;
        let begun = Instant::now();
        let may_give_up = load.nodes.is_some();
        let servers = caches.len();
        let mut listeners = JoinSet::new();
        for (number, caches) in caches.into_iter().enumerate() {
            let times = watches::reconnects(load.reconnect_interval(), lasts, number, servers);
            caches.spawn(&mut listeners, timings, &times.map(|it| begun + it).collect::<Vec<_>>());
        }
        let work = |worker: Worker| worker.work(Arc::clone(timings), begun, lasts, may_give_up);
        let mut workers: JoinSet<_> = workers.into_iter().map(work).collect();
        let asking = async {
            let mut have_kept_up = true;
            while let Some(ended) = workers.join_next().await {
                have_kept_up &= ended??;
            }
            anyhow::Ok(have_kept_up)
        };
        let mut listening = Box::pin(all_succeed(listeners));
        let mut is_sustained = tokio::select! {
            asked = asking => asked?,
            Err(error) = compact(&compactor, &watches, timings, load, compacted) => return Err(error),
            listened = &mut listening => return listened.and(Err(anyhow::anyhow!("the watches ended early"))),
        };
        let lasted = begun.elapsed().max(lasts);
        watches.end(&compactor).await?;
        if !may_give_up {
            listening.await?;
        } else if let Ok(listened) = tokio::time::timeout(CATCH_UP_WAIT_MAX, listening).await {
            listened?;
        } else {
            let lag = timings.of(Timed::WatchLag);
            lag.record_many(CATCH_UP_WAIT_MAX, watches.due_events().saturating_sub(lag.count()));
            is_sustained = false;
        }
        let mut figures = timings.figures(lasted, (load.rate > 0).then_some(is_sustained));
        figures.extend(retries.map(|retries| (Figure::Retries, retries.load(Relaxed) as f64)));
        Ok(figures)
    }
}

/// Compacts at each interval, up to the revision that all watches had reached an interval before.
async fn compact(
    connection: &Connection,
    watches: &Watches,
    timings: &Timings,
    load: &Workload,
    mut compacted: i64,
) -> Result<Infallible> {
    loop {
        let revision = watches.revision();
        tokio::time::sleep(load.interval()).await;
        if revision > compacted {
            let sent = Instant::now();
            let request = pb::CompactionRequest { revision, physical: false };
            match connection.call::<()>(requests::COMPACT, &request).await {
                // An attempt that timed out was applied.
                Err(error) if connection.repeats() && has_code(&error, Code::OutOfRange) => {}
                outcome => outcome?,
            }
            timings.of(Timed::Compaction).record(sent);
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
            let written_bytes = after.dirtied_bytes - before.dirtied_bytes;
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
