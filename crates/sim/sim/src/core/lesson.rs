//! A short scene for a chart. Its text scripts the members' inputs; every message, role and commit
//! comes from real cores.
//!
//! The text begins with a comment line, the settings of a [script](super::script), and an empty
//! line. All members are started. Then each line is one of:
//!
//! | Line | What happens |
//! |---|---|
//! | `ID CALL...` | a call as in a script; `wake` first lets time pass until that member's deadline. What follows a `:` is its caption |
//! | `settle` | messages arrive and writes become durable, in order, until none is left |
//! | `isolate ID...` | from now on messages between these and the others are lost; without ids, none |
//! | `wait MS` | so many milliseconds pass |
//! | `chart` | what came before is left out of the chart |
//!
//! No member wakes unless the text says so, and the world's checker verifies every step.

use std::collections::VecDeque;

use quorate_raft::{Core, Mono};

use super::calls::perform;
use super::network::kind_of;
use super::record::Recorder;
use super::script::{self, Script};
use super::tape::Act;
use super::words;
use super::world::{Body, Input, Parcel, Violation, World, seat_of};
use crate::chart::{EVENTS_MAX, Event, Fate, Kind, Trace};

/// Plays a lesson.
///
/// # Errors
/// A line cannot be parsed, or violates a property.
pub fn play_lesson(text: &str) -> Result<Trace, String> {
    let (settings, _) = text.split_once("\n\n").ok_or("no empty line follows the settings")?;
    let script = Script::parse(&format!("{} {settings}", script::HEAD))?;
    let mut scene = Scene::start(script).map_err(|broken| broken.to_string())?;
    for (number, line) in (1..).zip(text.lines()).skip(settings.lines().count()) {
        scene.play(line).map_err(|why| format!("line {number}: {why}: {line}"))?;
    }
    // Roles reach a little beyond the last event.
    scene.recorder.push(Event::at(scene.row + 1, Kind::Message(Fate::Delivered)));
    Ok(scene.recorder.end(scene.row, None))
}

/// Work in flight.
enum Pending {
    /// A message, with the row in which it was sent.
    Message(Parcel, u64),
    /// The writes of the member at this seat.
    Writes(usize),
}

struct Scene {
    script: Script,
    world: World,
    recorder: Recorder,
    pending: VecDeque<Pending>,
    /// The isolated members, as a bit set of seats.
    isolated: u8,
    now: Mono,
    /// The chart's last row.
    row: u64,
}

impl Scene {
    fn start(script: Script) -> Result<Self, Violation> {
        let mut world = script.world();
        let recorder = Recorder::of_script(&script);
        let now = Mono(0);
        for seat in 0..script.members() {
            world.start(seat, now, seat as u64)?;
        }
        let mut scene =
            Self { script, world, recorder, pending: VecDeque::new(), isolated: 0, now, row: 0 };
        scene.begin_chart();
        Ok(scene)
    }

    fn play(&mut self, line: &str) -> Result<(), String> {
        let line = line.split('#').next().unwrap_or_default();
        let (order, caption) = line.split_once(':').unwrap_or((line, ""));
        match order.split_whitespace().collect::<Vec<_>>().as_slice() {
            [] => {}
            ["chart"] => self.begin_chart(),
            ["isolate", ids @ ..] => self.isolated = script::seats(ids)?,
            ["wait", ms] => {
                self.now = self.now.after(script::number::<u64>(ms)?.saturating_mul(1_000_000));
            }
            ["settle"] => self.run_until_idle().map_err(|broken| broken.to_string())?,
            [id, verb, rest @ ..] => {
                let seat = script::seat(id)?;
                let act = script::decode(verb, rest)?;
                if seat >= self.script.members() {
                    return Err("no such member".to_owned());
                }
                self.call(seat, &act, caption.trim()).map_err(|broken| broken.to_string())?;
            }
            [_] => return Err("not understood".to_owned()),
        }
        Ok(())
    }

    fn begin_chart(&mut self) {
        (self.recorder, self.row) = (Recorder::of_script(&self.script), 0);
        for seat in 0..self.script.members() {
            self.recorder.state(0, seat, self.world.view(seat));
        }
    }

    fn call(&mut self, seat: usize, act: &Act, caption: &str) -> Result<(), Violation> {
        if *act == Act::Wake {
            let core = self.world.running(seat).and_then(|member| member.core.as_ref());
            self.now = self.now.max(core.and_then(Core::next_deadline).unwrap_or_default());
        }
        if !caption.is_empty() {
            self.mark(
                seat,
                if matches!(act, Act::Sync { .. }) { Kind::Disk } else { Kind::Call },
                caption,
            );
        }
        perform(&mut self.world, seat, self.now, act)?;
        self.follow(seat)
    }

    fn run_until_idle(&mut self) -> Result<(), Violation> {
        for _ in 0..EVENTS_MAX {
            match self.pending.pop_front() {
                Some(Pending::Message(parcel, sent)) => self.deliver(parcel, sent)?,
                Some(Pending::Writes(seat)) => match self.unsynced(seat) {
                    0 => {}
                    count => self.call(seat, &Act::Sync { count }, "fsync done")?,
                },
                None => break,
            }
        }
        Ok(())
    }

    fn deliver(&mut self, parcel: Parcel, sent: u64) -> Result<(), Violation> {
        let from = seat_of(parcel.from);
        let to = seat_of(parcel.to);
        let kind = kind_of(&parcel.body);
        let text = words::message(&parcel.body);
        let is_cut = (self.isolated >> from ^ self.isolated >> to) & 1 == 1;
        if is_cut || self.world.running(to).is_none() {
            self.recorder.message((sent, sent), (from, to), Fate::Lost, kind, String::new());
            return Ok(());
        }
        self.row += 1;
        self.recorder.message((sent, self.row), (from, to), Fate::Delivered, kind, text);
        if let Body::Snapshot { snapshot, .. } = &parcel.body {
            self.call(from, &Act::SnapshotSent { to, last: Some(snapshot.last) }, "")?;
        }
        self.world.step(to, self.now, Input::Arrival { from: parcel.from, body: parcel.body })?;
        self.follow(to)
    }

    /// Draws what a step has changed, and queues the writes and messages that it began.
    fn follow(&mut self, seat: usize) -> Result<(), Violation> {
        if self.world.take_granted_reads() > 0 {
            self.mark(seat, Kind::Commit, "read is answered");
        }
        while let count @ 1.. = self.unsynced(seat) {
            if self.script.prompt >> seat & 1 == 0 {
                self.pending.push_back(Pending::Writes(seat));
                break;
            }
            self.world.sync(seat, count, self.now)?;
        }
        let drawn = self.recorder.len();
        self.recorder.state(self.row + 1, seat, self.world.view(seat));
        self.row += u64::from(self.recorder.len() > drawn);
        self.pending
            .extend(self.world.outbox.drain(..).map(|parcel| Pending::Message(parcel, self.row)));
        Ok(())
    }

    fn unsynced(&self, seat: usize) -> usize {
        self.world.running(seat).map_or(0, |member| member.disk.queue.len())
    }

    fn mark(&mut self, seat: usize, kind: Kind, text: &str) {
        self.row += 1;
        self.recorder.push(Event::at(self.row, kind).of(seat).says(text));
    }
}
