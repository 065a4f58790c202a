//! The progress of a long task, on standard error: a bar on a terminal, a line of JSON each second
//! elsewhere.
//!
//! The task only counts; a separate thread reports, so a hung task is visible. Nothing is printed
//! for a task that ends before its first report, or under the names of etcd's programs.
//! `docs/book/ctl.md` has the fields of the lines.

pub mod files;
mod report;
pub mod stages;

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{self, Receiver, RecvTimeoutError, Sender},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use crate::terminal::{self, Screen};
use report::{Report, State};

/// The time between two drawings of a bar.
const BAR_INTERVAL: Duration = Duration::from_millis(200);
/// The time between two lines of JSON.
const LINE_INTERVAL: Duration = Duration::from_secs(1);

/// The unit of progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressUnit {
    /// Bytes, shown as `25 kB`.
    Bytes,
    /// Items of this name, in the plural.
    Items(&'static str),
}

/// A running task. One that is dropped before [`finish`](Self::finish) has failed.
#[derive(Debug)]
pub struct ProgressReporter {
    counts: Arc<Counts>,
    end: Sender<State>,
    reporter: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Counts {
    done: AtomicU64,
    /// 0: not known.
    total: AtomicU64,
}

impl ProgressReporter {
    /// Begins the task named `work`, which ends at about `total`, if that is known.
    pub fn begin(work: &str, unit: ProgressUnit, total: Option<u64>) -> Self {
        let counts = Arc::new(Counts { done: 0.into(), total: total.unwrap_or(0).into() });
        let (end, ended) = mpsc::channel();
        let report = Report::new(work, unit);
        let counted = Arc::clone(&counts);
        let follow = move || follow(report, &counted, &ended);
        // If no thread can be started, the task runs without reports.
        let spawn = || thread::Builder::new().name("progress".into()).spawn(follow).ok();
        let reporter = if terminal::stands_in_for_etcd() { None } else { spawn() };
        Self { counts, end, reporter }
    }

    /// Whether progress is shown; if not, the caller need not poll for it.
    pub fn is_shown(&self) -> bool {
        self.reporter.is_some()
    }

    /// Adds to the amount done. Cheap, and callable from any thread.
    pub fn add(&self, amount: u64) {
        self.counts.done.fetch_add(amount, Relaxed);
    }

    /// Sets the amount done and the total.
    pub fn set(&self, done: u64, total: u64) {
        self.counts.total.store(total, Relaxed);
        self.counts.done.store(done, Relaxed);
    }

    /// Ends the task as a success. Its last report is written when this returns.
    pub fn finish(mut self) {
        self.stop(State::Done);
    }

    /// Ends the task with this `outcome`.
    pub fn end<T, E>(self, outcome: Result<T, E>) -> Result<T, E> {
        outcome.inspect(|_| self.finish())
    }

    fn stop(&mut self, state: State) {
        if let Some(reporter) = self.reporter.take() {
            // The reporter may have ended already.
            let _ = self.end.send(state);
            let _ = reporter.join();
        }
    }
}

impl Drop for ProgressReporter {
    fn drop(&mut self) {
        self.stop(State::Failed);
    }
}

fn follow(mut report: Report, counts: &Counts, ended: &Receiver<State>) {
    let interval = if Screen::of(&io::stderr()).is_some() { BAR_INTERVAL } else { LINE_INTERVAL };
    let began = Instant::now();
    let mut has_reported = false;
    while report.state == State::Running {
        report.state = match ended.recv_timeout(interval) {
            Err(RecvTimeoutError::Timeout) => State::Running,
            Ok(state) if has_reported => state,
            Ok(_) | Err(RecvTimeoutError::Disconnected) => return,
        };
        report.update(began.elapsed(), counts.done.load(Relaxed), counts.total.load(Relaxed));
        write(&report);
        has_reported = true;
    }
}

fn write(report: &Report) {
    // With the cursor at the bar's beginning, a log line overwrites the bar.
    let end = if report.state == State::Running { '\r' } else { '\n' };
    let text = match Screen::of(&io::stderr()) {
        Some(screen) => format!("\r{}{}{end}", report.bar(screen), termion::clear::UntilNewline),
        None => format!("{}\n", report.json()),
    };
    // A failure to write to standard error cannot be reported.
    let _ = io::stderr().lock().write_all(text.as_bytes());
}
