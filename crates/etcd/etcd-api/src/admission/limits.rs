//! The named limits on a member's resources that clients may use. Each is listed in
//! `docs/limits.md`.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use quorate_etcd_kv::{check::TXN_DEPTH_MAX, watch::WatchLimits};
use quorate_rpc::{
    ClientTransport, TransportLimits,
    admission::{Division, FairSemaphore, Load},
};

use super::{long_work::LARGE_BYTES, pool_waits::PoolWaits, readers::Readers, scans::ScanPace};

/// The limits of everything that clients make a member hold or do. Tests lower them to reach them.
///
/// [`FairSemaphore`] describes how principals share each of them.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The work of one slice of a long read, in steps of [`Budget`](quorate_etcd_kv::Budget): 2,000
    /// take less than a millisecond.
    pub slice_steps: usize,
    /// The number of slices that run before the serving threads poll their sockets again.
    pub slices_at_once: u64,
    /// Short reads that wait for the disk at once, each on a thread of its own; more are queued.
    pub readers_max: u64,
    /// The same for slices of long reads.
    pub long_readers_max: u64,
    /// Linearizable reads at their barrier in a divided cluster; more are queued. The queue to the
    /// Raft loop refuses reads beyond this number, whoever has sent them. The requests that wait
    /// for the member to catch up take the same places.
    pub barriers_max: u64,
    /// The same for batches of lease renewals and time-to-live queries, which the leader queues.
    pub leader_calls_max: u64,
    /// Concurrent long reads (ranges, counts, transactions) from memory, and as many that need the
    /// disk; more are queued. Each pins one state.
    pub long_reads_max: u64,
    /// Queued long reads; one connection may have half of them.
    pub long_reads_waiting_max: u64,
    /// Concurrent state hashes; more are queued.
    pub hashes_max: u64,
    /// Queued hashes; one connection may have half of them.
    pub hashes_waiting_max: u64,
    /// Passwords that are hashed at once, each on a thread of its own.
    pub passwords_max: u64,
    /// Passwords that are queued for hashing.
    pub passwords_waiting_max: u64,
    /// Failed logins per IP address and user: the burst, and the rate per minute after it. 0:
    /// unlimited, as in etcd.
    pub failed_logins_max: u32,
    /// Concurrent snapshots sent to clients; more are queued. Each pins one state.
    pub snapshots_max: u64,
    /// Queued snapshots; one connection may have half of them.
    pub snapshots_waiting_max: u64,
    /// Concurrent streamed ranges; more are queued. Each pins one state.
    pub range_streams_max: u64,
    /// Queued streamed ranges; one connection may have half of them.
    pub range_streams_waiting_max: u64,
    /// Bytes of large responses (over 256 KiB) from memory that are being built or not yet read by
    /// their clients, and as many of those that need the disk; more are queued. One response of
    /// each kind may exceed it, and what one slow client holds does not keep the others waiting.
    pub answer_bytes_max: u64,
    /// Bytes of partly received requests; one connection may have half of them.
    pub partial_bytes_max: u64,
    /// Watchers of all clients.
    pub watchers_max: usize,
    /// Watchers of one stream.
    pub stream_watchers_max: usize,
    /// The memory budget of all connections together, in bytes. Beyond it the largest connections
    /// are closed: in a divided cluster, those of the largest principal.
    pub client_bytes_max: usize,
    /// See [`TransportLimits::pool_bytes`].
    pub pool_bytes: usize,
    /// Bytes of all watchers and their streams. Beyond them a watcher is refused, unless it is
    /// the first of its connection, or in a divided cluster of its principal.
    pub watcher_bytes_max: u64,
    /// Bytes of the users and roles; this member proposes no more.
    pub auth_bytes_max: usize,
    /// Leases of the cluster; this member proposes no more.
    pub leases_max: usize,
    /// Live leases that were granted over one connection.
    pub leases_of_client_max: usize,
    /// The nesting depth of transactions, counting the outermost; never more than
    /// [`TXN_DEPTH_MAX`].
    pub txn_depth_max: usize,
    /// Entries that are committed and not applied; beyond them writes are refused.
    pub apply_lag_max: u64,
    /// See [`TransportLimits::connections_max`].
    pub connections_max: usize,
    /// Calls that a connection may cancel in one turn; the rest of its input is read after other
    /// connections have had their turn.
    pub pending_resets_max: usize,
    /// Calls that the server may reset because of client errors, over a connection's lifetime.
    /// Writing to calls that have ended is common and not an attack: its cost is bounded by what
    /// the client sends.
    pub resets_max: usize,
    /// The timeout of a TLS handshake.
    pub handshake_wait: Duration,
    /// The timeout for a client to reveal its protocol, and to finish a request head that it has
    /// begun.
    pub header_wait: Duration,
    /// The timeout of an HTTP/1.1 connection from a response to the end of the next request's head.
    /// Clients of the gateway keep connections in pools, and lose a request that they send while
    /// one is being closed.
    pub idle_wait: Duration,
    /// See [`TransportLimits::keepalive_interval`].
    pub keepalive_interval: Duration,
    /// See [`TransportLimits::keepalive_timeout`].
    pub keepalive_timeout: Duration,
    /// Bytes that are buffered of a range not sorted by value. The rest is read twice: once to
    /// measure its length, and again as the client reads it.
    pub range_kept_bytes_max: usize,
    /// Bytes that one read may hold before its response is sent: a transaction of ranges, the keys
    /// of a sorted range, all pairs of one sorted by value.
    pub read_bytes_max: usize,
    /// Queued large responses; one connection may have half of them.
    pub answers_waiting_max: u64,
    /// Bytes of proposals in flight, counting [`PROPOSAL_BYTES`] plus the content for each; more
    /// are queued. A proposal counts until it is answered, even if its client has gone.
    pub proposal_bytes_max: u64,
    /// The part of those bytes that one connection may use while others propose, too. In a divided
    /// cluster it applies to a principal.
    pub proposal_bytes_of_client_max: u64,
    /// Bytes of queued proposals; one connection may have half of them.
    pub proposal_bytes_waiting_max: u64,
    /// Keys that a writing transaction may scan, as [`Cost::keys`](quorate_etcd_kv::Cost::keys)
    /// counts them. The scan blocks all other writes.
    pub txn_keys_max: u64,
    /// From this many keys on, only one such transaction is in flight at a time; more are queued.
    pub heavy_txn_keys: u64,
    /// Queued heavy transactions; one connection may have half of them.
    pub heavy_txns_waiting_max: u64,
    /// The total [steps](quorate_etcd_kv::Cost::steps) of the writes in flight; more are queued,
    /// and a larger write runs alone.
    pub write_steps_max: u64,
    /// The same for puts that write an old value again (`ignore_value`), which may have grown to a
    /// request's size by then.
    pub kept_pairs_max: u64,
    /// Bytes of pairs that the response to a write may return, and bytes of old values that it may
    /// rewrite (`ignore_value`). The responding member reads the former and every member the
    /// latter, blocking all other writes.
    pub write_reads_bytes_max: u64,
    /// Concurrent calls per HTTP/2 connection; more wait. The whole JSON gateway counts as one
    /// connection, as in etcd.
    pub concurrent_streams_max: u32,
    /// Queued gateway calls; one connection may have half of them.
    pub gateway_calls_waiting_max: u64,
    /// See [`TransportLimits::connections_of_address_max`].
    pub connections_of_address_max: usize,
    /// The time for which a client may read nothing, or on average less than 1 MiB, of a snapshot,
    /// a streamed range or a large response that is ready for it; also the timeout for sending one
    /// JSON request.
    pub stall_max: Duration,
}

/// The overhead charged per proposal, on top of its content.
pub const PROPOSAL_BYTES: u64 = 4 << 10;

impl Default for Limits {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let transport = TransportLimits::default();
        Self {
            slice_steps: 2_000,
            slices_at_once: (cores / 2).max(cores.min(2)) as u64,
            readers_max: 32,
            long_readers_max: 16,
            barriers_max: 32_768,
            leader_calls_max: 4_096,
            long_reads_max: 64,
            long_reads_waiting_max: 16_384,
            passwords_max: (cores as u64 / 2).max(1),
            passwords_waiting_max: 4_096,
            failed_logins_max: 0,
            hashes_max: 2,
            hashes_waiting_max: 256,
            snapshots_max: 16,
            snapshots_waiting_max: 256,
            range_streams_max: 1_024,
            range_streams_waiting_max: 4_096,
            range_kept_bytes_max: 4 << 20,
            read_bytes_max: 1 << 30,
            partial_bytes_max: transport.partial_bytes_max,
            watchers_max: WatchLimits::default().watchers_max,
            stream_watchers_max: WatchLimits::default().stream_watchers_max,
            client_bytes_max: transport.client_bytes_max,
            pool_bytes: transport.pool_bytes,
            watcher_bytes_max: transport.client_bytes_max as u64 / 8 * 5,
            auth_bytes_max: quorate_etcd_kv::auth::AUTH_BYTES_MAX,
            leases_max: 4 << 20,
            leases_of_client_max: 1 << 20,
            txn_depth_max: TXN_DEPTH_MAX,
            apply_lag_max: 5_000,
            connections_max: transport.connections_max,
            pending_resets_max: transport.pending_resets_max,
            resets_max: transport.resets_max,
            handshake_wait: transport.handshake_wait,
            header_wait: transport.header_wait,
            idle_wait: transport.idle_wait,
            keepalive_interval: transport.keepalive_interval,
            keepalive_timeout: transport.keepalive_timeout,
            answer_bytes_max: 64 << 20,
            answers_waiting_max: 4_096,
            proposal_bytes_max: 16 << 20,
            proposal_bytes_of_client_max: 1 << 20,
            proposal_bytes_waiting_max: 256 << 20,
            txn_keys_max: 1_000_000,
            heavy_txn_keys: 10_000,
            heavy_txns_waiting_max: 1_024,
            write_steps_max: 1 << 16,
            kept_pairs_max: 128,
            write_reads_bytes_max: 32 << 20,
            concurrent_streams_max: transport.concurrent_streams_max,
            gateway_calls_waiting_max: 16_384,
            connections_of_address_max: transport.connections_of_address_max,
            stall_max: Duration::from_secs(30),
        }
    }
}

impl Limits {
    /// The bytes that a large response reserves while it is built: enough for the buffered part of
    /// a range and the slice that completes it, unless few would fit then.
    pub(crate) fn reserved_answer_bytes(&self) -> u64 {
        let range_bytes = (self.range_kept_bytes_max as u64).saturating_add(2 << 20);
        range_bytes.min(self.answer_bytes_max / 8).max(LARGE_BYTES as u64)
    }

    /// The limits of watches. One response fits the budget of all connections, so that it never
    /// gets its connection closed by itself.
    pub fn watches(&self) -> WatchLimits {
        let usual = WatchLimits::default();
        // Many threads may build this much at once.
        let unreserved_bytes_max = self.pool_bytes / 64;
        WatchLimits {
            watchers_max: self.watchers_max,
            stream_watchers_max: self.stream_watchers_max,
            revision_bytes_max: (self.client_bytes_max / 4 * 3).min(self.pool_bytes / 2),
            unreserved_bytes_max,
            previous_bytes_max: usual.previous_bytes_max.min(unreserved_bytes_max),
            held_bytes_max: usual.held_bytes_max.min(self.pool_bytes / 8),
            ..usual
        }
    }

    /// The limits that `quorate-rpc` enforces, for all services.
    pub fn transport(&self) -> TransportLimits {
        TransportLimits {
            client_bytes_max: self.client_bytes_max,
            pool_bytes: self.pool_bytes,
            partial_bytes_max: self.partial_bytes_max,
            connections_max: self.connections_max,
            connections_of_address_max: self.connections_of_address_max,
            concurrent_streams_max: self.concurrent_streams_max,
            pending_resets_max: self.pending_resets_max,
            resets_max: self.resets_max,
            handshake_wait: self.handshake_wait,
            header_wait: self.header_wait,
            idle_wait: self.idle_wait,
            keepalive_interval: self.keepalive_interval,
            keepalive_timeout: self.keepalive_timeout,
        }
    }
}

/// The queues of the long reads from one source: memory, or the disk.
#[derive(Clone, Debug)]
pub(crate) struct Lane {
    /// The reads whose responses are not large yet.
    pub(crate) open: FairSemaphore,
    /// The memory of large responses.
    pub(crate) bytes: FairSemaphore,
    /// The permit to exceed `bytes`.
    pub(crate) overdraft: FairSemaphore,
}

impl Lane {
    fn new(limits: &Limits, division: &Division) -> Self {
        let held = |capacity, waiting_max| FairSemaphore::held(capacity, waiting_max, division);
        Self {
            open: held(limits.long_reads_max, limits.long_reads_waiting_max),
            bytes: held(limits.answer_bytes_max, limits.answers_waiting_max),
            // Waiters here hold some of `bytes`.
            overdraft: FairSemaphore::new(1, u64::MAX, division),
        }
    }

    /// The reads that wait for `bytes`. The first of them counts as admitted.
    fn entrance_load(&self) -> Load {
        let reads = self.bytes.places_taken();
        Load { used: reads.min(1), waiting: reads.saturating_sub(1) }
    }
}

/// The queues in which the requests of all clients wait.
#[derive(Debug)]
pub(crate) struct Admission {
    /// Slices of long work.
    pub(crate) slices: FairSemaphore,
    /// Runs the jobs that `readers` and `long_readers` admit.
    pub(crate) pool: OnceLock<Arc<dyn Readers>>,
    pub(crate) readers: FairSemaphore,
    pub(crate) long_readers: FairSemaphore,
    /// Long reads from memory, and the responses to writes.
    pub(crate) warm: Lane,
    /// Long reads that need the disk.
    pub(crate) cold: Lane,
    pub(crate) pool_waits: PoolWaits,
    pub(crate) passwords: FairSemaphore,
    /// The logins under each name, before they queue for `passwords`.
    pub(crate) logins: FairSemaphore,
    pub(crate) barriers: FairSemaphore,
    pub(crate) leader_calls: FairSemaphore,
    pub(crate) gateway_calls: FairSemaphore,
    pub(crate) client_lists: FairSemaphore,
    pub(crate) hashes: FairSemaphore,
    pub(crate) snapshots: FairSemaphore,
    pub(crate) range_streams: FairSemaphore,
    pub(crate) watcher_bytes: FairSemaphore,
    pub(crate) proposals: FairSemaphore,
    pub(crate) scans: ScanPace,
    pub(crate) heavy_txns: FairSemaphore,
    pub(crate) write_steps: FairSemaphore,
    pub(crate) kept_pairs: FairSemaphore,
}

impl Admission {
    pub(crate) fn new(limits: &Limits, division: &Division) -> Self {
        let brief = |capacity, waiting_max| FairSemaphore::new(capacity, waiting_max, division);
        let held = |capacity, waiting_max| FairSemaphore::held(capacity, waiting_max, division);
        Self {
            // Only work that is already admitted asks for slices, so the queue needs no bound.
            slices: brief(limits.slices_at_once, u64::MAX),
            pool: OnceLock::new(),
            // Waiters here are charged to their connection's memory account.
            readers: brief(limits.readers_max, u64::MAX),
            long_readers: brief(limits.long_readers_max, u64::MAX),
            barriers: held(limits.barriers_max, u64::MAX),
            leader_calls: held(limits.leader_calls_max, u64::MAX),
            warm: Lane::new(limits, division),
            cold: Lane::new(limits, division),
            pool_waits: PoolWaits::default(),
            passwords: brief(limits.passwords_max, limits.passwords_waiting_max),
            logins: FairSemaphore::separate(limits.passwords_max, limits.passwords_waiting_max),
            gateway_calls: held(
                limits.concurrent_streams_max.into(),
                limits.gateway_calls_waiting_max,
            ),
            // Waiters here are charged to their connection's memory account.
            client_lists: brief(1, u64::MAX),
            hashes: held(limits.hashes_max, limits.hashes_waiting_max),
            snapshots: held(limits.snapshots_max, limits.snapshots_waiting_max),
            range_streams: held(limits.range_streams_max, limits.range_streams_waiting_max),
            watcher_bytes: brief(limits.watcher_bytes_max, 0),
            proposals: FairSemaphore::capped(
                limits.proposal_bytes_max,
                limits.proposal_bytes_of_client_max,
                limits.proposal_bytes_waiting_max,
                division,
            ),
            heavy_txns: brief(1, limits.heavy_txns_waiting_max),
            // Waiters here are charged to their connection's memory account.
            scans: ScanPace::new(),
            write_steps: brief(limits.write_steps_max, u64::MAX),
            kept_pairs: brief(limits.kept_pairs_max, u64::MAX),
        }
    }

    /// The load of each queue, by its name.
    pub(crate) fn loads(&self, transport: &ClientTransport) -> Vec<(&'static str, Load)> {
        let mut passwords = self.passwords.load();
        passwords.waiting += self.logins.load().waiting;
        vec![
            ("client_bytes", transport.memory_load()),
            ("slices", self.slices.load()),
            ("readers", self.readers.load()),
            ("long_readers", self.long_readers.load()),
            ("long_reads", self.warm.open.load()),
            ("cold_long_reads", self.cold.open.load()),
            ("passwords", passwords),
            ("gateway_calls", self.gateway_calls.load()),
            ("partial_bytes", transport.partial_bytes().load()),
            ("hashes", self.hashes.load()),
            ("snapshots", self.snapshots.load()),
            ("range_streams", self.range_streams.load()),
            ("large_answers", self.warm.entrance_load()),
            ("answer_bytes", self.warm.bytes.load()),
            ("answer_overdraft", self.warm.overdraft.load()),
            ("cold_large_answers", self.cold.entrance_load()),
            ("cold_answer_bytes", self.cold.bytes.load()),
            ("cold_answer_overdraft", self.cold.overdraft.load()),
            ("proposals", self.proposals.load()),
            ("barriers", self.barriers.load()),
            ("leader_calls", self.leader_calls.load()),
            ("scans", self.scans.turns.load()),
            ("heavy_txns", self.heavy_txns.load()),
            ("write_steps", self.write_steps.load()),
            ("kept_pairs", self.kept_pairs.load()),
        ]
    }
}
