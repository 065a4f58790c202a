//! The task `memory`, by which a process's memory follows its data and its load, in every mode.
//!
//! Each cache has a bound that suits the highest load. This task drops what a lighter load does not
//! use, has the allocator return the free memory, and measures the rest for `/metrics`:
//!
//! - The caches of watches are *aged* in each round: they keep what came since the round before.
//! - The block cache and the cache of newest versions are *swept* every few rounds: they keep what
//!   was used since the sweep before, and their share of the data. That share is halved for each
//!   minute in which the member stays idle.
//!
//! The Raft loop ages its cached entries itself, and a checkpoint empties the memtable.

use std::{io, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_etcd_api::{
    backend::Backend,
    metrics::{Metrics, process_anonymous_bytes},
};
use quorate_etcd_member::ServerConfig;
use quorate_host::{Host, allocator};
use quorate_lsm::LsmMonitor;
use quorate_rpc::metrics::MetricsPage;
use quorate_tasks::{Runtime, Task};

const ROUND_INTERVAL: Duration = Duration::from_secs(5);
const ROUNDS_PER_SWEEP: u32 = 6;
const IDLE_ROUNDS_PER_HALVING: u32 = 12;
/// In an idle member, this many rounds empty the caches that are aged. Later ones free nothing.
const AGING_ROUNDS: u32 = 3;

/// The work of one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Round {
    /// `Some` for a sweep: how often the caches' share of the data is halved.
    sweep_halvings: Option<u32>,
    /// Whether to drop the watches' index of keys, which otherwise lasts until a compaction.
    drops_index: bool,
    /// Whether the threads return their free memory.
    trims: bool,
}

/// Counts the rounds, and decides their work.
#[derive(Debug, Default)]
struct Schedule {
    rounds_since_sweep: u32,
    /// The number of consecutive rounds that found the member idle.
    idle_rounds: u32,
}

impl Schedule {
    fn next(&mut self, is_idle: bool) -> Round {
        self.rounds_since_sweep = (self.rounds_since_sweep + 1) % ROUNDS_PER_SWEEP;
        self.idle_rounds = if is_idle { self.idle_rounds.saturating_add(1) } else { 0 };
        let sweeps = self.rounds_since_sweep == 0;
        let halvings = self.idle_rounds / IDLE_ROUNDS_PER_HALVING;
        Round {
            sweep_halvings: sweeps.then_some(halvings),
            drops_index: halvings > 0,
            trims: sweeps || self.idle_rounds <= AGING_ROUNDS,
        }
    }
}

/// The bytes of the large parts, as of the last round.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    block_cache: u64,
    memtables: u64,
    key_cache: u64,
    watches: u64,
    raft_log: u64,
}

impl Usage {
    fn write(self, page: &mut MetricsPage, anonymous_bytes: Option<u64>) {
        let name = "quorate_memory_bytes";
        page.family(name, "The memory of the caches, and the other anonymous memory.", "gauge");
        let parts = [
            ("block_cache", self.block_cache),
            ("memtables", self.memtables),
            ("key_cache", self.key_cache),
            ("watches", self.watches),
            ("raft_log", self.raft_log),
        ];
        let counted = parts.iter().map(|(_, bytes)| bytes).sum();
        let other = anonymous_bytes.map(|bytes| ("other", bytes.saturating_sub(counted)));
        for (part, bytes) in parts.into_iter().chain(other) {
            page.sample(name, &format!(r#"part="{part}""#), bytes);
        }
    }
}

/// Does a round's work on a member's caches, and notes their sizes.
type MemberRound = Box<dyn Fn(Round, &mut Usage) + Send>;

/// The task, which ends when this is dropped.
pub(crate) struct MemoryTask {
    _task: Task,
    member: Arc<Mutex<Option<MemberRound>>>,
}

impl MemoryTask {
    /// Starts with the caches of the engines, and registers the metric.
    pub(crate) fn start(
        runtime: &Runtime,
        config: &ServerConfig,
        metrics: &Metrics,
    ) -> io::Result<Self> {
        let engines = [config.engine.keys.monitor.clone(), config.engine.regions.monitor.clone()];
        let usage = Arc::new(Mutex::new(Usage::default()));
        let shown = Arc::clone(&usage);
        metrics.registry.add_collector(move |page| {
            let usage = *shown.lock();
            usage.write(page, process_anonymous_bytes());
        });
        let member = Arc::new(Mutex::new(None::<MemberRound>));
        let attached = Arc::clone(&member);
        let idleness = runtime.clone();
        let mut schedule = Schedule::default();
        let task = runtime.repeat("memory", ROUND_INTERVAL, move || {
            let round = schedule.next(idleness.is_idle());
            let mut measured = engines_round(&engines, round);
            if let Some(member) = &*attached.lock() {
                member(round, &mut measured);
            }
            *usage.lock() = measured;
            if round.trims {
                allocator::trim_all_threads();
            }
        })?;
        Ok(Self { _task: task, member })
    }

    /// Adds the caches of a member's key space, and its Raft log if it has one.
    pub(crate) fn attach(&self, backend: impl Backend, raft: Option<Arc<Host>>) {
        *self.member.lock() = Some(Box::new(move |round, usage| {
            let reader = backend.reader();
            if let Some(halvings) = round.sweep_halvings {
                let live_bytes = backend.status().db_size_bytes;
                reader.sweep_key_cache(live_bytes.checked_shr(halvings).unwrap_or(0));
            }
            let index_from = if round.drops_index { i64::MAX } else { reader.compact_revision() };
            usage.watches = backend.watches().age(index_from) as u64;
            usage.key_cache = reader.key_cache_bytes() as u64;
            usage.raft_log = raft.as_ref().map_or(0, |host| host.cached_entry_bytes());
        }));
    }
}

/// Lets go of the member at once, while the task's thread may take a moment to end.
impl Drop for MemoryTask {
    fn drop(&mut self) {
        self.member.lock().take();
    }
}

impl std::fmt::Debug for MemoryTask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemoryTask").finish_non_exhaustive()
    }
}

fn engines_round(engines: &[LsmMonitor], round: Round) -> Usage {
    let mut usage = Usage::default();
    for engine in engines {
        if let Some(halvings) = round.sweep_halvings {
            engine.sweep_cache(halvings);
        }
        usage.block_cache += engine.cached_bytes() as u64;
        usage.memtables += engine.memtable_bytes() as u64;
    }
    usage
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(schedule: &mut Schedule, count: usize, is_idle: bool) -> Vec<Round> {
        (0..count).map(|_| schedule.next(is_idle)).collect()
    }

    fn halvings(rounds: &[Round]) -> Vec<u32> {
        rounds.iter().filter_map(|round| round.sweep_halvings).collect()
    }

    #[test]
    fn memory_of_a_busy_member_keeps_its_share_of_the_data() {
        let busy = rounds(&mut Schedule::default(), 24, false);
        assert_eq!(halvings(&busy), [0; 4]);
        assert!(busy.iter().all(|round| round.trims && !round.drops_index));
    }

    #[test]
    fn memory_of_an_idle_member_is_halved_each_minute_until_there_is_work() {
        let mut schedule = Schedule::default();
        let idle = rounds(&mut schedule, 29, true);
        assert_eq!(halvings(&idle), [0, 1, 1, 2]);
        assert_eq!(idle.iter().position(|round| round.drops_index), Some(11));
        assert_eq!(idle.iter().filter(|round| round.trims).count(), 3 + 4);
        assert_eq!(halvings(&rounds(&mut schedule, 1, false)), [0]);
    }

    #[test]
    fn memory_metric_adds_up_to_the_anonymous_memory() {
        let mut page = MetricsPage::default();
        Usage { watches: 30, raft_log: 5, ..Usage::default() }.write(&mut page, Some(100));
        let text = page.into_text();
        assert!(text.contains("quorate_memory_bytes{part=\"watches\"} 30\n"), "{text}");
        assert!(text.contains("quorate_memory_bytes{part=\"other\"} 65\n"), "{text}");
    }
}
