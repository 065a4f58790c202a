//! Being told to stop, for commands that have something to give back first.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::args::coded;
use crate::Failure;

/// From its making on, `SIGINT` and `SIGTERM` no longer end the process, and none of them is missed.
#[derive(Debug)]
pub(super) struct Stop {
    terminated: Signal,
    interrupted: Signal,
}

impl Stop {
    /// Takes over both signals.
    pub(super) fn listen() -> io::Result<Self> {
        Ok(Self {
            terminated: signal(SignalKind::terminate())?,
            interrupted: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for one of them.
    pub(super) async fn asked(&mut self) {
        tokio::select! {
            _ = self.terminated.recv() => {}
            _ = self.interrupted.recv() => {}
        }
    }

    /// Does `work`, unless one of them comes first.
    pub(super) async fn cancels<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            outcome = work => outcome,
            () = self.asked() => Err(coded(1, "context canceled")),
        }
    }
}
