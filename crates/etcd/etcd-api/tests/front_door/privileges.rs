//! Walks the calls that need `root` or a built-in role: which role allows each, and that each
//! refuses a caller that has lost the role, wherever the call waits.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{future::join_all, poll};
use prost::Message;
use quorate_calls::Permission as Needed;
use quorate_etcd_api::{
    CallUser, Front, Limits, Settings, Users,
    backend::{Backend, ServerError},
    handle, in_process,
    layers::LayerFuture,
    sites::{AdminMessage, Confirmation, KeyRead, LevelMetadata, SiteLayer, WriteRoute},
    standby::{StandbyAnswer, StandbyLayer},
};
use quorate_etcd_common::methods::Method;
use quorate_etcd_kv::{
    Command, FEATURE_LEVEL_PROMISES, FEATURE_LEVEL_TENANTS, Setting, SettingRequest,
    TimelineRequest,
    auth::{AuthChange, Caller, Privilege, ROOT},
    feed::{FeedPosition, FeedRequest},
    standby::{Advance, ProbeCall, StandbyCall, StandbyRequest, StandbyStatus, StatusCall},
};
use quorate_etcd_proto::{
    authpb::User,
    etcdserverpb::{self as pb, alarm_request::AlarmAction},
    inspect::{Quota, TenantChange, tenant_change::Change},
};
use tokio::{sync::mpsc, task::unconstrained};
use tokio_stream::wrappers::ReceiverStream;

use crate::{
    auth::as_root,
    callers::{
        ANN, Call, DENIED, Encoded, call, error_of, front, grant, member_at, narrow_runtime,
        occupy_blocking_thread, settings,
    },
    server::{IDENTITY, Memory},
};

const BACKUP: &str = Privilege::Backup.role();
const MAINTENANCE: &str = Privilege::Maintenance.role();
const MONITORING: &str = Privilege::Monitoring.role();

/// One form of a method's request, and what it needs.
#[derive(Clone, Debug)]
struct Case {
    method: Method,
    message: Encoded,
    needs: Needed,
}

impl Case {
    fn new(method: Method, needs: Needed, message: &impl Message) -> Self {
        Self { method, message: Encoded::of(message), needs }
    }

    /// The roles that allow it.
    #[expect(clippy::wildcard_enum_match_arm, reason = "only a store's gate knows its permissions")]
    fn roles(&self) -> &'static [&'static str] {
        match self.needs {
            Needed::Backup => &[ROOT, BACKUP],
            Needed::Maintenance => &[ROOT, MAINTENANCE],
            Needed::Monitoring => &[ROOT, BACKUP, MAINTENANCE, MONITORING],
            Needed::Anybody | Needed::User | Needed::ByRequest => &[],
            _ => &[ROOT],
        }
    }

    fn call<'a>(&self, front: &'a Front) -> Call<'a> {
        call(front, ANN, self.method, &self.message)
    }
}

fn standby(call: StandbyCall) -> StandbyRequest {
    StandbyRequest { call: Some(call) }
}

/// A request that reaches all waits of its method.
#[expect(clippy::wildcard_enum_match_arm, reason = "an empty request serves the other methods")]
fn request_of(method: Method) -> Encoded {
    match method {
        Method::UserAdd | Method::UserChangePassword => Encoded::of(&pb::AuthUserAddRequest {
            name: "carl".into(),
            password: "secret".into(),
            ..Default::default()
        }),
        Method::MoveLeader => Encoded::of(&pb::MoveLeaderRequest { target_id: IDENTITY.member_id }),
        Method::FeedRead => {
            Encoded::of(&FeedRequest { after: Some(FeedPosition::default()), wait_ms: 1 })
        }
        Method::StandbyCall => Encoded::of(&standby(StandbyCall::Status(StatusCall::default()))),
        Method::TenantsChange => {
            let quota = Quota { prefix: "a/".into(), keys_max: 1, ..Quota::default() };
            Encoded::of(&TenantChange { change: Some(Change::SetQuota(quota)) })
        }
        _ => Encoded::default(),
    }
}

/// Every method that declares a role, and the requests that need more than their method declares.
fn cases() -> Vec<Case> {
    let declared =
        |method: &Method| Case::new(*method, method.rules().permission, &request_of(*method));
    let alarm = |action: AlarmAction| {
        let request = pb::AlarmRequest { action: action.into(), member_id: 1, alarm: 1 };
        Case::new(Method::Alarm, Needed::Maintenance, &request)
    };
    let of_standby = |call| Case::new(Method::StandbyCall, Needed::Root, &standby(call));
    let of_timeline = |claims| {
        let request = TimelineRequest { claims, saves_users: !claims, counts_start: false };
        Case::new(Method::TimelineCall, Needed::Root, &request)
    };
    let setting = SettingRequest { name: "any".into(), replace: Some(Setting::default()) };
    let by_request = [
        alarm(AlarmAction::Activate),
        alarm(AlarmAction::Deactivate),
        of_standby(StandbyCall::Probe(ProbeCall::default())),
        of_standby(StandbyCall::Advance(Advance::default())),
        of_timeline(true),
        of_timeline(false),
        Case::new(Method::SettingsCall, Needed::Root, &setting),
    ];
    let all = Method::ALL.iter().map(declared).chain(by_request);
    all.filter(|case| !case.roles().is_empty()).collect()
}

/// Every case with every role that allows it.
fn cases_with_roles() -> impl Iterator<Item = (Case, &'static str)> {
    cases().into_iter().flat_map(|case| case.roles().iter().map(move |role| (case.clone(), *role)))
}

/// The layers of a standby and of sites. They check no permission.
struct Layers(Memory);

impl std::fmt::Debug for Layers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Layers")
    }
}

impl StandbyLayer for Layers {
    fn answer(self: Arc<Self>, call: StandbyCall) -> StandbyAnswer {
        Box::pin(async move {
            if !matches!(call, StandbyCall::Advance(_)) {
                self.0.read_barrier().await?;
            }
            Ok(StandbyStatus::default())
        })
    }
}

impl SiteLayer for Layers {
    fn is_active(&self) -> bool {
        false
    }

    fn admit_read<'a>(
        &'a self,
        _: KeyRead<'_>,
        _: Option<&'a LevelMetadata>,
    ) -> LayerFuture<'a, Confirmation<'a>> {
        panic!("the layer is not active")
    }

    fn admit_write<'a: 'c, 'c>(
        &'a self,
        _: Option<&'c Caller>,
        _: &'c Command,
        _: Option<&'a LevelMetadata>,
    ) -> LayerFuture<'c, WriteRoute<'a>> {
        Box::pin(async { Ok(WriteRoute::Here(None)) })
    }

    fn describe_order(&self, _: &AdminMessage) -> Option<String> {
        None
    }

    fn admin(&self, _: Option<Caller>, _: AdminMessage) -> LayerFuture<'_, Bytes> {
        Box::pin(async { Ok(Bytes::new()) })
    }
}

/// A member at which [`ANN`] has `role`, and each queue admits one call.
fn member_with(role: &str) -> (Memory, Front) {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    grant(&server, ANN, role);
    let limits = Limits {
        hashes_max: 1,
        snapshots_max: 1,
        proposal_bytes_max: 1,
        proposal_bytes_of_client_max: 1,
        ..Limits::default()
    };
    let layers = Arc::new(Layers(server.clone()));
    let mut settings = settings(limits)
        .with_layer::<dyn StandbyLayer>(Some(Arc::clone(&layers) as _))
        .with_layer::<dyn SiteLayer>(Some(layers));
    settings.auth.client_cert_auth = true;
    (server.clone(), Front::new(server, settings, Arc::default()))
}

fn revocation(role: &str) -> Command {
    let request = pb::AuthUserRevokeRoleRequest { name: ANN.into(), role: role.into() };
    Command::By(Caller::certified(ROOT), Box::new(AuthChange::UserRevokeRole(request).into()))
}

#[tokio::test]
async fn each_built_in_role_allows_exactly_its_calls() {
    use Method::{
        Alarm, ClientsList, Compact, Defragment, FeedRead, Hash, HashKv, MoveLeader, SettingsCall,
        Snapshot, StandbyCall, TimelineCall,
    };
    let reads = [Hash, HashKv, StandbyCall, ClientsList, SettingsCall, TimelineCall];
    for (role, own) in [
        (BACKUP, &[Snapshot, FeedRead][..]),
        (MAINTENANCE, &[Compact, Defragment, MoveLeader, Alarm, Alarm]),
        (MONITORING, &[]),
    ] {
        let (_, front) = member_with(role);
        let mut allowed = Vec::new();
        for case in cases() {
            let is_allowed = error_of(case.call(&front)).await != DENIED;
            assert_eq!(is_allowed, case.roles().contains(&role), "{role}: {case:?}");
            allowed.extend(is_allowed.then_some(case.method));
        }
        let (monitoring, others): (Vec<_>, Vec<_>) =
            allowed.into_iter().partition(|method| reads.contains(method));
        assert_eq!((&*monitoring, &*others), (&reads[..], own), "{role}");
        for method in [Method::Range, Method::Put, Method::DeleteRange, Method::KeysHistory] {
            let error = error_of(call(&front, ANN, method, &"bob/key".to_owned())).await;
            assert_eq!(error, DENIED, "{role}: {method:?}");
        }
    }
}

#[tokio::test]
async fn role_that_is_revoked_before_the_message_arrives_allows_nothing() {
    for (case, role) in cases_with_roles() {
        let (server, front) = member_with(role);
        let (message, held) = mpsc::channel(1);
        let messages = ReceiverStream::new(held);
        let mut call: Call<'_> =
            Box::pin(in_process::call(&front, case.method.path(), Some(ANN), messages));
        assert!(poll!(unconstrained(&mut call)).is_pending(), "{role}: {case:?}");
        server.apply(&revocation(role)).unwrap();
        message.try_send(case.message.clone()).unwrap();
        drop(message);
        assert_eq!(error_of(call).await, DENIED, "{role}: {case:?}");
    }
}

#[test]
fn role_that_is_revoked_while_its_call_is_queued_allows_nothing() {
    let mut queued = Vec::new();
    narrow_runtime().block_on(unconstrained(async {
        for (case, role) in cases_with_roles() {
            let (server, front) = member_with(role);
            let busy = (occupy_blocking_thread(), server.begin_defragmenting());
            let mut stalls = Vec::new();
            let mut holders = [Method::Hash, Method::Snapshot, Method::Compact]
                .map(|method| call(&front, ROOT, method, &()));
            for holder in &mut holders {
                stalls.push(server.stall_next_wait());
                assert!(poll!(holder).is_pending());
            }
            let mut call = case.call(&front);
            if poll!(&mut call).is_ready() {
                continue;
            }
            queued.push(case.method);
            server.apply(&revocation(role)).unwrap();
            drop((busy, stalls));
            let (error, _) = tokio::join!(error_of(call), join_all(holders.map(error_of)));
            assert_eq!(error, DENIED, "{role}: {case:?}");
        }
    }));
    // One method for each queue.
    for method in [
        Method::Hash,
        Method::HashKv,
        Method::Snapshot,
        Method::Defragment,
        Method::ClientsList,
        Method::FeedRead,
        Method::UserAdd,
        Method::Compact,
    ] {
        assert!(queued.contains(&method), "{method:?} did not wait");
    }
}

/// The first round is a member that lags. The later ones revoke the role during each further wait.
#[tokio::test]
async fn role_that_is_revoked_elsewhere_allows_nothing_at_a_member_that_lags() {
    for (case, role) in cases_with_roles() {
        for skipped in 0.. {
            let (server, front) = member_with(role);
            server.lag_behind(revocation(role), skipped);
            let error = error_of(case.call(&front)).await;
            if skipped > 0 && server.lags() {
                assert_ne!(error, DENIED, "{role}: {case:?}");
                break;
            }
            assert_eq!(error, DENIED, "{role}, after {skipped} waits: {case:?}");
        }
    }
}

#[tokio::test]
async fn tikvs_caller_loses_its_role_at_a_member_that_lags_and_while_its_call_waits() {
    let client = quorate_rpc::ClientInfo { common_name: Some(ANN.into()), ..Default::default() };
    let headers = http::HeaderMap::new();
    for role in [ROOT, BACKUP, MAINTENANCE, MONITORING] {
        let check = |user: &dyn CallUser| match Privilege::of_role(role) {
            Some(privilege) => user.check_privilege(privilege),
            None => user.check_root(),
        };
        let (server, front) = member_with(role);
        let waiting = front.identify(&client, &headers).await.unwrap();
        server.lag_behind(revocation(role), 0);
        check(&*waiting).unwrap();
        let later = front.identify(&client, &headers).await.unwrap();
        for user in [later, waiting] {
            assert!(matches!(check(&*user), Err(ServerError::Request(_))), "{role}");
        }
    }
}

#[tokio::test]
async fn clients_are_listed_without_a_quorum() {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    let settings = Settings { election_timeout: Duration::from_millis(1), ..Settings::default() };
    let front = Front::new(server.clone(), settings, Arc::default());
    let _silent_peers = server.stall_next_wait();
    assert_eq!(error_of(call(&front, ROOT, Method::ClientsList, &())).await, "");
    server.set_leader(false);
    assert_eq!(error_of(call(&front, ROOT, Method::ClientsList, &())).await, "");
}

#[tokio::test]
async fn name_of_a_built_in_role_cannot_be_added_even_at_a_member_that_lags() {
    for privilege in Privilege::ALL {
        let server = member_at(FEATURE_LEVEL_PROMISES);
        let front = front(&server);
        let raise = Box::new(Command::RaiseLevel(FEATURE_LEVEL_TENANTS));
        server.lag_behind(Command::By(Caller::certified(ROOT), raise), 0);
        for _ in 0..2 {
            let add = call(&front, ROOT, Method::RoleAdd, &privilege.role().to_owned());
            assert_eq!(error_of(add).await, "etcdserver: role name already exists");
        }
        assert!(server.reader().auth().is_built_in(privilege.role()));
    }
}

/// A standby whose every call ends the tokens of [`ANN`], as a forced take-over ends all tokens.
#[derive(Debug)]
struct EndsTokens(Layers);

impl StandbyLayer for EndsTokens {
    fn answer(self: Arc<Self>, _: StandbyCall) -> StandbyAnswer {
        let user = User { name: ANN.into(), password: "other".into(), ..User::default() };
        as_root(&self.0.0, AuthChange::UserChangePassword(user));
        Box::pin(async { Ok(StandbyStatus::default()) })
    }
}

#[tokio::test]
async fn take_over_that_ends_its_callers_token_reports_its_success() {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    grant(&server, ANN, ROOT);
    let layer = Arc::new(EndsTokens(Layers(server.clone())));
    let settings = settings(Limits::default()).with_layer::<dyn StandbyLayer>(Some(layer));
    let front = Front::new(server.clone(), settings, Arc::default());
    let logged_in = || {
        let caller = Caller { user: ANN.into(), revision: server.reader().auth().revision() };
        front.for_client().for_caller(Some(caller))
    };
    let advance = || standby(StandbyCall::Advance(Advance::default()));
    let operator = logged_in();
    handle::standby::call(&operator, advance()).await.unwrap();
    // The token has ended for later calls, and a read that ends it shows nothing.
    let status = standby(StandbyCall::Status(StatusCall::default()));
    for (front, request) in [(operator, advance()), (logged_in(), status)] {
        let error = handle::standby::call(&front, request).await.unwrap_err();
        assert!(error.to_string().contains("invalid auth token"), "{error}");
    }
}

#[tokio::test]
async fn deleted_name_is_refused_only_where_certificates_log_in() {
    let delete = |name: &str| {
        Command::By(Caller::certified(ROOT), Box::new(AuthChange::UserRetire(name.into()).into()))
    };
    let add = async |front: &Front, name: &str| {
        let request = pb::AuthUserAddRequest { name: name.into(), ..Default::default() };
        error_of(call(front, ROOT, Method::UserAdd, &request)).await
    };
    let (server, certifying) = member_with(MONITORING);
    server.lag_behind(delete(ANN), 0);
    assert!(add(&certifying, ANN).await.contains("a user of this name was deleted"));
    assert_eq!(add(&certifying, "carl").await, "");
    assert_eq!(add(&front(&server), ANN).await, "");

    // The record of deleted names overflows, so any name may have had a certificate.
    let long = "x".repeat(257 << 10);
    as_root(&server, AuthChange::UserAdd(User { name: long.clone().into(), ..User::default() }));
    server.apply(&delete(&long)).unwrap();
    assert!(add(&certifying, "dora").await.contains("too many users were deleted"));
}
