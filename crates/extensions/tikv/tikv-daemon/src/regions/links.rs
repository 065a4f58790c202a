//! Packets between stores, over the peer connections of their processes.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use quorate_cli_common::logging::names;
use quorate_etcd_kv::{StoreRow, StoreTable};
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_host::dial_address;
use quorate_net::{Lane, PeerEvent, StorePacket, is_store_node, store_node};
use quorate_node::{Admission, DirectoryId, PeerInfo};
use quorate_raft::NodeId;
use quorate_tikv_pd::PdAgent;
use quorate_tikv_region::StoreId;
use quorate_tikv_store::{LinkEvent, PacketLane, StoreHandle, StoreNetwork};

use quorate_assembly::{StoreInbox, StorePeers};

/// Maps stores to peers, which are members or joined stores. Packets are dropped until the store
/// runs.
#[derive(Debug)]
pub struct Links {
    peers: Arc<dyn StorePeers>,
    /// The store table, without this store.
    members: RwLock<BTreeMap<StoreId, NodeId>>,
    /// The directories of the joined stores.
    directories: RwLock<BTreeMap<NodeId, DirectoryId>>,
    /// The last event of each member. The lock is held while an event is forwarded, to keep their
    /// order.
    states: Mutex<BTreeMap<NodeId, LinkEvent>>,
    local: OnceLock<(StoreHandle, Weak<PdAgent>)>,
}

impl Links {
    pub(super) fn new(peers: Arc<dyn StorePeers>) -> Self {
        let (members, directories, states, local) = Default::default();
        Self { peers, members, directories, states, local }
    }

    /// Delivers a packet from the store of member `from`.
    pub fn packet(&self, from: NodeId, packet: StorePacket) {
        let Some((local, _)) = self.local.get() else { return };
        let sender = StoreId(packet.from);
        if packet.to != local.store().0 || self.members.read().get(&sender) != Some(&from) {
            return;
        }
        if !packet.body.is_empty() {
            return local.receive(sender, packet.body);
        }
        // The sender has just opened. If the connection to it is not up yet, that event follows.
        let states = self.states.lock();
        if states.get(&from) == Some(&LinkEvent::Up) {
            self.report_link(sender, LinkEvent::Up);
        }
    }

    /// Reports a change of the connection to `member`.
    pub fn link(&self, member: NodeId, event: LinkEvent) {
        let mut states = self.states.lock();
        states.insert(member, event);
        let store = self.members.read().iter().find(|(_, it)| **it == member).map(|(id, _)| *id);
        if let Some(store) = store {
            self.report_link(store, event);
        }
    }

    /// Connects the store that is about to run. Call [`Links::follow`] next.
    pub(super) fn attach(&self, store: StoreHandle, agent: &Arc<PdAgent>) {
        self.local.get_or_init(|| (store, Arc::downgrade(agent)));
    }

    /// Applies a new store table.
    pub(super) fn follow(&self, table: &StoreTable) {
        let Some((local, _)) = self.local.get() else { return };
        let node =
            |row: &StoreRow| if row.member == 0 { store_node(row.id) } else { NodeId(row.member) };
        let rows = table.stores.iter().map(|row| (StoreId(row.id), node(row)));
        let now: BTreeMap<_, _> = rows.filter(|(store, _)| *store != local.store()).collect();
        let mut states = self.states.lock();
        let before = std::mem::replace(&mut *self.members.write(), now.clone());
        for (store, member) in before.iter().filter(|(store, _)| !now.contains_key(store)) {
            self.report_link(*store, LinkEvent::Gone);
            tracing::info!(%store, member = format!("{:x}", member.0), "a store is retired");
        }
        for (store, member) in now.iter().filter(|(store, it)| before.get(store) != Some(it)) {
            self.report_link(*store, *states.entry(*member).or_insert(LinkEvent::Down));
            // That member has been connected for longer, while this store dropped its packets.
            self.send(*store, PacketLane::Urgent, Bytes::new());
        }
        states.retain(|node, _| !is_store_node(*node) || now.values().any(|it| it == node));
        drop(states);
        self.meet_joined(table);
    }

    /// Connects to the joined stores, once they run.
    fn meet_joined(&self, table: &StoreTable) {
        let mut directories = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for store in
            table.joined.iter().filter(|it| table.store(it.id).is_some_and(|row| row.is_created))
        {
            let node = store_node(store.id);
            let name = format!("store-{}", store.id);
            names::learn(&[Member { id: node.0, name, ..Member::default() }]);
            directories.insert(node, DirectoryId(store.directory));
            addresses.insert(node, dial_address(&store.peer_url).to_owned());
        }
        *self.directories.write() = directories;
        self.peers.meet_stores(&addresses);
    }

    fn report_link(&self, store: StoreId, event: LinkEvent) {
        let Some((local, agent)) = self.local.get() else { return };
        local.link(store, event);
        if let Some(agent) = agent.upgrade() {
            agent.link(store, event);
        }
    }
}

impl StoreNetwork for Links {
    fn send(&self, to: StoreId, lane: PacketLane, packet: Bytes) -> bool {
        let member = self.members.read().get(&to).copied();
        let (Some(member), Some((local, _))) = (member, self.local.get()) else { return false };
        let lane = match lane {
            PacketLane::Urgent => Lane::Urgent,
            PacketLane::Bulk => Lane::Bulk,
        };
        let packet = StorePacket { from: local.store().0, to: to.0, body: packet };
        self.peers.send_packet(member, lane, packet)
    }

    fn is_in_transit(&self, to: StoreId, age: Duration) -> bool {
        let member = self.members.read().get(&to).copied();
        member.is_some_and(|member| self.peers.is_in_transit(member, age))
    }

    fn is_receiving(&self, from: StoreId) -> bool {
        let member = self.members.read().get(&from).copied();
        member.is_some_and(|member| self.peers.is_receiving(member))
    }
}

impl StoreInbox for Links {
    fn admits(&self, store: NodeId, info: PeerInfo) -> Admission {
        let is_known = self.directories.read().get(&store) == Some(&info.directory);
        if is_known { Admission::Admitted } else { Admission::OtherDirectory }
    }

    fn deliver_within(&self, deliver: &mut dyn FnMut()) {
        let Some((local, _)) = self.local.get() else { return deliver() };
        if let ((), Some(waker)) = local.without_wake(deliver) {
            waker.run_inline();
        }
    }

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
