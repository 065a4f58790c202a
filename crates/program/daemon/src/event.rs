//! The events that end a server's process, or interrupt its main thread.

/// An event for the main thread.
#[derive(Debug)]
pub enum ProcessEvent {
    /// SIGUSR1 saves a flight recording; the other signals stop the server.
    Signal(i32),
    /// A thread has failed, and the server must stop.
    Failed(anyhow::Error),
}
