//! The demo's signal handling.

use std::io;

use quorate_cli_common::hangup;
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2},
    iterator,
};

/// The action that a signal requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// Stop the demo and all nodes.
    Stop,
    /// Make every node save a flight recording.
    KeepRecordings,
    /// Start the nodes that have ended.
    Restart,
}

/// The pending signals.
#[derive(Debug)]
pub struct Signals(iterator::Signals);

impl Signals {
    /// Installs the handlers. SIGHUP stays ignored if it already is, as under `nohup`.
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub(crate) fn listen() -> io::Result<Self> {
        let hangup = (!hangup::is_ignored()).then_some(SIGHUP);
        let all = [SIGINT, SIGTERM, SIGUSR1, SIGUSR2].into_iter().chain(hangup);
        iterator::Signals::new(all).map(Self)
    }

    /// The actions requested since the last call.
    pub(crate) fn take(&mut self) -> Vec<Task> {
        let task = |signal| match signal {
            SIGUSR1 => Task::KeepRecordings,
            SIGUSR2 => Task::Restart,
            _ => Task::Stop,
        };
        self.0.pending().map(task).collect()
    }
}
