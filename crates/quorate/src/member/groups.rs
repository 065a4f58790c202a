//! Additional Raft groups in one member, each with its own state machine, log order and leader.

use std::sync::{Arc, atomic::Ordering::SeqCst, mpsc};

use anyhow::{Context, ensure};
use quorate_host::Waiter;
use quorate_raft::{GroupId, Membership};

use super::{Member, Running};
use crate::{
    FatalError, StateMachine,
    process::{Group, Process},
    replicated::{Change, SharedState},
    startup,
    threads::Threads,
};

impl<M: StateMachine> Member<M> {
    /// Opens the group `id` with `machine`, and creates it if the cluster does not have it.
    ///
    /// All groups share this member's log, its syncs and its connections, and have the cluster's
    /// members. Each has its own leader, sessions and snapshots. The state machine given to
    /// [`Config::start`](crate::Config::start) is group 0.
    ///
    /// Every member should open every group at each start: a group works once a majority has
    /// opened it. It stays open until the member ends, and cannot be removed.
    ///
    /// # Errors
    /// The group was opened here before, or the state machine cannot restore its snapshot. A group
    /// that is new to this member needs a majority of the cluster, and may be tried again.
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
        let is_listed = process.records().is_some_and(|it| it.groups.contains_key(&id.0));
        if process.group(id).is_none() && !is_listed {
            let voters = || process.first.replica.members().voters;
            self.change(|| Ok(Change::AddGroup(id.0, voters()))).await?;
        }
        self.process().beside("open-group", move || open(&process, &threads, id, machine)).await
    }

    /// The id of this handle's group.
    pub fn group(&self) -> u64 {
        self.0.state.group.replica.group.0
    }
}

fn open<G: StateMachine>(
    process: &Process,
    threads: &Threads,
    id: GroupId,
    machine: G,
) -> anyhow::Result<Arc<SharedState<G>>> {
    let _running = threads.hold()?;
    let group = if let Some(group) = process.group(id) {
        group
    } else {
        startup::check_empty(process, &machine)?;
        create(process, id)?
    };
    ensure!(!group.is_claimed.swap(true, SeqCst), "it was opened here before");
    let apply = startup::attach(process, &group, machine)?;
    let state = Arc::clone(apply.machine().state());
    threads.spawn_apply(apply)?;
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
