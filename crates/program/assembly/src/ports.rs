//! What a process needs from its environment.

use std::{collections::BTreeMap, fmt, io, sync::Arc, time::Duration};

use quorate_net::{Lane, PeerEvent, StorePacket};
use quorate_node::{Admission, PeerInfo};
use quorate_raft::NodeId;
use quorate_tasks::{BoxFuture, Runtime, Task};
use quorate_vfs::Vfs;

use crate::Volumes;

/// The environment of one process.
#[derive(Clone)]
pub struct Ports {
    /// Its clocks, its randomness and its spawner.
    pub runtime: Runtime,
    /// The disk, for the logs and the states. Flags may turn its syncs off.
    pub data_vfs: Arc<dyn Vfs>,
    /// The same disk, for folders and for the small files that identify them.
    pub volumes: Arc<dyn Volumes>,
    /// A simulator's stand-ins for the extensions' outgoing calls, by their types. An extension that
    /// finds none here uses sockets.
    pub dialers: http::Extensions,
    /// The connections of its store of regions.
    pub stores: Arc<dyn StorePeers>,
    /// Called when a task fails that the process cannot do without. The process must then end.
    pub on_failure: Arc<dyn Fn(anyhow::Error) + Send + Sync>,
}

impl Ports {
    /// Runs a task whose error or panic ends the process.
    pub fn spawn_vital(
        &self,
        name: &'static str,
        work: BoxFuture<'static, anyhow::Result<()>>,
    ) -> io::Result<Task> {
        let report = FailureReport { name, ports: self.clone() };
        self.runtime.spawn(name, async move {
            let report = report;
            work.await.unwrap_or_else(&*report.ports.on_failure);
        })
    }
}

/// Reports a panic that unwinds through its task.
struct FailureReport {
    name: &'static str,
    ports: Ports,
}

impl Drop for FailureReport {
    fn drop(&mut self) {
        // In a simulator the panic reaches the caller of the step, and may be another task's.
        if std::thread::panicking() && !self.ports.runtime.is_simulated() {
            (self.ports.on_failure)(anyhow::anyhow!("thread {} panicked", self.name));
        }
    }
}

impl fmt::Debug for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ports").field("runtime", &self.runtime).finish_non_exhaustive()
    }
}

/// Takes the encoded question of a store, and returns the encoded answer in a bounded time.
pub type StoreAnswers = Arc<dyn Fn(Vec<u8>) -> BoxFuture<'static, Vec<u8>> + Send + Sync>;

/// The peer connections, as a store uses them. No call blocks.
pub trait StorePeers: fmt::Debug + Send + Sync {
    /// Sends a packet to the store of peer `to`. Returns whether it was accepted.
    fn send_packet(&self, to: NodeId, lane: Lane, packet: StorePacket) -> bool;

    /// Replaces the set of joined stores, with their addresses.
    fn meet_stores(&self, stores: &BTreeMap<NodeId, String>);

    /// In a joined store, replaces the set of members.
    fn meet_members(&self, members: &BTreeMap<NodeId, String>);

    /// Whether bulk data that was sent `age` ago may still be on its way to `to`, over a connection
    /// that is alive. It is then neither lost nor late. A transport that cannot tell says no.
    fn is_in_transit(&self, to: NodeId, age: Duration) -> bool {
        let _ = (to, age);
        false
    }

    /// Whether bulk data has been arriving from `from` for a while, and more waits behind it. The
    /// sender is then not silent. A transport that cannot tell says no.
    fn is_receiving(&self, from: NodeId) -> bool {
        let _ = from;
        false
    }
}

/// The receiver of the transport's events for a store.
pub trait StoreInbox: Send + Sync {
    /// Whether the joined store that presents `info` may connect.
    fn admits(&self, store: NodeId, info: PeerInfo) -> Admission;

    /// Runs `deliver`, then one round of the store for the delivered packets.
    fn deliver_within(&self, deliver: &mut dyn FnMut());

    /// Takes an event of the transport, and ignores it unless it concerns a store.
    fn take(&self, from: NodeId, event: PeerEvent);
}
