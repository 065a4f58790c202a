//! The ports of a simulated server: what it sends and what it wants done beside lies here until the world takes it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    ops::Deref,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use quorate_etcd_server::ApplyLoop;
use quorate_host::{Job, Jobs, Peers, Turns};
use quorate_net::handshake::CallerStanding;
use quorate_node::PeerMessage;
use quorate_raft::NodeId;

use crate::rng::Rng;

/// What was sent and not yet carried away, and whom the sender knows.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    sent: Mutex<Vec<(NodeId, PeerMessage)>>,
    known: Mutex<Option<(BTreeSet<NodeId>, BTreeSet<NodeId>)>>,
}

impl Outbox {
    /// Takes all of it.
    pub(super) fn take(&self) -> Vec<(NodeId, PeerMessage)> {
        std::mem::take(&mut *lock(&self.sent))
    }

    /// Whether this one is a member, or was one; as real sockets know it.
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

    fn meet(&self, members: &BTreeMap<NodeId, String>, removed: &BTreeSet<NodeId>) -> bool {
        *lock(&self.known) = Some((members.keys().copied().collect(), removed.clone()));
        true
    }
}

/// Work beside: what is short, and what may take long. Each oldest first.
#[derive(Default)]
pub(super) struct Backlog(Mutex<[VecDeque<Job>; 2]>);

/// The jobs that may take long.
const LONG: [&str; 2] = ["hash", "snapshot"];

impl Backlog {
    /// Takes the oldest short job; if there is none, the oldest long one.
    pub(super) fn take(&self) -> Option<Job> {
        lock(&self.0).iter_mut().find_map(VecDeque::pop_front)
    }

    /// How many there are.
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

/// The backlog of a process. What is left of it when the process ends is done too, on a disk that takes nothing any more: what waits
/// for a job may hold the whole process in memory.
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

/// Where a round gives others a turn: by chance.
#[derive(Debug)]
pub(super) struct Chances {
    rng: Mutex<Rng>,
    /// How many of a million places are such.
    ppm: u32,
    interleaving: Mutex<Interleaving>,
}

/// A round of the apply side in the middle of a request.
#[derive(Debug, Default)]
enum Interleaving {
    #[default]
    Off,
    /// It runs after so many further points have passed.
    Armed(Arc<Mutex<ApplyLoop>>, u64),
    Ran(anyhow::Result<()>),
}

impl Chances {
    pub(super) fn new(rng: Rng, ppm: u32) -> Self {
        Self { rng: Mutex::new(rng), ppm, interleaving: Mutex::default() }
    }

    /// The apply side is to run inside the next request, after `skipped` points at which it could.
    pub(super) fn arm(&self, apply: &Arc<Mutex<ApplyLoop>>, skipped: u64) {
        *lock(&self.interleaving) = Interleaving::Armed(Arc::clone(apply), skipped);
    }

    /// What became of that round, if it ran.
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
