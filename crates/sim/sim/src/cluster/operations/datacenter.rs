//! All machines of a run, the connections between peers, and the one clock.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    task::{Context, Poll, Waker},
};

use crate::network::{self, MemoryNetwork};
use anyhow::{Context as _, Result, ensure};
use quorate_host::Identity;
use quorate_net::handshake::CallerStanding;
use quorate_node::Admission;
use quorate_raft::{Mono, NodeId};
use quorate_tikv_daemon::LinkEvent;
use quorate_vfs::{CrashStyle, MemoryVfs};

use super::{
    flags::Flags,
    node::{Node, Running},
};
use crate::{
    cluster::{
        plan::{MS, SECOND},
        world::TICK_NS,
    },
    core::{
        Rolling,
        world::{Judge, Violation},
    },
    rng::Rng,
};

/// The resolution of timers. An idle datacenter skips to the next multiple.
const TIMER_NS: u64 = 50 * MS;
/// The longest time until an abandoned call of an archive's target takes effect.
const LATE_NS: u64 = 2 * SECOND;
/// The time after which a client gives up a call.
const CALL_NS: u64 = 30 * SECOND;

pub(super) struct Datacenter {
    nodes: Vec<Node>,
    pub(super) network: MemoryNetwork,
    /// For a machine and the id of a connected peer, that peer's machine.
    links: BTreeMap<(usize, NodeId), usize>,
    clock: Arc<AtomicU64>,
    is_busy: bool,
    rng: Rng,
    pub(super) steps: u64,
    pub(super) hash: Rolling,
}

impl Datacenter {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            nodes: Vec::new(),
            network: MemoryNetwork::default(),
            links: BTreeMap::new(),
            clock: Arc::default(),
            is_busy: false,
            rng: Rng::new(seed),
            steps: 0,
            hash: Rolling::new(seed),
        }
    }

    pub(super) fn now(&self) -> u64 {
        self.clock.load(SeqCst)
    }

    /// The number that the next machine gets.
    pub(super) fn next_number(&self) -> usize {
        self.nodes.len()
    }

    /// Adds the machines of a new cluster, with empty disks.
    pub(super) fn provide(&mut self, flags: &Flags) -> Result<Vec<usize>> {
        let peers: Vec<_> = (self.next_number()..).take(flags.size).collect();
        for number in &peers {
            let identity = quorate_etcd_server::identity(&flags.config(*number, &peers))?;
            self.add(flags.clone(), peers.clone(), identity);
        }
        Ok(peers)
    }

    pub(super) fn add(&mut self, flags: Flags, peers: Vec<usize>, identity: Identity) {
        let number = self.next_number();
        let disk = MemoryVfs::with_seed(self.rng.draw());
        let node = Node {
            number,
            peers,
            flags,
            identity,
            disk,
            is_isolated: false,
            clock_error_ms: 0,
            running: None,
        };
        self.nodes.push(node);
    }

    pub(super) fn node(&mut self, number: usize) -> Result<&mut Node> {
        self.nodes.get_mut(number).context("no such machine")
    }

    /// The process on a machine that can be reached.
    pub(super) fn process(&self, number: usize) -> Result<&Running> {
        self.reachable(number).with_context(|| format!("m{number} does not answer"))
    }

    fn reachable(&self, number: usize) -> Option<&Running> {
        self.nodes.get(number).filter(|node| !node.is_isolated)?.running.as_ref()
    }

    pub(super) fn start(&mut self, number: usize) -> Result<()> {
        let node = self.nodes.get_mut(number).context("no such machine")?;
        let started = node.start(&self.network, Arc::clone(&self.clock), self.rng.draw());
        started.with_context(|| format!("start m{number}"))
    }

    /// Ends a process at once. Its disk may lose what was not synced.
    pub(super) fn crash(&mut self, number: usize) {
        let Some(node) = self.nodes.get_mut(number) else { return };
        let style = self.rng.pick(&CrashStyle::ALL).copied().unwrap_or(CrashStyle::LoseAll);
        // The disk comes first, so that no destructor can still write to it.
        node.disk.crash(style, self.rng.draw());
        if let Some(running) = node.running.take() {
            self.network.detach(&running.member);
        }
        self.disconnect(number, &[LinkEvent::Down, LinkEvent::Gone]);
    }

    /// Ends a process after its last checkpoint.
    pub(super) fn stop(&mut self, number: usize) -> Result<()> {
        self.node(number)?.running.as_mut().map_or(Ok(()), Running::close_state)?;
        self.crash(number);
        Ok(())
    }

    pub(super) fn isolate(&mut self, number: usize) -> Result<()> {
        self.node(number)?.is_isolated = true;
        self.disconnect(number, &[LinkEvent::Down]);
        Ok(())
    }

    fn disconnect(&mut self, number: usize, events: &[LinkEvent]) {
        let broken = self.links.extract_if(.., |(from, _), to| [*from, *to].contains(&number));
        for ((from, peer), _) in broken {
            let Some(Node { running: Some(running), .. }) = self.nodes.get(from) else { continue };
            for event in events {
                running.link(peer, *event);
            }
        }
    }

    /// Connects the peers that admit each other.
    fn connect(&mut self) {
        for high in 0..self.nodes.len() {
            for low in 0..high {
                let Some((one, other)) = self.reachable(low).zip(self.reachable(high)) else {
                    continue;
                };
                let is_new = !self.links.contains_key(&(low, other.id()));
                if is_new && admits(one, other) && admits(other, one) {
                    one.link(other.id(), LinkEvent::Up);
                    other.link(one.id(), LinkEvent::Up);
                    self.links.extend([((low, other.id()), high), ((high, one.id()), low)]);
                }
            }
        }
    }

    /// Moves the clock, and gives every process a turn.
    fn step(&mut self) -> Result<(), Violation> {
        let before = self.now();
        let now = if std::mem::take(&mut self.is_busy) {
            before + self.rng.within(MS / 10, 2 * MS)
        } else {
            (before + 1).next_multiple_of(TIMER_NS)
        };
        self.clock.store(now, SeqCst);
        self.steps += 1;
        self.hash.add(now);
        let has_passed = |period: u64| before / period < now / period;
        if has_passed(TIMER_NS) {
            self.connect();
        }
        if has_passed(LATE_NS) {
            self.network.land_late_calls();
        }
        for number in 0..self.nodes.len() {
            let Some(Node { running: Some(running), .. }) = self.nodes.get_mut(number) else {
                continue;
            };
            if has_passed(TICK_NS) {
                running.tick();
            }
            self.is_busy |= running.step(Mono(now), has_passed(TIMER_NS)).map_err(|error| {
                Violation::new(Judge::Contract, format!("m{number} stopped: {error:#}"))
            })?;
            self.is_busy |= has_passed(TIMER_NS);
            self.deliver(number);
        }
        Ok(())
    }

    /// Delivers what a process has sent to connected peers, and drops the rest.
    fn deliver(&mut self, from: usize) {
        let Some(Node { running: Some(sender), .. }) = self.nodes.get(from) else { return };
        let id = sender.id();
        let outbox = Arc::clone(&sender.outbox);
        for (to, message) in outbox.take() {
            if let Some(receiver) = self.receiver(from, to) {
                receiver.handle().take_peer_message(id, message);
            }
        }
        for (to, packet) in outbox.take_packets() {
            if let Some(receiver) = self.receiver(from, to)
                && let Some(regions) = network::regions(&receiver.member)
            {
                regions.inbox().packet(id, packet);
                receiver.has_store_input = true;
            }
        }
    }

    fn receiver(&mut self, from: usize, to: NodeId) -> Option<&mut Running> {
        self.is_busy = true;
        self.nodes.get_mut(*self.links.get(&(from, to))?)?.running.as_mut()
    }

    pub(super) fn pass(&mut self, lasts_ns: u64) -> Result<()> {
        let end = self.now() + lasts_ns;
        while self.now() < end {
            self.step()?;
        }
        Ok(())
    }

    /// Runs the datacenter until a client's call has ended.
    pub(super) fn wait<T>(&mut self, call: impl Future<Output = T>) -> Result<T> {
        let mut call = pin!(call);
        let deadline = self.now() + CALL_NS;
        loop {
            if let Poll::Ready(reply) = call.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                return Ok(reply);
            }
            ensure!(self.now() < deadline, "the call is not answered");
            self.step()?;
        }
    }
}

/// The transport's handshake, as `one` judges it.
fn admits(one: &Running, other: &Running) -> bool {
    one.handle().membership().cluster_id == other.handle().membership().cluster_id
        && one.outbox.standing(other.id()) == CallerStanding::Member
        && one.handle().admits(other.id(), other.handle().peer_info()) == Admission::Admitted
}
