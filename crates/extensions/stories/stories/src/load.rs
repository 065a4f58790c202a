//! Clients that write new keys, and the record of what was acknowledged.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_sorted::SharedSort;

use crate::client::Client;

/// The prefix of the load's keys.
pub(crate) const PREFIX: &str = "/sales/";
/// The time between a client's answer and its next write.
const PAUSE: Duration = Duration::from_millis(10);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Numbers the writers of all loads, so that no key is written twice.
static WRITERS: AtomicU64 = AtomicU64::new(0);

#[derive(Clone)]
struct Write {
    key: String,
    time: Range<Instant>,
}

/// The outcomes of a load's writes.
#[derive(Clone, Default)]
pub(crate) struct Writes {
    /// In the order of their answers.
    acknowledged: Vec<Write>,
    pub(crate) failed: usize,
}

impl Writes {
    pub(crate) fn count(&self) -> usize {
        self.acknowledged.len()
    }

    /// The sorted latencies of those that began and ended within `span`.
    pub(crate) fn latencies(&self, span: &Range<Instant>) -> Vec<Duration> {
        let times = self.acknowledged.iter().map(|it| &it.time);
        let within = times.filter(|it| span.contains(&it.start) && span.contains(&it.end));
        let mut latencies: Vec<Duration> = within.map(|it| it.end - it.start).collect();
        latencies.shared_sort();
        latencies
    }

    pub(crate) fn median(&self, span: &Range<Instant>) -> Result<Duration> {
        let latencies = self.latencies(span);
        latencies.get(latencies.len() / 2).copied().context("no write was acknowledged")
    }

    /// The longest part of `span` in which no client got an acknowledgement.
    pub(crate) fn longest_pause(&self, span: &Range<Instant>) -> Duration {
        let answers = self.acknowledged.iter().map(|it| it.time.end).filter(|it| span.contains(it));
        let mut last = span.start;
        let pauses = answers.chain([span.end]).map(|it| it - std::mem::replace(&mut last, it));
        pauses.max().unwrap_or_default()
    }

    /// How many acknowledged keys are not among the sorted `keys`.
    pub(crate) fn missing_from(&self, keys: &[Bytes]) -> usize {
        let has = |key: &str| keys.binary_search_by(|it| it.as_ref().cmp(key.as_bytes())).is_ok();
        self.acknowledged.iter().filter(|it| !has(&it.key)).count()
    }
}

/// Writes until it is finished or dropped.
#[derive(Default)]
pub(crate) struct Load {
    writes: Arc<Mutex<Writes>>,
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    pub(crate) fn start(clients: &[&Client]) -> Result<Self> {
        let mut load = Self::default();
        for client in clients {
            let number = WRITERS.fetch_add(1, Relaxed);
            let client = client.with_timeout(WRITE_TIMEOUT);
            let writes = Arc::clone(&load.writes);
            let is_over = Arc::clone(&load.is_over);
            let run = move || {
                for count in (0..u64::MAX).take_while(|_| !is_over.load(Relaxed)) {
                    write(&client, format!("{PREFIX}{number}/{count}"), &writes);
                    thread::sleep(PAUSE);
                }
            };
            load.threads.push(thread::Builder::new().name("story-load".to_owned()).spawn(run)?);
        }
        Ok(load)
    }

    pub(crate) fn so_far(&self) -> Writes {
        self.writes.lock().clone()
    }

    /// Waits for the open writes.
    pub(crate) fn finish(mut self) -> Result<Writes> {
        self.is_over.store(true, Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().ok().context("a client of the load has panicked")?;
        }
        Ok(self.so_far())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_over.store(true, Relaxed);
    }
}

fn write(client: &Client, key: String, writes: &Mutex<Writes>) {
    let began = Instant::now();
    let outcome = client.put(&key, "sold");
    let mut writes = writes.lock();
    match outcome {
        Ok(()) => writes.acknowledged.push(Write { key, time: began..Instant::now() }),
        Err(_) => writes.failed += 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_come_from_their_span_and_a_lost_key_is_counted() {
        let start = Instant::now();
        let ms = Duration::from_millis;
        let span = |from, to| start + ms(from)..start + ms(to);
        let times = [("a", 0, 12), ("b", 12, 13), ("c", 13, 43), ("d", 43, 45)];
        let write = |(key, from, to): (&str, _, _)| Write { key: key.into(), time: span(from, to) };
        let writes = Writes { acknowledged: times.map(write).into(), failed: 0 };
        assert_eq!(writes.latencies(&span(10, 44)), [ms(1), ms(30)]);
        assert_eq!(writes.median(&span(10, 50)).unwrap(), ms(2));
        assert!(writes.median(&span(50, 60)).is_err());
        assert_eq!(writes.longest_pause(&span(0, 50)), ms(30));
        assert_eq!(writes.longest_pause(&span(0, 100)), ms(55));
        assert_eq!(writes.missing_from(&["a", "c", "d", "e"].map(Bytes::from)), 1);
    }
}
