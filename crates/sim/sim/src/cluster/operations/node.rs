//! One machine, and its process with all the tasks of its features.

use std::sync::{Arc, atomic::AtomicU64};

use crate::network::{MemoryNetwork, extensions, regions};
use anyhow::{Result, bail};
use quorate_assembly::{Member, Process, SteppedTasks};
use quorate_etcd_api::Front;
use quorate_etcd_kv::auth::{Caller, ROOT};
use quorate_etcd_server::{Handle, ServerConfig, Started};
use quorate_host::{Identity, NeverYield};
use quorate_raft::{Mono, NodeId};
use quorate_tikv_daemon::LinkEvent;
use quorate_vfs::MemoryVfs;

use super::flags::Flags;
use crate::cluster::ports::{Outbox, OwnBacklog, WALL_ZERO_MS};

/// The rounds in which the apply loop must stop.
const STOP_ROUNDS_MAX: usize = 1_000;

pub(super) struct Node {
    pub(super) number: usize,
    /// The machines in its `--initial-cluster`.
    pub(super) peers: Vec<usize>,
    pub(super) flags: Flags,
    pub(super) identity: Identity,
    pub(super) disk: MemoryVfs,
    /// Neither its peers nor the operator's clients reach it.
    pub(super) is_isolated: bool,
    /// The time by which the wall clock of its next process is ahead.
    pub(super) clock_error_ms: i64,
    pub(super) running: Option<Running>,
}

pub(super) struct Running {
    pub(super) member: Member,
    /// etcd's API, for the user root.
    pub(super) front: Arc<Front>,
    pub(super) outbox: Arc<Outbox>,
    /// Its store has input, which wakes no task.
    pub(super) has_store_input: bool,
    loops: Started,
    tasks: SteppedTasks,
    backlog: OwnBacklog,
}

impl Node {
    pub(super) fn config(&self) -> ServerConfig {
        let joins = self.identity.me.is_witness();
        ServerConfig { joins, ..self.flags.config(self.number, &self.peers) }
    }

    /// Starts the process in the daemon's order.
    pub(super) fn start(
        &mut self,
        network: &MemoryNetwork,
        clock: Arc<AtomicU64>,
        seed: u64,
    ) -> Result<()> {
        let tasks = SteppedTasks::default();
        let outbox = Arc::new(Outbox::default());
        let backlog = OwnBacklog(Arc::default());
        let wall_zero_ms = WALL_ZERO_MS.saturating_add_signed(self.clock_error_ms);
        let ports = outbox.ports(tasks.runtime(clock, wall_zero_ms, seed), &self.disk, network);
        let process = Process::start(&self.config(), Arc::default(), ports, extensions())?;
        let metrics = Arc::clone(&process.metrics);
        let (loops, ()) = process.open_member(
            self.identity.clone(),
            Arc::clone(&outbox) as _,
            Arc::clone(&backlog.0) as _,
            Arc::new(NeverYield),
            |_| Ok(()),
        )?;
        let rebuild = Arc::new(|| Err("a simulated member is not rebuilt".to_owned()));
        let mut member = Member::start(process, &loops.handle, rebuild)?;
        let front = Front::new(loops.handle.clone(), member.settings(), metrics);
        let front = Arc::new(front.for_caller(Some(Caller::certified(ROOT))));
        network.attach(&member, &front)?;
        member.open()?;
        self.running =
            Some(Running { member, front, outbox, has_store_input: false, loops, tasks, backlog });
        Ok(())
    }
}

impl Running {
    pub(super) fn handle(&self) -> &Handle {
        &self.loops.handle
    }

    pub(super) fn id(&self) -> NodeId {
        self.handle().membership().me
    }

    pub(super) fn tick(&mut self) {
        self.loops.tasks.tick();
    }

    /// Gives one turn to each loop and task that has work, and returns whether any had.
    pub(super) fn step(&mut self, now: Mono, fires_timers: bool) -> Result<bool> {
        let Started { raft, log, apply, .. } = &mut self.loops;
        let is_due = |deadline: Option<Mono>| deadline.is_some_and(|it| it <= now);
        let mut has_worked = std::mem::take(&mut self.has_store_input) || self.tasks.is_ready();
        if has_worked || fires_timers {
            self.tasks.step();
        }
        if raft.is_ready() || is_due(raft.next_deadline()) {
            raft.round()?;
            has_worked = true;
        }
        if log.is_ready() {
            log.round();
            has_worked = true;
        }
        if apply.is_ready() || is_due(apply.next_deadline()) {
            apply.round()?;
            has_worked = true;
        }
        if let Some(job) = self.backlog.take() {
            job();
            has_worked = true;
        }
        self.outbox.take_failure().map_or(Ok(has_worked), Err)
    }

    /// Ends the apply loop, which makes the state durable.
    pub(super) fn close_state(&mut self) -> Result<()> {
        self.handle().stop_apply();
        for _ in 0..STOP_ROUNDS_MAX {
            // The loop may wait for a checkpoint that is under way.
            while let Some(job) = self.backlog.take() {
                job();
            }
            if self.loops.apply.round()? {
                return Ok(());
            }
        }
        bail!("the apply loop does not stop")
    }

    /// Reports a change of the connection to `peer`, as the transport does.
    pub(super) fn link(&self, peer: NodeId, event: LinkEvent) {
        match event {
            LinkEvent::Up => self.handle().peer_connected(peer),
            LinkEvent::Down => self.handle().peer_disconnected(peer),
            LinkEvent::Gone => self.handle().peer_gone(peer),
        }
        if let Some(regions) = regions(&self.member) {
            regions.inbox().link(peer, event);
        }
    }
}

/// Answers all waiters, since one that remains may keep the whole process in memory.
impl Drop for Running {
    fn drop(&mut self) {
        self.handle().answer_all();
    }
}
