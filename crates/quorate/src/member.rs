//! A running member, as the program that it belongs to sees it.

use std::{
    cell::Cell,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::RwLock;
use quorate_host::{
    Pending, Replica, Waiter,
    oneshot::{Slot, Wait},
};
use quorate_node::Scope;
use quorate_raft::NodeId;

use crate::{Error, FatalError, StateMachine, threads::Threads};

/// The largest command, in bytes: half of what passes between members in one piece.
pub const COMMAND_BYTES_MAX: usize = 32 << 20;

/// A running member. Clones are handles on the same one; it ends when it is [stopped](Member::stop), or when the last of them is
/// dropped.
pub struct Member<M: StateMachine>(pub(crate) Arc<Running<M>>);

/// What the handles share.
pub(crate) struct Running<M: StateMachine> {
    pub(crate) replica: Arc<Replica>,
    pub(crate) machine: Arc<RwLock<M>>,
    /// Under the read lock of `machine`: an error or a panic has left it half changed.
    pub(crate) is_incomplete: Arc<AtomicBool>,
    pub(crate) pending: Arc<Pending<M::Answer>>,
    pub(crate) threads: Arc<Threads>,
}

impl<M: StateMachine> Clone for Member<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<M: StateMachine> fmt::Debug for Member<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (id, leader) = (self.id(), self.leader());
        f.debug_struct("Member").field("id", &id).field("leader", &leader).finish_non_exhaustive()
    }
}

impl<M: StateMachine> Member<M> {
    /// Has a command carried out by every member, and gives the answer of this one's state machine. When it is there, the command
    /// is on the disks of a majority.
    ///
    /// Any member takes commands; one that doesn't lead passes them on. While there is no leader they wait, for
    /// [`Config::request_timeout`](crate::Config::request_timeout) at most. Dropping the future does not take the command back.
    ///
    /// # Errors
    /// [`Error`]; its [`has_no_effect`](Error::has_no_effect) tells whether the command may be proposed again.
    pub async fn propose(&self, command: impl AsRef<[u8]>) -> Result<M::Answer, Error> {
        let Running { replica, pending, .. } = &*self.0;
        if command.as_ref().len() > COMMAND_BYTES_MAX {
            return Err(Error::TooLarge);
        }
        let slot = Slot::anywhere();
        let waiter = Some((Waiter::Task(Arc::clone(&slot)), None));
        replica.propose(pending, command.as_ref(), Scope::Anywhere, waiter);
        Ok(Wait(slot).await?)
    }

    /// Looks at the state when it shows everything that anybody was answered before this call: a linearizable read. It costs a
    /// round trip to the other members and writes nothing.
    ///
    /// # Errors
    /// No majority of the members could be asked within [`Config::request_timeout`](crate::Config::request_timeout).
    pub async fn read<T>(&self, look: impl FnOnce(&M) -> T) -> Result<T, Error> {
        let slot = Slot::anywhere();
        self.0.replica.read(Waiter::Task(Arc::clone(&slot)));
        Wait(slot).await?;
        // The apply thread may have failed between the confirmation and this look.
        let is_incomplete = &self.0.is_incomplete;
        self.read_stale(|state| (!is_incomplete.load(Relaxed)).then(|| look(state)))
            .ok_or(Error::Stopped)
    }

    /// Looks at the state as it is here now. It may be older than what others were answered, by as much as this member lags.
    /// While somebody looks, nothing is carried out here. Once the member has [ended](Self::ended) by itself, this is whatever
    /// its state machine left behind, perhaps half of a restored snapshot.
    ///
    /// # Panics
    /// The state machine calls it while it applies a command or restores a snapshot: it would wait for itself.
    pub fn read_stale<T>(&self, look: impl FnOnce(&M) -> T) -> T {
        let machine = &self.0.machine;
        let is_changing = CHANGES.get() == address(machine);
        assert!(!is_changing, "a state machine can't look at its member while it changes");
        let looking = Looking::begin();
        // One look within another must not wait for a writer, who waits for the first.
        let state = if looking.is_nested { machine.read_recursive() } else { machine.read() };
        look(&state)
    }

    /// This member's number.
    pub fn id(&self) -> u64 {
        self.0.replica.host.identity.me.0
    }

    /// Who leads, as far as this member knows.
    pub fn leader(&self) -> Option<u64> {
        self.0.replica.status.leader().map(|leader| leader.0)
    }

    /// The index of the last command that the state here shows.
    pub fn applied(&self) -> u64 {
        self.0.replica.status.applied()
    }

    /// Asks for leadership to be handed to another member, if this one leads. It may fail: [`leader`](Self::leader) tells.
    pub fn transfer_leader(&self, to: u64) {
        self.0.replica.transfer_leader(NodeId(to));
    }

    /// Waits until the member has ended: because it was [stopped](Self::stop), or by itself, when its disk failed or its state machine
    /// panicked or refused a snapshot. Then `stop` says why. A program that serves others waits for this too, and ends.
    pub async fn ended(&self) {
        self.0.threads.ended().await;
    }

    /// Ends the member. Hands leadership over if it leads, which takes an election timeout at most, and lets go of the directory.
    /// Blocks until that is done, and until the state machine and the disk have ended what they were doing; whoever still waits for
    /// an answer hears [`Error::Stopped`]. What was acknowledged is durable already.
    ///
    /// On a thread of the member's own, such as in its state machine, it only asks for all that, and returns. Not to be called
    /// while [`read`](Self::read) looks.
    ///
    /// # Errors
    /// It had ended before, by itself: why. Whoever asks hears it.
    pub fn stop(&self) -> Result<(), FatalError> {
        self.0.threads.stop(&self.0.replica)
    }
}

thread_local! {
    /// How many looks at a state are under way on this thread, one within the other.
    static LOOKS: Cell<usize> = const { Cell::new(0) };
    /// The address of the state that changes on this thread, which nobody can look at meanwhile; 0 without one.
    static CHANGES: Cell<usize> = const { Cell::new(0) };
}

/// Tells a state from those of other members.
fn address<M>(machine: &Arc<RwLock<M>>) -> usize {
    Arc::as_ptr(machine).addr()
}

/// A change of a state by its state machine, until it is dropped.
pub(crate) struct Changing(());

impl Changing {
    pub(crate) fn begin<M>(machine: &Arc<RwLock<M>>) -> Self {
        CHANGES.set(address(machine));
        Self(())
    }
}

impl Drop for Changing {
    fn drop(&mut self) {
        CHANGES.set(0);
    }
}

/// A look at a state, until it is dropped.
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

impl<M: StateMachine> Drop for Running<M> {
    fn drop(&mut self) {
        // Why it had ended before is in the log since then.
        let _ = self.threads.stop(&self.replica);
    }
}
