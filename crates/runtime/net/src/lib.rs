//! Peer sockets: a checksummed binary stream between members.
//!
//! [`Transport`] carries [`PeerMessage`]s between the members of one cluster over TCP. It knows addresses, frames and
//! limits; it does not know what the messages mean, and it keeps nothing: a message may be lost, and the Raft core sends
//! again what matters.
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
//! What holds:
//! - [`Transport::send`] never waits. A queue is bounded by count and bytes; when it is full, or nothing is connected, the
//!   message is refused and the caller is told.
//! - The two lanes share neither queue nor socket, so a vote never stands behind a snapshot.
//! - Messages of one lane arrive in the order they were sent for as long as one connection lives; none arrives changed.
//! - Whatever an unauthenticated client sends costs a kilobyte and a second, and ends in a closed connection. Such clients hold no slot that a
//!   member needs, and cause one line of the log in a while.
//! - What a frame announces reserves nothing: memory follows what has come, and is given back.
//! - A member that is back is dialled at once: its own dial wakes ours. One whose process has ended is known to have gone within milliseconds.
//!
//! With [`Limits::speaks_http`] the same goes as HTTP requests with JSON bodies, which `curl` and people can read.
//!
//! With [`Config::tls`] all of it goes under TLS at addresses with `https://` or `unixs://`, and every caller needs a certificate there before anything else.
//!
//! Left out for now: more than one version of the protocol at a time, and the shrinking of payloads: an entry kept in memory keeps the 64 KiB buffer it came in with its neighbours.

mod accept;
mod address;
mod compression;
mod config;
mod dial;
mod dictionary;
pub mod frame;
pub mod handshake;
mod http;
mod inquiry;
mod joined_stores;
#[cfg(feature = "tls")]
mod layered;
pub mod outgoing;
mod peer_connection;
mod quality;
mod queue;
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
};

pub use address::{PeerListener, host_of, socket_path};
pub use config::{Config, Limits};
pub use handshake::Lane;
pub use inquiry::{Damaged, InquiryError, ROSTER_BYTES_MAX, inquire};
pub use joined_stores::{STORE_QUESTION_BYTES_MAX, ask_member, is_store_node, store_node};
pub use queue::SendError;
use quorate_node::{Admission, PeerInfo, PeerMessage};
use quorate_raft::{GroupId, NodeId};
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

/// What comes from a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerEvent {
    /// A message of the peer, whole and with a good checksum.
    Message(PeerMessage),
    /// A packet of the peer's store.
    Store(StorePacket),
    /// Our connection to it stands: messages of this lane are taken from now on.
    Connected(Lane),
    /// Our connection to it is gone; messages of this lane that were sent just before may be lost.
    Disconnected(Lane),
    /// Its process has ended, it seems: no connection stands, in neither direction, and nobody
    /// listens where it did.
    Gone,
    /// It knows this member from another data directory than the one this process speaks from.
    KnowsOtherDirectory,
    /// It says that this member was removed from the cluster.
    Removed,
    /// Somebody who says to be a member of this cluster is found at this address (`host:port`), and
    /// that is not known here. It is turned away, unless only its address is new, until
    /// [`Transport::meet`] has it.
    FoundAt(String),
}

/// Why a transport could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The address can't be listened on.
    #[error("listen for peers on {address}")]
    Listen {
        /// The address to listen on, as configured.
        address: String,
        /// Why the system refused.
        #[source]
        source: io::Error,
    },
    /// The system gives no more threads.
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
    /// `door` says whether a member with this info may be talked to. It is asked in both directions
    /// before any message is exchanged, and may wait for the disk.
    ///
    /// `inbox` is called from the transport's threads, several at a time. It may wait: that holds
    /// back one connection of one peer, and in the end that peer's queue. It must not drop the
    /// transport.
    ///
    /// # Errors
    /// [`Error`]: nothing runs then.
    pub fn start(
        config: Config,
        door: impl Fn(NodeId, PeerInfo) -> Admission + Send + Sync + 'static,
        inbox: impl Fn(NodeId, PeerEvent) + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let listeners = config.listen.iter().map(|address| PeerListener::bind(address));
        let listeners = listeners.collect::<Result<Vec<_>, Error>>()?;
        Self::start_on(listeners, config, door, inbox)
    }

    /// Like [`Transport::start`], on sockets that listen already; `config.listen` is not looked at.
    ///
    /// # Errors
    /// [`Error`]: nothing runs then.
    pub fn start_on(
        listeners: Vec<impl Into<PeerListener>>,
        config: Config,
        door: impl Fn(NodeId, PeerInfo) -> Admission + Send + Sync + 'static,
        inbox: impl Fn(NodeId, PeerEvent) + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let listeners: Vec<Arc<PeerListener>> =
            listeners.into_iter().map(|listener| Arc::new(listener.into())).collect();
        let is_plain = listeners.iter().any(|listener| listener.1 == Security::Plain);
        let security = if is_plain { Security::Plain } else { Security::Tls };
        let peers = config.peers.clone();
        let shared = Arc::new(Shared::new(config, security, Box::new(door), Box::new(inbox)));
        let transport = Self { shared, listeners };
        transport.meet(&peers)?;
        transport.listen().map_err(Error::Thread)?;
        Ok(transport)
    }

    /// Has `roster` say who the members are, to whoever [asks](inquire) from outside: at most
    /// [`ROSTER_BYTES_MAX`]. It is told of a member of this cluster that says to be damaged and has
    /// no connection here. The first one stays.
    pub fn serve_member_list(
        &self,
        roster: impl Fn(Option<Damaged>) -> Vec<u8> + Send + Sync + 'static,
    ) {
        // Set before: it stays.
        let _ = self.shared.roster.set(Box::new(roster));
    }

    /// Has `answers` reply to the [questions](ask_member) of stores that are not members, with at
    /// most [`ROSTER_BYTES_MAX`]. It may wait, and must bound how many calls do. The first one stays.
    pub fn answer_stores(&self, answers: impl Fn(&[u8]) -> Vec<u8> + Send + Sync + 'static) {
        self.shared.store_answers.get_or_init(|| Box::new(answers));
    }

    /// Has the messages that came with one read handed over inside `delivery`, which must call what
    /// it is given: so the receiver knows when no more is at hand. The first one stays.
    pub fn deliver_within(&self, delivery: impl Fn(&mut dyn FnMut()) + Send + Sync + 'static) {
        self.shared.delivery.get_or_init(|| Box::new(delivery));
    }

    /// Sends `message` to `to`, at once or when its turn comes; never waits.
    ///
    /// # Errors
    /// [`SendError`]: the message is gone, and the Raft core should hear that the peer is unreachable.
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

    /// Sends each of `messages`, and takes them out: those to one peer in one piece, where they are
    /// small, but in their order on each lane. Answers whose could not be sent, and to whom.
    pub fn send_all(&self, messages: &mut Vec<(NodeId, PeerMessage)>) -> Vec<(GroupId, NodeId)> {
        let mut lost = Vec::new();
        while let Some((to, first)) = messages.first() {
            let (to, is_urgent) = (*to, first.is_urgent());
            let is_alike = |(other, message): &mut (NodeId, PeerMessage)| {
                *other == to && message.is_urgent() == is_urgent
            };
            let batch: Vec<_> =
                messages.extract_if(.., is_alike).map(|(_, message)| message).collect();
            if let [_, _, ..] = &*batch {
                lost.extend(self.send_together(to, batch).into_iter().map(|group| (group, to)));
                continue;
            }
            for message in batch {
                let group = message.group();
                if self.send(to, message).is_err() {
                    lost.extend(group.map(|group| (group, to)));
                }
            }
        }
        lost
    }

    /// Messages of one lane to one peer. Answers whose could not be sent.
    fn send_together(&self, to: NodeId, batch: Vec<PeerMessage>) -> Vec<GroupId> {
        let Some(peer) = self.shared.peer(to) else {
            return batch.iter().filter_map(PeerMessage::group).collect();
        };
        let lane = if batch.first().is_some_and(PeerMessage::is_urgent) {
            Lane::Urgent
        } else {
            Lane::Bulk
        };
        let bytes_max = self.shared.config.limits.frame_bytes_max;
        let sized = batch.into_iter().map(|message| (wire::size_estimate(&message), message));
        let (sent, too_large): (Vec<_>, Vec<_>) = sized.partition(|(bytes, _)| *bytes <= bytes_max);
        let mut lost: Vec<_> =
            too_large.iter().filter_map(|(_, message)| message.group()).collect();
        lost.extend(peer.connection(lane).send_all(sent, &peer.counters));
        Counters::add(&peer.counters.send_failures, lost.len());
        lost
    }

    /// What passed between this member and each peer so far.
    pub fn stats(&self) -> Vec<PeerStats> {
        let now_ns = self.shared.now_ns();
        self.shared.peers().iter().map(|(node, peer)| peer.counters.read(*node, now_ns)).collect()
    }

    /// The connections and frames that were refused, by kind and peer.
    pub fn refusals(&self) -> Vec<RefusalCount> {
        self.shared.refusals.read(|node| self.shared.peer(node).is_some())
    }

    /// How many connections from outside have not said who they are.
    pub fn unauthenticated(&self) -> usize {
        self.shared.unauthenticated.count()
    }

    /// The bound TCP addresses, with the ports that the system chose for port 0.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.iter().filter_map(|it| it.0.local_addr().ok()?.as_socket()).collect()
    }

    /// These were members and are none any more: whoever of them calls is told so.
    pub fn part_from(&self, removed: &BTreeSet<NodeId>) {
        self.shared.removed.write().clone_from(removed);
    }

    /// These are the other members from now on, `host:port` each: who is new is dialled, whoever is
    /// none any more is let go of, and one that is found elsewhere is dialled there once its
    /// connection breaks. This member itself may be among them.
    ///
    /// # Errors
    /// [`Error::Thread`]: some are not dialled.
    pub fn meet(&self, members: &BTreeMap<NodeId, String>) -> Result<(), Error> {
        self.dial(self.shared.meet(members, |node| !is_store_node(node)))
    }

    /// The same for the stores that are not members, by their [`store_node`] ids.
    ///
    /// # Errors
    /// [`Error::Thread`]: some are not dialled.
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
