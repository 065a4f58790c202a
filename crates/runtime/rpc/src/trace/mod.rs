//! Traces of single calls: which calls are sampled, their spans, and the queue in which spans wait
//! to be exported.
//!
//! A sampled call carries a [`SpanParent`]. Any other call allocates nothing here and reads no
//! clock. Spans hold no keys, values or names of users. Streams are not traced. This module does
//! not know how spans leave the process.
//!
//! Sources: W3C Trace Context, section 3.2; etcd `server/embed/config_tracing.go` for the rule of
//! sampling.

#[cfg(test)]
mod tests;
mod traceparent;

use std::{
    collections::VecDeque,
    ops::Range,
    sync::Arc,
    time::{Instant, SystemTime},
};

use http::HeaderMap;
use parking_lot::Mutex;
use tonic::{Code, Status};

use self::traceparent::TraceParent;
use crate::metrics::Counter;

/// The sampling rate at which every call is traced.
pub const SAMPLING_RATE_MAX: u32 = 1_000_000;

/// The most spans that wait to be exported; further ones are dropped and counted.
const SPANS_WAITING_MAX: usize = 16_384;

/// A span that has ended.
#[derive(Clone, Debug)]
pub struct EndedSpan {
    /// Its trace.
    pub trace_id: u128,
    /// Its own id.
    pub id: u64,
    /// `None` for the root of a trace.
    pub parent_id: Option<u64>,
    /// `service/method` of a call, or the name of a step.
    pub name: &'static str,
    /// Its start and end.
    pub time: Range<SystemTime>,
    /// Its kind and its result.
    pub outcome: SpanOutcome,
}

/// The outcome of a span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanOutcome {
    /// A whole call, with its status.
    Call(Code),
    /// A step of a call.
    Step,
    /// A step that was still under way when its call ended.
    Unfinished,
}

/// Samples calls, and keeps their spans until they are taken.
#[derive(Debug)]
pub struct Tracer {
    sampling_rate: u32,
    waiting: Mutex<VecDeque<EndedSpan>>,
    dropped: Arc<Counter>,
}

impl Tracer {
    /// `sampling_rate` is out of [`SAMPLING_RATE_MAX`]. `dropped` counts spans that find the queue
    /// full.
    pub fn new(sampling_rate: u32, dropped: Arc<Counter>) -> Self {
        Self { sampling_rate, waiting: Mutex::default(), dropped }
    }

    /// Takes the oldest spans, `count_max` at most.
    pub fn take(&self, count_max: usize) -> Vec<EndedSpan> {
        let mut waiting = self.waiting.lock();
        let count = waiting.len().min(count_max);
        waiting.drain(..count).collect()
    }

    /// The span of a call and the parent of its steps, if the call is sampled.
    pub(crate) fn begin_call(
        self: &Arc<Self>,
        path: &'static str,
        metadata: &HeaderMap,
    ) -> Option<(Box<OpenSpan>, Arc<SpanParent>)> {
        let parent = self.sample(metadata)?;
        let span = parent.open(path.trim_start_matches('/'), SpanOutcome::Call(Code::Cancelled));
        let steps = Arc::new(parent.under(span.id));
        Some((Box::new(span), steps))
    }

    /// A caller's sampling decision is followed, either way; without one the rate decides.
    fn sample(self: &Arc<Self>, metadata: &HeaderMap) -> Option<SpanParent> {
        let (trace_id, id) = match TraceParent::of(metadata) {
            Some(told) if told.is_sampled => (told.trace_id, Some(told.span_id)),
            None if fastrand::u32(..SAMPLING_RATE_MAX) < self.sampling_rate => {
                (fastrand::u128(1..), None)
            }
            _ => return None,
        };
        let zero = (Instant::now(), SystemTime::now());
        Some(SpanParent { tracer: Arc::clone(self), trace_id, id, zero })
    }

    /// Queues a span, or counts it as dropped if too many wait.
    pub fn keep(&self, span: EndedSpan) {
        let mut waiting = self.waiting.lock();
        if waiting.len() < SPANS_WAITING_MAX {
            waiting.push_back(span);
        } else {
            self.dropped.increment();
        }
    }
}

/// A position in a trace under which spans are recorded.
#[derive(Clone, Debug)]
pub struct SpanParent {
    tracer: Arc<Tracer>,
    trace_id: u128,
    id: Option<u64>,
    /// The start of the call on both clocks. The wall clock is read only there, so setting it
    /// distorts no span.
    zero: (Instant, SystemTime),
}

impl SpanParent {
    /// Records a step that began at `begun`, and returns it as a parent. A step without an end is
    /// unfinished, and ends now.
    #[expect(clippy::return_self_not_must_use, reason = "most steps have none under them")]
    pub fn step(&self, name: &'static str, begun: Instant, ended: Option<Instant>) -> Self {
        let outcome = ended.map_or(SpanOutcome::Unfinished, |_| SpanOutcome::Step);
        let id = fastrand::u64(1..);
        self.record(id, name, begun..ended.unwrap_or_else(Instant::now), outcome);
        self.under(id)
    }

    /// Begins a step that ends when the result is dropped.
    pub fn begin_step(&self, name: &'static str) -> Box<OpenSpan> {
        Box::new(self.open(name, SpanOutcome::Step))
    }

    fn under(&self, id: u64) -> Self {
        Self { id: Some(id), ..self.clone() }
    }

    fn open(&self, name: &'static str, outcome: SpanOutcome) -> OpenSpan {
        let id = fastrand::u64(1..);
        let begun = Instant::now();
        OpenSpan { parent: self.clone(), id, name, begun, outcome }
    }

    fn record(&self, id: u64, name: &'static str, time: Range<Instant>, outcome: SpanOutcome) {
        let wall = |at: Instant| self.zero.1 + at.saturating_duration_since(self.zero.0);
        let trace_id = self.trace_id;
        let time = wall(time.start)..wall(time.end);
        self.tracer.keep(EndedSpan { trace_id, id, parent_id: self.id, name, time, outcome });
    }
}

/// A span that ends when it is dropped. It is held in a box, to keep the futures of unsampled calls
/// small.
#[derive(Debug)]
pub struct OpenSpan {
    parent: SpanParent,
    id: u64,
    name: &'static str,
    begun: Instant,
    outcome: SpanOutcome,
}

impl OpenSpan {
    /// Ends the span of a call. One that is dropped instead was canceled by its client.
    pub(crate) fn end_call(mut self, failure: Option<&Status>) {
        self.outcome = SpanOutcome::Call(failure.map_or(Code::Ok, Status::code));
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        self.parent.record(self.id, self.name, self.begun..Instant::now(), self.outcome);
    }
}
