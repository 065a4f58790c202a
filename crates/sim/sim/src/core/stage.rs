//! Plays a script: a world, and the messages in flight in it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_raft::{Core, Mono, NodeId};

use super::calls::{garbled, perform};
use super::plan::MEMBERS_MAX;
use super::record::Recorder;
use super::script::Script;
use super::tape::{Act, Mark, Taped};
use super::words;
use crate::chart::Fate;
use crate::core::world::{Input, Parcel, Violation, World, id_of};
use crate::mutants::driver;
use crate::verdict::judged;

/// The strictness with which calls are matched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// Exact: a message of another term does not match, and a wake before the deadline has no
    /// effect.
    Literal,
    /// Loose: any message of the same kind matches, and a wake happens at the next deadline.
    Free,
}

/// The outcome of a script.
#[derive(Debug)]
pub(crate) struct Played {
    /// The calls that were applicable, as they were made, up to the failure.
    pub(crate) tape: Vec<Taped>,
    /// The violation, if any.
    pub(crate) failure: Option<Violation>,
}

/// A message, and how often it was delivered.
#[derive(Debug)]
struct Flying {
    parcel: Parcel,
    mark: Mark,
    delivered: u32,
    sent: u64,
}

/// A script being played.
#[derive(Debug)]
pub(crate) struct Stage<'a> {
    pub(crate) world: World,
    script: &'a Script,
    reading: Reading,
    /// The sent messages by sender, receiver and kind, in the order of sending.
    pool: BTreeMap<(NodeId, NodeId, usize), Vec<Flying>>,
    clocks: [Mono; MEMBERS_MAX],
    calls: u64,
    pub(crate) recorder: Option<Recorder>,
}

/// Plays these calls in the world of a script.
pub(crate) fn play(script: &Script, calls: &[Taped], reading: Reading) -> Played {
    let mut stage = Stage::new(script, reading);
    let mut tape = Vec::with_capacity(calls.len());
    for call in calls {
        match stage.play_safely(call) {
            Ok(None) => {}
            Ok(Some(made)) => tape.push(made),
            Err((made, failure)) => {
                tape.push(made);
                return Played { tape, failure: Some(failure) };
            }
        }
    }
    Played { tape, failure: None }
}

impl<'a> Stage<'a> {
    pub(crate) fn new(script: &'a Script, reading: Reading) -> Self {
        Self {
            world: script.world(),
            script,
            reading,
            pool: BTreeMap::new(),
            clocks: [Mono(0); MEMBERS_MAX],
            calls: 0,
            recorder: None,
        }
    }

    /// Makes a call, and returns it as it was made; `None` if it was not applicable. Fails with the
    /// call that violated a property.
    pub(crate) fn play_safely(
        &mut self,
        call: &Taped,
    ) -> Result<Option<Taped>, (Taped, Violation)> {
        let mut made = Taped { now: self.time_of(call), ..*call };
        match judged(|| self.play(&mut made)) {
            Ok(sense) => Ok(sense.then_some(made)),
            Err(violation) => Err((made, violation)),
        }
    }

    /// The time of a call. A member's clock never goes back.
    fn time_of(&self, call: &Taped) -> Mono {
        let before = self.clocks.get(call.seat).copied().unwrap_or_default();
        let wakes = self.reading == Reading::Free && call.act == Act::Wake;
        let member = self.world.members.get(call.seat).filter(|_| wakes);
        let due = member.and_then(|member| member.core.as_ref()).and_then(Core::next_deadline);
        due.unwrap_or(call.now).max(before)
    }

    fn play(&mut self, made: &mut Taped) -> Result<bool, Violation> {
        let seat = made.seat;
        let starts = matches!(made.act, Act::Start { .. });
        let fits = made.act.is_of_disk() || starts != self.world.running(seat).is_some();
        if !fits || !self.possible(made) {
            return Ok(false);
        }
        if let Act::Deliver { from, mark } = made.act {
            let Some((parcel, mark)) = self.take(from, seat, mark) else { return Ok(false) };
            self.begin(made);
            made.act = Act::Deliver { from, mark };
            let input = Input::Arrival { from: parcel.from, body: parcel.body };
            self.world.step(seat, made.now, input)?;
        } else {
            self.begin(made);
            perform(&mut self.world, seat, made.now, &made.act)?;
        }
        self.after_step(seat, made.now)?;
        Ok(true)
    }

    fn begin(&mut self, made: &Taped) {
        self.calls += 1;
        if let Some(clock) = self.clocks.get_mut(made.seat) {
            *clock = made.now;
        }
        if let Some(recorder) = &mut self.recorder {
            recorder.act(self.calls, made.seat, &made.act);
        }
    }

    /// Syncs the writes of a prompt disk, and collects the sent messages.
    fn after_step(&mut self, seat: usize, now: Mono) -> Result<(), Violation> {
        while self.script.prompt >> seat & 1 == 1 {
            let waiting = self.world.running(seat).map_or(0, |member| member.disk.queue.len());
            if waiting == 0 {
                break;
            }
            self.world.sync(seat, waiting, now)?;
        }
        for parcel in self.world.outbox.drain(..) {
            let mark = Mark::of(&parcel.body);
            let key = (parcel.from, parcel.to, mark.kind);
            let flying = Flying { parcel, mark, delivered: 0, sent: self.calls };
            self.pool.entry(key).or_default().push(flying);
        }
        if let Some(recorder) = &mut self.recorder {
            recorder.state(self.calls, seat, self.world.view(seat));
        }
        Ok(())
    }

    /// Whether a correct driver could make this call. It never reports what did not happen.
    fn possible(&self, taped: &Taped) -> bool {
        match taped.act {
            Act::SnapshotSent { to, last } => self.world.view(taped.seat).is_some_and(|view| {
                last.is_none_or(|last| last.index <= view.last.index) && to != taped.seat
            }),
            Act::Sync { .. } => {
                self.world.running(taped.seat).is_some_and(|member| !member.disk.queue.is_empty())
            }
            // No voter becomes a learner at once.
            Act::Change { to } => {
                let members = self.world.running(taped.seat).map(|member| member.log.seats());
                members.is_some_and(|now| now.voters & to.learners == 0)
            }
            Act::Start { .. }
            | Act::Crash { .. }
            | Act::Doom { .. }
            | Act::Wake
            | Act::Deliver { .. }
            | Act::Propose { .. }
            | Act::Read { .. }
            | Act::Compact { .. }
            | Act::SyncFailed
            | Act::DiskFault { .. }
            | Act::Repaired
            | Act::Unreachable { .. }
            | Act::Gone { .. }
            | Act::Silent { .. }
            | Act::Transfer { .. }
            | Act::Kill
            | Act::Lie
            | Act::OwnUp
            | Act::Damage { .. }
            | Act::Wipe
            | Act::Full
            | Act::Room => true,
        }
    }

    /// Takes the message on this link that best matches `mark`, preferring one not yet delivered.
    fn take(&mut self, from: usize, to: usize, mark: Mark) -> Option<(Parcel, Mark)> {
        let alike = self.pool.get_mut(&(id_of(from), id_of(to), mark.kind))?;
        let literal = self.reading == Reading::Literal;
        if self.script.mutant == driver::BAD_FRAME && alike.iter().all(|flying| flying.mark != mark)
        {
            let broken = alike.iter().map(|flying| garbled(&flying.parcel));
            if let Some(parcel) = broken.into_iter().find(|parcel| Mark::of(&parcel.body) == mark) {
                return Some((parcel, mark));
            }
        }
        let best = alike
            .iter_mut()
            .filter(|flying| !literal || flying.mark.term == mark.term)
            .min_by_key(|flying| {
                // In a free reading, prefer the newest message to a long outdated one.
                let age = if literal { Reverse(0) } else { Reverse(flying.sent) };
                (flying.mark != mark, flying.mark.term != mark.term, flying.delivered, age)
            })?;
        best.delivered += 1;
        if let Some(recorder) = &mut self.recorder {
            let fate = if best.delivered > 1 { Fate::Again } else { Fate::Delivered };
            recorder.message(
                (best.sent, self.calls + 1),
                (from, to),
                fate,
                best.mark.kind,
                words::message(&best.parcel.body),
            );
        }
        Some((best.parcel.clone(), best.mark))
    }
}
