//! The sockets to the other members, and to the stores that are not members.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use quorate_assembly::{StoreAnswers, StoreInbox, StorePeers};
use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_host::{InlineWork, Peers};
use quorate_net::{
    Config, Damaged, Lane, Limits, PeerEvent, StorePacket, Transport, is_store_node,
};
use quorate_node::{Admission, PeerInfo, PeerMessage};
use quorate_raft::{GroupId, NodeId};
use quorate_tasks::block_on;

use super::peer_counts::PeerCounts;

/// Takes some of the members' messages off their usual way, in both directions. It must not block.
pub trait PeerInterceptor: std::fmt::Debug + Send + Sync {
    /// Whether it has taken a message of this member, which is then not sent.
    fn diverts_outgoing(&self, to: NodeId, message: &PeerMessage) -> bool;

    /// Whether it has taken a peer's message, which is then not delivered.
    fn diverts_incoming(&self, from: NodeId, message: &PeerMessage) -> bool;
}

/// The connections to the other members, opened once the server can process their messages.
#[derive(Debug, Default)]
pub struct PeerSockets {
    transport: OnceLock<Transport>,
    interceptor: OnceLock<Arc<dyn PeerInterceptor>>,
}

impl Peers for PeerSockets {
    fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        if self.interceptor.get().is_some_and(|inbox| inbox.diverts_outgoing(to, &message)) {
            return true;
        }
        self.transport.get().is_some_and(|transport| transport.send(to, message).is_ok())
    }

    fn send_all(&self, messages: &mut Vec<(NodeId, PeerMessage)>) -> Vec<(GroupId, NodeId)> {
        if let Some(inbox) = self.interceptor.get() {
            messages.retain(|(to, message)| !inbox.diverts_outgoing(*to, message));
        }
        self.transport.get().map_or_default(|transport| transport.send_all(messages))
    }

    fn meet(&self, members: &BTreeMap<NodeId, String>, removed: &BTreeSet<NodeId>) -> bool {
        let Some(transport) = self.transport.get() else { return false };
        transport.part_from(removed);
        if let Err(error) = transport.meet(members) {
            tracing::error!(%error, "can't connect to some members");
        }
        true
    }

    fn is_in_transit(&self, to: NodeId, age: Duration) -> bool {
        self.transport.get().is_some_and(|transport| transport.is_in_transit(to, age))
    }

    fn is_receiving(&self, from: NodeId) -> bool {
        self.transport.get().is_some_and(|transport| transport.is_receiving(from))
    }

    fn relieve_readers(&self, patience: Duration) {
        if let Some(transport) = self.transport.get() {
            transport.relieve_readers(patience);
        }
    }
}

impl StorePeers for PeerSockets {
    fn meet_stores(&self, stores: &BTreeMap<NodeId, String>) {
        if let Some(Err(error)) =
            self.transport.get().map(|transport| transport.meet_stores(stores))
        {
            tracing::error!(%error, "can't connect to some stores");
        }
    }

    fn send_packet(&self, to: NodeId, lane: Lane, packet: StorePacket) -> bool {
        self.transport
            .get()
            .is_some_and(|transport| transport.send_packet(to, lane, packet).is_ok())
    }

    fn is_in_transit(&self, to: NodeId, age: Duration) -> bool {
        Peers::is_in_transit(self, to, age)
    }

    fn is_receiving(&self, from: NodeId) -> bool {
        Peers::is_receiving(self, from)
    }

    fn meet_members(&self, members: &BTreeMap<NodeId, String>) {
        self.meet(members, &BTreeSet::new());
    }
}

impl PeerSockets {
    /// Starts the transport. `answers` replies to the requests of joined stores.
    ///
    /// # Errors
    /// The address cannot be bound, or another process runs as this member.
    pub(crate) fn open(
        &self,
        config: &ServerConfig,
        handle: &Handle,
        store: Option<Arc<dyn StoreInbox>>,
        answers: Option<StoreAnswers>,
    ) -> anyhow::Result<()> {
        super::second_start::watch(config, handle)?;
        let identity = handle.membership();
        let config = Config {
            me: identity.me,
            cluster_id: identity.cluster_id,
            peer_info: handle.peer_info(),
            address: handle.own_address(),
            listen: config.listen_peer.clone(),
            peers: handle.first_peers()?,
            tls: config.peer_tls.clone(),
            limits: limits(config),
        };
        let admitter = handle.clone();
        let server = handle.clone();
        let stores = store.clone();
        let admits = move |peer, info: PeerInfo| match &stores {
            Some(stores) if is_store_node(peer) => {
                let admission = stores.admits(peer, info);
                if admission == Admission::Admitted {
                    admitter.note_joined_level(store_of_node(peer), Some(info.command_version));
                }
                admission
            }
            Some(_) | None => admitter.admits(peer, info),
        };
        let inbox = store.clone();
        let interceptor = self.interceptor.get().cloned();
        let take = move |from, event| {
            if let (Some(interceptor), PeerEvent::Message(message)) = (&interceptor, &event)
                && interceptor.diverts_incoming(from, message)
            {
                return;
            }
            take_in(&server, inbox.as_deref(), from, event);
        };
        let transport = Transport::start(config, admits, take)?;
        let server = handle.clone();
        transport.serve_member_list(move |damaged| {
            if let Some(Damaged { member, directory, .. }) = damaged {
                server.replace(member, directory);
            }
            server.roster()
        });
        let witness = handle.clone();
        let accused = handle.clone();
        transport.exchange_evidence(
            move |peer| witness.evidence_for(peer),
            move |caller, evidence, address| accused.take_evidence(caller, evidence, address),
        );
        let host = Arc::clone(handle.host());
        transport.deliver_within(move |deliver| {
            if let Some(store) = &store {
                // The store's packets share the lanes, and must not wait for the member's disk.
                return store
                    .deliver_within(&mut || host.without_wake(|| _ = deliver()).run_inline());
            }
            let mut lent = None;
            let waker = host.without_wake(|| lent = deliver());
            match lent {
                Some(Lane::Bulk) => waker.run_inline_with(InlineWork::WriteAndApply),
                Some(Lane::Urgent) => waker.run_inline_with(InlineWork::Apply),
                None => waker.run_inline(),
            }
        });
        if let Some(answers) = answers {
            let answer = move |question: &[u8]| block_on(answers(question.to_vec()));
            transport.answer_stores(move |question: &[u8]| answer(question).unwrap_or_default());
        }
        self.set(transport);
        Ok(())
    }

    /// Routes messages through `interceptor`. Call it once, before the loops of consensus run.
    pub fn intercept(&self, interceptor: Arc<dyn PeerInterceptor>) {
        debug_assert!(!self.is_intercepted() && self.transport.get().is_none());
        self.interceptor.get_or_init(|| interceptor);
    }

    pub(crate) fn is_intercepted(&self) -> bool {
        self.interceptor.get().is_some()
    }

    /// Installs the process's only transport.
    pub fn set(&self, transport: Transport) {
        self.transport.get_or_init(|| transport);
    }

    /// Copies the transport's counters to the metrics.
    pub(crate) fn count(&self, counts: &mut PeerCounts, metrics: &Metrics) {
        if let Some(transport) = self.transport.get() {
            let mut members = transport.stats();
            members.retain(|peer| !is_store_node(peer.node));
            counts.copy(metrics, &members);
            let refusals = transport.refusals().into_iter();
            let refusals = refusals.map(|it| (it.kind, it.peer.map(|peer| peer.0), it.count));
            metrics.set_peer_refusals(refusals.collect());
        }
    }
}

/// The transport's limits under these flags.
pub fn limits(config: &ServerConfig) -> Limits {
    let mut limits = Limits {
        speaks_http: config.speaks_http_to_peers,
        compressed_round_trip_min: config.compressed_round_trip_min,
        ..Limits::default()
    };
    if !config.compresses_for_peers {
        limits.compressed_bytes_min = usize::MAX;
    }
    limits
}

fn take_in(server: &Handle, store: Option<&dyn StoreInbox>, from: NodeId, event: PeerEvent) {
    let peer = || format!("{:x}", from.0);
    match event {
        PeerEvent::Disconnected(_) | PeerEvent::Gone if is_store_node(from) => {
            server.note_joined_level(store_of_node(from), None);
        }
        // A joined store's messages never reach the member.
        _ if is_store_node(from) => {}
        PeerEvent::Message(message) => return server.take_peer_message(from, message),
        PeerEvent::FoundAt(address) => return server.found_at(from, address),
        PeerEvent::Store(_) => {}
        PeerEvent::Connected(lane) => {
            tracing::debug!(peer = peer(), %lane, "connected");
            server.peer_connected(from);
        }
        PeerEvent::Gone => {
            tracing::info!(peer = peer(), "the member's process has ended");
            server.peer_gone(from);
        }
        PeerEvent::KnowsOtherDirectory => server.is_known_from_elsewhere(from),
        PeerEvent::Removed => server.is_removed(from),
        PeerEvent::Disconnected(lane) => {
            tracing::debug!(peer = peer(), %lane, "disconnected");
            server.peer_disconnected(from);
        }
    }
    if let Some(store) = store {
        store.take(from, event);
    }
}

/// The store's id in the lower half of a joined store's node id.
fn store_of_node(node: NodeId) -> u32 {
    u32::try_from(node.0 & u64::from(u32::MAX)).unwrap_or_default()
}
