//! Keeps a member that runs on an old copy of its directory from voting and acknowledging.
//!
//! Raft assumes that votes and acknowledged entries are never forgotten. There are two witnesses to
//! the contrary. A peer remembers the directory's generation, which covers all groups, as they
//! share one log. And a group's leader knows what was acknowledged since the last generation.
//!
//! Members exchange *statements*: the sender's starts, and the generation that it knows of the
//! receiver. After a start, a peer's messages to groups are held until its statement names this
//! start. By then the peer has stored it, and an old copy has learnt what it is. A copy may be
//! older than a peer's membership, and refuse that peer. The peer then sends its *evidence* behind
//! the handshake.
//!
//! A start is stored only if its process receives the member's messages (`exchange`). Two members
//! whose statements show different histories ignore each other. `dispute` decides whether one that
//! a peer knows in a later state keeps its vote, and `settlement` how the dispute ends.
//!
//! A member whose peers may lie shows each generation with a MAC, under a secret that a copy has
//! too. It believes only a generation that comes back with its MAC.
//!
//! A member that was wiped or restored again has forgotten too, and may begin a second cluster with
//! the same ids. `founders` keeps the two apart.

mod dispute;
mod exchange;
mod founders;
mod gate;
mod history;
mod logs;
mod record;
mod settlement;
mod statement;
#[cfg(test)]
mod tests;
mod verdict;
mod writer;

use std::{
    collections::BTreeSet,
    io,
    sync::{
        Arc, OnceLock,
        atomic::{
            AtomicBool,
            Ordering::{Relaxed, SeqCst},
        },
    },
};

use anyhow::Context;
use parking_lot::Mutex;
use quorate_node::{NodeIo, PeerMessage};
use quorate_raft::{Mono, NodeId};

use self::{
    dispute::Dispute,
    founders::Founders,
    gate::{Gate, Held},
    record::Record,
    writer::Writer,
};
pub(crate) use self::{
    logs::{LogSummary, Logs},
    statement::Statement,
    verdict::Floors,
};
use super::Host;
use crate::{
    datadir::{DataDirError, Generation, Generations, OwnerIds, SYSTEM_GROUP},
    env::nanoseconds,
};

/// The least time between two steps of the generation. Each costs every member a synced file.
const STEP_INTERVAL_NS: u64 = 2_000_000_000;

/// This member's directory is an old copy, and the member has ended so that it can be replaced.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "{cause}. Put the directory back as it was when the member last ran, or run `quorate ctl \
     member replace {member:x}`. If no majority is left for that, start all members, and run \
     `quorate ctl doctor`"
)]
pub struct OldCopy {
    member: u64,
    /// The evidence and its meaning, without a remedy.
    pub cause: String,
    /// The address of the peer that gave the evidence, if this member does not know that peer.
    pub caller_address: Option<String>,
    /// Whether the evidence is durable, so that the next start has no vote.
    pub is_stored: bool,
}

/// The ways in which the programs' guards differ.
#[derive(Clone, Debug)]
pub struct GuardSettings {
    /// This member, as errors name it.
    pub name: String,
    /// The command version from which on every peer answers statements, and below which none gets
    /// any. With `None`, all get them, and one that stays silent runs an earlier release.
    pub answering_version: Option<u8>,
    /// The file is written in jobs, and not on the threads that call the guard.
    pub writes_in_jobs: bool,
    /// A damaged file counts as none. The peers then decide whether the member can go on.
    pub bears_damage: bool,
    /// Peers may lie, so this member believes only evidence that it has made itself.
    pub distrusts_peers: bool,
}

/// The parts of a program that its guard calls.
pub trait GuardedProgram {
    /// Passes a message that was held to its group.
    fn deliver_held(&self, from: NodeId, message: PeerMessage);

    /// A peer, as errors name it.
    fn peer_name(&self, peer: NodeId) -> String;
}

/// The guard's part of a [`Host`]. No lock is held during disk I/O. Only `dispute` is held while
/// another one is taken.
#[derive(Debug, Default)]
pub(crate) struct GuardState {
    /// Unset if the guard is off.
    settings: OnceLock<GuardSettings>,
    /// Set by each sync of the log.
    pub(crate) log_was_synced: Arc<AtomicBool>,
    /// The gate is shut or awaits a peer. Otherwise a message takes no lock.
    is_gated: AtomicBool,
    gate: Mutex<Gate>,
    record: Mutex<Record>,
    founders: Founders,
    writer: Mutex<Writer>,
    dispute: Mutex<Dispute>,
    /// Some log has taken an entry in this run.
    has_appended: AtomicBool,
    /// The error with which this old copy gives way, and the time of that decision.
    found: OnceLock<(OldCopy, Mono)>,
}

impl GuardState {
    fn note_appends(&self, writes: &[NodeIo]) {
        let appends = |write: &NodeIo| {
            matches!(write, NodeIo::Save { entries, .. } if !entries.is_empty())
                || matches!(write, NodeIo::Install { .. })
        };
        if !self.has_appended.load(Relaxed) && writes.iter().any(appends) {
            self.has_appended.store(true, Relaxed);
        }
    }

    fn change_gate<T>(&self, change: impl FnOnce(&mut Gate) -> T) -> T {
        let mut gate = self.gate.lock();
        let outcome = change(&mut gate);
        self.is_gated.store(gate.is_active(), SeqCst);
        outcome
    }
}

/// A member's defence against running on an old copy.
///
/// It is off until it is [opened](Self::open). A guard that is off uses no file and believes no
/// peer. It only answers statements, so that no peer waits for it.
#[derive(Clone, Debug)]
pub struct OldCopyGuard(Arc<Host>);

impl OldCopyGuard {
    /// The guard of `host`.
    pub fn of(host: &Arc<Host>) -> Self {
        Self(Arc::clone(host))
    }

    fn state(&self) -> &GuardState {
        &self.0.old_copy
    }

    fn owner(&self) -> OwnerIds {
        let host = &self.0;
        [host.identity.cluster_id, host.identity.me.0, host.peer_info().directory.0]
    }

    /// Reads the directory's generations, and switches the guard on. Changes no file.
    ///
    /// # Errors
    /// [`DataDirError`]: the file cannot be used.
    pub fn open(&self, settings: GuardSettings) -> anyhow::Result<()> {
        let mut found = match Generations::read(&*self.0.vfs, &self.0.config.data_dir, self.owner())
        {
            Err(error @ DataDirError::GenerationsCorrupt(_)) if settings.bears_damage => {
                tracing::warn!(%error, "peers will take this directory for an old copy");
                Generations::default()
            }
            read => read?,
        };
        if !found.evidence.is_empty() {
            self.begin_as_old();
        }
        if settings.distrusts_peers && found.secret.is_none() {
            let draw = || self.0.vfs.random().context("draw the secret of the generations");
            found.secret = Some([draw()?, draw()?]);
        }
        let mut awaited: BTreeSet<_> = found.peers.keys().copied().collect();
        // The copy may be from before this member counted generations.
        if settings.answering_version.is_some() {
            awaited.extend(self.0.admitted_peers().iter().map(|it| it.0));
        }
        self.change_gate(|gate| {
            gate.awaited = awaited.into_iter().map(|peer| (peer, Held::default())).collect();
        });
        self.state().record.lock().shown = found;
        self.state().settings.get_or_init(|| settings);
        Ok(())
    }

    /// Counts this start durably, once the directory is claimed and before the loops run. On a
    /// full disk, the first write that succeeds counts it.
    ///
    /// # Errors
    /// The disk failed.
    pub fn count_start(&self, random: u64) -> Result<(), DataDirError> {
        if self.state().settings.get().is_none() {
            return Ok(());
        }
        let mut record = self.state().record.lock();
        record.uncounted_start = Some(Generation::nonce(random, record.first_mark));
        record.run = random.rotate_left(32) | 1;
        record.stepped_at = self.0.clock.now();
        drop(record);
        match self.write_draft().0 {
            Err(DataDirError::Io { source, .. }) if is_full(&source) => Ok(()),
            written => written,
        }
    }

    /// Returns a peer's message, unless it is a statement, is held, or must not reach its group.
    #[inline]
    pub fn screen(
        &self,
        program: &dyn GuardedProgram,
        from: NodeId,
        message: PeerMessage,
    ) -> Option<PeerMessage> {
        if let PeerMessage::ServiceRequest { body, .. } = &message
            && Statement::is_kind_of(body)
        {
            self.take_statement(program, from, Statement::decode(body)?);
            return None;
        }
        if self.state().is_gated.load(SeqCst) && message.group().is_some() {
            return self.hold(from, message);
        }
        Some(message)
    }

    fn hold(&self, from: NodeId, message: PeerMessage) -> Option<PeerMessage> {
        let mut gate = self.state().gate.lock();
        if gate.ignores(from) {
            return None;
        }
        let Some(held) = gate.awaited.get_mut(&from) else { return Some(message) };
        if held.since.is_none() && !self.takes_statements(from) {
            drop(gate);
            self.change_gate(|gate| gate.awaited.remove(&from));
            return Some(message);
        }
        let is_first = held.push(self.0.clock.now(), message);
        drop(gate);
        if is_first {
            // The ticks repeat the question.
            self.0.idleness.note_work();
            self.greet(from);
        }
        None
    }

    /// The number that this process has drawn.
    fn run(&self) -> u64 {
        self.state().record.lock().run
    }

    /// A number that tells this process from another one of the member, and that anybody may see.
    pub fn process_tag(&self) -> u32 {
        crc32c::crc32c(&self.run().to_le_bytes())
    }

    /// Whether a peer has shown that it gets this process's messages, and sends it its own.
    pub fn is_reached(&self) -> bool {
        !self.state().record.lock().runs.is_empty()
    }

    /// The peers whose last start was on an old copy.
    pub fn old_peers(&self) -> BTreeSet<NodeId> {
        self.state().record.lock().old_peers.clone()
    }

    /// Passes a peer's held messages on. The lock keeps later ones behind them.
    fn release(&self, program: &dyn GuardedProgram, peer: NodeId) {
        self.change_gate(|gate| {
            let held = gate.awaited.remove(&peer).filter(|_| !gate.is_shut);
            for message in held.into_iter().flat_map(|held| held.messages) {
                program.deliver_held(peer, message);
            }
        });
    }

    fn change_gate<T>(&self, change: impl FnOnce(&mut Gate) -> T) -> T {
        self.state().change_gate(change)
    }

    /// The error for the evidence that this member has.
    fn error(&self) -> OldCopy {
        let cause = format!(
            "member {} has forgotten votes or acknowledged commands: {}. {} is an old copy, or its \
             disk loses synced writes",
            self.state().settings.get().map_or("", |it| &it.name),
            self.state().record.lock().shown.evidence,
            self.0.config.data_dir.display()
        );
        OldCopy { member: self.0.identity.me.0, cause, caller_address: None, is_stored: false }
    }

    /// Repeats unanswered statements, and steps the generation if the log was written. Call it at
    /// each tick; it does not keep a process from being idle.
    pub fn tick(&self, program: &dyn GuardedProgram) {
        let Some(settings) = self.state().settings.get() else { return };
        let now = self.0.clock.now();
        let is_overdue = |since| now.since(since) >= nanoseconds(self.0.config.election_timeout);
        if let Some((error, since)) = self.state().found.get() {
            // A lone voter needs no peer's message, and must not serve on while its disk hangs.
            if is_overdue(*since) {
                return self.0.end(error.clone().into());
            }
            return self.request_write();
        }
        let gate = self.state().gate.lock();
        let wait = |(peer, held): (&NodeId, &Held)| Some((*peer, held.since?, held.has_answered));
        let waits: Vec<_> = gate.awaited.iter().filter_map(wait).collect();
        let apart = gate.apart.clone();
        drop(gate);
        // The statement that ends the disagreement may be lost.
        for peer in apart {
            self.greet(peer);
        }
        for (peer, since, has_answered) in waits {
            // A peer that went back to an earlier release never answers.
            let may_be_mute = settings.answering_version.is_none() || !self.takes_statements(peer);
            if is_overdue(since) && (has_answered || may_be_mute) {
                self.release(program, peer);
            }
            self.greet(peer);
        }
        self.show_changed_founders();
        self.settle();
        self.ask_for_logs();
        if self.prepare_step(now) || self.state().record.lock().has_new_evidence {
            self.request_write();
        }
    }

    /// Returns whether a periodic write is due.
    fn prepare_step(&self, now: Mono) -> bool {
        let state = self.state();
        let leadership = self.0.replica(SYSTEM_GROUP).map(|it| it.status.leadership());
        let term = leadership.and_then(|it| it.leader.and(Some(it.term)));
        let record = state.record.lock();
        let has_news = record.has_unwritten || state.log_was_synced.load(Relaxed);
        let has_appended = state.has_appended.load(Relaxed);
        // Another history may begin the same term, so the first step of a start or term is urgent.
        let is_first = has_appended
            && !record.is_step_due
            && (record.shown.current().step == 0 || term.is_some_and(|_| term != record.step_term));
        if !is_first && (now.since(record.stepped_at) < STEP_INTERVAL_NS || !has_news) {
            return false;
        }
        drop(record);
        let mut peers: BTreeSet<_> = self.0.admitted_peers().iter().map(|it| it.0).collect();
        let is_watched = peers.iter().any(|peer| self.takes_statements(*peer));
        self.change_gate(|gate| gate.retain(&peers));
        state.dispute.lock().retain(&peers);
        // A member that joined has not met one that is left behind.
        peers.extend(self.0.replica(SYSTEM_GROUP).iter().flat_map(|it| it.members().members()));
        peers.remove(&self.0.identity.me);
        let mut record = state.record.lock();
        record.stepped_at = now;
        record.is_step_due |=
            (state.log_was_synced.swap(false, Relaxed) && has_appended) || is_first;
        if is_first {
            record.step_term = term;
        }
        record.retain(&peers, term);
        is_watched
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
