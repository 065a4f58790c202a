//! The first step of a clean stop, while the member still serves: the archive gets a last restore
//! point.
//!
//! The regions are read through the client ports, and need their quorums. So every member with
//! regions stays until a round has begun after its signal and ended, whichever member leads. That
//! also covers members that are stopped at once or one after the other.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use anyhow::Context;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_archive::histories;
use quorate_host::milliseconds;
use quorate_tikv_backup::{ArchivingMember, MemberReading, RegionArchive};

use super::{Archiving, OwnCluster, TICK};

/// The longest wait for the regions' last round.
const LAST_ROUND_WAIT_MAX: Duration = Duration::from_secs(10);
/// A follower's wait if the leader's next regular round is too far away. It is for a leader that
/// stops too.
const JOINT_STOP_WAIT: Duration = Duration::from_secs(3);
/// A follower pushes the open transactions after this time without a round that reaches its stop,
/// since the leader ends its rounds below their locks.
const PUSH_WAIT: Duration = Duration::from_secs(3);
/// The wait ends after this time without a leader.
const LEADERLESS_WAIT: Duration = Duration::from_secs(2);
/// The longest wait of the leader for the segment that confirms the time of its stop.
const CONFIRM_WAIT: Duration = Duration::from_secs(1);
/// How often the stopping thread looks whether its wait is over.
const POLL: Duration = Duration::from_millis(20);

/// The progress of a stop, as the archive's tasks see it.
#[derive(Debug, Default)]
pub(super) struct Stop {
    /// The regions' rounds follow each other without a pause.
    has_begun: AtomicBool,
    /// They have ended.
    is_over: AtomicBool,
    /// The task of segments should write one now.
    wants_segment: AtomicBool,
}

impl Stop {
    pub(super) fn has_begun(&self) -> bool {
        self.has_begun.load(SeqCst)
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(SeqCst)
    }

    /// Runs the round that writes the last segment, if the stop is waiting for one.
    pub(super) async fn confirm(shared: &Archiving, round: impl Future) {
        if shared.stop.wants_segment.load(SeqCst) {
            // Without a quorum or a target, the member still offers what it has applied at its end.
            drop(shared.runtime.timeout(CONFIRM_WAIT, round).await);
            shared.stop.wants_segment.store(false, SeqCst);
        }
    }
}

/// Archives both APIs up to now, as far as that is possible in a bounded time. `cluster` is given
/// if the regions are archived.
pub(super) async fn archive_last_point(shared: &Arc<Archiving>, cluster: Option<Arc<OwnCluster>>) {
    shared.stop.has_begun.store(true, SeqCst);
    if let Some(cluster) = cluster.filter(|_| shared.has_stores())
        && let Err(error) = await_round(shared, cluster).await
    {
        let error = format!("{error:#}");
        tracing::warn!(error, "the regions' last changes may not be archived until the next round");
    }
    shared.stop.is_over.store(true, SeqCst);
    if shared.history().is_some() {
        shared.stop.wants_segment.store(true, SeqCst);
        shared.runtime.note_work();
        let deadline = shared.runtime.now() + CONFIRM_WAIT + TICK;
        while shared.stop.wants_segment.load(SeqCst) && shared.runtime.now() < deadline {
            shared.runtime.sleep(POLL).await;
        }
    }
}

async fn await_round(shared: &Arc<Archiving>, cluster: Arc<OwnCluster>) -> anyhow::Result<()> {
    let is_soon = shared.history().is_some() || shared.settings.interval < LAST_ROUND_WAIT_MAX / 2;
    let wait = if is_soon { LAST_ROUND_WAIT_MAX } else { JOINT_STOP_WAIT };
    let runtime = &shared.runtime;
    let own = Arc::clone(shared);
    // The thread may hang in a call of the cluster or the target, and ends with the process.
    let job = runtime.spawn_blocking("archive-stop", move || watch_target(&own, &cluster));
    let job = job.context("start a thread")?;
    let begun = runtime.now();
    let mut led = begun;
    while !job.is_finished() {
        if shared.handle.status().leader.is_some() {
            led = runtime.now();
        }
        anyhow::ensure!(runtime.elapsed(led) < LEADERLESS_WAIT, "the cluster has no leader");
        anyhow::ensure!(runtime.elapsed(begun) < wait, "no round has ended within {wait:?}");
        runtime.sleep(POLL).await;
    }
    job.into_output().context("a thread has panicked")?
}

/// Returns when the target has an increment from after this call.
fn watch_target(shared: &Archiving, cluster: &OwnCluster) -> anyhow::Result<()> {
    // A follower does not know the history. A wrong guess costs only the wait.
    let id = format!("-{:016x}-", shared.handle.identity().cluster_id);
    let newest = || Ok(histories(&*shared.target)?.into_iter().rfind(|name| name.contains(&id)));
    let history: anyhow::Result<_> = shared.history().map_or_else(newest, |own| Ok(Some(own)));
    let Some(history) = history? else { return Ok(()) };
    let archive = RegionArchive::new(Arc::clone(&shared.target), &history, None);
    let executor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    executor.block_on(Box::pin(async {
        let client = cluster.connect().await?;
        let timestamp = client.pd().timestamp().await?;
        let reached = async {
            while !archive.has_reached(timestamp)? && !shared.stop.is_over() {
                shared.runtime.sleep(TICK).await;
            }
            anyhow::Ok(())
        };
        let push = async {
            shared.runtime.sleep(PUSH_WAIT).await;
            if let Err(error) = Box::pin(client.push_transactions(timestamp)).await {
                tracing::warn!(%error, "open transactions may keep the archive from this stop");
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            outcome = reached => outcome,
            outcome = push => outcome,
        }
    }))
}

/// This member, as the regions' checkpoints record it.
pub(super) struct RecordedMember(pub(super) Arc<Archiving>);

impl ArchivingMember for RecordedMember {
    fn reading(&self) -> MemberReading {
        let Archiving { handle, runtime, settings, stop, .. } = &*self.0;
        let head = handle.feed().map_or_default(|feed| feed.buffer().head());
        MemberReading {
            index: head.index,
            revision: head.revision,
            wall_ms: runtime.wall_ms(),
            interval_ms: milliseconds(settings.interval),
            is_stopping: stop.has_begun(),
        }
    }
}

impl std::fmt::Debug for RecordedMember {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.reading().fmt(f)
    }
}
