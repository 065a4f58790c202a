//! Calls whose caller loses a right while they wait, and calls at a member that is catching up.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::FutureExt;
use http::{Response, request::Parts};
use quorate_calls::Permission as Needed;
use quorate_etcd_api::{
    ConsolePages, ConsoleVisitor, Front, JsonAnswer, Limits, Settings, Users,
    auth::AuthSettings,
    backend::ServerError,
    handle::{
        cluster::member_list, lease::keep_alive, lock::lock, maintenance,
        range_stream::range_stream, snapshot::snapshot,
    },
};
use quorate_etcd_common::methods::Method;
use quorate_etcd_kv::{
    Command, RequestError,
    auth::{AuthChange, Caller, ROOT},
    watch::WatchLimits,
};
use quorate_etcd_proto::{
    authpb::{Permission, User, permission::Type},
    etcdserverpb as pb,
    grpc_health::health_client::HealthClient,
    health::{HealthCheckRequest, health_check_response::ServingStatus},
    v3lockpb::LockRequest,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::mpsc,
};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};

use crate::{
    auth::{KEY, LEASE, Raw, as_root, home, log_in, refusal},
    http::ask,
    server::{Home, IDENTITY, Memory},
};

/// A server on which `owner` has the role `root` too, and the front of that user.
fn administrator(limits: Limits) -> (Memory, Arc<Front>) {
    let server = home().server;
    let grant = pb::AuthUserGrantRoleRequest { user: "owner".into(), role: ROOT.into() };
    as_root(&server, AuthChange::UserGrantRole(grant));
    let front =
        Front::new(server.clone(), Settings { limits, ..Settings::default() }, Arc::default());
    (server, Arc::new(front.for_caller(Some(Caller::certified("owner")))))
}

fn revoke(role: &str) -> Command {
    let request = pb::AuthUserRevokeRoleRequest { name: "owner".into(), role: role.into() };
    by_root(AuthChange::UserRevokeRole(request))
}

fn by_root(change: AuthChange) -> Command {
    Command::By(Caller::certified(ROOT), Box::new(change.into()))
}

fn is_denied<T>(outcome: &Result<T, ServerError>) -> bool {
    matches!(outcome, Err(ServerError::Request(RequestError::Auth(_))))
}

#[tokio::test]
async fn every_method_checks_its_caller_when_the_message_arrives() {
    let home = home();
    let checked = |policy| matches!(policy, Needed::Root | Needed::User);
    for method in Method::ALL.iter().filter(|it| checked(it.rules().permission)) {
        let path = method.path().to_owned();
        as_root(&home.server, AuthChange::Enable(false));
        // This call's headers are not checked: its message may ask for the public codes alone.
        let checks_headers = path != "/quorate.Advice/Read";
        if checks_headers {
            // The read is the check of the headers.
            home.server.apply_after_next_read(by_root(AuthChange::Enable(true)));
        }
        let mut client = tonic::client::Grpc::new(home.channel().await);
        client.ready().await.unwrap();
        let (message, held) = mpsc::channel(1);
        let call = async {
            let request = tonic::Request::new(ReceiverStream::new(held));
            client
                .streaming(request, path.parse().unwrap(), Raw)
                .await?
                .into_inner()
                .message()
                .await
        };
        let send_late = async {
            if checks_headers {
                home.server.applied_after_read().await;
            } else {
                as_root(&home.server, AuthChange::Enable(true));
            }
            message.send(Vec::new()).await.unwrap();
            drop(message);
        };
        let (answer, ()) = tokio::join!(call, send_late);
        let said = answer.map_err(|status| status.message().to_owned());
        assert_eq!(said, Err("etcdserver: user name is empty".to_owned()), "{path}");
    }
}

#[tokio::test]
async fn late_message_with_a_bad_token_is_validated_first() {
    let home = home();
    // The read is the check of the token; the command changes nothing.
    home.server.apply_after_next_read(by_root(AuthChange::Enable(true)));
    let mut client = tonic::client::Grpc::new(home.channel().await);
    client.ready().await.unwrap();
    let (message, held) = mpsc::channel(1);
    let mut request = tonic::Request::new(ReceiverStream::new(held));
    request.metadata_mut().insert("token", "bad".parse().unwrap());
    let call = client.streaming(request, "/etcdserverpb.KV/Put".parse().unwrap(), Raw);
    let send_late = async {
        home.server.applied_after_read().await;
        message.send(Vec::new()).await.unwrap();
        drop(message);
    };
    let (answer, ()) = tokio::join!(call, send_late);
    assert_eq!(answer.err().unwrap().message(), "etcdserver: key is not provided");
}

#[tokio::test]
async fn token_that_expires_before_its_message_arrives_is_refused() {
    let token_ttl = Duration::from_secs(1);
    let auth = AuthSettings { token_ttl, ..AuthSettings::default() };
    let home = Home::over(home().server, Settings { auth, ..Settings::default() });
    let channel = home.channel().await;
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let token = log_in(&home, ROOT, ROOT).await.unwrap();
    let (message, held) = mpsc::channel(1);
    let mut request = tonic::Request::new(ReceiverStream::new(held));
    request.metadata_mut().insert("token", token.parse().unwrap());
    home.server.apply_after_next_read(by_root(AuthChange::Enable(true)));
    let call = client.streaming(request, Method::UserList.path().parse().unwrap(), Raw);
    let send_late = async {
        home.server.applied_after_read().await;
        // The connection takes this call after the other's headers.
        let check = HealthCheckRequest::default();
        HealthClient::new(channel).check(check).await.unwrap();
        let used_at = Instant::now();
        let wait = quorate_test_support::Wait::begin();
        while used_at.elapsed() < 3 * token_ttl {
            wait.pause_async("the token has not expired").await;
        }
        // The call may have been refused already.
        let _ = message.send(Vec::new()).await;
        drop(message);
    };
    let (answer, ()) = tokio::join!(call, send_late);
    assert_eq!(answer.err().unwrap().message(), "etcdserver: invalid auth token");
}

#[tokio::test]
async fn barrier_is_followed_by_a_check_of_the_user_except_in_a_probe() {
    let home = home();
    let nobody = Front::new(home.server.clone(), Settings::default(), Arc::default());
    assert!(is_denied(&member_list(&nobody, pb::MemberListRequest { linearizable: true }).await));
    for probe in ["/health", "/readyz"] {
        assert_eq!(ask(home.address, "GET", probe).0, 200);
    }
}

#[tokio::test]
async fn witness_refuses_the_methods_that_declare_it() {
    let home = home();
    home.server.become_witness();
    let wanted = tonic::Status::from(ServerError::Witness);
    for method in [Method::Authenticate, Method::Range, Method::Snapshot, Method::UserList] {
        assert_eq!(refusal(&home, method.path(), Vec::new(), None).await, wanted.message());
    }
    assert_eq!(ask(home.address, "GET", "/version").0, 200);
}

#[tokio::test]
async fn tikvs_caller_is_root_only_by_a_trusted_certificate_of_root() {
    let server = home().server;
    for (name, client_cert_auth, is_root) in
        [(ROOT, true, true), (ROOT, false, false), ("owner", true, false)]
    {
        let auth = AuthSettings { client_cert_auth, ..AuthSettings::default() };
        let settings = Settings { auth, ..Settings::default() };
        let front = Front::new(server.clone(), settings, Arc::default());
        let client =
            quorate_rpc::ClientInfo { common_name: Some(name.into()), ..Default::default() };
        let user = front.identify(&client, &http::HeaderMap::new()).await.unwrap();
        assert_eq!(user.check_root().is_ok(), is_root, "{name} {client_cert_auth}");
    }
}

#[tokio::test]
async fn denied_renewal_renews_nothing() {
    let server = home().server;
    let front = Front::new(server.clone(), Settings::default(), Arc::default());
    let stranger = front.for_caller(Some(Caller::certified("stranger")));
    assert!(is_denied(&keep_alive(&stranger, vec![LEASE]).await));
    assert_eq!(server.renewals(), 0);
}

#[tokio::test]
async fn snapshot_checks_its_caller_after_the_queue_and_at_each_piece() {
    let (server, front) = administrator(Limits { snapshots_max: 1, ..Limits::default() });
    let mut first = snapshot(&front, pb::SnapshotRequest {}).await.unwrap();
    first.next().await.unwrap().unwrap();
    let mut queued = pin!(snapshot(&front, pb::SnapshotRequest {}));
    assert!(queued.as_mut().now_or_never().is_none());
    server.apply(&revoke(ROOT)).unwrap();
    assert!(is_denied(&first.next().await.unwrap()));
    assert!(first.next().await.is_none(), "no hash seals the part that was sent");
    drop(first);
    assert!(is_denied(&queued.await));
}

#[tokio::test]
async fn maintenance_checks_its_caller_when_the_work_begins() {
    let (server, front) = administrator(Limits::default());
    let outcomes = || async {
        let own = pb::MoveLeaderRequest { target_id: IDENTITY.member_id };
        [
            maintenance::hash(&front, pb::HashRequest {}).await.map(drop),
            maintenance::hash_kv(&front, pb::HashKvRequest { revision: 0 }).await.map(drop),
            maintenance::defragment(&front, pb::DefragmentRequest {}).await.map(drop),
            maintenance::move_leader(&front, own).await.map(drop),
        ]
    };
    assert!(outcomes().await.iter().all(Result::is_ok));
    server.set_leader(false);
    assert!(outcomes().await.iter().all(Result::is_err), "the role can't be confirmed");
    server.set_leader(true);
    server.apply(&revoke(ROOT)).unwrap();
    assert!(outcomes().await.iter().all(is_denied));
}

#[tokio::test]
async fn range_stream_ends_with_its_permission() {
    let (server, front) = administrator(Limits::default());
    let request = pb::RangeRequest { key: KEY.into(), ..Default::default() };
    let mut pieces = range_stream(&front, request).await.unwrap();
    as_root(&server, AuthChange::UserDelete("owner".into()));
    assert!(is_denied(&pieces.next().await.unwrap()));
}

#[tokio::test]
async fn lock_is_not_granted_to_a_waiter_that_may_only_read_by_then() {
    let (server, front) = administrator(Limits::default());
    server.apply(&revoke(ROOT)).unwrap();
    let mut waiting = pin!(lock(&front, LockRequest { name: "k".into(), lease: 0 }));
    assert!(waiting.as_mut().now_or_never().is_none());
    let perm = Permission { perm_type: Type::Read.into(), key: "k".into(), range_end: "l".into() };
    let grant = pb::AuthRoleGrantPermissionRequest { name: "owner".into(), perm: Some(perm) };
    as_root(&server, AuthChange::RoleGrantPermission(grant));
    let holder = pb::DeleteRangeRequest { key: KEY.into(), ..Default::default() };
    as_root(&server, Command::DeleteRange(holder));
    assert!(is_denied(&waiting.await));
}

/// A console whose calls take until the test has answered them.
#[derive(Debug)]
struct SlowConsole(mpsc::UnboundedSender<tokio::sync::oneshot::Sender<()>>);

impl ConsolePages for SlowConsole {
    fn file(&self, _: &str, _: &Parts) -> Response<Bytes> {
        Response::new("a page".into())
    }

    fn call(self: Arc<Self>, _: ConsoleVisitor, _: Vec<u8>) -> JsonAnswer {
        let (finish, finished) = tokio::sync::oneshot::channel();
        self.0.send(finish).unwrap();
        Box::pin(finished.map(|_| Ok("settings".into())))
    }
}

/// Sends a POST whose body of two bytes is still to come.
async fn begin_post(home: &Home, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(home.address).await.unwrap();
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\nx-quorate-console: 1\r\n\
         content-length: 2\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream
}

async fn response(mut stream: TcpStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    text
}

#[tokio::test]
async fn console_checks_its_caller_after_the_body_and_after_the_job() {
    let (sender, mut jobs) = mpsc::unbounded_channel();
    let settings =
        Settings::default().with_layer::<dyn ConsolePages>(Some(Arc::new(SlowConsole(sender))));
    let home = Home::with(settings, WatchLimits::default());
    let grant = pb::AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
    as_root(&home.server, AuthChange::UserAdd(User { name: ROOT.into(), ..User::default() }));
    as_root(&home.server, AuthChange::UserGrantRole(grant));

    let mut call = begin_post(&home, "/ui/api").await;
    call.write_all(b"{}").await.unwrap();
    let job = jobs.recv().await.unwrap();
    as_root(&home.server, AuthChange::Enable(true));
    drop(job);
    assert!(response(call).await.contains("user name is empty"));

    as_root(&home.server, AuthChange::Enable(false));
    home.server.apply_after_next_read(by_root(AuthChange::Enable(true)));
    let mut call = begin_post(&home, "/ui/api").await;
    home.server.applied_after_read().await;
    call.write_all(b"{}").await.unwrap();
    assert!(response(call).await.contains("user name is empty"));
    assert!(jobs.try_recv().is_err());
}

#[tokio::test]
async fn member_that_is_catching_up_answers_only_probes_metrics_and_version() {
    const REFUSAL: &str = "etcdserver: member is catching up: it lags";
    let console = Arc::new(SlowConsole(mpsc::unbounded_channel().0));
    let settings = Settings::default().with_layer::<dyn ConsolePages>(Some(console));
    let home = Home::with(settings, WatchLimits::default());
    home.server.set_catching_up(true);
    for method in Method::ALL {
        let path = method.path().to_owned();
        let expected = if path.starts_with("/grpc.health.") { "" } else { REFUSAL };
        assert_eq!(refusal(&home, &path, Vec::new(), None).await, expected, "{path}");
    }
    let mut call = begin_post(&home, "/v3/cluster/member/list").await;
    call.write_all(b"{}").await.unwrap();
    assert!(response(call).await.contains(REFUSAL));
    assert!(response(begin_post(&home, "/ui/api").await).await.contains(REFUSAL));
    for (target, status, words) in [
        ("/health", 503, "CATCHING UP: it lags"),
        ("/health?serializable=true", 503, "CATCHING UP: it lags"),
        ("/readyz", 503, REFUSAL),
        ("/readyz/serializable_read", 503, REFUSAL),
        ("/livez", 200, "ok"),
        ("/version", 200, "etcdserver"),
        ("/metrics", 200, "\nquorate_catching_up 1\n"),
        ("/ui/", 200, "a page"),
        ("/ui/findings", 200, "[]"),
    ] {
        let answer = ask(home.address, "GET", target);
        assert!(answer.0 == status && answer.1.contains(words), "{target}: {answer:?}");
    }

    let mut client = HealthClient::new(home.channel().await);
    let mut changes = client.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(changes.message().await.unwrap().unwrap().status(), ServingStatus::NotServing);
    home.server.set_catching_up(false);
    assert_eq!(changes.message().await.unwrap().unwrap().status(), ServingStatus::Serving);
}
