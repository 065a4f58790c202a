//! What is done by the clock: a leader ends leases, notes how much of their time is left, drops old revisions; everybody sends
//! again what got lost of a snapshot, and a member that has just started looks whether it may serve clients.
//!
//! Everything it decides becomes real only through the log. Proposals are bound to the leadership in which they were made, so
//! that what a deposed leader believed of a lease never reaches the log.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use quorate_host::{Error, Inspection, Waiter, nanoseconds};
use quorate_kv::{Command, MemberDirectories, MemberDirectory, lessor::REVOKE_BATCH_MAX};
use quorate_node::Scope;
use quorate_proto::etcdserverpb::{
    CompactionRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest,
};
use quorate_raft::{Mono, Term};

use crate::{
    AutoCompaction,
    bugs::Bug,
    corruption::CorruptionWatch,
    defragment::SpaceWatch,
    health_check, member_changes,
    members::{self, MembersWatch, Removed},
    readiness,
    shared::Shared,
    space_alarm,
    troubles::{DiskWatch, LeaderWatch},
};

/// How often it looks.
pub const TICK: Duration = Duration::from_millis(200);
/// How often revisions are counted when only a number of them is kept (etcd: `revInterval`).
const REVISION_INTERVAL: Duration = Duration::from_mins(5);
/// The longest pause between compactions by age (etcd: `periodic.getCompactInterval`).
const PERIOD_MAX: Duration = Duration::from_hours(1);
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
/// How many times in a period the revision is noted.
const SAMPLES_PER_PERIOD: u32 = 10;

/// The side that looks at the clock.
#[derive(Debug)]
pub struct LeaderTasks {
    shared: Arc<Shared>,
    compactor: Compactor,
    leader_watch: LeaderWatch,
    disk_watch: DiskWatch,
    members_watch: MembersWatch,
    space_watch: SpaceWatch,
    corruption_watch: CorruptionWatch,
    /// How often it looked as a leader.
    ticks: usize,
    /// With known damage: when it hands leadership over again, and how long it waits then.
    hands_over_at: Mono,
    hand_over_pause: Duration,
}

impl LeaderTasks {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let compactor = Compactor::new(shared.config.auto_compaction, shared.host.clock.now());
        let (leader_watch, disk_watch) = (LeaderWatch::default(), DiskWatch::default());
        let members_watch = MembersWatch::default();
        Self {
            space_watch: SpaceWatch::start(&shared),
            corruption_watch: CorruptionWatch::default(),
            shared,
            compactor,
            leader_watch,
            disk_watch,
            members_watch,
            ticks: 0,
            hands_over_at: Mono(0),
            hand_over_pause: HAND_OVER_PAUSE,
        }
    }

    /// Looks once. Call it every [`TICK`].
    pub fn tick(&mut self) {
        self.disk_watch.look(&self.shared, self.shared.host.log_busy_for());
        self.leader_watch.look(&self.shared);
        self.shared.host.tick();
        readiness::tick(&self.shared);
        self.shared.auth_index.observe(&self.shared.state.reader.load());
        self.bound_state_file();
        self.bound_old_memtables();
        space_alarm::tick(&self.shared);
        self.space_watch.look(&self.shared);
        self.corruption_watch.look(&self.shared);
        self.end_if_damaged();
        self.tell_directories();
        self.members_watch.look(&self.shared);
        health_check::tick(&self.shared);
        let leads = self.shared.replica.status.leads();
        if let Some(term) = leads {
            self.hand_over_if_damaged();
            self.keep_leases(term);
            self.ticks = self.ticks.wrapping_add(1);
            member_changes::set_lease(&self.shared);
            member_changes::promote_ready(&self.shared, self.ticks);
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
        self.members_watch.is_removed.then_some(Removed { member })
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
            if let Some(to) = seen.ok().as_ref().and_then(member_changes::successor) {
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

    /// Ends leases and notes what is left of others, for the leadership of `term`. The lessor may still be of another one:
    /// the apply side has not come so far then, and its clock means nothing.
    fn keep_leases(&self, term: Term) {
        let now = self.shared.host.clock.now().0;
        // Held until everything is on its way: a renewal must not come before a checkpoint of the time before it.
        let mut lessor = self.shared.lessor.lock();
        let is_current = lessor.primary_term() == Some(term.0);
        if !is_current && !self.shared.makes(Bug::LessorOfAnyTerm) {
            return;
        }
        let unbound = self.shared.makes(Bug::RevocationUnbound);
        let scope = if unbound { Scope::Anywhere } else { Scope::LeaderOf(term) };
        for id in lessor.expired(now, REVOKE_BATCH_MAX) {
            self.shared.metrics.leases_expired.increment();
            self.shared.propose(&Command::LeaseRevoke(LeaseRevokeRequest { id }), scope, None);
        }
        let due = lessor.checkpoints(now);
        if !due.is_empty() {
            let checkpoint = |(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl };
            let checkpoints = due.into_iter().map(checkpoint).collect();
            let request = LeaseCheckpointRequest { checkpoints };
            self.shared.propose(&Command::LeaseCheckpoint(request), scope, None);
        }
        drop(lessor);
    }
}

/// Decides when old revisions go (etcd `server/etcdserver/api/v3compactor`).
#[derive(Debug)]
struct Compactor {
    mode: AutoCompaction,
    /// Revisions that were newest at these moments, oldest first.
    samples: VecDeque<(Mono, i64)>,
    next_look: Mono,
    /// What was last to be compacted, and since when. A proposal may be refused, or lost with its leader.
    asked: i64,
    asked_at: Mono,
}

impl Compactor {
    fn new(mode: AutoCompaction, now: Mono) -> Self {
        Self { mode, samples: VecDeque::new(), next_look: now, asked: 0, asked_at: now }
    }

    /// The revision to compact now, if any, when the state is at `revision` and compacted up to another. Call it often; it looks
    /// only when it is time to.
    fn due(&mut self, now: Mono, (revision, compacted): (i64, i64)) -> Option<i64> {
        if now < self.next_look {
            return None;
        }
        let target = match self.mode {
            AutoCompaction::Off => None,
            AutoCompaction::Revision(kept) => {
                self.next_look = now.after(nanoseconds(REVISION_INTERVAL));
                Some(revision - kept)
            }
            AutoCompaction::Periodic(age) => self.aged(now, revision, age),
        };
        let target = target.unwrap_or(self.asked);
        if target > self.asked {
            (self.asked, self.asked_at) = (target, now);
        }
        (target > compacted.max(0)).then_some(target)
    }

    /// The newest revision that is older than `age`, once in a period.
    fn aged(&mut self, now: Mono, revision: i64, age: Duration) -> Option<i64> {
        let period = age.min(PERIOD_MAX);
        self.next_look = now.after(nanoseconds(period / SAMPLES_PER_PERIOD));
        self.samples.push_back((now, revision));
        let is_old = |sample: &&(Mono, i64)| now.since(sample.0) >= nanoseconds(age);
        let target = self.samples.iter().take_while(is_old).last().map(|sample| sample.1);
        while self.samples.get(1).is_some_and(|next| now.since(next.0) >= nanoseconds(age)) {
            self.samples.pop_front();
        }
        target.filter(|_| now.since(self.asked_at) >= nanoseconds(period))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn by_age_it_keeps_what_is_younger() {
        let mode = AutoCompaction::Periodic(Duration::from_secs(100));
        let mut compactor = Compactor::new(mode, Mono(0));
        let mut compacted = -1;
        let mut due = |second: u64| {
            let revision = 1_000 + second.cast_signed();
            let due = compactor.due(Mono(second * SECOND), (revision, compacted))?;
            // The second one is lost at first.
            if second != 200 {
                compacted = due;
            }
            Some((second, due))
        };
        let due: Vec<_> = (0..=300).filter_map(&mut due).collect();
        assert_eq!(due, [(100, 1_000), (200, 1_100), (210, 1_100), (300, 1_200)]);
    }

    #[test]
    fn by_number_it_keeps_that_many() {
        let mut compactor = Compactor::new(AutoCompaction::Revision(100), Mono(0));
        assert_eq!(compactor.due(Mono(0), (50, -1)), None);
        assert_eq!(compactor.due(Mono(300 * SECOND), (150, -1)), Some(50));
        assert_eq!(compactor.due(Mono(301 * SECOND), (160, 50)), None);
        assert_eq!(compactor.due(Mono(600 * SECOND), (150, 50)), None);
        assert_eq!(compactor.due(Mono(900 * SECOND), (151, 50)), Some(51));
        assert_eq!(compactor.due(Mono(1_200 * SECOND), (151, 50)), Some(51), "it was lost");
    }

    #[test]
    fn off_means_never() {
        let mut compactor = Compactor::new(AutoCompaction::Off, Mono(0));
        assert_eq!(compactor.due(Mono(900 * SECOND), (1_000_000, -1)), None);
    }
}
