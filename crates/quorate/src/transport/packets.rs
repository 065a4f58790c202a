//! A program's own transport. It has no connections, so each packet carries the handshake: the
//! cluster, both nodes, and the sender's directory and address.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};
use quorate_host::Peers;
use quorate_net::{
    Damaged, Limits,
    frame::HEADER_BYTES,
    outgoing::Outgoing,
    wire::{self, Body},
};
use quorate_node::{Admission, DirectoryId, PeerInfo, PeerMessage};
use quorate_raft::NodeId;

use super::{Link, PATIENCE};
use crate::{
    BoxError, Config,
    codec::{Decoder, Encoder, unseal},
    process::Process,
    threads::as_own,
};

const VERSION: u8 = 1;
/// The interval between greetings to each peer. A peer that is silent for three of them counts as
/// disconnected.
const GREETING_INTERVAL: Duration = Duration::from_secs(1);

/// Carries packets between members, for [`Config::transport`].
///
/// It may lose, duplicate, delay and reorder packets, and the library detects corrupted ones. A
/// packet is delivered whole, and may be as large as 64 MiB. Keeping the order to each address is
/// much faster. The transport must authenticate senders: any sender of a packet is trusted as a
/// member.
///
/// ```
/// use std::{collections::HashMap, sync::{Arc, Mutex, mpsc}};
/// use quorate::{BoxError, PeerInbox, PeerTransport};
///
/// /// Members in one process, with a channel to each address.
/// #[derive(Clone, Debug, Default)]
/// struct Channels(Arc<Mutex<HashMap<String, mpsc::SyncSender<Vec<u8>>>>>);
///
/// impl PeerTransport for Channels {
///     fn start(&self, address: &str, inbox: PeerInbox) -> Result<(), BoxError> {
///         let (sender, packets) = mpsc::sync_channel::<Vec<u8>>(1024);
///         std::thread::spawn(move || packets.iter().for_each(|packet| inbox.deliver(packet)));
///         self.0.lock().unwrap().insert(address.to_owned(), sender);
///         Ok(())
///     }
///
///     fn send(&self, to: &str, packet: Vec<u8>) -> bool {
///         self.0.lock().unwrap().get(to).is_some_and(|sender| sender.try_send(packet).is_ok())
///     }
///
///     fn stop(&self, address: &str) {
///         self.0.lock().unwrap().remove(address);
///     }
/// }
/// ```
pub trait PeerTransport: fmt::Debug + Send + Sync + 'static {
    /// From now on, passes the packets for this member's `address` to `inbox`.
    ///
    /// # Errors
    /// The member does not start.
    fn start(&self, address: &str, inbox: PeerInbox) -> Result<(), BoxError>;

    /// Queues a packet, and returns `false` if it is known to be lost. It runs on the member's
    /// threads, so it must neither block nor [deliver](PeerInbox::deliver) by itself.
    fn send(&self, to: &str, packet: Vec<u8>) -> bool;

    /// The member at `address` has ended. Its inbox drops whatever still comes.
    fn stop(&self, address: &str);
}

/// Receives the packets for one member. It does not keep the member running.
#[derive(Clone, Debug)]
pub struct PeerInbox(Weak<Packets>);

impl PeerInbox {
    /// Passes on a packet that another member [sent](PeerTransport::send); a malformed one is
    /// dropped. It may send, and waits for the disk at the first contact with a peer.
    pub fn deliver(&self, packet: Vec<u8>) {
        if let Some(packets) = self.0.upgrade() {
            as_own(|| packets.take(&packet.into()));
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Greeting = 0,
    Message = 1,
    /// Asks for the roster; with a sender, for its replacement too.
    Question = 2,
    Roster = 3,
    /// The receiver is known with another directory.
    OtherDirectory = 4,
    /// The receiver was removed.
    Removed = 5,
}

/// The header of every packet.
#[derive(Debug)]
struct Header {
    kind: Kind,
    cluster_id: u64,
    from: NodeId,
    to: NodeId,
    peer_info: PeerInfo,
    address: String,
}

impl Header {
    fn packet(&self, body: &[u8]) -> Vec<u8> {
        Encoder::collect(|to| {
            to.u8(VERSION).u8(self.kind as u8).u64(self.cluster_id).u64(self.from.0).u64(self.to.0);
            to.u64(self.peer_info.directory.0).u8(self.peer_info.command_version);
            to.bytes(&self.address).raw(body).seal()
        })
    }

    fn open(packet: &[u8]) -> Option<(Self, &[u8])> {
        use Kind::{Greeting, Message, OtherDirectory, Question, Removed, Roster};
        Decoder::whole(unseal(packet)?.strip_prefix(&[VERSION])?, |from| {
            let kinds = [Greeting, Message, Question, Roster, OtherDirectory, Removed];
            let header = Self {
                kind: *kinds.get(usize::from(from.u8()?))?,
                cluster_id: from.u64()?,
                from: from.node()?,
                to: from.node()?,
                peer_info: PeerInfo {
                    directory: DirectoryId(from.u64()?),
                    command_version: from.u8()?,
                },
                address: from.text()?,
            };
            Some((header, from.rest()))
        })
    }
}

#[derive(Debug)]
pub(super) struct Packets {
    transport: Arc<dyn PeerTransport>,
    address: String,
    process: RwLock<Option<Arc<Process>>>,
    peers: Mutex<PeerTable>,
    /// The pending roster requests, by address.
    rosters: Mutex<BTreeMap<String, Option<Vec<u8>>>>,
    roster_arrived: Condvar,
}

#[derive(Debug, Default)]
struct PeerTable {
    addresses: BTreeMap<NodeId, String>,
    removed: BTreeSet<NodeId>,
    /// The peers that count as connected, and when each was heard last.
    heard_at: BTreeMap<NodeId, Instant>,
    greeted_at: Option<Instant>,
}

impl Packets {
    pub(super) fn start(
        config: &Config,
        transport: Arc<dyn PeerTransport>,
    ) -> anyhow::Result<Arc<Self>> {
        let this = Arc::new(Self {
            transport,
            address: config.address(),
            process: RwLock::default(),
            peers: Mutex::default(),
            rosters: Mutex::default(),
            roster_arrived: Condvar::new(),
        });
        let started = this.transport.start(&this.address, PeerInbox(Arc::downgrade(&this)));
        started.map_err(|error| anyhow!(error)).context("start the transport")?;
        Ok(this)
    }

    fn process(&self) -> Option<Arc<Process>> {
        self.process.read().clone()
    }

    /// Sends a packet. Only members get this one's directory id, which would allow impersonation.
    fn post(&self, process: &Process, kind: Kind, to: NodeId, address: &str, body: &[u8]) -> bool {
        let identity = &process.host.identity;
        let mut peer_info = process.host.peer_info();
        if !matches!(kind, Kind::Greeting | Kind::Message) {
            peer_info.directory = DirectoryId(0);
        }
        let cluster_id = identity.cluster_id;
        let from = identity.me;
        let header =
            Header { kind, cluster_id, from, to, peer_info, address: self.address.clone() };
        self.transport.send(address, header.packet(body))
    }

    fn take(&self, packet: &Bytes) {
        let Some((header, body)) = Header::open(packet) else {
            return tracing::debug!(bytes = packet.len(), "a malformed packet is dropped");
        };
        let Header { kind, cluster_id, from, to, peer_info, ref address } = header;
        if kind == Kind::Roster {
            self.rosters.lock().entry(header.address).and_modify(|it| *it = Some(body.to_vec()));
            self.roster_arrived.notify_all();
            return;
        }
        let Some(process) = self.process() else { return };
        let _span = process.span.enter();
        let host = &process.host;
        let is_ours = cluster_id == host.identity.cluster_id;
        let (is_known, is_removed, is_connected) = {
            let PeerTable { addresses, removed, heard_at, .. } = &*self.peers.lock();
            (
                addresses.get(&from) == Some(address),
                removed.contains(&from),
                heard_at.contains_key(&from),
            )
        };
        let reply = |kind, body: &[u8]| self.post(&process, kind, from, address, body);
        if kind == Kind::Question {
            let damaged = Damaged { cluster_id, member: from, directory: peer_info.directory };
            reply(Kind::Roster, &process.roster((is_ours && !is_connected).then_some(damaged)));
        } else if !is_ours || to != host.identity.me {
            tracing::debug!(address, "a packet for another cluster or member is dropped");
            process.note_refused(from, address);
        } else if kind == Kind::OtherDirectory {
            process.refused_by(from);
        } else if kind == Kind::Removed {
            host.is_removed(from);
        } else if is_removed {
            reply(Kind::Removed, &[]);
        } else if !is_known && process.is_reached_elsewhere(from, address) {
            tracing::debug!(address, "a packet of a second process of a member is dropped");
        } else {
            if !is_known {
                process.found_at(from, address.clone());
                if !self.peers.lock().addresses.contains_key(&from) {
                    return process.note_refused(from, address);
                }
            }
            match host.admits(from, peer_info) {
                Admission::Admitted => {
                    self.take_admitted(&process, from, &packet.slice_ref(body));
                    if kind == Kind::Greeting || !is_connected {
                        process.set_reached(from, is_known);
                    }
                }
                Admission::OtherDirectory => drop(reply(Kind::OtherDirectory, &[])),
                Admission::Unavailable => {}
            }
        }
    }

    fn take_admitted(&self, process: &Arc<Process>, from: NodeId, body: &Bytes) {
        if self.peers.lock().heard_at.insert(from, Instant::now()).is_none() {
            process.peer_connected(from);
        }
        if let Ok(Body::Message(message)) = wire::decode(body) {
            process.take_message(from, message);
        }
    }
}

impl Peers for Packets {
    fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        let address = self.peers.lock().addresses.get(&to).cloned();
        let (Some(address), Some(process)) = (address, self.process()) else { return false };
        let mut outgoing = Outgoing::new(Limits::default().frame_bytes_max);
        let mut frame = Vec::new();
        wire::encode(&Body::Message(message), &mut outgoing).is_ok()
            && outgoing.write_to(&mut frame).is_ok()
            && frame
                .get(HEADER_BYTES..)
                .is_some_and(|body| self.post(&process, Kind::Message, to, &address, body))
    }

    fn meet(&self, members: &BTreeMap<NodeId, String>, removed: &BTreeSet<NodeId>) -> bool {
        let mut peers = self.peers.lock();
        (peers.addresses, peers.removed, peers.greeted_at) =
            (members.clone(), removed.clone(), None);
        true
    }
}

impl Link for Packets {
    fn inquire(&self, address: &str, damaged: Option<Damaged>) -> anyhow::Result<Vec<u8>> {
        let (cluster_id, from, directory) = damaged
            .map_or((0, NodeId(0), DirectoryId(0)), |it| (it.cluster_id, it.member, it.directory));
        let peer_info = PeerInfo { directory, command_version: 0 };
        let own = self.address.clone();
        let header = Header {
            kind: Kind::Question,
            cluster_id,
            from,
            to: NodeId(0),
            peer_info,
            address: own,
        };
        self.rosters.lock().insert(address.to_owned(), None);
        let is_sent = self.transport.send(address, header.packet(&[]));
        let mut rosters = self.rosters.lock();
        let waits = |all: &mut BTreeMap<_, _>| is_sent && all.get(address) == Some(&None);
        self.roster_arrived.wait_while_for(&mut rosters, waits, PATIENCE);
        rosters.remove(address).flatten().with_context(|| format!("{address} does not answer"))
    }

    fn connect(&self, process: &Arc<Process>) -> anyhow::Result<()> {
        *self.process.write() = Some(Arc::clone(process));
        Ok(())
    }

    /// Sends greetings, so that idle members still learn one another's directory ids.
    fn tick(&self) {
        let Some(process) = self.process() else { return };
        let mut peers = self.peers.lock();
        if peers.greeted_at.is_some_and(|at| at.elapsed() < GREETING_INTERVAL) {
            return;
        }
        peers.greeted_at = Some(Instant::now());
        let is_silent = |_: &NodeId, at: &mut Instant| at.elapsed() > 3 * GREETING_INTERVAL;
        let silent: Vec<_> = peers.heard_at.extract_if(.., is_silent).collect();
        let addresses = peers.addresses.clone();
        drop(peers);
        for (node, _) in silent {
            process.set_reached(node, false);
            process.host.peer_disconnected(node);
        }
        for (node, address) in
            addresses.iter().filter(|(node, _)| **node != process.host.identity.me)
        {
            self.post(&process, Kind::Greeting, *node, address, &[]);
        }
    }

    fn close(&self) {
        drop(self.process.write().take());
        self.transport.stop(&self.address);
    }
}
