//! The sockets to the other members. A message is a packet whose `from` field holds its channel.
//!
//! Transport events that rest on a peer's claim, such as a removal or a new address, are ignored.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::Result;
use bytes::Bytes;
use quorate_etcd_api::{backend::Backend, metrics::Metrics};
use quorate_etcd_bft_server::{BftChannel, BftHandle, BftPeers};
use quorate_etcd_server::ServerConfig;
use quorate_host::dial_address;
use quorate_net::{Config, Lane, Limits, PeerEvent, StorePacket, Transport, inquire};
use quorate_node::{Admission, DirectoryId, PeerInfo};
use quorate_raft::NodeId;
use quorate_tls::Tls;

use quorate_daemon::peers::{peer_counts::PeerCounts, sockets::limits};

/// The timeout for each step of fetching a peer's key certificate.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Large enough for a snapshot chunk, which may end with a role of more than 32 MiB.
const FRAME_BYTES: usize = 48 << 20;

#[derive(Debug)]
pub(super) struct BftSockets {
    transport: OnceLock<Transport>,
    tls: Option<Arc<Tls>>,
}

impl BftSockets {
    pub(super) fn new(config: &ServerConfig) -> Self {
        Self { transport: OnceLock::new(), tls: config.peer_tls.clone() }
    }

    /// Starts listening. Call it before the member's loop runs and registers the peers.
    pub(super) fn open(&self, config: &ServerConfig, handle: &BftHandle) -> Result<()> {
        let identity = handle.identity();
        let member = handle.clone();
        let take = move |from: NodeId, event| {
            if let PeerEvent::Store(packet) = event {
                match BftChannel::numbered(packet.from) {
                    Some(channel) => member.deliver(from.0, channel, packet.body),
                    None => member.refuse(from.0, "malformed"),
                }
            } else if let PeerEvent::Message(_) = event {
                member.refuse(from.0, "raft");
            }
        };
        let config = transport_config(config, identity.cluster_id, identity.member_id);
        let transport = Transport::start(config, |_, _| Admission::Admitted, take)?;
        let member = handle.clone();
        transport.serve_member_list(move |_| member.hello().unwrap_or_default());
        self.transport.get_or_init(|| transport);
        Ok(())
    }

    /// Copies the transport's counters to the metrics.
    pub(super) fn count(&self, counts: &mut PeerCounts, metrics: &Metrics) {
        if let Some(transport) = self.transport.get() {
            counts.copy(metrics, &transport.stats());
            let refusals = transport.refusals().into_iter();
            let refusals = refusals.map(|it| (it.kind, it.peer.map(|peer| peer.0), it.count));
            metrics.set_peer_refusals(refusals.collect());
        }
    }
}

impl BftPeers for BftSockets {
    fn send(&self, to: u64, channel: BftChannel, body: Bytes) {
        let lane = if channel == BftChannel::Engine { Lane::Urgent } else { Lane::Bulk };
        let packet = StorePacket { from: channel as u32, to: 0, body };
        // The engine retransmits lost messages that matter.
        let _ = self.transport.get().map(|it| it.send_packet(NodeId(to), lane, packet));
    }

    fn meet(&self, peers: &BTreeMap<u64, String>) {
        let peers = peers.iter().map(|(id, url)| (NodeId(*id), dial_address(url).to_owned()));
        if let Some(Err(error)) = self.transport.get().map(|it| it.meet(&peers.collect())) {
            tracing::error!(%error, "can't connect to some members");
        }
    }

    fn learn_names(&self, names: &BTreeMap<u64, String>) {
        if let Some(tls) = &self.tls {
            tls.learn_members(names.iter().map(|(id, name)| (*id, name.as_str())));
        }
    }

    fn hello_at(&self, url: &str) -> Result<Vec<u8>> {
        Ok(inquire(dial_address(url), None, self.tls.as_deref(), REPLY_TIMEOUT)?)
    }
}

pub(super) fn transport_config(config: &ServerConfig, cluster_id: u64, me: u64) -> Config {
    Config {
        me: NodeId(me),
        cluster_id,
        peer_info: PeerInfo { directory: DirectoryId::drawn(me), command_version: 1 },
        address: String::new(),
        listen: config.listen_peer.clone(),
        peers: BTreeMap::new(),
        tls: config.peer_tls.clone(),
        limits: Limits { frame_bytes_max: FRAME_BYTES, ..limits(config) },
    }
}
