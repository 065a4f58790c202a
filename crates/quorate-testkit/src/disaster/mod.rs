//! The end of a run with groups: members fail for good, and the operator recovers one group.
//!
//! An acknowledged command must survive, unless the call that lost it said so. Forcing and a stale
//! backup say that they lose what never reached their member, and a recovery what no running member
//! has. None may trust a replica that its group had left, and has not filled again.
//!
//! A recovery must also keep four rules: no replica of an ended incarnation serves; what that had
//! is set aside; the group goes on as it was unless the new one serves; and a repeated call gives
//! the same state.

mod acts;
mod links;
mod lost_log;
mod rollback;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use quorate::{BoxError, Error, Recovery, simulation};
use quorate_vfs::{CrashStyle, read_at_most, write_durably};

use crate::{
    Random, Test,
    clients::Handle,
    draft::{MS, SECOND},
    failure::{Breach, Promise},
    operator::ids,
    recorder::seal,
    world::{Event, World},
};

/// The wait for a call that may get no answer, and for one that must.
const BRIEFLY: u64 = 3 * SECOND;
const PATIENTLY: u64 = 60 * SECOND;
/// The name of a backup on a member's disk.
const FILE: &str = "data/simulated-backup";

/// A backup, and the last command that it must hold.
#[derive(Clone)]
struct Backup {
    bytes: Vec<u8>,
    holds: u64,
}

struct Disaster<'w, 'a, T: Test> {
    world: &'w mut World<'a, T>,
    random: Random,
    group: u64,
    /// The index of the newest acknowledged command.
    acknowledged: u64,
    /// The last command that each member is known to have applied.
    applied: BTreeMap<usize, u64>,
    /// The members that a completed move has left out, until the next move to them.
    outside: BTreeSet<usize>,
    /// For each of those, the newest acknowledged command when that move began.
    awaited: BTreeMap<usize, u64>,
}

/// Plays one disaster in a cluster that has settled.
pub(crate) fn play<T: Test>(world: &mut World<'_, T>) -> Result<(), Breach> {
    let count = world.members.len();
    let groups = &world.operator.placement.groups;
    let mut random = Random::fork(world.draft.seed, 5);
    let chosen = groups.iter().nth(random.position(groups.len()));
    let rolls_back = world.draft.seed % 5 == 1;
    let Some((&group, members)) = chosen.filter(|_| count > 1 || rolls_back) else { return Ok(()) };
    let outside = (0..count).filter(|it| !members.contains(it)).collect();
    let acknowledged = world.judges.of(group).acknowledged();
    world.story.tell(world.now, format!("a disaster begins for group {group}"));
    world.is_in_disaster = true;
    let (applied, awaited) = Default::default();
    let mut this = Disaster { world, random, group, acknowledged, applied, outside, awaited };
    if rolls_back {
        return this.roll_back_and_undo().map_err(|breach| breach.of_group(group));
    }
    let outcome = match this.random.position(count.min(4) - 1) {
        _ if count > 2 && this.world.draft.seed % 7 == 5 => this.return_after_discard(),
        _ if count > 2 && this.world.draft.seed % 11 == 8 => this.break_links(),
        _ if count > 2 && this.world.draft.seed % 13 == 9 => this.lose_log(),
        0 => this.force(),
        1 => this.recover(),
        _ => this.remove_during_move(),
    };
    outcome.map_err(|breach| breach.of_group(group))
}

impl<T: Test> Disaster<'_, '_, T> {
    fn tell(&mut self, what: String) {
        self.world.story.tell(self.world.now, what);
    }

    fn pass(&mut self, time: u64) -> Result<(), Breach> {
        let end = self.world.now + time;
        while self.world.advance(end)? {}
        self.world.now = end;
        Ok(())
    }

    fn running(&self) -> BTreeSet<usize> {
        let members = self.world.members.iter().enumerate();
        members.filter(|(_, it)| it.running.is_some()).map(|(number, _)| number).collect()
    }

    fn replica(&self, at: usize) -> Option<Handle<T>> {
        simulation::replica(&self.world.members.get(at)?.running.as_ref()?.member, self.group)
    }

    /// The members whose replicas are open.
    fn holders(&self) -> BTreeSet<usize> {
        self.running().into_iter().filter(|at| self.replica(*at).is_some()).collect()
    }

    fn one_of(&mut self, members: &BTreeSet<usize>) -> usize {
        members.iter().nth(self.random.position(members.len())).copied().unwrap_or(0)
    }

    fn some_of(&mut self, members: &BTreeSet<usize>) -> BTreeSet<usize> {
        (0..=self.random.below(3)).map(|_| self.one_of(members)).collect()
    }

    /// Cuts the power of a member, which stays down until it is started.
    fn crash(&mut self, member: usize) {
        self.tell(format!("member {} loses power", member + 1));
        self.world.crash(member, CrashStyle::LoseAll, u64::MAX);
    }

    fn start(&mut self, member: usize) -> Result<(), Breach> {
        // Its peers first notice that the old connections are gone.
        self.world.put(self.world.now + 25 * MS, Event::Start(member));
        self.pass(500 * MS)
    }

    /// Makes a call at a member, and cancels it after `time`. `None` unless it succeeds.
    fn call<R: 'static>(
        &mut self,
        (at, what, time): (usize, &str, u64),
        call: impl AsyncFnOnce(Handle<T>, u64) -> Result<R, BoxError> + 'static,
    ) -> Result<Option<R>, Breach> {
        let outcome = Rc::new(RefCell::new(None));
        let end = self.world.now + time;
        let Some(member) = self.world.members.get_mut(at) else { return Ok(None) };
        member.tell_time(self.world.now);
        let Some(running) = &mut member.running else { return Ok(None) };
        let slot = Rc::clone(&outcome);
        let first = running.member.clone();
        let group = self.group;
        running
            .calls
            .push(Box::pin(async move { _ = slot.replace(Some(call(first, group).await)) }));
        self.world.after_event(at)?;
        while outcome.borrow().is_none() && self.world.advance(end)? {}
        if let Some(running) = self.world.members.get_mut(at).and_then(|it| it.running.as_mut()) {
            running.calls.clear();
        }
        let outcome = outcome.take().unwrap_or_else(|| Err("cancelled".into()));
        let words = outcome.as_ref().map_or_else(ToString::to_string, |_| "done".into());
        self.tell(format!("operator, member {}, {what}: {words}", at + 1));
        Ok(outcome.ok())
    }

    /// Repeats a step that must succeed.
    fn insist<R>(
        &mut self,
        what: &str,
        mut step: impl FnMut(&mut Self) -> Result<Option<R>, Breach>,
    ) -> Result<R, Breach> {
        let end = self.world.now + PATIENTLY;
        while self.world.now < end {
            match step(self)? {
                Some(done) => return Ok(done),
                None => self.pass(SECOND)?,
            }
        }
        Err(Breach::new(Promise::Progress, format!("the operator cannot {what}")))
    }

    /// Brings a member's knowledge of the groups up to date.
    fn catch_up(&mut self, at: usize) -> Result<Option<()>, Breach> {
        self.call((at, "read group 0", BRIEFLY), async |it, _| {
            Ok(simulation::read(&it, |_| ()).await?)
        })
    }

    fn write(&mut self) -> Result<Option<()>, Breach> {
        let at = self.one_of(&self.holders());
        let replica = self.replica(at);
        let command = self.world.test.command(&mut self.random);
        let told = self.call((at, "write", BRIEFLY), async move |_, _| {
            Ok(simulation::propose(&replica.ok_or(Error::NotHere)?, None, seal(0, &command))
                .await?)
        })?;
        Ok(told.map(|told| {
            self.acknowledged = told.index;
            self.applied.insert(at, told.index);
        }))
    }

    /// Begins a move, and waits `time` for its end.
    fn shift(&mut self, to: &BTreeSet<usize>, time: u64) -> Result<Option<()>, Breach> {
        let arriving = self.outside.extract_if(.., |member| to.contains(member));
        self.awaited.extend(arriving.map(|member| (member, self.acknowledged)));
        let at = self.one_of(&self.running());
        let members = ids(to);
        let what = format!("move to {members:?}");
        let begun = self.call((at, &what, PATIENTLY), async move |it, group| {
            Ok(it.set_group_members(group, &members).await?)
        })?;
        let await_end = async |it: Handle<T>, group| Ok(it.group_moved(group).await?);
        if begun.is_none() || self.call((at, "await the move", time), await_end)?.is_none() {
            return Ok(None);
        }
        self.outside = (0..self.world.members.len()).filter(|it| !to.contains(it)).collect();
        Ok(Some(()))
    }

    /// The last command that the replica at `member` must hold, if the library trusts it.
    fn owed_by(&self, member: usize) -> u64 {
        if self.outside.contains(&member) {
            return self.acknowledged;
        }
        self.applied.get(&member).max(self.awaited.get(&member)).copied().unwrap_or(0)
    }

    fn back_up(&mut self, at: usize, is_stale: bool) -> Result<Option<Backup>, Breach> {
        let replica = self.replica(at);
        let what = if is_stale { "backup_stale" } else { "backup" };
        let written = self.call((at, what, 2 * BRIEFLY), async move |_, _| {
            let replica = replica.ok_or(Error::NotHere)?;
            if is_stale { replica.backup_stale(FILE).await } else { replica.backup(FILE).await }
        })?;
        let member = written.and(self.world.members.get(at));
        let bytes = member.and_then(|it| read_at_most(&it.disk, FILE.as_ref(), 1 << 30).ok());
        let holds = if is_stale { self.owed_by(at) } else { self.acknowledged };
        Ok(bytes.map(|bytes| Backup { bytes, holds }))
    }

    /// Copies a backup to a member's disk.
    fn bring(&self, backup: &Backup, to: usize) -> Result<(), Breach> {
        let mut disks = self.world.members.get(to).into_iter().map(|member| &member.disk);
        let copied = disks.try_for_each(|disk| write_durably(disk, FILE.as_ref(), &backup.bytes));
        copied.map_err(|error| Breach::new(Promise::Survives, error.to_string()))
    }

    /// Calls [`quorate::Member::recover`] with the file at `path`, and cancels it after `time`.
    fn restore(
        &mut self,
        at: usize,
        how: Recovery,
        path: String,
        time: u64,
    ) -> Result<Option<()>, Breach> {
        let what = format!("{how:?} to {path}");
        self.call((at, &what, time), async move |it, group| {
            Ok(it.recover(group, how, path).await?)
        })
    }

    /// The index of the group's last command and its state, by a linearizable read at a member.
    fn read(&mut self, at: usize, time: u64) -> Result<Option<(u64, Vec<u8>)>, Breach> {
        let replica = self.replica(at);
        self.call((at, "read", time), async move |_, _| {
            simulation::read(&replica.ok_or(Error::NotHere)?, crate::recorder::Recorder::content)
                .await?
        })
    }

    /// Reads the group at a member, checks that it has the command at `owed`, and returns its state.
    fn expect(&mut self, at: usize, owed: u64) -> Result<Vec<u8>, Breach> {
        let (index, state) = self.insist("read the group", |this| this.read(at, BRIEFLY))?;
        if index < owed {
            let evidence = format!(
                "member {} serves it up to index {index}. Index {owed} was acknowledged, and no \
                 call said that it would be lost",
                at + 1
            );
            return Err(Breach::new(Promise::Durable, evidence));
        }
        Ok(state)
    }
}
