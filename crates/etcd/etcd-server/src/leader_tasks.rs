//! The periodic tasks. A leader expires and checkpoints leases and compacts old revisions. Every
//! member resends lost snapshot chunks, and a starting member checks whether it may serve clients.
//!
//! Decisions take effect only through the log. Proposals are bound to the leadership that made
//! them, so a deposed leader's view of a lease never reaches the log.
//!
//! These tasks also decide when the member is idle, and so when all periodic tasks rest. See
//! `docs/decisions/0085-an-idle-member-rests.md`.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use quorate_duties::{ClusterSetting, DiskLevel, Feature, SettingOrigin};
use quorate_etcd_api::open_views::STREAMS_SPARED;
use quorate_etcd_kv::{Command, StorageSettings, lessor::LEASE_STEP_NS};
use quorate_etcd_member::{AutoCompactor, Bug};
use quorate_etcd_proto::etcdserverpb::CompactionRequest;
use quorate_host::{IDLE_PAUSE, nanoseconds};
use quorate_node::Scope;
use quorate_raft::Mono;

use crate::diagnostics::{DiskMonitor, LeaderMonitor};
use crate::maintenance::{
    CorruptionMonitor, SpaceMonitor, TroughWait, file_compaction, space_alarm,
};
use crate::members::{MembersMonitor, Removed, changes, health_check};
use crate::repair::DamageWatch;
use crate::shared::{MachineInput, Shared, standby_seen};
use crate::{directories, leases, members, new_cluster, readiness, room, unfinished_restore};

/// The disk space held for old views, in quotas, above which clients lose them. One whole state
/// with the engine's overhead fits, unless keys and values are very small.
const STATE_FILE_QUOTAS_MAX: u64 = 2;
/// Old views may pin this many times `--memtable-bytes` in memory.
const OLD_MEMTABLES_MAX: u64 = 32;

/// How long automatic compaction waits for a trough of the load, at most.
const COMPACTION_WAIT: Duration = Duration::from_hours(2);

/// A member is idle after this time without work. Most timers that work starts are over by then.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// The side that runs the periodic tasks.
#[derive(Debug)]
pub struct LeaderTasks {
    shared: Arc<Shared>,
    compactor: AutoCompactor,
    /// The cluster's settings at the last tick.
    settings: StorageSettings,
    compaction_wait: TroughWait,
    leader_monitor: LeaderMonitor,
    disk_monitor: DiskMonitor,
    members_monitor: MembersMonitor,
    space_monitor: SpaceMonitor,
    corruption_monitor: CorruptionMonitor,
    /// The disk was low at the last tick.
    was_disk_low: bool,
    /// When the tasks last ran.
    ran_at: Mono,
    /// The number of ticks as leader.
    ticks: usize,
    damage_watch: DamageWatch,
    /// The last step on leases has left some that are due.
    has_lease_backlog: bool,
}

impl LeaderTasks {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let compactor = AutoCompactor::new(shared.auto_compaction(), shared.host.clock.now());
        let leader_monitor = LeaderMonitor::default();
        let disk_monitor = DiskMonitor::default();
        let members_monitor = MembersMonitor::default();
        Self {
            damage_watch: DamageWatch::new(&shared),
            space_monitor: SpaceMonitor::start(&shared),
            corruption_monitor: CorruptionMonitor::default(),
            shared,
            compactor,
            settings: StorageSettings::UNSET,
            compaction_wait: TroughWait::new(COMPACTION_WAIT),
            leader_monitor,
            disk_monitor,
            members_monitor,
            was_disk_low: false,
            ran_at: Mono(0),
            ticks: 0,
            has_lease_backlog: false,
        }
    }

    /// Runs the tasks that are due. Call it every [`TICK`](crate::TICK), or every [`IDLE_PAUSE`]
    /// while the member [is idle](Self::is_idle).
    pub fn tick(&mut self) {
        let host = Arc::clone(&self.shared.host);
        let now = host.clock.now();
        if self.is_idle() && now.since(self.ran_at) < nanoseconds(IDLE_PAUSE) {
            return;
        }
        self.ran_at = now;
        self.run();
        if self.has_timers(now) {
            host.idleness.note_work();
        }
        host.idleness.observe(now, IDLE_AFTER);
    }

    /// The pause after which [`Self::step_leases`] has work, if that is before the next tick.
    /// Without those calls, each tick does the steps of its interval at once.
    pub fn next_lease_step(&self) -> Option<Duration> {
        self.has_lease_backlog.then_some(Duration::from_nanos(LEASE_STEP_NS))
    }

    /// Revokes and checkpoints a few of the leases that are due, if this member leads.
    pub fn step_leases(&mut self) {
        // No client can renew a lease while a restore keeps them out.
        let is_open = !self.shared.state.reader.load().unfinished_restore().awaits_members;
        let leads = self.shared.replica.status.leads().filter(|_| is_open);
        self.has_lease_backlog =
            leads.is_some_and(|term| leases::expire_and_checkpoint(&self.shared, term));
    }

    /// Whether the member has had no work for a while, and expects none.
    pub fn is_idle(&self) -> bool {
        self.shared.host.idleness.is_idle()
    }

    /// Whether something is under way that only the ticks advance.
    fn has_timers(&self, now: Mono) -> bool {
        let Shared { config, host, lessor, readiness, replica, state, .. } = &*self.shared;
        let horizon = now.after(nanoseconds(IDLE_PAUSE * 2));
        let has_leaders_timers = || {
            let deadline_ns = lessor.lock().next_deadline_ns();
            deadline_ns.is_some_and(|due| due <= horizon.0)
                || !members::awaiting_vote(&self.shared).is_empty()
        };
        // The writes of a store of regions end no idleness, and fill the same disk.
        config.features().has(Feature::Regions)
            || replica.status.leader().is_none()
            || !readiness.serves()
            || state.reader.load().unfinished_restore().awaits_members
            || host.log_busy_for().is_some()
            || state.reader.load().is_out_of_space()
            || self.damage_watch.is_repairing()
            || self.corruption_monitor.is_comparing()
            || (replica.status.leads().is_some() && has_leaders_timers())
    }

    fn run(&mut self) {
        self.disk_monitor.tick(&self.shared, self.shared.host.log_busy_for());
        if !self.shared.replica.is_paused() {
            self.leader_monitor.tick(&self.shared);
        }
        self.shared.host.tick();
        self.shared.old_copy.tick(&*self.shared);
        room::tick(&self.shared);
        crate::redirect::tick(&self.shared);
        crate::peer_calls::consultation::tick(&self.shared);
        self.damage_watch.tick(&self.shared);
        // Such a state knows neither users nor settings, so nothing may be decided by it.
        if self.shared.state.reader.load().is_incomplete() {
            self.has_lease_backlog = false;
            return self.members_monitor.tick(&self.shared);
        }
        readiness::tick(&self.shared);
        new_cluster::raise(&self.shared, Box::new(|_| ()));
        self.shared.auth_index.observe(&self.shared.state.reader.load());
        self.bound_state_file();
        self.bound_old_memtables();
        self.shorten_log_on_low_disk();
        file_compaction::tick(&self.shared);
        space_alarm::tick(&self.shared);
        self.space_monitor.tick(&self.shared);
        self.corruption_monitor.tick(&self.shared);
        directories::tick(&self.shared);
        self.members_monitor.tick(&self.shared);
        health_check::tick(&self.shared);
        standby_seen::tick(&self.shared);
        let leads = self.shared.replica.status.leads();
        self.step_leases();
        if let Some(term) = leads {
            self.ticks = self.ticks.wrapping_add(1);
            changes::set_lease(&self.shared);
            changes::promote_ready(&self.shared, self.ticks);
            members::forget_removed(&self.shared);
            unfinished_restore::finish(&self.shared, term);
        }
        let reader = self.shared.state.reader.load();
        let now = self.shared.host.clock.now();
        self.follow_settings(reader.storage_settings(), now);
        // Until then, an earlier leader's change of the retention may not be applied here.
        let leads = leads.filter(|term| reader.applied().term >= term.0);
        let due = self.compactor.due(now, reader.revision(), reader.compact_revision());
        // A standby compacts where its source does.
        let due = due.filter(|_| reader.standby_refusal().is_none());
        // The compactor repeats a target that was not reached.
        if let (Some(term), Some(revision), false) = (leads, due, self.holds_compaction()) {
            tracing::info!(revision, "auto compaction");
            let mut asked = self.shared.compaction_asked.lock();
            *asked = (revision, if reader.compact_revision() < asked.0 { asked.1 + 1 } else { 0 });
            drop(asked);
            let request = CompactionRequest { revision, physical: false };
            self.shared.propose(&Command::Compaction(request), Scope::LeaderOf(term), None);
        }
    }

    /// Obeys a change of the cluster's settings, and logs each value that it changes.
    fn follow_settings(&mut self, settings: StorageSettings, now: Mono) {
        let before = std::mem::replace(&mut self.settings, settings);
        if before == settings {
            return;
        }
        let config = &self.shared.config;
        self.compactor.configure(config.compaction_in_force(settings), now);
        let rows =
            config.storage_settings(settings).into_iter().zip(config.storage_settings(before));
        for (row, _) in rows.filter(|(row, before)| row != before) {
            let ClusterSetting { name, value, flag, origin } = row;
            if origin == SettingOrigin::Cluster {
                tracing::info!(name, value, flag, "the cluster's setting overrides the flag");
            } else if origin == SettingOrigin::Fallback {
                tracing::warn!(name, value, "the cluster's setting can't be read: set it again");
            } else {
                tracing::info!(name, value, "the cluster's setting was reset to the flag");
            }
        }
    }

    /// Has the log shortened even if nothing is written any more.
    fn shorten_log_on_low_disk(&mut self) {
        let is_low = self.shared.config.disk.keys.level() != DiskLevel::Ok
            && !self.shared.replica.holds_checkpoints();
        if !std::mem::replace(&mut self.was_disk_low, is_low) && is_low {
            self.shared.tell_machine(MachineInput::DiskLow);
        }
    }

    /// Whether compaction waits for a trough of the load. It does not once half of the quota is
    /// used.
    fn holds_compaction(&mut self) -> bool {
        let Shared { state, host, trough_in_seconds, .. } = &*self.shared;
        let trough_in = Duration::from_secs(trough_in_seconds.load(Relaxed));
        self.compaction_wait.holds(host.clock.now(), trough_in)
            && state.sizes.live.load(Relaxed) < self.shared.quota_bytes() / 2
    }

    /// Whether this member was removed from its cluster. It should then stop soon, so that its
    /// clients move to other members.
    pub fn removed(&self) -> Option<Removed> {
        let member = self.shared.host.identity.me.0;
        self.members_monitor.is_removed.then_some(Removed { member })
    }

    /// If the space held for old views has outgrown its bound, revokes those opened before.
    /// The space deleted since is freed by the next checkpoint.
    fn bound_state_file(&self) {
        let Shared { state, views, metrics, .. } = &*self.shared;
        let file_bytes = state.sizes.held_for_views();
        let bound_bytes = self.shared.quota_bytes().saturating_mul(STATE_FILE_QUOTAS_MAX);
        if file_bytes <= bound_bytes || self.shared.makes(Bug::ViewsKept) {
            return;
        }
        let streams = views.take_back(file_bytes);
        if streams > 0 {
            metrics.views_taken_back.add(streams as u64);
            tracing::warn!(
                file_bytes,
                bound_bytes,
                streams,
                "canceled client streams that pinned old states"
            );
        }
    }

    /// Old views pin their memtables. If those take too much memory, revokes the older half of the
    /// clients' views.
    fn bound_old_memtables(&self) {
        let Shared { config, state, views, metrics, .. } = &*self.shared;
        // Reset, so that no further view is revoked before the next measurement.
        let pinned_bytes = state.sizes.pinned.swap(0, Relaxed);
        let bound_bytes = (config.memtable_bytes as u64).saturating_mul(OLD_MEMTABLES_MAX);
        if pinned_bytes <= bound_bytes {
            return;
        }
        let streams = views.take_back_older_half(STREAMS_SPARED);
        if streams > 0 {
            metrics.views_taken_back.add(streams as u64);
            tracing::warn!(
                pinned_bytes,
                bound_bytes,
                streams,
                "canceled client streams that pinned old states"
            );
        }
    }
}
