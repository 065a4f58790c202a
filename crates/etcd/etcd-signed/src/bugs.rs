//! Injected bugs. They exist only in this crate's tests.

/// A check that a test switches off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientBug {
    OneConfirmationFewer,
    AnySignature,
    AnyRequest,
    AnyRoot,
    AnyCluster,
    EndpointsCount,
    UnchainedWatch,
    UnlistedKeyCounts,
    RemovedKeyCounts,
    SmallFirstQuorum,
}

#[cfg(test)]
thread_local! {
    pub(crate) static INJECTED: std::cell::Cell<Option<ClientBug>> =
        const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(crate) fn has(bug: ClientBug) -> bool {
    INJECTED.get() == Some(bug)
}

#[cfg(not(test))]
pub(crate) fn has(_: ClientBug) -> bool {
    false
}
