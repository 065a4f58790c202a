//! The service `quorate.Signed`: orders clients' signed requests, and signs this member's replies.
//!
//! The checks here only keep useless requests out of the log; the state machine decides. An error
//! status is this member's own opinion, and a client never takes it as a request's outcome.
//! `answers` computes a reply through a `port`, `large` bounds large ones' memory, and `watch`
//! serves a signed watch.

pub(crate) mod answers;
mod large;
pub(crate) mod port;
mod watch;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorate_bft::REQUEST_BYTES_MAX;
use quorate_calls::rules;
use quorate_etcd_api::{
    Front, ReaderThreads,
    backend::{Backend, ServerError},
    handle::retention,
    layers::BackendLayers,
    serve::{Running, ServeConfig, ServeError, serve},
};
use quorate_etcd_kv::{AutoCompaction, Command, RequestError};
use quorate_etcd_signed::wire::{
    Action, Ask, Confirmation, Envelope, Operation, Operations, REPLY_BYTES_MAX, REVOKED_BODY,
    RequestId, SUBMIT_PATH, Statement, Submission, WATCH_PATH, view_id,
};
use quorate_keys::signing::{SigningError, UserClaims};
use quorate_rpc::{
    CallFuture, Service, ServiceLimits, ServiceSpec, Status,
    admission::Claimant,
    grpc::{CallReply, GrpcCall, MethodSpec},
};
use tokio::time::timeout;

use self::large::{LargeReplies, SMALL_REPLY_BYTES_MAX};
use crate::{
    backend::internal,
    outcomes::Kept,
    request::{HEAD_BYTES, Request, Traits},
    shared::BftHandle,
    state::{BLOCK_OPERATIONS_MAX, Certificates, has_run, is_revoked},
};

/// Serves etcd's API and signed requests for the member behind `handle`. The function is not generic, so the backend is
/// compiled here and not in callers.
///
/// # Errors
/// [`ServeError::Listen`] names the address that failed.
pub fn serve_bft_clients(handle: BftHandle, config: &ServeConfig) -> Result<Running, ServeError> {
    let mut config = config.clone();
    config.services.push(Arc::new(SignedService::new(handle.clone(), &config)));
    serve(handle, &config)
}

#[derive(Debug)]
struct SignedService {
    handle: BftHandle,
    /// Serves the watches, and has the readers that wait for the disk.
    front: Front,
    certificates: Mutex<Certificates>,
    large: LargeReplies,
    max_txn_ops: usize,
}

impl SignedService {
    fn new(handle: BftHandle, config: &ServeConfig) -> Self {
        let front =
            Front::new(handle.clone(), config.settings.clone(), Arc::clone(&config.metrics));
        Self {
            front: front.with_readers(Arc::new(ReaderThreads)),
            certificates: Mutex::new(Certificates::new(&handle.0.keys)),
            large: LargeReplies::new(&config.settings.limits, handle.0.config.request_timeout()),
            max_txn_ops: config.settings.max_txn_ops,
            handle,
        }
    }

    async fn submit(&self, ask: Ask, client: Claimant) -> Result<CallReply, ServerError> {
        self.handle.ready().await?;
        let malformed = |_| ServerError::Refused("an id or a nonce has 32 bytes".into());
        let (id, request) = match ask {
            Ask::Await(id) => ((*id).try_into().map_err(malformed)?, None),
            Ask::OrderView(nonce) => {
                (view_id(&nonce), Some(Request::View((*nonce).try_into().map_err(malformed)?)))
            }
            Ask::Order(envelope) => {
                let (id, statement, claims) = self.verify(&envelope)?;
                if self.is_revoked(client, &claims).await? {
                    return Box::pin(self.refuse_for_good(client, &id, &statement)).await;
                }
                let encoded = Bytes::from(envelope.encode_to_vec());
                if HEAD_BYTES + encoded.len() > REQUEST_BYTES_MAX {
                    return Err(ServerError::RequestTooLarge);
                }
                self.check_retention(&statement).await?;
                if !self.handle.0.admits_growth(|| encoded.len()) && grows(&statement) {
                    return Err(RequestError::NoSpace.into());
                }
                (id, Some(Request::Signed(encoded)))
            }
        };
        #[cfg(any(feature = "mutants", test))]
        if self.handle.0.outcomes.lies.load(Relaxed) {
            let lie = crate::liar::signed::answer(&self.handle, request).await;
            return Ok(CallReply::message(&self.sign(lie, &id, 0)?));
        }
        let confirm = async {
            let kept = self.result(id, request).await?;
            if let Some(reply) = self.confirmation(client, &kept, SMALL_REPLY_BYTES_MAX).await? {
                return Ok(CallReply::message(&reply));
            }
            let build = async {
                let reply = self.confirmation(client, &kept, REPLY_BYTES_MAX).await?;
                reply.ok_or_else(|| internal("a reply exceeds its limit"))
            };
            let reply = self.large.reply(id, client, Box::pin(build)).await?;
            Ok(CallReply::pieces(self.large.send(reply)))
        };
        let limit = self.handle.0.config.request_timeout();
        timeout(limit, confirm).await.unwrap_or(Err(ServerError::Timeout))
    }

    /// Refuses to order a compaction that cuts into a protected retention. No member can lower the
    /// revision that a client has signed.
    async fn check_retention(&self, statement: &Statement) -> Result<(), ServerError> {
        if self.handle.protected_retention().is_none() {
            return Ok(());
        }
        let revision = |it| if let Command::Compaction(it) = it { Some(it.revision) } else { None };
        let Some(asked) = commands(statement).filter_map(revision).max() else { return Ok(()) };
        self.handle.read_barrier().await?;
        let retention = self.handle.protected_retention().unwrap_or(AutoCompaction::Off);
        let reader = self.handle.reader();
        let floor = tokio::task::spawn_blocking(move || retention::floor(retention, &reader));
        if asked > floor.await.map_err(internal)?? {
            return Err(ServerError::Refused(
                "with --protect-retention, a signed compaction must not cut into the retention: \
                 leave it to automatic compaction, or shorten auto-compaction-retention"
                    .into(),
            ));
        }
        Ok(())
    }

    /// The signed reply; `None` if its responses need more than `bytes_max`.
    async fn confirmation(
        &self,
        client: Claimant,
        kept: &Kept,
        bytes_max: usize,
    ) -> Result<Option<Confirmation>, ServerError> {
        let begin = || {
            let handle = self.handle.clone();
            let kept = Arc::clone(kept);
            async move { answers::body(&handle, &kept, bytes_max).await }
        };
        let body = if answers::waits_for_members(kept) {
            Box::pin(begin()).await?
        } else {
            self.front.read_in_slices(client, begin).await??
        };
        let Some(body) = body else { return Ok(None) };
        let mut reply = Confirmation { body, ..Confirmation::default() };
        if kept.0.statement.is_none() {
            let shared = &self.handle.0;
            reply.certificate = Bytes::copy_from_slice(shared.keys.certificate.as_bytes());
            reply.max_request_bytes = shared.config.max_request_bytes.into();
            reply.max_txn_ops = self.max_txn_ops as u64;
        }
        self.sign(reply, &kept.0.id, 0).map(Some)
    }

    /// Waits for the result of the request `id`, and orders it if it is given.
    async fn result(&self, id: RequestId, request: Option<Request>) -> Result<Kept, ServerError> {
        let mut result = self.handle.0.outcomes.wait(id)?;
        if let Some(request) = request {
            // A result is published before the member that ordered it is answered.
            tokio::select! {
                biased;
                kept = &mut result => return kept.map_err(|_| ServerError::Stopped),
                ordered = self.handle.order(request, async { Ok(None) }) => drop(ordered?),
            }
        }
        result.await.map_err(|_| ServerError::Stopped)
    }

    fn verify(
        &self,
        envelope: &Envelope,
    ) -> Result<(RequestId, Statement, UserClaims), ServerError> {
        let refused = |why: &str| Err(ServerError::Refused(why.into()));
        let invalid = |error| ServerError::Refused(format!("the user's key is refused: {error}"));
        let shared = &self.handle.0;
        let Ok(statement) = Statement::decode(envelope.statement.clone()) else {
            return refused("the signed request is malformed");
        };
        let nonce = shared.published.lock().nonce;
        if *statement.genesis != nonce.unwrap_or_else(|| shared.origin.genesis_hash()) {
            return refused("the request is signed for another founding of the cluster");
        }
        let claims = self.certificates.lock().claims(&statement.certificate).map_err(invalid)?;
        if shared.keys.requires_post_quantum && !claims.key.suite().is_post_quantum() {
            return Err(invalid(SigningError::NotPostQuantum("signing key")));
        }
        let id = envelope.verify(&claims.key).map_err(invalid)?;
        if !claims.is_administrator && !shared.outcomes.are_required.load(Relaxed) {
            return refused("the cluster does not take signed requests yet");
        }
        Ok((id, statement, claims))
    }

    async fn is_revoked(&self, client: Claimant, claims: &UserClaims) -> Result<bool, ServerError> {
        let begin = || {
            let reader = self.handle.reader();
            let claims = claims.clone();
            async move { is_revoked(&**reader.view(), &claims).map_err(internal) }
        };
        self.front.read_in_slices(client, begin).await?
    }

    /// Refuses a revoked key's statement. The refusal is signed only if the statement has not run.
    async fn refuse_for_good(
        &self,
        client: Claimant,
        id: &RequestId,
        statement: &Statement,
    ) -> Result<CallReply, ServerError> {
        let begin = || {
            let reader = self.handle.reader();
            let statement = statement.clone();
            async move { has_run(&**reader.view(), &statement).map_err(internal) }
        };
        let has_run = self.front.read_in_slices(client, begin).await??;
        // The session is forgotten after its deadline, so the clock must not lag behind that read.
        self.handle.read_barrier().await?;
        if has_run || statement.deadline_ms < self.handle.0.published.lock().lease_clock_ms {
            return Err(ServerError::Refused("an administrator has revoked the user's key".into()));
        }
        let refusal = Confirmation { body: REVOKED_BODY.into(), ..Confirmation::default() };
        Ok(CallReply::message(&self.sign(refusal, id, 0)?))
    }

    fn sign(
        &self,
        reply: Confirmation,
        id: &RequestId,
        index: u64,
    ) -> Result<Confirmation, ServerError> {
        let shared = &self.handle.0;
        let member = self.handle.0.origin.member_id();
        Confirmation { member, ..reply }.sign(&shared.keys.key, id, index).map_err(internal)
    }
}

/// The methods of signing clients. The state machine checks each signed operation, and logs an
/// administrator's changes.
pub const SIGNED_METHODS: [MethodSpec; 2] = [
    MethodSpec::unary(
        SUBMIT_PATH,
        rules!(ByRequest Changes Confirms NotProxied Refuses Local Exempt),
    ),
    MethodSpec::bidi_stream(
        WATCH_PATH,
        rules!(ByRequest Never Confirms NotProxied Refuses Local Exempt),
    ),
];

impl Service for SignedService {
    fn spec(&self) -> ServiceSpec {
        ServiceSpec {
            methods: SIGNED_METHODS.into(),
            http_prefixes: Vec::new(),
            limits: ServiceLimits { message_bytes_max: REQUEST_BYTES_MAX, ..Default::default() },
        }
    }

    fn call(self: Arc<Self>, mut call: GrpcCall) -> CallFuture {
        Box::pin(async move {
            let client = call.connection().claimant();
            if call.method().path == WATCH_PATH {
                let mut envelopes = call.messages();
                let first = tokio_stream::StreamExt::next(&mut envelopes).await;
                let envelope =
                    first.ok_or_else(|| Status::internal("the call has no request"))??;
                let replies = Box::pin(self.watch(client, envelope, envelopes)).await?;
                return Ok(CallReply::stream(replies));
            }
            let Submission { ask } = call.message().await?;
            let ask =
                ask.ok_or_else(|| Status::unimplemented("the request is of a later release"))?;
            Ok(self.submit(ask, client).await?)
        })
    }
}

/// Whether a statement can make the state larger.
fn grows(statement: &Statement) -> bool {
    commands(statement).any(|it| Traits::of(&it).is_some_and(|traits| traits.grows))
}

/// The commands of a statement that a block could run.
fn commands(statement: &Statement) -> impl Iterator<Item = Command> + use<> {
    let command = |operation| {
        let Action::Command(command) = Operation::decode(operation).ok()?.action? else {
            return None;
        };
        let fits = Command::operations(&command) <= BLOCK_OPERATIONS_MAX;
        Command::decode(fits.then_some(&command)?).ok()
    };
    let operations = Operations::decode(statement.operations.clone()).unwrap_or_default();
    operations.list.into_iter().filter_map(command)
}
