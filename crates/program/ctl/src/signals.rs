//! Being told to stop, for commands that have something to give back first.

use std::io;

use quorate_cli_common::CliError;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::args::coded;

/// From its making on, `SIGINT` and `SIGTERM` no longer end the process, and none of them is missed.
#[derive(Debug)]
pub(crate) struct StopSignals {
    terminated: Signal,
    interrupted: Signal,
}

impl StopSignals {
    /// Takes over both signals.
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self {
            terminated: signal(SignalKind::terminate())?,
            interrupted: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for one of them.
    pub(crate) async fn asked(&mut self) {
        tokio::select! {
            _ = self.terminated.recv() => {}
            _ = self.interrupted.recv() => {}
        }
    }

    /// Does `work`, unless one of them comes first.
    pub(crate) async fn cancels<T>(
        &mut self,
        work: impl Future<Output = Result<T, CliError>>,
    ) -> Result<T, CliError> {
        tokio::select! {
            outcome = work => outcome,
            () = self.asked() => Err(coded(1, "context canceled")),
        }
    }
}
