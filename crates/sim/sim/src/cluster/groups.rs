//! Additional Raft groups beside the key space. A share of the seeds has up to seven at a time,
//! which are created and removed during the faults.
//!
//! Each member is told separately which groups exist, when it is not paused; until then the group
//! runs without it. Every group must have one history on all members, lose nothing acknowledged,
//! contain no command of another group, and make progress after the faults are healed.
//!
//! A group id is never reused: occasionally a member is told to create a group that was removed
//! from it, and must refuse.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
};

use quorate_host::{
    ApplyLoop, Error, Host, HostBuilder, OpenState, Parts, Pending, Replica, SYSTEM_GROUP, Waiter,
};
use quorate_node::{GroupConfig, Scope};
use quorate_raft::{GroupId, Membership, Mono};

use super::{
    member::Running,
    plan::{MS, SECOND},
    tally::{Ledger, Newest, Tally, command},
    world::{Event, World},
};
use crate::core::world::{Judge, Violation};

/// The most groups at a time, including the key space.
const GROUPS_MAX: usize = 8;
/// The size of an additional group's flight recorder, in bytes.
const FLIGHT_BYTES: usize = 16 << 10;
/// The mean interval between two group events.
const PAUSE_NS: u64 = 300 * MS;

/// The chance per turn that a member is told to recreate a removed group, in ppm.
const AGAIN_PPM: u32 = 50_000;

/// A group's successful replies: in total, and since the faults were healed.
#[derive(Debug, Default)]
struct Answers {
    ever: AtomicU64,
    mended: AtomicU64,
}

/// The groups that should exist, and their statistics.
#[derive(Debug, Default)]
pub(super) struct Groups {
    wanted: BTreeSet<GroupId>,
    made: u64,
    /// The pairs of a member and a group that was durably removed from it.
    removed: BTreeSet<(usize, GroupId)>,
    /// The number of refused attempts to recreate one of them.
    refused: u64,
    commands: u64,
    answered: BTreeMap<GroupId, Arc<Answers>>,
    pub(super) ledger: Ledger,
}

impl Groups {
    /// Forgets the removals at a member that has lost its disk.
    pub(super) fn disk_lost(&mut self, member: usize) {
        self.removed.retain(|(of, _)| *of != member);
    }
}

/// A further group on a member.
#[derive(Debug)]
pub(super) struct Further {
    replica: Arc<Replica>,
    pending: Arc<Pending<quorate_raft::Index>>,
    pub(super) apply: ApplyLoop<Tally>,
    /// Set during its removal. The flag says whether the log has forgotten the group.
    leaving: Option<Arc<AtomicBool>>,
    /// Its apply side has ended.
    ended: bool,
}

impl Further {
    fn new(
        host: &Arc<Host>,
        group: GroupId,
        state: OpenState,
        ledger: &Ledger,
        membership: Membership,
    ) -> anyhow::Result<Self> {
        let OpenState { dir, engine, .. } = state;
        let newest = Arc::new(Newest::of(&*engine)?);
        // Start from the clock, so that the sequence numbers differ from an earlier run's.
        let first = host.clock.now().0 << 8;
        let pending = Arc::new(Pending::new(host.identity.me, first));
        let parts = Parts {
            dir,
            unanswered: Arc::clone(&pending) as _,
            state: Arc::clone(&newest) as _,
            membership,
        };
        let applied = quorate_host::StateSource::newest(&*newest).applied.index.0;
        let replica = Arc::new(Replica::new(Arc::clone(host), group, applied, parts, || first));
        let machine = Tally::open(
            Arc::clone(&replica),
            Arc::clone(&pending),
            newest,
            engine,
            ledger.clone(),
        )?;
        let apply = ApplyLoop::new(Arc::clone(&replica), machine);
        Ok(Self { replica, pending, apply, leaving: None, ended: false })
    }

    /// One round of its apply side, if it has something to do.
    pub(super) fn round(&mut self) -> anyhow::Result<()> {
        if !self.ended && self.apply.is_ready() {
            self.ended = self.apply.round()?;
        }
        Ok(())
    }

    /// Whether its apply side is ready now, and its next deadline.
    pub(super) fn next_round(&self) -> (bool, Option<Mono>) {
        if self.ended { (false, None) } else { (self.apply.is_ready(), self.apply.next_deadline()) }
    }
}

/// Opens the additional groups that a member's log knows.
pub(super) fn open(
    opening: &mut HostBuilder,
    config: GroupConfig,
    ledger: &Ledger,
) -> anyhow::Result<BTreeMap<GroupId, Further>> {
    let known: Vec<_> = opening.groups().filter(|group| *group != SYSTEM_GROUP).collect();
    let mut groups = BTreeMap::new();
    for group in known {
        let state = opening.open_state(group)?;
        let installed = state.installed.clone();
        let membership = opening.membership(group).cloned().unwrap_or_default();
        let further = Further::new(opening.host(), group, state, ledger, membership)?;
        let applied = quorate_host::StateMachine::applied(further.apply.machine());
        opening.add(&further.replica, applied, installed, config);
        groups.insert(group, further);
    }
    Ok(groups)
}

impl Running {
    /// Creates the wanted groups that are missing here, and removes those no longer wanted.
    fn align(
        &mut self,
        member: usize,
        groups: &mut Groups,
        config: GroupConfig,
    ) -> anyhow::Result<()> {
        let host = Arc::clone(self.handle.host());
        for group in &groups.wanted {
            if self.groups.contains_key(group) {
                continue;
            }
            let state = host.make_state(*group)?;
            let membership = host.identity.membership();
            let further = Further::new(&host, *group, state, &groups.ledger, membership)?;
            let nobody = Waiter::Call(Box::new(|_| ()));
            host.add_group(Arc::clone(&further.replica), config, nobody);
            self.groups.insert(*group, further);
        }
        for (group, further) in &mut self.groups {
            if !groups.wanted.contains(group) && further.leaving.is_none() {
                let forgotten = Arc::new(AtomicBool::new(false));
                further.leaving = Some(Arc::clone(&forgotten));
                let then = move |outcome: Result<(), _>| forgotten.store(outcome.is_ok(), SeqCst);
                host.remove_group(*group, Waiter::Call(Box::new(then)));
            }
        }
        let is_forgotten = |further: &Further| {
            further.leaving.as_ref().is_some_and(|leaving| leaving.load(SeqCst))
        };
        let forgotten = self.groups.iter().filter(|(_, further)| is_forgotten(further));
        let forgotten: Vec<_> = forgotten.map(|(group, further)| (*group, further.ended)).collect();
        groups.removed.extend(forgotten.iter().map(|(group, _)| (member, *group)));
        for (group, _) in forgotten.into_iter().filter(|(_, ended)| *ended) {
            // A job may still hold the replica.
            self.groups.remove(&group).iter().for_each(|further| further.replica.close());
            self.leftovers.insert(group);
        }
        self.remove_leftovers(&host)
    }

    /// Deletes the files of removed groups. Files that a job still uses are left for a later call.
    fn remove_leftovers(&mut self, host: &Host) -> anyhow::Result<()> {
        for group in std::mem::take(&mut self.leftovers) {
            match host.remove_state(group) {
                Err(error) if error.downcast_ref() == Some(&Error::InUse) => {
                    self.leftovers.insert(group);
                }
                removed => removed?,
            }
        }
        Ok(())
    }

    /// Tries to recreate a group that was removed from this member, which must fail.
    fn make_again(&self, group: GroupId) -> Result<(), Violation> {
        let detail = match self.handle.host().make_state(group) {
            Err(error) if error.downcast_ref() == Some(&Error::Removed) => return Ok(()),
            Err(error) => format!("{error:#}"),
            Ok(_) => "it is made again".to_owned(),
        };
        let detail = format!("group {group} was removed: {detail}");
        Err(Violation::new(Judge::Contract, detail))
    }
}

impl World {
    /// The configuration of an additional group.
    pub(super) fn group_config(&self) -> GroupConfig {
        GroupConfig {
            snapshot_count: self.plan.snapshot_count,
            snapshot_catchup_entries: self.plan.catchup_entries,
            // Only a group without a recorder hibernates when idle.
            flight_bytes_max: if self.plan.quiesces { 0 } else { FLIGHT_BYTES },
            ..GroupConfig::default()
        }
    }

    /// One group event: may create or remove a group, and proposes a command.
    pub(super) fn turn_of_groups(&mut self) -> Result<(), Violation> {
        let again = self.now + self.rng.within(PAUSE_NS / 2, 3 * PAUSE_NS / 2);
        if self.closing {
            return Ok(());
        }
        self.put(again, Event::Groups);
        let few = self.groups.wanted.len() < self.plan.groups.min(GROUPS_MAX - 1);
        if self.healed_at.is_none() {
            if few && self.rng.chance(300_000) {
                self.groups.made += 1;
                self.groups.wanted.insert(GroupId(self.groups.made));
            } else if self.rng.chance(20_000) {
                let nth = self.rng.position(self.groups.wanted.len().max(1));
                let oldest = self.groups.wanted.iter().nth(nth).copied();
                oldest.map(|group| self.groups.wanted.remove(&group));
            }
        }
        let member = self.rng.position(self.members.len());
        for one in 0..self.members.len() {
            self.align(one, one == member)?;
        }
        Ok(())
    }

    /// Tells a member that is not paused which groups exist, and optionally proposes a command to
    /// one.
    fn align(&mut self, member: usize, proposes: bool) -> Result<(), Violation> {
        let now = self.now;
        let config = self.group_config();
        let Some(one) = self.members.get_mut(member) else { return Ok(()) };
        if one.paused_until > now || one.hung_until > now {
            return Ok(());
        }
        one.tell_time(now);
        let Some(running) = &mut one.running else { return Ok(()) };
        if let Err(error) = running.align(member, &mut self.groups, config) {
            return self.stopped(member, &error);
        }
        let removed = self.groups.removed.iter().filter(|(of, _)| *of == member);
        let removed: Vec<_> = removed.map(|(_, group)| *group).collect();
        if !removed.is_empty()
            && self.rng.chance(AGAIN_PPM)
            && let Some(group) = self.rng.pick(&removed)
        {
            running.make_again(*group)?;
            self.groups.refused += 1;
        }
        if proposes {
            self.propose_to_group(member);
        }
        self.after_event(member)
    }

    fn propose_to_group(&mut self, member: usize) {
        let nth = self.rng.position(self.groups.wanted.len().max(1));
        let Some(group) = self.groups.wanted.iter().nth(nth).copied() else { return };
        let is_healed = self.healed_at.is_some();
        let running = self.members.get(member).and_then(|one| one.running.as_ref());
        let Some(further) = running.and_then(|running| running.groups.get(&group)) else { return };
        self.groups.commands += 1;
        let answered = Arc::clone(self.groups.answered.entry(group).or_default());
        let then = move |outcome: Result<_, _>| {
            answered.ever.fetch_add(u64::from(outcome.is_ok()), SeqCst);
            answered.mended.fetch_add(u64::from(is_healed && outcome.is_ok()), SeqCst);
        };
        let waiter = Some((Waiter::Call(Box::new(then)), None));
        let command = command(group, self.groups.commands);
        further.replica.propose(&further.pending, &command, Scope::Anywhere, waiter);
    }

    /// Reports a violation by a group's state machine.
    pub(super) fn look_at_groups(&self) -> Result<(), Violation> {
        let failure = self.groups.ledger.take_failure();
        failure.map_or(Ok(()), |detail| Err(Violation::new(Judge::StateMachineSafety, detail)))
    }

    /// Describes a group that has answered no command since the faults were healed.
    pub(super) fn silent_group(&self) -> Option<String> {
        let is_silent = |group: &&GroupId| {
            let answers = self.groups.answered.get(group);
            answers.is_none_or(|answers| answers.mended.load(SeqCst) == 0)
        };
        let group = self.groups.wanted.iter().find(is_silent)?;
        Some(format!("group {group} has answered nobody"))
    }

    /// The number of commands that groups have answered.
    #[cfg(test)]
    pub(super) fn group_answers(&self) -> u64 {
        self.groups.answered.values().map(|answers| answers.ever.load(SeqCst)).sum()
    }

    /// The number of times that a member refused to recreate a group.
    #[cfg(test)]
    pub(super) fn groups_refused(&self) -> u64 {
        self.groups.refused
    }

    /// Schedules the first group event, if the plan has groups.
    pub(super) fn plan_groups(&mut self) {
        if self.plan.groups > 0 {
            self.put(SECOND, Event::Groups);
        }
    }
}
