//! Keeps the log's names of members up to date, on a thread of its own: the list is in the state, whose disk may hang.

use std::{io, sync::mpsc, thread, time::Duration};

use quorate_server::Handle;

use crate::logging::names;

/// How soon a member that has joined has its name in the log.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// Takes note of the members at once, before any of them is talked to, and again until what it returns is dropped.
pub(super) fn follow(handle: Handle) -> io::Result<mpsc::Sender<()>> {
    let (alive, dropped) = mpsc::channel();
    let learn = move || names::learn(&handle.provenance().members);
    learn();
    let refresh = move || {
        while dropped.recv_timeout(REFRESH_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
            learn();
        }
    };
    thread::Builder::new().name("names".into()).spawn(refresh)?;
    Ok(alive)
}
