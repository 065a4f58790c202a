//! The input of a chart: events as plain text and numbers.

use super::EVENTS_MAX;

/// A member's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Its process does not run.
    Down,
    /// It is a follower, with or without a leader.
    Follower,
    /// It is in the pre-vote phase.
    PreCandidate,
    /// It requests votes.
    Candidate,
    /// It leads.
    Leader,
}

/// The outcome of sending a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It arrives.
    Delivered,
    /// A duplicate of the message arrives.
    Again,
    /// It does not arrive.
    Lost,
}

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The member takes this role, in this term.
    State(Role, u64),
    /// A message goes from the member to the peer; it leaves at `at` and arrives at `until`.
    Message(Fate),
    /// The member's commit index advances.
    Commit,
    /// A client or an operator sends the member a request.
    Call,
    /// The member's disk, its log or its state changes.
    Disk,
    /// A fault that lasts until `until`. Without a member it affects the network or the whole
    /// group.
    Fault,
    /// A property is violated, which ends the run.
    Broken,
}

/// One event of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The start, in the trace's unit.
    pub at: u64,
    /// The end: equal to `at` for an instant, `u64::MAX` for an event that never ends.
    pub until: u64,
    /// The kind of event.
    pub kind: Kind,
    /// The lane of the event's member; for a message, of the sender.
    pub member: Option<usize>,
    /// For a message, the lane of the receiver.
    pub peer: Option<usize>,
    /// A short label.
    pub text: String,
    /// Whether it is routine, such as a heartbeat, and may be hidden.
    pub minor: bool,
}

impl Event {
    /// An instantaneous event.
    pub fn at(at: u64, kind: Kind) -> Self {
        Self { at, until: at, kind, member: None, peer: None, text: String::new(), minor: false }
    }

    /// Sets the member.
    #[must_use]
    pub fn of(self, member: usize) -> Self {
        Self { member: Some(member), ..self }
    }

    /// Sets the peer.
    #[must_use]
    pub fn to(self, peer: usize) -> Self {
        Self { peer: Some(peer), ..self }
    }

    /// Sets the end, but not before the start.
    #[must_use]
    pub fn until(self, until: u64) -> Self {
        Self { until: until.max(self.at), ..self }
    }

    /// Sets the label.
    #[must_use]
    pub fn says(self, text: impl Into<String>) -> Self {
        Self { text: text.into(), ..self }
    }

    /// Sets whether the event is routine.
    #[must_use]
    pub fn minor(self, minor: bool) -> Self {
        Self { minor, ..self }
    }
}

/// The unit of a trace's times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unit {
    /// Nanoseconds from the start of the run.
    #[default]
    Nanoseconds,
    /// Steps of a script.
    Steps,
}

/// A run, or a part of one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    /// The chart's title.
    pub title: String,
    /// The members' names.
    pub lanes: Vec<String>,
    /// The unit of the events' times.
    pub unit: Unit,
    /// The events, in any order.
    pub events: Vec<Event>,
}

impl Trace {
    /// An empty trace with these lanes.
    pub fn new(
        title: impl Into<String>,
        lanes: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let lanes = lanes.into_iter().map(Into::into).collect();
        Self { title: title.into(), lanes, ..Self::default() }
    }

    /// Records an event.
    pub fn push(&mut self, event: Event) {
        self.events.push(event);
    }

    /// The start of the last event.
    pub fn end(&self) -> u64 {
        self.events.iter().map(|event| event.at).max().unwrap_or(0)
    }
}

/// A part of a trace's time, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// The start.
    pub from: u64,
    /// The end.
    pub to: u64,
}

impl Window {
    /// The part of a trace that fits into one chart: its end if it has a violation, or else its
    /// beginning.
    pub fn of(trace: &Trace) -> Self {
        let mut moments: Vec<u64> = trace.events.iter().map(|event| event.at).collect();
        moments.sort_unstable();
        let end = moments.last().copied().unwrap_or(0);
        if moments.len() <= EVENTS_MAX {
            return Self { from: 0, to: end };
        }
        if trace.events.iter().any(|event| event.kind == Kind::Broken) {
            let first = moments.get(moments.len() - EVENTS_MAX / 2).copied();
            return Self { from: first.unwrap_or(0), to: end };
        }
        Self { from: 0, to: moments.get(EVENTS_MAX / 2).copied().unwrap_or(end) }
    }

    /// Whether an event overlaps the window.
    pub(super) fn shows(self, event: &Event) -> bool {
        event.at <= self.to && event.until >= self.from
    }
}
