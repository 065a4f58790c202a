//! Keeps the [peer hints](super::peer_hints) and the members' names up to date, for the log and for
//! certificate checks. It has its own thread, because the member list is in the state, whose disk
//! may hang.

use std::{
    io,
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use quorate_cli_common::logging::names;
use quorate_etcd_server::Handle;
use quorate_tls::Tls;

use super::peer_hints::PeerHints;

/// The longest delay before a new member's name appears in the log.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// Loads the members at once, before any peer connects, and then periodically until the returned
/// sender is dropped.
pub(crate) fn follow(
    handle: Handle,
    mut hints: PeerHints,
    tls: Option<Arc<Tls>>,
) -> io::Result<mpsc::Sender<()>> {
    if let Some(tls) = &tls {
        // Other members cannot change the names in the data directory.
        let first = handle.membership().members.values();
        tls.learn_members(first.map(|member| (member.id.0, member.name.as_str())));
    }
    let (alive, dropped) = mpsc::channel();
    let mut learn = move || {
        let members = handle.provenance().members;
        names::learn(&members);
        if let Some(tls) = &tls {
            tls.learn_members(members.iter().map(|member| (member.id, member.name.as_str())));
        }
        hints.update(handle.membership().me, &members);
    };
    learn();
    let refresh = move || {
        while dropped.recv_timeout(REFRESH_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
            learn();
        }
    };
    thread::Builder::new().name("names".into()).spawn(refresh)?;
    Ok(alive)
}
