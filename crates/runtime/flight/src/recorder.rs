//! The ring.
//!
//! It has up to [`SEGMENTS_MAX`] segments. Each begins with an image of the core, followed by the
//! events since, each with its time and a few bits of a digest of its step's output. When the
//! newest segment is full, the next begins and the oldest is dropped. So memory is bounded, a
//! recording always begins with an image, and at least three quarters of the ring hold history.
//!
//! Recording an event allocates nothing: segments are written in place, and their buffers are
//! reused. Every [`CHECK_EVERY`] steps the core's invariants are checked, both those of one state
//! and those between states.
//!
//! An image larger than half a segment, or an event larger than a segment, leaves a gap. The ring
//! keeps its content and resumes later with a new image. The step numbers show the gap.

use std::collections::VecDeque;

use quorate_raft::{Broken, Core, Effects, Event, GroupId, Mono, Past, Sink, Verdict};

use crate::file;
use crate::words::{Digest, Writer, fold};

/// The default size of a ring, in bytes. It holds about 200,000 events: seconds under full load, or
/// hours of an idle group.
pub const RING_BYTES_DEFAULT: usize = 4 << 20;
/// The minimum size of a ring, in bytes.
pub const RING_BYTES_MIN: usize = 16 << 10;
/// The number of segments in a ring.
pub const SEGMENTS_MAX: usize = 4;

/// The number of steps between two checks of the invariants.
const CHECK_EVERY: u64 = 64;
/// The number of steps to wait before retrying an image that was too large.
const REST_STEPS: u64 = 4_096;

/// An image of the core, and the events after it.
#[derive(Debug)]
pub(crate) struct Segment {
    /// The number of steps that the core had taken before the image.
    pub(crate) first_step: u64,
    /// The number of steps after the image.
    pub(crate) steps: u64,
    /// The time of its first step.
    pub(crate) begun: Mono,
    /// It ends with an event whose step has not ended.
    pub(crate) unfinished: bool,
    pub(crate) body: Vec<u8>,
    latest: Mono,
    digest: Digest,
}

/// Records the events of one core over its lifetime. See the [crate].
#[derive(Debug)]
pub struct Recorder {
    segment_bytes_max: usize,
    segments: VecDeque<Segment>,
    /// Whether the newest segment accepts more events.
    open: bool,
    /// The buffer of the last dropped segment.
    spare: Vec<u8>,
    steps: u64,
    resting: u64,
    past: Option<Past>,
}

impl Recorder {
    /// A ring of at most this many bytes, but no less than [`RING_BYTES_MIN`].
    pub fn new(ring_bytes_max: usize) -> Self {
        Self {
            // The spare buffer counts as one more segment.
            segment_bytes_max: ring_bytes_max.max(RING_BYTES_MIN) / (SEGMENTS_MAX + 1),
            segments: VecDeque::with_capacity(SEGMENTS_MAX + 1),
            open: false,
            spare: Vec::new(),
            steps: 0,
            resting: 0,
            past: None,
        }
    }

    /// Records an event that the core is about to process.
    #[inline]
    pub fn before(&mut self, now: Mono, core: &Core, event: Event<'_>) {
        if self.open && self.note(now, event) {
            return;
        }
        self.open = self.begin(now, core) && self.note(now, event);
    }

    /// Records the result of that step. `effects` must hold only this step's effects.
    ///
    /// # Errors
    /// [`Broken`]: an invariant does not hold, now or a few steps ago. That is a bug in the core.
    /// Do not carry out any more of its effects; save the recording and stop.
    #[inline]
    pub fn after(
        &mut self,
        core: &Core,
        verdict: Verdict,
        effects: &Effects,
    ) -> Result<(), Broken> {
        if let Some(segment) = self.segments.back_mut().filter(|segment| segment.unfinished) {
            core.digest(verdict, effects, &mut segment.digest);
            segment.body.extend_from_slice(&segment.digest.low().to_le_bytes());
            segment.unfinished = false;
            segment.steps += 1;
        }
        self.steps += 1;
        if self.steps.is_multiple_of(CHECK_EVERY) { self.check(core) } else { Ok(()) }
    }

    /// Records that the core was changed by something other than an event, such as [`Core::tune`].
    /// The recording has a gap of one step there, and resumes with a new image.
    pub fn skip_step(&mut self) {
        self.steps += 1;
        self.open = false;
    }

    /// Checks the invariants of the current state, and those since the last check.
    ///
    /// # Errors
    /// The violated invariant.
    pub fn check(&mut self, core: &Core) -> Result<(), Broken> {
        core.check()?;
        if let Some(past) = &self.past {
            past.check(core)?;
        }
        self.past = Some(Past::of(core));
        Ok(())
    }

    /// The ring's content as a file. May be called at any time, even during a panic in the middle
    /// of a step.
    pub fn recording(&self, group: GroupId) -> Vec<u8> {
        file::write(group, self.segments.iter())
    }

    /// The number of steps that the core has taken.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// The ring's memory use, in bytes.
    pub fn bytes(&self) -> usize {
        let segments = self.segments.iter().map(|segment| segment.body.capacity());
        segments.sum::<usize>() + self.spare.capacity()
    }

    /// Appends the event. Returns `false`, with the segment unchanged, if it does not fit.
    fn note(&mut self, now: Mono, event: Event<'_>) -> bool {
        let Some(segment) = self.segments.back_mut() else { return false };
        let before = segment.body.len();
        let mut writer = Writer(&mut segment.body);
        writer.put(fold(now.0.wrapping_sub(segment.latest.0)));
        let is_whole = event.record(&mut writer);
        let fits = segment.body.len() + size_of::<u16>() <= self.segment_bytes_max;
        if !is_whole || !fits {
            segment.body.truncate(before);
            segment.body.shrink_to(self.segment_bytes_max);
            return false;
        }
        segment.latest = now;
        segment.unfinished = true;
        true
    }

    /// Begins the next segment. Returns `false` if the image is too large, or recently was.
    fn begin(&mut self, now: Mono, core: &Core) -> bool {
        if self.resting > 0 {
            self.resting -= 1;
            return false;
        }
        let mut body = std::mem::take(&mut self.spare);
        body.clear();
        body.reserve_exact(self.segment_bytes_max);
        if !core.image(&mut Writer(&mut body)) || body.len() > self.segment_bytes_max / 2 {
            self.resting = REST_STEPS;
            return false;
        }
        self.segments.push_back(Segment {
            first_step: self.steps,
            steps: 0,
            begun: now,
            unfinished: false,
            body,
            latest: now,
            digest: Digest::default(),
        });
        if self.segments.len() > SEGMENTS_MAX {
            self.spare = self.segments.pop_front().map_or_default(|oldest| oldest.body);
        }
        true
    }
}
