//! Keeps the [peer hints](super::peer_hints) and the members' names, for the log and for their
//! certificates, up to date. It has a thread of its own:
//! the list is in the state, whose disk may hang.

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

/// How soon a member that has joined has its name in the log.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// Takes note of the members at once, before any of them is talked to, and again until what it returns is dropped.
pub(crate) fn follow(
    handle: Handle,
    mut hints: PeerHints,
    tls: Option<Arc<Tls>>,
) -> io::Result<mpsc::Sender<()>> {
    if let Some(tls) = &tls {
        // No member can change what the data directory says.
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
