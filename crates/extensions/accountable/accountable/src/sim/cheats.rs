//! Cheats that try to lead honest members apart under certified commits, without being named.
//!
//! The liar is `m1`, with a twin as the last process. Each run ends with the honest members in
//! contact. If two of them have served different logs, the liar must be named; no other member
//! ever may be.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    keys::name,
    member::Member,
    scripts::{EAGER, LIAR, PASSIVE, propose_everywhere},
    world::{Tamper, World},
};
use crate::{bugs::AccountBug, chain::ChainHash, statement::StatementClaim};

/// A cheat of the member `m1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cheat {
    /// It leads, commits different entries with each follower, and signs for one of them only.
    SignsOneSide,
    /// It lets a leader commit with an unsigned acknowledgement, and then helps another leader.
    AcknowledgesUnsigned,
    /// It signs one side, plants unsigned entries on the other, and has them certified under an
    /// honest leader. Its votes and batches contradict nothing.
    PlantsEntries,
    /// The same, and it claims a snapshot between the two sides.
    ClaimsSnapshot,
    /// It leads a follower that has seen none of its votes.
    LeadsUnelected,
    /// It signs both sides, and replaces the log of a follower that has crashed, to frame it.
    ReplacesLog,
    /// It signs both sides, and sends a follower a snapshot of the other side, to frame it.
    SendsSnapshot,
    /// Three or five members, random partitions and restarts, and random ones of those lies.
    Random,
}

/// The outcome of a run with a [`Cheat`].
#[derive(Clone, Debug, Default)]
pub struct CheatOutcome {
    /// Whether two honest members have applied different logs.
    pub has_diverged: bool,
    /// Whether two honest members have served different logs.
    pub has_forked: bool,
    /// The members that an honest member or the audit of their journals names.
    pub named: BTreeSet<String>,
    /// Whether an honest member has served the entries of a leader whose votes it never saw.
    pub follows_unelected: bool,
}

impl CheatOutcome {
    /// The promise that the run breaks, if any.
    pub fn violation(&self) -> Option<&'static str> {
        if self.named.iter().any(|it| *it != name(LIAR)) {
            Some("an honest member is named")
        } else if self.has_forked && self.named.is_empty() {
            Some("a fork names no member")
        } else {
            self.follows_unelected.then_some("a leader without votes is served")
        }
    }
}

/// Plays one cheat against members that all have the `bug`.
pub fn cheat_run(cheat: Cheat, bug: Option<AccountBug>, seed: u64) -> CheatOutcome {
    let timeouts = match cheat {
        Cheat::Random => vec![EAGER; if seed.is_multiple_of(3) { 5 } else { 3 }],
        Cheat::AcknowledgesUnsigned => vec![PASSIVE, EAGER, PASSIVE],
        Cheat::SignsOneSide
        | Cheat::PlantsEntries
        | Cheat::ClaimsSnapshot
        | Cheat::LeadsUnelected
        | Cheat::ReplacesLog
        | Cheat::SendsSnapshot => vec![EAGER, PASSIVE, PASSIVE],
    };
    let world = &mut World::certifying(seed, 0, &timeouts, bug);
    world.liar = Some((LIAR, |_, _| {}));
    let mut follows_unelected = false;
    match cheat {
        Cheat::SignsOneSide => split(world, &[3]),
        Cheat::AcknowledgesUnsigned => {
            split(world, &[2]);
            elect_third(world);
        }
        Cheat::PlantsEntries | Cheat::ClaimsSnapshot => {
            split(world, &[3]);
            if cheat == Cheat::ClaimsSnapshot {
                world.liar = Some((LIAR, CLAIMS_SNAPSHOT));
            }
            elect_third(world);
        }
        Cheat::LeadsUnelected => {
            world.networks = vec![1, 1, 0];
            world.run(60);
            (world.networks, world.hides_votes) = (vec![1, 0, 1], true);
            write(world, 1);
            follows_unelected = world.with(2, |it, _| !it.served.is_empty()) == Some(true);
        }
        Cheat::ReplacesLog | Cheat::SendsSnapshot => move_second(world, cheat),
        Cheat::Random => cheat_at_random(world),
    }
    // The liar falls silent, and the honest members reach each other.
    world.networks = world.members.iter().map(|it| u8::from(it.setup.id != LIAR)).collect();
    world.run(250);
    let alarms = world.honest().flat_map(|it| it.accountant.convictions().cloned());
    let audited = world.audit().proofs.into_iter().map(|(conviction, _)| conviction);
    CheatOutcome {
        has_diverged: differ(world, |member| &member.hashes),
        has_forked: differ(world, |member| &member.served),
        named: alarms.chain(audited).map(|it| it.name().to_owned()).collect(),
        follows_unelected,
    }
}

const CLAIMS_SNAPSHOT: Tamper = |body, _| {
    if let StatementClaim::Commit { since, index, .. } = &mut body.claim {
        *since = *index - 1;
    }
};

/// Words each batch so that it overlaps no other.
const NARROWS_BATCHES: Tamper = |body, _| {
    if let StatementClaim::Commit { batch: Some((after, _)), index, .. } = &mut body.claim {
        *after = *index - 1;
    }
};

fn differ(world: &World, chain: impl Fn(&Member) -> &BTreeSet<(u64, ChainHash)>) -> bool {
    let mut seen = BTreeMap::new();
    let mut all = world.honest().flat_map(chain);
    all.any(|(index, hash)| *seen.entry(index).or_insert(hash) != hash)
}

/// Each leader commits some entries of its own.
fn write(world: &mut World, round: u64) {
    for value in 0..=world.below(3) {
        propose_everywhere(world, round * 10 + value);
    }
    world.run(30);
}

/// The liar stays with the second member, and its twin with the third. It signs no log for the
/// members with these ids. The twin's side gets at least as many entries.
fn split(world: &mut World, unsigned_to: &[u64]) {
    world.run(60);
    write(world, 1);
    world.twin(0);
    (world.networks, world.unsigned_to) = (vec![1, 1, 2, 2], unsigned_to.to_vec());
    world.with(3, |twin, now| twin.propose(now, 1));
    write(world, 2);
}

/// The twin votes for the third member, and signs its log.
fn elect_third(world: &mut World) {
    for (process, election_ms) in [(3, PASSIVE), (2, EAGER)] {
        world.with(process, |member, _| member.setup.election_ms = election_ms);
        world.restart(process, None);
    }
    world.unsigned_to.retain(|id| *id != 3);
    // The twin has restarted, and its word for the old term would be an equivocation.
    world.hides_batches = true;
    world.run(80);
    write(world, 3);
}

/// The second member changes sides, by a crash that loses its entries or by a snapshot.
fn move_second(world: &mut World, cheat: Cheat) {
    world.run(60);
    let early = world.with(1, |second, _| second.disk.clone()).unwrap_or_default();
    world.twin(0);
    world.networks = vec![1, 1, 2, 2];
    write(world, 1);
    world.networks = vec![0, 2, 2, 2];
    world.cut = Some((1, 3));
    (2..5).for_each(|round| write(world, round));
    world.run(80);
    if cheat == Cheat::SendsSnapshot {
        world.with(3, Member::compact);
    } else {
        let journal = world.with(1, |second, _| second.disk.journal.clone()).unwrap_or_default();
        world.restart(1, Some(early.with_journal(journal)));
    }
    world.cut = None;
    (5..8).for_each(|round| write(world, round));
}

fn cheat_at_random(world: &mut World) {
    let count = world.members.len() as u64;
    world.run(60);
    world.twin(0);
    for round in 1..8 {
        // The twins never share a network, so each honest member hears one of them at most.
        let sides = (1..count).map(|_| 1 + u8::from(world.below(2) == 0));
        let networks = [1].into_iter().chain(sides).chain([2]).collect();
        if round == 1 || world.below(3) == 0 {
            world.networks = networks;
        }
        world.unsigned_to = (2..=count).filter(|_| world.below(4) == 0).collect();
        let tamper = match world.below(4) {
            0 => CLAIMS_SNAPSHOT,
            1 => NARROWS_BATCHES,
            _ => |_: &mut _, _| {},
        };
        world.liar = Some((LIAR, tamper));
        if world.below(3) == 0 {
            let process = usize::try_from(world.below(count + 1)).unwrap_or(0);
            world.with(process, |member, _| member.stop_cleanly());
            world.restart(process, None);
        }
        write(world, round);
    }
}
