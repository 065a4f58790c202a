//! Bugs that the simulator injects into request handlers, to show that its checkers detect them.
//! Each is a switch of one line, which only a [`Backend`](crate::backend::Backend) that was built
//! for it can turn on.

/// A bug in a request handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandlerBug {
    /// A watch stream takes its view of the state before it pulls revisions from the hub.
    WatchViewBeforePull,
    /// A watch is checked when it is created, and never again.
    WatchOutlivesPermission,
    /// A caller is checked when the headers of its call arrive, and not when its message does.
    CheckedAtHeadersOnly,
    /// A backup is taken without a read barrier.
    BackupUnconfirmed,
}
