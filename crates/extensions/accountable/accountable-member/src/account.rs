//! What the state machine shares with the accountant of accountable mode.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    sync::{Arc, OnceLock, Weak},
};

use parking_lot::Mutex;
use quorate_accountable::{ChainFeed, KeyRegistry, PeerAnomaly};
use quorate_etcd_server::account::AccountedMember;
use quorate_raft::NodeId;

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

/// One member's state of the mode, outside its loops.
#[derive(Debug)]
pub(crate) struct AccountLink {
    pub(crate) member: AccountedMember,
    pub(crate) observer: OnceLock<Weak<dyn ChainObserver>>,
    /// The protections of the backup that this member was restored from. Its revocations are in
    /// force here from the start. They reach the replicated registry only through the log, so that
    /// members of 0.2.0 get them too.
    pub(crate) inherited: KeyRegistry,
    /// The data directories that each member has signed.
    pub(crate) directories: Mutex<BTreeMap<u64, BTreeSet<u64>>>,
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
    /// The inherited registry is damaged.
    pub(crate) fn new(member: AccountedMember) -> anyhow::Result<Self> {
        let stored = member.state.reader().inherited_registry()?;
        let inherited = stored.map(|stored| KeyRegistry::decode(&stored)).transpose();
        let inherited = inherited.map_err(|error| {
            anyhow::anyhow!("{error}: restore another backup, or this one with --drop-protections")
        })?;
        Ok(Self {
            member,
            observer: OnceLock::new(),
            inherited: inherited.unwrap_or_default(),
            directories: Mutex::default(),
            feed: Mutex::default(),
            registry: Mutex::default(),
            alarms: Mutex::default(),
            anomalies: Arc::default(),
            rejecting: Mutex::default(),
            strangers: Mutex::default(),
        })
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
