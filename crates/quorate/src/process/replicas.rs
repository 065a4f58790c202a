//! Creates, opens and closes this member's replicas, as the records ask.
//!
//! [`Process::reconcile`] only begins steps. Jobs do what may block, and the loops' callbacks end
//! it, so a simulator can drive all of it. A replica's [`ReplicaPhase`] allows one step at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use anyhow::{Context, ensure};
use quorate_host::{Waiter, nanoseconds};
use quorate_node::Scope;
use quorate_raft::{GroupId, Mono};

use super::{Group, Process, Surroundings, appliers::Applier};
use crate::{
    FatalError, StateMachine,
    command::Command,
    fatal::catch,
    replicated::{Change, Records},
    snapshot::Unsaved,
    startup,
    threads::as_own,
};

/// The pause before a replica that could not be created or opened is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The phase of a replica's life cycle. It votes and keeps its log in all states but the last two.
#[derive(Clone, Debug)]
pub(crate) enum ReplicaPhase {
    /// It has no state machine.
    Closed,
    Opening,
    Open,
    /// Its apply loop writes a last snapshot. Pending commands then get this error.
    Closing(quorate_host::Error),
    /// Only a failure to open it is tried again by itself.
    Failed {
        error: FatalError,
        retry_at: Option<Mono>,
    },
    /// The log is forgetting it, or a job is setting its files aside.
    Deleting,
    /// The log has forgotten it.
    Forgotten,
}

/// The work on replicas that are not in the process.
#[derive(Debug, Default)]
pub(super) struct Absent {
    /// `None` while a job creates it; else its failure, and when it is tried again.
    creating: BTreeMap<u64, Option<(FatalError, Mono)>>,
    /// When a leader without records may next propose the first ones.
    seed_at: Mono,
}

/// Restores `machine`, and returns its apply loop.
pub(crate) fn attach<G: StateMachine>(
    process: &Process,
    group: &Arc<Group>,
    machine: G,
) -> anyhow::Result<Box<dyn Applier>> {
    Ok(Box::new(startup::attach(process, group, machine)?))
}

impl Process {
    /// Whether this member must run its replica of `group`: it is placed here, or the group may
    /// need it to end a move.
    pub(crate) fn needs_replica(&self, records: &Records, group: u64) -> bool {
        let me = self.host.identity.me;
        let id = self.config.me;
        let Some(first_voters) = records.groups.get(&group) else { return false };
        if records.is_lost(group) || records.retires(group, me) {
            return false;
        }
        let is_initial_member = first_voters.contains(&me)
            && records.incarnation(group, me) == records.lineage(group).timeline;
        let is_here = || self.groups.read().contains_key(&GroupId(group));
        if self.was_removed(records) {
            // Without an epoch, a placement no longer tells whether the group waits for it.
            let is_in =
                |it: Arc<Group>| records.is_leaving(group, id) || it.is_open() || it.is_member();
            return self.group(GroupId(group)).map_or(is_initial_member, is_in);
        }
        records.places(group, id)
            || (!records.has_left(group, id) && (is_initial_member || is_here()))
    }

    /// Begins the steps that are due at `now`.
    pub(super) fn reconcile(
        self: &Arc<Self>,
        now: Mono,
        records: Option<&Arc<Records>>,
        further: &[Arc<Group>],
    ) {
        self.appliers.wake_due(now);
        self.expire_set_aside(now);
        let has_factory = self.config.groups.factory.is_some();
        let Some(records) = records else {
            if has_factory && !(further.is_empty() && self.first.records.load().groups.is_empty()) {
                self.begin_records(now);
            }
            return;
        };
        let out = further.iter().filter(|group| self.is_out(records, group));
        let muted: BTreeSet<_> = out.map(|group| group.replica.group).collect();
        if **self.muted.load() != muted {
            self.muted.store(Arc::new(muted));
        }
        for group in further {
            let id = group.replica.group.0;
            if let Some(end) = self.end_of(records, group) {
                self.retire(records, group, end);
            } else if has_factory
                && records.groups.contains_key(&id)
                && !self.is_reserved(records, id)
                && !group.is_copying()
            {
                self.open_or_close(now, group, self.needs_replica(records, id));
            }
        }
        self.create_missing(now, records);
    }

    /// Whether a recovery may use the place of the group's state machine.
    fn is_reserved(&self, records: &Records, group: u64) -> bool {
        records.holds.contains_key(&group) || self.is_trying(GroupId(group))
    }

    /// A forced or restored cluster has groups, and no records of them until its first change.
    fn begin_records(self: &Arc<Self>, now: Mono) {
        let mut absent = self.absent.lock();
        if self.first.replica.status.leads().is_none() || now < absent.seed_at {
            return;
        }
        absent.seed_at = now.after(nanoseconds(self.config.election_timeout));
        drop(absent);
        let this = Arc::clone(self);
        let replayed = move |read: Result<(), _>| {
            let seed = this.seed();
            if let Some(group) = seed.groups.keys().next().filter(|_| read.is_ok()) {
                let nothing = Change::AddGroup(*group, BTreeSet::new());
                this.first.propose(&Command::Change(seed.into(), nothing), Scope::Anywhere, None);
            }
        };
        self.first.replica.read(Waiter::Call(Box::new(replayed)));
    }

    /// Whether this member has left `group`, and so ignores its messages. A leader feeds a removed
    /// member for as long as that answers.
    fn is_out(&self, records: &Records, group: &Group) -> bool {
        let me = self.host.identity.me;
        let id = group.replica.group;
        if records.places(id.0, self.config.me) || self.was_removed(records) {
            return false;
        }
        let reports_it = |(_, view): &(_, super::reports::GroupView)| {
            view.leads && !view.membership.contains(me)
        };
        records.has_left(id.0, self.config.me)
            || (!group.is_member() && self.views(id).iter().any(reports_it))
    }

    fn was_removed(&self, records: &Records) -> bool {
        records.members.iter().any(|it| it.node == self.host.identity.me && !it.is_live())
    }

    /// Runs `work` in a job, unless the member is ending. The member's end waits for it.
    pub(super) fn in_job(
        self: &Arc<Self>,
        name: &'static str,
        work: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) {
        let this = Arc::clone(self);
        let job = move || {
            as_own(move || {
                if let Ok(_running) = this.hold() {
                    work(&this);
                }
                this.news.note();
            });
        };
        if let Err(error) = self.host.jobs.run(name, Box::new(job)) {
            self.host.end(anyhow::Error::new(error).context("start a thread"));
        }
    }

    pub(super) fn retry_at(&self) -> Mono {
        self.host.clock.now().after(nanoseconds(RETRY_AFTER))
    }

    fn create_missing(self: &Arc<Self>, now: Mono, records: &Arc<Records>) {
        // Under this lock a finished job's replica is either listed as in work, or in the process.
        let mut absent = self.absent.lock();
        let has_factory = self.config.groups.factory.is_some();
        let needs = |id: &u64| {
            (has_factory || records.origin_on(*id, self.host.identity.me).is_some())
                && self.group(GroupId(*id)).is_none()
                && !self.is_reserved(records, *id)
                && self.needs_replica(records, *id)
                && self.needs_incarnation(records, *id)
        };
        let stays = |id: &u64, (_, retry_at): &(_, Mono)| now < *retry_at && needs(id);
        absent.creating.retain(|id, failed| failed.as_ref().is_none_or(|it| stays(id, it)));
        let is_due = |id: &u64| !absent.creating.contains_key(id) && needs(id);
        let due: Vec<_> = records.groups.keys().copied().filter(is_due).collect();
        absent.creating.extend(due.iter().map(|id| (*id, None)));
        drop(absent);
        for id in due {
            let records = Arc::clone(records);
            self.in_job("create-group", move |this| {
                // Without a factory, a program's call may create it too.
                let alone = (!has_factory).then(|| this.opening.lock());
                let created = this.group(GroupId(id)).map_or_else(|| this.create(&records, id), Ok);
                drop(alone);
                let failure = created.err().map(FatalError::new);
                let mut absent = this.absent.lock();
                absent.creating.remove(&id);
                if let Some(error) = failure {
                    tracing::warn!(%error, group = id, "the replica cannot be created yet");
                    absent.creating.insert(id, Some((error, this.retry_at())));
                }
            });
        }
    }

    /// Gives a base to a `change` that begins the group `id` anew, if the cluster has skipped
    /// indexes. The old cluster may have had a group of that id, and none of its indexes reached
    /// those of the first group. A member of release 0.6.0 or earlier could not apply the change.
    pub(crate) fn with_base(&self, id: u64, change: Change) -> Change {
        let base = self.first.replica.status.applied();
        let records = self.records_or_seed();
        let is_new = self.group(GroupId(id)).is_none()
            && (records.is_lost(id) || !records.groups.contains_key(&id));
        self.note_releases();
        let has_skipped = base >= startup::PLAUSIBLE_MICROS.start;
        if is_new && has_skipped && !self.has_earlier_release.load(SeqCst) {
            Change::After(base, change.into())
        } else {
            change
        }
    }

    /// Whether a job is creating the replica of `group`.
    pub(crate) fn is_creating(&self, group: u64) -> bool {
        self.absent.lock().creating.get(&group).is_some_and(Option::is_none)
    }

    /// Why the replica of `group` could not be created, or its predecessor cannot end.
    pub(crate) fn creation_failure(&self, group: u64) -> Option<FatalError> {
        if let Some(old) = self.group(GroupId(group)) {
            return old.failure_to_end();
        }
        self.absent.lock().creating.get(&group)?.as_ref().map(|(error, _)| error.clone())
    }

    /// Adds a closed replica, from the group's snapshot if there is one. Every member begins a
    /// group with the same first members, and its leader adds later ones. It blocks on the disk.
    pub(crate) fn create(&self, records: &Records, id: u64) -> anyhow::Result<Arc<Group>> {
        self.prepare_incarnation(records, id)?;
        self.place_staged(records, GroupId(id))?;
        let incarnation = records.incarnation(id, self.host.identity.me);
        let first = records.first_membership(id);
        let base = records.base(id);
        let id = GroupId(id);
        let host = &self.host;
        let number = self.draw()?;
        let fence = &self.router.fence;
        let Group { reader, reserve, shutdown, .. } = &*self.first;
        let shared = Surroundings { host, news: &self.news, reader, fence, reserve, shutdown };
        let (group, _) =
            Group::new(shared, id, incarnation, first, host.make_bare_state(id)?, number)?;
        if group.store.newest_file().is_none() && !host.identity.me.is_witness() {
            group.store.note_unsaved(Unsaved::Awaited)?;
        }
        group.store.set_base(base)?;
        group.replica.set_applied(group.store.applied().index.0);
        let behind = Arc::clone(host);
        let added = move |outcome: Result<(), _>| {
            if let Err(error) = outcome {
                behind.end(anyhow::Error::new(error).context(format!("add group {id}")));
            }
        };
        let replica = Arc::clone(&group.replica);
        let waiter = Waiter::Call(Box::new(added));
        host.add_group_at(replica, group.store.applied(), self.config.group(id), waiter);
        let _alone = self.deleting.lock();
        self.groups.write().insert(id, Arc::clone(&group));
        Ok(group)
    }

    fn open_or_close(self: &Arc<Self>, now: Mono, group: &Arc<Group>, is_needed: bool) {
        if !is_needed {
            group.close(quorate_host::Error::MachineClosed);
            group.forget_failure();
        } else if group.begin_opening(|retry_at| retry_at.is_some_and(|at| at <= now)) {
            let group = Arc::clone(group);
            self.in_job("open-group", move |this| {
                let make = || this.make_machine(group.replica.group)?.attach(this, &group);
                // The group's status has the error.
                let _ = this.open(&group, make);
            });
        }
    }

    /// Ends the opening of `group` with the loop that `make` returns. The replica is open once the
    /// Raft loop has rewound it. It blocks on the state machine.
    pub(crate) fn open(
        &self,
        group: &Arc<Group>,
        make: impl FnOnce() -> anyhow::Result<Box<dyn Applier>>,
    ) -> Result<(), FatalError> {
        let id = group.replica.group;
        let made = catch(make).with_context(|| format!("open group {id}"));
        let applier = made.map_err(FatalError::new).inspect_err(|error| {
            tracing::error!(%error, group = id.0, "the replica cannot be opened");
            group.set_phase(ReplicaPhase::Failed {
                error: error.clone(),
                retry_at: Some(self.retry_at()),
            });
        })?;
        let appliers = Arc::downgrade(&self.appliers);
        let opened = Arc::clone(group);
        let woken = appliers.clone();
        group.replica.on_apply_input(move || woken.upgrade().iter().for_each(|it| it.wake(id)));
        let applied = applier.applied();
        let rewound = move |outcome: Result<(), _>| {
            if let Some(appliers) = appliers.upgrade().filter(|_| outcome.is_ok()) {
                opened.set_phase(ReplicaPhase::Open);
                appliers.insert(id, applier);
            }
        };
        group.replica.rewind(applied, Waiter::Call(Box::new(rewound)));
        Ok(())
    }

    /// Keeps the member's end from releasing the directory until the guard is dropped.
    pub(crate) fn hold(&self) -> anyhow::Result<parking_lot::RwLockReadGuard<'_, ()>> {
        let guard = self.working.read_recursive();
        ensure!(!self.ended.is_over(), "the member has ended");
        Ok(guard)
    }
}

impl Group {
    /// Whether its applied membership has this replica.
    pub(crate) fn is_member(&self) -> bool {
        self.replica.members().contains(self.replica.id())
    }

    pub(crate) fn phase(&self) -> ReplicaPhase {
        self.phase.lock().clone()
    }

    pub(crate) fn set_phase(&self, to: ReplicaPhase) {
        self.change_phase(to, |_| true);
    }

    /// Goes on to `to` if the present state `allows` that. Returns whether it did.
    pub(super) fn change_phase(
        &self,
        to: ReplicaPhase,
        allows: impl FnOnce(&ReplicaPhase) -> bool,
    ) -> bool {
        let mut phase = self.phase.lock();
        if !allows(&phase) {
            return false;
        }
        self.is_open.store(matches!(to, ReplicaPhase::Open), SeqCst);
        *phase = to;
        drop(phase);
        self.news.note();
        true
    }

    /// Claims a replica that is closed, or has failed and whose time to retry `is_due`.
    pub(crate) fn begin_opening(&self, is_due: impl FnOnce(Option<Mono>) -> bool) -> bool {
        self.change_phase(ReplicaPhase::Opening, |phase| {
            if let ReplicaPhase::Failed { retry_at, .. } = phase {
                return is_due(*retry_at);
            }
            matches!(phase, ReplicaPhase::Closed)
        })
    }

    pub(crate) fn forget_failure(&self) {
        self.change_phase(ReplicaPhase::Closed, |phase| {
            matches!(phase, ReplicaPhase::Failed { .. })
        });
    }

    pub(crate) fn close(&self, pending: quorate_host::Error) {
        if self.change_phase(ReplicaPhase::Closing(pending), |phase| {
            matches!(phase, ReplicaPhase::Open)
        }) {
            self.replica.stop_apply();
        }
    }

    pub(crate) fn is_closing(&self) -> bool {
        matches!(*self.phase.lock(), ReplicaPhase::Closing(_))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use quorate_node::PeerInfo;
    use quorate_raft::NodeId;

    use super::*;
    use crate::{Config, command::NAMES_VERSION, test_cluster::TestCluster};

    #[test]
    fn only_a_new_group_gets_a_base_and_only_if_all_members_can_apply_that() {
        let mut cluster = TestCluster::new(1);
        let has_base = |cluster: &TestCluster, group| {
            let change = Change::CreateGroup(group, [1].into());
            cluster.member(1).process().with_base(group, change.clone()) != change
        };
        assert!(!has_base(&cluster, 7));
        cluster.start_with(1, Config::forcing);
        cluster.create(7);
        assert!(!has_base(&cluster, 7) && has_base(&cluster, 8));
        let member = cluster.member(1);
        cluster.run(member.add_learner(2, "member:2")).unwrap();
        let host = &member.process().host;
        let node = member.process().node_of(2).unwrap();
        host.admits(node, PeerInfo { command_version: NAMES_VERSION - 1, ..host.peer_info() });
        cluster.pass(Duration::from_secs(1));
        assert!(!has_base(&cluster, 8));
    }

    #[test]
    fn group_is_counted_even_if_a_founder_is_met_only_during_its_creation() {
        let mut cluster = TestCluster::with(2, |id, _| {
            let members = (1..=3).map(|id| (id, format!("member:{id}")));
            Config::founder("data", id, members)
                .byte_groups(|_| Ok(crate::test_cluster::Blob::default()))
        });
        let member = cluster.member(1);
        let host = &member.process().host;
        let mut call = pin!(member.create_group(7, &[1, 2]));
        let began = host.clock.now();
        cluster
            .run(std::future::poll_fn(|context| {
                if host.clock.elapsed(began) >= Duration::from_secs(1) {
                    host.admits(NodeId(3), host.peer_info());
                }
                call.as_mut().poll(context)
            }))
            .unwrap();
        let placement = &member.process().records().unwrap().placements[&7];
        assert_eq!((placement.epoch, placement.is_settled), (1, true));
    }
}
