//! One process of a cluster: any number of Raft groups with their state machines, over one log, one clock, and one connection
//! to each other process.
//!
//! A process has sides, each with a queue in front, and each to be driven by somebody:
//!
//! | Side | Owns | Turns |
//! |---|---|---|
//! | [`RaftLoop`] | the node, with all groups | what peers, clients, the disk and time bring into messages, records and answers |
//! | [`LogLoop`] | the log, while it writes | records of all groups into durable ones, with one sync |
//! | [`ApplyLoop`], one for each group | a state machine | committed entries into state and answers |
//!
//! What all groups share is a [`Host`]; what is one group's own is a [`Replica`]. What is replicated is a [`StateMachine`]. A program
//! gives the sides threads that wait and take turns. A simulator gives them none: it calls [`RaftLoop::round`] and its like one after
//! another in an order that a seed decides, and fills the ports of [`Env`] itself. Both run the same code.
//!
//! No group waits for another's disk, snapshot or state machine; all of them share the log's syncs, and a group that is at rest
//! costs a round nothing.
//!
//! What this crate does not know: what commands mean, sockets, threads, and the system's clock but for [`Clock`].
//!
//! What the cores were told of late is kept in flight recorders, and goes to files when something is wrong: `flight`.

mod apply;
mod bugs;
mod datadir;
mod env;
mod error;
mod host;
mod log;
pub mod oneshot;
mod peers;
mod queue;
mod raft;
mod requests;
mod runtime;
mod snapshot;
#[cfg(test)]
mod testing;

pub use apply::{ApplyLoop, Install, Run, StateMachine};
#[cfg(feature = "mutants")]
pub use bugs::Breaks;
pub use bugs::Bug;
pub use datadir::{
    DataDirError, Identity, MemberConfig, OpenState, Remains, SYSTEM_GROUP, Seeding, address,
    dial_address, is_damage, log_unopened, owner,
};
pub use env::{
    Activity, Clock, Env, Job, Jobs, LinePace, Observed, Observer, Peers, Turns, Unbroken,
    Unobserved, nanoseconds,
};
pub use error::Error;
pub use host::{Host, HostConfig, Inspection, Leadership, Parts, RaftStatus, RaftWaker, Replica};
pub use log::LogLoop;
pub use peers::{AlreadyBootstrapped, KnownMembers, ServiceMessage};
pub use raft::RaftLoop;
pub use requests::{Milestone, Open, Pending, Stopwatch, Unanswered, Waiter};
pub use runtime::{JobThreads, Opening, RaftThreads, StartError};
pub use snapshot::{NewestState, SNAPSHOT_BYTES_PER_SECOND, StateSource, head as snapshot_head};

/// The earlier name of [`RaftWaker`].
#[deprecated = "renamed to `RaftWaker`"]
pub type Doorbell<'a> = RaftWaker<'a>;
