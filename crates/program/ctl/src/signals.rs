//! Handles termination signals, for commands that must clean up first.

use std::io;

use quorate_cli_common::{CliError, hangup};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::args::coded;

/// Catches `SIGINT`, `SIGTERM` and, unless it is ignored, `SIGHUP`. Once it exists, they no longer
/// end the process, and none is missed.
#[derive(Debug)]
pub struct StopSignals {
    terminated: Signal,
    interrupted: Signal,
    hung_up: Option<Signal>,
}

impl StopSignals {
    /// Installs the handlers.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            terminated: signal(SignalKind::terminate())?,
            interrupted: signal(SignalKind::interrupt())?,
            hung_up: (!hangup::is_ignored()).then(|| signal(SignalKind::hangup())).transpose()?,
        })
    }

    /// Waits for any of them.
    pub async fn asked(&mut self) {
        tokio::select! {
            _ = self.terminated.recv() => {}
            _ = self.interrupted.recv() => {}
            Some(()) = async { self.hung_up.as_mut()?.recv().await } => {}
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
