//! What snapshot transfers need from their replica and from the process.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock, atomic::AtomicU64},
};

use parking_lot::Mutex;
use quorate_node::{NodeEvent, Throttle};
use quorate_raft::{GroupId, Index, Membership, NodeId, Term};
use quorate_vfs::Vfs;

use super::{Snapshots, StateSource, rate_limit::SendRate};
use crate::{
    bugs::Bug,
    env::{Clock, Idleness, Jobs, Observer, PeerScreen, Peers},
};

/// The replica that owns a group's transfers. Jobs hold it while they read or write chunks.
pub(crate) trait Owner: Send + Sync + 'static {
    fn group(&self) -> GroupId;

    fn snapshots(&self) -> &Snapshots;

    fn env(&self) -> &SnapshotEnv;

    fn state(&self) -> &dyn StateSource;

    /// The newest known term and its leader, read together.
    fn term_and_leader(&self) -> (Term, Option<NodeId>);

    /// The membership of the state at `applied`; `None` if that is no longer remembered.
    fn membership_at(&self, applied: Index) -> Option<Membership>;

    /// Passes an event to the node.
    fn report(&self, event: NodeEvent);

    /// Ends the process with this error.
    fn fail_process(&self, error: anyhow::Error);

    /// Whether this injected bug is switched on.
    fn makes(&self, bug: Bug) -> bool;
}

/// The ports, settings and budgets that the transfers of all groups share.
#[derive(Debug)]
pub(crate) struct SnapshotEnv {
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) clock: Clock,
    pub(crate) jobs: Arc<dyn Jobs>,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) observer: Arc<dyn Observer>,
    /// Set if the peers are not trusted.
    pub(crate) screen: OnceLock<Arc<dyn PeerScreen>>,
    pub(crate) chunk_bytes: usize,
    /// The send rate of all transfers together; zero is unlimited.
    pub(crate) bytes_per_second: u64,
    /// The bytes of the disk that a received snapshot must leave free; zero is no limit.
    pub(crate) kept_free_bytes: AtomicU64,
    /// The bytes that complete snapshots still need for their installs.
    pub(crate) claimed_bytes: Arc<AtomicU64>,
    /// The groups with a transfer in either direction.
    pub(crate) transferring: Mutex<BTreeSet<GroupId>>,
    pub(crate) idleness: Arc<Idleness>,
    /// Bytes of received chunks that are not written yet.
    pub(crate) buffered_bytes: Arc<AtomicU64>,
    pub(crate) send_rate: Mutex<SendRate>,
    /// Throttles the log lines about failed transfers.
    pub(crate) failed_transfers: Mutex<Throttle>,
}
