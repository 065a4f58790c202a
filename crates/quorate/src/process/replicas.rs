//! Creates, opens, closes and deletes this member's replicas, as the records ask.
//!
//! [`Process::reconcile`] only begins steps. Jobs do what may block, and the loops' callbacks end
//! it, so a simulator can drive all of it. A replica's [`Life`] allows one step at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use anyhow::{Context, ensure};
use quorate_host::{Inspection, Waiter, nanoseconds};
use quorate_node::{ProposeError, Scope};
use quorate_raft::{GroupId, Mono};

use super::{Group, Process, appliers::Applier};
use crate::{
    FatalError, StateMachine,
    command::Command,
    fatal::catch,
    replicated::{Change, Records},
    snapshot::set_aside::{self, Rank},
    startup,
    threads::as_own,
};

/// The pause before a replica that could not be created or opened is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Where a replica stands. It votes and keeps its log in all states but the last two.
#[derive(Clone, Debug)]
pub(crate) enum Life {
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
    /// Since when each group has been set aside in this run.
    set_aside: BTreeMap<GroupId, Mono>,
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
        let (me, id) = (self.host.identity.me, self.config.me);
        let Some(first_voters) = records.groups.get(&group) else { return false };
        if records.is_lost(group) || records.retires(group, me) {
            return false;
        }
        let is_founder =
            first_voters.contains(&me) && records.birth(group, me) == records.lineage(group).run;
        let is_here = || self.groups.read().contains_key(&GroupId(group));
        if self.was_removed(records) {
            // Without an epoch, a placement no longer tells whether the group waits for it.
            let is_in =
                |it: Arc<Group>| records.is_leaving(group, id) || it.is_open() || it.is_member();
            return self.group(GroupId(group)).map_or(is_founder, is_in);
        }
        records.places(group, id) || (!records.has_left(group, id) && (is_founder || is_here()))
    }

    /// Begins the steps that are due at `now`.
    pub(super) fn reconcile(self: &Arc<Self>, now: Mono, further: &[Arc<Group>]) {
        self.appliers.wake_due(now);
        self.expire_set_aside(now);
        let has_factory = self.config.groups.factory.is_some();
        let Some(records) = self.records() else {
            if has_factory && !(further.is_empty() && self.first.records.load().groups.is_empty()) {
                self.begin_records(now);
            }
            return;
        };
        // First, so that a replica acknowledges nothing behind the end of its last backup.
        let out = further.iter().filter(|group| self.is_out(&records, group));
        let muted: BTreeSet<_> = out.map(|group| group.replica.group).collect();
        if **self.muted.load() != muted {
            self.muted.store(Arc::new(muted));
        }
        for group in further {
            let id = group.replica.group.0;
            let (me, is_current) = (self.host.identity.me, self.is_current(&records, group));
            if records.removed_groups.contains(&id) {
                if !self.prepares_last_backup(now, group) {
                    self.delete(group, Rank::Newest);
                }
            } else if is_current && records.retires(id, me) {
                self.delete(group, Rank::Newest);
            } else if self.is_superseded(&records, group) {
                group.has_successor.store(true, SeqCst);
                let has_served = !records.lineage(id).never_served(group.birth);
                if has_served
                    && group.birth < records.lineage(id).run
                    && self.prepares_last_backup(now, group)
                {
                    continue;
                }
                group.close(quorate_host::Error::MachineClosed);
                // Until a restore has ended, only its own member gives up the old replica.
                if !records.is_lost(id) || records.places(id, self.config.me) {
                    self.delete(group, if has_served { Rank::Newest } else { Rank::Lesser });
                }
            } else if has_factory && records.groups.contains_key(&id) {
                self.open_or_close(now, group, self.needs_replica(&records, id));
            }
        }
        if has_factory {
            self.create_missing(now, &records);
        }
    }

    /// A replica of a removed group or an earlier run may have commands that no other has. So it is
    /// opened once more to save them. Returns whether its closing must wait for that.
    fn prepares_last_backup(self: &Arc<Self>, now: Mono, group: &Arc<Group>) -> bool {
        if group.last_backup.get().is_some() || self.host.identity.me.is_witness() {
            return false;
        }
        let has_successor = group.has_successor.load(SeqCst);
        let is_unsaved =
            has_successor || group.log_end.load(SeqCst) > group.store.applied().index.0;
        let pending = if has_successor {
            quorate_host::Error::MachineClosed
        } else {
            ProposeError::GroupRemoved.into()
        };
        match group.life() {
            Life::Closed if is_unsaved && self.config.groups.factory.is_some() => {
                self.open_or_close(now, group, true);
            }
            Life::Opening | Life::Closing(_) => {}
            Life::Open => {
                let (log, closed) = (self.log.clone(), Arc::clone(group));
                group.replica.inspect(Waiter::Call(Box::new(
                    move |seen: Result<Inspection, _>| {
                        if let Ok(seen) = seen {
                            closed.last_backup.get_or_init(|| (log, seen.last.index));
                            closed.close(pending);
                        }
                    },
                )));
            }
            Life::Closed | Life::Failed { .. } | Life::Deleting | Life::Forgotten => return false,
        }
        true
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
                this.first.propose(&Command::Change(seed, nothing), Scope::Anywhere, None);
            }
        };
        self.first.replica.read(Waiter::Call(Box::new(replayed)));
    }

    /// Whether this member has left `group`, and so ignores its messages. A leader feeds a removed
    /// member for as long as that answers.
    fn is_out(&self, records: &Records, group: &Group) -> bool {
        let (me, id) = (self.host.identity.me, group.replica.group);
        if records.removed_groups.contains(&id.0) {
            return true;
        }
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
    fn in_job(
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

    fn retry_at(&self) -> Mono {
        self.host.clock.now().after(nanoseconds(RETRY_AFTER))
    }

    fn create_missing(self: &Arc<Self>, now: Mono, records: &Arc<Records>) {
        // Under this lock a finished job's replica is either listed as in work, or in the process.
        let mut absent = self.absent.lock();
        let needs = |id: &u64| {
            self.group(GroupId(*id)).is_none()
                && self.needs_replica(records, *id)
                && self.is_unborn(records, *id)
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
                let failure = this.create(&records, id).err().map(FatalError::new);
                let mut absent = this.absent.lock();
                absent.creating.remove(&id);
                if let Some(error) = failure {
                    tracing::warn!(%error, group = id, "the replica cannot be created yet");
                    absent.creating.insert(id, Some((error, this.retry_at())));
                }
            });
        }
    }

    /// Whether a job is creating the replica of `group`.
    pub(crate) fn is_creating(&self, group: u64) -> bool {
        self.absent.lock().creating.get(&group).is_some_and(Option::is_none)
    }

    /// Why the replica of `group` could not be created.
    pub(crate) fn creation_failure(&self, group: u64) -> Option<FatalError> {
        self.absent.lock().creating.get(&group)?.as_ref().map(|(error, _)| error.clone())
    }

    /// Adds a closed replica, from the group's snapshot if there is one. Every member begins a
    /// group with the same first members, and its leader adds later ones. It blocks on the disk.
    pub(crate) fn create(&self, records: &Records, id: u64) -> anyhow::Result<Arc<Group>> {
        self.prepare_birth(records, id)?;
        let (birth, first) =
            (records.birth(id, self.host.identity.me), records.first_membership(id));
        let (id, host, number) = (GroupId(id), &self.host, self.draw()?);
        let (group, _) =
            Group::new(host, id, birth, first, host.make_bare_state(id)?, &self.news, number)?;
        let behind = Arc::clone(host);
        let added = move |outcome: Result<(), _>| {
            if let Err(error) = outcome {
                behind.end(anyhow::Error::new(error).context(format!("add group {id}")));
            }
        };
        let (replica, waiter) = (Arc::clone(&group.replica), Waiter::Call(Box::new(added)));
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
                let factory = this.config.groups.factory.as_ref();
                let make = || factory.context("the member has no factory")?(this, &group);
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
            group.set_life(Life::Failed { error: error.clone(), retry_at: Some(self.retry_at()) });
        })?;
        let (appliers, opened) = (Arc::downgrade(&self.appliers), Arc::clone(group));
        let woken = appliers.clone();
        group.replica.on_apply_input(move || woken.upgrade().iter().for_each(|it| it.wake(id)));
        let applied = applier.applied();
        let rewound = move |outcome: Result<(), _>| {
            if let Some(appliers) = appliers.upgrade().filter(|_| outcome.is_ok()) {
                opened.set_life(Life::Open);
                appliers.insert(id, applier);
            }
        };
        group.replica.rewind(applied, Waiter::Call(Box::new(rewound)));
        Ok(())
    }

    /// Takes the next step in deleting a replica. It is closed first, for a last snapshot.
    fn delete(self: &Arc<Self>, group: &Arc<Group>, rank: Rank) {
        let (id, group) = (group.replica.group, Arc::clone(group));
        group.close(ProposeError::GroupRemoved.into());
        if group.change_life(Life::Deleting, |it| matches!(it, Life::Closed | Life::Failed { .. }))
        {
            let done = move |outcome: Result<(), _>| {
                group.set_life(outcome.map_or(Life::Closed, |()| Life::Forgotten));
            };
            self.host.remove_group(id, Waiter::Call(Box::new(done)));
        } else if group.change_life(Life::Deleting, |it| matches!(it, Life::Forgotten)) {
            self.in_job("delete-group", move |this| {
                group.replica.close();
                let moved = group.store.set_aside(&this.host, rank).map_err(anyhow::Error::from);
                if let Err(error) = moved.and_then(|()| this.host.remove_state(id)) {
                    let (group, error) = (id.0, format!("{error:#}"));
                    tracing::warn!(group, error, "a group's files stay until the next start");
                }
                this.absent.lock().set_aside.insert(id, this.host.clock.now());
                this.groups.write().remove(&id);
            });
        }
    }

    /// Lists the groups that earlier runs have set aside.
    pub(crate) fn find_set_aside(&self) -> anyhow::Result<()> {
        let (found, now) = (set_aside::tidy(&self.host)?, self.host.clock.now());
        self.absent.lock().set_aside = found.into_iter().map(|id| (id, now)).collect();
        Ok(())
    }

    fn expire_set_aside(self: &Arc<Self>, now: Mono) {
        let kept_ns = nanoseconds(self.config.groups.keeps_set_aside);
        let is_over = |at: &Mono| now.since(*at) >= kept_ns;
        let is_replayed = self.first.replica.status.applied() >= self.first.log_end.load(SeqCst);
        if !is_replayed || self.absent.lock().set_aside.is_empty() {
            return;
        }
        // The file may be the last copy of a lost group, and then the way to undo its restore.
        let records = self.records_or_seed();
        let expires = |id: &GroupId, at: &mut Mono| {
            if records.is_lost(id.0) {
                *at = now;
                return false;
            }
            is_over(at)
        };
        let over: Vec<_> = self.absent.lock().set_aside.extract_if(.., expires).collect();
        for (id, _) in over {
            self.in_job("delete-group", move |this| {
                let deleted = catch(|| {
                    let _alone = this.deleting.lock();
                    // A later replica may have taken its place.
                    if this.group(id).is_none() {
                        this.delete_state(id.0)?;
                    }
                    Ok(set_aside::delete(&this.host, id)?)
                });
                if let Err(error) = deleted {
                    let (group, error) = (id.0, format!("{error:#}"));
                    tracing::warn!(group, error, "a group stays set aside until the next start");
                }
            });
        }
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

    pub(crate) fn life(&self) -> Life {
        self.life.lock().clone()
    }

    pub(crate) fn set_life(&self, to: Life) {
        self.change_life(to, |_| true);
    }

    /// Goes on to `to` if the present state `allows` that. Returns whether it did.
    fn change_life(&self, to: Life, allows: impl FnOnce(&Life) -> bool) -> bool {
        let mut life = self.life.lock();
        if !allows(&life) {
            return false;
        }
        self.is_open.store(matches!(to, Life::Open), SeqCst);
        *life = to;
        drop(life);
        self.news.note();
        true
    }

    /// Claims a replica that is closed, or has failed and whose time to retry `is_due`.
    pub(crate) fn begin_opening(&self, is_due: impl FnOnce(Option<Mono>) -> bool) -> bool {
        self.change_life(Life::Opening, |life| {
            if let Life::Failed { retry_at, .. } = life {
                return is_due(*retry_at);
            }
            matches!(life, Life::Closed)
        })
    }

    pub(crate) fn forget_failure(&self) {
        self.change_life(Life::Closed, |life| matches!(life, Life::Failed { .. }));
    }

    fn close(&self, pending: quorate_host::Error) {
        if self.change_life(Life::Closing(pending), |life| matches!(life, Life::Open)) {
            self.replica.stop_apply();
        }
    }

    pub(crate) fn is_closing(&self) -> bool {
        matches!(*self.life.lock(), Life::Closing(_))
    }
}
