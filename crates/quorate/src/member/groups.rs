//! Additional Raft groups in one member, each with its own state machine, log order and leader.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::SeqCst},
};

use anyhow::ensure;
use quorate_raft::GroupId;

use super::{Member, Running};
use crate::{
    Error, FatalError, StateMachine,
    command::{PLACING_VERSION, RESTORES_VERSION},
    process::{Group, Process, ReplicaPhase, attach},
    replicated::{Change, GroupChange, Records, ReplicaChange},
    startup,
};

impl<M: StateMachine> Member<M> {
    /// Waits until the factory's replica of the group `id` is open.
    pub(crate) async fn byte_replica<G: StateMachine>(&self, id: u64) -> Result<Member<G>, Error> {
        let process = self.process();
        self.check_factory()?;
        if let Some(handle) = process.living(id).and_then(|it| self.handle_of(&it)) {
            return handle;
        }
        let look = || {
            let records = process.records_or_seed();
            let group = process.living(id);
            let has_failed = match group.as_ref().map(|group| group.phase()) {
                Some(phase) => matches!(phase, ReplicaPhase::Failed { .. }),
                None => process.creation_failure(id).is_some(),
            };
            let refusal = match records.check_listed(id) {
                Err(error) => error,
                Ok(()) if records.is_lost(id) => Error::GroupLost,
                Ok(()) if !process.needs_replica(&records, id) => Error::NotHere,
                Ok(()) if has_failed => Error::GroupFailed,
                Ok(()) => return self.handle_of(&*group?),
            };
            Some(Err(refusal))
        };
        let timeout = process.config.call_timeout();
        let outcome = process.until(timeout, look).await?;
        if matches!(outcome, Ok(_) | Err(Error::GroupFailed)) {
            return outcome;
        }
        // The records may lag: another member has just created or moved the group, or this one is
        // still replaying them after its start.
        match process.first.barrier().await {
            Ok(()) => process.until(timeout, look).await?,
            Err(error) => look().filter(Result::is_ok).unwrap_or(Err(error)),
        }
    }

    pub(super) fn check_factory(&self) -> Result<(), Error> {
        let factory = self.process().config.groups.factory.as_ref();
        factory.map(drop).ok_or(Error::Invalid("start the member with `Config::groups` first"))
    }

    /// A handle of `group`, if it is open.
    pub(crate) fn handle_of<G: StateMachine>(
        &self,
        group: &Group,
    ) -> Option<Result<Member<G>, Error>> {
        let state = (group.open_state()? as Arc<dyn Any + Send + Sync>).downcast().ok();
        let state = state.ok_or(Error::Invalid("the group has a state machine of another type"));
        Some(
            state
                .map(|state| Member(Arc::new(Running { state, owner: Arc::clone(&self.0.owner) }))),
        )
    }

    /// Opens the group `id` with `machine`, on a member without a [factory](crate::Config::groups).
    /// If the cluster does not have it, it is created on all members, later ones too;
    /// [`create_group`](Self::create_group) names the members instead.
    ///
    /// Such a member must open [its groups](Self::groups) at each start and after each move: a
    /// group works once a majority of its voters has opened it. It stays open until the member
    /// ends, its state machine fails, or the group is removed.
    ///
    /// # Errors
    /// The group is open here already, was removed, is lost, or is not for this member, or the
    /// state machine cannot restore its snapshot. A group that is new to this member needs a
    /// majority of the cluster. A failed call may be repeated.
    ///
    /// # Cancel safety
    /// A cancelled call may still open the group. The next call then returns its handle, with the
    /// first call's state machine, and drops `machine`.
    pub async fn open_group<G: StateMachine>(
        &self,
        id: u64,
        machine: G,
    ) -> Result<Member<G>, FatalError> {
        let failed =
            |error: anyhow::Error| FatalError::new(error.context(format!("open group {id}")));
        let is_new = self.process().group(GroupId(id)).is_none();
        self.prepare_opening::<G>(id).await.map_err(failed)?;
        let process = Arc::clone(self.process());
        let opened = self.process().beside("open-group", move || open(&process, id, machine));
        let group = opened.await.map_err(failed)??;
        if is_new {
            self.process().until_confirmed().await;
        }
        let look = || {
            if let ReplicaPhase::Failed { error, .. } = group.phase() {
                return Some(Err(error));
            }
            let is_gone = self.process().group(GroupId(id)).is_none();
            let handle = if is_gone { Err(Error::GroupRemoved) } else { self.handle_of(&group)? };
            Some(Ok(handle))
        };
        let outcome = self.process().until(std::time::Duration::MAX, look).await;
        match outcome.map_err(|error| failed(error.into()))?? {
            Ok(handle) if !group.has_handle.swap(true, SeqCst) => Ok(handle),
            Err(error @ Error::GroupRemoved) => Err(failed(error.into())),
            _ => Err(failed(anyhow::anyhow!("it was opened here before"))),
        }
    }

    /// Makes sure that the records have the group, and allow it here.
    async fn prepare_opening<G: StateMachine>(&self, id: u64) -> anyhow::Result<()> {
        let process = self.process();
        ensure!(self.0.owner.threads.is_some(), "a simulation needs a factory");
        ensure!(self.check_factory().is_err(), "the member has a factory: call `Member::replica`");
        startup::check_role::<G>(process)?;
        let voters = || process.first.replica.members().voters;
        let is_needed = || process.records().is_some_and(|it| process.needs_replica(&it, id));
        let is_clear = || process.living(id).is_some() || process.group(GroupId(id)).is_none();
        let obstacle = || process.group(GroupId(id)).and_then(|old| old.failure_to_end());
        let look = || if is_clear() { Some(Ok(())) } else { obstacle().map(Err) };
        process.until(process.config.call_timeout(), look).await??;
        let is_new = process.group(GroupId(id)).is_none();
        if is_new && !is_needed() {
            self.change(|| Ok(process.with_base(id, Change::AddGroup(id, voters())))).await?;
        } else if process.records().is_none() && process.first.began_alone.load(SeqCst) {
            // A forced member learns from its own log whether its replica is current.
            process.first.barrier().await?;
        }
        ensure!(!process.records_or_seed().is_lost(id), Error::GroupLost);
        ensure!(
            !is_new || is_needed(),
            "it is not for this member: call `Member::set_group_members` first"
        );
        Ok(())
    }

    /// The cluster's groups as this member knows them, including group 0, each with the numbers of
    /// the members that are to hold it. A [`read`](crate::Replica::read) of group 0 brings it up to
    /// date.
    ///
    /// A member without a factory also lists itself for a group that it must still open, so that
    /// the group can move away. [`group_statuses`](Self::group_statuses) says more.
    pub fn groups(&self) -> BTreeMap<u64, BTreeSet<u64>> {
        let process = self.process();
        let records = self.process().records_or_seed();
        let must_open = |group| {
            let is_due = |it: Arc<Group>| !it.is_open() && it.is_member();
            self.check_factory().is_err()
                && process.needs_replica(&records, group)
                && process.group(GroupId(group)).is_none_or(is_due)
        };
        let live = || records.members.iter().filter(|it| it.is_live()).map(|it| it.id);
        let holds = |group, id| records.places(group, id) || (id == self.id() && must_open(group));
        let members = |group| live().filter(|id| holds(group, *id)).collect();
        records.groups.keys().chain(&[0]).map(|group| (*group, members(*group))).collect()
    }

    /// Creates the group `id` on these members, whose [factories](crate::Config::groups) open it
    /// next. Each has the role there that it has in the cluster. The call is safe to repeat and to
    /// cancel.
    ///
    /// # Errors
    /// [`Error::NotAMember`]; [`Error::GroupRemoved`]; [`Error::GroupLost`]; [`Error::Invalid`] if
    /// the group exists with other members, a number is given twice, or too few of the members are
    /// voters with data.
    pub async fn create_group(&self, id: u64, members: &[u64]) -> Result<(), Error> {
        let process = self.process();
        let began = process.host.clock.now();
        process.first.barrier().await?;
        // The form of the change depends on the members' releases, so these must be known first.
        while process.host.command_version() < PLACING_VERSION {
            process.wait_for_initial_members(PLACING_VERSION, began).await?;
        }
        self.change(|| {
            let counts = process.chooses(RESTORES_VERSION);
            let create = if counts { Change::CreateCounted } else { Change::CreateGroup };
            Ok(process.with_base(id, create(id, self.members_for(id, members)?)))
        })
        .await
    }

    /// Moves the group `id` to these members, and returns once that is recorded. The new ones open
    /// it next, and the old ones leave when all new voters have caught up:
    /// [`group_moved`](Self::group_moved) waits for that. A member that has left keeps its replica,
    /// which gets no more commands, until it [discards](Self::discard_group) it. The call is safe
    /// to repeat and to cancel.
    ///
    /// # Errors
    /// Those of [`create_group`](Self::create_group); [`Error::Invalid`] for group 0 or an
    /// unknown group. A move to a member that has discarded the group needs the group's leader.
    pub async fn set_group_members(&self, id: u64, members: &[u64]) -> Result<(), Error> {
        let process = self.process();
        process.first.barrier().await?;
        let records = process.records_or_seed();
        let nodes = members.iter().filter_map(|member| process.node_of(*member));
        for node in nodes.filter(|node| records.retires(id, *node)).collect::<Vec<_>>() {
            let rebuild =
                ReplicaChange::Rebuild { node, incarnation: records.incarnation(id, node) };
            self.change(|| Ok(Change::Replicas(id, rebuild))).await?;
            self.until_placed(id, |records| !records.retires(id, node)).await?;
        }
        self.change(|| Ok(Change::PlaceGroup(id, self.members_for(id, members)?))).await
    }

    fn members_for(&self, group: u64, members: &[u64]) -> Result<BTreeSet<u64>, Error> {
        if self.process().records_or_seed().is_lost(group) {
            return Err(Error::GroupLost);
        }
        let set: BTreeSet<_> = members.iter().copied().collect();
        (set.len() == members.len())
            .then_some(set)
            .ok_or(Error::Invalid("a member is listed twice"))
    }

    /// Waits until the group `id` has exactly the members of its last move, every
    /// [rebuilt](Self::rebuild_group) replica is back, and the cluster has recorded that.
    /// The call is safe to repeat and to cancel.
    ///
    /// # Errors
    /// [`Error::Timeout`] during the move; [`Error::GroupRemoved`]; [`Error::Invalid`] for an
    /// unknown group; [`Error::OlderRelease`].
    pub async fn group_moved(&self, id: u64) -> Result<(), Error> {
        self.until_placed(id, |records| {
            records.placements.get(&id).is_none_or(|it| it.is_settled)
                && !records.lineage(id).is_filling
        })
        .await
    }

    /// Waits for a fact about the placement of a group, which needs its moves to be counted.
    async fn until_placed(&self, id: u64, holds: impl Fn(&Records) -> bool) -> Result<(), Error> {
        let process = self.process();
        process.first.barrier().await?;
        if process.records_or_seed().placements.get(&id).is_some_and(|it| it.epoch == 0) {
            self.change(|| Ok(Change::Group(id, GroupChange::Count))).await?;
        }
        let look = || {
            let records = process.records_or_seed();
            records.check_listed(id).map(|()| holds(&records).then_some(())).transpose()
        };
        process.until(process.config.call_timeout(), look).await?
    }

    /// Waits until the cluster has recorded that the group `id` has [moved](Self::group_moved) away
    /// from this member. Then it deletes the log here, and
    /// [sets the replica aside](crate::Config::keep_set_aside). If the group returns, this
    /// member gets a new replica. The call is safe to repeat and to cancel.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the group is meant to be here; those of `group_moved`.
    pub async fn discard_group(&self, id: u64) -> Result<(), Error> {
        let process = self.process();
        let me = self.process().host.identity.me;
        process.first.barrier().await?;
        process.records_or_seed().check_discard(id, me)?;
        self.until_placed(id, |records| records.has_left(id, self.id())).await?;
        self.change(|| Ok(Change::Group(id, GroupChange::Discard(me)))).await?;
        self.until_deleted(id).await
    }

    /// Removes the group `id` from the cluster for good. First the group stops serving, and the
    /// members that run [set a copy of their replica aside](crate::Config::keep_set_aside). The
    /// call returns when the log is deleted here. The other members do the same when they learn of
    /// it, and their calls then return [`Error::GroupRemoved`]. The group needs no majority for
    /// that. The id cannot be used again. The call is safe to repeat and to cancel.
    ///
    /// The cluster records how far each copy reaches, so [`Recovery::Create`](crate::Recovery)
    /// refuses one that may lack acknowledged commands.
    ///
    /// # Errors
    /// [`Error::Invalid`] for group 0, for an unknown group, if a member cannot write its copy, or
    /// if it cannot add its state on disk, and no other member has saved as much.
    pub async fn remove_group(&self, id: u64) -> Result<(), Error> {
        self.record_removal(id).await?;
        self.until_deleted(id).await
    }

    /// The copy of a large replica takes as long as it needs.
    async fn until_deleted(&self, id: u64) -> Result<(), Error> {
        let process = self.process();
        let group = || process.group(GroupId(id));
        loop {
            let is_gone = || group().is_none().then_some(());
            match process.until(process.config.call_timeout(), is_gone).await {
                Err(Error::Timeout) if group().is_some_and(|it| it.is_copying()) => {}
                outcome => return outcome.map_err(Error::after_change),
            }
        }
    }

    /// The id of this handle's group.
    pub fn group(&self) -> u64 {
        self.0.state.group.replica.group.0
    }
}

/// Begins to open the group, unless an earlier call has. The inner error is that of the opening.
fn open<G: StateMachine>(
    process: &Process,
    id: u64,
    machine: G,
) -> anyhow::Result<Result<Arc<Group>, FatalError>> {
    let _running = process.hold()?;
    let alone = process.opening.lock();
    let records = process.records_or_seed();
    let is_meant = process.group(GroupId(id)).is_none_or(|it| process.is_current(&records, &it));
    ensure!(!(is_meant && records.retires(id, process.host.identity.me)), Error::GroupRemoved);
    let group = if let Some(group) = process.group(GroupId(id)) {
        group
    } else {
        startup::check_empty(process, &machine)?;
        records.check_listed(id)?;
        ensure!(!records.is_lost(id), Error::GroupLost);
        process.create(&records, id)?
    };
    if !group.begin_opening(|_| true) {
        return Ok(Ok(group));
    }
    group.has_handle.store(false, SeqCst);
    drop(alone);
    Ok(process.open(&group, || attach(process, &group, machine)).map(|()| group))
}
