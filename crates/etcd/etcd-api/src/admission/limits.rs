//! How much of a member clients may take, all named. Each is listed in `docs/limits.md`.

use std::time::Duration;

use quorate_etcd_kv::{check::TXN_DEPTH_MAX, watch::WatchLimits};
use quorate_rpc::{
    ClientTransport, TransportLimits,
    admission::{FairSemaphore, Load},
};

/// The limits of everything that clients make a member hold or do. Tests lower them to reach them.
#[derive(Clone, Debug)]
pub struct Limits {
    /// How much a slice of a long read may do, in steps of [`Budget`](quorate_etcd_kv::Budget): 2,000 are less than a
    /// millisecond.
    pub slice_steps: usize,
    /// How many slices are done before the serving threads look at their sockets again.
    pub slices_at_once: u64,
    /// How many long reads (ranges, counts, transactions) are open at a time; more wait in line. Each holds one state.
    pub long_reads_max: u64,
    /// How many long reads may wait in line, half of them for one client.
    pub long_reads_waiting_max: u64,
    /// How many states are hashed at a time; more wait in line.
    pub hashes_max: u64,
    /// How many hashes may wait in line, half of them for one client.
    pub hashes_waiting_max: u64,
    /// Passwords that are hashed at once, each on a thread of its own.
    pub passwords_max: u64,
    /// Those that wait for it.
    pub passwords_waiting_max: u64,
    /// Wrong passwords that one IP address may give for one user at once, and in each minute after that. 0: any number, as in etcd.
    pub failed_logins_max: u32,
    /// How many snapshots are sent to clients at a time; more wait in line. Each holds one state.
    pub snapshots_max: u64,
    /// How many snapshots may wait in line, half of them for one client.
    pub snapshots_waiting_max: u64,
    /// How many streamed ranges are open at a time; more wait in line. Each holds one state.
    pub range_streams_max: u64,
    /// How many streamed ranges may wait in line, half of them for one client.
    pub range_streams_waiting_max: u64,
    /// How many bytes of large answers (over 256 KiB) to ranges may be made and not yet taken by their clients; more wait
    /// in line. The answer that is being made may go beyond.
    pub answer_bytes_max: u64,
    /// Bytes of requests whose end has not come yet; one connection may have half of them.
    pub partial_bytes_max: u64,
    /// Watchers of all clients.
    pub watchers_max: usize,
    /// Watchers of one stream.
    pub stream_watchers_max: usize,
    /// What all connections hold together, in bytes. Beyond it the one that holds most is closed.
    pub client_bytes_max: usize,
    /// Leases of the cluster; this member proposes no more.
    pub leases_max: usize,
    /// Living leases that were granted over one connection.
    pub leases_of_client_max: usize,
    /// How deep transactions may be nested, the outermost counted; never more than [`TXN_DEPTH_MAX`].
    pub txn_depth_max: usize,
    /// Entries that are committed and not applied; beyond them writes are refused.
    pub apply_lag_max: u64,
    /// Connections at a time; more wait in the system's queue.
    pub connections_max: usize,
    /// Calls that a connection may take back in one turn; the rest is read after other connections had theirs.
    pub pending_resets_max: usize,
    /// How many calls of a connection may be reset because of what the client did on them, in its whole life. A client that
    /// goes on writing to calls that have ended is one of many, not an attacker: what it costs is bounded by what it sends.
    pub resets_max: usize,
    /// How long a TLS handshake may take.
    pub handshake_wait: Duration,
    /// How long a client may take to say which protocol it speaks, and for the head of a request once it has begun it.
    pub header_wait: Duration,
    /// How long an HTTP/1.1 connection may take from a response to the end of the next request's head. Clients of the gateway keep
    /// connections in pools, and lose a request that they send while one is being closed.
    pub idle_wait: Duration,
    /// Of a range that is not sorted by value so many bytes are kept. What follows is read twice: to tell its length, and as its client takes it.
    pub range_kept_bytes_max: usize,
    /// What one read may hold before its answer is sent: a transaction of ranges, the keys of a sorted range, all pairs of one sorted by value.
    pub read_bytes_max: usize,
    /// How many large answers may wait in line, half of them for one client.
    pub answers_waiting_max: u64,
    /// How many bytes of proposals may be on their way to be applied, [`PROPOSAL_BYTES`] for each and its content; more wait
    /// in line. A proposal counts until it is answered, also when its client has gone.
    pub proposal_bytes_max: u64,
    /// How many of those may be one client's while others propose, too.
    pub proposal_bytes_of_client_max: u64,
    /// How many bytes of proposals may wait in line, half of them of one client.
    pub proposal_bytes_waiting_max: u64,
    /// How many keys a transaction that changes something may look at, as [`Cost::keys`](quorate_etcd_kv::Cost::keys) counts them.
    /// Everybody waits while it does.
    pub txn_keys_max: u64,
    /// From how many keys on only one such transaction is on its way at a time; more wait in line.
    pub heavy_txn_keys: u64,
    /// How many of those may wait in line, half of them of one client.
    pub heavy_txns_waiting_max: u64,
    /// How many [steps](quorate_etcd_kv::Cost::steps) the writes on their way may take together; more wait in line, and a larger one goes alone.
    pub write_steps_max: u64,
    /// The same for puts that write an old value again (`ignore_value`), which may have grown to a request's size by then.
    pub kept_pairs_max: u64,
    /// How many bytes of pairs the answer to a write may tell, and how many of old values it may write again (`ignore_value`):
    /// every member, and the one that answers, takes them while everybody waits.
    pub write_reads_bytes_max: u64,
    /// How many calls one HTTP/2 connection carries at a time; more wait. The whole JSON gateway counts as one, as in etcd.
    pub concurrent_streams_max: u32,
    /// How many calls of the gateway may wait in line, half of them of one client.
    pub gateway_calls_waiting_max: u64,
    /// How many connections one IP address may have; more are closed. 0: any number.
    pub connections_of_address_max: usize,
    /// How long a client may take nothing, or on average less than 1 MiB, of a snapshot, a streamed range or a large answer that is ready for it; and how long it
    /// may take to send one JSON request.
    pub stall_max: Duration,
}

/// What a proposal costs beside its content.
pub const PROPOSAL_BYTES: u64 = 4 << 10;

impl Default for Limits {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let transport = TransportLimits::default();
        Self {
            slice_steps: 2_000,
            slices_at_once: (cores as u64 / 2).max(1),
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
    /// Those that `quorate-rpc` enforces, for all services.
    pub fn transport(&self) -> TransportLimits {
        TransportLimits {
            client_bytes_max: self.client_bytes_max,
            partial_bytes_max: self.partial_bytes_max,
            connections_max: self.connections_max,
            connections_of_address_max: self.connections_of_address_max,
            concurrent_streams_max: self.concurrent_streams_max,
            pending_resets_max: self.pending_resets_max,
            resets_max: self.resets_max,
            handshake_wait: self.handshake_wait,
            header_wait: self.header_wait,
            idle_wait: self.idle_wait,
        }
    }
}

/// The queues in which the requests of all clients wait.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    /// Slices of long work.
    pub(crate) slices: FairSemaphore,
    pub(crate) long_reads: FairSemaphore,
    pub(crate) passwords: FairSemaphore,
    pub(crate) gateway_calls: FairSemaphore,
    pub(crate) hashes: FairSemaphore,
    pub(crate) snapshots: FairSemaphore,
    pub(crate) range_streams: FairSemaphore,
    /// The making of a large answer.
    pub(crate) large_answers: FairSemaphore,
    pub(crate) answer_bytes: FairSemaphore,
    pub(crate) proposals: FairSemaphore,
    pub(crate) heavy_txns: FairSemaphore,
    pub(crate) write_steps: FairSemaphore,
    pub(crate) kept_pairs: FairSemaphore,
}

impl Admission {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            // Whoever may ask for slices has been admitted before.
            slices: FairSemaphore::new(limits.slices_at_once, u64::MAX),
            long_reads: FairSemaphore::new(limits.long_reads_max, limits.long_reads_waiting_max),
            passwords: FairSemaphore::new(limits.passwords_max, limits.passwords_waiting_max),
            gateway_calls: FairSemaphore::new(
                limits.concurrent_streams_max.into(),
                limits.gateway_calls_waiting_max,
            ),
            hashes: FairSemaphore::new(limits.hashes_max, limits.hashes_waiting_max),
            snapshots: FairSemaphore::new(limits.snapshots_max, limits.snapshots_waiting_max),
            range_streams: FairSemaphore::new(
                limits.range_streams_max,
                limits.range_streams_waiting_max,
            ),
            large_answers: FairSemaphore::new(1, limits.answers_waiting_max),
            answer_bytes: FairSemaphore::new(limits.answer_bytes_max, u64::MAX),
            proposals: FairSemaphore::shared(
                limits.proposal_bytes_max,
                limits.proposal_bytes_of_client_max,
                limits.proposal_bytes_waiting_max,
            ),
            heavy_txns: FairSemaphore::new(1, limits.heavy_txns_waiting_max),
            // Who waits here is on its connection's account.
            write_steps: FairSemaphore::new(limits.write_steps_max, u64::MAX),
            kept_pairs: FairSemaphore::new(limits.kept_pairs_max, u64::MAX),
        }
    }

    /// What each holds, by its name.
    pub(crate) fn loads(&self, transport: &ClientTransport) -> Vec<(&'static str, Load)> {
        vec![
            ("client_bytes", transport.memory_load()),
            ("slices", self.slices.load()),
            ("long_reads", self.long_reads.load()),
            ("passwords", self.passwords.load()),
            ("gateway_calls", self.gateway_calls.load()),
            ("partial_bytes", transport.partial_bytes().load()),
            ("hashes", self.hashes.load()),
            ("snapshots", self.snapshots.load()),
            ("range_streams", self.range_streams.load()),
            ("large_answers", self.large_answers.load()),
            ("answer_bytes", self.answer_bytes.load()),
            ("proposals", self.proposals.load()),
            ("heavy_txns", self.heavy_txns.load()),
            ("write_steps", self.write_steps.load()),
            ("kept_pairs", self.kept_pairs.load()),
        ]
    }
}
