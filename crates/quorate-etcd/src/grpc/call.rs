//! One gRPC call: find its method, read its message, let the handler answer, count.

use std::{fmt::Display, future::poll_fn, pin::pin, sync::Arc};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Body;
use prost::Message;
use quorate_kv::auth::AuthChange;
use quorate_proto::etcdserverpb as pb;
use tokio_stream::Stream;
use tonic::{Code, Status};

use super::{
    body::ReplyBody,
    deadline::Deadline,
    deframe::{Counted, Messages},
    encoding::Encoding,
    huge_range,
    leader::{self, LeaderGuard},
    method::{self, Method},
    reply::{self, Streamed},
    segments::Segments,
};
use crate::{
    HandlerBug,
    accounts::Charge,
    auth::{audit::Audited, gate::Credentials},
    backend::{Backend, ServerError},
    errors::EtcdError,
    fair::Permit,
    front::Front,
    handle::{
        auth, cluster, election, health, inspect, kv,
        lease::{self, KeepAlives},
        lock, maintenance, range_stream,
        reflection::Reflection,
        snapshot, upgrade,
        watch::WatchSession,
    },
    long_work::{Paced, Roomy},
};

/// Answers a gRPC call.
pub(crate) async fn serve<B, T>(front: Arc<Front<B>>, request: Request<T>) -> Response<ReplyBody>
where
    B: Backend,
    T: Body<Data = Bytes> + Send + Unpin + 'static,
    T::Error: Display,
{
    let Some(method) = Method::from_path(request.uri().path()) else {
        let text = method::unknown(request.uri().path());
        return reply::refusal(&Status::new(Code::Unimplemented, text));
    };
    let deadline = match Deadline::of(request.headers()) {
        Ok(deadline) => deadline,
        Err(malformed) => return reply::refusal(&malformed),
    };
    let begun = front.metrics.begin_call(method, request.headers());
    let (front, span) = front.trace_call(method, request.headers());
    let answered = deadline.limit(pin!(answer(Arc::clone(&front), method, request))).await;
    let answered = answered.and_then(|answered| answered);
    front.time_call(method, begun);
    if let Some(span) = span {
        span.end_call(answered.as_ref().err());
    }
    match answered {
        Ok(body) => deadline.response(body),
        Err(status) => {
            tracing::debug!(?method, error = status.message(), "refused a call");
            front.metrics.grpc.handled(method, status.code());
            reply::refusal(&status)
        }
    }
}

/// Reads a call's metadata and runs it.
async fn answer<B, T>(
    front: Arc<Front<B>>,
    method: Method,
    request: Request<T>,
) -> Result<ReplyBody, Status>
where
    B: Backend,
    T: Body<Data = Bytes> + Send + Unpin + 'static,
    T::Error: Display,
{
    let encoding = Encoding::of(request.headers())?;
    let needs_leader = leader::is_required(request.headers());
    let (credentials, body) = (Credentials::of(&request), request.into_body());
    if !method.is_probe()
        && let Err(error) = front.ready().await
    {
        let lacks_leader = needs_leader && front.backend.leaderless_for().is_some();
        return Err(if lacks_leader { ServerError::NoLeader } else { error }.into());
    }
    let front = if credentials.is_some() || method.is_audited() {
        Arc::new(front.for_call(method, credentials).await)
    } else {
        front
    };
    let audited = method.is_audited().then(|| Audited::begin(&front, method));
    let mut charge = None;
    let answer =
        Call { front, method, needs_leader, encoding, body, charge: &mut charge }.run().await;
    if let Some(audited) = audited {
        audited.end(answer.as_ref().err());
    }
    // A stream may keep its request for as long as it lasts.
    Ok(match (answer?, charge) {
        (ReplyBody::Stream(body), Some(charge)) => {
            ReplyBody::Stream(Box::pin(body.map_frame(move |frame| {
                let _kept = &charge;
                frame
            })))
        }
        (body, _) => body,
    })
}

/// A call whose message is not read yet.
struct Call<'c, B, T> {
    front: Arc<Front<B>>,
    method: Method,
    needs_leader: bool,
    encoding: Encoding,
    body: T,
    /// For its message, until it is answered.
    charge: &'c mut Option<Charge>,
}

impl<B, T> Call<'_, B, T>
where
    B: Backend,
    T: Body<Data = Bytes> + Send + Unpin + 'static,
    T::Error: Display,
{
    /// The hot methods first; the others share one boxed future, so that they do not make every call's larger.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the next function has the other methods")]
    async fn run(self) -> Result<ReplyBody, Status> {
        if self.front.backend.is_witness() && self.method.needs_data() {
            return Err(ServerError::Witness.into());
        }
        if self.needs_leader && self.front.backend.leaderless_for().is_some() {
            return Err(EtcdError::NoLeader.into());
        }
        let front = Arc::clone(&self.front);
        let method = self.method;
        front.enter(method).await?;
        match method {
            Method::Range => {
                let request = self.message().await?;
                let kept_bytes_max = front.settings.limits.range_kept_bytes_max;
                let Roomy { answer, room } =
                    kv::range_into(&front, request, kept_bytes_max).await?;
                let body = match answer.rest {
                    None => roomy(&front, Segments::into_range(answer.pairs, &answer.end), room),
                    Some(rest) => huge_range::body(&front, answer.pairs, *rest, &answer.end, room)?,
                };
                front.metrics.grpc.handled(method, Code::Ok);
                Ok(body)
            }
            Method::Put => {
                let request = self.message().await?;
                Ok(done(&front, method, &kv::put(&front, request).await?))
            }
            Method::Txn => {
                let request = self.message().await?;
                Ok(done_roomy(&front, method, kv::txn_with_room(&front, request).await?))
            }
            Method::Watch => {
                let guard = self.guard();
                let session = WatchSession::new(&front, self.messages()).into_messages();
                Ok(stream(&front, method, session, guard))
            }
            Method::LeaseKeepAlive => {
                let guard = self.guard();
                let answers = KeepAlives::new(&front, self.messages());
                Ok(stream(&front, method, answers, guard))
            }
            _ => {
                let rare = Box::pin(self.run_rare());
                let _charge = front.account.charge(size_of_val(&*rare));
                rare.await
            }
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the next function has the other methods")]
    async fn run_rare(self) -> Result<ReplyBody, Status> {
        let front = Arc::clone(&self.front);
        let front = &front;
        let method = self.method;
        Ok(match method {
            Method::DeleteRange => {
                let request = self.message().await?;
                done_roomy(front, method, kv::delete_range_with_room(front, request).await?)
            }
            Method::Compact => {
                done(front, method, &kv::compact(front, self.message().await?).await?)
            }
            Method::LeaseGrant => {
                done(front, method, &lease::grant(front, self.message().await?).await?)
            }
            Method::LeaseRevoke => {
                done(front, method, &lease::revoke(front, self.message().await?).await?)
            }
            Method::LeaseTimeToLive => {
                let request = self.message().await?;
                done_roomy(front, method, lease::time_to_live_with_room(front, request).await?)
            }
            Method::LeaseLeases => {
                done_roomy(front, method, lease::leases(front, self.message().await?).await?)
            }
            Method::Status => {
                done(front, method, &maintenance::status(front, self.message().await?)?)
            }
            Method::Alarm => {
                done(front, method, &maintenance::alarm(front, self.message().await?).await?)
            }
            Method::Defragment => {
                done(front, method, &maintenance::defragment(front, self.message().await?).await?)
            }
            Method::UpgradeStatus => {
                done(front, method, &upgrade::status(front, self.message().await?).await?)
            }
            Method::UpgradeFinalize => {
                done(front, method, &upgrade::finalize(front, self.message().await?).await?)
            }
            Method::Downgrade => {
                done(front, method, &maintenance::downgrade(front, &self.message().await?)?)
            }
            Method::MoveLeader => {
                done(front, method, &maintenance::move_leader(front, self.message().await?).await?)
            }
            Method::Hash => {
                done(front, method, &maintenance::hash(front, self.message().await?).await?)
            }
            Method::HashKv => {
                done(front, method, &maintenance::hash_kv(front, self.message().await?).await?)
            }
            Method::MemberList => {
                done(front, method, &cluster::member_list(front, self.message().await?).await?)
            }
            Method::MemberAdd => {
                done(front, method, &cluster::member_add(front, self.message().await?).await?)
            }
            Method::MemberRemove => {
                done(front, method, &cluster::member_remove(front, self.message().await?).await?)
            }
            Method::MemberUpdate => {
                done(front, method, &cluster::member_update(front, self.message().await?).await?)
            }
            Method::MemberPromote => {
                done(front, method, &cluster::member_promote(front, self.message().await?).await?)
            }
            _ => return self.run_rarest().await,
        })
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the next function has the other methods")]
    async fn run_rarest(self) -> Result<ReplyBody, Status> {
        let front = Arc::clone(&self.front);
        let front = &front;
        let method = self.method;
        let guard = self.guard();
        Ok(match method {
            Method::RangeStream => {
                let chunks = range_stream::range_stream(front, self.message().await?).await?;
                stream(front, method, chunks, guard)
            }
            Method::Snapshot => {
                front.audit(format_args!("snapshot save"));
                let pieces = snapshot::snapshot(front, self.message().await?).await?;
                stream(front, method, pieces, guard)
            }
            Method::Lock => done(front, method, &lock::lock(front, self.message().await?).await?),
            Method::Unlock => {
                done(front, method, &lock::unlock(front, self.message().await?).await?)
            }
            Method::Campaign => {
                done(front, method, &election::campaign(front, self.message().await?).await?)
            }
            Method::Proclaim => {
                done(front, method, &election::proclaim(front, self.message().await?).await?)
            }
            Method::Leader => {
                done(front, method, &election::leader(front, self.message().await?).await?)
            }
            Method::Observe => {
                let leaders = election::observe(front, &self.message().await?);
                stream(front, method, leaders, guard)
            }
            Method::Resign => {
                done(front, method, &election::resign(front, self.message().await?).await?)
            }
            Method::HealthCheck => {
                let known = health::check(front, &self.message().await?);
                let unknown = || Status::new(Code::NotFound, "unknown service");
                done(front, method, &known.ok_or_else(unknown)?)
            }
            Method::HealthList => done(front, method, &health::list(front, &self.message().await?)),
            Method::HealthWatch => {
                let changes = health::watch(front, &self.message().await?);
                stream(front, method, changes, guard)
            }
            Method::Reflection | Method::ReflectionAlpha => {
                stream(front, method, Reflection(self.messages()), guard)
            }
            Method::InspectRaft => {
                done(front, method, &inspect::raft(front, self.message().await?).await?)
            }
            Method::InspectNetwork => {
                done(front, method, &inspect::network(front, self.message().await?))
            }
            Method::Authenticate => {
                done(front, method, &auth::authenticate(front, self.message().await?).await?)
            }
            Method::AuthStatus => {
                done(front, method, &auth::status(front, self.message().await?).await?)
            }
            Method::UserGet => {
                done(front, method, &auth::user(front, self.message().await?).await?)
            }
            Method::UserList => {
                done(front, method, &auth::users(front, self.message().await?).await?)
            }
            Method::RoleGet => {
                done(front, method, &auth::role(front, self.message().await?).await?)
            }
            Method::RoleList => {
                done(front, method, &auth::roles(front, self.message().await?).await?)
            }
            _ => done(front, method, &auth::change(front, self.auth_change().await?).await?),
        })
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the functions before have the other methods"
    )]
    async fn auth_change(self) -> Result<AuthChange, Status> {
        let (front, method) = (Arc::clone(&self.front), self.method);
        Ok(match method {
            Method::AuthEnable | Method::AuthDisable => {
                self.message::<()>().await?;
                AuthChange::Enable(method == Method::AuthEnable)
            }
            Method::UserAdd => auth::new_user(&front, self.message().await?).await?,
            Method::UserChangePassword => auth::new_password(&front, self.message().await?).await?,
            Method::UserDelete => {
                AuthChange::UserDelete(self.message::<pb::AuthUserDeleteRequest>().await?.name)
            }
            Method::RoleAdd => {
                AuthChange::RoleAdd(self.message::<pb::AuthRoleAddRequest>().await?.name)
            }
            Method::RoleDelete => {
                AuthChange::RoleDelete(self.message::<pb::AuthRoleDeleteRequest>().await?.role)
            }
            Method::UserGrantRole => AuthChange::UserGrantRole(self.message().await?),
            Method::UserRevokeRole => AuthChange::UserRevokeRole(self.message().await?),
            Method::RoleGrantPermission => AuthChange::RoleGrantPermission(self.message().await?),
            Method::RoleRevokePermission => AuthChange::RoleRevokePermission(self.message().await?),
            other => return Err(Status::unimplemented(format!("{other:?} has no handler"))),
        })
    }

    /// The call's only message. A client can hold it back for as long as it likes, so its caller is
    /// checked again if it was not there at once.
    async fn message<M: Message + Default>(self) -> Result<M, Status> {
        let (front, mut has_waited) = (Arc::clone(&self.front), false);
        let (message, charge) = {
            let mut read =
                pin!(Messages::new(self.body, self.front, self.encoding).single(self.method));
            let noting_waits = poll_fn(|cx| {
                let polled = read.as_mut().poll(cx);
                has_waited |= polled.is_pending();
                polled
            });
            noting_waits.await?
        };
        *self.charge = charge;
        has_waited &= !front.backend.makes(HandlerBug::CheckedAtHeadersOnly);
        if has_waited && front.backend.reader().auth().is_enabled() {
            Box::pin(front.enter_again(self.method)).await?;
        }
        Ok(message)
    }

    /// The call's messages, as they come.
    fn messages<M>(self) -> Counted<B, T, M> {
        Counted::new(Messages::new(self.body, self.front, self.encoding), self.method)
    }

    /// A guard over the leader, if the call asked for one.
    fn guard(&self) -> Option<LeaderGuard<B>> {
        self.needs_leader.then(|| LeaderGuard::new(&self.front))
    }
}

/// Counts and encodes the answer to a unary call.
fn done<B: Backend, M: Message + 'static>(
    front: &Front<B>,
    method: Method,
    answer: &M,
) -> ReplyBody {
    front.metrics.grpc.handled(method, Code::Ok);
    reply::message(answer)
}

/// The same, of one that may be large.
fn done_roomy<B: Backend, M: Message + 'static>(
    front: &Front<B>,
    method: Method,
    Roomy { answer, room }: Roomy<M>,
) -> ReplyBody {
    front.metrics.grpc.handled(method, Code::Ok);
    let mut message = Segments::default();
    message.push_framed(&answer);
    roomy(front, message, room)
}

/// The answer to a unary call, which may be large.
fn roomy<B: Backend>(front: &Front<B>, message: Segments, room: Option<Permit>) -> ReplyBody {
    match room {
        Some(room) => reply::large(message, room, front.patience()),
        None => ReplyBody::Message(message),
    }
}

/// Streams the answer to a call.
fn stream<B, S, M, E>(
    front: &Arc<Front<B>>,
    method: Method,
    messages: S,
    guard: Option<LeaderGuard<B>>,
) -> ReplyBody
where
    B: Backend,
    S: Stream<Item = Result<M, E>> + Paced + Send + Unpin + 'static,
    M: Message + 'static,
    E: Into<Status> + 'static,
{
    ReplyBody::Stream(Box::pin(Streamed::new(front, method, messages, guard)))
}
