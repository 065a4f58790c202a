//! The runs of the simulator.

use std::collections::BTreeSet;

use super::{
    keys::{SimKey, name},
    member::{Disk, Wire},
    world::{Tamper, World},
};
use crate::{
    auditor::audit,
    chain::LogPosition,
    packet::Packet,
    proof::{Conviction, Misdeed},
    statement::{StatementBody, StatementClaim},
};

/// Election timeouts in milliseconds: of a member that campaigns, and of one that never does.
pub(super) const EAGER: u64 = 150;
pub(super) const PASSIVE: u64 = 1_000_000;
/// The liar is the first process.
pub(super) const LIAR: u64 = 1;

/// The outcome of a run without a liar.
#[derive(Clone, Debug, Default)]
pub struct HonestOutcome {
    /// The members that an accountant or the audit blames. It must be empty.
    pub blamed: BTreeSet<String>,
    /// Whether every member restarted, and had its whole log attested after the faults ended.
    pub recovered: bool,
    /// The number of crashes.
    pub crashes: u64,
    /// The number of truncations of a log.
    pub truncations: u64,
    /// The number of installed snapshots.
    pub snapshots: u64,
    /// The number of restores of the whole cluster, with the old ids and keys.
    pub restores: u64,
    /// The number of distinct statements that the audit compared.
    pub statements: u64,
}

/// Runs three or five honest members under random faults, and audits all their journals. With odd
/// seeds they certify their commits.
pub fn honest_run(seed: u64) -> HonestOutcome {
    let timeouts = vec![EAGER; if seed.is_multiple_of(5) { 5 } else { 3 }];
    let restores = u64::from(seed % 16 < 2);
    let mut outcome = HonestOutcome { recovered: true, restores, ..HonestOutcome::default() };
    let mut journals = Vec::new();
    for directory in 0..=restores {
        let mut world = if seed.is_multiple_of(2) {
            World::new(seed ^ (directory << 32), directory, &timeouts)
        } else {
            World::certifying(seed ^ (directory << 32), directory, &timeouts, None)
        };
        world.is_rough = true;
        for value in 0..120 {
            let process = usize::try_from(world.below(timeouts.len() as u64)).unwrap_or(0);
            match world.below(30) {
                0 | 1 => {
                    outcome.crashes += 1;
                    outcome.recovered &= world.restart(process, None);
                }
                2 => {
                    world.networks =
                        timeouts.iter().map(|_| 1 + u8::from(world.below(3) == 0)).collect();
                }
                3..=5 => drop(world.with(process, super::member::Member::compact)),
                _ => {}
            }
            propose_everywhere(&mut world, (directory << 32) + value);
            world.run(3);
        }
        (world.is_rough, world.networks) = (false, vec![1; timeouts.len()]);
        let is_attested = |world: &World| {
            let last = world.members.iter().map(|it| it.core.view().last.index.0).max();
            world.members.iter().all(|it| Some(it.accountant.attested_index()) == last)
        };
        outcome.recovered &= (0..100).any(|_| {
            world.run(10);
            is_attested(&world)
        });
        for member in &world.members {
            outcome.blamed.extend(member.accountant.convictions().map(|it| it.name().to_owned()));
            outcome.truncations += member.events.0;
            outcome.snapshots += member.events.1;
        }
        journals.extend(world.journals());
    }
    let findings = audit(&journals, &SimKey::root());
    outcome.blamed.extend(findings.proofs.iter().map(|(it, _)| it.name().to_owned()));
    outcome.statements = findings.statements as u64;
    outcome
}

/// Only leaders take a proposal.
pub(super) fn propose_everywhere(world: &mut World, value: u64) {
    for process in 0..world.members.len() {
        world.with(process, |member, now| member.propose(now, value * 8 + process as u64));
    }
}

fn write(world: &mut World, values: std::ops::Range<u64>) {
    for value in values {
        propose_everywhere(world, value);
    }
    world.run(30);
}

/// A scripted misdeed of the member `m1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MisdeedScript {
    /// The leader commits different entries with each follower.
    EquivocatingLeader,
    /// The same, with batches that end at different indexes.
    StaggeredBatches,
    /// The same, with batches that are worded not to overlap.
    HiddenFork,
    /// A voter runs twice, and elects two leaders in one term.
    TwinVoter,
    /// A voter erases its vote, and elects a second leader in the term.
    ErasedVote,
    /// A voter rolls its disk back, and elects a leader that lacks committed entries.
    RolledBackVoter,
    /// A member rolls its disk back, and has itself elected.
    RolledBackCandidate,
    /// A candidate claims a different log to each voter.
    TwoFacedCandidate,
    /// A candidate claims a longer log than it has.
    BoastingCandidate,
    /// A follower signs a batch as if it led.
    FollowerPosingAsLeader,
    /// A follower acknowledges another log to each member.
    TwoFacedFollower,
    /// A follower acknowledges a later term's entry in place of those that it had applied.
    ShrinkingFollower,
}

impl MisdeedScript {
    /// Every script, with the misdeed that must be proved.
    pub const ALL: [(Self, Misdeed); 12] = [
        (Self::EquivocatingLeader, Misdeed::Equivocation),
        (Self::StaggeredBatches, Misdeed::Equivocation),
        (Self::HiddenFork, Misdeed::ForkedChain),
        (Self::TwinVoter, Misdeed::DoubleVote),
        (Self::ErasedVote, Misdeed::DoubleVote),
        (Self::RolledBackVoter, Misdeed::StaleVote),
        (Self::RolledBackCandidate, Misdeed::StaleVote),
        (Self::TwoFacedCandidate, Misdeed::TwoCandidacies),
        (Self::BoastingCandidate, Misdeed::FalseLogClaim),
        (Self::FollowerPosingAsLeader, Misdeed::Usurpation),
        (Self::TwoFacedFollower, Misdeed::RewrittenEntry),
        (Self::ShrinkingFollower, Misdeed::DroppedEntries),
    ];

    fn timeouts(self) -> [u64; 3] {
        match self {
            Self::EquivocatingLeader
            | Self::StaggeredBatches
            | Self::HiddenFork
            | Self::TwoFacedCandidate
            | Self::BoastingCandidate => [EAGER, PASSIVE, PASSIVE],
            Self::TwinVoter | Self::ErasedVote | Self::RolledBackVoter => [PASSIVE, EAGER, EAGER],
            Self::RolledBackCandidate
            | Self::FollowerPosingAsLeader
            | Self::TwoFacedFollower
            | Self::ShrinkingFollower => [PASSIVE, EAGER, PASSIVE],
        }
    }

    fn tamper(self) -> Tamper {
        if self == Self::HiddenFork {
            |body, _| {
                if let StatementClaim::Batch { after, index, .. } = &mut body.claim {
                    *after = *index - 1;
                }
            }
        } else if self == Self::TwoFacedCandidate {
            |body, to| inflate(body, to)
        } else if self == Self::BoastingCandidate {
            |body, _| inflate(body, 100)
        } else if self == Self::TwoFacedFollower {
            |body, to| {
                if let (StatementClaim::Ack { hash, .. }, 3) = (&mut body.claim, to) {
                    *hash = [3; 32];
                }
            }
        } else {
            |_, _| {}
        }
    }

    pub(crate) fn play(self, seed: u64) -> World {
        let mut world = World::new(seed, 0, &self.timeouts());
        world.liar = Some((LIAR, self.tamper()));
        match self {
            Self::EquivocatingLeader => equivocate(&mut world, 0),
            Self::StaggeredBatches | Self::HiddenFork => equivocate(&mut world, 2),
            Self::TwinVoter => {
                world.twin(0);
                world.networks = vec![1, 1, 2, 2];
                world.run(60);
            }
            Self::ErasedVote => roll_back(&mut world, Disk::default(), PASSIVE),
            Self::RolledBackVoter | Self::RolledBackCandidate => {
                world.networks = vec![1, 1, 2];
                world.run(60);
                // The third member learns the term and the first entry, and no more.
                world.networks = vec![1, 1, 1];
                world.run(30);
                let copy = world.with(0, |liar, _| liar.disk.clone()).unwrap_or_default();
                let timeout = if self == Self::RolledBackVoter { PASSIVE } else { EAGER };
                roll_back(&mut world, copy, timeout);
            }
            Self::TwoFacedCandidate | Self::BoastingCandidate | Self::TwoFacedFollower => {
                world.run(60);
            }
            Self::FollowerPosingAsLeader => {
                let batch = StatementClaim::Batch { after: 0, index: 9, hash: [9; 32], base: None };
                inject(&mut world, 1, batch);
            }
            Self::ShrinkingFollower => {
                inject(&mut world, 2, StatementClaim::Ack { index: 2, hash: [2; 32] });
            }
        }
        // The liar falls silent, and the honest members reach each other.
        world.networks = vec![0, 1, 1, 0];
        world.run(180);
        world
    }
}

fn inflate(body: &mut StatementBody, index: u64) {
    if let StatementClaim::Vote { last, .. } = &mut body.claim {
        *last = LogPosition { term: body.term - 1, index };
    }
}

/// The leader and its twin each commit with one follower; the twin has `more` entries.
fn equivocate(world: &mut World, more: u64) {
    world.run(60);
    world.twin(0);
    world.networks = vec![1, 1, 2, 2];
    // Twins tick together, so both batches are signed after all of their entries.
    world.run(4);
    for value in 0..more {
        world.with(3, |twin, now| twin.propose(now, 200 + value));
    }
    write(world, 1..2);
}

/// The liar commits with the second member, restarts from `copy`, and joins the third.
fn roll_back(world: &mut World, copy: Disk, election_ms: u64) {
    world.networks = vec![1, 1, 2];
    world.run(60);
    write(world, 1..4);
    world.networks = vec![4, 1, 2];
    world.run(2);
    world.with(0, |liar, _| liar.setup.election_ms = election_ms);
    world.restart(0, Some(copy));
    world.with(2, |third, _| third.setup.election_ms = EAGER + PASSIVE - election_ms);
    world.restart(2, None);
    world.networks = vec![2, 1, 2];
    world.run(80);
    write(world, 4..5);
}

/// After some honest work, the liar sends one made-up statement to all.
fn inject(world: &mut World, term: u64, claim: StatementClaim) {
    world.run(64);
    write(world, 1..4);
    world.with(0, |liar, _| {
        let by = liar.setup.signatory();
        let key = SimKey::of(LIAR);
        let fresh = key.forge(StatementBody { by, key: [0; 32], term, sequence: 1000, claim });
        let packet =
            Packet { certificate: key.0.to_vec(), fresh: Some(fresh), ..Packet::default() };
        liar.outbox.push((None, Wire::Packet(packet.encode())));
    });
    world.run(2);
}

/// The outcome of a scripted misbehaviour.
#[derive(Clone, Debug)]
pub struct MisdeedOutcome {
    /// The liar's name.
    pub liar: String,
    /// The misbehaviour that an audit of the honest members' journals proves.
    pub audited: Vec<Conviction>,
    /// The misbehaviour that the honest members have proved on their own, and raised an alarm for.
    pub alarms: Vec<Conviction>,
}

/// Plays one script.
pub fn misdeed_run(script: MisdeedScript, seed: u64) -> MisdeedOutcome {
    let world = script.play(seed);
    MisdeedOutcome {
        liar: name(LIAR),
        audited: world.audit().proofs.into_iter().map(|(conviction, _)| conviction).collect(),
        alarms: world.honest().flat_map(|it| it.accountant.convictions().cloned()).collect(),
    }
}

/// The outcome of a run in which an equivocating leader breaks Raft and is identified.
#[derive(Clone, Debug)]
pub struct EquivocationOutcome {
    /// The leader's name.
    pub leader: String,
    /// The index at which the honest followers have committed different values.
    pub index: u64,
    /// Each follower's name and value.
    pub committed: [(String, String); 2],
    /// The names in the verified proofs.
    pub blamed: Vec<String>,
    /// The proven misbehaviour, as a sentence without its subject.
    pub misdeed: String,
}

/// Plays [`MisdeedScript::EquivocatingLeader`].
pub fn equivocating_leader(seed: u64) -> EquivocationOutcome {
    let world = MisdeedScript::EquivocatingLeader.play(seed);
    let first = |process: usize| {
        world.members.get(process).and_then(|it| it.applied.first().copied()).unwrap_or_default()
    };
    let proofs = world.audit().proofs;
    let blamed: BTreeSet<_> = proofs.iter().map(|(it, _)| it.name().to_owned()).collect();
    EquivocationOutcome {
        leader: name(LIAR),
        index: first(1).0,
        committed: [1, 2].map(|at| (name(at as u64 + 1), first(at).1.to_string())),
        blamed: blamed.into_iter().collect(),
        misdeed: proofs.first().map_or("", |(it, _)| it.misdeed.description()).to_owned(),
    }
}
