//! Handles termination signals, for commands that must clean up first.

use std::io;

use quorate_cli_common::CliError;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::args::coded;

/// Catches `SIGINT` and `SIGTERM`. Once it exists, they no longer end the process, and none is
/// missed.
#[derive(Debug)]
pub struct StopSignals {
    terminated: Signal,
    interrupted: Signal,
}

impl StopSignals {
    /// Installs handlers for both signals.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            terminated: signal(SignalKind::terminate())?,
            interrupted: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for either signal.
    pub async fn asked(&mut self) {
        tokio::select! {
            _ = self.terminated.recv() => {}
            _ = self.interrupted.recv() => {}
        }
    }

    /// Runs `work`, and cancels it if a signal arrives first.
    pub async fn cancels<T>(
        &mut self,
        work: impl Future<Output = Result<T, CliError>>,
    ) -> Result<T, CliError> {
        tokio::select! {
            outcome = work => outcome,
            () = self.asked() => Err(coded(1, "context canceled")),
        }
    }
}
