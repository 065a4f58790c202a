//! One budget for a process's memory.
//!
//! At the start, the caches, queues and threads each [claim](Claim) their part of the limit, and
//! their bounds are lowered to what they get. The rest is the *pool*, from which connections and
//! requests take their memory while the process runs. A flag that sets a size claims just that.

mod ledger;
#[cfg(test)]
mod tests;

use quorate_duties::Feature;
use quorate_etcd_api::{CONNECTION_BYTES, Limits};
use quorate_etcd_kv::{Budget, auth::AUTH_BYTES_MAX, watch::WatchLimits};

use self::ledger::{Claim, divide, total};
use super::{CacheBudget, ServerConfig};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// The code in use, the threads that every process has, and the buffers of its files.
const BASE_BYTES: usize = 20 * MIB;
/// The claims of the default settings fit this limit in every mode.
const LIMIT_BYTES_MIN: usize = 64 * MIB;
/// This fraction of the memory above that limit is left to the allocator and the kernel.
const SLACK_PART: usize = 8;
/// A serving thread's heap, its spare buffers and its idle helpers.
const SERVING_THREAD_BYTES: usize = 2 * MIB;
/// A reader's heap and stack.
const READER_BYTES: usize = 256 * KIB;
/// A full memtable may double while the one before it is written.
const MEMTABLES_PER_ENGINE: usize = 3;
/// A leader's entries pass this many queues of one size: proposed, forwarded, uncommitted and
/// unapplied. A follower's pass fewer.
const QUEUES: usize = 4;
/// Where the queues of a store get less, the pool bounds the writes to both engines together.
const QUEUE_BYTES_MIN: usize = 2 * MIB;
/// Large responses from memory and those from the disk each have their bound, and half as much for
/// long reads whose responses are not large yet.
const ANSWER_BOUNDS: usize = 3;
/// What such a read holds at most.
const LONG_READ_BYTES: usize = 256 * KIB;
/// A deletion holds one part of its writes, and as many bytes of keys.
const DELETION_PARTS: usize = 2;
/// The memory of an event that a deletion lists, and that of a lease.
const EVENT_BYTES: usize = 256;
const LEASE_BYTES: usize = 160;
/// A permission is held as its record, as readable keys, as writable keys, and in merged grants.
const AUTH_COPIES: usize = 4;
/// Under any limit there is room for this many of the largest requests to wait, and as many to
/// arrive.
const WAITING_REQUESTS_MIN: usize = 4;
/// The part of the connections' memory that partly received requests and waiting writes leave to
/// other calls.
const OTHER_CALLS_BYTES: usize = 4 * MIB;

/// The claims of a process, or what they have got.
#[derive(Debug)]
struct Parts<T> {
    threads: T,
    readers: T,
    block_caches: T,
    memtables: T,
    key_cache: T,
    counts: T,
    watches: T,
    raft_log: T,
    flight_recorder: T,
    deletion: T,
    feed: T,
    leases: T,
    users: T,
    queues: T,
    answers: T,
    pool: T,
}

/// Lets [`divide`] see the parts as an array.
macro_rules! as_array {
    ($($part:ident),*) => {
        impl<T> Parts<T> {
            fn into_array(self) -> [T; 16] {
                [$(self.$part),*]
            }

            fn from_array([$($part),*]: [T; 16]) -> Self {
                Self { $($part),* }
            }
        }
    };
}

as_array! {
    threads, readers, block_caches, memtables, key_cache, counts, watches, raft_log,
    flight_recorder, deletion, feed, leases, users, queues, answers, pool
}

fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Lowers a bound to `share`, unless a flag has changed it from its `usual` value.
fn lower<T: Ord + Copy>(bound: &mut T, usual: T, share: T) {
    if *bound == usual {
        *bound = share.min(usual);
    }
}

impl ServerConfig {
    /// These settings, for a process that may use `limit_bytes` of memory and sees `cores`.
    #[must_use]
    pub fn within_memory(mut self, limit_bytes: usize, cores: usize) -> Self {
        // Flags that exceed the limit by themselves do not starve the other parts as well.
        let claims = self.claims(cores, self.least_memory_bytes(cores) <= limit_bytes);
        let slack_bytes = limit_bytes.saturating_sub(LIMIT_BYTES_MIN) / SLACK_PART;
        let bytes = limit_bytes.saturating_sub(BASE_BYTES + slack_bytes);
        let parts = Parts::from_array(divide(bytes, claims.into_array()));
        let usual = Self::default();
        self.fit_threads(&parts, cores, &usual.limits);
        self.fit_caches(&parts, &usual);
        self.fit_reads(parts.answers / ANSWER_BOUNDS, &usual.limits);
        self.fit_pool(parts.pool, &usual.limits);
        self
    }

    /// The smallest limit that these settings can keep.
    pub fn least_memory_bytes(&self, cores: usize) -> usize {
        total(self.claims(cores, true).into_array().map(|it| it.least)).saturating_add(BASE_BYTES)
    }

    fn engines(&self) -> usize {
        1 + usize::from(self.features().has(Feature::Regions))
    }

    fn claims(&self, cores: usize, counts_flags: bool) -> Parts<Claim> {
        let usual = Self::default();
        let limits = &self.limits;
        let store = &self.store_limits;
        let engines = self.engines();
        let claim = Claim::new;
        // The claim of `units` of a size that a flag may have changed.
        let unless_set = |set: usize, unset: usize, units: usize, claim: Claim| {
            if counts_flags && set != unset {
                Claim::fixed(set.saturating_mul(units))
            } else {
                claim
            }
        };
        let threads = claim(2 * SERVING_THREAD_BYTES, cores * SERVING_THREAD_BYTES, 12);
        let readers = size(limits.readers_max + limits.long_readers_max);
        let blocks = claim(MIB, engines * 384 * MIB, 24 * engines);
        let memtables = engines * MEMTABLES_PER_ENGINE;
        // A memtable grows with the data, up to eight times its setting.
        let grown = self.memtable_bytes.max(usual.memtable_bytes).saturating_mul(8 * memtables);
        let is_memtable_set = counts_flags && self.memtable_bytes != usual.memtable_bytes;
        let memtables_least =
            if is_memtable_set { self.memtable_bytes.saturating_mul(memtables) } else { 3 * MIB };
        let flight = self.flight_recorder_bytes;
        let flight_usual = usual.flight_recorder_bytes;
        let feed_weight = if self.features().has(Feature::Archive) { 20 } else { 6 };
        let feed = claim(2 * MIB, usual.feed_buffer_bytes, feed_weight);
        let answers = size(usual.limits.answer_bytes_max);
        let request_bytes = self.max_request_bytes as usize;
        let pool = claim(2 * WAITING_REQUESTS_MIN * request_bytes, usize::MAX, 90);
        let client_bytes = limits.client_bytes_max;
        let is_pool_set = counts_flags && client_bytes != usual.limits.client_bytes_max;
        Parts {
            threads: unless_set(self.client_threads, 0, SERVING_THREAD_BYTES, threads),
            readers: claim(6 * READER_BYTES, readers * READER_BYTES, 4),
            block_caches: unless_set(self.engine.cache_bytes.unwrap_or(0), 0, engines, blocks),
            memtables: claim(memtables_least, grown, 16),
            key_cache: claim(MIB, store.key_cache_bytes_max, 20),
            counts: claim(256 * KIB, store.count_bytes_max, 1),
            watches: claim(MIB, WatchLimits::default().cache_bytes(), 10),
            raft_log: claim(256 * KIB, 4 * MIB, 2),
            flight_recorder: unless_set(flight, flight_usual, 1, claim(256 * KIB, flight_usual, 2)),
            deletion: claim(MIB, DELETION_PARTS * store.deletion_part_bytes, 6),
            feed: unless_set(self.feed_buffer_bytes, usual.feed_buffer_bytes, 1, feed),
            leases: claim(MIB, limits.leases_max.saturating_mul(LEASE_BYTES), 10),
            users: claim(MIB, AUTH_COPIES * AUTH_BYTES_MAX, 8),
            // The least is a leader's window, and one message beyond it.
            queues: claim(QUEUES * QUEUE_BYTES_MIN, engines * QUEUES * 128 * MIB, 28 * engines),
            answers: unless_set(
                size(limits.answer_bytes_max),
                answers,
                ANSWER_BOUNDS,
                claim(ANSWER_BOUNDS * MIB, ANSWER_BOUNDS * answers, 16),
            ),
            pool: if is_pool_set { Claim { least: client_bytes, ..pool } } else { pool },
        }
    }

    fn fit_threads(&mut self, parts: &Parts<usize>, cores: usize, usual: &Limits) {
        let limits = &mut self.limits;
        let threads = parts.threads / SERVING_THREAD_BYTES;
        if self.client_threads == 0 && threads < cores {
            self.client_threads = threads;
            limits.slices_at_once = limits.slices_at_once.min((threads as u64 / 2).max(2));
        }
        let readers = (parts.readers / READER_BYTES) as u64;
        if readers < limits.readers_max + limits.long_readers_max {
            limits.long_readers_max = readers / 3;
            limits.readers_max = readers - limits.long_readers_max;
            lower(&mut limits.passwords_max, usual.passwords_max, readers / 3);
        }
    }

    fn fit_caches(&mut self, parts: &Parts<usize>, usual: &Self) {
        let engines = self.engines();
        let mut budget = CacheBudget {
            block_cache: parts.block_caches / engines,
            memtable: parts.memtables / engines / MEMTABLES_PER_ENGINE,
            key_cache: parts.key_cache,
            watches: parts.watches,
            raft_log: parts.raft_log,
            flight_recorder: parts.flight_recorder,
            queue: (parts.queues / engines / QUEUES).max(QUEUE_BYTES_MIN),
        };
        if self.memtable_bytes != usual.memtable_bytes {
            budget.memtable = budget.memtable.max(self.memtable_bytes);
        }
        if self.flight_recorder_bytes != usual.flight_recorder_bytes {
            budget.flight_recorder = self.flight_recorder_bytes;
        }
        self.cache_budget = budget;
        lower(&mut self.feed_buffer_bytes, usual.feed_buffer_bytes, parts.feed);
        lower(&mut self.limits.leases_max, usual.limits.leases_max, parts.leases / LEASE_BYTES);
        self.limits.auth_bytes_max = self.limits.auth_bytes_max.min(parts.users / AUTH_COPIES);
        self.limits.proposal_bytes_max = self.limits.proposal_bytes_max.min(budget.queue as u64);
        let store = &mut self.store_limits;
        // An apply batch goes into the memtable whole, however full that is.
        store.run_bytes_max = store.run_bytes_max.min(budget.memtable);
        store.count_bytes_max = parts.counts;
        store.deletion_part_bytes = parts.deletion / DELETION_PARTS;
        store.listed_deletions_max =
            store.listed_deletions_max.min(store.deletion_part_bytes / EVENT_BYTES);
    }

    /// Beyond each of these bounds a read waits or takes more slices, so nothing is refused.
    fn fit_reads(&mut self, answer_bytes: usize, usual: &Limits) {
        let limits = &mut self.limits;
        lower(&mut limits.answer_bytes_max, usual.answer_bytes_max, answer_bytes as u64);
        let long_reads = (answer_bytes / 2 / LONG_READ_BYTES).max(2);
        limits.long_reads_max = limits.long_reads_max.min(long_reads as u64);
        // Eight responses are built at once, each of a buffer and of the slice that fills it.
        let buffer_bytes = (answer_bytes / 16).max(LONG_READ_BYTES);
        lower(&mut limits.range_kept_bytes_max, usual.range_kept_bytes_max, buffer_bytes);
        limits.slice_steps = limits.slice_steps.min(Budget::steps_for_bytes(buffer_bytes));
    }

    /// Lowers the bounds at which requests are refused, so that no kind of them gets connections
    /// closed by itself.
    fn fit_pool(&mut self, pool_bytes: usize, usual: &Limits) {
        let limits = &mut self.limits;
        lower(&mut limits.client_bytes_max, usual.client_bytes_max, pool_bytes);
        let client_bytes = limits.client_bytes_max;
        let pool_bytes = pool_bytes.max(client_bytes);
        limits.pool_bytes = pool_bytes;
        let connections = pool_bytes / 2 / CONNECTION_BYTES;
        lower(&mut limits.connections_max, usual.connections_max, connections);
        limits.watcher_bytes_max = (client_bytes / 8 * 5).min(pool_bytes / 5 * 2) as u64;
        lower(&mut limits.read_bytes_max, usual.read_bytes_max, client_bytes / 2);
        let reply_bytes = (client_bytes / 2).min(pool_bytes / 4) as u64;
        limits.write_reads_bytes_max = limits.write_reads_bytes_max.min(reply_bytes);
        if client_bytes >= usual.client_bytes_max {
            return;
        }
        // Partly received requests may use their share twice over.
        let share =
            (client_bytes.saturating_sub(OTHER_CALLS_BYTES).max(client_bytes / 2) / 3) as u64;
        lower(&mut limits.partial_bytes_max, usual.partial_bytes_max, share);
        let waiting = share.max(WAITING_REQUESTS_MIN as u64 * u64::from(self.max_request_bytes));
        lower(&mut limits.proposal_bytes_waiting_max, usual.proposal_bytes_waiting_max, waiting);
    }
}
