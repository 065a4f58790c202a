//! Metrics for a program's own registry.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use super::{GroupStatus, Member, ReplicaState};
use crate::{StateMachine, histogram::Histogram, process::Group, snapshot::SnapshotFailure};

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
    /// Its value. That of a histogram is the sum of its observations.
    pub value: f64,
    /// The label `group`. `None` for a metric of the whole member.
    pub group: Option<u64>,
    /// The buckets of a histogram: each upper bound, and the number of observations up to it. The
    /// last bound is infinite. Empty for other kinds.
    pub buckets: Vec<(f64, u64)>,
}

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetricKind {
    /// A total over all of the member's groups since its start. It only increases.
    Counter,
    /// A current value of one group, or a number of groups.
    Gauge,
    /// The durations in one group, in seconds.
    Histogram,
}

impl fmt::Display for MetricSample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, help, .. } = self;
        let kind = match self.kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        };
        writeln!(f, "# HELP {name} {help}\n# TYPE {name} {kind}")?;
        self.write_values(f)
    }
}

impl MetricSample {
    #[allow(clippy::cast_precision_loss, reason = "Prometheus's values are floats")]
    fn gauge(name: &'static str, help: &'static str, value: u64) -> Self {
        let value = value as f64;
        Self { name, help, kind: MetricKind::Gauge, value, group: None, buckets: Vec::new() }
    }

    fn counter(name: &'static str, help: &'static str, count: &AtomicU64) -> Self {
        Self { kind: MetricKind::Counter, ..Self::gauge(name, help, count.load(Relaxed)) }
    }

    fn histogram(name: &'static str, help: &'static str, times: &Histogram) -> Self {
        let value = times.sum_seconds();
        let buckets = times.buckets();
        Self { name, help, kind: MetricKind::Histogram, value, group: None, buckets }
    }

    fn write_values(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, value, group, buckets, .. } = self;
        let Some(group) = group else { return writeln!(f, "{name} {value}") };
        let label = format!("group=\"{group}\"");
        let Some(((_, count), finite)) = buckets.split_last() else {
            return writeln!(f, "{name}{{{label}}} {value}");
        };
        for (bound, count) in finite {
            writeln!(f, "{name}_bucket{{{label},le=\"{bound}\"}} {count}")?;
        }
        writeln!(f, "{name}_bucket{{{label},le=\"+Inf\"}} {count}")?;
        writeln!(f, "{name}_sum{{{label}}} {value}\n{name}_count{{{label}}} {count}")
    }
}

impl<M: StateMachine> Member<M> {
    /// The current metrics of the member and of this handle's group, without waiting. Call it when
    /// your registry is scraped. Later releases may add some.
    pub fn metrics(&self) -> Vec<MetricSample> {
        let mut samples = self.member_metrics();
        samples.extend(self.group_metrics(&self.0.state.group));
        samples
    }

    /// The [metrics](Self::metrics) of the member and of all its open groups, as a whole page in
    /// Prometheus's text format. Each group adds 55 lines.
    pub fn prometheus_text(&self) -> String {
        let groups = self.process().groups().into_iter().filter(|it| it.is_first() || it.is_open());
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for sample in groups.flat_map(|it| self.group_metrics(&it)).chain(self.member_metrics()) {
            by_name.entry(sample.name).or_default().push(sample);
        }
        let page = fmt::from_fn(|f| {
            for (first, others) in by_name.values().filter_map(|samples| samples.split_first()) {
                write!(f, "{first}")?;
                others.iter().try_for_each(|sample| sample.write_values(f))?;
            }
            Ok(())
        });
        page.to_string()
    }

    fn group_metrics(&self, group: &Group) -> Vec<MetricSample> {
        let gauge = MetricSample::gauge;
        let status = &group.replica.status;
        let samples = [
            gauge(
                "quorate_has_leader",
                "1 if a leader is known, and this member reaches it.",
                self.process().reaches_leader(group).into(),
            ),
            gauge(
                "quorate_is_leader",
                "1 if this member leads.",
                (!group.is_fenced() && status.leads().is_some()).into(),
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
                group.pending_commands() as u64,
            ),
            gauge("quorate_sessions", "Open sessions.", group.sessions.load(Relaxed) as u64),
            gauge("quorate_group_version", "The group's version.", group.versions.applied().into()),
            gauge(
                "quorate_machine_version",
                "The version of this member's state machine.",
                group.versions.declared().unwrap_or(0).into(),
            ),
            MetricSample::histogram(
                "quorate_command_duration_seconds",
                "Time from a command's proposal at this member to its answer.",
                &group.command_times,
            ),
            MetricSample::histogram(
                "quorate_apply_duration_seconds",
                "Time of each call of the state machine's apply.",
                &group.apply_times,
            ),
        ];
        samples.map(|sample| MetricSample { group: Some(group.replica.group.0), ..sample }).into()
    }

    fn member_metrics(&self) -> Vec<MetricSample> {
        let counter = MetricSample::counter;
        let counts = &self.process().counters;
        let syncing = counter(
            "quorate_log_sync_seconds_total",
            "Time spent syncing the log.",
            &counts.log_sync_ns,
        );
        let own = [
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
            .map(|(name, help, count)| MetricSample::gauge(name, help, count))
            .chain(own)
            .chain(self.disk_metrics())
            .collect()
    }

    /// The metrics of the disk's room, and of failed snapshots.
    fn disk_metrics(&self) -> Vec<MetricSample> {
        let sample = |kind, (name, help), value: u64| MetricSample {
            kind,
            ..MetricSample::gauge(name, help, value)
        };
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
        let guard = self.process().guard();
        let old = ("quorate_old_copy", "1 while this member has no vote as an old copy.");
        samples.push(sample(MetricKind::Gauge, old, guard.is_old().into()));
        let left = ("quorate_members_left_behind", "Members that a restored majority ignores.");
        samples.push(sample(MetricKind::Gauge, left, guard.left_behind().len() as u64));
        let free = ("quorate_disk_free_bytes", "The free space on the disk of the log.");
        samples.extend(reserve.free_bytes().map(|bytes| sample(MetricKind::Gauge, free, bytes)));
        samples
    }

    /// The name, the description and the value of each gauge that counts groups.
    fn group_counts(&self) -> Vec<(&'static str, &'static str, u64)> {
        let groups = self.group_statuses();
        let count =
            |holds: fn(&GroupStatus) -> bool| groups.iter().filter(|it| holds(it)).count() as u64;
        let process = self.process();
        let is_leaderless = |it: &&GroupStatus| {
            it.replica == ReplicaState::Open
                && !process.living(it.id).is_some_and(|group| process.reaches_leader(&group))
        };
        let replicas = process.groups();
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
                "Further groups that are open here and know no leader, or do not reach it.",
                groups.iter().filter(is_leaderless).count() as u64,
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
