//! The ports through which a process reaches its environment. A program and the simulator implement
//! them differently.
//!
//! [`Env`] bundles the disk, the [`Clock`], the transport, background jobs and randomness. An
//! [`Observer`] receives the events that metrics count.

pub mod allocator;
mod clock;
mod idleness;
mod log_throttle;
mod observer;
mod screen;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    sync::Arc,
    time::Duration,
};

use quorate_node::PeerMessage;
use quorate_raft::{GroupId, NodeId};
use quorate_vfs::Vfs;

pub use self::{
    clock::{Clock, EntryClock, milliseconds, nanoseconds, wall_clock, wall_clock_ms},
    idleness::{IDLE_PAUSE, Idleness},
    log_throttle::WarningThrottle,
    observer::{Activity, NoObserver, Observed, Observer},
    screen::{PeerFault, PeerScreen},
};
pub(crate) use self::{log_throttle::LOGGED_EVERY_NS, observer::ActivityGuard};

/// The transport to the other members.
pub trait Peers: fmt::Debug + Send + Sync {
    /// Sends without blocking. Returns whether the message was accepted; otherwise it is lost.
    fn send(&self, to: NodeId, message: PeerMessage) -> bool;

    /// Drains and sends `messages`, in order for each receiver. Returns the group and the receiver
    /// of each message that was not accepted.
    fn send_all(&self, messages: &mut Vec<(NodeId, PeerMessage)>) -> Vec<(GroupId, NodeId)> {
        let lost = messages.drain(..).filter_map(|(to, message)| {
            let group = message.group();
            if self.send(to, message) { None } else { Some((group?, to)) }
        });
        lost.collect()
    }

    /// Sets the members, including this one, and their addresses (`host:port`); called again on
    /// every change. A `removed` member learns of its removal when it connects. Never blocks.
    /// Returns whether the update was accepted.
    fn meet(&self, members: &BTreeMap<NodeId, String>, removed: &BTreeSet<NodeId>) -> bool {
        let _ = (members, removed);
        true
    }

    /// Gives other threads the connections whose readers have been
    /// [running inline](crate::RaftWaker::run_inline_with) for `patience` or longer. Called several
    /// times in a heartbeat interval. Never blocks.
    fn relieve_readers(&self, patience: Duration) {
        let _ = patience;
    }

    /// Whether bulk data that was sent `age` ago may still be on its way to `to`, over a connection
    /// that is alive. It is then neither lost nor late. A transport that cannot tell says no.
    fn is_in_transit(&self, to: NodeId, age: Duration) -> bool {
        let _ = (to, age);
        false
    }

    /// Whether bulk data has been arriving from `from` for a while, and more waits behind it. The
    /// sender is then not silent. A transport that cannot tell says no.
    fn is_receiving(&self, from: NodeId) -> bool {
        let _ = from;
        false
    }
}

/// Background work outside the loops: short, or on a thread of its own.
pub type Job = Box<dyn FnOnce() + Send>;

/// Runs background jobs.
pub trait Jobs: fmt::Debug + Send + Sync {
    /// Schedules `job`. It never runs on the caller's thread before this returns.
    ///
    /// # Errors
    /// The job cannot be scheduled.
    fn run(&self, name: &'static str, job: Job) -> io::Result<()>;
}

/// Yield points, at which a simulator interleaves other work with a loop.
pub trait Turns: fmt::Debug + Send + Sync {
    /// Whether the apply loop ends its round here, between two publications of a run. The next
    /// round resumes at this point.
    fn ends_round(&self) -> bool;

    /// Called before and after a serving thread reads the newest state. A simulator may run the
    /// apply loop here, as a scheduler could.
    fn interleave(&self) {}
}

/// The [`Turns`] of a program with real threads, which needs no yield points.
#[derive(Clone, Copy, Debug)]
pub struct NeverYield;

impl Turns for NeverYield {
    fn ends_round(&self) -> bool {
        false
    }
}

/// The environment of one process.
pub struct Env {
    /// Its disk.
    pub vfs: Arc<dyn Vfs>,
    /// Its clock.
    pub clock: Clock,
    /// The transport to the other members.
    pub peers: Arc<dyn Peers>,
    /// Runs background jobs.
    pub jobs: Arc<dyn Jobs>,
    /// The yield points.
    pub turns: Arc<dyn Turns>,
    /// Unpredictable numbers, or seeded ones in a simulation.
    pub random: Box<dyn FnMut() -> u64 + Send>,
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Env").field("clock", &self.clock).finish_non_exhaustive()
    }
}
