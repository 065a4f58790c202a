//! One load on one cluster.

use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::task::JoinSet;

use crate::{
    client::Channel,
    cluster::Cluster,
    load::{Kind, Load},
    pace::{Latencies, Pace},
    report::{Figure, Figures},
    requests::{self, Asker},
    watchers::{self, Watchers},
};

/// How long a run may take beside what it measures.
pub(crate) const PATIENCE: Duration = Duration::from_hours(1);

pub(crate) async fn run(cluster: &mut Cluster, load: &Load, lasts: Duration) -> Result<Figures> {
    cluster.ready().await?;
    let leader = cluster.connect().await?;
    if load.kind == Kind::IdleWatch {
        return idle_watchers(cluster, load).await;
    }
    for _ in 0..=u8::from(load.kind == Kind::Compact) {
        requests::fill(&leader, load).await?;
    }
    cluster.ready().await?;
    if load.kind == Kind::Restart {
        return restart(cluster, load).await;
    }
    let channels = cluster.connect_many(load.connections()).await?;
    if matches!(load.kind, Kind::Watch | Kind::SlowWatch) {
        let slow = u32::from(load.kind == Kind::SlowWatch);
        let _unread = Watchers::create(&cluster.connect_many(slow).await?, slow, load.kind).await?;
        let streams = Watchers::create(&channels, load.clients, load.kind).await?;
        return measure(cluster, load, watchers::write_and_listen(&leader, streams, load, lasts))
            .await;
    }
    let asking = measure(cluster, load, ask(&channels, load, lasts));
    let (mut figures, beside) = tokio::try_join!(asking, beside(&leader, load, lasts / 4))?;
    figures.extend(beside);
    Ok(figures)
}

async fn ask(channels: &[Channel], load: &Load, lasts: Duration) -> Result<Latencies> {
    let (begun, latencies, mut clients) = (Instant::now(), Latencies::new(), JoinSet::new());
    for (number, channel) in (0..load.clients).zip(channels.iter().cycle()) {
        let mut pace = Pace::new(begun, lasts, load.rate, (number, load.clients));
        let (mut asker, latencies) = (Asker::new(channel.clone(), load, number), latencies.clone());
        clients.spawn(async move {
            while let Some(since) = pace.next().await {
                asker.ask().await?;
                latencies.record(since);
            }
            Ok(())
        });
    }
    clients.join_all().await.into_iter().collect::<Result<()>>()?;
    Ok(latencies)
}

/// The one large request that some loads have.
async fn beside(channel: &Channel, load: &Load, after: Duration) -> Result<Figures> {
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

async fn measure(
    cluster: &Cluster,
    load: &Load,
    work: impl Future<Output = Result<Latencies>>,
) -> Result<Figures> {
    cluster.take_peak_bytes()?;
    let (before, begun) = (cluster.spent()?, Instant::now());
    let latencies = work.await?;
    let (seconds, after, count) =
        (begun.elapsed().as_secs_f64(), cluster.spent()?, latencies.count() as f64);
    let mut figures = Figures::from([
        (
            Figure::Cpu,
            after.servers_cpu.saturating_sub(before.servers_cpu).as_secs_f64() * 1e6 / count,
        ),
        (Figure::Rate, count / seconds),
        (Figure::P50, latencies.quantile_ms(0.5)),
        (Figure::P99, latencies.quantile_ms(0.99)),
        (Figure::P999, latencies.quantile_ms(0.999)),
        (Figure::Slowest, latencies.quantile_ms(1.0)),
        (Figure::Memory, cluster.take_peak_bytes()? as f64 / 1e6),
        (
            Figure::Generator,
            after.generator_cpu.saturating_sub(before.generator_cpu).as_secs_f64() * 100.0
                / seconds,
        ),
    ]);
    if load.kind == Kind::Put {
        let pair_bytes = requests::KEY_BYTES as f64 + f64::from(load.value_bytes);
        let written_bytes =
            (after.written_bytes - before.written_bytes) as f64 / f64::from(load.members);
        figures.insert(Figure::Written, written_bytes / (count * pair_bytes));
    }
    Ok(figures)
}

async fn idle_watchers(cluster: &Cluster, load: &Load) -> Result<Figures> {
    let idle_bytes = cluster.take_peak_bytes()?;
    let channels = cluster.connect_many(load.connections()).await?;
    let _first = Watchers::create(&channels, load.connections(), load.kind).await?;
    let before = cluster.resident_bytes()?;
    let _all = Watchers::create(&channels, load.clients, load.kind).await?;
    let each_bytes =
        cluster.resident_bytes()?.saturating_sub(before) as f64 / f64::from(load.clients);
    Ok([(Figure::IdleMemory, idle_bytes as f64 / 1e6), (Figure::Watcher, each_bytes)].into())
}

async fn restart(cluster: &mut Cluster, load: &Load) -> Result<Figures> {
    let (peak_bytes, begun) = (cluster.take_peak_bytes()?, Instant::now());
    cluster.restart()?;
    cluster.ready().await?;
    let took_ms = begun.elapsed().as_secs_f64() * 1e3;
    Asker::new(cluster.connect().await?, load, 0).ask().await?;
    Ok([(Figure::Memory, peak_bytes as f64 / 1e6), (Figure::Took, took_ms)].into())
}
