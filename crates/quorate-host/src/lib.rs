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

mod activity;
mod apply_loop;
mod beside;
#[cfg(feature = "mutants")]
mod breaks;
mod bugs;
mod busy;
mod clock;
mod directory;
mod door;
mod doorbell;
mod env;
mod error;
mod flight;
mod forcing;
mod format_version;
mod group_files;
mod holding;
mod host;
mod identity;
mod inspect;
mod installing;
mod log_loop;
mod log_writer;
mod losses;
mod members;
mod notices;
pub mod oneshot;
mod opening;
mod pauses;
mod pending;
mod queue;
mod raft_loop;
mod raft_status;
mod receiving;
mod refusals;
mod remains;
mod replica;
mod seeding;
mod send_rate;
mod sending;
mod snapshots;
mod state_machine;
mod stopwatch;
#[cfg(test)]
mod testing;
mod threads;
mod waiter;
mod waiting;

pub use activity::Activity;
pub use apply_loop::ApplyLoop;
#[cfg(feature = "mutants")]
pub use breaks::Breaks;
pub use bugs::Bug;
pub use clock::{Clock, nanoseconds};
pub use door::AlreadyBootstrapped;
pub use doorbell::Doorbell;
pub use env::{Env, Job, Jobs, Observed, Observer, Peers, Turns, Unbroken, Unobserved};
pub use error::Error;
pub use host::{Host, HostConfig, KnownMembers, ServiceMessage};
pub use identity::{Identity, MemberConfig, address, dial_address};
pub use inspect::Inspection;
pub use log_loop::LogLoop;
pub use opening::{OpenState, Opening, SYSTEM_GROUP};
pub use pending::{Open, Pending, Unanswered};
pub use raft_loop::RaftLoop;
pub use raft_status::{Leadership, RaftStatus};
pub use receiving::head as snapshot_head;
pub use refusals::LinePace;
pub use remains::{Remains, is_damage, log_unopened, owner};
pub use replica::{NewestState, Parts, Replica, StateSource};
pub use seeding::Seeding;
pub use send_rate::SNAPSHOT_BYTES_PER_SECOND;
pub use state_machine::{Install, Run, StateMachine};
pub use stopwatch::{Milestone, Stopwatch};
pub use threads::{JobThreads, RaftThreads};
pub use waiter::Waiter;
