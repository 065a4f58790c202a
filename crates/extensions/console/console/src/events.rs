//! The events that one member has seen since its start: findings, changes of the membership, and
//! backups. Elections, starts and moves are recorded elsewhere; `timeline` adds them.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Instant,
};

use parking_lot::Mutex;
use quorate_duties::{FindingChange, Severity};
use quorate_etcd_api::{backend::Backend, metrics::Metrics};
use quorate_etcd_member::BackupMetrics;
use quorate_rpc::metrics::{Families, MetricsPage};
use serde::{Deserialize, Serialize};

use crate::continuity::archive_metrics;

/// The events of each kind that are kept, so that a flapping finding displaces no other kind.
pub(crate) const EVENTS_PER_KIND_MAX: usize = 64;
/// The most characters of an event's text.
const EVENT_CHARS_MAX: usize = 400;

/// The topic of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EventKind {
    Election,
    Member,
    Move,
    Finding,
    Backup,
}

/// An event as it travels between members, and to the browser.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(crate) struct Event {
    /// Seconds since it happened.
    pub(crate) age: f64,
    pub(crate) kind: EventKind,
    /// `None` for an ordinary event.
    pub(crate) severity: Option<Severity>,
    pub(crate) text: String,
    /// The names of the members that reported it.
    #[serde(default)]
    pub(crate) seen_by: Vec<String>,
}

impl Event {
    pub(crate) fn new(age: f64, kind: EventKind, text: &str) -> Self {
        // A cut between words leaves no part of a secret that a support bundle would not recognize.
        let text = match text.char_indices().nth(EVENT_CHARS_MAX) {
            Some((end, _)) => {
                format!("{} …", text.split_at(end).0.rsplit_once(' ').unwrap_or_default().0)
            }
            None => text.to_owned(),
        };
        Self { age, kind, severity: None, text, seen_by: Vec::new() }
    }
}

/// The recent events of one process, in memory.
#[derive(Debug, Default)]
pub struct EventLog(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    rings: BTreeMap<EventKind, VecDeque<(Instant, Event)>>,
    /// The membership at the last look.
    members: Option<Membership>,
    /// The scheduled backups, the failed ones, and the archive's full copies so far.
    backups: [u64; 3],
}

/// Each member's name, empty before its first start, and whether it is a learner.
type Membership = BTreeMap<u64, (String, bool)>;

/// The registry lets the process's threads share the log. It has no metrics.
impl Families for EventLog {
    fn write(&self, _: &mut MetricsPage) {}
}

impl EventLog {
    /// The log of the process that has these metrics.
    pub fn of(metrics: &Metrics) -> Arc<Self> {
        metrics.registry.group()
    }

    /// Records that a finding has appeared or cleared.
    pub fn note_finding(&self, change: &FindingChange) {
        let (text, severity) = match change {
            FindingChange::Appeared(it) => {
                (format!("`{}`: {}", it.code, it.what), Some(it.severity))
            }
            FindingChange::Cleared(code) => (format!("`{code}` has cleared."), None),
        };
        self.0.lock().push(EventKind::Finding, severity, &text);
    }

    /// Records the backups that the metrics have counted since the last call.
    pub fn note_backups(&self, metrics: &Metrics) {
        let scheduled = metrics.registry.group::<BackupMetrics>();
        let bases = archive_metrics(metrics).map_or(0, |archive| archive.bases.get());
        let counts = [scheduled.backups.get(), scheduled.backup_failures.get(), bases];
        let events = [
            (None, "A scheduled backup was written and verified."),
            (Some(Severity::Warning), "A scheduled backup failed."),
            (None, "A full backup was written to the archive."),
        ];
        let mut seen = self.0.lock();
        let before = std::mem::replace(&mut seen.backups, counts);
        for ((severity, text), (before, now)) in events.into_iter().zip(before.iter().zip(&counts))
        {
            if now > before {
                seen.push(EventKind::Backup, severity, text);
            }
        }
    }

    /// Records changes of the membership. Those that a starting member replays are not news.
    pub(crate) fn note_members(&self, handle: &impl Backend) {
        if handle.catching_up().is_none() {
            let members = handle.members().into_iter().map(|it| (it.id, (it.name, it.is_learner)));
            self.0.lock().compare_members(&members.collect());
        }
    }

    /// The events, the oldest of each kind first.
    pub(crate) fn recent(&self) -> Vec<Event> {
        let aged = |(at, event): &(Instant, Event)| Event {
            age: at.elapsed().as_secs_f64(),
            ..event.clone()
        };
        self.0.lock().rings.values().flatten().map(aged).collect()
    }
}

impl Seen {
    fn push(&mut self, kind: EventKind, severity: Option<Severity>, text: &str) {
        let ring = self.rings.entry(kind).or_default();
        if ring.len() == EVENTS_PER_KIND_MAX {
            ring.pop_front();
        }
        ring.push_back((Instant::now(), Event { severity, ..Event::new(0.0, kind, text) }));
    }

    fn compare_members(&mut self, members: &Membership) {
        let Some(before) = self.members.replace(members.clone()) else { return };
        let named = |id: &u64, name: &str| {
            if name.is_empty() { format!("Member {id:x}") } else { name.to_owned() }
        };
        let removed = before.iter().filter(|(id, _)| !members.contains_key(id));
        let removed = removed.map(|(id, (name, _))| format!("{} was removed.", named(id, name)));
        let changed = members.iter().filter_map(|(id, (name, is_learner))| {
            let change = match (before.get(id), is_learner) {
                (None, true) => "was added as a learner",
                (None, false) => "was added as a voter",
                (Some((_, true)), false) => "was promoted to a voter",
                (Some(_), _) => return None,
            };
            Some(format!("{} {change}.", named(id, name)))
        });
        for text in removed.chain(changed) {
            self.push(EventKind::Member, None, &text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(log: &EventLog) -> Vec<String> {
        log.recent().into_iter().map(|event| event.text).collect()
    }

    #[test]
    fn changes_of_the_membership_become_events() {
        let log = EventLog::default();
        for other in [None, Some(("", true)), Some(("b", true)), Some(("b", false)), None] {
            let other = other.map(|(name, is_learner)| (0xb2, (name.to_owned(), is_learner)));
            let members = other.into_iter().chain([(1, ("a".to_owned(), false))]);
            log.0.lock().compare_members(&members.collect());
        }
        let expected =
            ["Member b2 was added as a learner.", "b was promoted to a voter.", "b was removed."];
        assert_eq!(texts(&log), expected);
    }

    #[test]
    fn flood_of_findings_is_bounded_and_displaces_no_backup() {
        let metrics = Metrics::default();
        let log = EventLog::of(&metrics);
        metrics.registry.group::<BackupMetrics>().backups.increment();
        for _ in 0..3 * EVENTS_PER_KIND_MAX {
            log.note_backups(&metrics);
            log.note_finding(&FindingChange::Cleared("é ".repeat(EVENT_CHARS_MAX)));
        }
        let texts = texts(&log);
        assert_eq!(texts.len(), EVENTS_PER_KIND_MAX + 1);
        assert!(texts.iter().all(|text| text.chars().count() <= EVENT_CHARS_MAX + 2));
        assert_eq!(texts.last().unwrap(), "A scheduled backup was written and verified.");
    }
}
