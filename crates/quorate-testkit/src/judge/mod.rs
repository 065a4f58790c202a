//! The checker: it verifies every command that members apply, and every reply that clients get.
//!
//! No search for an order is needed, because the log is one. A history is linearizable if all
//! answers match a single state machine that applies the log, and the log's order agrees with real
//! time: an operation that begins after another was acknowledged comes after it.

mod groups;
mod releases;
mod replay;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate::StateMachine;

pub(crate) use self::groups::Judges;
use crate::{
    AnswerOf, Model, Random, Test, deploy,
    evidence::{difference, state_difference},
    failure::{Breach, Promise},
    recorder::{Record, Records, Told, What},
    snapshots,
    test::apply,
};

/// A command in the log, with the reference state machine's answer and snapshot.
#[derive(Debug)]
struct Entry<A> {
    index: u64,
    proposal: u64,
    /// The group's version at the command.
    version: u32,
    command: Vec<u8>,
    answer: A,
    snapshot: Vec<u8>,
}

/// A client's completed read.
#[derive(Debug)]
pub(crate) struct Read {
    /// The index of the last command in the state that was read.
    pub(crate) index: u64,
    /// The random stream that selected the query.
    pub(crate) random: Random,
    /// The result of the read.
    pub(crate) said: String,
    /// The index of the newest acknowledged command when the read was sent.
    pub(crate) floor: u64,
}

/// The checker of one run.
pub(crate) struct Judge<'a, T: Test> {
    test: &'a T,
    random: Random,
    /// Whether members may run an earlier release than the reference state machine.
    is_mixed: bool,
    /// The members' records that have not been checked yet.
    pub(crate) records: Records<AnswerOf<T>>,
    log: Vec<Entry<AnswerOf<T>>>,
    /// The log index of each applied proposal, by its number.
    places: BTreeMap<u64, u64>,
    /// Proposals whose clients got an error that guarantees no effect.
    refused: BTreeSet<u64>,
    /// The reference state machine, which only ever applies the log.
    plain: T::Machine,
    /// A state machine that sometimes restores a snapshot and applies a few commands after it.
    restored: T::Machine,
    /// The number of commands that `restored` has yet to apply.
    follows: u64,
    model: Box<dyn Model<AnswerOf<T>>>,
    reads: Vec<Read>,
    /// The index of the newest command that a client was answered for or has read.
    acknowledged: u64,
    /// Snapshot restores not yet added to the trace: the member and the snapshot's last index.
    pub(crate) restores: Vec<(usize, u64)>,
}

impl<'a, T: Test> Judge<'a, T> {
    pub(crate) fn new(test: &'a T, random: Random) -> Self {
        Self {
            test,
            random,
            is_mixed: test.earlier_machine().is_some(),
            records: Arc::default(),
            log: Vec::new(),
            places: BTreeMap::new(),
            refused: BTreeSet::new(),
            plain: test.machine(),
            restored: test.machine(),
            follows: 0,
            model: test.model(),
            reads: Vec::new(),
            acknowledged: 0,
            restores: Vec::new(),
        }
    }

    /// The index of the newest command that a client was answered for or has read.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// The index of the last command in the log, or 0.
    pub(crate) fn last(&self) -> u64 {
        self.log.last().map_or(0, |entry| entry.index)
    }

    pub(crate) fn is_on_disk(&self) -> bool {
        self.plain.applied_on_disk().is_some()
    }

    pub(crate) fn declared_version(&self) -> u32 {
        self.plain.declared_version()
    }

    /// A member's snapshot as the reference state machine's release writes that state.
    fn comparable(&self, snapshot: Vec<u8>) -> Result<Vec<u8>, Breach> {
        if !self.is_mixed {
            return Ok(snapshot);
        }
        let mut machine = self.test.machine();
        deploy::convert(&mut machine, self.last(), &snapshot)?;
        snapshots::of(&machine)
    }

    /// Returns the index of the last command in the state machine with which a member starts. An
    /// on-disk one must hold exactly the commands up to the index that it reports.
    pub(crate) fn reopened(&self, who: &str, machine: &T::Machine) -> Result<u64, Breach> {
        let Some(applied) = machine.applied_on_disk() else { return Ok(0) };
        let entry = self.log.iter().rfind(|entry| entry.index <= applied);
        let right = entry
            .map_or_else(|| snapshots::of(&self.test.machine()), |it| Ok(it.snapshot.clone()))?;
        let found = self.comparable(snapshots::of(machine)?)?;
        if found != right {
            let place = format!("{who}, and reports index {applied}");
            let evidence = state_difference(&place, ("its state", &found), ("the log's", &right));
            return Err(Breach::new(
                Promise::Durable,
                format!("The state on disk differs: {evidence}"),
            ));
        }
        Ok(entry.map_or(0, |entry| entry.index))
    }

    /// The answer that a client gets: the original, or the one decoded from its session.
    pub(crate) fn answer_of(told: &Told<AnswerOf<T>>) -> Result<AnswerOf<T>, Breach> {
        let kept = || T::Machine::decode_answer(told.encoded.as_ref()?).ok();
        told.answer.clone().or_else(kept).ok_or_else(|| {
            let evidence = format!("the `Codec` cannot read its answer of index {}", told.index);
            Breach::new(Promise::RoundTrip, evidence)
        })
    }

    /// Checks the records that the members have added since the last call.
    pub(crate) fn look(&mut self) -> Result<(), Breach> {
        let records = std::mem::take(&mut *self.records.lock());
        records.into_iter().try_for_each(|record| self.take(record))
    }

    fn take(&mut self, record: Record<AnswerOf<T>>) -> Result<(), Breach> {
        let member = record.member + 1;
        let snapshot = record.snapshot.map(|it| self.comparable(it)).transpose()?;
        match record.what {
            What::Applied(proposal, command, answer) => {
                let is_new = record.index > self.last();
                if is_new {
                    self.append(record.index, proposal, record.version, &command)?;
                }
                let entry = self.entry(member, record.before, record.index, proposal)?;
                if record.version != entry.version {
                    let place = format!("The group's versions differ at index {}", record.index);
                    let found = (&*format!("member {member}"), &record.version);
                    let evidence = difference(&place, found, ("its peers", &entry.version));
                    return Err(Breach::new(Promise::Deterministic, evidence));
                }
                let of = if record.restored.is_some() {
                    Promise::RoundTrip
                } else {
                    Promise::Deterministic
                };
                let who = match record.restored {
                    Some(at) => format!("member {member}, which restored a snapshot of index {at}"),
                    None => format!("member {member}"),
                };
                let command = self.test.show(&command);
                let place = format!("index {}, `{command}`", record.index);
                compare(of, &place, &who, &answer, snapshot.as_deref(), entry)?;
                if is_new { self.rehearse() } else { Ok(()) }
            }
            What::Restored(given) => {
                self.restores.push((record.member, record.index));
                let place =
                    format!("member {member} restored a snapshot of index {}", record.index);
                same_snapshot(&place, &self.comparable(given)?, &snapshot.unwrap_or_default())
            }
        }
    }

    /// Returns the log's entry at `index`, after checking that the member applied that same command
    /// and skipped none.
    fn entry(
        &self,
        member: usize,
        before: u64,
        index: u64,
        proposal: u64,
    ) -> Result<&Entry<AnswerOf<T>>, Breach> {
        let lost = |evidence| Breach::new(Promise::Durable, evidence);
        let place = self.log.partition_point(|entry| entry.index < index);
        let entry =
            self.log.get(place).filter(|entry| (entry.index, entry.proposal) == (index, proposal));
        let entry = entry.ok_or_else(|| {
            lost(format!(
                "member {member} applies a different command at index {index} than its peers"
            ))
        })?;
        let previous = place.checked_sub(1).and_then(|place| self.log.get(place));
        let previous = previous.map_or(0, |entry| entry.index);
        if previous != before {
            return Err(lost(format!(
                "member {member} applies index {index} after {before}, and skips {previous}"
            )));
        }
        Ok(entry)
    }

    /// Appends a command that no member has applied before.
    fn append(
        &mut self,
        index: u64,
        proposal: u64,
        version: u32,
        command: &[u8],
    ) -> Result<(), Breach> {
        if let Some(first) = self.places.insert(proposal, index) {
            let evidence =
                format!("a command was proposed once, and applied at {first} and {index}");
            return Err(Breach::new(Promise::Durable, evidence));
        }
        self.not_refused(proposal)?;
        let frozen = (index % 2 == 1).then(|| self.plain.freeze_state());
        self.plain.enter_version(version);
        let answer = apply(&mut self.plain, index, command);
        if let Some((frozen, before)) = frozen.zip(self.log.last()) {
            let written = snapshots::write(frozen)?;
            if written != before.snapshot {
                let place = format!("frozen after index {}, written after {index}", before.index);
                let evidence =
                    state_difference(&place, ("then", &before.snapshot), ("now", &written));
                return Err(Breach::new(
                    Promise::RoundTrip,
                    format!("A frozen state changes: {evidence}"),
                ));
            }
        }
        let snapshot = snapshots::of(&self.plain)?;
        self.log.push(Entry {
            index,
            proposal,
            version,
            command: command.to_vec(),
            answer,
            snapshot,
        });
        Ok(())
    }

    /// Checks the newest command against the restored state machine and against the model.
    fn rehearse(&mut self) -> Result<(), Breach> {
        let Some(entry) = self.log.last() else { return Ok(()) };
        let Entry { index, version, command, .. } = entry;
        let place = format!("index {index}, `{}`", self.test.show(command));
        if self.follows > 0 {
            self.follows -= 1;
            self.restored.enter_version(*version);
            let answer = apply(&mut self.restored, *index, command);
            let snapshot = snapshots::of(&self.restored)?;
            let who = "a machine that restored a snapshot";
            compare(Promise::RoundTrip, &place, who, &answer, Some(&snapshot), entry)?;
        }
        self.model.enter_version(*version);
        let right = self.model.apply(*index, command);
        if right != entry.answer {
            let found = ("the answer", &entry.answer);
            let evidence = difference(&place, found, ("the model's", &right));
            return Err(Breach::new(Promise::Linearizable, evidence));
        }
        self.rehearse_rollback(&place)?;
        self.maybe_restore()
    }

    /// Sometimes restores the newest snapshot into a new state machine, or into a stale one.
    fn maybe_restore(&mut self) -> Result<(), Breach> {
        let Some(newest) = self.log.last() else { return Ok(()) };
        if self.follows > 0 || self.random.percent(50) {
            return Ok(());
        }
        let is_new = self.random.percent(50);
        if is_new {
            self.restored = self.test.machine();
        }
        self.restored
            .restore_from(newest.index, &mut &*newest.snapshot)
            .map_err(|error| Breach::new(Promise::Survives, format!("A restore fails: {error}")))?;
        self.follows = self.random.within(1, 10);
        let who = if is_new { "a new machine" } else { "a lagging machine" };
        let place = format!("{who} restored a snapshot of index {}", newest.index);
        same_snapshot(&place, &newest.snapshot, &snapshots::of(&self.restored)?)?;
        // Only a read may show a field that the snapshot leaves out.
        let [found, right] =
            [&self.restored, &self.plain].map(|it| self.test.read(it, &mut self.random.clone()));
        if found != right {
            let evidence = difference(&place, ("it reads", &found), ("the original", &right));
            return Err(Breach::new(Promise::RoundTrip, evidence));
        }
        Ok(())
    }

    /// Checks the answer to a proposal that was made when `floor` was the newest acknowledged
    /// index.
    pub(crate) fn answered(
        &mut self,
        proposal: u64,
        floor: u64,
        index: u64,
        answer: &AnswerOf<T>,
    ) -> Result<(), Breach> {
        if self.places.get(&proposal) != Some(&index) {
            let evidence =
                format!("a client's reply names index {index}, which holds another command");
            return Err(Breach::new(Promise::Linearizable, evidence));
        }
        self.acknowledge(index, floor, index > floor)?;
        let place = self.log.partition_point(|entry| entry.index < index);
        match self.log.get(place) {
            Some(entry) if entry.answer != *answer => {
                let place = format!("index {index}");
                let told = ("the client's reply", answer);
                let right = ("the answer", &entry.answer);
                Err(Breach::new(Promise::Linearizable, difference(&place, told, right)))
            }
            _ => Ok(()),
        }
    }

    /// Records that a proposal failed with an error that guarantees no effect.
    pub(crate) fn refuse(&mut self, proposal: u64) -> Result<(), Breach> {
        self.refused.insert(proposal);
        if self.places.contains_key(&proposal) { self.not_refused(proposal) } else { Ok(()) }
    }

    fn not_refused(&self, proposal: u64) -> Result<(), Breach> {
        if !self.refused.contains(&proposal) {
            return Ok(());
        }
        let evidence = "a command was reported to have no effect, but was applied";
        Err(Breach::new(Promise::Durable, evidence))
    }

    /// Records a read, and checks that it is not stale.
    pub(crate) fn read(&mut self, read: Read) -> Result<(), Breach> {
        self.acknowledge(read.index, read.floor, read.index >= read.floor)?;
        self.reads.push(read);
        Ok(())
    }

    fn acknowledge(&mut self, index: u64, floor: u64, is_later: bool) -> Result<(), Breach> {
        if !is_later {
            let evidence = format!(
                "a request sent after index {floor} was acknowledged saw only index {index}"
            );
            return Err(Breach::new(Promise::Linearizable, evidence));
        }
        self.acknowledged = self.acknowledged.max(index);
        Ok(())
    }

    /// At the end of a run, checks every read against a sequential state machine and the model.
    pub(crate) fn finish(&mut self) -> Result<(), Breach> {
        self.reads.sort_by_key(|read| read.index);
        let mut machine = self.test.machine();
        let mut model = self.test.model();
        let mut log = self.log.iter().peekable();
        for read in &self.reads {
            while let Some(entry) = log.next_if(|entry| entry.index <= read.index) {
                machine.enter_version(entry.version);
                model.enter_version(entry.version);
                apply(&mut machine, entry.index, &entry.command);
                model.apply(entry.index, &entry.command);
            }
            let right = self.test.read(&machine, &mut read.random.clone());
            judge_read(read, "another machine returns", &right)?;
            if let Some(right) = model.read(&mut read.random.clone()) {
                judge_read(read, "the model returns", &right)?;
            }
        }
        self.replay()
    }
}

fn judge_read(read: &Read, who: &str, right: &String) -> Result<(), Breach> {
    if read.said == *right {
        return Ok(());
    }
    let place = format!("after index {}", read.index);
    let evidence = difference(&place, ("a client reads", &read.said), (who, right));
    Err(Breach::new(Promise::Linearizable, evidence))
}

fn compare<A: PartialEq + std::fmt::Debug>(
    promise: Promise,
    place: &str,
    who: &str,
    answer: &A,
    snapshot: Option<&[u8]>,
    entry: &Entry<A>,
) -> Result<(), Breach> {
    let other = "a machine that only applied the log";
    if *answer != entry.answer {
        let evidence = difference(place, (who, answer), (other, &entry.answer));
        return Err(Breach::new(promise, format!("The answers differ at {evidence}")));
    }
    if let Some(snapshot) = snapshot.filter(|snapshot| **snapshot != entry.snapshot) {
        let evidence = state_difference(place, (who, snapshot), (other, &entry.snapshot));
        return Err(Breach::new(promise, format!("The snapshots differ after {evidence}")));
    }
    Ok(())
}

fn same_snapshot(place: &str, given: &[u8], found: &[u8]) -> Result<(), Breach> {
    if given == found {
        return Ok(());
    }
    let evidence = state_difference(place, ("restored", given), ("its snapshot now", found));
    Err(Breach::new(Promise::RoundTrip, format!("Not the same bytes: {evidence}")))
}
