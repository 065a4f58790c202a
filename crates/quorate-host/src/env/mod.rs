//! What a process needs of the world around it: the ports that a program and a simulator fill differently.

mod clock;
mod log_throttle;
mod observer;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    sync::Arc,
};

use quorate_node::PeerMessage;
use quorate_raft::{GroupId, NodeId};
use quorate_storage::vfs::Vfs;

pub use self::{
    clock::{Clock, nanoseconds},
    log_throttle::LinePace,
    observer::{Activity, Observed, Observer, Unobserved},
};
pub(crate) use self::{log_throttle::LOGGED_EVERY_NS, observer::ActivityGuard};

/// The way to the other members.
pub trait Peers: fmt::Debug + Send + Sync {
    /// Sends, without waiting. A message that can't be sent is lost; says whether it was taken.
    fn send(&self, to: NodeId, message: PeerMessage) -> bool;

    /// Sends each of `messages`, in their order to each receiver, and takes them out. Answers whose could not be sent, and to whom.
    fn send_all(&self, messages: &mut Vec<(NodeId, PeerMessage)>) -> Vec<(GroupId, NodeId)> {
        let lost = messages.drain(..).filter_map(|(to, message)| {
            let group = message.group();
            if self.send(to, message) { None } else { Some((group?, to)) }
        });
        lost.collect()
    }

    /// These are the members from now on, this one among them, and where they listen (`host:port`). Told once more when anything of it
    /// changes. Those that were `removed` are told so when they call. Waits for nothing; says whether it was taken in.
    fn meet(&self, members: &BTreeMap<NodeId, String>, removed: &BTreeSet<NodeId>) -> bool {
        let _ = (members, removed);
        true
    }
}

/// Work beside the sides of a process: short, or on a thread of its own.
pub type Job = Box<dyn FnOnce() + Send>;

/// Where such work is done.
pub trait Jobs: fmt::Debug + Send + Sync {
    /// Does it, soon; never before this returns on the caller's thread.
    ///
    /// # Errors
    /// There is nowhere to do it.
    fn run(&self, name: &'static str, job: Job) -> io::Result<()>;
}

/// When a side gives others a turn in the middle of its work.
pub trait Turns: fmt::Debug + Send + Sync {
    /// Whether an apply side's round ends here, between two things that a run makes visible. The next round goes on
    /// there, before anything else.
    fn ends_round(&self) -> bool;

    /// A serving thread is about to look at the newest state, or just has. A world without threads may run the apply side here,
    /// as a scheduler could.
    fn interleave(&self) {}
}

/// Nobody needs a turn: other threads look whenever they like.
#[derive(Clone, Copy, Debug)]
pub struct Unbroken;

impl Turns for Unbroken {
    fn ends_round(&self) -> bool {
        false
    }
}

/// The world around one process.
pub struct Env {
    /// Its disk.
    pub vfs: Arc<dyn Vfs>,
    /// Its clock.
    pub clock: Clock,
    /// The other members.
    pub peers: Arc<dyn Peers>,
    /// Where to work beside.
    pub jobs: Arc<dyn Jobs>,
    /// Where others get a turn.
    pub turns: Arc<dyn Turns>,
    /// Numbers that nobody can guess, or those of a seed.
    pub random: Box<dyn FnMut() -> u64 + Send>,
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Env").field("clock", &self.clock).finish_non_exhaustive()
    }
}
