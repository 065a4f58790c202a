//! Keeps the log's names of members and the [peer hints](super::peer_hints) up to date, on a thread of
//! its own: the list is in the state, whose disk may hang.

use std::{io, sync::mpsc, thread, time::Duration};

use quorate_cli_common::logging::names;
use quorate_server::Handle;

use super::peer_hints::PeerHints;

/// How soon a member that has joined has its name in the log.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// Takes note of the members at once, before any of them is talked to, and again until what it returns is dropped.
pub(crate) fn follow(handle: Handle, mut hints: PeerHints) -> io::Result<mpsc::Sender<()>> {
    let (alive, dropped) = mpsc::channel();
    let mut learn = move || {
        let members = handle.provenance().members;
        names::learn(&members);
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
