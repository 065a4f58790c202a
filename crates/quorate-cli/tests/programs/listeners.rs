//! Every kind of listen address, and its access control. `docs/advisories.md` names some of these
//! tests.

use std::{
    fs,
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    os::unix::net::UnixStream,
    path::PathBuf,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use quorate_test_support::{PATIENCE, Wait};
use quorate_tls::{CertificateFiles, Policy, Tls, TlsConfig, TlsVersion};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, PKCS_ECDSA_P256_SHA256,
    PKCS_ML_DSA_65, RevokedCertParams, SerialNumber, SignatureAlgorithm, date_time_ymd,
};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio_rustls::rustls::{ClientConnection, StreamOwned};

use crate::process::{Program, ctl, ctl_at_last, free_ports, lines_until, text, url_flags};

const READY: &str = "ready to serve client requests";
pub(crate) const PEER: &str = "unixs://@/localhost:0";
const CLIENT: &str = "unixs://@/localhost:1";
const HOSTS: &[&str] = &["localhost", "127.0.0.1"];

/// A directory with one CA for clients and members. The certificate named `revoked` is on its
/// revocation list.
pub(crate) struct Site {
    home: TempDir,
    ca: Issuer<'static, KeyPair>,
}

impl Site {
    pub(crate) fn new() -> Self {
        Self::signing_with(&PKCS_ECDSA_P256_SHA256)
    }

    fn signing_with(algorithm: &'static SignatureAlgorithm) -> Self {
        let home = tempfile::tempdir().unwrap();
        let key = KeyPair::generate_for(algorithm).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fs::write(home.path().join("ca"), params.self_signed(&key).unwrap().pem()).unwrap();
        let site = Self { home, ca: Issuer::new(params, key) };
        site.revoke("revoked");
        site.issue("member", HOSTS, &[]);
        site
    }

    /// Writes a revocation list that has only the certificate `name`.
    fn revoke(&self, name: &str) {
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(4000, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: SerialNumber::from_slice(name.as_bytes()),
                revocation_time: date_time_ymd(2020, 1, 1),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        fs::write(self.path("crl"), list.signed_by(&self.ca).unwrap().der()).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// The words of a command line, in which `@` stands for the directory.
    pub(crate) fn words(&self, line: &str) -> Vec<String> {
        line.split_whitespace().map(|word| word.replace('@', text(self.home.path()))).collect()
    }

    /// Writes a certificate and its key into the file `name`, and returns a client configuration
    /// for it.
    pub(crate) fn issue(
        &self,
        name: &str,
        hosts: &[&str],
        usages: &[ExtendedKeyUsagePurpose],
    ) -> TlsConfig {
        let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(SerialNumber::from_slice(name.as_bytes()));
        params.extended_key_usages = usages.to_vec();
        let key = KeyPair::generate_for(self.ca.key().algorithm()).unwrap();
        let certificate = params.signed_by(&key, &self.ca).unwrap();
        fs::write(self.path(name), certificate.pem() + &key.serialize_pem()).unwrap();
        let identity =
            Some(CertificateFiles { cert_file: self.path(name), key_file: self.path(name) });
        TlsConfig { identity, trusted_ca_file: Some(self.path("ca")), ..TlsConfig::default() }
    }

    /// Gives each port the TLS flags that a member accepts with these URLs.
    pub(crate) fn start(&self, name: &str, clients: &str, peers: &str, more: &str) -> Program {
        let mut flags = url_flags(clients, peers);
        if clients.contains("s://") {
            flags += " --client-cert-auth --cert-file @/member --key-file @/member
                       --trusted-ca-file @/ca --client-crl-file @/crl";
        }
        // A plain port on loopback may only accompany TLS on the network. No test dials that port.
        if clients.contains("s://") && clients.contains("http://") {
            flags = format!("{flags} --listen-client-urls {clients},https://0.0.0.0:0");
        }
        if peers.contains("s://") || self.path(name).exists() {
            flags += " --peer-cert-file @/member --peer-key-file @/member
                       --peer-trusted-ca-file @/ca --peer-crl-file @/crl";
        }
        let words = self.words(&format!("server --name {name} --data-dir @/{name} {flags} {more}"));
        Program::start(&borrowed(&words))
    }

    /// A cluster of one that is ready, with its peer port at [`PEER`].
    pub(crate) fn alone(&self, clients: &str, more: &str) -> Program {
        let mut member = self.start("alone", clients, PEER, more);
        lines_until(&mut member.stderr, READY);
        member
    }

    /// Requests the member list from that cluster's peer port.
    fn inquire(&self, caller: &TlsConfig) -> Result<Vec<u8>, quorate_net::InquiryError> {
        let tls = Tls::open(caller.clone()).unwrap();
        quorate_net::inquire(&self.words(PEER)[0], None, Some(&tls), PATIENCE)
    }

    /// The response to `request` under TLS; empty if there is none.
    pub(crate) fn ask(&self, url: &str, caller: &TlsConfig, request: &str, body: &str) -> String {
        let config = Tls::open(caller.clone()).unwrap().client();
        let tls = ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap();
        match self.words(url)[0].split_once("://").unwrap() {
            ("unixs", path) => {
                exchange(StreamOwned::new(tls, UnixStream::connect(path).unwrap()), request, body)
            }
            (_, address) => exchange(StreamOwned::new(tls, connect(address)), request, body),
        }
    }
}

pub(crate) fn borrowed(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

pub(crate) fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

/// The response to a request of HTTP/1.1; empty if the connection is closed before.
pub(crate) fn exchange(mut stream: impl Read + Write, request: &str, body: &str) -> String {
    let length = body.len();
    let request = format!(
        "{request} HTTP/1.1\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    let mut response = String::new();
    let _ =
        stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut response));
    response
}

/// Gives these keys the value `v` in one transaction. The JSON gateway takes many keys at a far
/// lower cost than `ctl txn`, which parses each of its lines as a command.
pub(crate) fn put_keys(url: &str, keys: impl Iterator<Item = String>) {
    let put =
        |key| format!(r#"{{"requestPut":{{"key":"{}","value":"dg=="}}}}"#, STANDARD.encode(key));
    let body = format!(r#"{{"success":[{}]}}"#, keys.map(put).collect::<Vec<_>>().join(","));
    let response = exchange(connect(url.trim_start_matches("http://")), "POST /v3/kv/txn", &body);
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
fn members_and_ctl_speak_over_unix_sockets_under_ml_dsa_certificates() {
    let site = Site::signing_with(&PKCS_ML_DSA_65);
    let [a, b] = ["unixs://@/localhost:2", "unixs://@/localhost:3"];
    let more = format!("--initial-cluster a={a},b={b} --tls-require-post-quantum");
    let _first = site.start("a", CLIENT, a, &more);
    let second = site.start("b", "unix://@/plain", b, &more);
    let endpoints = site.words(&format!("{CLIENT} unix://@/plain"));
    ctl_at_last(&endpoints[1], &["put", "key", "value"]);
    // It leaves the files of its sockets behind.
    second.end(Signal::KILL);
    let second = site.start("b", "unix://@/plain", b, &more);
    ctl_at_last(&endpoints[1], &["put", "key", "again"]);
    let ann = site.issue("ann", &[], &[]);
    let get = site.words("--cacert @/ca --cert @/ann --key @/ann get key");
    assert_eq!(ctl_at_last(&endpoints[0], &borrowed(&get)), "key\nagain\n");
    let wait = Wait::begin();
    for family in ["quorate_peer_tls_key_exchange", "quorate_client_tls_handshakes_total"] {
        let sample = format!("{family}{{group=\"X25519MLKEM768\"");
        while !site.ask(CLIENT, &ann, "GET /metrics", "").contains(&sample) {
            wait.pause(format_args!("no {sample}"));
        }
    }
    assert!(second.end(Signal::TERM).success());
}

#[test]
fn classical_key_exchange_is_refused_on_demand() {
    let site = Site::new();
    let policy = Policy { version_max: Some(TlsVersion::Tls12), ..Policy::default() };
    let classical = TlsConfig { policy, ..site.issue("old", HOSTS, &[]) };
    for is_required in [false, true] {
        let _member = site.alone(CLIENT, &format!("--tls-require-post-quantum={is_required}"));
        assert_eq!(site.ask(CLIENT, &classical, "GET /livez", "").is_empty(), is_required);
        assert_eq!(site.inquire(&classical).is_err(), is_required);
    }
}

#[test]
fn http_urls_take_http_away_from_the_client_urls() {
    let site = Site::new();
    let port = free_ports();
    let [grpc, http] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
    let _member = site.alone(
        &format!("http://{grpc},https://{grpc}"),
        &format!("--listen-client-http-urls http://{http}"),
    );
    assert!(ctl(&grpc, &["get", "a"]).is_ok() && ctl(&http, &["get", "a"]).is_err());
    assert!(exchange(connect(&grpc), "GET /version", "").starts_with("HTTP/1.1 415"));
    assert!(exchange(connect(&http), "GET /version", "").starts_with("HTTP/1.1 200"));
}

#[test]
fn ghsa_3wh4_j44w_pg92_a_revoked_certificate_opens_no_listener() {
    let site = Site::new();
    let port = free_ports();
    let [good, revoked] = ["good", "revoked"].map(|name| site.issue(name, HOSTS, &[]));
    let [shared, secure, http, metrics] =
        [0, 1, 100, 101].map(|more| format!("https://127.0.0.1:{}", port + more));
    let clients = format!("http://127.0.0.1:{port},{shared},{secure},{CLIENT}");
    for (flag, url) in [("--listen-metrics-urls", metrics), ("--listen-client-http-urls", http)] {
        let _member = site.alone(&clients, &format!("{flag} {url}"));
        for url in [&shared, &secure, CLIENT, &url] {
            assert_ne!(site.ask(url, &good, "GET /livez", ""), "", "{url}");
            assert_eq!(site.ask(url, &revoked, "GET /livez", ""), "", "{url}");
        }
        assert!(site.inquire(&good).is_ok() && site.inquire(&revoked).is_err());
    }
}

#[test]
fn revocation_closes_only_the_open_connections_of_that_client() {
    const OK: &str = "HTTP/1.1 200";
    let site = Site::new();
    let address = format!("127.0.0.1:{}", free_ports());
    let mut member = site.alone(&format!("https://{address}"), "");
    let [good, leaked] = ["good", "leaked"].map(|name| {
        let config = Tls::open(site.issue(name, HOSTS, &[])).unwrap().client();
        let tls = ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap();
        let mut stream = StreamOwned::new(tls, connect(&address));
        stream.write_all(b"GET /version HTTP/1.1\r\n\r\n").unwrap();
        let mut status = [0; OK.len()];
        stream.read_exact(&mut status).unwrap();
        assert_eq!(status.as_slice(), OK.as_bytes());
        stream
    });
    site.revoke("leaked");
    lines_until(&mut member.stderr, "closed a connection whose certificate is revoked");
    assert!(!exchange(leaked, "GET /version", "").contains(OK));
    assert!(exchange(good, "GET /version", "").contains(OK));
}

#[test]
fn unreadable_revocation_list_closes_both_ports_and_shows_in_the_metrics() {
    let site = Site::new();
    let metrics = format!("127.0.0.1:{}", free_ports());
    let good = site.issue("good", HOSTS, &[]);
    let _member = site.alone(CLIENT, &format!("--listen-metrics-urls http://{metrics}"));
    let list = fs::read(site.path("crl")).unwrap();
    for (file, is_unusable) in [(&b"garbage"[..], true), (&list, false)] {
        fs::write(site.path("crl"), file).unwrap();
        let wait = Wait::begin();
        for port in ["client", "peer"] {
            let value = u8::from(is_unusable);
            let sample = format!("quorate_tls_crl_unusable{{port=\"{port}\"}} {value}");
            while !exchange(connect(&metrics), "GET /metrics", "").contains(&sample) {
                wait.pause(format_args!("no {sample}"));
            }
        }
        assert_eq!(site.ask(CLIENT, &good, "GET /livez", "").is_empty(), is_unusable);
        assert_eq!(site.inquire(&good).is_err(), is_unusable);
    }
}

#[test]
fn plain_member_and_tls_member_form_a_cluster() {
    let site = Site::new();
    let port = free_ports();
    let a = format!("http://127.0.0.1:{port}");
    let b = format!("https://127.0.0.1:{}", port + 1);
    let more = format!("--initial-cluster a={a},b={b}");
    // Only a member that exists already may have peer certificates and a plain URL.
    lines_until(&mut site.start("a", "unix://@/plain", &a, &more).stderr, "serving client traffic");
    let _members =
        [site.start("a", "unix://@/plain", &a, &more), site.start("b", CLIENT, &b, &more)];
    assert_eq!(ctl_at_last(&site.words("unix://@/plain")[0], &["put", "key", "value"]), "OK\n");
}

#[test]
fn peer_that_moved_to_https_is_not_dialled_plainly_after_a_restart() {
    const PLAIN: &str = "unix://@/plain";
    let site = Site::new();
    let port = free_ports();
    let moving = format!("127.0.0.1:{}", port + 1);
    let a = format!("http://127.0.0.1:{port}");
    let b = format!("http://{moving}");
    let more = format!("--initial-cluster a={a},b={b}");
    let first = site.start("a", PLAIN, &a, &more);
    let second = site.start("b", CLIENT, &b, &more);
    let endpoint = site.words(PLAIN).remove(0);
    let members = ctl_at_last(&endpoint, &["member", "list"]);
    let line = members.lines().find(|line| line.contains(&b)).unwrap();
    let id = line.split(',').next().unwrap();
    let url = format!("https://{moving}");
    ctl_at_last(&endpoint, &["member", "update", id, "--peer-urls", &url]);
    // The first member has applied the update when it answers a later write.
    ctl_at_last(&endpoint, &["put", "key", "value"]);
    assert!(first.end(Signal::TERM).success());
    drop(second);
    let listener = TcpListener::bind(&moving).unwrap();
    let _first = site.start("a", PLAIN, &a, &more);
    for attempt in listener.incoming().take(4) {
        let mut record_type = [0];
        attempt.unwrap().read_exact(&mut record_type).unwrap();
        assert_eq!(record_type, [22], "a TLS handshake");
    }
}

#[test]
fn cve_2018_16886_the_gateway_takes_no_user_from_a_certificate() {
    let site = Site::new();
    let root = site.issue("root", &[], &[]);
    let member = site.alone(CLIENT, "");
    let post =
        |route: &str, body: &str| site.ask(CLIENT, &root, &format!("POST /v3/{route}"), body);
    for route in ["auth/user/add", "auth/role/add", "auth/user/grant", "auth/enable"] {
        let body = r#"{"name":"root","user":"root","role":"root","options":{"no_password":true}}"#;
        assert!(post(route, body).starts_with("HTTP/1.1 200"), "{route}");
    }
    assert!(post("auth/user/list", "").contains("CommonName of client"));
    drop(member);
    let _member = site.alone(CLIENT, "--client-cert-auth=false");
    assert!(post("auth/user/list", "").contains("user name is empty"));
}

#[test]
fn console_takes_a_named_certificate_from_its_own_page_and_never_as_the_user() {
    let site = Site::new();
    let port = free_ports();
    let root = site.issue("root", &[], &[]);
    let own = format!("localhost:{port}");
    site.issue("ann", &[], &[]);
    let url = format!("https://127.0.0.1:{port}");
    // Otherwise no other page would get as far as the check of its certificate.
    let _member = site.alone(&url, "--bcrypt-cost=4 --cors=*");
    let run = |user: &str, line: &str| {
        let words = site.words(&format!("--cacert @/ca --cert @/{user} --key @/{user} {line}"));
        ctl(&url, &borrowed(&words))
    };
    for line in ["user add root:pw", "user add ann:pw", "user grant-role root root", "auth enable"]
    {
        run("root", line).unwrap();
    }
    // The headers go between the request's line and the helper's own.
    let send = |route: &str, headers: &str, body: &str| {
        let config = Tls::open(root.clone()).unwrap().client();
        let tls = ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap();
        let head = format!("{route} HTTP/1.1\r\nhost: {own}\r\n{headers}x-end:");
        exchange(StreamOwned::new(tls, connect(&format!("127.0.0.1:{port}"))), &head, body)
    };
    assert!(send("GET /ui/", "", "").starts_with("HTTP/1.1 200"));
    let page = format!("origin: https://{own}\r\nx-quorate-console: 1\r\n");
    let login = r#"{"name":"root","password":"pw"}"#;
    let answer = send("POST /v3/auth/authenticate", &page, login);
    let token = answer.split_once(r#""token":""#).unwrap().1.split('"').next().unwrap();
    for (route, body) in [("POST /ui/api", r#""cluster""#), ("POST /v3/auth/user/list", "")] {
        assert!(send(route, &page, body).contains("user name is empty"), "{route}");
        let known = format!("{page}authorization: {token}\r\n");
        assert!(send(route, &known, body).starts_with("HTTP/1.1 200"), "{route}");
        for other in
            ["https://other.example", "https://localhost:1", &format!("http://{own}"), "null"]
        {
            let foreign = known.replace(&format!("https://{own}"), other);
            assert!(send(route, &foreign, body).contains("CommonName of client"), "{other}");
        }
    }
    let preflight = send("OPTIONS /v3/auth/authenticate", "origin: https://other.example\r\n", "");
    assert!(!preflight.contains("x-quorate-console"), "{preflight}");

    assert!(run("ann", "support-bundle @/refused").unwrap_err().contains("permission denied"));
    assert!(!site.path("refused").exists());
    for (user, more) in [("root", ""), ("ann", "--user root:pw")] {
        run(user, &format!("support-bundle @/{user}.json {more}")).unwrap();
        let bundle = fs::read_to_string(site.path(&format!("{user}.json"))).unwrap();
        assert!(bundle.contains("bcrypt-cost"), "{bundle}");
    }
}

#[test]
fn metrics_name_a_prefix_only_to_those_who_may_list_the_quotas() {
    let site = Site::new();
    let port = free_ports();
    let root = site.issue("root", &[], &[]);
    let ann = site.issue("ann", &[], &[]);
    let url = format!("https://127.0.0.1:{port}");
    let metrics = format!("127.0.0.1:{}", port + 1);
    let _member =
        site.alone(&url, &format!("--bcrypt-cost=4 --listen-metrics-urls=http://{metrics}"));
    let run = |line: &str| {
        let words = site.words(&format!("--cacert @/ca --cert @/root --key @/root {line}"));
        ctl(&url, &borrowed(&words)).unwrap();
    };
    let names_prefix = |page: String| {
        assert!(page.contains("quorate_quota_limit_keys{"), "{page}");
        page.contains("/secret/")
    };
    let is_named_to = |client: &TlsConfig| names_prefix(site.ask(&url, client, "GET /metrics", ""));
    let is_named_openly = || names_prefix(exchange(connect(&metrics), "GET /metrics", ""));
    run("quota set /secret/ --keys 5");
    assert!(is_named_to(&ann) && !is_named_openly());
    for line in ["user add root:pw", "user add ann:pw", "user grant-role root root", "auth enable"]
    {
        run(line);
    }
    assert!(is_named_to(&root) && !is_named_to(&ann) && !is_named_openly());
    run("user grant-role ann builtin:monitoring");
    assert!(is_named_to(&ann));
}

#[test]
fn cve_2021_37219_a_clients_certificate_does_not_open_the_peer_port() {
    let site = Site::new();
    let _member = site.alone(CLIENT, "");
    let for_clients = site.issue("ann", HOSTS, &[ExtendedKeyUsagePurpose::ClientAuth]);
    for client in [for_clients, site.issue("bob", &[], &[])] {
        assert_ne!(site.ask(CLIENT, &client, "GET /livez", ""), "");
        assert!(site.inquire(&client).is_err());
    }
    assert!(site.inquire(&site.issue("other", HOSTS, &[])).is_ok());
}

#[test]
fn ghsa_q7fx_wm2p_qfj8_a_peer_with_a_certificate_for_another_host_is_not_believed() {
    let site = Site::new();
    site.issue("member", &["elsewhere.example"], &[]);
    let _impostor = site.alone(CLIENT, "");
    let own = "unixs://@/localhost:2";
    let mut caller =
        site.start("b", "unix://@/plain", own, &format!("--initial-cluster alone={PEER},b={own}"));
    lines_until(&mut caller.stderr, "certificate not valid for name");
}

#[test]
fn cve_2020_7219_one_address_has_only_so_many_connections() {
    let site = Site::new();
    let [address, probed] = [(); 2].map(|()| format!("127.0.0.1:{}", free_ports()));
    let flags = format!("--max-connections-per-address 2 --listen-metrics-urls http://{probed}");
    let _member = site.alone(&format!("http://{address},{CLIENT}"), &flags);
    // A connection with an open call makes room for no other.
    let held = [(); 2].map(|()| {
        let body = r#"{"create_request":{"key":"YQ=="}}"#;
        let mut socket = connect(&address);
        write!(socket, "POST /v3/watch HTTP/1.1\r\ncontent-length: {}\r\n\r\n{body}", body.len())
            .unwrap();
        socket.read_exact(&mut [0]).unwrap();
        socket
    });
    assert_eq!(exchange(connect(&address), "GET /livez", ""), "");
    assert!(exchange(connect(&probed), "GET /livez", "").starts_with("HTTP/1.1 200"));
    let metrics = site.ask(CLIENT, &site.issue("ann", &[], &[]), "GET /metrics", "");
    assert!(metrics.contains("quorate_client_connections_refused_total 1\n"));
    drop(held);
    let wait = Wait::begin();
    while exchange(connect(&address), "GET /livez", "").is_empty() {
        wait.pause("the places are not given back");
    }
}

#[test]
fn cve_2023_44487_calls_that_are_reset_at_once_leave_nothing() {
    const CALLS: u32 = 20_000;
    const WATCH: &[u8] = b"\x83\x86\x04\x19/etcdserverpb.Watch/Watch\x0f\x10\x10application/grpc";
    let site = Site::new();
    let address = format!("127.0.0.1:{}", free_ports());
    let _member = site.alone(&format!("http://{address}"), "");
    let metric = |name: &str| -> u64 {
        let page = exchange(connect(&address), "GET /metrics", "");
        let line = page.lines().find(|line| line.starts_with(name)).unwrap();
        line.rsplit(' ').next().unwrap().parse().unwrap()
    };
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        let length = u8::try_from(payload.len()).unwrap();
        [&[0, 0, length, kind, flags][..], &stream.to_be_bytes(), payload].concat()
    };
    let before = metric("process_resident_memory_bytes");
    let mut flood = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(4, 0, 0, &[])].concat();
    for stream in (1..2 * CALLS).step_by(2) {
        flood.extend([frame(1, 4, stream, WATCH), frame(3, 0, stream, &[0, 0, 0, 8])].concat());
    }
    let mut attacker = connect(&address);
    attacker.write_all(&flood).unwrap();
    attacker.shutdown(Shutdown::Write).unwrap();
    assert!(ctl(&address, &["put", "a", "b"]).is_ok());
    attacker.read_to_end(&mut Vec::new()).unwrap();
    // Four resets end a turn, and a call that is reset within its turn never starts.
    assert!(metric("quorate_limit_hits_total{limit=\"pending_resets\"}") > u64::from(CALLS / 8));
    let started = metric("grpc_server_started_total{grpc_method=\"Watch\",grpc_service=\"etcd");
    assert!(started < u64::from(CALLS / 2), "{started}");
    assert!(metric("process_resident_memory_bytes") < before + (64 << 20));
}
