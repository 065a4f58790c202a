//! Computes and formats the rate and the remaining time.

use std::{collections::VecDeque, time::Duration};

use serde::Serialize;
use serde_json::{Value, json};

use super::ProgressUnit;
use crate::{
    go,
    terminal::{BAD, GOOD, Screen, paint},
};

/// The window over which a running task's rate is measured.
const RATE_WINDOW: Duration = Duration::from_secs(5);
/// The width of a bar where there is room.
const BAR_COLUMNS: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Running,
    Done,
    Failed,
}

/// A task's progress at one moment.
#[derive(Debug)]
pub(super) struct Report {
    work: String,
    unit: ProgressUnit,
    pub(super) state: State,
    elapsed: Duration,
    done: u64,
    total: Option<u64>,
    /// Samples of time and amount done, within the window.
    past: VecDeque<(Duration, u64)>,
}

impl Report {
    pub(super) fn new(work: &str, unit: ProgressUnit) -> Self {
        let work = work.to_owned();
        let state = State::Running;
        let past = VecDeque::new();
        Self { work, unit, state, elapsed: Duration::ZERO, done: 0, total: None, past }
    }

    /// A `total` of 0 means unknown. A total is an estimate, and is raised to the amount done.
    pub(super) fn update(&mut self, elapsed: Duration, done: u64, total: u64) {
        self.past.retain(|(then, _)| *then + RATE_WINDOW >= elapsed);
        self.past.push_back((self.elapsed, self.done));
        (self.elapsed, self.done) = (elapsed, done);
        let total = if self.state == State::Done { done } else { total };
        self.total = (total > 0).then_some(total.max(done));
    }

    pub(super) fn json(&self) -> Value {
        let unit = match self.unit {
            ProgressUnit::Bytes => "bytes",
            ProgressUnit::Items(name) => name,
        };
        json!({
            "progress": self.work,
            "state": self.state,
            "unit": unit,
            "done": self.has_counts().then_some(self.done),
            "total": self.total,
            "per_second": self.has_counts().then(|| self.per_second()),
            "elapsed_ms": self.elapsed_ms(Duration::ZERO),
            "left_seconds": self.left_seconds(),
        })
    }

    /// One line that leaves the last column free, so that the terminal does not wrap it.
    pub(super) fn bar(&self, screen: Screen) -> String {
        let work = &self.work;
        let figures = self.figures();
        let plain = format!("{work}  {figures}");
        let columns = screen.columns.saturating_sub(1);
        let width = columns.saturating_sub(plain.chars().count()).min(BAR_COLUMNS);
        let Some(full) = self.share_of(width).filter(|_| width > 0) else {
            return plain.chars().take(columns).collect();
        };
        let style = if self.state == State::Failed { BAD } else { GOOD };
        let bar = paint(Some(screen), style, "█".repeat(full)) + &"░".repeat(width - full);
        format!("{work} {bar} {figures}")
    }

    /// The most important first: a narrow window cuts the end off.
    fn figures(&self) -> String {
        let time = |seconds| go::duration(Duration::from_secs(seconds));
        let elapsed = time(self.elapsed.as_secs().max(1));
        let when = match (self.state, self.left_seconds()) {
            (State::Running, Some(left)) => format!("{} left", time(left)),
            (State::Running, None) => format!("for {elapsed}"),
            (State::Done, _) => format!("done in {elapsed}"),
            (State::Failed, _) => format!("failed after {elapsed}"),
        };
        if !self.has_counts() {
            return when;
        }
        let percent = self.share_of(100).map_or_default(|it| format!("{it:>3}%  "));
        let of = self.total.map_or_default(|it| format!(" of {}", self.amount(it)));
        let name = if let ProgressUnit::Items(name) = self.unit {
            format!(" {name}")
        } else {
            String::new()
        };
        let rate = self.amount(self.per_second());
        let done = self.amount(self.done);
        format!("{percent}{when}  {rate}/s  {done}{of}{name}")
    }

    /// Whether any progress is known. If not, a rate of 0 would be a guess: a server may not report
    /// progress.
    fn has_counts(&self) -> bool {
        self.total.is_some() || self.done > 0
    }

    fn amount(&self, amount: u64) -> String {
        if self.unit == ProgressUnit::Bytes { go::size(amount) } else { amount.to_string() }
    }

    fn share_of(&self, whole: usize) -> Option<usize> {
        usize::try_from(self.done.saturating_mul(whole as u64) / self.total?).ok()
    }

    fn per_second(&self) -> u64 {
        let past = self.past.front().filter(|_| self.state == State::Running);
        let (then, before) = past.copied().unwrap_or_default();
        self.done.saturating_sub(before).saturating_mul(1000) / self.elapsed_ms(then).max(1)
    }

    fn left_seconds(&self) -> Option<u64> {
        let left = self.total? - self.done;
        let rate = self.per_second();
        // The first few bytes are no basis for an estimate.
        (rate > 0 && left > 0 && self.share_of(100)? > 0).then(|| left.div_ceil(rate))
    }

    fn elapsed_ms(&self, since: Duration) -> u64 {
        u64::try_from(self.elapsed.saturating_sub(since).as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The report of a task of 100 MB, given the amount done at the end of each second.
    fn after(megabytes: &[u64]) -> Report {
        let mut report = Report::new("load", ProgressUnit::Bytes);
        for (second, done) in (1..).zip(megabytes) {
            report.update(Duration::from_secs(second), done * 1_000_000, 100_000_000);
        }
        report
    }

    #[test]
    fn a_bar_has_rate_and_time_left_and_fits_every_width() {
        let bar = |columns| after(&[10, 50]).bar(Screen { columns, has_colour: false });
        assert_eq!(bar(54), "load ████░░░░  50%  2s left  25 MB/s  50 MB of 100 MB");
        assert!((1..100).all(|columns| bar(columns).chars().count() < columns));
    }

    #[test]
    fn a_work_that_hangs_has_no_rate_and_no_end() {
        let line = after(&[10; 7]).json();
        assert_eq!((&line["per_second"], &line["left_seconds"]), (&json!(0), &Value::Null));
    }

    #[test]
    fn a_work_of_which_nothing_is_known_tells_its_time_alone() {
        let mut report = Report::new("defragment", ProgressUnit::Bytes);
        report.update(Duration::from_secs(3), 0, 0);
        assert_eq!(report.bar(Screen { columns: 80, has_colour: false }), "defragment  for 3s");
        assert_eq!(report.json()["per_second"], Value::Null);
    }

    #[test]
    fn a_total_that_was_too_small_grows() {
        assert_eq!(after(&[120]).json()["total"], 120_000_000);
    }
}
