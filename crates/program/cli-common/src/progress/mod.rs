//! How far a long work has come, on standard error: a bar on a terminal, a line of JSON each second elsewhere.
//!
//! Whoever works only counts. A thread beside it reports, so a work that hangs is seen to hang. A work that is over before its first report
//! prints nothing, and neither does any under the names of etcd's programs. `docs/book/terminal.md` has the fields of the lines.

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

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressUnit {
    /// Bytes, shown as `25 kB`.
    Bytes,
    /// Things of this name, in the plural.
    Items(&'static str),
}

/// A work under way. One that is dropped before it is [finished](Self::finish) has failed.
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
    /// Begins the `work` of this name, which is over at about `total`, if that is known.
    pub fn begin(work: &str, unit: ProgressUnit, total: Option<u64>) -> Self {
        let counts = Arc::new(Counts { done: 0.into(), total: total.unwrap_or(0).into() });
        let (end, ended) = mpsc::channel();
        let (report, counted) = (Report::new(work, unit), Arc::clone(&counts));
        let follow = move || follow(report, &counted, &ended);
        // The work matters more than its bar: without a thread it goes on unseen.
        let spawn = || thread::Builder::new().name("progress".into()).spawn(follow).ok();
        let reporter = if terminal::stands_in_for_etcd() { None } else { spawn() };
        Self { counts, end, reporter }
    }

    /// Whether anybody gets to see it: else it is not worth asking how far it is.
    pub fn is_shown(&self) -> bool {
        self.reporter.is_some()
    }

    /// So much more is done. Cheap, and from any thread.
    pub fn add(&self, amount: u64) {
        self.counts.done.fetch_add(amount, Relaxed);
    }

    /// So much is done in all, of so much.
    pub fn set(&self, done: u64, total: u64) {
        self.counts.total.store(total, Relaxed);
        self.counts.done.store(done, Relaxed);
    }

    /// It has succeeded. Its last report is written when this returns.
    pub fn finish(mut self) {
        self.stop(State::Done);
    }

    /// It has succeeded if `outcome` says so.
    pub fn end<T, E>(self, outcome: Result<T, E>) -> Result<T, E> {
        outcome.inspect(|_| self.finish())
    }

    fn stop(&mut self, state: State) {
        if let Some(reporter) = self.reporter.take() {
            // A reporter that has ended needs no telling.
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
    let (began, mut has_reported) = (Instant::now(), false);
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
    // With the cursor at the bar's beginning, a line of the log takes its place.
    let end = if report.state == State::Running { '\r' } else { '\n' };
    let text = match Screen::of(&io::stderr()) {
        Some(screen) => format!("\r{}{}{end}", report.bar(screen), termion::clear::UntilNewline),
        None => format!("{}\n", report.json()),
    };
    // There is nowhere left to say that nobody listens.
    let _ = io::stderr().lock().write_all(text.as_bytes());
}
