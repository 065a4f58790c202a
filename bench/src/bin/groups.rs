//! Many groups on three nodes in one thread: what idle ones cost, and how many entries of busy ones share a sync.
//!
//! Time is virtual: a message takes 0.1 ms, a sync 1 ms, during which what is to be written gathers. CPU time is the thread's, for all
//! three nodes together. Memory is what the nodes have allocated, without their logs, for each member of a group.
//!
//! usage: cargo run --release --bin groups [-- IDLE BUSY]

use std::alloc::System;
use std::collections::VecDeque;

use bytes::{BufMut, BytesMut};
use quorate_node::{
    Envelope, GroupConfig, GroupLog, GroupStart, LogStore, MemoryLogStore, Node, NodeConfig,
    NodeEffects, NodeEvent, NodeIo, PeerMessage, Proposal, Scope,
};
use quorate_raft::{Config, EntryId, GroupId, Membership, Mono, NodeId, Role};
use rustix::time::{ClockId, clock_gettime};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

const MS: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MS;
const MESSAGE_NS: u64 = MS / 10;
const SYNC_NS: u64 = MS;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// How much is allocated now, in bytes.
fn allocated() -> usize {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}

/// How many bytes go when this is dropped.
fn bytes_of<T>(what: T) -> usize {
    let before = allocated();
    drop(what);
    before - allocated()
}

/// A node, its log, and its disk: what is being synced until when, and what waits for it.
struct Member {
    node: Node,
    log: MemoryLogStore,
    inbox: Vec<NodeEvent>,
    out: NodeEffects,
    syncing: Option<(Mono, Vec<NodeIo>)>,
    waiting: Vec<NodeIo>,
    entries: u64,
}

struct World {
    now: Mono,
    members: Vec<Member>,
    flying: VecDeque<(Mono, NodeId, NodeId, PeerMessage)>,
    /// Each group has one proposal in flight, the next when it is applied where it was proposed.
    is_loaded: bool,
    applied: u64,
}

impl World {
    fn new(groups: u64, heartbeat_ms: u64, flight_bytes_max: usize, quiesces: bool) -> Self {
        let ids = || (1..=3).map(NodeId);
        let member = |id: NodeId| {
            let raft = Config {
                id,
                heartbeat_interval_ns: heartbeat_ms * MS,
                election_timeout_ns: 10 * heartbeat_ms * MS,
                quiesces,
                ..Config::default()
            };
            let starts = (0..groups).map(|group| GroupStart {
                group: GroupId(group),
                log: GroupLog::default(),
                memberships: Vec::new(),
                applied: EntryId::default(),
                installed: None,
                first_membership: Membership::of_voters(ids()),
                config: GroupConfig { flight_bytes_max, ..GroupConfig::default() },
            });
            let config = NodeConfig::new(raft, id.0);
            Member {
                node: Node::recover(config, starts, Mono(0), id.0).expect("fresh groups"),
                log: MemoryLogStore::new(),
                inbox: Vec::new(),
                out: NodeEffects::default(),
                syncing: None,
                waiting: Vec::new(),
                entries: 0,
            }
        };
        let members = ids().map(member).collect();
        let mut world =
            Self { now: Mono(0), members, flying: VecDeque::new(), is_loaded: false, applied: 0 };
        world.run(60 * heartbeat_ms * MS);
        assert_eq!(world.leaders().len() as u64, groups, "every group has a leader");
        world
    }

    /// Each group, and which member leads it.
    fn leaders(&self) -> Vec<(usize, GroupId)> {
        let led = |at: usize| {
            let node = &self.members[at].node;
            let leads = move |group: &GroupId| node.role(*group) == Some(Role::Leader);
            node.groups().filter(leads).map(move |group| (at, group))
        };
        (0..self.members.len()).flat_map(led).collect()
    }

    fn propose(&mut self, at: usize, group: GroupId) {
        let mut payload = BytesMut::new();
        Envelope::begin(NodeId(at as u64 + 1), group.0, &mut payload);
        payload.put_u64(group.0);
        let proposal =
            Proposal { sequence: group.0, payload: payload.freeze(), scope: Scope::Anywhere };
        self.members[at].inbox.push(NodeEvent::Propose { group, proposal });
    }

    fn run(&mut self, for_ns: u64) {
        let end = self.now.after(for_ns);
        loop {
            for at in 0..self.members.len() {
                while self.is_due(at) {
                    self.round(at);
                }
            }
            let flying = self.flying.front().map(|(at, ..)| *at);
            let disks = self.members.iter().filter_map(|one| one.syncing.as_ref().map(|one| one.0));
            let deadlines = self.members.iter().filter_map(|one| one.node.next_deadline());
            let next = deadlines.chain(disks).chain(flying).min();
            let Some(next) = next.filter(|next| *next <= end) else { break };
            self.now = next.max(self.now);
            let arrived = self.flying.partition_point(|(at, ..)| *at <= self.now);
            for (_, from, to, message) in self.flying.drain(..arrived) {
                self.members[to.0 as usize - 1].inbox.push(NodeEvent::Peer { from, message });
            }
        }
        self.now = end;
    }

    fn is_due(&self, at: usize) -> bool {
        let Member { node, inbox, syncing, .. } = &self.members[at];
        let synced = syncing.as_ref().is_some_and(|(until, _)| *until <= self.now);
        !inbox.is_empty() || synced || node.next_deadline().is_some_and(|due| due <= self.now)
    }

    fn round(&mut self, at: usize) {
        let now = self.now;
        let Member { node, log, inbox, out, syncing, waiting, entries } = &mut self.members[at];
        if let Some((_, io)) = syncing.take_if(|(until, _)| *until <= now) {
            log.sync().expect("memory");
            for (group, token) in NodeIo::newest_tokens(&io) {
                node.step(now, NodeEvent::IoDone { group, token }, log, out);
            }
        }
        for event in inbox.drain(..) {
            node.step(now, event, log, out);
        }
        node.step(now, NodeEvent::Wake, log, out);
        node.finish(now, log, out);
        let from = NodeId(at as u64 + 1);
        let sent = out.send.drain(..);
        self.flying.extend(sent.map(|(to, message)| (now.after(MESSAGE_NS), from, to, message)));
        let records: Vec<_> = out.io.iter().map(NodeIo::record).collect();
        if !records.is_empty() {
            log.append(&records).expect("memory");
        }
        waiting.append(&mut out.io);
        if syncing.is_none() && !waiting.is_empty() {
            *entries += waiting.iter().map(entries_in).sum::<u64>();
            *syncing = Some((now.after(SYNC_NS), std::mem::take(waiting)));
        }
        let mut again = Vec::new();
        for apply in out.apply.drain(..) {
            let group = apply.group;
            let index = apply.range().last;
            inbox.push(NodeEvent::Applied { group, index });
            inbox.push(NodeEvent::Checkpointed {
                group,
                index,
                log_bytes_kept: 0,
                log_bytes_max: u64::MAX,
                log_hold_bytes: 0,
            });
            let own = |payload| Envelope::open(payload).is_ok_and(|one| one.origin == from);
            let own = apply.entries.iter().filter(|entry| own(&entry.payload)).count();
            self.applied += own as u64;
            again.extend((self.is_loaded && own > 0).then_some(group));
        }
        out.clear();
        for group in again {
            self.propose(at, group);
        }
    }
}

fn entries_in(io: &NodeIo) -> u64 {
    let NodeIo::Save { entries, .. } = io else { return 0 };
    entries.len() as u64
}

fn idle(groups: u64, heartbeat_ms: u64, flight_bytes_max: usize, quiesces: bool) {
    const SECONDS: u64 = 20;
    let mut world = World::new(groups, heartbeat_ms, flight_bytes_max, quiesces);
    let cpu = cpu_ns();
    world.run(SECONDS * SECOND);
    let cpu_ms = (cpu_ns() - cpu) as f64 / (SECONDS * MS) as f64;
    let leaders = world.leaders();
    let mut sizes = [(0, 0); 2];
    for (at, group) in leaders.into_iter().take(1_000) {
        for (other, member) in world.members.iter_mut().enumerate() {
            let before = allocated();
            assert!(member.node.remove_group(group, &mut NodeEffects::default()));
            let size = &mut sizes[usize::from(other == at)];
            *size = (size.0 + before - allocated(), size.1 + 1);
        }
    }
    let [follower, leader] = sizes.map(|(bytes, count)| bytes / count);
    let rest = 3 * (groups - groups.min(1_000));
    let nodes = world.members.into_iter().map(|member| bytes_of(member.node));
    let member_bytes = nodes.sum::<usize>() as u64 / rest.max(1);
    let quiet = if quiesces { "quiet" } else { "awake" };
    println!(
        "{groups:>7} idle groups, {quiet}, heartbeat {heartbeat_ms:>5} ms, recorder {flight_bytes_max:>6} bytes: \
         {cpu_ms:>7.1} ms of CPU a second, {member_bytes:>5} bytes for each member of a group \
         (a follower {follower}, a leader {leader}, without their place in the map)"
    );
}

/// One group is busy, on nodes that have others.
fn beside(idle: u64) {
    let mut world = World::new(idle + 1, 3_600_000, 0, false);
    let (at, group) = world.leaders()[0];
    world.is_loaded = true;
    world.propose(at, group);
    world.run(SECOND);
    let cpu = cpu_ns();
    let applied = world.applied;
    world.run(60 * SECOND);
    let us = (cpu_ns() - cpu) as f64 / 1e3 / (world.applied - applied) as f64;
    println!(
        "{idle:>7} idle groups beside a busy one: {us:>7.1} us of CPU for each of its entries"
    );
}

fn busy(groups: u64) {
    let mut world = World::new(groups, 100, 0, false);
    world.is_loaded = true;
    for (at, group) in world.leaders() {
        world.propose(at, group);
    }
    world.run(SECOND);
    let counts = |world: &World| {
        let members = world.members.iter();
        members.fold((0, 0), |(entries, syncs), one| {
            (entries + one.entries, syncs + one.log.calls().1)
        })
    };
    let cpu = cpu_ns();
    let applied = world.applied;
    let before = counts(&world);
    world.run(5 * SECOND);
    let us = (cpu_ns() - cpu) as f64 / 1e3 / (world.applied - applied) as f64;
    let after = counts(&world);
    let shared = (after.0 - before.0) as f64 / (after.1 - before.1) as f64;
    println!(
        "{groups:>7} busy groups: {shared:>7.1} entries for each sync, {us:>5.1} us of CPU for each entry"
    );
}

/// Each row is a process of its own: memory that a row gave back would be the next one's.
fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let numbers: Vec<u64> = words.iter().filter_map(|word| word.parse().ok()).collect();
    match (words.first().map(String::as_str), &*numbers) {
        (Some("idle"), &[groups, heartbeat_ms, flight_bytes_max, quiesces]) => {
            idle(groups, heartbeat_ms, flight_bytes_max as usize, quiesces > 0);
        }
        (Some("beside"), &[groups]) => beside(groups),
        (Some("busy"), &[groups]) => busy(groups),
        (_, &[]) => all(10_000, 1_000),
        (_, &[idle_groups, busy_groups]) => all(idle_groups, busy_groups),
        _ => panic!("usage: groups [IDLE BUSY]"),
    }
}

fn all(idle: u64, busy: u64) {
    let program = std::env::current_exe().expect("this program");
    for row in [
        format!("idle {idle} 100 0 0"),
        format!("idle {idle} 2000 0 0"),
        format!("idle {idle} 2000 16384 0"),
        format!("idle {idle} 100 0 1"),
        format!("idle {} 100 0 1", 10 * idle),
        "beside 0".to_owned(),
        format!("beside {idle}"),
        "busy 1".to_owned(),
        format!("busy {busy}"),
    ] {
        let status = std::process::Command::new(&program).args(row.split(' ')).status();
        assert!(status.expect("a process").success(), "{row}");
    }
}

fn cpu_ns() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}
