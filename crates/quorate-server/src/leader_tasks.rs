//! What is done by the clock: a leader ends leases, notes how much of their time is left, drops old revisions; everybody sends
//! again what got lost of a snapshot, and a member that has just started looks whether it may serve clients.
//!
//! Everything it decides becomes real only through the log. Proposals are bound to the leadership in which they were made, so
//! that what a deposed leader believed of a lease never reaches the log.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use quorate_host::{Error, Inspection, Waiter, nanoseconds};
use quorate_kv::{Command, MemberDirectories, MemberDirectory};
use quorate_node::Scope;
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_raft::Mono;

use crate::config::Bug;
use crate::diagnostics::{DiskMonitor, LeaderMonitor};
use crate::maintenance::{Compactor, CorruptionMonitor, SpaceMonitor, space_alarm};
use crate::members::{MembersMonitor, Removed, changes, health_check};
use crate::shared::Shared;
use crate::{leases, members, readiness};

/// How many quotas the file of the state may take before clients lose the old states that keep space in it. What is live, and
/// what the engine puts around it, has room in it when no key or value is very small.
const STATE_FILE_QUOTAS_MAX: u64 = 2;
/// Old states may keep so many times `--memtable-bytes` in memory.
const OLD_MEMTABLES_MAX: u64 = 32;
/// So many streams keep their state all the same: a backup should not end because of one huge deletion that somebody else holds.
const STREAMS_SPARED: usize = 8;
/// How long a member with known damage leads, once it has to again, before it hands over for the second time; then longer and longer.
const HAND_OVER_PAUSE: Duration = Duration::from_secs(5);
/// The longest of these times.
const HAND_OVER_PAUSE_MAX: Duration = Duration::from_hours(1);

/// The side that looks at the clock.
#[derive(Debug)]
pub struct LeaderTasks {
    shared: Arc<Shared>,
    compactor: Compactor,
    leader_monitor: LeaderMonitor,
    disk_monitor: DiskMonitor,
    members_monitor: MembersMonitor,
    space_monitor: SpaceMonitor,
    corruption_monitor: CorruptionMonitor,
    /// How often it looked as a leader.
    ticks: usize,
    /// With known damage: when it hands leadership over again, and how long it waits then.
    hands_over_at: Mono,
    hand_over_pause: Duration,
}

impl LeaderTasks {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let compactor = Compactor::new(shared.config.auto_compaction, shared.host.clock.now());
        let (leader_monitor, disk_monitor) = (LeaderMonitor::default(), DiskMonitor::default());
        let members_monitor = MembersMonitor::default();
        Self {
            space_monitor: SpaceMonitor::start(&shared),
            corruption_monitor: CorruptionMonitor::default(),
            shared,
            compactor,
            leader_monitor,
            disk_monitor,
            members_monitor,
            ticks: 0,
            hands_over_at: Mono(0),
            hand_over_pause: HAND_OVER_PAUSE,
        }
    }

    /// Looks once. Call it every [`TICK`](crate::TICK).
    pub fn tick(&mut self) {
        self.disk_monitor.tick(&self.shared, self.shared.host.log_busy_for());
        self.leader_monitor.tick(&self.shared);
        self.shared.host.tick();
        readiness::tick(&self.shared);
        self.shared.auth_index.observe(&self.shared.state.reader.load());
        self.bound_state_file();
        self.bound_old_memtables();
        space_alarm::tick(&self.shared);
        self.space_monitor.tick(&self.shared);
        self.corruption_monitor.tick(&self.shared);
        self.end_if_damaged();
        self.tell_directories();
        self.members_monitor.tick(&self.shared);
        health_check::tick(&self.shared);
        let leads = self.shared.replica.status.leads();
        if let Some(term) = leads {
            self.hand_over_if_damaged();
            leases::expire_and_checkpoint(&self.shared, term);
            self.ticks = self.ticks.wrapping_add(1);
            changes::set_lease(&self.shared);
            changes::promote_ready(&self.shared, self.ticks);
            members::forget_removed(&self.shared);
        }
        let reader = self.shared.state.reader.load();
        let revisions = (reader.revision(), reader.compact_revision());
        let due = self.compactor.due(self.shared.host.clock.now(), revisions);
        if let (Some(term), Some(revision)) = (leads, due) {
            tracing::info!(revision, "auto compaction");
            let request = CompactionRequest { revision, physical: false };
            self.shared.propose(&Command::Compaction(request), Scope::LeaderOf(term), None);
        }
    }

    /// Whether this member was removed from its cluster. It is to stop: the sooner, the sooner its clients go to others.
    pub fn removed(&self) -> Option<Removed> {
        let member = self.shared.host.identity.me.0;
        self.members_monitor.is_removed.then_some(Removed { member })
    }

    /// A file of the state that has grown past its bound takes back the states that clients held before it did: what was
    /// deleted since is free again with the next checkpoint.
    fn bound_state_file(&self) {
        let Shared { config, state, views, metrics, .. } = &*self.shared;
        let file_bytes = state.sizes.total.load(Relaxed);
        let bound_bytes = config.quota_bytes().saturating_mul(STATE_FILE_QUOTAS_MAX);
        if file_bytes <= bound_bytes || self.shared.makes(Bug::ViewsKept) {
            return;
        }
        let streams = views.take_back(file_bytes);
        if streams > 0 {
            metrics.views_taken_back.add(streams as u64);
            tracing::warn!(file_bytes, bound_bytes, streams, "old states of clients taken back");
        }
    }

    /// Old states keep the memtables of their time. When that is too much, the older half of the clients' are taken back.
    fn bound_old_memtables(&self) {
        let Shared { config, state, views, metrics, .. } = &*self.shared;
        // Taken, so that nobody more loses a state before it was measured anew.
        let pinned_bytes = state.sizes.pinned.swap(0, Relaxed);
        let bound_bytes = (config.memtable_bytes as u64).saturating_mul(OLD_MEMTABLES_MAX);
        if pinned_bytes <= bound_bytes {
            return;
        }
        let streams = views.take_back_older_half(STREAMS_SPARED);
        if streams > 0 {
            metrics.views_taken_back.add(streams as u64);
            tracing::warn!(pinned_bytes, bound_bytes, streams, "old states of clients taken back");
        }
    }

    /// A read that met damage only has an error for its client. The next start can do something about it, and so can a snapshot that
    /// is on its way.
    fn end_if_damaged(&self) {
        if self.shared.replica.receives_snapshot() {
            return;
        }
        if let Some(damage) = self.shared.state.reader.load().damage() {
            self.shared.host.end(anyhow::Error::new(damage).context("read the state"));
        }
    }

    /// Has another member lead, if a file of this one is known to be damaged: at once, and then more and more seldom, since the others' may be
    /// as well.
    fn hand_over_if_damaged(&mut self) {
        let now = self.shared.host.clock.now();
        if self.shared.config.known_damage.is_none() || now < self.hands_over_at {
            return;
        }
        self.hands_over_at = now.after(nanoseconds(self.hand_over_pause));
        self.hand_over_pause = (self.hand_over_pause * 4).min(HAND_OVER_PAUSE_MAX);
        let server = Arc::clone(&self.shared);
        let seen = move |seen: Result<Inspection, Error>| {
            if let Some(to) = seen.ok().as_ref().and_then(changes::successor) {
                server.replica.transfer_leader(to);
            }
        };
        self.shared.replica.inspect(Waiter::Call(Box::new(seen)));
    }

    /// What this member knows of directories, the group must know: who was away learns it from the log before it can meet
    /// anybody who comes from another one.
    fn tell_directories(&self) {
        let shared = &self.shared;
        if shared.replica.status.leader().is_none() || shared.makes(Bug::DirectoriesUntold) {
            return;
        }
        let Some(known) = shared.host.directories_to_propose() else { return };
        let members = known.into_iter().map(|(member, directory)| MemberDirectory {
            member: member.0,
            directory: directory.0,
        });
        let known = MemberDirectories { members: members.collect() };
        let host = Arc::clone(&shared.host);
        let then = Waiter::Call(Box::new(move |_| host.directories_proposed()));
        shared.propose(&Command::MemberDirectories(known), Scope::Anywhere, Some(then));
    }
}
