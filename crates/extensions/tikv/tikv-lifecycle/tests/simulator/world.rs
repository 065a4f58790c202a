//! The machines, their faults, and a server process's handling of each decision.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};

use quorate_etcd_kv::{FEATURE_LEVEL_RECOVERY, StoreChange, StoreFounding, StoreStart, StoreTable};
use quorate_random::SplitMix64;
use quorate_tikv_lifecycle::{
    FoundStore, MemberStart, StartStep, StoreClaim, StoreNeed, initial_members,
};

use crate::regions::{KEYS, REGIONS, Region, Replica};

const DAY: u64 = 86_400;

/// A guard that is switched off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A member that replaces itself neither hands its store over nor asks the regions.
    SuccessorRetiresStore,
    /// A missing store is retired if the table has three stores.
    LossByCountOfStores,
    /// A retired store never returns.
    RetirementIsFinal,
    /// A store opens from any copy of its files.
    OldCopyRuns,
    /// A damaged replica is deleted although no intact one is left.
    RepairUnchecked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    /// An automatic retirement has left a region without a majority of stores that have files.
    MajorityRetired,
    /// An automatic step has deleted the last good copy of a key.
    LastCopyDeleted,
    /// A region serves without an acknowledged write.
    WriteForgotten,
    /// A region needs a recovery although a majority of its directories is back.
    PuttingBackDoesNotHelp,
    /// A key had a good copy, and the documented remedies do not bring it back.
    KeyNotBroughtBack,
}

#[derive(Clone, Debug)]
pub(crate) struct Directory {
    pub(crate) found: FoundStore,
    pub(crate) replicas: BTreeMap<usize, Replica>,
}

impl Directory {
    pub(crate) fn store(&self) -> u32 {
        self.found.claim.store
    }
}

#[derive(Debug, Default)]
pub(crate) struct Machine {
    pub(crate) member: u64,
    pub(crate) is_up: bool,
    pub(crate) is_open: bool,
    pub(crate) is_full: bool,
    pub(crate) directory: Option<Directory>,
    /// Directories that are unmounted or set aside.
    pub(crate) away: Vec<Directory>,
    copy: Option<Directory>,
    counted: Option<u64>,
    clock: u64,
    replaced_at: Option<u64>,
}

impl Machine {
    pub(crate) fn stop(&mut self) {
        (self.is_up, self.is_open, self.counted) = (false, false, None);
    }
}

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) bug: Option<Bug>,
    pub(crate) table: StoreTable,
    pub(crate) machines: Vec<Machine>,
    pub(crate) regions: Vec<Region>,
    /// The kinds of decision that were taken.
    pub(crate) seen: BTreeSet<&'static str>,
    random: SplitMix64,
    last_member: u64,
}

impl World {
    /// Two to five members, whose stores are open. One to three of them found the regions.
    pub(crate) fn bootstrap(seed: u64, bug: Option<Bug>) -> Result<Self, Violation> {
        let replicas = SplitMix64::mixed(!seed).one_of([1, 2, 3, 3]);
        let members = initial_members(1, (1..=2 + seed % 4).collect(), replicas);
        let bootstrap = StoreChange::Found(StoreFounding { cluster_id: 1, nonce: 1, members });
        let Ok(table) = StoreTable::changed(None, &bootstrap, |_| Ok::<_, Infallible>(false));
        let table = table.unwrap();
        let regions = vec![Region::bootstrapped(&table.initial_members); REGIONS];
        let machines = Vec::new();
        let seen = BTreeSet::new();
        let random = SplitMix64::new(seed);
        let mut world = Self { bug, table, machines, regions, seen, random, last_member: 0 };
        (0..2 + seed % 4).for_each(|_| world.add_machine(None));
        world.run_until_idle()?;
        Ok(world)
    }

    pub(crate) fn add_machine(&mut self, directory: Option<Directory>) {
        self.last_member += 1;
        let member = self.last_member;
        let clock = 100 * DAY;
        self.machines.push(Machine { member, is_up: true, directory, clock, ..Machine::default() });
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.random.index(bound)
    }

    /// Lets every running member take all the steps that it can.
    pub(crate) fn run_until_idle(&mut self) -> Result<(), Violation> {
        let count = self.machines.len();
        (0..12 * count).try_for_each(|turn| self.advance(turn % count))
    }

    pub(crate) fn step(&mut self) -> Result<(), Violation> {
        let at = self.below(self.machines.len());
        let region = self.below(REGIONS);
        let key = self.below(KEYS);
        let kind = self.below(100);
        let other = self.below(60);
        let machine = &mut self.machines[at];
        match kind {
            0..25 => return (0..=other % 8).try_for_each(|_| self.advance(at)),
            25..42 => return self.write(region, key),
            42..57 => return self.repair(region),
            57..75 => machine.is_up = true,
            75..78 => machine.is_full = other.is_multiple_of(3),
            78..80 => machine.clock = machine.clock + other as u64 * DAY / 10 - 3 * DAY,
            80..85 => {
                let replica =
                    machine.directory.as_mut().and_then(|it| it.replicas.get_mut(&region));
                if let Some(replica) = replica {
                    replica.keys[key] = None;
                }
            }
            85..88 => return self.replace_itself(at),
            88 => self.replace_by_hand(at, other.is_multiple_of(2)),
            _ => {
                machine.stop();
                Self::mishandle_directory(machine, other);
            }
        }
        Ok(())
    }

    fn mishandle_directory(machine: &mut Machine, choice: usize) {
        let store = machine.directory.as_ref().map(Directory::store);
        match choice {
            0..3 => machine.directory = None,
            3..15 => machine.away.extend(machine.directory.take()),
            15..30 if !machine.away.is_empty() => {
                let back = machine.away.swap_remove(choice % machine.away.len());
                machine.away.extend(machine.directory.replace(back));
            }
            30..42 => machine.copy.clone_from(&machine.directory),
            42..52 if machine.copy.as_ref().map(Directory::store) == store => {
                machine.directory = machine.copy.take();
            }
            _ => {}
        }
    }

    pub(crate) fn change(&mut self, change: &StoreChange) {
        let is_gone = |_| Ok::<_, Infallible>(false);
        let Ok(table) = StoreTable::changed(Some(self.table.clone()), change, is_gone);
        self.table = table.unwrap_or_else(|| self.table.clone());
    }

    /// The verdict of the open stores. One that has just started has a hole in its region table.
    pub(crate) fn need(&mut self, store: u32) -> StoreNeed {
        let groups = self.groups_on(store);
        let open = self.machines.iter().filter(|it| it.is_open).count();
        let answer = |_| StoreNeed::of(store, &groups, self.below(8) != 0);
        StoreNeed::combine((0..open).map(answer).collect::<Vec<_>>())
    }

    /// One step of a member towards an open store.
    fn advance(&mut self, at: usize) -> Result<(), Violation> {
        let Machine { member, counted, is_up: true, is_open: false, .. } = self.machines[at] else {
            return Ok(());
        };
        let mut found = self.machines[at].directory.as_ref().map(|it| it.found);
        if let Some(found) = &mut found {
            found.is_forced |= self.bug == Some(Bug::OldCopyRuns);
        }
        let members: Vec<_> = self.machines.iter().map(|it| it.member).collect();
        let table = self.table.clone();
        let level = FEATURE_LEVEL_RECOVERY;
        let start =
            MemberStart { table: Some(&table), level, member, members: &members, found, counted };
        let counts_stores = self.bug == Some(Bug::LossByCountOfStores) && table.stores.len() > 2;
        let step = start.next(|it| if counts_stores { StoreNeed::Spare } else { self.need(it) });
        let machine = &mut self.machines[at];
        match step.unwrap() {
            StartStep::Propose(StoreChange::Lost(store)) => {
                self.seen.insert("retirement");
                return self.retire(|world| world.change(&StoreChange::Lost(store)));
            }
            StartStep::Propose(change) => {
                self.seen.extend(matches!(change, StoreChange::Adopt(_)).then_some("return"));
                self.change(&change);
            }
            StartStep::SetAside(_) => {
                self.seen.insert("set aside");
                machine.away.extend(machine.directory.take());
            }
            StartStep::Create(claim) if !machine.is_full => self.create(at, claim),
            StartStep::Count(start) => {
                let found = &mut machine.directory.as_mut().unwrap().found;
                (found.start, found.is_forced, machine.counted) = (start, false, Some(start));
            }
            StartStep::Open(_) => machine.is_open = true,
            StartStep::Hold(_) => _ = self.seen.insert("hold"),
            StartStep::Create(_) | StartStep::Bootstrap | StartStep::Wait => {}
        }
        Ok(())
    }

    fn create(&mut self, at: usize, claim: StoreClaim) {
        let count = if self.table.initial_members.contains(&claim.store) { REGIONS } else { 0 };
        let replicas = (0..count).map(|region| (region, self.regions[region].replica())).collect();
        let found = FoundStore { claim, start: 0, is_forced: false };
        self.machines[at].directory.get_or_insert(Directory { found, replicas });
        self.change(&StoreChange::Created(claim.store));
    }

    /// Runs an automatic step that may retire stores.
    fn retire(&mut self, step: impl FnOnce(&mut Self)) -> Result<(), Violation> {
        let intact = |world: &Self| -> Vec<bool> {
            let counts =
                |store| world.table.store(store).is_some() && world.newest(store).is_some();
            world.regions.iter().map(|region| region.has_majority(counts)).collect()
        };
        let before = intact(self);
        step(self);
        self.write_off_if_final();
        let is_kept = before.into_iter().zip(intact(self)).all(|(was, is)| is || !was);
        if is_kept { Ok(()) } else { Err(Violation::MajorityRetired) }
    }

    pub(crate) fn write_off_if_final(&mut self) {
        for store in 1..=self.table.last_id {
            if self.bug == Some(Bug::RetirementIsFinal) && self.table.store(store).is_none() {
                self.change(&StoreChange::Started(StoreStart::written_off(store)));
            }
        }
    }

    /// A bit flips in the member's own files, and it asks the leader for a successor.
    fn replace_itself(&mut self, at: usize) -> Result<(), Violation> {
        let machine = &mut self.machines[at];
        machine.stop();
        let age = machine.replaced_at.map(|then| machine.clock.saturating_sub(then));
        if !quorate_duties::may_replace_again(age.map(Duration::from_secs)) {
            return Ok(());
        }
        machine.replaced_at = Some(machine.clock);
        let handover =
            self.table.handover(FEATURE_LEVEL_RECOVERY, machine.member, self.last_member + 1);
        if let Some(handover) = handover.filter(|_| self.bug != Some(Bug::SuccessorRetiresStore)) {
            self.seen.insert("handover");
            self.change(&handover);
            // The leader may fail before the members change.
            if self.below(4) == 0 {
                self.last_member += 1;
                return Ok(());
            }
        }
        self.retire(|world| world.succeed(at))
    }

    /// Removes a machine's member, and gives it a new one.
    pub(crate) fn succeed(&mut self, at: usize) {
        self.last_member += 1;
        self.machines[at].stop();
        self.table.retire_with(std::mem::replace(&mut self.machines[at].member, self.last_member));
    }

    /// The files from which a store has last run, wherever they are.
    pub(crate) fn newest(&self, store: u32) -> Option<&Directory> {
        let all = self.machines.iter().flat_map(|it| it.directory.iter().chain(&it.away));
        let newest = all.filter(|it| it.store() == store).max_by_key(|it| it.found.start)?;
        // Files that are written off have not become older.
        let last = self.table.last_start(store);
        (newest.found.start >= last || last == u64::MAX).then_some(newest)
    }
}
