//! A member without threads and sockets, for a program that drives it by itself.
//!
//! [`open`] recovers the directory and returns the member's loops, which the caller runs whenever
//! they have work. [`Config::start`] gives them threads, sockets and a disk.
//!
//! Deprecated, because it exposes internal crates, which may change in any release.

use std::{fmt, sync::Arc};

use parking_lot::RwLock;
use quorate_host::{ApplyLoop, Env, LogLoop, Pending, RaftLoop, Replica};

pub use crate::replicated::Replicated;
use crate::{Config, StateMachine, startup};

/// The sides of a member, and what they share.
pub struct Sides<M: StateMachine> {
    /// Takes proposals and reads.
    pub replica: Arc<Replica>,
    /// The state as this member has applied it.
    pub machine: Arc<RwLock<M>>,
    /// The callers that wait for answers to commands proposed here.
    pub pending: Arc<Pending<M::Answer>>,
    /// Runs the Raft node.
    pub raft: RaftLoop,
    /// Writes the log, and syncs it.
    pub log: LogLoop,
    /// Applies committed entries.
    pub apply: ApplyLoop<Replicated<M>>,
}

impl<M: StateMachine> fmt::Debug for Sides<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sides").field("replica", &self.replica).finish_non_exhaustive()
    }
}

/// Recovers a member in the world that `env` describes. `machine` is the state machine as it is before any command.
///
/// # Errors
/// The directory is damaged, in use or another member's, or a setting makes no sense.
pub fn open<M: StateMachine>(config: &Config, machine: M, env: Env) -> anyhow::Result<Sides<M>> {
    let crate::simulation::Sides { replica, machine, pending, raft, log, apply } =
        startup::open(config, env, None)?.attach(machine)?.sides;
    Ok(Sides { replica, machine, pending, raft, log, apply })
}
