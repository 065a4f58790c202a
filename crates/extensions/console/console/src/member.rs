//! A member's answers about itself, to its own console and to those of the other members.

use std::{
    sync::{Arc, mpsc},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_duties::{ClusterSetting, DiskRoom, SettingOrigin};
use quorate_etcd_api::{
    backend::Backend,
    handle::clients,
    metrics::{Gauge, Labelled, Metrics, PeerMetrics},
};
use quorate_etcd_kv::auth::Privilege;
use quorate_etcd_member::BackupMetrics;
use quorate_etcd_server::{Respond, Respondent};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    Console, SettingInForce, bundle,
    continuity::archive,
    flight::Taken,
    hex,
    history::History,
    workload::{self, SampleQuery},
};

/// A question, as JSON. Its answer is `{"Ok": ...}` or `{"Err": "why"}`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    /// Its current status.
    Report,
    /// Its samples of the last seconds.
    History { seconds: u64 },
    /// Its adviser's reports and findings.
    Advice,
    /// The events that it has seen.
    Events,
    /// Its subsystems and metrics, for a support bundle.
    Process,
    /// Its settings.
    Settings,
    /// Takes a flight recording, which replaces the last one.
    Record,
    /// Steps of that recording, counted from its beginning.
    Steps { recording: u64, from: u64 },
    /// The ranking of its sampled requests.
    Ranking(SampleQuery),
    /// Its part of the heat map.
    Heat(SampleQuery),
    /// Its clients' connections, in an order of `quorate.ClientsRequest`.
    Clients { order: String },
    /// The transactions that wait for a lock at its store.
    LockWaits,
    /// Asks the leader to transfer leadership, on behalf of this user and auth revision. A browser
    /// may not send it directly.
    HandOver { to: u64, caller: Option<(String, u64)> },
}

impl Question {
    /// Anything that neither a member's status nor `/metrics` exposes needs the `root` role.
    pub(crate) fn needs_root(&self) -> bool {
        !matches!(self, Self::Report | Self::History { .. } | Self::Advice | Self::Events)
    }

    /// The built-in role that may ask it in place of `root`.
    pub(crate) fn privilege(&self) -> Option<Privilege> {
        matches!(self, Self::Settings | Self::Clients { .. }).then_some(Privilege::Monitoring)
    }

    /// The timeout for its answer.
    pub(crate) fn patience(&self) -> Duration {
        Duration::from_secs(match self {
            Self::Report => 1,
            Self::Events => 2,
            Self::History { .. }
            | Self::Advice
            | Self::Settings
            | Self::Process
            | Self::LockWaits => 5,
            Self::Ranking(_) | Self::Heat(_) | Self::Clients { .. } => 10,
            Self::Record | Self::Steps { .. } | Self::HandOver { .. } => 60,
        })
    }
}

impl Respondent for Console {
    fn respond(self: Arc<Self>, question: &[u8], respond: Respond) {
        let done = |answer: Result<Value, String>| respond(json!(answer).to_string().into());
        match serde_json::from_slice(question) {
            Err(error) => done(Err(format!("this member does not support the request: {error}"))),
            Ok(
                question @ (Question::Report
                | Question::History { seconds: ..=3600 }
                | Question::Events
                | Question::Settings),
            ) => {
                done(self.tell(question));
            }
            Ok(question) => match self.jobs.admit() {
                Ok(job) => job.run(move || self.tell(question), done),
                Err(busy) => done(Err(busy.into())),
            },
        }
    }
}

impl Console {
    fn tell(&self, question: Question) -> Result<Value, String> {
        match question {
            Question::Report => {
                let now = self.opened.elapsed();
                Ok(report(&self.handle, &self.metrics, &self.build, &self.disk, &self.history, now))
            }
            Question::History { seconds } => {
                let span = Duration::from_secs(seconds);
                let mut samples = self.history.lock().samples(self.opened.elapsed(), span);
                if let Some(advice) = &self.views.advice {
                    advice.prepend_history(&mut samples, seconds);
                }
                Ok(samples)
            }
            Question::Advice => {
                let advice =
                    self.views.advice.as_ref().ok_or("this member runs with --advice off")?;
                advice.status(self.metrics.subsystems.examine().findings)
            }
            Question::Events => Ok(json!(self.events.recent())),
            Question::Process => Ok(bundle::process(&self.handle, &self.metrics)),
            Question::Settings => Ok(settings(&self.settings, &self.metrics)),
            Question::Record => self.record(),
            Question::Steps { recording, from } => {
                let taken = self.recording.lock().clone().filter(|taken| taken.id() == recording);
                let taken =
                    taken.ok_or("this recording has expired or was replaced; take another")?;
                taken.steps(from).map_err(|error| error.to_string())
            }
            Question::Ranking(query) => {
                let samples = self.workload.lock().clone();
                workload::ranking(&samples, self.opened.elapsed(), &query)
            }
            Question::Heat(query) => {
                let samples = self.workload.lock().clone();
                workload::heat(&samples, self.opened.elapsed(), &query)
            }
            Question::Clients { order } => {
                clients::as_json(&self.metrics, self.handle.watches(), &order)
            }
            Question::LockWaits => Ok(self.store().map_or(json!([]), |store| store.lock_waits())),
            Question::HandOver { to, caller } => self.hand_over(to, caller),
        }
    }

    fn record(&self) -> Result<Value, String> {
        let (sender, receiver) = mpsc::channel();
        self.handle.recording(move |file| drop(sender.send(file)));
        let file = receiver.recv_timeout(Question::Record.patience()).ok().flatten();
        let file =
            file.ok_or("no recording: --flight-recorder-bytes is 0, or the member is overloaded")?;
        let taken = Arc::new(Taken::new(file, self.opened.elapsed()));
        *self.recording.lock() = Some(Arc::clone(&taken));
        taken.summary().map_err(|error| error.to_string())
    }
}

/// The flags, with the cluster's values in place of those that it overrides.
pub(crate) fn settings(flags: &[SettingInForce], metrics: &Metrics) -> Value {
    let mut rows = flags.to_vec();
    for ClusterSetting { name, value, origin, .. } in metrics.subsystems.settings() {
        let origin = match origin {
            SettingOrigin::Cluster => "cluster",
            SettingOrigin::Members => "members",
            SettingOrigin::Fallback => "fallback",
            SettingOrigin::Flag | SettingOrigin::Default => continue,
        };
        if let Some(row) = rows.iter_mut().find(|row| row.name == name) {
            (row.value, row.origin) = (Some(value), Some(origin.to_owned()));
        }
    }
    json!(rows)
}

/// A member's current status.
pub(crate) fn report(
    handle: &impl Backend,
    metrics: &Metrics,
    build: &str,
    disk: &DiskRoom,
    history: &Mutex<History>,
    now: Duration,
) -> Value {
    let status = handle.status();
    let catching_up = handle.catching_up();
    let faults = [status.errors, status.warnings].concat();
    let health = metrics.subsystems.examine();
    let is_disk_measured = disk.spare_bytes() > 0 || disk.reserve_bytes() > 0;
    let history = history.lock();
    json!({
        "version": build,
        "uptime": now.as_secs_f64(),
        "leader": status.leader.map(hex),
        "term": status.raft_term.to_string(),
        "commit": status.commit_index.to_string(),
        "applied": status.applied_index.to_string(),
        "data_bytes": status.db_size_bytes,
        "file_bytes": status.file_bytes,
        "quota_bytes": (status.quota_bytes < u64::MAX).then_some(status.quota_bytes),
        // Only the pages of release 0.1.4 read `faults`.
        "faults": faults,
        "health": health,
        "catching_up": catching_up,
        "backup_seconds": metrics.registry.group::<BackupMetrics>().backup_seconds.get(),
        "disk_spare_bytes": is_disk_measured.then(|| disk.spare_bytes()),
        "archive": archive(metrics),
        "links": metrics.peers().iter().map(|(id, peer)| link(*id, peer)).collect::<Value>(),
        "sending_to": under_way(&metrics.snapshots_sending),
        "receiving_from": under_way(&metrics.snapshots_receiving),
        "is_installing": metrics.snapshots_installing.get() > 0,
        "load": history.latest(),
        "fsync_p99": history.latest_fsync(),
        "reigns": history.reigns(now),
    })
}

fn link(id: u64, peer: &PeerMetrics) -> Value {
    json!({
        "peer": hex(id),
        "is_connected": peer.active.get() > 0,
        "round_trip_ns": peer.round_trip_ns.get(),
        "jitter_ns": peer.jitter_ns.get(),
        "late_ppm": peer.late_ppm.get(),
        "phi_milli": peer.phi_milli.get(),
        "sent_bytes": peer.sent_bytes.get(),
        "dropped": peer.sent_failures.get(),
        "protection": peer.protection().map(|(part, algorithm, is_post_quantum)| {
            json!({ "part": part, "algorithm": algorithm, "is_post_quantum": is_post_quantum })
        }),
    })
}

/// The members with which a snapshot transfer is in progress.
fn under_way(snapshots: &Labelled<Gauge, 1>) -> Vec<&String> {
    snapshots.series().filter(|(_, count)| count.get() > 0).map(|([member], _)| member).collect()
}
