//! The Raft server's own metrics, and updates of those that belong to no other module.

use std::{ptr, sync::Arc, time::Duration};

use quorate_etcd_api::metrics::{
    Counter, Gauge, Histogram, Metrics, families, logged_key, success,
};
use quorate_etcd_kv::{ApplyOutput, Command, Committed, author_of, check};
use quorate_host::{Activity, Observed, Observer, wall_clock};
use quorate_raft::NodeId;

families! {
    /// The families of the Raft server that etcd does not have.
    pub struct RaftMetrics {
        /// Entries and proposals from peers that were refused because not all members can apply them.
        "quorate_commands_refused_total" commands_refused: Counter;
        /// Messages from peers with a term too far ahead.
        "quorate_raft_term_jumps_total" term_jumps: Counter;
        /// Entries that each sync of the log made durable.
        "quorate_raft_batch_entries" batch_entries: Histogram = Histogram::doubling(1.0, 14);
        /// Payload bytes that each sync of the log made durable.
        "quorate_raft_batch_bytes" batch_bytes: Histogram = Histogram::doubling(256.0, 17);
        /// Bytes that the running defragmentation has written; 0 without one. In redb they reach about `etcd_mvcc_db_total_size_in_use_in_bytes`. Table files count compressed, once for each level that they pass.
        "quorate_defrag_copied_bytes" defragment_copied_bytes: Gauge;
    }
}

/// Sets the gauge of leases.
pub(crate) fn count_leases(metrics: &Metrics, count: usize) {
    metrics.leases.set(i64::try_from(count).unwrap_or(i64::MAX));
}

/// Records how long one run of the state machine took, and logs a slow one.
pub(crate) fn time_applied(
    metrics: &Metrics,
    expected_duration: Duration,
    entries: &[Committed<'_>],
    output: &ApplyOutput,
    took: Duration,
) {
    let commands = output.kinds.len();
    metrics.backend_commit_seconds.observe(took);
    let each = took / u32::try_from(commands.max(1)).unwrap_or(u32::MAX);
    let names = output.kinds.iter().map(|kind| kind.name);
    let first = names.clone().next();
    let mut labels = names.zip(output.replies.iter().map(success)).peekable();
    while let Some((name, outcome)) = labels.next() {
        // Finding a series compares strings, and most runs have one kind of command. Equal labels
        // at different addresses only cost another search.
        let is_alike = |next: &(&str, &str)| ptr::eq(next.0, name) && ptr::eq(next.1, outcome);
        let alike = 1 + std::iter::from_fn(|| labels.next_if(is_alike)).count();
        let alike = u32::try_from(alike).unwrap_or(u32::MAX);
        let observe = |series: &Histogram| series.observe_times(each, alike);
        metrics.apply_seconds.feed(["v3", name, outcome], observe);
    }
    tracing::debug!(commands, first, ?took, "applied a batch");
    if took > expected_duration {
        metrics.applies_slow.increment();
        let (method, encoded) = heaviest(entries, output).unwrap_or_default();
        let author = author_of(encoded).unwrap_or_default();
        let (key, range_end) = logged_keys(encoded).unwrap_or_default();
        tracing::warn!(
            ?took,
            ?expected_duration,
            commands,
            first,
            method,
            user = &*author.user,
            remote = &*author.address,
            key,
            range_end,
            "apply request took too long"
        );
    }
}

/// The name and the bytes of the command that changed the most keys; among equals, of the largest.
fn heaviest<'e>(
    entries: &[Committed<'e>],
    output: &ApplyOutput,
) -> Option<(&'static str, &'e [u8])> {
    let mut revisions = output.revisions.iter().peekable();
    let commands = entries.iter().filter_map(|entry| entry.command);
    let weighed = commands.zip(&output.kinds).zip(&output.reached).map(|((bytes, kind), last)| {
        let own = std::iter::from_fn(|| revisions.next_if(|it| it.revision <= *last));
        (own.map(|it| it.changes()).sum::<usize>(), kind.name, bytes)
    });
    let (_, name, bytes) = weighed.max_by_key(|(changes, _, bytes)| (*changes, bytes.len()))?;
    Some((name, bytes))
}

/// A command's first key and the end of its range, cut and in printable ASCII.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others name no key")]
fn logged_keys(encoded: &[u8]) -> Option<(String, String)> {
    let command = Command::decode(encoded).ok()?;
    let (key, range_end) = match command.without_caller() {
        Command::Put(put) => (&put.key, None),
        Command::DeleteRange(delete) => (&delete.key, Some(&delete.range_end)),
        Command::Txn(txn) => check::first_keys(txn)?,
        _ => return None,
    };
    Some((logged_key(key), range_end.map_or_default(|end| logged_key(end))))
}

/// Records that a compaction is completely purged.
pub(crate) fn count_purged(metrics: &Metrics, compact_revision: i64, took: Duration) {
    metrics.purge_ms.observe(took);
    // Only reported: no decision depends on the system clock.
    metrics.purged_at.set(wall_clock().as_secs().cast_signed());
    tracing::info!(compact_revision, ?took, "finished scheduled compaction");
}

/// Turns the host's observations into metrics.
#[derive(Debug)]
pub(crate) struct MetricsObserver {
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) raft: Arc<RaftMetrics>,
    pub(crate) heartbeat_interval: Duration,
}

impl Observer for MetricsObserver {
    fn observe(&self, observed: Observed) {
        let metrics = &self.metrics;
        match observed {
            Observed::LogSynced(took) => metrics.wal_fsync_seconds.observe(took),
            Observed::LogAppended(took) => metrics.wal_write_seconds.observe(took),
            Observed::LogWritten(bytes) => metrics.wal_write_bytes.set(bytes.cast_signed()),
            Observed::LogBatch { entries, bytes } => {
                self.raft.batch_entries.observe_size(entries);
                self.raft.batch_bytes.observe_size(bytes);
            }
            Observed::LeaderLate(by) => {
                metrics.heartbeats_late.add((by > self.heartbeat_interval).into());
            }
            Observed::ProposalFailed => metrics.proposals_failed.increment(),
            Observed::ReadFailed => metrics.read_indexes_failed.increment(),
            Observed::LeaderChanged => metrics.leader_changes_seen.increment(),
            Observed::TermJumped => self.raft.term_jumps.increment(),
            Observed::CommandsRefused(count) => self.raft.commands_refused.add(count),
            Observed::Began(activity) => count_under_way(metrics, activity, 1),
            Observed::Ended(activity, took) => {
                count_under_way(metrics, activity, -1);
                count_ended(metrics, activity, took);
            }
        }
    }
}

fn count_under_way(metrics: &Metrics, activity: Activity, more: i64) {
    match activity {
        Activity::Sending(to) => metrics.snapshots_sending.feed([&label(to)], |it| it.add(more)),
        Activity::Receiving(from) => {
            metrics.snapshots_receiving.feed([&label(from)], |it| it.add(more));
        }
        Activity::Installing => metrics.snapshots_installing.add(more),
    }
}

fn count_ended(metrics: &Metrics, activity: Activity, took: Option<Duration>) {
    match (activity, took) {
        (Activity::Sending(to), Some(took)) => {
            metrics.snapshots_sent.feed([&label(to)], Counter::increment);
            metrics.snapshot_send_seconds.feed([&label(to)], |it| it.observe(took));
        }
        (Activity::Sending(to), None) => {
            metrics.snapshots_unsent.feed([&label(to)], Counter::increment);
        }
        (Activity::Receiving(from), Some(took)) => {
            metrics.snapshots_received.feed([&label(from)], Counter::increment);
            metrics.snapshot_receive_seconds.feed([&label(from)], |it| it.observe(took));
            metrics.snapshot_save_seconds.observe(took);
        }
        (Activity::Receiving(from), None) => {
            metrics.snapshots_unreceived.feed([&label(from)], Counter::increment);
        }
        (Activity::Installing, Some(took)) => metrics.snapshot_install_seconds.observe(took),
        // A failed install stops the process.
        (Activity::Installing, None) => {}
    }
}

/// A member's label in metrics.
pub(crate) fn label(member: NodeId) -> String {
    format!("{:x}", member.0)
}
