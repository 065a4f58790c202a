//! A rebuild that the leader's recovery has ordered.
//!
//! The member stops, writes the note of a damaged member, and re-executes its command line under
//! the same process id. The new process finds the note, and requests a replacement.

use std::{
    env, fmt,
    os::unix::process::CommandExt,
    process::Command,
    sync::{Arc, mpsc},
};

use quorate_assembly::RebuildHook;
use quorate_etcd_server::ServerConfig;
use quorate_raft::NodeId;

use super::{ProcessEvent, bootstrap::replace};

/// The reason for the member's stop.
#[derive(Debug)]
pub(super) struct RebuildOrdered;

impl fmt::Display for RebuildOrdered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the leader's recovery has ordered a rebuild")
    }
}

impl std::error::Error for RebuildOrdered {}

/// The hook that accepts a rebuild order, unless the replacement would be refused.
pub(super) fn hook(config: &ServerConfig, events: mpsc::Sender<ProcessEvent>) -> RebuildHook {
    let is_allowed = config.replaces_damaged;
    let data_dir = config.data_dir.clone();
    Arc::new(move || {
        if !is_allowed {
            return Err("it runs with --replace-damaged=false".into());
        }
        replace::check_disk(&data_dir).map_err(|error| error.to_string())?;
        events
            .send(ProcessEvent::Failed(RebuildOrdered.into()))
            .map_err(|_| "it is stopping".into())
    })
}

/// Re-executes the program after the member has stopped. Returns only on failure.
pub(super) fn restart(config: &ServerConfig, member: NodeId) -> anyhow::Error {
    replace::note_end(config, member, &RebuildOrdered.into());
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();
    let program = env::current_exe().unwrap_or_else(|_| name.clone().into());
    let error = Command::new(program).arg0(name).args(arguments).exec();
    anyhow::Error::from(error).context("restart for a rebuild, which the next start continues")
}
