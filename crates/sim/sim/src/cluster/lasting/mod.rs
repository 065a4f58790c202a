//! The phase of lasting faults: a quorum is healthy, and the other members stay connected and stay
//! ill.
//!
//! It begins once the cluster has recovered from the safety phase. The clients of the healthy
//! members must be served throughout. All clients keep calling the ill members too, so the history
//! checks cover their answers. Then the illnesses end, and each member must catch up or be
//! replaced.
//!
//! In these runs the members also run the assembly's tasks, which watch the disk and scrub the
//! state.
//!
//! | File | What |
//! |---|---|
//! | `plan` | the illnesses of a seed |
//! | `illnesses` | their onset, and their upkeep |
//! | `damage`, `old_copies`, `restores`, `thin_link` | the illnesses that take several steps |
//! | `replacement` | a damaged member's request to be replaced |
//! | `probes` | the clients that stay at one member, and the bound on their pauses |

mod damage;
mod illnesses;
mod old_copies;
mod plan;
mod probes;
mod replacement;
mod restores;
#[cfg(test)]
mod tests;
mod thin_link;

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{NodeId, Term};
use quorate_vfs::MemoryVfs;

pub(super) use self::plan::{Illness, RESERVE_BYTES};
use self::{illnesses::Patient, replacement::Replacements, thin_link::Connection};
use super::{
    plan::{MS, SECOND},
    step_for,
    world::{Event, World},
};
use crate::{
    core::world::{Judge, Violation},
    rng::Rng,
};

/// The least time for which the members stay ill. The phase then ends as soon as every healthy
/// member has served its client once more.
const ILL_NS: u64 = 10 * SECOND;
/// The interval at which the illnesses are renewed and the clients' pauses are checked.
const LOOK_NS: u64 = 50 * MS;
/// The longest time that a healthy cluster may take for a step that prepares an illness.
const PREPARATION_NS: u64 = 30 * SECOND;
/// The chance that the first illness strikes the leader, in ppm.
const LEADER_PPM: u32 = 500_000;

/// The state of the phase.
#[derive(Debug)]
pub(super) struct Lasting {
    rng: Rng,
    /// The members that were made ill, and how.
    given: Vec<(usize, Illness)>,
    /// The members that are ill now.
    patients: BTreeMap<usize, Patient>,
    /// The members whose disk was filled or changed. They may fail until the end of the run.
    harmed: BTreeSet<usize>,
    /// The members that run on an old copy of their volume.
    old_copies: BTreeSet<usize>,
    /// The members that are kept from starting.
    held_down: BTreeSet<usize>,
    /// The copies of volumes that are yet to be put back.
    copies: BTreeMap<usize, MemoryVfs>,
    /// The connections over thin links, by sender and receiver.
    connections: BTreeMap<(usize, usize), Connection>,
    replacements: Replacements,
    /// The member that each one has voted for in each term.
    votes: BTreeMap<(NodeId, Term), usize>,
    has_begun: bool,
    /// The number of illnesses of each kind, and of replacements.
    pub(super) tally: BTreeMap<&'static str, u64>,
}

impl Lasting {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: Rng::fork(seed, 0x111_0001),
            given: Vec::new(),
            patients: BTreeMap::new(),
            harmed: BTreeSet::new(),
            old_copies: BTreeSet::new(),
            held_down: BTreeSet::new(),
            copies: BTreeMap::new(),
            connections: BTreeMap::new(),
            replacements: Replacements::default(),
            votes: BTreeMap::new(),
            has_begun: false,
            tally: BTreeMap::new(),
        }
    }

    /// Whether the member runs on an old copy. Its log and state may then contradict what it has
    /// reported before, so only its answers and its effects on the others are checked.
    pub(super) fn is_old_copy(&self, member: usize) -> bool {
        self.old_copies.contains(&member)
    }

    fn count(&mut self, what: &'static str) {
        *self.tally.entry(what).or_default() += 1;
    }
}

impl World {
    /// Runs the phase in a cluster that has converged, and ends the illnesses.
    ///
    /// # Errors
    /// A healthy member does not serve its client in time, or an invariant is violated.
    pub(super) fn endure_lasting_faults(&mut self) -> Result<(), Violation> {
        self.lasting.has_begun = true;
        let present = self.present();
        for member in &present {
            self.size_disk(*member);
        }
        let probes = self.add_probes(&present);
        let patients = self.choose_patients(present);
        self.lasting.given.clone_from(&patients);
        for (member, illness) in &patients {
            self.prepare(*member, *illness)?;
        }
        for (member, illness) in patients {
            self.lasting.count(illness.name());
            self.chronicle.fault(self.now, Some(member), format!("ill: {}", illness.name()), None);
            self.infect(member, illness)?;
        }
        let began = self.now;
        loop {
            self.keep_ill();
            step_for(self, LOOK_NS)?;
            if self.check_probes(&probes, began)? > began + ILL_NS {
                break;
            }
        }
        self.chronicle.fault(self.now, None, "the illnesses end".into(), None);
        self.cure();
        Ok(())
    }

    /// The members that belong to the cluster now.
    fn present(&self) -> Vec<usize> {
        let belongs = |member: &usize| !self.is_out(*member) && !self.operator.is_removed(*member);
        (0..self.members.len()).filter(belongs).collect()
    }

    /// Gives the plan's illnesses to as many members as the cluster can spare.
    fn choose_patients(&mut self, mut healthy: Vec<usize>) -> Vec<(usize, Illness)> {
        let spare = healthy.len().saturating_sub(1) / 2;
        let mut leader = self.leader().filter(|_| self.lasting.rng.chance(LEADER_PPM));
        let mut patients = Vec::new();
        for illness in self.plan.illnesses.iter().take(spare) {
            let anybody = self.lasting.rng.pick(&healthy).copied();
            let chosen = if *illness == Illness::CopyOfOtherMembers { Some(0) } else { leader };
            let Some(member) = chosen.or(anybody) else { break };
            leader = None;
            healthy.retain(|other| *other != member);
            patients.push((member, *illness));
        }
        patients
    }

    /// Runs the world until `is_done`.
    fn wait_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Result<(), Violation> {
        let end = self.now + PREPARATION_NS;
        while !is_done(self) {
            if self.now > end {
                return Err(Violation::new(Judge::Liveness, format!("waited in vain for {what}")));
            }
            step_for(self, LOOK_NS)?;
        }
        Ok(())
    }

    /// Crashes a member, and keeps it down.
    fn hold_down(&mut self, member: usize) {
        self.lasting.held_down.insert(member);
        self.crash_if_up(member);
    }

    /// Starts a member that was kept down.
    fn release(&mut self, member: usize) {
        self.lasting.held_down.remove(&member);
        self.put(self.now, Event::Restart(member));
    }

    /// Restores the faults of a member's disk, which a crash clears. Returns whether its server
    /// starts now.
    pub(super) fn prepare_start(&mut self, member: usize) -> bool {
        if !self.lasting.has_begun {
            return true;
        }
        let is_up = self.members.get(member).is_some_and(|one| one.running.is_some());
        if is_up || self.lasting.held_down.contains(&member) {
            return false;
        }
        self.size_disk(member);
        if self.lasting.harmed.contains(&member) {
            self.excused.insert(member);
        }
        !self.resumes_replacement(member)
    }

    /// Adds the illnesses to a violation that occurred after the phase began.
    pub(super) fn name_illnesses(&self, violation: Violation) -> Violation {
        if !self.lasting.has_begun {
            return violation;
        }
        let Violation { judge, detail } = violation;
        Violation::new(judge, format!("{detail}; the illnesses: {:?}", self.lasting.given))
    }

    /// Describes what an illness has left behind: an old copy, an alarm, or a state that cannot be
    /// read.
    pub(super) fn aftereffect(&self) -> Option<String> {
        if let Some(member) = self.lasting.old_copies.first() {
            return Some(format!("member {member} is still an old copy"));
        }
        self.lasting.harmed.iter().find_map(|member| {
            let reader = self.members.get(*member)?.reader()?;
            if reader.is_out_of_space() {
                return Some(format!("member {member} still has the alarm NOSPACE"));
            }
            let error = reader.hash_kv(0).err().map(|error| error.to_string());
            let error = error.or_else(|| reader.damage().map(|damage| damage.to_string()))?;
            Some(format!("member {member} still can't read its state: {error}"))
        })
    }
}
