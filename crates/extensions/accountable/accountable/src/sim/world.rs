//! The simulated network and time. Two processes with one member's id are twins, which is how a
//! member equivocates while it runs honest code.

use quorate_raft::Mono;
use quorate_random::SplitMix64;

use super::{
    keys::SimKey,
    member::{Disk, Member, Setup, Wire},
};
use crate::{
    auditor::{AuditFindings, audit},
    bugs::AccountBug,
    journal::JournalRecord,
    packet::Packet,
    statement::{SignedStatement, StatementBody},
};

const STEP_NS: u64 = 10_000_000;
/// The steps between two ticks of an accountant.
const TICK_STEPS: u64 = 8;

/// Changes a liar's statement for the receiver with this id.
pub(crate) type Tamper = fn(&mut StatementBody, u64);

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) members: Vec<Member>,
    /// For each process a set of networks, as bits. Processes on a common network reach each other.
    pub(crate) networks: Vec<u8>,
    /// The step of delivery, the sender's id, the receiving process, and the message.
    in_flight: Vec<(u64, u64, usize, Wire)>,
    random: SplitMix64,
    steps: u64,
    /// Whether messages are lost, repeated and reordered, and syncs are late.
    pub(crate) is_rough: bool,
    /// This member signs its statements as modified by `Tamper`, and passes on no proofs.
    pub(crate) liar: Option<(u64, Tamper)>,
    /// The ids of the members to which the liar sends no batch and no acknowledgement.
    pub(crate) unsigned_to: Vec<u64>,
    /// The liar sends no more batches to any member.
    pub(crate) hides_batches: bool,
    /// The liar does not pass on the votes of its election.
    pub(crate) hides_votes: bool,
    /// The first process hears nothing of the second.
    pub(crate) cut: Option<(usize, usize)>,
}

impl World {
    /// One member for each election timeout.
    pub(crate) fn new(seed: u64, directory: u64, election_ms: &[u64]) -> Self {
        Self::start(seed, directory, election_ms, false, None)
    }

    /// The same, with certified commits from the first entry on.
    pub(crate) fn certifying(
        seed: u64,
        directory: u64,
        election_ms: &[u64],
        bug: Option<AccountBug>,
    ) -> Self {
        Self::start(seed, directory, election_ms, true, bug)
    }

    fn start(
        seed: u64,
        directory: u64,
        election_ms: &[u64],
        certifies: bool,
        bug: Option<AccountBug>,
    ) -> Self {
        let mut random = SplitMix64::new(seed);
        let voters = election_ms.len() as u64;
        let start = |(id, election_ms): (u64, &u64)| {
            let setup = Setup { id, voters, directory, election_ms: *election_ms, certifies, bug };
            Member::start(setup, Disk::default(), Mono(0), random.draw())
        };
        Self {
            members: (1..).zip(election_ms).filter_map(start).collect(),
            networks: vec![1; election_ms.len()],
            in_flight: Vec::new(),
            random,
            steps: 0,
            is_rough: false,
            liar: None,
            unsigned_to: Vec::new(),
            hides_batches: false,
            hides_votes: false,
            cut: None,
        }
    }

    pub(crate) fn now(&self) -> Mono {
        Mono(self.steps * STEP_NS)
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    pub(crate) fn with<T>(
        &mut self,
        process: usize,
        act: impl FnOnce(&mut Member, Mono) -> T,
    ) -> Option<T> {
        let now = self.now();
        self.members.get_mut(process).map(|member| act(member, now))
    }

    /// Restarts a process from `disk`, or from its own. Returns whether its core accepted the disk.
    pub(crate) fn restart(&mut self, process: usize, disk: Option<Disk>) -> bool {
        let seed = self.random.draw();
        let restart = |member: &mut Member, now| {
            let disk = disk.unwrap_or_else(|| member.disk.clone());
            let started = Member::start(member.setup, disk, now, seed)?;
            let old = std::mem::replace(member, started);
            (member.events, member.hashes, member.served) = (old.events, old.hashes, old.served);
            Some(())
        };
        self.with(process, restart).flatten().is_some()
    }

    /// Adds a copy of a process.
    pub(crate) fn twin(&mut self, process: usize) {
        self.members.extend(self.members.get(process).cloned());
    }

    pub(crate) fn run(&mut self, steps: u64) {
        for _ in 0..steps {
            self.step();
        }
    }

    fn step(&mut self) {
        self.steps += 1;
        let steps = self.steps;
        let due: Vec<_> = self.in_flight.extract_if(.., |(due, ..)| *due <= steps).collect();
        for (_, from, to, wire) in due {
            self.with(to, |member, now| member.receive(now, from, wire));
        }
        for process in 0..self.members.len() {
            let syncs = !self.is_rough || self.below(2) == 0;
            let sent = self.with(process, |member, now| {
                member.wake(now);
                if syncs {
                    member.sync(now);
                }
                if steps.is_multiple_of(TICK_STEPS) {
                    member.tick();
                }
                member.certify();
                (member.setup.id, std::mem::take(&mut member.outbox))
            });
            let (from, outbox) = sent.unwrap_or_default();
            for (to, wire) in outbox {
                self.route(process, from, to, &wire);
            }
        }
    }

    fn route(&mut self, process: usize, from: u64, to: Option<u64>, wire: &Wire) {
        let own = self.networks.get(process).copied().unwrap_or(0);
        for receiver in 0..self.members.len() {
            let id = self.members.get(receiver).map_or(0, |member| member.setup.id);
            let is_reached = self.networks.get(receiver).is_some_and(|theirs| theirs & own != 0);
            let is_cut = self.cut == Some((receiver, process));
            if !is_reached || is_cut || id == from || to.is_some_and(|to| to != id) {
                continue;
            }
            let copies = match self.is_rough.then(|| self.below(40)) {
                Some(0) => 0,
                Some(1) => 2,
                Some(_) | None => 1,
            };
            for _ in 0..copies {
                let delay = if self.is_rough { self.below(3) } else { 0 };
                let wire = self.tampered(from, id, wire).unwrap_or_else(|| wire.clone());
                self.in_flight.push((self.steps + 1 + delay, from, receiver, wire));
            }
        }
    }

    fn tampered(&self, from: u64, to: u64, wire: &Wire) -> Option<Wire> {
        let (_, tamper) = self.liar.filter(|(liar, _)| *liar == from)?;
        let Wire::Packet(packet) = wire else { return None };
        let mut packet = Packet { proof: None, ..Packet::decode(packet).ok()? };
        // Without the votes, no follower would acknowledge it.
        let shows_votes = !self.hides_votes && self.members.iter().all(|it| it.setup.certifies);
        packet.relayed.retain(|it| shows_votes && it.body.attests().is_none());
        let is_hidden = |it: &mut SignedStatement| {
            (it.body.attests().is_some() && self.unsigned_to.contains(&to))
                || (it.body.is_batch() && self.hides_batches)
        };
        packet.fresh.take_if(is_hidden);
        if let Some(fresh) = &mut packet.fresh {
            tamper(&mut fresh.body, to);
            *fresh = SimKey::of(from).forge(fresh.body);
        }
        Some(Wire::Packet(packet.encode()))
    }

    /// The journals of all members but the liar.
    pub(crate) fn journals(&self) -> Vec<JournalRecord> {
        self.honest().flat_map(|member| member.accountant.records()).collect()
    }

    pub(crate) fn honest(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|it| self.liar.is_none_or(|(liar, _)| liar != it.setup.id))
    }

    pub(crate) fn audit(&self) -> AuditFindings {
        audit(&self.journals(), &SimKey::root())
    }
}
