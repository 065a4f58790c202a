//! The ports of a simulated server, which queue its messages and background jobs for the world.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    ops::Deref,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use crate::network::MemoryNetwork;
use quorate_assembly::{Ports, Runtime, StorePeers};
use quorate_etcd_server::ApplyLoop;
use quorate_host::{Job, Jobs, Peers, Turns};
use quorate_net::{Lane, LinkLiveness, StorePacket, handshake::CallerStanding};
use quorate_node::PeerMessage;
use quorate_raft::{Mono, NodeId};
use quorate_vfs::MemoryVfs;

use crate::rng::Rng;

/// The wall clock at the start of a run, in Unix milliseconds.
pub(super) const WALL_ZERO_MS: u64 = 1_800_000_000_000;

/// The sent messages that the network has not taken yet, and the peers that the sender knows.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    sent: Mutex<Vec<(NodeId, PeerMessage)>>,
    packets: Mutex<Vec<(NodeId, StorePacket)>>,
    /// The error of a task that the process cannot do without.
    failure: Mutex<Option<anyhow::Error>>,
    known: Mutex<Option<(BTreeSet<NodeId>, BTreeSet<NodeId>)>>,
    /// The peers behind thin links.
    links: Mutex<BTreeMap<NodeId, LinkReport>>,
}

/// The transport's knowledge of the bulk lane from and to one peer.
#[derive(Debug, Default)]
pub(super) struct LinkReport {
    /// The outgoing connection, and the time at which it was in that state.
    pub(super) sending: Option<(Mono, LinkLiveness)>,
    pub(super) is_receiving: bool,
}

impl Outbox {
    /// The environment of the process that sends here.
    pub(super) fn ports(
        self: &Arc<Self>,
        runtime: Runtime,
        disk: &MemoryVfs,
        network: &MemoryNetwork,
    ) -> Ports {
        let outbox = Arc::clone(self);
        Ports {
            runtime,
            data_vfs: Arc::new(disk.clone()),
            volumes: Arc::new(disk.clone()),
            dialers: network.dialers(),
            stores: Arc::clone(self) as _,
            on_failure: Arc::new(move |error| *lock(&outbox.failure) = Some(error)),
        }
    }

    /// Takes the queued packets of the process's store.
    pub(super) fn take_packets(&self) -> Vec<(NodeId, StorePacket)> {
        std::mem::take(&mut *lock(&self.packets))
    }

    /// Takes the error for which the process must end.
    pub(super) fn take_failure(&self) -> Option<anyhow::Error> {
        lock(&self.failure).take()
    }

    /// Updates the knowledge of the link to `peer`.
    pub(super) fn report_link(&self, peer: NodeId, update: impl FnOnce(&mut LinkReport)) {
        update(lock(&self.links).entry(peer).or_default());
    }

    /// Forgets all such knowledge.
    pub(super) fn forget_links(&self) {
        lock(&self.links).clear();
    }

    /// Takes all queued messages.
    pub(super) fn take(&self) -> Vec<(NodeId, PeerMessage)> {
        std::mem::take(&mut *lock(&self.sent))
    }

    /// Whether `node` is a member, a removed one or unknown, as the real transport would see it.
    pub(super) fn standing(&self, node: NodeId) -> CallerStanding {
        match &*lock(&self.known) {
            Some((members, removed)) if !members.contains(&node) => {
                if removed.contains(&node) {
                    CallerStanding::Removed
                } else {
                    CallerStanding::Unknown
                }
            }
            Some(_) | None => CallerStanding::Member,
        }
    }
}

impl Peers for Outbox {
    fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        lock(&self.sent).push((to, message));
        true
    }

    fn is_in_transit(&self, to: NodeId, age: Duration) -> bool {
        let age_ns = u64::try_from(age.as_nanos()).unwrap_or(u64::MAX);
        let sending = lock(&self.links).get(&to).and_then(|link| link.sending);
        sending.is_some_and(|(now, link)| link.is_in_transit(Mono(now.0.saturating_sub(age_ns))))
    }

    fn is_receiving(&self, from: NodeId) -> bool {
        lock(&self.links).get(&from).is_some_and(|link| link.is_receiving)
    }

    fn meet(&self, members: &BTreeMap<NodeId, String>, removed: &BTreeSet<NodeId>) -> bool {
        *lock(&self.known) = Some((members.keys().copied().collect(), removed.clone()));
        true
    }
}

/// Every simulated store is a member's, so there are no further peers to meet.
impl StorePeers for Outbox {
    fn send_packet(&self, to: NodeId, _: Lane, packet: StorePacket) -> bool {
        lock(&self.packets).push((to, packet));
        true
    }

    fn meet_stores(&self, _: &BTreeMap<NodeId, String>) {}

    fn meet_members(&self, _: &BTreeMap<NodeId, String>) {}
}

/// The queues of short and of long background jobs, each oldest first.
#[derive(Default)]
pub(super) struct Backlog(Mutex<[VecDeque<Job>; 2]>);

/// The jobs that may take long.
const LONG: [&str; 2] = ["hash", "snapshot"];

impl Backlog {
    /// Takes the oldest short job; if there is none, the oldest long one.
    pub(super) fn take(&self) -> Option<Job> {
        lock(&self.0).iter_mut().find_map(VecDeque::pop_front)
    }

    /// The number of queued jobs.
    pub(super) fn len(&self) -> usize {
        lock(&self.0).iter().map(VecDeque::len).sum()
    }

    /// Whether the next one is short.
    pub(super) fn is_short(&self) -> bool {
        let [short, _] = &*lock(&self.0);
        !short.is_empty()
    }
}

impl std::fmt::Debug for Backlog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backlog").finish_non_exhaustive()
    }
}

impl Jobs for Backlog {
    fn run(&self, name: &'static str, job: Job) -> io::Result<()> {
        let [short, long] = &mut *lock(&self.0);
        if LONG.contains(&name) { long } else { short }.push_back(job);
        Ok(())
    }
}

/// The backlog of a process. Jobs that remain when the process ends are still run, on a disk that
/// accepts no more writes, because a task waiting for one may keep the whole process in memory.
#[derive(Debug)]
pub(super) struct OwnBacklog(pub(super) Arc<Backlog>);

impl Deref for OwnBacklog {
    type Target = Backlog;

    fn deref(&self) -> &Backlog {
        &self.0
    }
}

impl Drop for OwnBacklog {
    fn drop(&mut self) {
        while let Some(job) = self.0.take() {
            job();
        }
    }
}

/// Decides at random where a round yields.
#[derive(Debug)]
pub(super) struct Chances {
    rng: Mutex<Rng>,
    /// The chance of yielding at each point, in ppm.
    ppm: u32,
    interleaving: Mutex<Interleaving>,
}

/// A round of the apply side in the middle of a request.
#[derive(Debug, Default)]
enum Interleaving {
    #[default]
    Off,
    /// The round runs after this many further yield points.
    Armed(Arc<Mutex<ApplyLoop>>, u64),
    Ran(anyhow::Result<()>),
}

impl Chances {
    pub(super) fn new(rng: Rng, ppm: u32) -> Self {
        Self { rng: Mutex::new(rng), ppm, interleaving: Mutex::default() }
    }

    /// Arranges for the apply side to run inside the next request, after `skipped` yield points.
    pub(super) fn arm(&self, apply: &Arc<Mutex<ApplyLoop>>, skipped: u64) {
        *lock(&self.interleaving) = Interleaving::Armed(Arc::clone(apply), skipped);
    }

    /// The outcome of that round, if it ran.
    pub(super) fn disarm(&self) -> Option<anyhow::Result<()>> {
        match std::mem::take(&mut *lock(&self.interleaving)) {
            Interleaving::Ran(outcome) => Some(outcome),
            Interleaving::Off | Interleaving::Armed(..) => None,
        }
    }
}

impl Turns for Chances {
    fn ends_round(&self) -> bool {
        self.ppm > 0 && lock(&self.rng).chance(self.ppm)
    }

    fn interleave(&self) {
        // Not locked during the round, which may pass such a point itself.
        let state = std::mem::take(&mut *lock(&self.interleaving));
        let next = match state {
            Interleaving::Armed(apply, 0) => Interleaving::Ran(lock(&apply).round().map(drop)),
            Interleaving::Armed(apply, skipped) => Interleaving::Armed(apply, skipped - 1),
            Interleaving::Off | Interleaving::Ran(_) => state,
        };
        *lock(&self.interleaving) = next;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
