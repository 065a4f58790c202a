//! Metrics for a program's own registry.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use super::{GroupStatus, Member, ReplicaState};
use crate::{StateMachine, process::Group, snapshot::SnapshotFailure};

/// The current value of one metric. `Display` gives it in Prometheus's text format.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct MetricSample {
    /// Its name, by Prometheus's conventions.
    pub name: &'static str,
    /// Its description.
    pub help: &'static str,
    /// Its type.
    pub kind: MetricKind,
    /// Its value.
    pub value: f64,
}

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetricKind {
    /// A total over all of the member's groups since its start. It only increases.
    Counter,
    /// A current value of one group, or a number of groups.
    Gauge,
}

impl fmt::Display for MetricSample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, help, kind, value } = self;
        let kind = if *kind == MetricKind::Counter { "counter" } else { "gauge" };
        writeln!(f, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}")
    }
}

impl<M: StateMachine> Member<M> {
    /// The current metrics, without waiting. Call it when your registry is scraped. Later releases
    /// may add some.
    #[allow(clippy::cast_precision_loss, reason = "Prometheus's values are floats")]
    pub fn metrics(&self) -> Vec<MetricSample> {
        let state = &self.0.state;
        let counts = &self.process().counters;
        let group = &state.group;
        let status = &state.group.replica.status;
        let gauge = |name, help, value: u64| MetricSample {
            name,
            help,
            kind: MetricKind::Gauge,
            value: value as f64,
        };
        let counter = |name, help, count: &AtomicU64| MetricSample {
            kind: MetricKind::Counter,
            ..gauge(name, help, count.load(Relaxed))
        };
        let is_current = !group.is_fenced();
        let pending = state.pending.len() + state.pending_once.len();
        let syncing = counter(
            "quorate_log_sync_seconds_total",
            "Time spent syncing the log.",
            &counts.log_sync_ns,
        );
        let own = [
            gauge(
                "quorate_has_leader",
                "1 if a leader is known.",
                (is_current && status.leader().is_some()).into(),
            ),
            gauge(
                "quorate_is_leader",
                "1 if this member leads.",
                (is_current && status.leads().is_some()).into(),
            ),
            gauge("quorate_term", "The Raft term.", status.term().0),
            gauge("quorate_commit_index", "The last committed index.", status.commit()),
            gauge("quorate_applied_index", "The last applied index.", status.applied()),
            gauge(
                "quorate_snapshot_index",
                "The newest snapshot's index.",
                group.store.applied().index.0,
            ),
            gauge(
                "quorate_snapshot_bytes",
                "The newest snapshot's size.",
                group.store.state_bytes(),
            ),
            gauge(
                "quorate_proposals_pending",
                "Commands that wait for an answer here.",
                pending as u64,
            ),
            gauge("quorate_sessions", "Open sessions.", group.sessions.load(Relaxed) as u64),
            gauge("quorate_group_version", "The group's version.", self.version().into()),
            gauge(
                "quorate_machine_version",
                "The version of this member's state machine.",
                group.versions.declared().unwrap_or(0).into(),
            ),
            counter("quorate_leader_changes_total", "New leaders seen.", &counts.leader_changes),
            counter(
                "quorate_proposals_failed_total",
                "Proposals that failed.",
                &counts.failed_proposals,
            ),
            counter("quorate_reads_failed_total", "Reads that failed.", &counts.failed_reads),
            counter("quorate_log_syncs_total", "Syncs of the log.", &counts.log_syncs),
            MetricSample { value: syncing.value / 1e9, ..syncing },
            counter(
                "quorate_log_written_bytes_total",
                "Bytes written to the log.",
                &counts.log_bytes,
            ),
            counter(
                "quorate_snapshots_sent_total",
                "Snapshots sent to peers.",
                &counts.snapshots_sent,
            ),
            counter(
                "quorate_snapshots_installed_total",
                "Snapshots from a leader.",
                &counts.snapshots_installed,
            ),
            counter(
                "quorate_state_mismatches_total",
                "Comparisons in which states differed.",
                &counts.state_mismatches,
            ),
        ];
        self.group_counts()
            .into_iter()
            .map(|(name, help, count)| gauge(name, help, count))
            .chain(own)
            .chain(self.disk_metrics())
            .collect()
    }

    /// The metrics of the disk's room, and of failed snapshots.
    #[allow(clippy::cast_precision_loss, reason = "Prometheus's values are floats")]
    fn disk_metrics(&self) -> Vec<MetricSample> {
        let sample =
            |kind, (name, help), value: u64| MetricSample { name, help, kind, value: value as f64 };
        let groups = self.process().groups();
        let reserve = &self.process().first.reserve;
        let failure = |group: &Arc<Group>| {
            let refused = group.replica.snapshot_without_room().map(|_| SnapshotFailure::NoRoom);
            group.failed_snapshots.cause_after(group.store.applied().index.0).or(refused)
        };
        let failures: Vec<_> = groups.iter().filter_map(failure).collect();
        let count = |cause| failures.iter().filter(|it| **it == cause).count() as u64;
        let mut samples: Vec<_> =
            SnapshotFailure::ALL.map(|it| sample(MetricKind::Gauge, it.gauge(), count(it))).into();
        samples.push(sample(
            MetricKind::Counter,
            ("quorate_snapshots_failed_total", "Snapshots that failed, so that their log stayed."),
            self.process().counters.failed_snapshots.load(Relaxed),
        ));
        samples.push(sample(
            MetricKind::Counter,
            ("quorate_files_without_room_total", "Snapshots, copies and backups that had no room."),
            reserve.refused_files.load(Relaxed),
        ));
        let free = ("quorate_disk_free_bytes", "The free space on the disk of the log.");
        samples.extend(reserve.free_bytes().map(|bytes| sample(MetricKind::Gauge, free, bytes)));
        samples
    }

    /// The name, the description and the value of each gauge that counts groups.
    fn group_counts(&self) -> Vec<(&'static str, &'static str, u64)> {
        let groups = self.group_statuses();
        let count =
            |holds: fn(&GroupStatus) -> bool| groups.iter().filter(|it| holds(it)).count() as u64;
        let replicas = self.process().groups();
        vec![
            (
                "quorate_groups_fenced",
                "Further groups whose replica here is not known to be current, and does not serve.",
                replicas.iter().filter(|it| it.is_fenced()).count() as u64,
            ),
            (
                "quorate_groups_not_raised",
                "Groups here whose version is below that of their state machine.",
                replicas.iter().filter(|it| it.is_open() && it.versions.can_rise()).count() as u64,
            ),
            (
                "quorate_groups_open",
                "Further groups that are open here.",
                count(|it| it.replica == ReplicaState::Open),
            ),
            (
                "quorate_groups_failed",
                "Further groups whose replica here has failed, or that are lost.",
                count(|it| matches!(it.replica, ReplicaState::Failed | ReplicaState::Lost)),
            ),
            (
                "quorate_groups_leaderless",
                "Further groups that are open here and know no leader.",
                count(|it| it.replica == ReplicaState::Open && it.leader.is_none()),
            ),
            (
                "quorate_groups_moving",
                "Further groups whose move has not ended.",
                count(|it| it.is_moving),
            ),
            (
                "quorate_groups_under_replicated",
                "Further groups with fewer running replicas than members.",
                count(|it| !it.missing.is_empty()),
            ),
        ]
    }
}
