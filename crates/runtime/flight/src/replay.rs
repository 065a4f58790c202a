//! Replays a recording on the real core.
//!
//! Each segment's image becomes a core, which takes the recorded steps. After each one
//! - the recorded bits of the digest are compared with those of the core's output;
//! - the core's invariants are checked, both those of one state and those between steps;
//! - the core's contract with its driver is checked: tokens rise, commits come once and in order,
//!   and no message has a later term than its sender.
//!
//! Where the next segment follows without a gap, its image and the replayed core must be the same,
//! word for word.
//!
//! After a step diverges from the live run, the following steps are still shown and their
//! invariants checked, but their output is not compared until the next image.

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_raft::{
    Broken, Core, Effects, EntryId, EntryRange, Index, IoToken, Message, Mono, NodeId, Past,
    RecordError, RecordedEvent, Role, Term, Verdict,
};

use crate::words::{Digest, Words, Writer, unfold};
use crate::{FlightError, Recording, SegmentView};

/// The maximum number of violations that are kept; more are only counted.
pub const VIOLATIONS_MAX: usize = 1_000;

/// A problem found in a replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Problem {
    /// An invariant does not hold.
    #[error(transparent)]
    Broken(#[from] Broken),
    /// The core does not keep its contract with its driver.
    #[error("broken contract: {0}")]
    Contract(&'static str),
    /// The core panics.
    #[error("the core panics")]
    Panicked,
    /// The live run had a different output in this step.
    #[error("the live run had a different output in this step")]
    Diverged,
    /// The replayed core differs from the next image.
    #[error("the replayed state differs from the live run's")]
    ImageDiffers,
    /// The recording is invalid from here on.
    #[error(transparent)]
    Senseless(#[from] FlightError),
}

/// A problem, and where it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplayViolation {
    /// The step's number. For an image, the number of the step that follows it.
    pub step: u64,
    /// The recorded member's clock at that step.
    pub now: Mono,
    /// The problem.
    pub problem: Problem,
}

/// A member's state at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The candidate that it voted for in `term`.
    pub vote: Option<NodeId>,
    /// The leader of `term`, if known.
    pub leader: Option<NodeId>,
    /// Its commit index.
    pub commit: Index,
    /// The last committed index emitted to the driver.
    pub emitted: Index,
    /// The last entry that was dropped from the head of its log.
    pub compacted: EntryId,
    /// The last entry of its log, durable or not.
    pub last: EntryId,
    /// The index up to which its log is durable.
    pub durable: Index,
}

impl Standing {
    /// The member's current state.
    pub fn of(core: &Core) -> Self {
        let view = core.view();
        Self {
            role: view.role,
            term: view.term,
            vote: view.vote,
            leader: view.leader,
            commit: view.commit,
            emitted: view.emitted,
            compacted: view.compacted,
            last: view.last,
            durable: view.durable,
        }
    }
}

/// One replayed step.
#[derive(Debug)]
pub struct ReplayStep<'a> {
    /// Its number, which is the count of earlier steps.
    pub number: u64,
    /// The recorded member's clock at that step.
    pub now: Mono,
    /// The event.
    pub event: &'a RecordedEvent,
    /// The member's state before the step.
    pub before: Standing,
    /// The core's verdict; `None` if it panicked.
    pub verdict: Option<Verdict>,
    /// The effects of this step alone.
    pub effects: &'a Effects,
    /// The core after the step.
    pub core: &'a Core,
    /// The output differed from the live run's, in this step or since the last image.
    pub diverged: bool,
}

/// One item of a replay, in order. A problem follows the image or step that it belongs to.
#[derive(Debug)]
pub enum Scene<'a> {
    /// The core is restored from an image.
    Image {
        /// The number of steps that it had taken.
        step: u64,
        /// The recorded member's clock at that moment.
        now: Mono,
        /// The member between two steps.
        core: &'a Core,
        /// The number of steps missing before the image.
        gap: u64,
    },
    /// The core takes a step.
    Step(ReplayStep<'a>),
    /// An invariant does not hold, or the replay did not do what was recorded.
    Violation(ReplayViolation),
}

/// The result of a replay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplayReport {
    /// The number of steps replayed.
    pub steps: u64,
    /// The number of images loaded.
    pub images: u64,
    /// The number of violations.
    pub violation_count: u64,
    /// The first [`VIOLATIONS_MAX`] of them.
    pub violations: Vec<ReplayViolation>,
}

/// Replays the intact part of a recording, and passes each scene to `show`. Corruption of the file
/// is not a violation; it is reported in [`Recording::damage`].
pub fn replay(recording: &Recording<'_>, show: impl FnMut(&Scene<'_>)) -> ReplayReport {
    let outcome = ReplayReport::default();
    let mut player = Player { show, outcome, effects: Effects::default(), end: None };
    for segment in &recording.segments {
        player.play(segment);
    }
    player.outcome
}

struct Player<F> {
    show: F,
    outcome: ReplayReport,
    effects: Effects,
    /// The step count at the end of the last segment, and the core there unless it diverged.
    end: Option<(u64, Option<Core>)>,
}

/// A segment being replayed.
struct Take<'a> {
    core: Core,
    words: Words<'a>,
    offset: usize,
    number: u64,
    now: Mono,
    digest: Digest,
    diverged: bool,
    issued: Option<IoToken>,
}

impl Take<'_> {
    fn senseless(&self, source: RecordError) -> Problem {
        Problem::Senseless(FlightError::Senseless { offset: self.offset + self.words.at(), source })
    }
}

impl<F: FnMut(&Scene<'_>)> Player<F> {
    fn play(&mut self, segment: &SegmentView<'_>) {
        let before = self.end.take();
        let Some(mut take) = self.put_up(segment) else { return };
        self.compare_image(segment, before, &take);
        for _ in 0..segment.steps {
            if !self.step(&mut take, true) {
                return;
            }
        }
        if segment.unfinished {
            self.step(&mut take, false);
        } else if !take.words.is_empty() {
            let what = "a segment has bytes after its last step";
            let offset = take.offset + take.words.at();
            self.blame(&take, Problem::Senseless(FlightError::Damaged { offset, what }));
        }
        let core = (!take.diverged).then_some(take.core);
        self.end = Some((take.number, core));
    }

    fn put_up<'a>(&mut self, segment: &SegmentView<'a>) -> Option<Take<'a>> {
        let mut words = Words::new(segment.body);
        match Core::from_image(&mut words) {
            Ok(core) => Some(Take {
                core,
                words,
                offset: segment.offset,
                number: segment.first_step,
                now: segment.begun,
                digest: Digest::default(),
                diverged: false,
                issued: None,
            }),
            Err(source) => {
                let offset = segment.offset + words.at();
                let problem = if let RecordError::Broken(broken) = source {
                    Problem::Broken(broken)
                } else {
                    Problem::Senseless(FlightError::Senseless { offset, source })
                };
                let step = segment.first_step;
                let now = segment.begun;
                self.convict(ReplayViolation { step, now, problem });
                None
            }
        }
    }

    /// Compares the replayed state with the live run's next image.
    fn compare_image(
        &mut self,
        segment: &SegmentView<'_>,
        before: Option<(u64, Option<Core>)>,
        take: &Take<'_>,
    ) {
        let (end, core) = before.unwrap_or((segment.first_step, None));
        self.outcome.images += 1;
        (self.show)(&Scene::Image {
            step: segment.first_step,
            now: segment.begun,
            core: &take.core,
            gap: segment.first_step.saturating_sub(end),
        });
        let Some(core) = core.filter(|_| end == segment.first_step) else { return };
        let mut image = Vec::new();
        core.image(&mut Writer(&mut image));
        if segment.body.get(..take.words.at()) != Some(image.as_slice()) {
            self.blame(take, Problem::ImageDiffers);
        }
    }

    /// Replays the next step. Returns whether the replay can continue.
    fn step(&mut self, take: &mut Take<'_>, is_whole: bool) -> bool {
        let Some(difference) = take.words.next() else {
            self.blame(take, take.senseless(RecordError::Ended));
            return false;
        };
        take.now = Mono(take.now.0.wrapping_add(unfold(difference)));
        let event = match RecordedEvent::read(&mut take.words) {
            Ok(event) => event,
            Err(error) => {
                self.blame(take, take.senseless(error));
                return false;
            }
        };
        let recorded = if is_whole { take.words.pair() } else { None };
        if is_whole && recorded.is_none() {
            self.blame(take, take.senseless(RecordError::Ended));
            return false;
        }
        self.give(take, &event, recorded)
    }

    fn give(&mut self, take: &mut Take<'_>, event: &RecordedEvent, recorded: Option<u16>) -> bool {
        let before = Standing::of(&take.core);
        let past = Past::of(&take.core);
        let mut effects = std::mem::take(&mut self.effects);
        effects.clear();
        let verdict = catch_unwind(AssertUnwindSafe(|| {
            event.with(|event| take.core.step(take.now, event, &mut effects))
        }));
        let verdict = verdict.ok();
        let mut problems = Vec::new();
        match verdict {
            None => problems.push(Problem::Panicked),
            Some(verdict) => {
                take.core.digest(verdict, &effects, &mut take.digest);
                let differs = recorded.is_some_and(|recorded| recorded != take.digest.low());
                if differs && !take.diverged {
                    take.diverged = true;
                    problems.push(Problem::Diverged);
                }
                judge(take, &before, &past, &effects, &mut problems);
            }
        }
        let number = take.number;
        let now = take.now;
        let core = &take.core;
        let diverged = take.diverged;
        let step =
            ReplayStep { number, now, event, before, verdict, effects: &effects, core, diverged };
        (self.show)(&Scene::Step(step));
        for problem in problems {
            self.blame(take, problem);
        }
        self.effects = effects;
        self.outcome.steps += 1;
        take.number += 1;
        verdict.is_some()
    }

    fn blame(&mut self, take: &Take<'_>, problem: Problem) {
        self.convict(ReplayViolation { step: take.number, now: take.now, problem });
    }

    fn convict(&mut self, violation: ReplayViolation) {
        (self.show)(&Scene::Violation(violation));
        self.outcome.violation_count += 1;
        if self.outcome.violations.len() < VIOLATIONS_MAX {
            self.outcome.violations.push(violation);
        }
    }
}

/// Checks everything that must hold after a step.
fn judge(
    take: &mut Take<'_>,
    before: &Standing,
    past: &Past,
    effects: &Effects,
    problems: &mut Vec<Problem>,
) {
    let core = &take.core;
    let broken = [core.check(), past.check(core)].into_iter().filter_map(Result::err);
    problems.extend(broken.map(Problem::Broken));
    let now = Standing::of(core);
    for io in &effects.io {
        if take.issued.is_some_and(|issued| io.token() <= issued) {
            problems.push(Problem::Contract("tokens rise"));
        }
        take.issued = Some(io.token());
    }
    if let Some(EntryRange { first, last }) = effects.commit {
        if first != before.emitted.next() || last != now.emitted {
            problems.push(Problem::Contract("commits are emitted once and in order"));
        }
        if last > now.commit || last > now.durable {
            problems.push(Problem::Contract("emitted entries are committed and durable"));
        }
    }
    let speaks_ahead = |send: &quorate_raft::Send| {
        let is_pre_vote = matches!(
            send.message,
            Message::RequestVote { pre_vote: true, .. }
                | Message::RequestVoteReply { pre_vote: true, .. }
        );
        !is_pre_vote && send.message.term() > now.term
    };
    if effects.send.iter().any(speaks_ahead) {
        problems.push(Problem::Contract("no message has a later term than its sender"));
    }
}
