//! The replacement of a running member: a rebuild that the leader's recovery has ordered, or the
//! end of an old copy.
//!
//! The member stops, and re-executes its command line under the same process id. The new process
//! finds the note of a damaged member or of an old copy, and requests a replacement.

use std::{
    env, fmt,
    os::unix::process::CommandExt,
    process::Command,
    sync::{Arc, mpsc},
};

use quorate_assembly::{RebuildHook, peer_hints::PeerHints};
use quorate_etcd_server::ServerConfig;
use quorate_host::OldCopy;
use quorate_raft::NodeId;
use quorate_vfs::RealVfs;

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
    execute_again()
}

/// Ends a member whose directory is an [`OldCopy`], and has it replaced if that is allowed. It gets
/// no orderly stop, in which it would answer its clients' open calls.
pub(super) fn leave_old_copy(
    config: &ServerConfig,
    member: NodeId,
    error: anyhow::Error,
) -> anyhow::Error {
    if let Err(failure) = replace::mark_store_old(&config.data_dir) {
        return error.context(failure);
    }
    let Some(found) = error.downcast_ref::<OldCopy>().filter(|_| config.replaces_damaged) else {
        return error;
    };
    // The copy may know none of the present members.
    if let Some(address) = &found.caller_address {
        PeerHints::open(Arc::new(RealVfs), &config.data_dir).add(address);
    }
    if let Err(refusal) = replace::check_disk(&config.data_dir) {
        return error.context(format!("this member can't be replaced: {refusal:#}"));
    }
    replace::note_end(config, member, &error);
    if !found.is_stored {
        // A new process might start as the member again, and end again at once.
        return error;
    }
    tracing::error!(cause = found.cause, "stopping to have this member replaced");
    execute_again()
}

fn execute_again() -> anyhow::Error {
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();
    let program = env::current_exe().unwrap_or_else(|_| name.clone().into());
    let error = Command::new(program).arg0(name).args(arguments).exec();
    anyhow::Error::from(error).context("restart for a replacement, which the next start continues")
}
