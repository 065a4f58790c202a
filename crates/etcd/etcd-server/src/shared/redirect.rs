//! Whether clients are sent to the other members; the module `redirect` decides.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use parking_lot::Mutex;
use quorate_etcd_disk::backup::Export;
use quorate_raft::{Mono, NodeId};

/// The decision, and the facts behind it.
#[derive(Debug, Default)]
pub(crate) struct Redirect {
    /// The member has a client port. Without one, there is no connection to redirect.
    pub(crate) has_port: AtomicBool,
    /// Changes only under the lock of `facts`.
    pub(crate) is_on: AtomicBool,
    /// The member's log or state does not keep up, or did not a moment ago.
    pub(crate) lags: AtomicBool,
    pub(crate) facts: Mutex<RedirectFacts>,
    /// The snapshots that members which have paused fetch from this one, by their numbers.
    pub(crate) relayed_snapshots: Mutex<BTreeMap<u64, RelayedSnapshot>>,
}

/// A snapshot between two of its pages.
#[derive(Debug)]
pub(crate) struct RelayedSnapshot {
    pub(crate) export: Export,
    pub(crate) next_page: u64,
    pub(crate) read_at: Mono,
}

/// What a member knows about its own service and that of its peers.
#[derive(Debug, Default)]
pub(crate) struct RedirectFacts {
    /// Since when this member cannot serve.
    pub(crate) unable_since: Option<Mono>,
    /// When a peer was last known to serve.
    pub(crate) peer_served_at: Option<Mono>,
    /// The last peer that said so, and that can be consulted.
    pub(crate) consultable: Option<NodeId>,
    /// When each voter last answered.
    pub(crate) answered_at: BTreeMap<NodeId, Mono>,
    /// The peers whose addresses have no listener.
    pub(crate) gone: BTreeSet<NodeId>,
    /// A commit index that is not applied yet, and when it was seen.
    pub(crate) unapplied: Option<(u64, Mono)>,
    /// When the member was last seen to lag.
    pub(crate) lagged_at: Option<Mono>,
}

impl Redirect {
    /// Whether clients are redirected.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Redirects without asking, for a member that has paused since the others can do without it.
    pub(crate) fn begin(&self, now: Mono) {
        if self.has_port.load(Relaxed) {
            let mut facts = self.facts.lock();
            facts.peer_served_at = Some(now);
            self.set(true, "its disk is full");
        }
    }

    /// Takes a decision, and logs a change. The caller holds the lock of `facts`.
    pub(crate) fn set(&self, is_on: bool, reason: &str) {
        match (self.is_on.swap(is_on, Relaxed), is_on) {
            (false, true) => tracing::warn!(reason, "clients are redirected to the other members"),
            (true, false) => tracing::info!("clients are no longer redirected"),
            (false, false) | (true, true) => {}
        }
    }
}
