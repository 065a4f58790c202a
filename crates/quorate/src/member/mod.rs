//! A program's handle on a running member.

mod backup;
mod group_status;
mod groups;
mod membership;
mod mending;
mod metrics;
mod polling;
mod recovery;
mod removal;
mod sessions;
mod snapshots;
mod status;
mod versions;
mod vetting;
mod waiting;

use std::{
    cell::Cell,
    fmt,
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
    },
};

use quorate_raft::Mono;

pub use self::{
    group_status::{GroupStatus, ReplicaState},
    membership::{MemberDetails, MemberRole},
    metrics::{MetricKind, MetricSample},
    recovery::{Recovery, RecoveryError},
    sessions::RequestId,
    snapshots::StateComparison,
    status::{ClusterView, MemberStatus, PeerLag, Subscription},
    versions::Versions,
};
use crate::{
    Error, FatalError, StateMachine,
    causes::with_cause,
    machine::Encoded,
    process::Process,
    replicated::SharedState,
    threads::{Threads, as_own},
};

/// The size of the largest command, in bytes: half of the largest message between members.
pub const COMMAND_BYTES_MAX: usize = 32 << 20;
/// The command version of the first release that decodes a nil inside of `Some`.
const EXTENSION_VERSION: u8 = 3;

/// The calls that run a cluster: members, sessions, groups, backups and monitoring. A
/// [`Replica`](crate::Replica) dereferences to it.
///
/// Clones share the member, which ends when it is [stopped](Member::stop) or the last handle is
/// dropped.
pub struct Member<M: StateMachine>(Arc<Running<M>>);

/// The state that the handles of one group share.
struct Running<M: StateMachine> {
    state: Arc<SharedState<M>>,
    owner: Arc<Owner>,
}

/// Stops the member when the last handle of any group is dropped.
#[derive(Debug)]
struct Owner {
    process: Arc<Process>,
    /// `None` in a simulation.
    threads: Option<Arc<Threads>>,
}

impl<M: StateMachine> Clone for Member<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<M: StateMachine> fmt::Debug for Member<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.id();
        let leader = self.leader();
        f.debug_struct("Member").field("id", &id).field("leader", &leader).finish_non_exhaustive()
    }
}

impl<M: StateMachine> Member<M> {
    /// The first handle of a process.
    pub(crate) fn new(
        process: Arc<Process>,
        state: Arc<SharedState<M>>,
        threads: Option<Arc<Threads>>,
    ) -> Self {
        Self(Arc::new(Running { state, owner: Arc::new(Owner { process, threads }) }))
    }

    pub(crate) fn process(&self) -> &Arc<Process> {
        &self.0.owner.process
    }

    /// Proposes a typed command, in a session if it has a `request`.
    pub(crate) async fn replicate(
        &self,
        request: Option<RequestId>,
        command: Encoded,
    ) -> Result<M::Answer, Error> {
        let process = self.process();
        if command.has_extension {
            let began = process.host.clock.now();
            while process.host.command_version() < EXTENSION_VERSION {
                process.wait_for_initial_members(EXTENSION_VERSION, began).await?;
            }
        }
        match request {
            Some(request) => self.submit_once(request, command).await,
            None => self.submit_with(command).await,
        }
    }

    /// An index at or after every command that was answered here. A new state machine of the group
    /// takes `applied` back.
    pub(crate) fn reached(&self) -> u64 {
        self.applied().max(self.0.state.group.reached.load(SeqCst))
    }

    /// Proposes a command outside of any session.
    pub(crate) async fn submit(&self, command: impl AsRef<[u8]>) -> Result<M::Answer, Error> {
        self.submit_with(Encoded::of(command.as_ref().to_vec())).await
    }

    async fn submit_with(&self, command: Encoded) -> Result<M::Answer, Error> {
        let SharedState { group, pending, .. } = &*self.0.state;
        let version = Self::check(&command.bytes, command.version)?;
        if version > self.version() {
            Box::pin(self.require_version(version, None)).await?;
        }
        self.until_proposable().await?;
        self.process().admit_command(group, command.bytes.len())?;
        self.propose_vetted(pending, None, command).await
    }

    /// Waits until this handle's state machine can take a command.
    async fn until_proposable(&self) -> Result<(), Error> {
        // Subscribers hear of the end of a state machine before its queues are stopped. A proposal
        // in between would have an unknown outcome.
        if self.0.state.refusal.get() == Some(&Error::NotHere) {
            return Err(Error::NotHere);
        }
        self.until_unfenced().await
    }

    /// Waits until this handle's replica is known to be current.
    async fn until_unfenced(&self) -> Result<(), Error> {
        self.process().until_unfenced(&self.0.state.group).await
    }

    /// Keeps a command out of the log if it would stop every member. Returns its version.
    fn check(command: &[u8], version: Option<u32>) -> Result<u32, Error> {
        if command.len() > COMMAND_BYTES_MAX {
            return Err(Error::TooLarge);
        }
        version.map_or_else(|| M::checked_version(command), Ok).map_err(|error| {
            Error::Invalid(with_cause("the state machine cannot decode this command", error))
        })
    }

    /// A linearizable read: calls `look` once the state includes every command acknowledged before
    /// this call.
    pub(crate) async fn read<T>(&self, look: impl FnOnce(&M) -> T) -> Result<T, Error> {
        let began = self.process().host.clock.now();
        self.until_unfenced().await?;
        self.0.state.group.barrier().await?;
        self.look_when_free(began, 0, look).await
    }

    /// Calls `look` once `index` is applied and no command is being applied, for a request that
    /// `began` then.
    pub(crate) async fn look_when_free<T>(
        &self,
        began: Mono,
        index: u64,
        look: impl FnOnce(&M) -> T,
    ) -> Result<T, Error> {
        let SharedState { machine, readers, is_incomplete, .. } = &*self.0.state;
        let process = self.process();
        let mut look = Some(look);
        let mut attempt = move || {
            if let Some(refusal) = self.0.state.refusal.get() {
                return Some(Err(*refusal));
            }
            if self.applied() < index {
                return None;
            }
            let Some(machine) = machine.load_full() else {
                return Some(Err(self.0.state.why_incomplete()));
            };
            let looking = Looking::begin();
            let state =
                if looking.is_nested { machine.try_read_recursive() } else { machine.try_read() }?;
            // The apply thread may have failed since the barrier.
            let look = look.take().filter(|_| !is_incomplete.load(Relaxed));
            Some(look.map(|look| look(&state)).ok_or_else(|| self.0.state.why_incomplete()))
        };
        if let Some(outcome) = attempt() {
            return outcome;
        }
        let mut ticket = None;
        let attempt_in_turn = move || {
            let _last = ticket.replace(readers.ticket(ticket.as_ref()));
            attempt()
        };
        let left = process.config.call_timeout().saturating_sub(process.host.clock.elapsed(began));
        process.until(left, attempt_in_turn).await?
    }

    /// This member's number.
    pub fn id(&self) -> u64 {
        self.process().config.me
    }

    /// The leader's number, as far as this member knows.
    pub fn leader(&self) -> Option<u64> {
        self.process().number_of(self.process().leader_of(&self.0.state.group)?)
    }

    /// The index of the last command applied at this member.
    pub fn applied(&self) -> u64 {
        self.0.state.group.replica.status.applied()
    }

    /// Asks for leadership to be handed to another member, if this one leads. It may fail:
    /// [`try_transfer_leader`](Self::try_transfer_leader) reports the result.
    pub fn transfer_leader(&self, to: u64) {
        if let Some(to) = self.process().node_of(to) {
            let group = &self.0.state.group;
            self.process().choose_leader(group, to);
            group.replica.transfer_leader(self.process().replica_on(group, to));
        }
    }

    /// Waits until the member has ended: because it was [stopped](Self::stop), its disk failed, its
    /// state machine panicked or failed, or it was removed from its cluster. `stop` then returns
    /// the reason. A server should await this alongside its own work, and exit. It is safe to
    /// cancel.
    ///
    /// The failure of a further group's state machine ends only that replica. It also ends this
    /// wait on that group's handles.
    pub async fn ended(&self) {
        let process = self.process();
        let state = &self.0.state;
        if state.group.is_first() {
            return process.ended.wait().await;
        }
        let _ = process.until(std::time::Duration::MAX, || state.failure.get().map(drop)).await;
    }

    /// Stops the member with all its groups, and releases the directory. It blocks for these steps:
    ///
    /// 1. Later commands and linearizable reads fail with [`Error::Stopped`], and have no effect.
    /// 2. Pending commands get their answers. One that has none after five seconds and two election
    ///    timeouts, or whose group has long been without a leader, fails with [`Error::Unknown`].
    /// 3. A leader transfers leadership, which takes an election timeout at most.
    /// 4. The state machine and the disk finish their current work. The reader of a
    ///    [`restore`](crate::Machine::restore) fails, and the next start repeats that restore.
    ///
    /// On one of the member's own threads, such as in its state machine, it only requests the stop
    /// and returns. Do not call it from the closure of [`read`](crate::Replica::read).
    ///
    /// # Errors
    /// The reason, if the member or this handle's replica had already ended by itself. Every caller
    /// gets it.
    pub fn stop(&self) -> Result<(), FatalError> {
        self.0.owner.stop()?;
        self.0.state.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// As [`stop`](Self::stop), without blocking the executor. The member's own state machine must
    /// not await it.
    ///
    /// # Cancel safety
    /// After the first poll the member stops, even if the future is dropped.
    pub async fn stop_async(&self) -> Result<(), FatalError> {
        let this = self.clone();
        self.process().stops_async.store(true, Relaxed);
        self.process().begin_stop();
        self.process().beside("stop", move || Ok(this.stop())).await.map_err(FatalError::new)?
    }
}

thread_local! {
    /// The nesting depth of reads on this thread.
    static LOOKS: Cell<usize> = const { Cell::new(0) };
}

/// A guard that marks this thread as reading a state.
struct Looking {
    is_nested: bool,
}

impl Looking {
    fn begin() -> Self {
        let before = LOOKS.replace(LOOKS.get() + 1);
        Self { is_nested: before > 0 }
    }
}

impl Drop for Looking {
    fn drop(&mut self) {
        LOOKS.set(LOOKS.get() - 1);
    }
}

impl Owner {
    fn stop(&self) -> Result<(), FatalError> {
        self.threads.as_ref().map_or(Ok(()), Threads::stop)
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.process.first.shutdown.abandon_commands();
        // An earlier failure has already been logged.
        let stop = || drop(self.stop());
        if self.process.needs_executor.load(Relaxed) { as_own(stop) } else { stop() }
    }
}
