//! One gRPC call: find its method, read its message, let the handler answer, count.

use std::{future::poll_fn, pin::pin, sync::Arc};

use http::{Request, Response};
use prost::Message;
use quorate_etcd_common::methods::Method;
use quorate_etcd_common::replacement::SUCCESSOR_METADATA;
use quorate_etcd_kv::{auth::AuthChange, is_get};
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_probe::injected;
use quorate_rpc::{
    CallFuture, ReplyBody, RequestBody,
    grpc::{self, CallReply, CallScope, GrpcCall, RequestStream, Segments},
    sampling::TimedRequest,
};
use tonic::{Code, Status};

use super::{
    huge_range,
    leader::{self, LeaderGuard},
    redirect::redirect,
    reply::{self, stream},
    sampled,
    segments::{PushEtcd, framed, framed_get, framed_put, framed_txn},
    txn_size,
};
use crate::{
    HandlerBug,
    admission::long_work::{AnswerPermit, PermittedResponse},
    backend::ServerError,
    errors::EtcdError,
    front::{Front, audit::Audited, gate::Credentials},
    handle::{
        advice, auth, clients, cluster, election, feed, get, health, inspect, kv,
        lease::{self, KeepAlives},
        lock, maintenance, questions, range_stream,
        reflection::Reflection,
        settings, sites, snapshot, standby, tenants, tikv_clients, timeline, upgrade,
        watch::WatchSession,
    },
    sites::LevelMetadata,
};

/// Serves a call that did not come over a socket: one of the gateway or of the simulator.
pub(crate) async fn serve(
    front: Arc<Front>,
    request: Request<RequestBody>,
    common_name: Option<Arc<str>>,
) -> Response<ReplyBody> {
    let path = request.uri().path();
    let Some(method) = Method::from_path(path).and_then(|it| front.metrics.method(it)) else {
        let is_service = |name: &str| Method::ALL.iter().any(|it| it.names().0 == name);
        return grpc::refusal(&grpc::unknown_method(path, is_service));
    };
    let limits = front.settings.service_limits();
    let (scope, call) = match CallScope::begin(method, limits, &front.connection, request.into()) {
        Ok(begun) => begun,
        Err(status) => return grpc::refusal(&status),
    };
    let account = Arc::clone(&front.connection.account);
    let handler = start(front, call, common_name, false);
    let _charge = account.charge(size_of_val(&*handler));
    scope.run(handler).await
}

/// Reads a call's metadata and makes its handler. `common_name` is the user of a call that has no
/// token. `is_direct`: a gRPC client made it, and not the gateway, which serves browsers too.
pub(crate) fn start(
    mut front: Arc<Front>,
    mut call: GrpcCall,
    common_name: Option<Arc<str>>,
    is_direct: bool,
) -> CallFuture {
    let Some(&method) = Method::ALL.get(call.method_index()) else {
        return Box::pin(async { Err(Status::internal("the method is not one of etcd's")) });
    };
    let metadata = &call.metadata;
    front.metrics.count_client_request(method, metadata);
    if let Some(trace) = call.trace.take() {
        let mut traced = front.for_caller(front.caller.clone());
        traced.trace = Some(trace);
        front = Arc::new(traced);
    }
    let credentials = Credentials::of(metadata, common_name);
    let kind = CallKind { method, needs_leader: leader::is_required(metadata), is_direct };
    let levels = match LevelMetadata::of(metadata, method) {
        Ok(None) => return answer_or_redirect(front, kind, credentials, call),
        Ok(Some(levels)) => Arc::new(levels),
        Err(status) => return Box::pin(async { Err(status) }),
    };
    let mut front = front.for_caller(front.caller.clone());
    front.levels = Some(Arc::clone(&levels));
    let reply = answer_or_redirect(Arc::new(front), kind, credentials, call);
    Box::pin(async move { Ok(reply.await?.with_metadata(levels.take_reply())) })
}

/// The facts about a call that its path and metadata give.
#[derive(Clone, Copy)]
struct CallKind {
    method: Method,
    needs_leader: bool,
    is_direct: bool,
}

#[inline]
fn answer_or_redirect(
    front: Arc<Front>,
    kind: CallKind,
    credentials: Option<Credentials>,
    mut call: GrpcCall,
) -> CallFuture {
    if !(kind.is_direct && front.backend.redirects()) {
        return answer(front, kind, credentials, call);
    }
    Box::pin(async move {
        let attempt = redirect(&front, kind.method, &mut call).await?;
        answer(front, kind, credentials, call).await.map_err(|refusal| attempt.refuse(refusal))
    })
}

/// Waits until the member serves, finds the caller, and runs the method.
///
/// A hundred of these futures wait at a time, and each is copied into its box and read again when
/// it wakes. So it holds only the frequent methods, and boxes every rare wait.
fn answer(
    mut front: Arc<Front>,
    kind: CallKind,
    credentials: Option<Credentials>,
    mut call: GrpcCall,
) -> CallFuture {
    let CallKind { method, needs_leader, is_direct } = kind;
    if method == Method::AdviceRead {
        // Its message says whether it waits for the member, and whether it needs a user.
        return Box::pin(async move {
            let request = call.message().await?;
            let answer = advice::read(&front, credentials, needs_leader, request).await;
            // Any user may read, so a caller that is denied has no name.
            let report = |status: &Status| front.report_refusal("AdviceRead", "", status);
            Ok(done(&answer.inspect_err(report)?))
        });
    }
    // A block uses its captures in place, where an `async fn` keeps two copies of each argument.
    Box::pin(async move {
        if !method.is_probe()
            && let Err(error) = front.ready().await
            && !(method.serves_paused_member()
                && matches!(front.backend.consult_peer().await, Ok(Some(_))))
        {
            let lacks_leader = needs_leader && front.backend.leaderless_for().is_some();
            let status = Status::from(if lacks_leader { ServerError::NoLeader } else { error });
            sampled::begin(&front, method, &call).fail(status.message());
            return Err(status);
        }
        if front.check_restore().is_err() && !method.serves_unfinished_restore() {
            Box::pin(front.confirm_restore()).await?;
        }
        let may_be_exempt = is_direct && method == Method::MemberList;
        let exempt = may_be_exempt.then(|| tikv_clients::exempt(&front)).flatten().map(Arc::new);
        let shared = || front.shared_by_calls(method, credentials.as_ref()).cloned();
        if let Some(known) = exempt.or_else(shared) {
            front = known;
        } else if credentials.is_some() || method.is_audited() {
            front = Arc::new(front.for_call(method, credentials).await);
            call.charge_to(front.client.principal);
        }
        let audited = method.is_audited().then(|| Audited::begin(&front, method));
        let mut timed = sampled::begin(&front, method, &call);
        let answer = EtcdCall { front: &front, kind, call: &mut call, timed: &mut timed };
        let answer = answer.run().await;
        sampled::end(&front, method, timed, &answer);
        if let Some(audited) = audited {
            audited.end(answer.as_ref().err());
        }
        // A stream may keep its request for its whole lifetime.
        Ok(answer?.keeping_request(&mut call))
    })
}

/// A call whose message has not been read yet.
struct EtcdCall<'c, 't> {
    front: &'c Arc<Front>,
    kind: CallKind,
    call: &'c mut GrpcCall,
    timed: &'c mut TimedRequest<'t>,
}

impl EtcdCall<'_, '_> {
    /// The hot methods first; the others share one boxed future, so that they do not make every
    /// call's larger.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the next function has the other methods")]
    async fn run(self) -> Result<CallReply, Status> {
        let front = self.front;
        let CallKind { method, needs_leader, is_direct } = self.kind;
        front.check_witness(method.rules())?;
        if needs_leader && front.backend.leaderless_for().is_some() {
            return Err(EtcdError::NoLeader.into());
        }
        front.enter(method).await?;
        match method {
            Method::Range => {
                let request = self.message().await?;
                if is_get(&request) && !tikv_clients::reads_safe_point(front, &request) {
                    let PermittedResponse { response, permit } = get::get(front, &request).await?;
                    return Ok(permitted_reply(front, framed_get(response), permit));
                }
                Box::pin(range(front, is_direct, request)).await
            }
            Method::Put => {
                Ok(CallReply::framed(framed_put(kv::put(front, self.message().await?).await?)))
            }
            Method::Txn => {
                let PermittedResponse { response, permit } =
                    kv::txn_with_permit(front, self.message().await?).await?;
                Ok(permitted_reply(front, framed_txn(response), permit))
            }
            Method::Watch => {
                let guard = self.guard();
                let session = WatchSession::new(front, self.messages()).into_messages();
                Ok(stream(front, method, session, guard))
            }
            Method::LeaseKeepAlive => {
                let guard = self.guard();
                let answers = KeepAlives::new(front, self.messages());
                Ok(stream(front, method, answers, guard))
            }
            _ => {
                let rare = Box::pin(self.run_rare());
                let _charge = front.connection.account.charge(size_of_val(&*rare));
                rare.await
            }
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the next function has the other methods")]
    async fn run_rare(self) -> Result<CallReply, Status> {
        let front = self.front;
        let method = self.kind.method;
        Ok(match method {
            Method::DeleteRange => {
                let request = self.message().await?;
                done_permitted(front, kv::delete_range_with_permit(front, request).await?)
            }
            Method::Compact => done(&kv::compact(front, self.message().await?).await?),
            Method::LeaseGrant => done(&lease::grant(front, self.message().await?).await?),
            Method::LeaseRevoke => done(&lease::revoke(front, self.message().await?).await?),
            Method::LeaseTimeToLive => {
                let request = self.message().await?;
                done_permitted(front, lease::time_to_live_with_permit(front, request).await?)
            }
            Method::LeaseLeases => {
                done_permitted(front, lease::leases(front, self.message().await?).await?)
            }
            Method::Status => {
                let request = self.message().await?;
                done(&front.look_up(&request, |front, it| maintenance::status(front, *it)).await??)
            }
            Method::Alarm => done(&maintenance::alarm(front, self.message().await?).await?),
            Method::Defragment => {
                done(&maintenance::defragment(front, self.message().await?).await?)
            }
            Method::FeedRead => done(&feed::read(front, self.message().await?).await?),
            Method::UpgradeStatus => done(&upgrade::status(front, self.message().await?).await?),
            Method::UpgradeFinalize => {
                done(&upgrade::finalize(front, self.message().await?).await?)
            }
            Method::StandbyCall => done(&standby::call(front, self.message().await?).await?),
            Method::TimelineCall => done(&timeline::call(front, self.message().await?).await?),
            Method::SettingsCall => done(&settings::call(front, self.message().await?).await?),
            Method::TenantsList => done(&tenants::list(front, self.message().await?).await?),
            Method::TenantsChange => done(&tenants::change(front, self.message().await?).await?),
            Method::SitesAdmin => sites::admin(front, self.message().await?).await?,
            Method::Downgrade => done(&maintenance::downgrade(front, self.message().await?).await?),
            Method::MoveLeader => {
                done(&maintenance::move_leader(front, self.message().await?).await?)
            }
            Method::Hash => done(&maintenance::hash(front, self.message().await?).await?),
            Method::HashKv => done(&maintenance::hash_kv(front, self.message().await?).await?),
            Method::MemberList => done(&cluster::member_list(front, self.message().await?).await?),
            Method::MemberAdd => done(&cluster::member_add(front, self.message().await?).await?),
            Method::MemberRemove => {
                let is_forced = self.is_forced();
                let successor = self.call.metadata.get(SUCCESSOR_METADATA).map(|urls| {
                    String::from_utf8_lossy(urls.as_bytes()).split(',').map(Into::into).collect()
                });
                let request = self.message().await?;
                done(&match successor {
                    None => cluster::member_remove_as(front, request, is_forced).await?,
                    Some(urls) => {
                        Box::pin(cluster::member_replace(front, request, urls, is_forced)).await?
                    }
                })
            }
            Method::MemberUpdate => {
                done(&cluster::member_update(front, self.message().await?).await?)
            }
            Method::MemberPromote => {
                done(&cluster::member_promote(front, self.message().await?).await?)
            }
            _ => return self.run_rarest().await,
        })
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the next function has the other methods")]
    async fn run_rarest(self) -> Result<CallReply, Status> {
        let front = self.front;
        let method = self.kind.method;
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
            Method::ClientsList => done(&clients::list(front, self.message().await?).await?),
            Method::KeysHistory => {
                done_permitted(front, questions::history(front, self.message().await?).await?)
            }
            Method::KeysRevisionAt => {
                done(&questions::revision_at(front, self.message().await?).await?)
            }
            Method::KeysUsage => {
                done_permitted(front, questions::usage(front, self.message().await?).await?)
            }
            Method::Lock => done(&lock::lock(front, self.message().await?).await?),
            Method::Unlock => done(&lock::unlock(front, self.message().await?).await?),
            Method::Campaign => done(&election::campaign(front, self.message().await?).await?),
            Method::Proclaim => done(&election::proclaim(front, self.message().await?).await?),
            Method::Leader => done(&election::leader(front, self.message().await?).await?),
            Method::Observe => {
                let leaders = election::observe(front, &self.message().await?);
                stream(front, method, leaders, guard)
            }
            Method::AdviceChange => done(&advice::change(front, self.message().await?).await?),
            Method::Resign => done(&election::resign(front, self.message().await?).await?),
            Method::HealthCheck => {
                let known = health::check(front, &self.message().await?);
                let unknown = || Status::new(Code::NotFound, "unknown service");
                done(&known.ok_or_else(unknown)?)
            }
            Method::HealthList => done(&health::list(front, &self.message().await?)),
            Method::HealthWatch => {
                let changes = health::watch(front, &self.message().await?);
                stream(front, method, changes, guard)
            }
            Method::Reflection | Method::ReflectionAlpha => {
                stream(front, method, Reflection(self.messages()), guard)
            }
            Method::InspectRaft => done(&inspect::raft(front, self.message().await?).await?),
            Method::InspectNetwork => done(&inspect::network(front, self.message().await?)),
            Method::Authenticate => done(&auth::authenticate(front, self.message().await?).await?),
            Method::AuthStatus => done(&auth::status(front, self.message().await?).await?),
            Method::UserGet => done(&auth::user(front, self.message().await?).await?),
            Method::UserList => done(&auth::users(front, self.message().await?).await?),
            Method::RoleGet => done(&auth::role(front, self.message().await?).await?),
            Method::RoleList => done(&auth::roles(front, self.message().await?).await?),
            _ => done(&auth::change(front, self.auth_change().await?).await?),
        })
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the functions before have the other methods"
    )]
    async fn auth_change(self) -> Result<AuthChange, Status> {
        let front = self.front;
        let method = self.kind.method;
        Ok(match method {
            Method::AuthEnable | Method::AuthDisable => {
                self.message::<()>().await?;
                AuthChange::Enable(method == Method::AuthEnable)
            }
            Method::UserAdd => {
                let is_forced = self.is_forced();
                auth::new_user(front, self.message().await?, is_forced).await?
            }
            Method::UserChangePassword => auth::new_password(front, self.message().await?).await?,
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

    fn is_forced(&self) -> bool {
        self.call.metadata.get(cluster::FORCE_METADATA).is_some_and(|value| value == "true")
    }

    /// The call's only message. A client can delay it indefinitely, so the caller is checked again
    /// if the message was not there at once.
    async fn message<M: Message + Default + 'static>(self) -> Result<M, Status> {
        let Self { front, kind: CallKind { method, .. }, call, timed } = self;
        let mut has_waited = false;
        let message = {
            let is_txn = method == Method::Txn;
            let mut read = pin!(call.checked_message(|encoded| {
                timed.bytes = encoded.len();
                if is_txn { txn_size::decoded_bytes(front, encoded) } else { Ok(0) }
            }));
            let noting_waits = poll_fn(|cx| {
                let polled = read.as_mut().poll(cx);
                has_waited |= polled.is_pending();
                polled
            });
            noting_waits.await?
        };
        sampled::describe(front, timed, &message);
        front.pace(method.rules().rate, &message)?;
        has_waited &= !injected!(front.backend.makes(HandlerBug::CheckedAtHeadersOnly));
        if has_waited && front.backend.reader().auth().is_enabled() {
            Box::pin(front.enter_again(method)).await?;
        }
        Ok(message)
    }

    /// The call's messages, as they come.
    fn messages<M>(self) -> RequestStream<M> {
        self.call.messages()
    }

    /// A guard against loss of the leader, if the call requires a leader.
    fn guard(&self) -> Option<LeaderGuard> {
        self.kind.needs_leader.then(|| LeaderGuard::new(self.front))
    }
}

/// Answers a range that is not a plain get.
async fn range(
    front: &Arc<Front>,
    is_direct: bool,
    request: pb::RangeRequest,
) -> Result<CallReply, Status> {
    if tikv_clients::reads_safe_point(front, &request) {
        return Box::pin(safe_point(front, is_direct, request)).await;
    }
    let kept_bytes_max = front.settings.limits.range_kept_bytes_max;
    let PermittedResponse { response: answer, permit } =
        kv::range_into(front, request, kept_bytes_max).await?;
    Ok(match answer.rest {
        None => permitted_reply(front, Segments::into_range(answer.pairs, &answer.end), permit),
        Some(rest) => huge_range::reply(front, answer.pairs, *rest, &answer.end, permit)?,
    })
}

async fn safe_point(
    front: &Front,
    is_direct: bool,
    request: pb::RangeRequest,
) -> Result<CallReply, Status> {
    let exempt = tikv_clients::exempt(front).filter(|_| is_direct);
    Ok(done(&tikv_clients::read_safe_point(exempt.as_ref().unwrap_or(front), request).await?))
}

/// Encodes the answer to a unary call.
fn done<M: Message + 'static>(answer: &M) -> CallReply {
    CallReply::framed(framed(answer))
}

/// The same for a response that may be large.
fn done_permitted<M: Message + 'static>(
    front: &Front,
    PermittedResponse { response: answer, permit }: PermittedResponse<M>,
) -> CallReply {
    permitted_reply(front, framed(&answer), permit)
}

/// The encoded answer to a unary call, which may be large.
fn permitted_reply(
    front: &Front,
    message: Segments,
    permit: Option<Box<AnswerPermit>>,
) -> CallReply {
    match permit {
        Some(permit) => reply::large(message, *permit, front.stall_policy()),
        None => CallReply::framed(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_methods_wait_in_a_small_future() {
        fn bytes<A, F>(_: impl Fn(A) -> F) -> usize {
            size_of::<F>()
        }
        let bytes = bytes(EtcdCall::run);
        assert!(bytes <= 1_400, "{bytes} bytes");
    }
}
