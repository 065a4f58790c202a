//! What the state machine shares with the accountant of accountable mode.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    sync::{Arc, OnceLock, Weak, atomic::AtomicBool},
};

use parking_lot::Mutex;
use quorate_accountable::{ChainFeed, KeyRegistry, PeerAnomaly};
use quorate_etcd_kv::Reader;
use quorate_raft::NodeId;

/// The error of a member that is started in accountable mode on a state with sites.
pub(crate) const HAS_SITES: &str = "this cluster is or was a site or a parent of sites, which does \
    not work with --consensus accountable: start it without that flag, or restore a backup, which \
    holds no sites";
/// The error of a member that runs in another mode than its cluster.
pub(crate) const RUNS_ACCOUNTABLE: &str =
    "this cluster runs --consensus accountable, and this member was started with --consensus raft";

/// The accountant, as the apply thread calls it.
pub trait ChainObserver: Debug + Send + Sync {
    /// Entries wait for a certificate. It must not block.
    fn wake(&self);

    /// Durably notes that a snapshot is about to replace the chain.
    ///
    /// # Errors
    /// The journal has failed, and the snapshot must not be installed.
    fn await_snapshot(&self) -> anyhow::Result<()>;
}

#[derive(Debug, Default)]
pub(crate) struct AccountLink {
    pub(crate) observer: OnceLock<Weak<dyn ChainObserver>>,
    /// The protections of the backup that this member was restored from. Its revocations are in
    /// force here from the start. They reach the replicated registry only through the log, so that
    /// members of 0.2.0 get them too.
    pub(crate) inherited: KeyRegistry,
    /// The data directories that each member has signed.
    pub(crate) directories: Mutex<BTreeMap<u64, BTreeSet<u64>>>,
    /// This process runs an accountant.
    pub(crate) is_attached: AtomicBool,
    pub(crate) feed: Mutex<ChainFeed>,
    /// `None`: the replicated state is not in accountable mode.
    pub(crate) registry: Mutex<Option<Arc<KeyRegistry>>>,
    /// The accountant's alarms, for the member's status.
    pub(crate) alarms: Mutex<Vec<String>>,
    pub(crate) anomalies: Arc<Anomalies>,
    /// The peers that have refused this member's handshake for good, and not accepted one since.
    pub(crate) rejecting: Mutex<BTreeSet<NodeId>>,
    /// The admitted peers that were not members.
    pub(crate) strangers: Mutex<BTreeSet<NodeId>>,
}

impl AccountLink {
    /// # Errors
    /// The member runs in accountable mode, and the inherited registry is damaged.
    pub(crate) fn new(reader: &Reader, is_accountable: bool) -> anyhow::Result<Self> {
        let stored = if is_accountable { reader.inherited_registry()? } else { None };
        let inherited = stored.map(|stored| KeyRegistry::decode(&stored)).transpose();
        let inherited = inherited.map_err(|error| {
            anyhow::anyhow!("{error}: restore another backup, or this one with --drop-protections")
        })?;
        Ok(Self { inherited: inherited.unwrap_or_default(), ..Self::default() })
    }

    pub(crate) fn observer(&self) -> Option<Arc<dyn ChainObserver>> {
        self.observer.get()?.upgrade()
    }
}

/// What the screen has refused since the accountant last asked.
#[derive(Debug, Default)]
pub(crate) struct Anomalies(Mutex<BTreeMap<(NodeId, PeerAnomaly), u64>>);

impl Anomalies {
    pub(crate) fn count(&self, peer: NodeId, anomaly: PeerAnomaly) {
        *self.0.lock().entry((peer, anomaly)).or_default() += 1;
    }

    pub(crate) fn take(&self) -> BTreeMap<(NodeId, PeerAnomaly), u64> {
        std::mem::take(&mut self.0.lock())
    }
}
