//! [`Front`], the context of every request handler, which decides whether and when a write is
//! proposed.
//!
//! [`Front::propose`] ends step 1 of "One write" in `ARCHITECTURE.md`. A handler calls it on a
//! serving thread with a checked command, and it passes the command to the [`Backend`], which
//! queues it for Raft.
//!
//! This is the place to limit a write's cost. Once its entry is committed, every member must apply
//! it, in order and while all later writes wait. So a write that is too large or too expensive is
//! refused here, and the others wait for permits, which are shared fairly between principals.
//! The checks here see a state that may be stale; the state machine makes the binding decisions.
//!
//! The steps that the handlers share are in these files:
//!
//! | File | Step |
//! |---|---|
//! | `gate`, `passwords`, `audit` | identifies the caller, checks its permissions, logs what it changes |
//! | `principal` | finds the party that the call is charged to |
//! | `rates` | holds a call to its user's rate, and a put to its quota |
//! | `layers` | asks the optional features around a request for keys |
//! | `freshness` | bounds the age of what a serializable read sees |
//! | `answers`, `lookups`, `stream_work` | admits a read: of keys, of anything else, for a stream |
//! | `slices` | runs a slice of such a read, on this thread or on a reader |

mod answers;
pub(crate) mod audit;
mod freshness;
pub(crate) mod gate;
pub(crate) mod layers;
mod lookups;
pub(crate) mod passwords;
mod principal;
mod rates;
mod slices;
pub(crate) mod stream_work;

use std::{
    collections::VecDeque,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_etcd_kv::{Command, Cost, Reply, auth::Caller};
use quorate_etcd_proto::etcdserverpb::ResponseHeader;
use quorate_rpc::{
    CallReporting, ClientConnection, ClientInfo, ClientTransport, Status,
    activity::RequestFacts,
    admission::{Claimant, Load, Permit, Principal},
    trace::OpenSpan,
};

use self::{audit::Subject, freshness::Freshness};
use crate::{
    admission::{
        limits::{Admission, PROPOSAL_BYTES},
        long_work::{ANSWER_COPIES, AnswerPermit, LARGE_BYTES, PermittedResponse},
    },
    auth::Authenticator,
    backend::{Admitted, Backend, ServerError},
    clock::wall_clock_ms,
    dyn_backend::DynBackend,
    errors::refusal_kind,
    metrics::Metrics,
    settings::{ResolvedSettings, Settings},
    sites::{LevelMetadata, WriteRoute},
    trace::SpanParent,
};

/// A write of at most this many steps costs about as much as a few puts, and does not queue behind
/// heavier ones.
const LIGHT_STEPS_MAX: u64 = 128;

/// One client's handle on the server. It shares the backend, the settings and the metrics with all
/// others, and has a claimant of its own for fair scheduling.
pub struct Front {
    pub(crate) backend: Arc<dyn DynBackend>,
    pub(crate) settings: Arc<ResolvedSettings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) client: Claimant,
    pub(crate) connection: Arc<ClientConnection>,
    /// The leases that were granted over the connection, and are not known to have ended.
    pub(crate) leases: Arc<Mutex<VecDeque<i64>>>,
    pub(crate) authenticator: Arc<Authenticator>,
    /// The caller, if this is the front of one call that presented credentials.
    pub(crate) caller: Option<Caller>,
    /// The front that the connection's calls share if they present only its certificate.
    pub(crate) certified: OnceLock<Arc<Self>>,
    /// The call's token.
    pub(crate) token: Option<String>,
    /// Whether more requests come on the call, each of which is a use of its token.
    pub(crate) reuses_token: bool,
    pub(crate) subject: Subject,
    /// The span of the call, if this is the front of one that is sampled.
    pub(crate) trace: Option<Arc<SpanParent>>,
    /// The consistency levels that the call asks for, if it does.
    pub(crate) levels: Option<Arc<LevelMetadata>>,
    counters: Arc<Counters>,
    /// The bound on the age of what serializable reads see; `None` if there is none.
    freshness: Option<Arc<Freshness>>,
    /// Whether this front serves a probe, which only checks that the member can read its local
    /// state, whatever that state's age or contents.
    pub(crate) is_for_probe: bool,
}

impl std::fmt::Debug for Front {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Front").field("client", &self.client).finish_non_exhaustive()
    }
}

/// A command's cost, and the permits acquired for it.
#[derive(Debug, Default)]
struct CostPermits {
    cost: Cost,
    /// Its permits among the expensive writes.
    heavy: Vec<Permit>,
}

/// Counters for lease ids and stream numbers.
#[derive(Debug)]
struct Counters {
    lease_ids: AtomicU64,
    streams: AtomicU32,
}

impl Front {
    /// Creates the API layer over `backend`.
    pub fn new(backend: impl Backend, settings: Settings, metrics: Arc<Metrics>) -> Self {
        Self::with_dyn_backend(Arc::new(backend), settings, metrics)
    }

    fn with_dyn_backend(
        backend: Arc<dyn DynBackend>,
        settings: Settings,
        metrics: Arc<Metrics>,
    ) -> Self {
        let lease_ids = AtomicU64::new(first_lease_id(backend.identity().member_id));
        let reporting = CallReporting {
            times_calls: settings.reporting.is_extensive,
            slow_call: settings.reporting.slow_request,
            tracer: settings.tracer.clone(),
        };
        let division = backend.division();
        let admission = Arc::new(Admission::new(&settings.limits, &division));
        let limits = settings.limits.transport();
        let transport =
            ClientTransport::divided_by(division, limits, reporting, metrics.transport.clone());
        let connection = Arc::new(transport).connect(ClientInfo::default());
        let age_max = settings.serializable_age_max;
        Self {
            backend,
            admission,
            settings: Arc::new(ResolvedSettings::new(settings)),
            metrics,
            client: connection.claimant(),
            connection,
            leases: Arc::default(),
            authenticator: Arc::default(),
            caller: None,
            certified: OnceLock::new(),
            token: None,
            reuses_token: false,
            subject: Subject::new(),
            trace: None,
            levels: None,
            counters: Arc::new(Counters { lease_ids, streams: AtomicU32::new(0) }),
            is_for_probe: false,
            freshness: (!age_max.is_zero()).then(|| Arc::new(Freshness::new(age_max))),
        }
    }

    /// A front for another client: one connection.
    #[must_use]
    pub fn for_client(&self) -> Self {
        self.on_connection(self.connection.transport.connect(ClientInfo::default()))
    }

    /// A front for the client of `connection`.
    pub(crate) fn on_connection(&self, connection: Arc<ClientConnection>) -> Self {
        // Taken first, so it is never root: this front lasts longer than a role may.
        let client = connection.claimant();
        let front = Self { client, connection, leases: Arc::default(), ..self.for_caller(None) };
        front.note_certificate();
        front
    }

    /// The caller's name; empty if the call names none.
    pub(crate) fn user(&self) -> &str {
        self.caller.as_ref().map_or("", |caller| &caller.user)
    }

    /// Counts and logs the error of a call whose key is not known, if it is a refusal.
    pub(crate) fn report_refusal(&self, method: &'static str, user: &str, status: &Status) {
        if let Some(kind) = refusal_kind(status) {
            let request = RequestFacts { method, user, ..RequestFacts::default() };
            self.connection.report_refusal(kind, request, status.message());
        }
    }

    /// Begins a step of this call, if the call is sampled.
    pub(crate) fn span(&self, name: &'static str) -> Option<Box<OpenSpan>> {
        self.trace.as_ref().map(|parent| parent.begin_step(name))
    }

    /// A front for one call of this client, with a known caller.
    #[must_use]
    pub fn for_caller(&self, caller: Option<Caller>) -> Self {
        let principal = match &caller {
            _ if caller == self.caller => self.client.principal,
            Some(caller) => self.principal_of(&caller.user),
            None => self.connection.owner.without_token(),
        };
        Self {
            backend: Arc::clone(&self.backend),
            settings: Arc::clone(&self.settings),
            metrics: Arc::clone(&self.metrics),
            admission: Arc::clone(&self.admission),
            client: Claimant { principal, ..self.client },
            connection: Arc::clone(&self.connection),
            leases: Arc::clone(&self.leases),
            authenticator: Arc::clone(&self.authenticator),
            caller,
            certified: OnceLock::new(),
            token: None,
            reuses_token: false,
            subject: Subject::new(),
            trace: self.trace.clone(),
            levels: self.levels.clone(),
            counters: Arc::clone(&self.counters),
            freshness: self.freshness.clone(),
            is_for_probe: self.is_for_probe,
        }
    }

    /// A front for a probe.
    #[must_use]
    pub(crate) fn for_probe(&self) -> Self {
        let front = self.for_client();
        let client = Claimant { principal: Principal::PROBE, ..front.client };
        Self { client, freshness: None, is_for_probe: true, ..front }
    }

    /// The clients' current use of each of the [`Limits`](crate::Limits), by its name. All are zero
    /// when no client has a request.
    pub fn loads(&self) -> Vec<(&'static str, Load)> {
        let watches = self.backend.watches();
        let streams = watches.stats().streams;
        let held = Load { used: watches.held_bytes(), waiting: 0 };
        let streams = Load { used: streams as u64, waiting: 0 };
        let watched = [("watch_bytes", held), ("watch_streams", streams)];
        self.admission.loads(&self.connection.transport).into_iter().chain(watched).collect()
    }

    /// Resolves once this member serves clients. Every request awaits it first.
    ///
    /// # Errors
    /// Those of [`Backend::ready`]; [`ServerError::TooManyRequests`] beyond the principal's share.
    pub async fn ready(&self) -> Result<(), ServerError> {
        self.backend.note_call();
        // The common case needs no boxed future.
        if self.backend.catching_up().is_none() {
            return Ok(());
        }
        // No read is at its barrier yet, so those places are free. The wait is bounded in time, and
        // a wait for a place would lengthen it.
        let take = || self.admission.barriers.try_acquire_in_share(self.client, 1);
        let place = self.is_divided().then(|| take().ok_or(ServerError::TooManyRequests));
        let _place = place.transpose()?;
        self.backend.ready().await
    }

    /// A header at the newest revision applied here.
    pub(crate) fn header(&self) -> ResponseHeader {
        self.header_at(self.backend.reader().revision())
    }

    /// A header at `revision`.
    pub(crate) fn header_at(&self, revision: i64) -> ResponseHeader {
        let identity = self.backend.identity();
        ResponseHeader {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            revision,
            raft_term: self.backend.raft_term(),
        }
    }

    /// Fills in the header fields that the key space does not know, and keeps its revision. A
    /// missing header is created.
    pub(crate) fn complete(&self, header: &mut Option<ResponseHeader>) {
        *header = Some(match header {
            Some(known) => self.header_at(known.revision),
            None => self.header(),
        });
    }

    /// Proposes a command, and waits until this member has applied it. A large reply comes with its
    /// memory permit.
    ///
    /// The command is refused if it is too large, not permitted, over its user's rate, or would
    /// block the apply thread for too long. Otherwise it waits for its principal's turn. After
    /// a timeout the outcome is unknown: the entry may still be committed.
    pub(crate) async fn propose(
        &self,
        command: Command,
    ) -> Result<PermittedResponse<Reply>, ServerError> {
        let admitting = self.span("front.admit");
        let bytes = command.record_len();
        if bytes > self.settings.max_request_bytes {
            return Err(ServerError::RequestTooLarge);
        }
        // The state machine checks the permission again, and its decision counts. This check keeps
        // an unauthorized caller from using log space, and from learning anything from a command's
        // cost.
        self.permit_stored(&command, |access, command| access.proposal(command)).await?;
        let mut charge = self.hold_to_limits(&command, bytes).await?;
        // With sites, another cluster may own the keys and execute the write.
        let ticket = match self.route(&command).await? {
            WriteRoute::Here(ticket) => ticket,
            WriteRoute::Forwarded(reply) => {
                // It has stored nothing here, and costs its size.
                if let Some(charge) = charge {
                    charge.settle(crate::rate_clock_ns, 0);
                }
                return Ok(PermittedResponse { response: *reply, permit: None });
            }
        };
        // The caller goes into the entry, so that every member checks the permission against the
        // same state and reaches the same result.
        let command = match &self.caller {
            Some(caller) => Command::By(caller.clone(), Box::new(command)),
            None => command,
        };
        // The backend polls `admit`, so that the wait for admission counts toward its timeout.
        let mut permit = None;
        let admit = async {
            // The span of the admission ends with the wait for the permits.
            let _ends_with_this_block = admitting;
            let mut costly = CostPermits::default();
            if quorate_etcd_kv::is_costly(&command) {
                (costly, permit) = Box::pin(self.admit_costly(&command)).await?;
                charge = rates::charge_kept(charge, costly.cost.kept_bytes)?;
            }
            // This permit bounds the memory of all proposals in flight.
            let weight = PROPOSAL_BYTES + bytes as u64 + costly.cost.kept_bytes;
            let permit = self.admission.proposals.acquire(self.proposer(&costly), weight)?.await;
            Ok(Admitted { charge, ..self.admitted(permit, costly) })
        };
        let timer = self.metrics.time_request(command.name());
        let answer = timer.end(self.backend.propose(&command, pin!(admit)).await)?;
        // The command has been applied, so no later error may look like a refusal: a client would
        // retry, and the write would take effect twice.
        layers::confirm(ticket).await.map_err(ServerError::after_apply)?;
        let Reply::Cut(cut) = answer else {
            return Ok(PermittedResponse { response: answer, permit });
        };
        // The transaction's ranges have outgrown the estimate, so the apply loop has left them
        // unread. They are read here, from a view that it has kept, and wait for memory as a large
        // read does. The old permit goes first, so that the call does not wait for memory that it
        // holds itself.
        drop(permit);
        let completed = Box::pin(self.short_or_long(|| Ok(cut.complete()))).await;
        let PermittedResponse { response: answer, permit } =
            completed.map_err(ServerError::after_apply)?;
        Ok(PermittedResponse { response: Reply::Txn(answer), permit })
    }

    /// The claimant of a proposal. Other tenants wait for the permits of an expensive write, so
    /// such a write does not queue behind its connection's backlog, but as a connection of its own.
    fn proposer(&self, costly: &CostPermits) -> Claimant {
        if costly.heavy.is_empty() || !self.is_divided() {
            return self.client;
        }
        Claimant { connection: !self.client.connection, ..self.client }
    }

    /// Bundles the permits that a proposal holds until its answer with the limit of its reply.
    fn admitted(&self, permit: Permit, CostPermits { cost, heavy }: CostPermits) -> Admitted {
        // The pairs that the command reads may have grown by the time it is applied, so the limit
        // has some slack. Ranges beyond it are read after the commit.
        let estimate = usize::try_from(cost.reply_bytes).unwrap_or(usize::MAX);
        let reply_bytes_max = estimate.saturating_add(self.settings.max_request_bytes);
        let ClientInfo { remote, common_name, .. } = &self.connection.info;
        let is_named = self.caller.as_ref().is_some_and(|it| !it.user.is_empty());
        Admitted {
            address: *remote,
            common_name: common_name.as_ref().filter(|_| !is_named).cloned(),
            _room: permit,
            _heavy: heavy,
            reply_bytes_max,
            kept_bytes: cost.kept_bytes,
            charge: None,
            trace: self.trace.clone(),
        }
    }

    /// Estimates what a command will scan, return and rewrite, and acquires the permits for that. A
    /// command that scans many keys is admitted alone, and one with a large response when there is
    /// memory for it. A command beyond the limits is refused. The last permit is the response's.
    async fn admit_costly(
        &self,
        command: &Command,
    ) -> Result<(CostPermits, Option<Box<AnswerPermit>>), ServerError> {
        let limits = &self.settings.limits;
        let bytes_max = limits.write_reads_bytes_max;
        let most = Cost {
            keys: limits.txn_keys_max,
            steps: limits.write_steps_max,
            reply_bytes: bytes_max,
            kept_bytes: bytes_max,
            ..Cost::default()
        };
        let begin = || Ok(self.backend.reader().long_cost(command, most));
        let cost = self.short_or_long(begin).await?.response;
        if cost.keys > most.keys {
            return Err(ServerError::TxnTooHeavy(most.keys));
        }
        if cost.reply_bytes.max(cost.kept_bytes) > bytes_max {
            return Err(ServerError::ReadsTooMuch(bytes_max));
        }
        let Admission { heavy_txns, warm, scans, write_steps, kept_pairs, .. } = &*self.admission;
        let steps = cost.steps.max(cost.keys);
        let is_large = cost.reply_bytes >= LARGE_BYTES as u64;
        let answer = if is_large || cost.tells_gone {
            // The response may be large by the time it is applied, so it gets a permit that grows
            // with it.
            let weight = if is_large { cost.reply_bytes } else { 0 };
            let lane = warm.bytes.acquire_without_place(self.client, weight).await;
            let mut memory = self.connection.account.reservation();
            if weight > limits.reserved_answer_bytes() {
                let bytes = usize::try_from(weight).unwrap_or(usize::MAX);
                let reserved = memory.reserve(bytes.saturating_mul(ANSWER_COPIES)).await;
                reserved.map_err(|cause| self.lacks_memory(cause, ANSWER_COPIES))?;
            }
            Some(Box::new(AnswerPermit { lane, memory }))
        } else {
            None
        };
        if steps > LIGHT_STEPS_MAX && self.is_divided() {
            scans.admit(self.client, steps).await;
        }
        // These permits come last. The waits above may last as long as this principal's slowest
        // client reads, and holding them meanwhile would block the writes of others.
        let mut heavy = Vec::new();
        if cost.keys >= limits.heavy_txn_keys {
            heavy.push(heavy_txns.acquire(self.client, 1)?.await);
        }
        if cost.kept_pairs > 0 {
            heavy.push(kept_pairs.acquire(self.client, cost.kept_pairs)?.await);
        }
        if steps > LIGHT_STEPS_MAX {
            heavy.push(write_steps.acquire(self.client, steps)?.await);
        }
        Ok((CostPermits { cost, heavy }, answer))
    }

    /// Waits until the local state may serve a read. A linearizable read waits at a read barrier
    /// (Raft thesis, section 6.4). A serializable one does not wait, unless the state may be older
    /// than the configured bound.
    pub(crate) async fn wait_until_readable(&self, serializable: bool) -> Result<(), ServerError> {
        // A witness has no keys, and would answer as if none existed.
        if self.backend.is_witness() && !self.is_for_probe {
            return Err(ServerError::Witness);
        }
        // A failed liveness probe would only cause restarts. Other probes fail at the barrier.
        if let Some(refusal) = self.backend.read_refusal().filter(|_| !self.is_for_probe) {
            return Err(refusal);
        }
        let _span = if serializable { None } else { self.span("raft.read_index") };
        match &self.freshness {
            Some(freshness) => {
                let barrier = async { self.read_barrier().await };
                Box::pin(freshness.wait_until_fresh(serializable, barrier)).await
            }
            None if serializable => Ok(()),
            None => self.read_barrier().await,
        }
    }

    /// Waits at a read barrier. In a divided cluster, one principal's reads cannot fill the queue.
    pub(crate) fn read_barrier(&self) -> BoxFuture<'_, Result<(), ServerError>> {
        if !self.is_divided() {
            return self.backend.read_barrier();
        }
        Box::pin(async {
            let _place = self.admission.barriers.acquire_without_place(self.client, 1).await;
            self.backend.read_barrier().await
        })
    }

    /// A number that distinguishes watch streams; it may repeat.
    pub(crate) fn next_stream_number(&self) -> u32 {
        self.counters.streams.fetch_add(1, Relaxed)
    }

    /// A positive lease id that no member of this cluster has picked before.
    pub(crate) fn next_lease_id(&self) -> i64 {
        let raw = self.counters.lease_ids.fetch_add(1, Relaxed) & (u64::MAX >> 1);
        i64::try_from(raw).map_or(1, |id| id.max(1))
    }
}

/// The first lease id that a member picks: its member id, then the time, then bits for a counter.
///
/// Two members differ in the first part. A restarted member differs in the second, unless it picked
/// more than 256 ids per millisecond of its uptime. Source: etcd `pkg/idutil/id.go`.
fn first_lease_id(member_id: u64) -> u64 {
    let millis = wall_clock_ms();
    (member_id << 48) | ((millis << 8) & (u64::MAX >> 16))
}

/// Proposes a command and yields the reply of its kind, with a complete header and, if it is large,
/// its memory permit. On an error it returns from the caller.
macro_rules! proposed_with_permit {
    ($front:expr, $kind:ident, $request:expr) => {{
        let $crate::admission::long_work::PermittedResponse { response: answer, permit } =
            $front.propose(quorate_etcd_kv::Command::$kind($request)).await?;
        let quorate_etcd_kv::Reply::$kind(mut response) = answer else {
            return Err($crate::backend::ServerError::Internal(
                "the reply's kind does not match the command".into(),
            ));
        };
        $front.complete(&mut response.header);
        $crate::admission::long_work::PermittedResponse { response, permit }
    }};
}
pub(crate) use proposed_with_permit;

/// As `proposed_with_permit!`, for a reply that is never large.
macro_rules! proposed {
    ($front:expr, $kind:ident, $request:expr) => {
        $crate::front::proposed_with_permit!($front, $kind, $request).response
    };
}
pub(crate) use proposed;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_pick_different_lease_ids() {
        let mask = u64::MAX << 48;
        assert_ne!(first_lease_id(1) & mask, first_lease_id(2) & mask);
    }
}
