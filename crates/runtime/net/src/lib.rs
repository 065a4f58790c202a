//! Peer sockets: a checksummed binary stream between members.
//!
//! [`Transport`] carries [`PeerMessage`]s between the members of one cluster over TCP. It knows
//! addresses, frames and limits; it neither interprets nor stores messages. A message may be lost;
//! the Raft core retransmits what it needs.
//!
//! ```text
//!  send(to, message)          lanes             threads            sockets
//!      |                 +--> urgent ---> writer, pong reader ---> votes, heartbeats, reads, acknowledgements
//!      +-- per peer -----+
//!                        +--> bulk   ---> writer, pong reader ---> appends, forwards, snapshots
//!
//!  A small message goes to its socket at once when nothing waits before it; the writer has the rest.
//!
//!  inbox(from, event) <------------------- one reader for each connection <--- listener
//! ```
//!
//! Guarantees:
//! - [`Transport::send`] never blocks. A queue is bounded by count and bytes; when it is full, or
//!   nothing is connected, the call returns an error.
//! - The two lanes share neither queue nor socket, so a vote never waits behind a snapshot.
//! - Within one connection, a lane's messages arrive in the order sent, and never corrupted.
//! - An unauthenticated client costs at most a kilobyte and a second before its connection is
//!   closed. Such clients hold no slot that a member needs, and their log lines are rate-limited.
//! - A frame's announced length reserves no memory. Buffers grow with the bytes received, and
//!   shrink again.
//! - A connection lives for as long as bytes arrive at its other end, however large a frame is and
//!   however thin the link.
//! - A returning member is dialled at once, because its inbound connection ends the back-off. The
//!   end of a peer's process is detected within milliseconds.
//!
//! With [`Limits::speaks_http`] the messages are HTTP requests with JSON bodies, which `curl` and
//! humans can read.
//!
//! With [`Config::tls`], connections to `https://` or `unixs://` addresses use TLS, and every
//! caller must first present a certificate. A connection ends when its certificate is revoked.
//!
//! Left out: more than one protocol version at a time, and copying payloads out of the receive
//! buffer, so an entry in memory pins the 64 KiB buffer that it arrived in.

mod accept;
mod address;
mod compression;
mod config;
mod dial;
#[cfg_attr(not(feature = "zstd"), path = "no_dictionary.rs")]
mod dictionary;
mod evidence;
pub mod frame;
pub mod handshake;
#[cfg_attr(not(feature = "http"), path = "no_http.rs")]
mod http;
mod inquiry;
mod joined_stores;
#[cfg(feature = "tls")]
mod layered;
mod liveness;
pub mod outgoing;
mod peer_connection;
mod quality;
mod queue;
mod reader;
mod refusals;
mod scheme;
mod shared;
mod slow_link;
mod stats;
mod store_packet;
#[cfg_attr(not(feature = "tls"), path = "plain_stream.rs")]
mod stream;
mod unauthenticated;
pub mod wire;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

pub use address::{PeerListener, host_of, socket_path};
pub use config::{Config, Limits};
pub use handshake::Lane;
pub use inquiry::{Damaged, InquiryError, ROSTER_BYTES_MAX, inquire};
pub use joined_stores::{STORE_QUESTION_BYTES_MAX, ask_member, is_store_node, store_node};
pub use liveness::{LinkLiveness, ReceiptTimer};
pub use queue::SendError;
use quorate_node::{Admission, PeerInfo, PeerMessage};
use quorate_raft::{GroupId, Mono, NodeId};
pub use quorate_socket::{canonical_address, listen_tcp};
pub use refusals::RefusalCount;
pub use stats::PeerStats;
pub use store_packet::StorePacket;
pub use stream::Tls;

use crate::{
    address::Security,
    shared::{Peer, Shared},
    stats::Counters,
    wire::Body,
};

/// A message from a peer, or a change in its connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerEvent {
    /// A message of the peer, whole and with a good checksum.
    Message(PeerMessage),
    /// A packet of the peer's store.
    Store(StorePacket),
    /// The outbound connection of this lane is up and accepts messages.
    Connected(Lane),
    /// The outbound connection of this lane is down. Messages sent just before may be lost.
    Disconnected(Lane),
    /// The peer's process appears to have ended: there is no connection in either direction, and
    /// its address has no listener.
    Gone,
    /// The peer has recorded a different data directory for this member.
    KnowsOtherDirectory,
    /// It says that this member was removed from the cluster.
    Removed,
    /// A caller that claims to be a member of this cluster advertises this unknown address
    /// (`host:port`). Unless it is a known member that has moved, it is refused until
    /// [`Transport::meet`] lists it.
    FoundAt(String),
}

/// The reason that a transport could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The address can't be listened on.
    #[error("listen for peers on {address}")]
    Listen {
        /// The address to listen on, as configured.
        address: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A thread could not be spawned.
    #[error("start a thread for peer connections")]
    Thread(#[source] io::Error),
}

/// The peer sockets of one member. Dropping it ends all connections and waits for all its threads.
#[derive(Debug)]
pub struct Transport {
    shared: Arc<Shared>,
    listeners: Vec<Arc<PeerListener>>,
}

impl Transport {
    /// Listens, and begins to dial every peer.
    ///
    /// `door` decides whether to admit a member with the given peer info. It is called for both
    /// directions before any message is exchanged, and may block on the disk.
    ///
    /// `inbox` is called concurrently from the transport's threads. It may block, which stalls one
    /// connection of one peer and eventually fills that peer's queue. It must not drop the
    /// transport.
    ///
    /// # Errors
    /// [`Error`]; nothing is left running.
    pub fn start(
        config: Config,
        door: impl Fn(NodeId, PeerInfo) -> Admission + Send + Sync + 'static,
        inbox: impl Fn(NodeId, PeerEvent) + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let listeners = config.listen.iter().map(|address| PeerListener::bind(address));
        let listeners = listeners.collect::<Result<Vec<_>, Error>>()?;
        Self::start_on(listeners, config, door, inbox)
    }

    /// Like [`Transport::start`], on sockets that listen already; `config.listen` is ignored.
    ///
    /// # Errors
    /// [`Error`]; nothing is left running.
    pub fn start_on(
        listeners: Vec<impl Into<PeerListener>>,
        config: Config,
        door: impl Fn(NodeId, PeerInfo) -> Admission + Send + Sync + 'static,
        inbox: impl Fn(NodeId, PeerEvent) + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let listeners: Vec<Arc<PeerListener>> =
            listeners.into_iter().map(|listener| Arc::new(listener.into())).collect();
        let is_plain = listeners.iter().any(|listener| listener.security == Security::Plain);
        let security = if is_plain { Security::Plain } else { Security::Tls };
        let peers = config.peers.clone();
        let shared = Arc::new(Shared::new(config, security, Box::new(door), Box::new(inbox)));
        let transport = Self { shared, listeners };
        transport.meet(&peers)?;
        transport.listen().map_err(Error::Thread)?;
        Ok(transport)
    }

    /// Sets the callback that returns the member list, at most [`ROSTER_BYTES_MAX`], to
    /// [inquiries](inquire) from outside. Its argument names a member of this cluster that reports
    /// damage and has no connection here. Only the first call has an effect.
    pub fn serve_member_list(
        &self,
        roster: impl Fn(Option<Damaged>) -> Vec<u8> + Send + Sync + 'static,
    ) {
        // Keep a callback that is already set.
        let _ = self.shared.roster.set(Box::new(roster));
    }

    /// Sets the callback that replies to the [questions](ask_member) of stores that are not
    /// members, with at most [`ROSTER_BYTES_MAX`]. It may block, and must bound the number of
    /// blocked calls. Only the first call has an effect.
    pub fn answer_stores(&self, answers: impl Fn(&[u8]) -> Vec<u8> + Send + Sync + 'static) {
        self.shared.store_answers.get_or_init(|| Box::new(answers));
    }

    /// Wraps the delivery of each read's messages in `delivery`, which must call its argument. The
    /// receiver thus learns where a batch ends. Only the first call has an effect.
    ///
    /// If the argument returns the connection's lane, no further input is waiting and the thread is
    /// lent: `delivery` may then block, provided that [`Transport::relieve_readers`] is called.
    pub fn deliver_within(
        &self,
        delivery: impl Fn(&mut dyn FnMut() -> Option<Lane>) + Send + Sync + 'static,
    ) {
        self.shared.delivery.get_or_init(|| Box::new(delivery));
    }

    /// Gives a new thread each connection whose reader has been [lent](Self::deliver_within) for
    /// `patience` or longer.
    pub fn relieve_readers(&self, patience: Duration) {
        reader::relieve(&self.shared, patience);
    }

    /// Shows `watcher` the handshake of each caller that passes the checks of TLS and is then
    /// refused, as one of another cluster is. Only the first call has an effect.
    pub fn watch_refusals(&self, watcher: impl Fn(&handshake::Hello) + Send + Sync + 'static) {
        self.shared.refusal_watcher.get_or_init(|| Box::new(watcher));
    }

    /// Lets a member hear callers that it does not know. A caller that a peer refuses as unknown
    /// sends what `give` returns for that peer, if it fits a handshake. There `take` gets it, with
    /// the caller's id and address. Only the first call has an effect.
    pub fn exchange_evidence(
        &self,
        give: impl Fn(NodeId) -> Option<bytes::Bytes> + Send + Sync + 'static,
        take: impl Fn(NodeId, &[u8], &str) + Send + Sync + 'static,
    ) {
        let hooks = || evidence::EvidenceHooks { give: Box::new(give), take: Box::new(take) };
        self.shared.evidence.get_or_init(hooks);
    }

    /// Sends `message` to `to`, or queues it. Never blocks.
    ///
    /// # Errors
    /// [`SendError`]: the message is dropped. Report the peer to the Raft core as unreachable.
    pub fn send(&self, to: NodeId, message: PeerMessage) -> Result<(), SendError> {
        let lane = if message.is_urgent() { Lane::Urgent } else { Lane::Bulk };
        let bytes = wire::size_estimate(&message);
        self.send_body(to, lane, Body::Message(message), bytes)
    }

    /// Sends a packet to the store of member `to`, through the same queue as the lane's messages.
    ///
    /// # Errors
    /// [`SendError`]: the packet is lost.
    pub fn send_packet(
        &self,
        to: NodeId,
        lane: Lane,
        packet: StorePacket,
    ) -> Result<(), SendError> {
        let bytes = wire::MESSAGE_BYTES + packet.body.len();
        self.send_body(to, lane, Body::Store(packet), bytes)
    }

    fn send_body(&self, to: NodeId, lane: Lane, body: Body, bytes: usize) -> Result<(), SendError> {
        let peer = self.shared.peer(to).ok_or(SendError::UnknownPeer)?;
        let outcome = if bytes > self.shared.config.limits.frame_bytes_max {
            Err(SendError::TooLarge(bytes))
        } else {
            peer.connection(lane).send(body, bytes, &peer.counters)
        };
        if outcome.is_err() {
            Counters::add(&peer.counters.send_failures, 1);
        }
        outcome
    }

    /// Drains and sends `messages`. Small messages to the same peer are written together, and each
    /// lane keeps its order. Returns the group and peer of each message that could not be sent.
    pub fn send_all(&self, messages: &mut Vec<(NodeId, PeerMessage)>) -> Vec<(GroupId, NodeId)> {
        let mut lost = Vec::new();
        while let Some((to, first)) = messages.first() {
            let to = *to;
            let is_urgent = first.is_urgent();
            let is_alike = |(other, message): &(NodeId, PeerMessage)| {
                *other == to && message.is_urgent() == is_urgent
            };
            if messages.iter().skip(1).any(is_alike) {
                let batch = messages.extract_if(.., |one| is_alike(one));
                let batch = batch.map(|(_, message)| (wire::size_estimate(&message), message));
                let lane = if is_urgent { Lane::Urgent } else { Lane::Bulk };
                let refused = self.send_together(to, lane, batch.collect());
                lost.extend(refused.into_iter().map(|group| (group, to)));
                continue;
            }
            let (_, message) = messages.remove(0);
            let group = message.group();
            if self.send(to, message).is_err() {
                lost.extend(group.map(|group| (group, to)));
            }
        }
        lost
    }

    /// Sends messages, each with its estimated size, on one lane to one peer. Returns the groups of
    /// those that could not be sent.
    fn send_together(
        &self,
        to: NodeId,
        lane: Lane,
        mut batch: Vec<(usize, PeerMessage)>,
    ) -> Vec<GroupId> {
        let Some(peer) = self.shared.peer(to) else {
            return batch.iter().filter_map(|(_, message)| message.group()).collect();
        };
        let bytes_max = self.shared.config.limits.frame_bytes_max;
        let too_large = batch.extract_if(.., |(bytes, _)| *bytes > bytes_max);
        let mut lost: Vec<_> = too_large.filter_map(|(_, message)| message.group()).collect();
        lost.extend(peer.connection(lane).send_all(batch, &peer.counters));
        Counters::add(&peer.counters.send_failures, lost.len());
        lost
    }

    /// Whether data that was given to the bulk lane `age` ago may still be on its way to `to`, over
    /// a connection that is alive. To send it again would only make the link slower.
    pub fn is_in_transit(&self, to: NodeId, age: Duration) -> bool {
        let age_ns = age.as_nanos().try_into().unwrap_or(u64::MAX);
        let sent_at = Mono(self.shared.now_ns().saturating_sub(age_ns));
        let link = self.shared.peer(to).and_then(|it| *it.connection(Lane::Bulk).liveness.lock());
        link.is_some_and(|link| link.is_in_transit(sent_at))
    }

    /// Whether bulk data has been arriving from `from` for seconds, and more waits behind it.
    pub fn is_receiving(&self, from: NodeId) -> bool {
        let timer = self.shared.peer(from).and_then(|peer| *peer.bulk_receipts.lock());
        timer.is_some_and(|timer| timer.is_receiving(Mono(self.shared.now_ns())))
    }

    /// The traffic counters for each peer.
    pub fn stats(&self) -> Vec<PeerStats> {
        let now_ns = self.shared.now_ns();
        self.shared.peers().iter().map(|(node, peer)| peer.counters.read(*node, now_ns)).collect()
    }

    /// The connections and frames that were refused, by kind and peer.
    pub fn refusals(&self) -> Vec<RefusalCount> {
        self.shared.refusals.read(|node| self.shared.peer(node).is_some())
    }

    /// The number of inbound connections that have not completed the handshake.
    pub fn unauthenticated(&self) -> usize {
        self.shared.unauthenticated.count()
    }

    /// The bound TCP addresses, with the ports that the system chose for port 0.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.iter().filter_map(|it| it.socket.local_addr().ok()?.as_socket()).collect()
    }

    /// Sets the removed members. A removed member that dials in is informed of its removal.
    pub fn part_from(&self, removed: &BTreeSet<NodeId>) {
        self.shared.removed.write().clone_from(removed);
    }

    /// Sets the members and their `host:port`. New members are dialled, dropped ones are
    /// disconnected, and one that has moved is dialled at its new address once its connection
    /// breaks. The map may include this member.
    ///
    /// # Errors
    /// [`Error::Thread`]: some peers are not dialled.
    pub fn meet(&self, members: &BTreeMap<NodeId, String>) -> Result<(), Error> {
        self.dial(self.shared.meet(members, |node| !is_store_node(node)))
    }

    /// Like `meet`, for the stores that are not members, by their [`store_node`] ids.
    ///
    /// # Errors
    /// [`Error::Thread`]: some peers are not dialled.
    pub fn meet_stores(&self, stores: &BTreeMap<NodeId, String>) -> Result<(), Error> {
        self.dial(self.shared.meet(stores, is_store_node))
    }

    fn dial(&self, peers: Vec<(NodeId, Arc<Peer>)>) -> Result<(), Error> {
        for (node, peer) in peers {
            for lane in [Lane::Urgent, Lane::Bulk] {
                let peer = Arc::clone(&peer);
                let keep = move |shared: &Arc<Shared>| dial::keep(shared, node, &peer, lane);
                self.shared.spawn("peer-writer", keep).map_err(Error::Thread)?;
            }
        }
        Ok(())
    }

    fn listen(&self) -> io::Result<()> {
        for listener in self.listeners.iter().map(Arc::clone) {
            self.shared.spawn("peer-listener", move |shared| accept::listen(shared, &listener))?;
        }
        Ok(())
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.shared.stop();
        for listener in &self.listeners {
            listener.wake();
        }
        self.shared.join();
    }
}
