//! Which clients may use TiKV's API while etcd's authentication is on.

#[path = "tikv_gate/choice.rs"]
mod choice;
#[path = "tikv_gate/roles.rs"]
mod roles;

use quorate_etcd_proto::{
    etcdserverpb::{MemberListRequest, RangeRequest},
    grpc::{cluster_client::ClusterClient, kv_client::KvClient},
};
use quorate_test_support::{PATIENCE, Wait};
use quorate_tikv_proto::{changes, pdpb};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{
    Code, Request, Status, Streaming,
    client::Grpc,
    codegen::http::uri::PathAndQuery,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

use crate::{
    listeners::{Site, borrowed, connect, exchange},
    process::{Program, ctl, ctl_at_last, free_ports, lines_until, port_flags, text},
};

const SAFE_POINT_KEY: &str = "/tidb/store/gcworker/saved_safe_point";

/// A member whose store serves, and its endpoint.
fn start(home: &tempfile::TempDir, flags: &str) -> (Program, String) {
    let port = free_ports();
    let line = format!(
        "server --tikv --bcrypt-cost=4 --data-dir={} {} {flags}",
        text(home.path()),
        port_flags(port)
    );
    let mut member = Program::start_line(&line);
    lines_until(&mut member.stderr, "serving TiKV's API");
    let endpoint = format!("127.0.0.1:{port}");
    ctl_at_last(&endpoint, &["raw", "put", "key", "value"]);
    (member, endpoint)
}

fn enable_auth(endpoint: &str) {
    ctl(endpoint, &["user", "add", "root:secret"]).unwrap();
    ctl(endpoint, &["auth", "enable"]).unwrap();
}

async fn channel(endpoint: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{endpoint}")).unwrap();
    endpoint.timeout(PATIENCE).connect().await.unwrap()
}

async fn pd<Q, A>(channel: &Channel, path: &'static str, request: Q) -> Result<A, Status>
where
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    let mut client = Grpc::new(channel.clone());
    let path = PathAndQuery::from_static(path);
    client.ready().await.unwrap();
    Ok(client.unary(Request::new(request), path, ProstCodec::default()).await?.into_inner())
}

async fn header(channel: &Channel) -> Option<pdpb::RequestHeader> {
    let members: pdpb::GetMembersResponse = pd(channel, "/pdpb.PD/GetMembers", ()).await.unwrap();
    Some(pdpb::RequestHeader { cluster_id: members.header.unwrap().cluster_id, sender_id: 0 })
}

/// The value of an etcd key, read without a user.
async fn etcd_value(channel: &Channel, key: &'static str) -> Result<Option<String>, Status> {
    let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
    let found = KvClient::new(channel.clone()).range(request).await?.into_inner().kvs;
    Ok(found.first().map(|pair| String::from_utf8_lossy(&pair.value).into_owned()))
}

async fn lists_members(channel: &Channel) -> bool {
    let request = MemberListRequest { linearizable: true };
    ClusterClient::new(channel.clone()).member_list(request).await.is_ok()
}

#[tokio::test]
async fn authentication_closes_calls_routes_and_open_streams() {
    let home = tempfile::tempdir().unwrap();
    let (_member, endpoint) = start(&home, "");
    let channel = channel(&endpoint).await;
    let request =
        pdpb::TsoRequest { header: header(&channel).await, count: 1, ..Default::default() };
    let (requests, queued) = tokio::sync::mpsc::unbounded_channel();
    requests.send(request.clone()).unwrap();
    let mut client = Grpc::new(channel.clone());
    let path = PathAndQuery::from_static("/pdpb.PD/Tso");
    client.ready().await.unwrap();
    let stream = Request::new(UnboundedReceiverStream::new(queued));
    let stream = client.streaming(stream, path, ProstCodec::default()).await.unwrap();
    let mut timestamps: Streaming<pdpb::TsoResponse> = stream.into_inner();
    assert!(timestamps.message().await.unwrap().unwrap().timestamp.is_some());

    pd::<(), ()>(&channel, changes::MARK_PATH, ()).await.unwrap();
    pd::<(), ()>(&channel, changes::LOCATE_PATH, ()).await.unwrap();
    let empty = pd::<(), ()>(&channel, changes::READ_PATH, ()).await.unwrap_err();
    assert_eq!(empty.code(), Code::InvalidArgument);

    enable_auth(&endpoint);
    requests.send(request).unwrap();
    assert_eq!(timestamps.message().await.unwrap_err().code(), Code::PermissionDenied);
    for path in [
        "/pdpb.PD/GetMembers",
        "/pdpb.PD/AdvanceTxnSafePoint",
        "/tikvpb.Tikv/RawGet",
        changes::MARK_PATH,
        changes::LOCATE_PATH,
        changes::READ_PATH,
    ] {
        let refusal = pd::<(), ()>(&channel, path, ()).await.unwrap_err();
        assert_eq!(refusal.code(), Code::PermissionDenied, "{path}");
    }
    for route in [
        "GET /pd/api/v1/regions",
        "GET /config",
        "GET /status",
        "DELETE /pd/api/v1/store/1",
        "POST /pd/api/v1/config",
        "POST /pd/api/v1/schedulers",
    ] {
        assert!(exchange(connect(&endpoint), route, "").starts_with("HTTP/1.1 403"), "{route}");
    }
    assert!(!lists_members(&channel).await && etcd_value(&channel, SAFE_POINT_KEY).await.is_err());

    ctl(&endpoint, &["--user=root:secret", "auth", "disable"]).unwrap();
    assert_eq!(ctl(&endpoint, &["raw", "get", "key"]).unwrap(), "key\nvalue\n");
}

#[tokio::test]
async fn opened_api_brings_two_calls_of_etcd_and_no_other() {
    let home = tempfile::tempdir().unwrap();
    let (_member, endpoint) = start(&home, "--tikv-without-auth");
    enable_auth(&endpoint);
    assert!(ctl(&endpoint, &["raw", "get", "key"]).unwrap_err().contains("tikv-auth is off"));
    ctl(&endpoint, &["--user=root:secret", "settings", "set", "tikv-auth", "off"]).unwrap();
    assert_eq!(ctl(&endpoint, &["raw", "get", "key"]).unwrap(), "key\nvalue\n");
    let channel = channel(&endpoint).await;
    assert!(lists_members(&channel).await && etcd_value(&channel, "other").await.is_err());
    let listed = exchange(connect(&endpoint), "POST /v3/cluster/member/list", "{}");
    assert!(listed.contains("user name is empty"), "{listed}");

    let request = pdpb::UpdateGcSafePointRequest { header: header(&channel).await, safe_point: 77 };
    let updated: pdpb::UpdateGcSafePointResponse =
        pd(&channel, "/pdpb.PD/UpdateGCSafePoint", request).await.unwrap();
    let wait = Wait::begin();
    while etcd_value(&channel, SAFE_POINT_KEY)
        .await
        .unwrap()
        .is_none_or(|shown| shown.parse::<u64>().unwrap() < updated.new_safe_point.max(77))
    {
        wait.pause_async("the key does not show the safe point").await;
    }
}

#[test]
fn required_certificate_opens_the_api_and_a_plain_port_does_not() {
    let site = Site::new();
    let secure = free_ports();
    let plain = free_ports();
    let secure = format!("https://127.0.0.1:{secure}");
    let plain = format!("127.0.0.1:{plain}");
    let caller = site.issue("no-user", &[], &[]);
    let flags = format!("--tikv --bcrypt-cost=4 --advertise-client-urls={secure}");
    let _member = site.alone(&format!("{secure},http://{plain}"), &flags);
    ctl_at_last(&plain, &["settings", "set", "tikv-auth", "off"]);
    enable_auth(&plain);
    let certified = |line: &str| {
        let words = site.words(&format!("--cacert @/ca --cert @/no-user --key @/no-user {line}"));
        ctl_at_last(&secure, &borrowed(&words))
    };
    assert_eq!(certified("raw put key value"), "OK\n");
    assert!(certified("member list").contains(&secure));
    assert!(site.ask(&secure, &caller, "GET /pd/api/v1/stores", "").starts_with("HTTP/1.1 200"));
    for line in [&["raw", "get", "key"][..], &["store", "list"]] {
        assert!(ctl(&plain, line).unwrap_err().contains("--tikv-without-auth"), "{line:?}");
    }
}
