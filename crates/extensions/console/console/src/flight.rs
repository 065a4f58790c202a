//! A flight recording that a user steps through. It stays on its member, which replays the part
//! being viewed.

use std::time::Duration;

use quorate_flight::{
    FlightError, Recording, ReplayStep, Scene, Standing,
    narration::{self, Telling},
    replay,
};
use quorate_raft::{Message, Mono, NodeId, RecordedEvent};
use serde_json::{Value, json};

use crate::hex;

/// The time a recording is kept in memory.
const RECORDING_AGE_MAX: Duration = Duration::from_mins(30);
/// The most steps in one answer.
const STEPS_TOLD_MAX: u64 = 100;
/// The most changes of role, term or leader in a summary. The newest are listed.
const MARKS_MAX: usize = 50;

/// A recording, and when it was taken.
#[derive(Debug)]
pub(crate) struct Taken {
    file: Vec<u8>,
    at: Duration,
}

impl Taken {
    pub(crate) fn new(file: Vec<u8>, at: Duration) -> Self {
        Self { file, at }
    }

    /// An id that distinguishes it from earlier and later recordings.
    pub(crate) fn id(&self) -> u64 {
        u64::try_from(self.at.as_micros()).unwrap_or_default()
    }

    pub(crate) fn has_expired(&self, now: Duration) -> bool {
        now > self.at + RECORDING_AGE_MAX
    }

    /// Replays the whole recording with every invariant checked, and lists the notable steps.
    pub(crate) fn summary(&self) -> Result<Value, FlightError> {
        let recording = Recording::read(&self.file)?;
        let (first, zero) = beginning(&recording);
        let mut marks = Vec::new();
        let mut length = 0;
        let mut end = zero;
        let report = replay(&recording, |scene| {
            let Scene::Step(step) = scene else { return };
            let before = step.before;
            let now = Standing::of(step.core);
            if (before.role, before.term, before.leader) != (now.role, now.term, now.leader) {
                marks.push((step.number - first, now));
            }
            (length, end) = (step.number - first + 1, step.now);
        });
        let marks = marks.iter().rev().take(MARKS_MAX).rev().map(|(at, now)| {
            let role = narration::role(now.role);
            let leader = now.leader.map(|leader| hex(leader.0));
            json!({ "at": at, "role": role, "term": now.term.to_string(), "leader": leader })
        });
        let violations = report
            .violations
            .iter()
            .map(|found| json!({ "at": found.step - first, "problem": found.problem.to_string() }));
        Ok(json!({
            "id": self.id(),
            "bytes": self.file.len(),
            "length": length,
            "seconds": seconds(end, zero),
            "marks": marks.collect::<Value>(),
            "violations": violations.collect::<Value>(),
        }))
    }

    /// A page of steps, starting at position `from` in the recording.
    pub(crate) fn steps(&self, from: u64) -> Result<Value, FlightError> {
        let mut recording = Recording::read(&self.file)?;
        let (first, zero) = beginning(&recording);
        let start = first.saturating_add(from);
        let wanted = start..start.saturating_add(STEPS_TOLD_MAX);
        recording
            .segments
            .retain(|it| it.first_step < wanted.end && it.first_step + it.steps > start);
        let mut steps = Vec::new();
        replay(&recording, |scene| {
            if let Scene::Step(step) = scene
                && wanted.contains(&step.number)
            {
                let text = narration::describe(scene, Telling::default(), zero);
                steps.push(row(step, &text, first, zero));
            }
        });
        Ok(steps.into())
    }
}

/// The number and the time of the recording's first step.
fn beginning(recording: &Recording<'_>) -> (u64, Mono) {
    recording.segments.first().map_or((0, Mono(0)), |segment| (segment.first_step, segment.begun))
}

fn seconds(now: Mono, zero: Mono) -> f64 {
    Duration::from_nanos(now.since(zero)).as_secs_f64()
}

fn row(step: &ReplayStep<'_>, text: &str, first: u64, zero: Mono) -> Value {
    let received = if let RecordedEvent::Message { from, message, .. } = step.event {
        Some(arrow(*from, message))
    } else {
        None
    };
    let sent: Value = step.effects.send.iter().map(|send| arrow(send.to, &send.message)).collect();
    json!({
        "at": step.number - first,
        "seconds": seconds(step.now, zero),
        "event": narration::event(step.event),
        "received": received,
        "sent": sent,
        "lines": text.lines().map(str::trim).collect::<Value>(),
        "state": narration::state(&Standing::of(step.core)),
    })
}

fn arrow<E>(peer: NodeId, message: &Message<E>) -> Value {
    json!({ "peer": hex(peer.0), "message": narration::message(message) })
}

#[cfg(test)]
mod tests {
    use quorate_flight::{RING_BYTES_MIN, Recorder};
    use quorate_raft::{
        Config, Core, Effects, EntryId, Event, GroupId, Membership, Recovered, SnapshotMeta,
    };

    use super::*;

    /// A recording whose ring has wrapped around.
    fn recording() -> Vec<u8> {
        let snapshot = SnapshotMeta {
            last: EntryId::default(),
            membership: Membership::of_voters([NodeId(1)]),
        };
        let config = Config { id: NodeId(1), ..Config::default() };
        let mut core =
            Core::recover(config, Recovered { snapshot, ..Recovered::default() }, Mono(0), 7)
                .unwrap();
        let mut recorder = Recorder::new(RING_BYTES_MIN);
        for now in (0..10_000).map(Mono) {
            let mut effects = Effects::default();
            recorder.before(now, &core, Event::Wake);
            let verdict = core.step(now, Event::Wake, &mut effects);
            recorder.after(&core, verdict, &effects).unwrap();
        }
        recorder.recording(GroupId(0))
    }

    #[test]
    fn a_recording_is_told_in_pieces_and_expires() {
        let taken = Taken::new(recording(), Duration::ZERO);
        let length = taken.summary().unwrap()["length"].as_u64().unwrap();
        assert!((1000..10_000).contains(&length), "{length}");
        for from in (0..length).step_by(97).chain([u64::MAX]) {
            let steps = taken.steps(from).unwrap();
            let places = steps.as_array().unwrap().iter().map(|step| step["at"].as_u64().unwrap());
            assert!(places.eq(from..length.min(from.saturating_add(STEPS_TOLD_MAX))));
        }
        assert!(!taken.has_expired(RECORDING_AGE_MAX) && taken.has_expired(RECORDING_AGE_MAX * 2));
    }
}
