//! Every method, by every kind of caller, with authentication on and off; and the cases that only
//! streams have.

use std::sync::{Arc, LazyLock};

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use quorate_calls::Permission as Needed;
use quorate_etcd_api::{
    Front, Limits, Settings,
    auth::AuthSettings,
    backend::{Backend, ServerError},
    handle::{auth::authenticate, lease::KeepAlives, watch::WatchSession},
};
use quorate_etcd_common::methods::Method;
use quorate_etcd_kv::{
    Command,
    auth::{AuthChange, Caller, ROOT},
    watch::WatchLimits,
};
use quorate_etcd_proto::{
    authpb::{Permission, User, permission::Type},
    etcdserverpb::{self as pb, watch_request::RequestUnion},
    grpc::auth_client::AuthClient,
    v3electionpb::{LeaderKey, ResignRequest},
};
use tokio_stream::StreamExt;
use tonic::{
    Code, Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::server::{Home, Memory, assert_refused};

/// The only key. It is attached to [`LEASE`], and holds the lock and the election `k`.
pub(crate) const KEY: &str = "k/7";
pub(crate) const LEASE: i64 = 7;
/// Each has a role of its name, and its name as password. `stranger` has full access to other keys.
const USERS: [(&str, Type, &str, &str); 5] = [
    (ROOT, Type::Read, "z", ""),
    ("owner", Type::Readwrite, "k", "l"),
    ("reader", Type::Read, "k", "l"),
    ("writer", Type::Write, "k", "l"),
    ("stranger", Type::Readwrite, "l", "\0"),
];

pub(crate) fn as_root(server: &Memory, command: impl Into<Command>) {
    server.apply(&Command::By(Caller::certified(ROOT), Box::new(command.into()))).unwrap();
}

fn put() -> Command {
    Command::Put(pb::PutRequest { key: KEY.into(), lease: LEASE, ..Default::default() })
}

pub(crate) fn home() -> Home {
    static HASHES: LazyLock<[String; 5]> =
        LazyLock::new(|| USERS.map(|(name, ..)| bcrypt::hash(name, 4).unwrap()));
    let auth = AuthSettings { bcrypt_cost: 4, ..AuthSettings::default() };
    let home = Home::with(Settings { auth, ..Settings::default() }, WatchLimits::default());
    for ((name, kind, key, end), hash) in USERS.into_iter().zip(&*HASHES) {
        let password = hash.clone().into();
        let perm =
            Some(Permission { perm_type: kind.into(), key: key.into(), range_end: end.into() });
        for change in [
            AuthChange::UserAdd(User { name: name.into(), password, ..User::default() }),
            AuthChange::RoleAdd(name.into()),
            AuthChange::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
                name: name.into(),
                perm,
            }),
            AuthChange::UserGrantRole(pb::AuthUserGrantRoleRequest {
                user: name.into(),
                role: name.into(),
            }),
        ] {
            as_root(&home.server, change);
        }
    }
    as_root(&home.server, Command::LeaseGrant(pb::LeaseGrantRequest { id: LEASE, ttl: 600 }));
    as_root(&home.server, put());
    as_root(&home.server, AuthChange::Enable(true));
    home
}

pub(crate) async fn log_in(home: &Home, name: &str, password: &str) -> Result<String, Status> {
    let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
    Ok(AuthClient::new(home.channel().await).authenticate(request).await?.into_inner().token)
}

fn watch() -> pb::WatchRequest {
    let create =
        pb::WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// A request about [`KEY`], and the users other than root that may make it. A string alone is a
/// message with that as its first field.
fn by_request(name: &str) -> (Vec<u8>, &'static str) {
    let first = |text: &str| text.to_owned().encode_to_vec();
    let leader = Some(LeaderKey { name: "k".into(), key: KEY.into(), rev: 2, lease: LEASE });
    let compare = vec![pb::Compare { key: KEY.into(), ..Default::default() }];
    match name {
        "Range" | "RangeStream" | "History" | "Usage" => (first(KEY), "owner reader"),
        "Put" | "DeleteRange" | "Unlock" => (first(KEY), "owner writer"),
        "Txn" => (pb::TxnRequest { compare, ..Default::default() }.encode_to_vec(), "owner reader"),
        "Watch" => (watch().encode_to_vec(), "owner reader"),
        "LeaseRevoke" | "LeaseKeepAlive" => (LEASE.encode_to_vec(), "owner writer"),
        // CVE-2023-32082: key names are returned only to callers that may read them.
        "LeaseTimeToLive" => {
            (pb::LeaseTimeToLiveRequest { id: LEASE, keys: true }.encode_to_vec(), "owner reader")
        }
        "LeaseLeases" => (Vec::new(), "owner reader"),
        "Alarm" => (pb::AlarmRequest { action: 1, member_id: 1, alarm: 1 }.encode_to_vec(), ""),
        "UserGet" | "RoleGet" => (first("writer"), "writer"),
        "Lock" | "Campaign" => (first("k2"), "owner"),
        "Leader" | "Observe" => (first("k"), "owner reader"),
        "Proclaim" | "Resign" => (ResignRequest { leader }.encode_to_vec(), "owner"),
        _ => panic!("{name} is judged by its request, and the matrix has none"),
    }
}

/// The text of the error that a call ends with before its first answer, or that a watch is refused
/// with.
pub(crate) async fn refusal(
    home: &Home,
    path: &str,
    message: Vec<u8>,
    token: Option<String>,
) -> String {
    let mut client = tonic::client::Grpc::new(home.channel().await);
    client.ready().await.unwrap();
    let mut request = tonic::Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    let first = async {
        client
            .server_streaming(request, path.parse().unwrap(), Raw)
            .await?
            .into_inner()
            .message()
            .await
    };
    match first.await {
        Ok(Some(answer)) if path.ends_with(".Watch/Watch") => {
            pb::WatchResponse::decode(answer).unwrap().cancel_reason
        }
        Ok(_) => String::new(),
        Err(status) => status.message().to_owned(),
    }
}

/// A new server with authentication on or off, and the token that `caller` shows to it.
async fn home_for(caller: &str, is_on: bool) -> (Home, Option<String>) {
    let home = home();
    let token = match caller {
        "nobody" => None,
        "forger" => Some("root.1".to_owned()),
        "deleted" => log_in(&home, "owner", "owner").await.ok(),
        user => log_in(&home, user, user).await.ok(),
    };
    let last = if caller == "deleted" {
        AuthChange::UserDelete("owner".into())
    } else {
        AuthChange::Enable(is_on)
    };
    as_root(&home.server, last);
    (home, token)
}

#[tokio::test]
async fn cve_2026_33413_every_method_holds_every_caller_to_its_policy() {
    const REFUSALS: [&str; 3] = ["user name is empty", "invalid auth token", "permission denied"];
    let callers = ["nobody", "forger", "deleted", ROOT, "owner", "reader", "writer", "stranger"];
    let cases = callers
        .map(|caller| (caller, true))
        .into_iter()
        .chain([("nobody", false), ("stranger", false)]);
    // A refused call changes nothing, so its server takes the same caller's next call.
    let mut cases: Vec<_> = cases.map(|case| (case, None)).collect();
    for method in Method::ALL {
        let path = method.path().to_owned();
        let name = path.rsplit('/').next().unwrap();
        let (message, allowed) = match method.rules().permission {
            Needed::Anybody => (Vec::new(), "nobody forger deleted owner reader writer stranger"),
            Needed::User => (Vec::new(), "owner reader writer stranger"),
            Needed::Root if name == "UserAdd" => ("new".to_owned().encode_to_vec(), ""),
            Needed::Root
            | Needed::Backup
            | Needed::Maintenance
            | Needed::Monitoring
            | Needed::StoreClient
            | Needed::StoreMonitor
            | Needed::StoreByRequest
            | Needed::StoreMaintenance
            | Needed::StoreBackup
            | Needed::StoreLookup => (Vec::new(), ""),
            Needed::ByRequest => by_request(name),
        };
        for &mut ((caller, is_on), ref mut unchanged) in &mut cases {
            let (home, token) = match unchanged.take() {
                Some(kept) => kept,
                None => home_for(caller, is_on).await,
            };
            let expected = match caller {
                "nobody" => REFUSALS[0],
                "forger" | "deleted" => REFUSALS[1],
                _ => REFUSALS[2],
            };
            let said = refusal(&home, &path, message.clone(), token.clone()).await;
            let may = !is_on || caller == ROOT || allowed.contains(caller);
            let found = REFUSALS.into_iter().find(|refusal| said.ends_with(refusal));
            assert_eq!(
                found,
                (!may).then_some(expected),
                "{path} by {caller}, on: {is_on}: {said}"
            );
            assert!(may || home.server.reader().revision() == 2, "{path} by {caller} wrote");
            *unchanged = (!may).then_some((home, token));
        }
    }
}

#[tokio::test]
async fn logging_in_writes_nothing_and_an_old_password_is_not_remembered() {
    let home = home();
    log_in(&home, "owner", "owner").await.unwrap();
    let applied = home.server.reader().applied();
    log_in(&home, "owner", "owner").await.unwrap();
    assert_eq!(home.server.reader().applied(), applied);
    let password = bcrypt::hash("new", 4).unwrap().into();
    as_root(
        &home.server,
        AuthChange::UserChangePassword(User { name: "owner".into(), password, ..User::default() }),
    );
    log_in(&home, "owner", "new").await.unwrap();
    for (name, password) in [("owner", "owner"), ("owner", ""), ("reader", "new"), ("unknown", "")]
    {
        let text = "etcdserver: authentication failed, invalid user ID or password";
        assert_refused(log_in(&home, name, password).await, Code::InvalidArgument, text);
    }
}

#[test]
fn a_full_line_does_not_tell_a_right_password_from_a_wrong_one() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(1)
        .build()
        .unwrap();
    runtime.block_on(async {
        let limits = Limits { passwords_max: 1, passwords_waiting_max: 0, ..Limits::default() };
        let front =
            Front::new(home().server, Settings { limits, ..Settings::default() }, Arc::default());
        let guess = |password: &str| {
            authenticate(
                &front,
                pb::AuthenticateRequest { name: "owner".into(), password: password.into() },
            )
        };
        guess("owner").await.unwrap();
        // With the only thread busy, the first request keeps the turn.
        let (release, held) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || held.recv());
        let behind = async {
            let answers = [guess("owner").await, guess("wrong").await];
            drop(release);
            answers
        };
        let (_, answers) = tokio::join!(biased; guess("first"), behind);
        assert!(
            answers.iter().all(|it| matches!(it, Err(ServerError::TooManyRequests))),
            "{answers:?}"
        );
    });
}

#[tokio::test]
async fn a_watch_sees_nothing_that_is_written_after_its_permission_has_ended() {
    let server = home().server;
    let front = Front::new(server.clone(), Settings::default(), Arc::default());
    let front = Arc::new(front.for_caller(Some(Caller::certified("reader"))));
    let mut session = WatchSession::new(&front, tokio_stream::once(Ok::<_, ServerError>(watch())));
    assert!(!session.next().await.unwrap().unwrap().canceled);
    as_root(&server, AuthChange::RoleDelete("writer".into()));
    as_root(&server, put());
    assert_eq!(session.next().await.unwrap().unwrap().events.len(), 1);
    as_root(&server, AuthChange::RoleDelete("reader".into()));
    as_root(&server, put());
    let last = session.next().await.unwrap().unwrap();
    assert!(last.canceled && last.events.is_empty(), "{last:?}");
    assert!(last.cancel_reason.ends_with("permission denied"));
}

/// Watches [`KEY`] as watch 0 and `m` as watch 1, as a user with the roles `reader` and `stranger`.
async fn two_watches(
    server: &Memory,
) -> impl tokio_stream::Stream<Item = Result<pb::WatchResponse, ServerError>> + use<> {
    let grant = pb::AuthUserGrantRoleRequest { user: "reader".into(), role: "stranger".into() };
    as_root(server, AuthChange::UserGrantRole(grant));
    let caller = Caller { user: "reader".into(), revision: server.reader().auth().revision() };
    let front = Front::new(server.clone(), Settings::default(), Arc::default());
    let create = pb::WatchCreateRequest { key: "m".into(), ..Default::default() };
    let other = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::iter([watch(), other].map(Ok::<_, ServerError>));
    let mut session = WatchSession::new(&Arc::new(front.for_caller(Some(caller))), requests);
    for _ in 0..2 {
        assert!(!session.next().await.unwrap().unwrap().canceled);
    }
    session
}

fn put_at(key: &'static str) -> Command {
    Command::Put(pb::PutRequest { key: key.into(), ..Default::default() })
}

#[tokio::test]
async fn lost_permission_ends_only_its_own_watch() {
    let server = home().server;
    let mut session = two_watches(&server).await;
    as_root(&server, AuthChange::RoleDelete("stranger".into()));
    as_root(&server, put_at("m"));
    as_root(&server, put());
    let mut seen = Vec::new();
    for _ in 0..2 {
        let response = session.next().await.unwrap().unwrap();
        seen.push((response.watch_id, response.canceled, response.events.len()));
    }
    assert_eq!(seen, [(1, true, 0), (0, false, 1)]);
}

#[tokio::test]
async fn new_password_ends_a_stream_after_telling_where_its_watches_resume() {
    let server = home().server;
    let mut session = two_watches(&server).await;
    as_root(&server, put_at("a"));
    let password = bcrypt::hash("reader", 4).unwrap().into();
    let user = User { name: "reader".into(), password, ..User::default() };
    as_root(&server, AuthChange::UserChangePassword(user));
    as_root(&server, put_at("a"));
    let before_event = server.reader().revision();
    as_root(&server, put());
    as_root(&server, put_at("a"));
    for id in 0..2 {
        let report = session.next().await.unwrap().unwrap();
        assert!(report.events.is_empty() && !report.canceled);
        assert_eq!((report.watch_id, report.header.unwrap().revision), (id, before_event));
    }
    assert!(matches!(session.next().await, Some(Err(ServerError::PermissionsChanged))));
}

#[tokio::test]
async fn leases_before_a_forbidden_one_are_renewed() {
    let server = home().server;
    as_root(&server, Command::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 600 }));
    let front = Front::new(server, Settings::default(), Arc::default());
    let front = Arc::new(front.for_caller(Some(Caller::certified("stranger"))));
    let requests = [1, LEASE].map(|id| Ok::<_, ServerError>(pb::LeaseKeepAliveRequest { id }));
    let mut answers = KeepAlives::new(&front, tokio_stream::iter(requests));
    assert_eq!(answers.next().await.unwrap().unwrap().ttl, 600);
    assert!(answers.next().await.unwrap().is_err());
}

/// Messages as their bytes.
pub(crate) struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

#[test]
fn only_so_many_passwords_are_tried_at_a_time() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
    let _inside = runtime.enter();
    // The only thread for hashing is busy until the test ends.
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    runtime.spawn_blocking(move || ended.recv());
    let limits = Limits { passwords_max: 1, passwords_waiting_max: 4, ..Limits::default() };
    let front =
        Front::new(home().server, Settings { limits, ..Settings::default() }, Arc::default());
    let guess = || pb::AuthenticateRequest { name: ROOT.into(), password: "guess".into() };
    let mut tries = [(); 4].map(|()| Box::pin(authenticate(&front, guess())));
    let answers = tries.each_mut().map(futures_util::FutureExt::now_or_never);
    assert!(matches!(answers, [None, None, None, Some(Err(ServerError::TooManyRequests))]));
}

#[tokio::test]
async fn after_too_many_wrong_passwords_none_is_looked_at() {
    let limits = Limits { failed_logins_max: 1, ..Limits::default() };
    let metrics = Arc::default();
    let front =
        Front::new(home().server, Settings { limits, ..Settings::default() }, Arc::clone(&metrics));
    for (name, password, code) in [
        (ROOT, ROOT, None),
        (ROOT, ROOT, None),
        (ROOT, "guess", Some(Code::InvalidArgument)),
        (ROOT, ROOT, Some(Code::Unknown)),
        ("owner", "owner", None),
        ("nobody", "guess", Some(Code::InvalidArgument)),
        ("nobody", "guess", Some(Code::Unknown)),
    ] {
        let login = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        let refusal = authenticate(&front.for_client(), login).await.err();
        assert_eq!(refusal.map(|it| Status::from(it).code()), code, "{name}:{password}");
    }
    metrics.transport.limit_hits.feed(["failed_logins"], |hits| assert_eq!(hits.get(), 2));
}
