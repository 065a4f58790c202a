//! What a process needs from its environment.

use std::{collections::BTreeMap, fmt, io, sync::Arc, time::Duration};

use quorate_archive_target::Target;
use quorate_etcd_api::{sites::UplinkConfig, standby::StandbyConfig};
use quorate_etcd_standby::SourceDialer;
use quorate_net::{Lane, PeerEvent, StorePacket};
use quorate_node::{Admission, PeerInfo};
use quorate_raft::NodeId;
use quorate_sites_uplink::ParentLink;
use quorate_tasks::{BoxFuture, Runtime, Task};
use quorate_tikv_store::LinkEvent;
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
    /// Its outgoing calls.
    pub dialer: Arc<dyn Dialer>,
    /// The connections of its store of regions.
    pub stores: Arc<dyn StorePeers>,
    /// Called when a task fails that the process cannot do without. The process must then end.
    pub on_failure: Arc<dyn Fn(anyhow::Error) + Send + Sync>,
}

impl Ports {
    /// Runs a task whose error or panic ends the process.
    pub(crate) fn spawn_vital(
        &self,
        name: &'static str,
        work: impl Future<Output = anyhow::Result<()>> + Send + 'static,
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

/// Reaches other processes, outside the standing connections between peers.
pub trait Dialer: Send + Sync {
    /// Sends a question about stores to a peer port, and returns the answer. `timeout` bounds each
    /// step of that.
    fn ask_store(
        &self,
        address: &str,
        question: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<anyhow::Result<Vec<u8>>>;

    /// The target of `--archive-to`.
    fn archive(&self, url: &str) -> anyhow::Result<Arc<dyn Target>>;

    /// A site's link to its parent.
    fn parent(&self, config: &UplinkConfig) -> Arc<dyn ParentLink>;

    /// A standby's way to a source that runs Quorate.
    fn source(&self, config: &StandbyConfig) -> Arc<dyn SourceDialer>;
}

/// The peer connections, as a store uses them. No call blocks.
pub trait StorePeers: fmt::Debug + Send + Sync {
    /// Sends a packet to the store of peer `to`. Returns whether it was accepted.
    fn send_packet(&self, to: NodeId, lane: Lane, packet: StorePacket) -> bool;

    /// Replaces the set of joined stores, with their addresses.
    fn meet_stores(&self, stores: &BTreeMap<NodeId, String>);

    /// In a joined store, replaces the set of members.
    fn meet_members(&self, members: &BTreeMap<NodeId, String>);
}

/// The receiver of the transport's events for a store.
pub trait StoreInbox: Send + Sync {
    /// Whether the joined store that presents `info` may connect.
    fn admits(&self, store: NodeId, info: PeerInfo) -> Admission;

    /// Delivers a packet from the store of member `from`.
    fn packet(&self, from: NodeId, packet: StorePacket);

    /// Reports a change of the connection to `member`.
    fn link(&self, member: NodeId, event: LinkEvent);

    /// Runs `deliver`, then one round of the store for the delivered packets.
    fn deliver_within(&self, deliver: &mut dyn FnMut());

    /// Forwards the events that concern a store.
    fn take(&self, from: NodeId, event: PeerEvent) {
        match event {
            PeerEvent::Store(packet) => self.packet(from, packet),
            PeerEvent::Connected(_) => self.link(from, LinkEvent::Up),
            PeerEvent::Disconnected(_) => self.link(from, LinkEvent::Down),
            PeerEvent::Gone => self.link(from, LinkEvent::Gone),
            PeerEvent::Message(_)
            | PeerEvent::KnowsOtherDirectory
            | PeerEvent::Removed
            | PeerEvent::FoundAt(_) => {}
        }
    }
}
