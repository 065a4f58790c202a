//! One process of a cluster: any number of Raft groups with their state machines, over one log, one
//! clock, and one connection to each peer.
//!
//! A process consists of loops, each with a queue in front:
//!
//! | Loop | Owns | Does |
//! |---|---|---|
//! | [`RaftLoop`] | the node, with all groups | turns inputs into messages, records and answers |
//! | [`LogLoop`] | the log, during a job | makes the records of all groups durable with one sync |
//! | [`ApplyLoop`], one per group | a [`StateMachine`] | applies committed entries |
//!
//! All groups share a [`Host`], and each has a [`Replica`]. A program runs the loops on threads.
//! The simulator has no threads: it calls [`RaftLoop::round`] and the other rounds in a seeded
//! order, and implements the ports of [`Env`] itself. Both run the same code.
//!
//! No group waits for another group's disk, snapshot or state machine. All share the log's syncs,
//! and an idle group costs a round nothing.
//!
//! This crate does not know what commands mean, has no sockets, and reads time through [`Clock`].
//!
//! A folder imports only from rows below its own, or from folders to its right:
//!
//! | Folders | Topic |
//! |---|---|
//! | `runtime` | startup, and the threads of a program |
//! | `raft`, `apply` | the Raft loop and the apply loop |
//! | `host` | the shared handles, `Host` and `Replica` |
//! | `peers`, `datadir` | admission of peers; the data directory and its flight recordings |
//! | `log`, `snapshot` | the log loop; sending, receiving and installing snapshots |
//! | `requests`, `queue` | pending requests; the loops' queues |
//! | `env`, `bugs` | the ports; injected bugs |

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
    Bootstrap, Damage, DataDirError, Identity, MemberConfig, OpenEngine, OpenState,
    RecoveredIdentity, SYSTEM_GROUP, address, awaits_successor, dial_address, is_damage,
    log_unopened, open_wal, owner,
};
pub use env::{
    Activity, Clock, EntryClock, Env, IDLE_PAUSE, Idleness, Job, Jobs, NeverYield, NoObserver,
    Observed, Observer, PeerFault, PeerScreen, Peers, Turns, WarningThrottle, allocator,
    milliseconds, nanoseconds, wall_clock, wall_clock_ms,
};
pub use error::Error;
pub use host::{
    GuardSettings, GuardedProgram, Host, HostConfig, HostTuning, InlineWork, Inspection,
    Leadership, OldCopy, OldCopyGuard, Parts, RaftStatus, RaftWaker, Replica,
};
pub use log::{EXTERNAL_LOG_MARKER, HostLog, LogLoop, LogSync, OpenLog};
pub use peers::{AlreadyBootstrapped, KnownMembers, ServiceMessage};
pub use raft::RaftLoop;
pub use requests::{Milestone, Open, Pending, Stopwatch, Unanswered, Waiter};
pub use runtime::{ApplyThread, HostBuilder, JobThreads, RaftThreads, StartError};
pub use snapshot::{NewestState, SNAPSHOT_BYTES_PER_SECOND, StateSource, head as snapshot_head};
