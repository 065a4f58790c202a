//! Keeps the [peer hints](super::peer_hints) and the members' names up to date, for the log and for
//! certificate checks. It has its own task, because the member list is in the state, whose disk
//! may hang.

use std::{io, sync::Arc, time::Duration};

use quorate_cli_common::logging::names;
use quorate_etcd_server::Handle;
use quorate_tasks::Task;

use super::peer_hints::PeerHints;
use crate::Process;

/// The longest delay before a new member's name appears in the log.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// Loads the members at once, before any peer connects, and then periodically.
pub(crate) fn follow(process: &Process, handle: Handle) -> io::Result<Task> {
    let mut hints = PeerHints::open(Arc::clone(&handle.host().vfs), &process.config.data_dir);
    let tls = process.config.peer_tls.clone();
    if let Some(tls) = &tls {
        // Other members cannot change the names in the data directory.
        let first = handle.membership().members.values();
        tls.learn_members(first.map(|member| (member.id.0, member.name.as_str())));
    }
    let mut learn = move || {
        let members = handle.provenance().members;
        names::learn(&members);
        if let Some(tls) = &tls {
            tls.learn_members(members.iter().map(|member| (member.id, member.name.as_str())));
        }
        hints.update(handle.membership().me, &members);
    };
    learn();
    process.ports.runtime.repeat("names", REFRESH_INTERVAL, learn)
}
