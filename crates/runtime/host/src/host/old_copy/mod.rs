//! Ends a member that runs on an old copy of its directory, before it votes or acknowledges.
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
//! A member whose peers may lie shows each generation with a MAC, under a secret that a copy has
//! too. It ends only for a generation that comes back with its MAC.
//!
//! A member that was wiped or restored again has forgotten too, and may begin a second cluster with
//! the same ids. `founders` keeps the two apart.

mod founders;
mod gate;
mod record;
mod statement;
#[cfg(test)]
mod tests;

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
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::PeerMessage;
use quorate_raft::{GroupId, Mono, NodeId};

use self::{
    founders::Founders,
    gate::{Gate, Held},
    record::Record,
    statement::{Evidence, Statement},
};
use super::Host;
use crate::{
    datadir::{DataDirError, Generation, Generations, OwnerIds},
    env::nanoseconds,
};

/// The least time between two steps of the generation. Each costs every member a synced file.
const STEP_INTERVAL_NS: u64 = 2_000_000_000;

/// This member's directory is an old copy. It may neither vote nor serve, and has to be replaced.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "{cause}. Put the directory back as it was when the member last ran, or run `quorate ctl \
     member replace {member:x}`. If no majority is left for that, start the member with the newest \
     data with --force-new-cluster"
)]
pub struct OldCopy {
    member: u64,
    /// The evidence and its meaning, without a remedy.
    pub cause: String,
    /// The address of the peer that gave the evidence, if this member does not know that peer.
    pub caller_address: Option<String>,
    /// Whether the evidence is durable, so that the next start is refused.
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
    /// Peers may lie, so this member ends only for evidence that it has made itself.
    pub distrusts_peers: bool,
}

/// The parts of a program that its guard calls.
pub trait GuardedProgram {
    /// Passes a message that was held to its group.
    fn deliver_held(&self, from: NodeId, message: PeerMessage);

    /// A peer, as errors name it.
    fn peer_name(&self, peer: NodeId) -> String;
}

/// The guard's part of a [`Host`]. No lock is held during disk I/O, or together with another.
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
    /// The finding that this is an old copy, and its time.
    found: OnceLock<(OldCopy, Mono)>,
}

impl GuardState {
    fn change_gate<T>(&self, change: impl FnOnce(&mut Gate) -> T) -> T {
        let mut gate = self.gate.lock();
        let outcome = change(&mut gate);
        self.is_gated.store(gate.is_active(), SeqCst);
        outcome
    }
}

/// Lets one thread at a time write the file.
#[derive(Debug, Default)]
struct Writer {
    is_running: bool,
    is_due: bool,
    /// The last write failed, and that was logged.
    has_failed: bool,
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
    /// [`OldCopy`]: an earlier run has found that. [`DataDirError`]: the file cannot be used.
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
            let error = self.error(&settings, &found.evidence);
            return Err(OldCopy { is_stored: true, ..error }.into());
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

    /// Counts this start durably, once the directory is claimed and before the loops run. `nonce`
    /// is random. On a full disk, the first write that succeeds counts it.
    ///
    /// # Errors
    /// The disk failed.
    pub fn count_start(&self, nonce: u64) -> Result<(), DataDirError> {
        if self.state().settings.get().is_none() {
            return Ok(());
        }
        let mut record = self.state().record.lock();
        record.uncounted_start = Some(nonce);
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
        if gate.is_shut || gate.foreign.contains_key(&from) || gate.accusers.contains(&from) {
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

    /// Sends a statement to a peer, and asks for one in return. Call it at each connection.
    pub fn greet(&self, peer: NodeId) {
        if self.takes_statements(peer) {
            self.send_statement(peer, true);
        }
    }

    /// Whether the guard is on, and the peer's last handshake was not that of a release which would
    /// log each statement as an unknown call.
    fn takes_statements(&self, peer: NodeId) -> bool {
        let Some(settings) = self.state().settings.get() else { return false };
        settings.answering_version.is_none_or(|version| {
            let peers = self.0.admitted_peers();
            peers.iter().any(|(node, info)| *node == peer && info.command_version >= version)
        })
    }

    fn send_statement(&self, to: NodeId, wants_reply: bool) {
        let statement = self.state().record.lock().statement(to, wants_reply);
        self.0.send(to, Statement { founders: self.0.founders(), ..statement }.encode());
    }

    fn take_statement(&self, program: &dyn GuardedProgram, sender: NodeId, statement: Statement) {
        let Statement { wants_reply, starts, known, founders } = statement;
        let is_on = self.state().settings.get().is_some();
        if is_on {
            self.compare_founders(program, sender, &founders);
        }
        let mut record = self.state().record.lock();
        let later = known.filter(|known| is_on && !known.is_within(&record.shown.own));
        if let Some(later) = later {
            drop(record);
            // The answer lets the peer report this member.
            if wants_reply {
                self.send_statement(sender, false);
            }
            if !self.believes(later) {
                return self.ignore_accuser(program, sender);
            }
            return self.end_as_seen_later(&program.peer_name(sender), None);
        }
        let confirms = known.is_some_and(|known| known.is_same_start(record.shown.current()));
        // A peer that counts no starts of its own stores none of this member's.
        let is_settled = confirms || starts.is_empty() || record.shown.own.is_empty();
        let is_new_start = is_on && record.note_starts(sender, &starts);
        drop(record);
        if is_settled {
            self.release(program, sender);
        } else if let Some(held) = self.state().gate.lock().awaited.get_mut(&sender) {
            held.has_answered = true;
        }
        // Only a request or a new start is answered, so an exchange ends. The first answer does not
        // wait for the disk, which may hang.
        if wants_reply {
            self.send_statement(sender, false);
        }
        if is_new_start {
            self.request_write();
        }
    }

    fn distrusts_peers(&self) -> bool {
        self.state().settings.get().is_some_and(|it| it.distrusts_peers)
    }

    /// Whether to believe a peer that this directory has shown `generation`.
    fn believes(&self, generation: Generation) -> bool {
        !self.distrusts_peers()
            || self.state().record.lock().shown.mac(generation) == Some(generation.mac)
    }

    /// Drops all further messages of a peer whose evidence has no proof. It is honest if the copy
    /// is older than the secret, and a liar only cuts itself off.
    fn ignore_accuser(&self, program: &dyn GuardedProgram, peer: NodeId) {
        let is_news = self.change_gate(|gate| {
            gate.awaited.remove(&peer);
            gate.accusers.insert(peer)
        });
        if is_news {
            tracing::error!(
                peer = program.peer_name(peer),
                "the peer calls this data directory an old copy without a proof, and is ignored: \
                 replace this member if other peers say so too"
            );
        }
    }

    /// What to send to a peer that has refused this member as unknown; `None` if nothing is known
    /// of that peer's directory.
    pub fn evidence_for(&self, peer: NodeId) -> Option<Bytes> {
        let known = *self.state().record.lock().shown.peers.get(&peer)?;
        let (_, info) = self.0.admitted_peers().into_iter().find(|it| it.0 == peer)?;
        Some(Evidence { directory: info.directory, known }.encode())
    }

    /// Takes the [evidence](Self::evidence_for) of an unknown caller, which has this name and
    /// listens at `address`.
    pub fn take_evidence(&self, caller: &str, evidence: &[u8], address: &str) {
        let Some(Evidence { directory, known }) = Evidence::decode(evidence) else { return };
        let is_reached = known.is_within(&self.state().record.lock().shown.own);
        if directory == self.0.peer_info().directory && !is_reached && self.believes(known) {
            self.end_as_seen_later(caller, Some(address).filter(|it| !it.is_empty()));
        }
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

    /// The leader of `group` has shown that a log from before this start lacks acknowledged
    /// entries. Runs on the Raft loop, which must not wait for the disk.
    pub(crate) fn note_shortened_log(&self, group: GroupId) {
        // A leader has no proof. It sends the entries again.
        if self.distrusts_peers() {
            return;
        }
        let what = format!("the log of group {} lacks entries that its leader counted on", group.0);
        let writes_in_jobs = self.state().settings.get().is_some_and(|it| it.writes_in_jobs);
        if self.shut(what, None) && writes_in_jobs {
            self.request_write();
        }
    }

    /// Ends this member, because `peer` knows its directory in a later state. `address` is that of
    /// a peer that this member does not know.
    pub fn end_as_seen_later(&self, peer: &str, address: Option<&str>) {
        if self.shut(format!("member {peer} has seen it in a later state"), address) {
            self.request_write();
        }
    }

    /// Cuts the groups off, and returns whether that is news. The next write stores the evidence,
    /// since the next start might meet no peer that has it, and then ends the process.
    fn shut(&self, evidence: String, address: Option<&str>) -> bool {
        let Some(settings) = self.state().settings.get() else { return false };
        if self.change_gate(|gate| std::mem::replace(&mut gate.is_shut, true)) {
            return false;
        }
        let caller_address = address.map(str::to_owned);
        let error = OldCopy { caller_address, ..self.error(settings, &evidence) };
        self.state().found.get_or_init(|| (error, self.0.clock.now()));
        self.state().record.lock().shown.evidence = evidence;
        self.0.idleness.note_work();
        true
    }

    fn error(&self, settings: &GuardSettings, evidence: &str) -> OldCopy {
        let cause = format!(
            "member {} has forgotten votes or acknowledged commands: {evidence}. {} is an old \
             copy, or its disk loses synced writes",
            settings.name,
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
        drop(gate);
        for (peer, since, has_answered) in waits {
            // A peer that went back to an earlier release never answers.
            let may_be_mute = settings.answering_version.is_none() || !self.takes_statements(peer);
            if is_overdue(since) && (has_answered || may_be_mute) {
                self.release(program, peer);
            }
            self.greet(peer);
        }
        self.show_changed_founders();
        if self.prepare_step(now) {
            self.request_write();
        }
    }

    /// Returns whether a periodic write is due.
    fn prepare_step(&self, now: Mono) -> bool {
        let state = self.state();
        let record = state.record.lock();
        let has_news = record.has_unwritten || state.log_was_synced.load(Relaxed);
        if now.since(record.stepped_at) < STEP_INTERVAL_NS || !has_news {
            return false;
        }
        drop(record);
        let peers: BTreeSet<_> = self.0.admitted_peers().iter().map(|it| it.0).collect();
        let is_watched = peers.iter().any(|peer| self.takes_statements(*peer));
        self.change_gate(|gate| {
            gate.awaited.retain(|peer, _| peers.contains(peer));
            gate.foreign.retain(|peer, _| peers.contains(peer));
            gate.accusers.retain(|peer| peers.contains(peer));
        });
        let mut record = state.record.lock();
        record.stepped_at = now;
        record.is_step_due |= state.log_was_synced.swap(false, Relaxed);
        record.shown.peers.retain(|peer, _| peers.contains(peer));
        record.old_peers.retain(|peer| peers.contains(peer));
        is_watched
    }

    /// Has the file written, after the write that may be running.
    fn request_write(&self) {
        let mut writer = self.state().writer.lock();
        writer.is_due = true;
        if std::mem::replace(&mut writer.is_running, true) {
            return;
        }
        drop(writer);
        let this = self.clone();
        let writes_in_jobs = self.state().settings.get().is_some_and(|it| it.writes_in_jobs);
        if !writes_in_jobs || self.0.jobs.run("generation", Box::new(move || this.write())).is_err()
        {
            self.write();
        }
    }

    /// Writes until nothing is due. A failure ends no member: the next write begins a new file, and
    /// a disk that has really failed is found by the log.
    fn write(&self) {
        let state = self.state();
        loop {
            let mut writer = state.writer.lock();
            writer.is_running = std::mem::take(&mut writer.is_due);
            if !writer.is_running {
                return;
            }
            drop(writer);
            let (outcome, peers) = self.write_draft();
            let had_failed =
                std::mem::replace(&mut state.writer.lock().has_failed, outcome.is_err());
            if let (Err(error), false) = (outcome, had_failed) {
                let error = format!("{:#}", anyhow::Error::from(error));
                tracing::warn!(error, "can't store the generations, by which old copies are found");
            }
            for peer in peers {
                self.send_statement(peer, false);
            }
        }
    }

    /// Writes the file once. Returns the outcome, and the peers for which there is news.
    fn write_draft(&self) -> (Result<(), DataDirError>, BTreeSet<NodeId>) {
        let Host { vfs, config, old_copy: state, .. } = &*self.0;
        let draft = state.record.lock().draft();
        let outcome = draft.content.write(&**vfs, &config.data_dir, self.owner());
        if let Some((error, _)) = state.found.get().filter(|_| !draft.content.evidence.is_empty()) {
            self.0.end(OldCopy { is_stored: outcome.is_ok(), ..error.clone() }.into());
            return (outcome, BTreeSet::new());
        }
        let mut record = state.record.lock();
        let before = record.shown.current();
        let mut peers = record.finish(draft, outcome.is_ok());
        let has_advanced = record.shown.current() != before;
        drop(record);
        if has_advanced {
            let admitted = self.0.admitted_peers().into_iter().map(|it| it.0);
            peers.extend(admitted.filter(|peer| self.takes_statements(*peer)));
        }
        (outcome, peers)
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
