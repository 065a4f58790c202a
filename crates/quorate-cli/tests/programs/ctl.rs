//! `quorate ctl` against servers that disappear, and servers that accept connections but never
//! reply.

use std::net::TcpListener;

use quorate_etcd_proto::{
    etcdserverpb::{
        AuthenticateResponse, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
        LeaseLeasesResponse, MemberListResponse, PutRequest, PutResponse, RangeResponse,
        ResponseHeader, WatchRequest, WatchResponse, watch_request::RequestUnion,
    },
    mvccpb::{Event, KeyValue},
};
use rustix::process::Signal;
use tonic::Status;

use crate::{
    fake_etcd::{FakeEtcd, Script},
    process::{Program, ctl, lines_until},
};

/// The response to a watch's creation at this revision.
fn created(revision: i64) -> WatchResponse {
    let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
    WatchResponse { header, created: true, ..WatchResponse::default() }
}

/// Puts of `key` at these revisions, from a store that is at revision `store`.
fn changes(store: i64, revisions: &[i64]) -> WatchResponse {
    let event = |&mod_revision: &i64| {
        let kv = KeyValue {
            key: "key".into(),
            value: format!("value {mod_revision}").into(),
            mod_revision,
            ..KeyValue::default()
        };
        Event { kv: Some(kv), ..Event::default() }
    };
    let events = revisions.iter().map(event).collect();
    WatchResponse { created: false, events, ..created(store) }
}

/// The start revision of the next watch request.
fn start_revision(server: &FakeEtcd) -> i64 {
    match server.called::<WatchRequest>() {
        (_, WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }) => {
            create.start_revision
        }
        other => panic!("{other:?}"),
    }
}

fn watch(server: &FakeEtcd, arguments: &[&str]) -> Program {
    let line = [&["ctl", "--endpoints", &server.endpoint, "watch", "key"], arguments].concat();
    Program::start(&line)
}

#[test]
fn resumed_watch_misses_nothing_since_its_creation() {
    let server = FakeEtcd::start([
        Script::broken(&[created(7)]),
        Script::broken(&[created(9), changes(9, &[8, 9])]),
        Script::broken(&[created(9), changes(20, &[])]),
        Script::hanging(&[created(30), changes(30, &[25])]),
    ]);
    let mut program = watch(&server, &[]);
    assert_eq!(start_revision(&server), 0);
    assert_eq!(start_revision(&server), 8, "nothing was shown yet");
    let lines = lines_until(&mut program.stdout, "value 9");
    assert_eq!(lines, ["PUT", "key", "value 8", "PUT", "key", "value 9"]);
    assert_eq!(start_revision(&server), 10);
    assert_eq!(start_revision(&server), 21, "progress says that there is nothing before");
    lines_until(&mut program.stdout, "value 25");
}

/// etcd's header has the store's revision, while a lagging watch gets a thousand revisions at a
/// time.
#[test]
fn a_watch_that_breaks_while_it_catches_up_goes_on_where_it_was() {
    let server = FakeEtcd::start([
        Script::broken(&[created(9000), changes(9000, &[3, 5])]),
        Script::hanging(&[created(9000), changes(9000, &[6])]),
    ]);
    let mut program = watch(&server, &["--rev", "3"]);
    assert_eq!(start_revision(&server), 3);
    lines_until(&mut program.stdout, "value 5");
    assert_eq!(start_revision(&server), 6);
    lines_until(&mut program.stdout, "value 6");
}

fn keep_alive(server: &FakeEtcd) -> Program {
    Program::start(&["ctl", "--endpoints", &server.endpoint, "lease", "keep-alive", "2a"])
}

fn renewed(ttl: i64) -> LeaseKeepAliveResponse {
    LeaseKeepAliveResponse { id: 42, ttl, ..LeaseKeepAliveResponse::default() }
}

#[test]
fn a_lease_is_kept_alive_beyond_the_server_that_renewed_it() {
    let server = FakeEtcd::start([
        Script::broken(&[renewed(6)]),
        Script::hanging(&[renewed(6), renewed(0)]),
    ]);
    let mut program = keep_alive(&server);
    let renewed = "lease 000000000000002a keepalived with TTL(6)";
    let lines = lines_until(&mut program.stdout, "expired or revoked");
    assert_eq!(lines, [renewed, renewed, "lease 000000000000002a expired or revoked."]);
    for _ in 0..2 {
        let (method, request) = server.called::<LeaseKeepAliveRequest>();
        assert_eq!((&*method, request.id), ("/etcdserverpb.Lease/LeaseKeepAlive", 42));
    }
    assert!(program.ended().0.success());
}

#[test]
fn keep_alive_without_a_server_is_an_error() {
    let server = FakeEtcd::start([Script::broken(&[renewed(1)])]);
    let (status, stderr) = keep_alive(&server).ended();
    assert_eq!(status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("lease 000000000000002a was not renewed for its 1 s"), "{stderr}");
}

#[test]
fn commands_skip_a_silent_endpoint() {
    // The kernel accepts connections on its behalf, as for a stopped process.
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let silent = listener.local_addr().unwrap().to_string();
    let range = RangeResponse {
        kvs: vec![KeyValue { key: "k".into(), value: "v".into(), ..KeyValue::default() }],
        ..RangeResponse::default()
    };
    for (command, script, printed) in [
        ("get k", Script::done(&[range]), "k\nv\n"),
        ("put k v", Script::done(&[PutResponse::default()]), "OK\n"),
        ("lease list", Script::done(&[LeaseLeasesResponse::default()]), "found 0 leases\n"),
        (
            "lease grant 60",
            Script::done(&[LeaseGrantResponse {
                id: 42,
                ttl: 60,
                ..LeaseGrantResponse::default()
            }]),
            "lease 000000000000002a granted with TTL(60s)\n",
        ),
        (
            "lease keep-alive --once 2a",
            Script::hanging(&[renewed(60)]),
            "lease 000000000000002a keepalived with TTL(60)\n",
        ),
        ("member list", Script::done(&[MemberListResponse::default()]), ""),
    ] {
        let server = FakeEtcd::start([script]);
        let endpoints = format!("{silent},{}", server.endpoint);
        let arguments: Vec<&str> =
            ["--dial-timeout", "2s"].into_iter().chain(command.split(' ')).collect();
        assert_eq!(ctl(&endpoints, &arguments).as_deref(), Ok(printed), "{command}");
    }
    let problem = ctl(&silent, &["--dial-timeout", "100ms", "get", "k"]).unwrap_err();
    assert!(problem.contains(&silent), "{problem}");
    assert!(problem.contains("no server has spoken within 100ms"), "{problem}");
}

#[test]
fn a_watch_leaves_a_server_that_does_not_take_it() {
    let deaf = FakeEtcd::start([Script::hanging(&[(); 0])]);
    let server = FakeEtcd::start([Script::hanging(&[created(7), changes(8, &[8])])]);
    let endpoints = format!("{},{}", deaf.endpoint, server.endpoint);
    let mut program = Program::start(&[
        "ctl",
        "--endpoints",
        &endpoints,
        "--command-timeout",
        "2s",
        "watch",
        "key",
    ]);
    lines_until(&mut program.stdout, "value 8");
    assert_eq!((start_revision(&deaf), start_revision(&server)), (0, 0));
}

fn token() -> Script {
    Script::done(&[AuthenticateResponse { header: None, token: "token".into() }])
}

fn put() -> Script {
    Script::done(&[PutResponse::default()])
}

#[test]
fn a_token_that_has_expired_is_fetched_again() {
    let expired = Script::refused(Status::unauthenticated("etcdserver: invalid auth token"));
    let server = FakeEtcd::start([token(), expired, token(), put()]);
    assert_eq!(ctl(&server.endpoint, &["--user=ann:pw", "put", "k", "v"]).unwrap(), "OK\n");
    for _ in 0..2 {
        assert_eq!(server.called::<()>().0, "/etcdserverpb.Auth/Authenticate");
        assert_eq!(server.called::<PutRequest>().1.value, "v");
    }
}

#[test]
fn a_write_goes_on_behind_a_witness() {
    let refusal = || {
        Script::refused(Status::unavailable(format!(
            "etcdserver: {}",
            quorate_etcd_api::backend::ServerError::Witness
        )))
    };
    let witness = FakeEtcd::start([refusal(), refusal()]);
    let server = FakeEtcd::start([token(), put()]);
    let endpoints = format!("{},{}", witness.endpoint, server.endpoint);
    assert_eq!(ctl(&endpoints, &["--user=ann:pw", "put", "k", "v"]).unwrap(), "OK\n");
}

#[test]
fn a_write_whose_fate_is_unknown_is_not_sent_again() {
    let late = Script::refused(Status::unavailable("etcdserver: request timed out"));
    let first = FakeEtcd::start([late, put()]);
    let second = FakeEtcd::start([put()]);
    let endpoints = format!("{},{}", first.endpoint, second.endpoint);
    assert!(ctl(&endpoints, &["put", "k", "v"]).unwrap_err().contains("request timed out"));
}

#[test]
fn interrupted_lock_waiter_revokes_its_lease() {
    lock_waiter_revokes_its_lease_at(Signal::INT);
}

#[test]
fn hang_up_lets_a_command_clean_up() {
    // A handler is not inherited, unlike the signal that nohup ignores.
    let acts_as_default = std::sync::Arc::new(true.into());
    signal_hook::flag::register_conditional_default(Signal::HUP.as_raw(), acts_as_default).unwrap();
    lock_waiter_revokes_its_lease_at(Signal::HUP);
}

fn lock_waiter_revokes_its_lease_at(signal: Signal) {
    let done = || Script::done(&[()]);
    let silent = || Script::hanging(&[(); 0]);
    let server = FakeEtcd::start([done(), silent(), silent(), done()]);
    let program = Program::start(&[
        "ctl",
        "--endpoints",
        &server.endpoint,
        "--command-timeout=1m",
        "lock",
        "l",
    ]);
    // The grant; then the lock and the first renewal, in any order.
    (0..3).for_each(|_| drop(server.called::<()>()));
    program.signal(signal);
    assert_eq!(server.called::<()>().0, "/etcdserverpb.Lease/LeaseRevoke");
    assert_eq!(program.ended().1, "Error: context canceled\n");
}

#[test]
fn tokens_are_not_fetched_for_ever() {
    let expired = || Script::refused(Status::unauthenticated("etcdserver: invalid auth token"));
    let server = FakeEtcd::start((0..9).flat_map(|_| [token(), expired()]).chain([token(), put()]));
    let problem = ctl(&server.endpoint, &["--user=ann:pw", "put", "k", "v"]).unwrap_err();
    assert!(problem.contains("invalid auth token"), "{problem}");
}
