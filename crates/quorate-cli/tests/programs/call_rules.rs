//! Walks the declared rules of every RPC and HTTP route against real processes in each mode.
//!
//! Most requests are malformed, so that a call that is admitted changes nothing. The tests of
//! `quorate-etcd-api` walk the permissions that depend on a request's keys.

use std::{fs, path::Path, sync::Arc, time::SystemTime};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{HeaderMap, Request};
use prost::Message;
use quorate_calls::{
    Audit, MethodSpec, Namespace, Permission, Rate, Rules, Signing, Site, Witness,
};
use quorate_dial::{Connector, Target};
use quorate_etcd_bft_server::SIGNED_METHODS;
use quorate_etcd_common::{
    methods::{Method, NO_LOGINS, UNCONFIRMED_HEADER},
    pages::Page,
};
use quorate_etcd_kv::auth::Privilege;
use quorate_etcd_proto::{
    etcdserverpb::{AuthUserGrantRoleRequest, AuthenticateRequest},
    grpc::auth_client::AuthClient,
    inspect::{self, TenantChange, tenant_change::Change},
};
use quorate_sites_uplink::LINK_METHOD;
use quorate_test_support::{PATIENCE, Wait, wait_for, wait_until};
use quorate_tls::{Tls, TlsConfig};
use tonic::{Status, body::Body, codegen::Service, transport::Channel};

use crate::{
    listeners::{self, borrowed},
    process::{
        Program, cluster, cluster_flag, ctl, ctl_at_last, free_ports, local_url, signing_flags,
        wait_logged,
    },
};

const MALFORMED: &[u8] = &[0, 0, 0, 0, 1, 0xff];
const EMPTY: &[u8] = &[0; 5];
/// The call of the site `a`. A link decodes its message before it applies any rule.
const LINK_CALL: &[u8] = b"\0\0\0\0\x05\x0a\x01a\x12\0";

const DENIED: &[&str] = &["user name is empty", "permission denied"];

/// A row of one of the tables.
#[derive(Debug)]
struct Call {
    name: &'static str,
    /// `None` for gRPC.
    verb: Option<&'static str>,
    path: String,
    rules: Rules,
}

impl From<MethodSpec> for Call {
    fn from(spec: MethodSpec) -> Self {
        Self { name: spec.log_name(), verb: None, path: spec.path.to_owned(), rules: spec.rules }
    }
}

fn methods() -> impl Iterator<Item = Call> {
    Method::specs().into_iter().map(Call::from)
}

fn etcd_calls() -> impl Iterator<Item = Call> {
    methods().chain(Page::ALL.iter().map(|page| Call {
        name: "",
        verb: Some(if *page == Page::ConsoleCall { "POST" } else { "GET" }),
        path: page.paths()[0].replace('*', "serializable_read"),
        rules: page.rules(),
    }))
}

/// Those that only one mode serves.
fn mode_calls() -> impl Iterator<Item = Call> {
    SIGNED_METHODS.into_iter().chain([LINK_METHOD]).map(Call::from)
}

fn store_calls() -> Vec<Call> {
    let services = [quorate_tikv_pd::pd_service_spec(), quorate_tikv_api::tikv_service_spec()];
    let mut calls: Vec<_> =
        services.into_iter().flat_map(|it| it.methods).map(Call::from).collect();
    for route in quorate_tikv_pd::ROUTES {
        for path in route.paths {
            let base = if path.starts_with('/') { "" } else { "/pd/api/" };
            let path = format!("{base}{}?malformed", path.replace('*', "1"));
            calls.push(Call {
                name: route.name,
                verb: Some(route.method),
                path,
                rules: route.rules,
            });
        }
    }
    let rules = quorate_tikv_api::CONFIG_RULES;
    calls.push(Call { name: "StoreConfig", verb: Some("GET"), path: "/config".into(), rules });
    calls
}

#[derive(Clone)]
struct Client {
    channel: Channel,
    headers: HeaderMap,
}

impl Client {
    async fn connect(url: &str, tls: Option<TlsConfig>) -> Self {
        let tls = tls.map(|config| Arc::new(Tls::open(config).unwrap()));
        let target = Target::parse(url, tls.as_ref()).unwrap();
        let endpoint = target.endpoint().timeout(PATIENCE);
        let channel = Connector::new(&target).connect(&endpoint).await.unwrap();
        Self { channel, headers: HeaderMap::new() }.with("x-quorate-console", "test")
    }

    fn with(&self, name: &'static str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.insert(name, value.parse().unwrap());
        client
    }

    async fn logged_in(&self, user: &str) -> Self {
        let login = AuthenticateRequest { name: user.into(), password: "secret".into() };
        let answer = AuthClient::new(self.channel.clone()).authenticate(login).await.unwrap();
        self.with("token", &answer.into_inner().token)
    }

    /// The headers of a response, and the text of its error; empty if it has none.
    async fn send(&self, call: &Call, message: &[u8]) -> (HeaderMap, String) {
        let kind = if call.verb.is_some() { "application/json" } else { "application/grpc" };
        let request = Request::builder().method(call.verb.unwrap_or("POST")).uri(&call.path);
        let mut request =
            request.body(Body::new(Full::new(Bytes::copy_from_slice(message)))).unwrap();
        let Self { mut channel, headers } = self.with("content-type", kind);
        *request.headers_mut() = headers;
        std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
        let (head, mut body) = channel.call(request).await.unwrap().into_parts();
        let frame =
            tokio::time::timeout(PATIENCE, body.frame()).await.unwrap().and_then(Result::ok);
        let trailers = frame.as_ref().and_then(|it| it.trailers_ref()).unwrap_or(&head.headers);
        let error = match frame.as_ref().and_then(|it| it.data_ref()) {
            Some(text) if !head.status.is_success() => String::from_utf8_lossy(text).into_owned(),
            _ => Status::from_header_map(trailers).map_or_default(|it| it.message().into()),
        };
        (head.headers, error)
    }

    /// The text of the error of a call with `message`.
    async fn ask(&self, method: Method, message: &impl Message) -> String {
        let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
        let framed = [&[0], &length[..], &message.encode_to_vec()].concat();
        self.send(&Call::from(*method.spec()), &framed).await.1
    }

    /// Asserts that the call's error has one of `texts` if and only if that `is_expected`.
    async fn expect(&self, call: &Call, texts: &[&str], is_expected: bool) {
        let wait = Wait::begin();
        let message = if call.path == LINK_METHOD.path { LINK_CALL } else { MALFORMED };
        loop {
            let (_, error) = self.send(call, message).await;
            if !["timed out", "leader changed", "no leader"].iter().any(|it| error.contains(it)) {
                let is_found = texts.iter().any(|text| error.contains(text));
                return assert_eq!(is_found, is_expected, "{texts:?} in {error:?}: {call:?}");
            }
            wait.pause_async("the cluster has no leader").await;
        }
    }
}

fn run(endpoint: &str, line: &str) -> String {
    ctl_at_last(endpoint, &line.split_whitespace().collect::<Vec<_>>())
}

fn run_in(home: &Path, line: &str) {
    let (status, errors) = Program::start_in(home, line).ended();
    assert!(status.success(), "{line}: {errors}");
}

/// Turns authentication on with `flags`, and makes each call as no user, as a user and as root.
/// Returns the clients of root and of the user `app`.
async fn walk_permissions(url: &str, flags: &str) -> (Client, Client) {
    for line in ["user add root:secret", "user add app:secret", "auth enable"] {
        run(url, &format!("{flags} {line}"));
    }
    let url = url.split(',').next().unwrap();
    run(url, "--user=root:secret user list");
    let anonymous = Client::connect(url, None).await;
    let app = anonymous.logged_in("app").await;
    let root = anonymous.logged_in("root").await;
    for call in etcd_calls().filter(|it| it.rules.permission != Permission::ByRequest) {
        // Its message says whether it needs a user.
        if call.path == Method::AdviceRead.path() {
            assert!(anonymous.send(&call, EMPTY).await.1.contains(DENIED[0]));
            continue;
        }
        anonymous.expect(&call, DENIED, call.rules.permission != Permission::Anybody).await;
        app.expect(&call, DENIED, needs_role(&call)).await;
        root.expect(&call, DENIED, false).await;
    }
    (root, app)
}

fn needs_role(call: &Call) -> bool {
    ![Permission::Anybody, Permission::User, Permission::ByRequest].contains(&call.rules.permission)
}

fn rate_of_app(requests_per_second: u64, bytes_per_second: u64) -> TenantChange {
    let rate = inspect::Rate { user: "app".into(), requests_per_second, bytes_per_second };
    TenantChange { change: Some(Change::SetRate(rate)) }
}

/// The same walk in a mode that has the limits of tenants, with each built-in role and with rates.
async fn walk_permissions_and_rates(url: &str) {
    const TOO_MANY: &str = "etcdserver: too many requests";
    let (root, app) = walk_permissions(url, "").await;
    for (privilege, own) in [
        (Privilege::Backup, Permission::Backup),
        (Privilege::Maintenance, Permission::Maintenance),
        (Privilege::Monitoring, Permission::Monitoring),
    ] {
        let role = AuthUserGrantRoleRequest { user: "app".into(), role: privilege.role().into() };
        assert_eq!(root.ask(Method::UserGrantRole, &role).await, "");
        for call in etcd_calls().filter(needs_role) {
            let is_allowed = [own, Permission::Monitoring].contains(&call.rules.permission);
            app.expect(&call, DENIED, !is_allowed).await;
        }
        assert_eq!(root.ask(Method::UserRevokeRole, &role).await, "");
    }

    // A stream of requests is exempt, and may not answer an empty one.
    let is_open = |it: &Method| !needs_role(&Call::from(*it.spec())) && !it.is_request_stream();
    let open = || Method::ALL.iter().copied().filter(is_open);
    assert_eq!(root.ask(Method::TenantsChange, &rate_of_app(0, 1)).await, "");
    for line in
        ["role add own", "role grant-permission own write k --prefix", "user grant-role app own"]
    {
        run(url, &format!("--user=root:secret {line}"));
    }
    // This put uses up the bytes of hours.
    assert_ne!(app.ask(Method::Put, &"k".repeat(10_000)).await, TOO_MANY);
    for method in open() {
        let is_refused = app.ask(method, &()).await == TOO_MANY;
        assert_eq!(is_refused, method.rules().rate == Rate::Write, "{method:?}");
    }
    assert_eq!(root.ask(Method::TenantsChange, &rate_of_app(1, 0)).await, "");
    for method in open() {
        if method.rules().rate == Rate::Exempt {
            assert_ne!(app.ask(method, &()).await, TOO_MANY, "{method:?}");
            continue;
        }
        let wait = Wait::begin();
        while app.ask(method, &()).await != TOO_MANY {
            wait.pause_async(method.path()).await;
        }
    }
    assert_eq!(root.ask(Method::TenantsChange, &rate_of_app(0, 0)).await, "");
}

fn start_proxy(home: &Path, flags: &str) -> (Program, String) {
    let port = free_ports();
    let line = format!("grpc-proxy start --listen-addr=127.0.0.1:{port} {flags}");
    let proxy = Program::start_in(home, &line);
    run(&local_url(port), "get key");
    (proxy, local_url(port))
}

/// Whether a line of the audit log names `method`, and has all of `texts`.
fn is_audited(log: &str, method: &str, texts: &[&str]) -> bool {
    let method = format!("\"{method}\"");
    let has_all = |line: &str| texts.iter().all(|text| line.contains(text));
    log.lines().any(|line| line.contains("audit") && line.contains(&method) && has_all(line))
}

#[tokio::test]
async fn member_and_store_keep_to_permissions_and_audit() {
    let site = listeners::Site::new();
    let secure = format!("https://127.0.0.1:{}", free_ports());
    let plain = local_url(free_ports());
    let flags =
        format!("--tikv --bcrypt-cost=4 --advertise-client-urls={secure} --log-outputs=@/log");
    let _member = site.start("alone", &format!("{secure},{plain}"), listeners::PEER, &flags);
    run(&plain, "settings set tikv-move-rate 7");
    walk_permissions_and_rates(&plain).await;

    let anonymous = Client::connect(&plain, None).await;
    let app = Client::connect(&secure, Some(site.issue("app", &[], &[]))).await;
    let root = Client::connect(&secure, Some(site.issue("root", &[], &[]))).await;
    let app_by_token = root.logged_in("app").await;
    let web_page = root.with("origin", &secure);
    for call in store_calls() {
        anonymous.expect(&call, &["has no users"], true).await;
        let denied = ["needs the role root", "has no users"];
        for client in [&app, &app_by_token] {
            let changes = [Permission::Root, Permission::Maintenance];
            client.expect(&call, &denied, changes.contains(&call.rules.permission)).await;
        }
        root.expect(&call, &denied, false).await;
        web_page.expect(&call, &["has no users", "--cors"], call.verb.is_some()).await;
    }
    root.send(&Call::from(*Method::Defragment.spec()), EMPTY).await;
    root.send(&Call::from(*Method::UserList.spec()), EMPTY).await;
    for role in [b"\0\0\0\0\x05\x0a\x03ant", b"\0\0\0\0\x05\x0a\x03elk"] {
        root.send(&Call::from(*Method::RoleAdd.spec()), role).await;
    }
    let set = |name: &str, more: &str| {
        let flags = format!("--cacert @/ca --cert @/{name} --key @/{name}");
        let words = site.words(&format!("{flags} settings set --force tikv-replicas {more}"));
        ctl(&secure, &borrowed(&words))
    };
    let read_log = || fs::read_to_string(&site.words("@/log")[0]).unwrap();
    site.issue("stranger", &[], &[]);
    // A change needs the role root even where a stranger is admitted.
    let off =
        "--cacert @/ca --cert @/app --key @/app --user=root:secret settings set tikv-auth off";
    ctl(&secure, &borrowed(&site.words(off))).unwrap();
    wait_until("the log has room for a refusal", || {
        assert!(set("stranger", "1").unwrap_err().contains("needs the role root"));
        is_audited(&read_log(), "SetSetting", &["audit: refused", "user\":\"stranger"])
    });
    assert!(set("member", "4").unwrap().contains("tikv-replicas, value 4"));
    assert!(set("app", "2 --user=root:secret").unwrap().contains("tikv-replicas, value 2"));

    let log = wait_for(|| {
        let log = read_log();
        let has_last = is_audited(&log, "SetSetting", &["\"root\"", "tikv-replicas", ":2}"]);
        if has_last { Ok(log) } else { Err("the last change is not audited".to_owned()) }
    });
    for call in store_calls() {
        let is_logged = is_audited(&log, call.name, &["common-name\":\"root"]);
        assert_eq!(is_logged, call.rules.audit == Audit::Always, "{call:?}");
    }
    for call in methods().filter(|it| it.rules.audit == Audit::Never) {
        assert!(!is_audited(&log, call.name, &[]), "{call:?}");
    }
    assert!(is_audited(&log, "Defragment", &["\"root\""]));
    assert!(is_audited(&log, "RoleAdd", &["elk"]), "each call of a connection has its own subject");
    assert!(!is_audited(&log, "UserList", &["\"root\""]));
}

#[tokio::test]
async fn witness_and_namespace_serve_what_is_declared() {
    let home = tempfile::tempdir().unwrap();
    let ports = ["a", "b", "w"].map(|name| (name, free_ports()));
    let start =
        |at: usize, flags: &str| Program::server(home.path(), ports[at].0, ports[at].1, flags);
    let _members = [0, 1].map(|at| start(at, &cluster_flag(ports[..2].iter().copied())));
    let url = local_url(ports[0].1);
    let (_proxy, proxy) = start_proxy(home.path(), &format!("--endpoints={url} --namespace=n/"));
    let absent = ["unknown service", "404 page", "Method Not Allowed", "unknown method"];
    let proxy = Client::connect(&proxy, None).await;
    for call in etcd_calls().chain(store_calls()).chain(mode_calls()) {
        let rule = call.rules.namespace;
        proxy.expect(&call, &absent, rule == Namespace::NotProxied).await;
        proxy.expect(&call, &["--namespace does not serve"], rule == Namespace::Refused).await;
        // Only the rewriting of keys reads a message. Watches are decoded in any case.
        if call.path != Method::Watch.path() {
            proxy.expect(&call, &["a field of"], rule == Namespace::Prefixed).await;
        }
    }

    run(&url, &format!("member add w --witness --peer-urls={}", local_url(ports[2].1 + 1)));
    let flags = format!("{} --initial-cluster-state=existing --tikv", cluster_flag(ports));
    let _witness = start(2, &flags);
    wait_logged(&home.path().join("w.log"), "ready to serve client requests");
    let witness = Client::connect(&local_url(ports[2].1), None).await;
    let calls = etcd_calls().chain(store_calls()).chain(mode_calls());
    // The answer of `/readyz` is that a witness is never ready.
    for call in calls.filter(|it| it.path != "/readyz") {
        let refusals = ["witness", absent[0], absent[1]];
        witness.expect(&call, &refusals, call.rules.witness == Witness::Refuses).await;
    }
}

#[tokio::test]
async fn site_and_parent_take_declared_levels_and_date_each_others_changes() {
    let home = tempfile::tempdir().unwrap();
    let (_parent, parent) = cluster(home.path(), &["hq"], |_| String::new());
    let flags = |_: &str| format!("--bcrypt-cost=4 --site-parent=shop={parent}");
    let (_site, site) = cluster(home.path(), &["shop"], flags);
    run(&parent, "site add shop --insecure");
    run(&parent, "site grant /shop/ shop");
    run(&site, "put /shop/sale 1 --consistency-level=global");
    run(&parent, "put /hq/price 3");
    let then = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() + 1;
    let wait = Wait::begin();
    while SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() <= u128::from(then) * 1000 {
        wait.pause_async("the second has not ended").await;
    }
    run(&site, "put /shop/sale 2 --consistency-level=global");
    run(&parent, "del /hq/price");
    assert_eq!(run(&parent, &format!("get /hq/price --at=@{then}")), "/hq/price\n3\n");
    assert_eq!(run(&site, &format!("get /shop/sale --at=@{then}")), "/shop/sale\n1\n");

    for url in [&parent, &site] {
        let client = Client::connect(url, None).await.with("quorate-consistency", "global");
        for call in methods() {
            client
                .expect(&call, &["have consistency levels"], call.rules.site == Site::Local)
                .await;
        }
    }
    walk_permissions_and_rates(&site).await;
}

#[tokio::test]
async fn accountable_member_keeps_to_permissions() {
    let home = tempfile::tempdir().unwrap();
    run_in(home.path(), "pki init pki --members a");
    let flags =
        |name: &str| format!("--consensus=accountable --bcrypt-cost=4 {}", signing_flags(name));
    let (_member, url) = cluster(home.path(), &["a"], flags);
    walk_permissions_and_rates(&url).await;
}

#[tokio::test]
async fn signing_clients_confirm_refuse_or_warn_as_declared() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    run_in(home, "pki init pki --members a,b,c,d");
    run_in(home, "pki issue pki --administrator ann");
    let ports = ["a", "b", "c", "d"].map(|name| (name, free_ports()));
    let mode = format!("--consensus=bft --require-signed-requests {}", cluster_flag(ports));
    let _members = ports.map(|(name, port)| {
        Program::server(home, name, port, &format!("{mode} {}", signing_flags(name)))
    });
    let all = ports.map(|(_, port)| local_url(port)).join(",");
    let keys = format!(
        "--trusted-root-file={0}/pki/root.pub --signing-key-file={0}/pki/users/ann/signing.key",
        home.display()
    );
    run(&all, &format!("{keys} put key value"));
    let signed = format!("--endpoints={all} {keys}");
    let (_proxy, proxy_url) = start_proxy(home, &signed);
    let proxy = Client::connect(&proxy_url, None).await;
    for call in methods().filter(|it| it.rules.namespace != Namespace::NotProxied) {
        match call.rules.signing {
            Signing::Refuses(why) => proxy.expect(&call, &[why], true).await,
            Signing::Believes => {
                let (headers, error) = proxy.send(&call, EMPTY).await;
                assert_eq!(headers.contains_key(UNCONFIRMED_HEADER), error.is_empty(), "{call:?}");
            }
            Signing::Confirms => {
                proxy.expect(&call, &["cannot be signed"], false).await;
                // Only the signed path refuses a token. Streams decode their requests first, and
                // the proxy lists itself as the only member.
                let is_stream = Method::from_path(&call.path).unwrap().is_request_stream();
                if !is_stream && call.path != Method::MemberList.path() {
                    proxy.with("token", "any").expect(&call, &[NO_LOGINS], true).await;
                }
            }
        }
    }
    for client in [signed, format!("--endpoints={proxy_url}")] {
        let said = |line| Program::start_in(home, &format!("ctl {client} {line}")).ended();
        assert!(!said("get key").1.contains("not confirmed"));
        for line in ["history key --values", "du", "endpoint status"] {
            let (_, errors) = said(line);
            assert!(errors.contains("is not confirmed"), "{line}: {errors}");
        }
        for line in ["get key --at=@1", "undo --prefix k --to=@1"] {
            let (status, errors) = said(line);
            assert!(!status.success() && errors.contains("cannot confirm"), "{line}: {errors}");
        }
    }
    let (root, _) = walk_permissions(&all, &keys).await;
    let wait = Wait::begin();
    while !root.ask(Method::TenantsChange, &rate_of_app(1, 0)).await.contains("feature level 7") {
        wait.pause_async("the change of a rate is not refused for its level").await;
    }
    let grant = format!("ctl --endpoints={all} {keys} user grant-role app builtin:monitoring");
    let (_, errors) = Program::start_in(home, &grant).ended();
    assert!(errors.contains("role name not found"), "{errors}");
}
