//! The state that all connections share: limits, budgets and metrics.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    ClientConnection, ClientInfo,
    activity::{ClientActivity, RefusalLogLimit},
    admission::{Claimant, ConnectionOwner, Division, FairSemaphore, Load, MemoryBudget, Permit},
    metrics::TransportMetrics,
    redirect::RefusedCalls,
    spread::Lending,
    trace::Tracer,
};

/// A part of a message up to this size is never refused for what other holders keep.
pub(crate) const SMALL_MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Limits that hold for all services together. Each is listed in `docs/limits.tsv`.
#[derive(Clone, Copy, Debug)]
pub struct TransportLimits {
    /// Bytes that all connections hold together. Beyond it the largest are closed.
    pub client_bytes_max: usize,
    /// Bytes of those, of the connections' own buffers and of all
    /// [reservations](crate::admission::Reservation).
    pub pool_bytes: usize,
    /// Bytes of requests that have arrived in part; one connection may have half of them.
    pub partial_bytes_max: u64,
    /// Open connections. A few more are accepted, which wait or take the largest principal's.
    pub connections_max: usize,
    /// Connections of one IP address; at the limit, each further one closes one. 0: unlimited.
    pub connections_of_address_max: usize,
    /// Open calls of one HTTP/2 connection; more wait.
    pub concurrent_streams_max: u32,
    /// Calls that a connection may reset before other connections are read.
    pub pending_resets_max: usize,
    /// Calls of a connection that the server resets for protocol errors before it closes it.
    pub resets_max: usize,
    /// Time for a TLS handshake.
    pub handshake_wait: Duration,
    /// Time for the first bytes of a connection, and for the head of a request once it has begun.
    pub header_wait: Duration,
    /// Time from an HTTP/1.1 response to the end of the next request's head.
    pub idle_wait: Duration,
    /// Time between pings to an HTTP/2 client, at least a second. If this or
    /// [`keepalive_timeout`](Self::keepalive_timeout) is zero, both have their defaults, as in etcd.
    pub keepalive_interval: Duration,
    /// Time for the answer to a ping, or for any other frame.
    pub keepalive_timeout: Duration,
}

impl Default for TransportLimits {
    fn default() -> Self {
        Self {
            client_bytes_max: 2 << 30,
            pool_bytes: usize::MAX,
            partial_bytes_max: 1 << 30,
            connections_max: 100_000,
            connections_of_address_max: 16_384,
            concurrent_streams_max: 1 << 20,
            pending_resets_max: 4,
            resets_max: 1 << 20,
            handshake_wait: Duration::from_secs(5),
            header_wait: Duration::from_secs(10),
            idle_wait: Duration::from_mins(5),
            keepalive_interval: Duration::from_hours(2),
            keepalive_timeout: Duration::from_secs(20),
        }
    }
}

/// The reporting of calls, beyond their counts.
#[derive(Clone, Debug)]
pub struct CallReporting {
    /// Whether each method has a histogram of its calls' durations.
    pub times_calls: bool,
    /// A unary call that takes longer is logged.
    pub slow_call: Duration,
    /// `None`: no call is traced.
    pub tracer: Option<Arc<Tracer>>,
}

impl Default for CallReporting {
    fn default() -> Self {
        Self { times_calls: false, slow_call: Duration::from_millis(300), tracer: None }
    }
}

/// The limits, budgets and metrics of all connections. It needs no runtime, so a simulator can make
/// calls without sockets.
#[derive(Debug)]
pub struct ClientTransport {
    pub(crate) limits: TransportLimits,
    pub(crate) reporting: CallReporting,
    pub(crate) metrics: TransportMetrics,
    pub(crate) refusal_lines: Mutex<RefusalLogLimit>,
    pub(crate) refused_calls: Mutex<RefusedCalls>,
    division: Division,
    memory: Arc<MemoryBudget>,
    partial_bytes: FairSemaphore,
    next_client: AtomicU64,
}

impl ClientTransport {
    /// A transport without connections.
    pub fn new(
        limits: TransportLimits,
        reporting: CallReporting,
        metrics: TransportMetrics,
    ) -> Self {
        Self::divided_by(Division::default(), limits, reporting, metrics)
    }

    /// The same for a cluster that may be divided between tenants.
    pub fn divided_by(
        division: Division,
        limits: TransportLimits,
        reporting: CallReporting,
        metrics: TransportMetrics,
    ) -> Self {
        Self {
            limits,
            reporting,
            metrics,
            refusal_lines: Mutex::default(),
            refused_calls: Mutex::default(),
            memory: MemoryBudget::divided_by(
                division.clone(),
                limits.client_bytes_max,
                limits.pool_bytes,
            ),
            partial_bytes: FairSemaphore::new(limits.partial_bytes_max, 0, &division),
            division,
            next_client: AtomicU64::new(0),
        }
    }

    /// Gives a new in-process client its id and an empty memory account.
    pub fn connect(self: &Arc<Self>, info: ClientInfo) -> Arc<ClientConnection> {
        self.connect_lending(info, None)
    }

    /// The same for the client of a socket, which operators see in the list of clients.
    pub(crate) fn connect_listed(
        self: &Arc<Self>,
        info: ClientInfo,
        lending: Option<Lending>,
    ) -> Arc<ClientConnection> {
        let connection = self.connect_lending(info, lending);
        self.metrics.clients.insert(&connection.activity);
        connection
    }

    /// With `lending`, other threads may do the client's work.
    pub(crate) fn connect_lending(
        self: &Arc<Self>,
        info: ClientInfo,
        lending: Option<Lending>,
    ) -> Arc<ClientConnection> {
        let id = self.next_client.fetch_add(1, Relaxed);
        let owner = Arc::new(ConnectionOwner::new(&info));
        let account = self.memory.open_for(id, Arc::clone(&owner));
        let transport = Arc::clone(self);
        let activity = Arc::new(ClientActivity::new(id, &info));
        Arc::new(ClientConnection {
            id,
            owner,
            info,
            account,
            activity,
            transport,
            lending,
            stop: OnceLock::new(),
            is_dismissed: false.into(),
        })
    }

    /// Whether the cluster is divided between tenants.
    pub fn division(&self) -> &Division {
        &self.division
    }

    /// The bytes that all connections hold.
    pub fn memory_load(&self) -> Load {
        self.memory.load()
    }

    /// The budget for requests that have arrived in part, in bytes.
    pub fn partial_bytes(&self) -> &FairSemaphore {
        &self.partial_bytes
    }

    /// Counts and returns the refusal of a request for which the pool has no room.
    #[cold]
    pub(crate) fn lacks_memory(&self) -> tonic::Status {
        self.metrics.hit("connection_bytes");
        tonic::Status::resource_exhausted(
            "clients hold all that the server's memory limit leaves for them: try again, make \
             fewer calls at once, or give the server more memory",
        )
    }

    /// A permit to keep `bytes` of a message of `whole_bytes`.
    ///
    /// Each holder may have one message beyond the budget, but large ones only until the budget is
    /// used twice over. Those count whole, so that some of them complete.
    pub(crate) fn admit_part(
        &self,
        claimant: Claimant,
        bytes: usize,
        whole_bytes: usize,
    ) -> Option<Permit> {
        let budget = &self.partial_bytes;
        let bytes_max = self.limits.partial_bytes_max;
        let used = budget.load().used;
        if whole_bytes <= SMALL_MESSAGE_BYTES_MAX || used <= bytes_max {
            return budget.try_acquire_in_share(claimant, bytes as u64);
        }
        let fits = used - bytes_max + whole_bytes as u64 <= bytes_max;
        fits.then(|| budget.try_acquire_in_share(claimant, whole_bytes as u64))?
    }
}

impl Default for ClientTransport {
    fn default() -> Self {
        Self::new(TransportLimits::default(), CallReporting::default(), TransportMetrics::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: usize = 1 << 20;

    fn transport(partial_bytes_max: usize) -> ClientTransport {
        let partial_bytes_max = partial_bytes_max as u64;
        let limits = TransportLimits { partial_bytes_max, ..TransportLimits::default() };
        ClientTransport::new(limits, CallReporting::default(), TransportMetrics::default())
    }

    fn on(connection: u64) -> Claimant {
        Claimant { connection, ..Claimant::default() }
    }

    #[test]
    fn large_parts_beyond_the_budget_count_whole_and_end_at_twice_its_size() {
        let transport = transport(4 * MB);
        let used = || transport.partial_bytes().load().used;
        let _within = transport.admit_part(on(0), 4 * MB, 4 * MB + 1).unwrap();
        let _first_beyond = transport.admit_part(on(1), MB, 3 * MB).unwrap();
        assert_eq!(used(), 5 * MB as u64);
        assert!(transport.admit_part(on(2), 1, 3 * MB + 1).is_none());
        let _last = transport.admit_part(on(2), 1, 3 * MB).unwrap();
        assert_eq!(used(), 8 * MB as u64);
        assert!(transport.admit_part(on(3), 1, SMALL_MESSAGE_BYTES_MAX + 1).is_none());
        assert!(transport.admit_part(on(3), 1, SMALL_MESSAGE_BYTES_MAX).is_some());
    }

    /// Each of many connections sends large messages piece by piece, in any order.
    #[test]
    fn parts_of_any_number_of_connections_are_bounded_and_some_complete() {
        for seed in 0..100 {
            let mut random = quorate_random::SplitMix64::new(seed);
            let bytes_max = (2 + random.index(30)) * MB;
            let transport = transport(bytes_max);
            let mut parts: Vec<_> = (0..=random.index(300)).map(|_| (0, None)).collect();
            let mut completed = 0;
            for _ in 0..5_000 {
                let nth = random.index(parts.len());
                let (bytes, permit) = &mut parts[nth];
                *permit = None;
                *bytes += 1 + random.index(MB / 4);
                if *bytes >= MB {
                    completed += 1;
                } else {
                    *permit = transport.admit_part(on(nth as u64), *bytes, MB);
                }
                *bytes *= usize::from(permit.is_some());
                let held: usize = parts.iter().map(|(bytes, _)| bytes).sum();
                assert!(held <= 2 * bytes_max, "seed {seed}");
            }
            assert!(completed > 0, "seed {seed}");
        }
    }
}
