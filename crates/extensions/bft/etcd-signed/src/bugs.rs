//! Injected bugs. Only this crate's tests switch them on.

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

thread_local! {
    pub(crate) static INJECTED: std::cell::Cell<Option<ClientBug>> =
        const { std::cell::Cell::new(None) };
}

pub(crate) fn has(bug: ClientBug) -> bool {
    quorate_probe::injected!(INJECTED.get() == Some(bug))
}
