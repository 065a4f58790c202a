//! The state that the threads of a transport share.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    net::Shutdown,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use parking_lot::{Mutex, RwLock};
use quorate_node::{Admission, DirectoryId, PeerInfo};
use quorate_raft::NodeId;
use socket2::Socket;

use crate::{
    Config, Damaged, Lane, Limits, PeerEvent, ReceiptTimer,
    address::Security,
    dictionary::Learner,
    evidence::EvidenceHooks,
    handshake::Hello,
    is_store_node,
    peer_connection::PeerConnection,
    reader::LentReaders,
    refusals::{RefusalTable, Unauthentic},
    stats::Counters,
    stream::PeerStream,
    unauthenticated::UnauthenticatedConnections,
};

/// The pause after `accept` fails for lack of a resource, such as file descriptors.
const REFUSED_PAUSE: Duration = Duration::from_millis(50);

/// The callback that receives peer events.
pub(crate) type Inbox = Box<dyn Fn(NodeId, PeerEvent) + Send + Sync>;

/// Says whether a member with this info may be talked to.
pub(crate) type AdmissionCheck = Box<dyn Fn(NodeId, PeerInfo) -> Admission + Send + Sync>;

/// The callback that returns the member list to a joining node, or to a member with damaged files.
pub(crate) type Roster = Box<dyn Fn(Option<Damaged>) -> Vec<u8> + Send + Sync>;

/// Answers the question of a store that is not a member.
pub(crate) type StoreAnswers = Box<dyn Fn(&[u8]) -> Vec<u8> + Send + Sync>;

/// The callback that wraps the delivery of one read's messages. It must call its argument.
pub(crate) type Delivery = Box<dyn Fn(&mut dyn FnMut() -> Option<Lane>) + Send + Sync>;

/// The callback that sees the handshake of a refused caller.
pub(crate) type RefusalWatcher = Box<dyn Fn(&Hello) + Send + Sync>;

/// One transport's state.
pub(crate) struct Shared {
    pub(crate) config: Config,
    /// Plain if any listener is.
    pub(crate) security: Security,
    /// This member's advertised `host:port`, as last set by [`Shared::meet`].
    pub(crate) address: RwLock<String>,
    /// The removed members.
    pub(crate) removed: RwLock<BTreeSet<NodeId>>,
    /// The other members, as they are now.
    peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    pub(crate) stopping: AtomicBool,
    /// Inbound connections that have not completed the handshake.
    pub(crate) unauthenticated: UnauthenticatedConnections,
    pub(crate) refusals: RefusalTable,
    /// Trains dictionaries on the messages sent to data members.
    learner: Arc<Learner>,
    door: AdmissionCheck,
    inbox: Inbox,
    /// Gives the member list to a caller that is not a member.
    pub(crate) roster: OnceLock<Roster>,
    pub(crate) store_answers: OnceLock<StoreAnswers>,
    pub(crate) delivery: OnceLock<Delivery>,
    pub(crate) lent_readers: LentReaders,
    pub(crate) refusal_watcher: OnceLock<RefusalWatcher>,
    pub(crate) evidence: OnceLock<EvidenceHooks>,
    began: Instant,
    sockets: Mutex<BTreeMap<u64, Arc<Socket>>>,
    sockets_made: AtomicU64,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("config", &self.config).finish_non_exhaustive()
    }
}

/// One peer at one address: its lanes and counters.
#[derive(Debug)]
pub(crate) struct Peer {
    /// The address for the next dial. An open connection is kept, since the peer may not have moved
    /// yet.
    address: RwLock<String>,
    pub(crate) counters: Arc<Counters>,
    /// The peer was removed.
    retired: AtomicBool,
    urgent: PeerConnection,
    bulk: PeerConnection,
    /// The last dial found no listener at its address.
    refuses: AtomicBool,
    /// `PeerEvent::Gone` has been reported.
    is_gone_told: AtomicBool,
    /// The timer of its inbound bulk connection, as of the last receipt or pong.
    pub(crate) bulk_receipts: Mutex<Option<ReceiptTimer>>,
    /// Its newest inbound connection on each lane.
    inward: Mutex<BTreeMap<Lane, (u64, Arc<Socket>)>>,
}

impl Peer {
    fn new(address: String, limits: &Limits, learner: Option<&Arc<Learner>>) -> Self {
        let counters = Arc::default();
        let lane = || PeerConnection::new(limits, learner);
        let urgent = lane();
        let bulk = lane();
        let retired = AtomicBool::new(false);
        let inward = Mutex::default();
        let refuses = AtomicBool::new(false);
        let is_gone_told = AtomicBool::new(false);
        let address = RwLock::new(address);
        let bulk_receipts = Mutex::default();
        Self {
            address,
            counters,
            retired,
            urgent,
            bulk,
            refuses,
            is_gone_told,
            bulk_receipts,
            inward,
        }
    }

    /// Its address, `host:port`.
    pub(crate) fn address(&self) -> String {
        self.address.read().clone()
    }

    /// Whether the peer was removed.
    pub(crate) fn is_retired(&self) -> bool {
        self.retired.load(SeqCst)
    }

    /// Closes its connections in both directions and stops its dial threads.
    fn retire(&self) {
        self.retired.store(true, SeqCst);
        self.close();
        for (_, stream) in std::mem::take(&mut *self.inward.lock()).into_values() {
            // It may be closed already.
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Closes the outbound connections, and interrupts the redial pauses.
    fn close(&self) {
        self.urgent.queue.close();
        self.bulk.queue.close();
        self.kick();
    }

    /// One of the lanes.
    pub(crate) fn connection(&self, lane: Lane) -> &PeerConnection {
        match lane {
            Lane::Urgent => &self.urgent,
            Lane::Bulk => &self.bulk,
        }
    }

    /// Registers an inbound connection and closes the older one of that lane, which the peer has
    /// abandoned. The older one may be registered later, since each connection has its own thread.
    pub(crate) fn take_in(&self, lane: Lane, number: u64, stream: Arc<Socket>) {
        let mut inward = self.inward.lock();
        let is_outdated = inward.get(&lane).is_some_and(|(newest, _)| *newest > number);
        let older = if is_outdated {
            Some(stream)
        } else {
            inward.insert(lane, (number, stream)).map(|(_, older)| older)
        };
        drop(inward);
        if let Some(older) = older {
            // It may be closed already.
            let _ = older.shutdown(Shutdown::Both);
        }
        if self.is_retired() {
            self.retire();
        }
    }

    /// Whether the peer has an inbound connection.
    pub(crate) fn is_connected(&self) -> bool {
        !self.inward.lock().is_empty()
    }

    /// Unregisters a closed inbound connection.
    pub(crate) fn let_go(&self, lane: Lane, number: u64) {
        let mut inward = self.inward.lock();
        if inward.get(&lane).is_some_and(|(newest, _)| *newest == number) {
            inward.remove(&lane);
        }
    }

    /// Records a failed dial, and whether it found no listener.
    pub(crate) fn note_failed_dial(&self, refuses: bool) {
        self.refuses.store(refuses, SeqCst);
    }

    /// Records a successful dial, after which the peer can be reported gone again.
    pub(crate) fn note_dialled(&self) {
        self.refuses.store(false, SeqCst);
        self.is_gone_told.store(false, SeqCst);
    }

    /// Whether the peer's process has ended and this is not yet reported. Called when either sign
    /// appears: its last inbound connection closes, or a dial finds no listener.
    pub(crate) fn has_just_gone(&self) -> bool {
        let is_gone = self.refuses.load(SeqCst) && !self.is_connected() && !self.is_retired();
        is_gone && !self.is_gone_told.swap(true, SeqCst)
    }

    /// Ends the redial pauses, because the peer is known to be up.
    pub(crate) fn kick(&self) {
        self.urgent.queue.kick();
        self.bulk.queue.kick();
    }
}

impl Shared {
    pub(crate) fn new(
        config: Config,
        security: Security,
        door: AdmissionCheck,
        inbox: Inbox,
    ) -> Self {
        Self {
            address: RwLock::new(config.address.clone()),
            config,
            security,
            removed: RwLock::default(),
            peers: RwLock::default(),
            stopping: AtomicBool::new(false),
            unauthenticated: UnauthenticatedConnections::default(),
            refusals: RefusalTable::default(),
            learner: Arc::default(),
            door,
            inbox,
            roster: OnceLock::new(),
            store_answers: OnceLock::new(),
            delivery: OnceLock::new(),
            lent_readers: LentReaders::default(),
            refusal_watcher: OnceLock::new(),
            evidence: OnceLock::new(),
            began: Instant::now(),
            sockets: Mutex::default(),
            sockets_made: AtomicU64::new(0),
            threads: Mutex::default(),
        }
    }

    /// One of the other members.
    pub(crate) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.read().get(&node).cloned()
    }

    /// All peers.
    pub(crate) fn peers(&self) -> Vec<(NodeId, Arc<Peer>)> {
        self.peers.read().iter().map(|(node, peer)| (*node, Arc::clone(peer))).collect()
    }

    /// Sets the peers of one kind and their addresses. Returns the new ones.
    pub(crate) fn meet(
        &self,
        members: &BTreeMap<NodeId, String>,
        is_of_kind: fn(NodeId) -> bool,
    ) -> Vec<(NodeId, Arc<Peer>)> {
        if let Some(own) = members.get(&self.config.me) {
            self.address.write().clone_from(own);
        }
        let mut peers = self.peers.write();
        let retired: BTreeMap<_, _> = peers
            .extract_if(.., |node, _| is_of_kind(*node) && !members.contains_key(node))
            .collect();
        for (node, peer) in peers.iter().filter(|(node, _)| is_of_kind(**node)) {
            let address = members.get(node).cloned().unwrap_or_default();
            if peer.address() != address {
                *peer.address.write() = address;
                peer.kick();
            }
        }
        let mut new = Vec::new();
        for (node, address) in members.iter().filter(|(node, _)| **node != self.config.me) {
            if !peers.contains_key(node) {
                let has_keys = !node.is_witness() && !is_store_node(*node);
                let learner = has_keys.then_some(&self.learner);
                let peer = Arc::new(Peer::new(address.clone(), &self.config.limits, learner));
                peers.insert(*node, Arc::clone(&peer));
                new.push((*node, peer));
            }
        }
        drop(peers);
        for peer in retired.values() {
            peer.retire();
        }
        new
    }

    /// The peer info that this node sends to `peer`. A member's directory id is for members only.
    pub(crate) fn peer_info_for(&self, peer: NodeId) -> PeerInfo {
        if is_store_node(peer) && !is_store_node(self.config.me) {
            return PeerInfo { directory: DirectoryId(0), ..self.config.peer_info };
        }
        self.config.peer_info
    }

    /// Whether a member with this info may be talked to.
    pub(crate) fn admits(&self, node: NodeId, peer_info: PeerInfo) -> Admission {
        (self.door)(node, peer_info)
    }

    /// Whether the other side of `stream` may be `node`; `None`: any member or store.
    pub(crate) fn authenticate(
        &self,
        stream: &PeerStream,
        node: Option<NodeId>,
    ) -> Result<(), Unauthentic> {
        stream.authenticate(self.config.tls.as_deref(), node, &self.removed.read())
    }

    /// Fails if the certificate with which `node` opened `stream` has been revoked since.
    pub(crate) fn check_not_revoked(&self, stream: &PeerStream, node: NodeId) -> io::Result<()> {
        if stream.is_revoked(self.config.tls.as_deref()) {
            self.count_refusal("tls", Some(node));
            return Err(io::Error::other("the peer's certificate was revoked"));
        }
        Ok(())
    }

    /// Counts a refusal, under `node` if that is a peer.
    pub(crate) fn count_refusal(&self, kind: &'static str, node: Option<NodeId>) {
        self.refusals.count(kind, node.filter(|node| self.peer(*node).is_some()));
    }

    /// Passes a peer's event to the inbox.
    pub(crate) fn tell(&self, node: NodeId, event: PeerEvent) {
        (self.inbox)(node, event);
    }

    /// Nanoseconds since the transport began; only differences are meaningful.
    pub(crate) fn now_ns(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Whether an unauthenticated connection may be logged; if so, how many lines were suppressed.
    pub(crate) fn may_log_unauthenticated(&self) -> Option<u64> {
        let interval_ns = self.config.limits.unauthenticated_logged_every.as_nanos();
        self.unauthenticated.may_log(self.now_ns(), u64::try_from(interval_ns).unwrap_or(u64::MAX))
    }

    pub(crate) fn pause(&self) {
        if !self.stopping.load(SeqCst) {
            thread::sleep(REFUSED_PAUSE);
        }
    }

    /// Registers `stream` so that stopping the transport shuts it down. `None` if the transport is
    /// already stopping.
    pub(crate) fn register(&self, stream: &Arc<Socket>) -> Option<Registration<'_>> {
        let number = self.sockets_made.fetch_add(1, SeqCst);
        self.sockets.lock().insert(number, Arc::clone(stream));
        let registration = Registration { shared: self, number };
        (!self.stopping.load(SeqCst)).then_some(registration)
    }

    /// Runs `work` on a thread that stopping waits for.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        name: &str,
        work: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) -> io::Result<()> {
        let shared = Arc::clone(self);
        let handle = thread::Builder::new().name(name.to_owned()).spawn(move || work(&shared))?;
        self.adopt(handle);
        Ok(())
    }

    /// Adds a thread for stopping to wait for.
    pub(crate) fn adopt(&self, handle: JoinHandle<()>) {
        let mut threads = self.threads.lock();
        threads.retain(|thread| !thread.is_finished());
        threads.push(handle);
    }

    /// Closes all connections and ends all pauses, so that every thread exits.
    pub(crate) fn stop(&self) {
        self.stopping.store(true, SeqCst);
        self.peers.read().values().for_each(|peer| peer.close());
        for socket in self.sockets.lock().values() {
            // An already closed socket is fine.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }

    /// Waits for all threads except the calling one.
    pub(crate) fn join(&self) {
        let threads = std::mem::take(&mut *self.threads.lock());
        let me = thread::current().id();
        for handle in threads.into_iter().filter(|handle| handle.thread().id() != me) {
            // A thread that panicked has said so on stderr.
            let _ = handle.join();
        }
    }
}

/// A guard: while it lives, stopping the transport shuts its stream down.
#[derive(Debug)]
pub(crate) struct Registration<'a> {
    shared: &'a Shared,
    number: u64,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.shared.sockets.lock().remove(&self.number);
    }
}
