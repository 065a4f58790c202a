//! Runs one load on one cluster.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::task::JoinSet;

use crate::{
    aging,
    client::{ANSWER_WAIT_MAX, Channel, all_succeed, patiently},
    cluster::Cluster,
    costs::Meter,
    keys::KEY_BYTES,
    kubernetes,
    load::{Kind, Workload},
    pace::{Latencies, Pace},
    processes::{self, Processes},
    report::{Figure, Figures},
    requests::{self, Asker},
    roles,
    watchers::{self, Watchers},
    writers::Writers,
};

/// The number of keys that are rewritten right before a kill, so that there is a log to replay.
const REPLAYED_KEYS: u32 = 10_000;

/// One client, with one operation in flight at a time.
pub(crate) trait Asks: Send + 'static {
    /// Performs the next operation, and checks its response.
    fn ask(&mut self) -> impl Future<Output = Result<()>> + Send;
}

/// Runs a load on a cluster that serves etcd's API.
pub(crate) async fn run(
    cluster: &mut Cluster,
    writers: &Writers,
    load: &Workload,
    lasts: Duration,
) -> Result<Figures> {
    cluster.ready(load).await?;
    if load.kind == Kind::Kubernetes {
        return Box::pin(kubernetes::run(cluster, writers, load, lasts)).await;
    }
    if load.kind != Kind::IdleWatch {
        prepare(cluster, writers, load).await?;
        cluster.ready(load).await?;
    }
    let mut load = load.clone();
    load.revision = cluster.halfway.filter(|_| load.reads_past()).unwrap_or(0);
    let load = &load;
    let first = cluster.connect().await?;
    let channels = cluster.connect_many(load.connections()).await?;
    let slow = cluster.connect_many((load.kind == Kind::SlowWatch).into()).await?;
    match (load.kind, cluster.processes()) {
        (Kind::IdleWatch, Some(processes)) => {
            patiently(idle_watchers(processes, &channels, load)).await
        }
        (Kind::Disk, Some(processes)) => disk(processes, load).await,
        (Kind::Restart, Some(processes)) => {
            let figures = restart(processes).await?;
            Asker::new(cluster.connect().await?, load, 0).ask().await?;
            Ok(figures)
        }
        (Kind::Watch | Kind::SlowWatch, processes) => {
            let _unread = patiently(Watchers::create(&slow, 1, load)).await?;
            let streams = patiently(Watchers::create(&channels, load.clients, load)).await?;
            let work = watchers::write_and_listen(&first, writers, streams, load, lasts);
            measure(processes.as_deref(), load, lasts, work).await
        }
        (Kind::Roles, processes) => {
            let channels = roles::enable(&first, channels).await?;
            let work = ask(Asker::all(&channels, load), writers, load, lasts);
            let figures = measure(processes.as_deref(), load, lasts, work).await?;
            roles::disable(&first).await?;
            Ok(figures)
        }
        (_, processes) => {
            let work = ask(Asker::all(&channels, load), writers, load, lasts);
            let asking = measure(processes.as_deref(), load, lasts, work);
            let (mut figures, beside) = tokio::try_join!(asking, beside(&first, load, lasts / 4))?;
            figures.extend(beside);
            Ok(figures)
        }
    }
}

/// Writes the load's keys, unless an earlier round has left them as they are needed.
async fn prepare(cluster: &mut Cluster, writers: &Writers, load: &Workload) -> Result<()> {
    let channel = &cluster.connect().await?;
    requests::clear(channel, load, load.keys).await?;
    if cluster.halfway.is_none() || load.kind == Kind::Delete {
        cluster.halfway = Some(aging::fill(channel, writers, load).await?);
        if load.kind == Kind::Roles {
            roles::grant(channel, load).await?;
        }
        if let Some(processes) = cluster.processes().filter(|_| load.is_aged()) {
            if aging::filled_bytes(load) >= aging::LARGE_FILL_BYTES {
                aging::displace_log(channel, load.whole_prefix().end).await?;
            }
            processes.ready().await?;
            processes.restart()?;
            processes.ready().await?;
        }
    }
    let channel = &cluster.connect().await?;
    if matches!(load.kind, Kind::Compact | Kind::Disk) {
        requests::fill(channel, writers, load, load.keys).await?;
    } else if load.kind == Kind::Restart {
        requests::fill(channel, writers, load, load.keys.min(REPLAYED_KEYS)).await?;
    }
    Ok(())
}

pub(crate) async fn ask(
    askers: impl Iterator<Item = impl Asks>,
    writers: &Writers,
    load: &Workload,
    lasts: Duration,
) -> Result<Latencies> {
    let begun = Instant::now();
    let latencies = Latencies::new();
    let mut clients = JoinSet::new();
    for (number, mut asker) in (0..).zip(askers) {
        let mut pace = Pace::new(begun, lasts, load.rate, number, load.clients);
        let latencies = latencies.clone();
        let mut over = writers.over();
        clients.spawn(writers.spawn(async move {
            while let Some(since) = over.unless(pace.next()).await {
                asker.ask().await?;
                latencies.record(since);
            }
            Ok(())
        }));
    }
    all_succeed(clients).await?;
    Ok(latencies)
}

/// Times the one large request that some loads make beside their clients.
async fn beside(channel: &Channel, load: &Workload, after: Duration) -> Result<Figures> {
    tokio::time::sleep(after).await;
    let begun = Instant::now();
    if load.kind == Kind::Delete {
        requests::delete_all(channel, load).await?;
    } else if load.kind == Kind::Compact {
        requests::compact(channel).await?;
    } else {
        return Ok(Figures::new());
    }
    Ok([(Figure::Took, begun.elapsed().as_secs_f64() * 1e3)].into())
}

pub(crate) async fn measure(
    processes: Option<&Processes>,
    load: &Workload,
    lasts: Duration,
    work: impl Future<Output = Result<Latencies>>,
) -> Result<Figures> {
    processes.map(Processes::take_peak_bytes).transpose()?;
    let meter = processes.map(Meter::begin);
    let before = processes.map(Processes::spent).transpose()?;
    let begun = Instant::now();
    let generator_cpu = || processes::cpu("self").ok();
    let generator_before = generator_cpu();
    let work = tokio::time::timeout(lasts + ANSWER_WAIT_MAX, work);
    let (latencies, anonymous_bytes) = sampling_memory(processes, work).await;
    let latencies =
        latencies.context("the cluster does not answer, or is far too slow for the rate")??;
    // At a low rate the last request is answered long before the end.
    let seconds = begun.elapsed().max(lasts).as_secs_f64();
    let count = latencies.count() as f64;
    let mut figures = Figures::from([
        (Figure::Rate, count / seconds),
        (Figure::P50, latencies.quantile_ms(0.5)),
        (Figure::P99, latencies.quantile_ms(0.99)),
        (Figure::P999, latencies.quantile_ms(0.999)),
        (Figure::Slowest, latencies.quantile_ms(1.0)),
    ]);
    if let Some((before, after)) = generator_before.zip(generator_cpu()) {
        let cpu_seconds = after.saturating_sub(before).as_secs_f64();
        figures.insert(Figure::Generator, cpu_seconds * 100.0 / seconds);
        figures.insert(Figure::GeneratorCpu, cpu_seconds * 1e6 / count);
    }
    let Some((processes, before)) = processes.zip(before) else { return Ok(figures) };
    let after = processes.spent()?;
    let cpu = after.cpu.saturating_sub(before.cpu);
    figures.insert(Figure::Cpu, cpu.as_secs_f64() * 1e6 / count);
    figures.extend(meter.into_iter().flat_map(|meter| meter.end(cpu, count)));
    figures.insert(Figure::Memory, processes.take_peak_bytes()? as f64 / 1e6);
    let anonymous_bytes = anonymous_bytes.max(processes.anonymous_bytes()?);
    figures.insert(Figure::AnonymousMemory, anonymous_bytes as f64 / 1e6);
    if load.kind == Kind::Put {
        let put_bytes = count * replicated_pair_bytes(load);
        figures.extend(after.device.since(before.device, count, put_bytes));
    }
    Ok(figures)
}

/// Runs `work`, and returns the peak of anonymous memory too, which the kernel does not record.
async fn sampling_memory<T>(
    processes: Option<&Processes>,
    work: impl Future<Output = T>,
) -> (T, u64) {
    const INTERVAL: Duration = Duration::from_millis(100);
    let mut work = Box::pin(work);
    let mut peak_bytes = 0;
    loop {
        if let Ok(done) = tokio::time::timeout(INTERVAL, &mut work).await {
            return (done, peak_bytes);
        }
        // A member that has ended fails the work, with a better message.
        let sample = processes.and_then(|processes| processes.anonymous_bytes().ok());
        peak_bytes = peak_bytes.max(sample.unwrap_or(0));
    }
}

fn replicated_pair_bytes(load: &Workload) -> f64 {
    (KEY_BYTES as f64 + f64::from(load.value_bytes)) * f64::from(load.members)
}

async fn idle_watchers(
    processes: &Processes,
    channels: &[Channel],
    load: &Workload,
) -> Result<Figures> {
    let _first = Watchers::create(channels, load.connections(), load).await?;
    let before = processes.resident_bytes()?;
    let _all = Watchers::create(channels, load.clients, load).await?;
    let each_bytes =
        processes.resident_bytes()?.saturating_sub(before) as f64 / f64::from(load.clients);
    let idle_bytes = before as f64 / f64::from(load.members);
    Ok([(Figure::IdleMemory, idle_bytes / 1e6), (Figure::Watcher, each_bytes)].into())
}

async fn disk(processes: &Processes, load: &Workload) -> Result<Figures> {
    let live_bytes = replicated_pair_bytes(load) * f64::from(load.keys);
    let leader = processes.targets().next().context("there is no member")?;
    requests::compact(&Channel::connect(leader).await?).await?;
    let compacted = processes.stored_bytes()? as f64 / live_bytes;
    for member in processes.targets() {
        Channel::connect(member).await?.unary::<()>(requests::DEFRAGMENT, &()).await?;
    }
    let defragmented = processes.stored_bytes()? as f64 / live_bytes;
    Ok([(Figure::Stored, compacted), (Figure::Defragmented, defragmented)].into())
}

async fn restart(processes: &mut Processes) -> Result<Figures> {
    let peak_bytes = processes.take_peak_bytes()?;
    let begun = Instant::now();
    processes.restart()?;
    processes.ready().await?;
    let took_ms = begun.elapsed().as_secs_f64() * 1e3;
    Ok([(Figure::Memory, peak_bytes as f64 / 1e6), (Figure::Took, took_ms)].into())
}
