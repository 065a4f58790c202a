//! Ends a member that runs on an old copy of its directory, before it votes or acknowledges.
//!
//! Raft assumes that votes and acknowledged entries are never forgotten. There are two witnesses to
//! the contrary. A peer remembers the directory's [`Generation`], which covers all groups, as they
//! share one log. And a group's leader knows what was acknowledged since the last generation.
//!
//! Members exchange *statements*: the sender's starts, and the generation that it knows of the
//! receiver. After a start, a peer's messages to groups are held until its statement names this
//! start. By then the peer has stored it, and an old copy has learnt what it is.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering::SeqCst,
};

use parking_lot::Mutex;
use quorate_host::nanoseconds;
use quorate_node::PeerMessage;
use quorate_raft::{Mono, NodeId};

use super::Process;
use crate::{
    codec::{Decoder, Encoder},
    startup::{Generation, Generations},
};

/// The kind of the service request that carries a statement. Earlier releases ignore it.
pub(super) const KIND: u8 = 32;
/// The least time between two steps of the generation. Each costs every member a synced file.
const STEP_INTERVAL_NS: u64 = 2_000_000_000;
/// The most bytes held for one peer. Raft resends what does not fit.
const HELD_BYTES_MAX: u64 = 4 << 20;
/// The cost of a held message beside its content, in bytes.
const HELD_MESSAGE_BYTES: u64 = 256;

/// This member's defence against running on an old copy.
#[derive(Debug, Default)]
pub(super) struct Guard {
    /// Locked before `gate`, and while the file is written.
    record: Mutex<Record>,
    /// Never locked during disk I/O.
    gate: Mutex<Gate>,
}

#[derive(Debug, Default)]
struct Record {
    /// The own generations are durable. Peers' steps may be newer than in the file.
    generations: Generations,
    has_unwritten_steps: bool,
    /// The time of the last step, and the number of the log's syncs then.
    stepped: (Mono, u64),
}

#[derive(Debug, Default)]
struct Gate {
    /// This is an old copy: no group gets another message.
    is_shut: bool,
    /// The peers that made statements in earlier runs, and have not confirmed this start.
    awaited: BTreeMap<NodeId, Held>,
}

#[derive(Debug, Default)]
struct Held {
    since: Option<Mono>,
    messages: Vec<PeerMessage>,
    bytes: u64,
}

impl Held {
    /// Returns whether it is the first message.
    fn push(&mut self, now: Mono, message: PeerMessage) -> bool {
        let bytes = self.bytes + message.content_bytes() + HELD_MESSAGE_BYTES;
        if bytes <= HELD_BYTES_MAX {
            self.bytes = bytes;
            self.messages.push(message);
        }
        let is_first = self.since.is_none();
        self.since.get_or_insert(now);
        is_first
    }
}

impl Process {
    /// Counts this start durably. `nonce` is random.
    pub(crate) fn begin_generation(
        &self,
        mut generations: Generations,
        nonce: u64,
    ) -> anyhow::Result<()> {
        generations.begin(nonce);
        generations.write(&self.host)?;
        let awaited = generations.peers.keys().map(|peer| (*peer, Held::default()));
        self.old_copy.gate.lock().awaited = awaited.collect();
        let stepped = (self.host.clock.now(), 0);
        *self.old_copy.record.lock() = Record { generations, has_unwritten_steps: false, stepped };
        Ok(())
    }

    /// Returns a peer's message, unless it is held or must not reach its group.
    pub(super) fn screen(&self, from: NodeId, message: PeerMessage) -> Option<PeerMessage> {
        if message.group().is_none() {
            return Some(message);
        }
        self.check_shortened_logs();
        let mut gate = self.old_copy.gate.lock();
        if gate.is_shut {
            return None;
        }
        let Some(held) = gate.awaited.get_mut(&from) else { return Some(message) };
        let is_first = held.push(self.host.clock.now(), message);
        drop(gate);
        if is_first {
            self.send_statement(from);
        }
        None
    }

    /// Sends a statement, and asks for one in return.
    pub(super) fn send_statement(&self, to: NodeId) {
        self.state_to(to, true);
    }

    fn state_to(&self, to: NodeId, wants_reply: bool) {
        let record = self.old_copy.record.lock();
        let Generations { own, peers, .. } = &record.generations;
        let body = Encoder::collect(|body| {
            body.u8(KIND).flag(wants_reply).list(own, |body, it| it.encode(body));
            body.list(peers.get(&to), |body, it| it.encode(body))
        });
        drop(record);
        self.host.send(to, PeerMessage::ServiceRequest { id: 0, body: body.into() });
    }

    /// Takes a peer's statement. It waits for the disk once for each start of that peer.
    pub(super) fn take_statement(&self, sender: NodeId, body: &[u8]) {
        let statement = Decoder::whole(body, |from| {
            let _ = from.u8()?;
            let wants_reply = from.flag()?;
            let starts: Vec<_> = from.list(Generation::decode)?;
            Some((wants_reply, starts, from.list::<_, Vec<_>>(Generation::decode)?.pop()))
        });
        let Some((wants_reply, starts, known)) = statement else { return };
        let record = self.old_copy.record.lock();
        let own = &record.generations;
        let is_old = known.is_some_and(|known| !known.is_within(&own.own));
        let is_confirmed = known.is_some_and(|known| known.is_same_start(own.current()));
        drop(record);
        if is_old {
            let peer = self.number_of(sender).unwrap_or(sender.0);
            return self.end_as_old_copy(format!("member {peer} has seen it in a later state"));
        }
        let is_new_start = match self.remember_generation(sender, &starts) {
            Ok(is_new_start) => is_new_start,
            Err(error) => return self.host.end(error),
        };
        if is_confirmed {
            self.release(sender);
        }
        // Only a request or a new start is answered, so an exchange ends.
        if wants_reply || is_new_start {
            self.state_to(sender, false);
        }
    }

    /// Returns whether the peer has started anew. Starts that lack the known generation are those
    /// of a late statement or of an old copy, which the reply ends; they change nothing.
    fn remember_generation(&self, peer: NodeId, starts: &[Generation]) -> anyhow::Result<bool> {
        let record = &mut *self.old_copy.record.lock();
        let known = record.generations.peers.get(&peer).copied();
        let follows = known.is_none_or(|known| known.is_within(starts));
        let Some(&newest) = starts.last().filter(|_| follows) else { return Ok(false) };
        if known.is_some_and(|known| known.is_same_start(newest)) {
            record.has_unwritten_steps |= known != Some(newest);
            record.generations.peers.insert(peer, newest);
            return Ok(false);
        }
        self.store(record, |it| _ = it.peers.insert(peer, newest)).map(|()| true)
    }

    /// Makes a change, which no statement shows before it is durable.
    fn store(
        &self,
        record: &mut Record,
        change: impl FnOnce(&mut Generations),
    ) -> anyhow::Result<()> {
        let mut changed = record.generations.clone();
        change(&mut changed);
        changed.write(&self.host)?;
        (record.generations, record.has_unwritten_steps) = (changed, false);
        Ok(())
    }

    /// Passes a peer's held messages on. The lock keeps later ones behind them.
    fn release(&self, peer: NodeId) {
        let mut gate = self.old_copy.gate.lock();
        let held = gate.awaited.remove(&peer).filter(|_| !gate.is_shut);
        for message in held.into_iter().flat_map(|held| held.messages) {
            self.deliver(peer, message);
        }
    }

    /// A replica that was made in this run may get a late heartbeat for its predecessor.
    fn check_shortened_logs(&self) {
        let shortened = std::mem::take(&mut *self.counters.shortened.lock());
        let was_recovered = |id: &_| self.group(*id).is_some_and(|it| it.log_end.load(SeqCst) > 0);
        if let Some(group) = shortened.into_iter().find(was_recovered) {
            self.end_as_old_copy(format!(
                "the log of group {} lacks entries that its leader counted on",
                group.0
            ));
        }
    }

    /// The evidence is stored, since the next start might meet no peer that has it.
    fn end_as_old_copy(&self, evidence: String) {
        if std::mem::replace(&mut self.old_copy.gate.lock().is_shut, true) {
            return;
        }
        let record = &mut *self.old_copy.record.lock();
        let stored = self.store(record, |it| it.evidence = evidence);
        if let Err(error) = stored.and_then(|()| record.generations.check(&self.config)) {
            self.host.end(error);
        }
    }

    /// Repeats unanswered statements, and steps the generation if the log was written.
    pub(super) fn tend_generation(&self) -> anyhow::Result<()> {
        self.check_shortened_logs();
        let now = self.host.clock.now();
        let gate = self.old_copy.gate.lock();
        let waits = gate.awaited.iter().filter_map(|(peer, held)| Some((*peer, held.since?)));
        let waits: Vec<_> = waits.collect();
        drop(gate);
        for (peer, since) in waits {
            // A peer that went back to an earlier release never answers.
            if now.since(since) >= nanoseconds(self.config.election_timeout) {
                self.release(peer);
            }
            self.send_statement(peer);
        }
        for peer in self.step_generation(now)? {
            self.state_to(peer, false);
        }
        Ok(())
    }

    /// Returns the peers to be told of a step.
    fn step_generation(&self, now: Mono) -> anyhow::Result<BTreeSet<NodeId>> {
        let record = &mut *self.old_copy.record.lock();
        let syncs = self.counters.log_syncs.load(SeqCst);
        let (at, syncs_then) = record.stepped;
        let steps = syncs != syncs_then;
        if now.since(at) < STEP_INTERVAL_NS || !(steps || record.has_unwritten_steps) {
            return Ok(BTreeSet::new());
        }
        record.stepped = (now, syncs);
        let mut peers: BTreeSet<_> = self.host.admitted_peers().iter().map(|it| it.0).collect();
        if !peers.is_empty() {
            self.store(record, |it| {
                it.peers.retain(|peer, _| peers.contains(peer));
                if let Some(current) = it.own.last_mut() {
                    current.step += u64::from(steps);
                }
            })?;
        }
        peers.retain(|_| steps);
        Ok(peers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_messages_are_bounded() {
        let mut held = Held::default();
        let firsts = (0..20_000).filter(|at| held.push(Mono(*at), PeerMessage::Alive)).count();
        assert_eq!((firsts, held.since), (1, Some(Mono(0))));
        assert_eq!(held.messages.len() as u64, HELD_BYTES_MAX / HELD_MESSAGE_BYTES);
    }
}
