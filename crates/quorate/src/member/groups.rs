//! Additional Raft groups in one member, each with its own state machine, log order and leader.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak, atomic::Ordering::SeqCst, mpsc},
};

use anyhow::{Context, ensure};
use quorate_host::Waiter;
use quorate_raft::{GroupId, Membership};

use super::{Member, Running};
use crate::{
    Error, FatalError, StateMachine,
    fatal::catch,
    process::{Group, Process},
    replicated::{Change, SharedState},
    startup,
    threads::Threads,
};

impl<M: StateMachine> Member<M> {
    /// Opens the group `id` with `machine`. If the cluster does not have it, it is created on all
    /// members, later ones too; [`create_group`](Self::create_group) names the members instead.
    ///
    /// All groups share this member's log, its syncs and its connections. Each has its own leader,
    /// sessions and snapshots. The state machine given to [`Config::start`](crate::Config::start)
    /// is group 0.
    ///
    /// A member should open [its groups](Self::groups) at each start: a group works once a majority
    /// of its voters has opened it. It stays open until the member ends or the group is removed.
    ///
    /// # Errors
    /// The group was opened here before, was removed, or is not for this member, or the state
    /// machine cannot restore its snapshot. A group that is new to this member needs a majority of
    /// the cluster, and may be tried again.
    ///
    /// # Cancel safety
    /// A cancelled call may still open the group. The next call then returns its handle, with the
    /// first call's state machine, and drops `machine`.
    pub async fn open_group<G: StateMachine>(
        &self,
        id: u64,
        machine: G,
    ) -> Result<Member<G>, FatalError> {
        let opened = self.try_open_group(GroupId(id), machine).await;
        let state = opened.with_context(|| format!("open group {id}")).map_err(FatalError::new)?;
        Ok(Member(Arc::new(Running { state, owner: Arc::clone(&self.0.owner) })))
    }

    async fn try_open_group<G: StateMachine>(
        &self,
        id: GroupId,
        machine: G,
    ) -> anyhow::Result<Arc<SharedState<G>>> {
        let threads = self.0.owner.threads.clone().context("a simulation has one group")?;
        let process = Arc::clone(self.process());
        startup::check_role::<G>(&process)?;
        if process.group(id).is_none() {
            let records = || process.records().unwrap_or_default();
            if !records().groups.contains_key(&id.0) || !records().places(id.0, self.id()) {
                let voters = || process.first.replica.members().voters;
                self.change(|| Ok(Change::AddGroup(id.0, voters()))).await?;
            }
            ensure!(
                records().places(id.0, self.id()),
                "it is not for this member: call `Member::set_group_members` first"
            );
        }
        let opened =
            self.process().beside("open-group", move || open(&process, &threads, id, machine));
        let state = opened.await?;
        ensure!(!state.group.has_handle.swap(true, SeqCst), "it was opened here before");
        Ok(state)
    }

    /// The cluster's groups as this member knows them, including group 0, each with the numbers of
    /// the members that are to hold it. A [`read`](Self::read) of group 0 brings it up to date.
    pub fn groups(&self) -> BTreeMap<u64, BTreeSet<u64>> {
        let records = self.process().records().unwrap_or_else(|| Arc::new(self.process().seed()));
        let live = || records.members.iter().filter(|it| it.is_live()).map(|it| it.id);
        let members = |group| live().filter(|id| records.places(group, *id)).collect();
        records.groups.keys().chain(&[0]).map(|group| (*group, members(*group))).collect()
    }

    /// Creates the group `id` on these members, which [open](Self::open_group) it next. Each has
    /// the role there that it has in the cluster. The call is safe to repeat and to cancel.
    ///
    /// # Errors
    /// [`Error::NotAMember`]; [`Error::GroupRemoved`]; [`Error::Invalid`] if the group exists with
    /// other members, a number is given twice, or too few of the members are voters with data.
    pub async fn create_group(&self, id: u64, members: &[u64]) -> Result<(), Error> {
        self.change(|| Ok(Change::CreateGroup(id, distinct(members)?))).await
    }

    /// Moves the group `id` to these members, and returns once that is recorded. The new ones
    /// [open](Self::open_group) it next, and the old ones leave when all new voters have caught up.
    /// A member that has left keeps its replica, which gets no more commands, until it
    /// [discards](Self::discard_group) it. The call is safe to repeat and to cancel.
    ///
    /// # Errors
    /// Those of [`create_group`](Self::create_group); [`Error::Invalid`] for group 0, an unknown
    /// group, or a member that has discarded this one.
    pub async fn set_group_members(&self, id: u64, members: &[u64]) -> Result<(), Error> {
        self.change(|| Ok(Change::PlaceGroup(id, distinct(members)?))).await
    }

    /// Waits until the group `id` has [moved](Self::set_group_members) away from this member, and
    /// deletes its log and snapshot here. That forgets this member's votes, so the group can return
    /// only to its [replacement](Self::replace_member). The call is safe to repeat and to cancel.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the group is meant to be here; [`Error::Timeout`] during the move.
    pub async fn discard_group(&self, id: u64) -> Result<(), Error> {
        let (process, me) = (self.process(), self.process().host.identity.me);
        process.first.barrier().await?;
        process.records().unwrap_or_else(|| Arc::new(process.seed())).check_discard(id, me)?;
        let has_moved = || process.is_settled(GroupId(id)).then_some(());
        process.until(process.config.call_timeout(), has_moved).await?;
        self.change(|| Ok(Change::DiscardReplica(id, me))).await?;
        self.until_deleted(id).await
    }

    /// Removes the group `id` from the cluster for good, and waits until its log and snapshot are
    /// deleted here. The other members delete theirs when they learn of it, and their calls then
    /// return [`Error::GroupRemoved`]. The files of an on-disk state machine are the program's to
    /// delete. The id cannot be used again. The call is safe to repeat and to cancel.
    ///
    /// # Errors
    /// [`Error::Invalid`] for group 0, or an unknown group.
    pub async fn remove_group(&self, id: u64) -> Result<(), Error> {
        self.change(|| Ok(Change::RemoveGroup(id))).await?;
        self.until_deleted(id).await
    }

    async fn until_deleted(&self, id: u64) -> Result<(), Error> {
        let process = self.process();
        let is_gone = || process.group(GroupId(id)).is_none().then_some(());
        process.until(process.config.call_timeout(), is_gone).await
    }

    /// The id of this handle's group.
    pub fn group(&self) -> u64 {
        self.0.state.group.replica.group.0
    }
}

fn distinct(members: &[u64]) -> Result<BTreeSet<u64>, Error> {
    let set: BTreeSet<_> = members.iter().copied().collect();
    (set.len() == members.len()).then_some(set).ok_or(Error::Invalid("a member is listed twice"))
}

/// Starts the group's apply loop, unless an earlier call has.
fn open<G: StateMachine>(
    process: &Process,
    threads: &Threads,
    id: GroupId,
    machine: G,
) -> anyhow::Result<Arc<SharedState<G>>> {
    let _running = threads.hold()?;
    let is_retired = process.records().is_some_and(|it| it.retires(id.0, process.host.identity.me));
    ensure!(!is_retired, Error::GroupRemoved);
    let group = if let Some(group) = process.group(id) {
        group
    } else {
        startup::check_empty(process, &machine)?;
        create(process, id)?
    };
    if group.is_claimed.swap(true, SeqCst) {
        let state = group.state.get().and_then(Weak::upgrade);
        let state = state.and_then(|it| (it as Arc<dyn Any + Send + Sync>).downcast().ok());
        return state.context("it was opened here before");
    }
    // No apply loop will close the store, which the group's removal waits for.
    let apply =
        catch(|| startup::attach(process, &group, machine)).inspect_err(|_| group.store.close())?;
    let state = Arc::clone(apply.machine().state());
    threads.spawn_apply(apply)?;
    process.news.announce();
    // A thread that failed meanwhile may have missed this group's waiters.
    ensure!(!process.ended.is_over(), "the member has ended");
    Ok(state)
}

/// Every member begins the group with the voters in its record. Its leader adds later members.
fn create(process: &Process, id: GroupId) -> anyhow::Result<Arc<Group>> {
    let voters = process.records().and_then(|records| records.groups.get(&id.0).cloned());
    let first = Membership::of_voters(voters.context("the cluster has no record of it")?);
    let (host, number) = (&process.host, process.draw()?);
    let (group, _) = Group::new(host, id, first, host.make_bare_state(id)?, &process.news, number)?;
    let (added, outcome) = mpsc::channel();
    let waiter = Waiter::Call(Box::new(move |outcome| added.send(outcome).unwrap_or_default()));
    host.add_group(Arc::clone(&group.replica), process.config.group(), waiter);
    outcome.recv()??;
    process.insert(&group);
    Ok(group)
}
