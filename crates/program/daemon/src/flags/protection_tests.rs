//! Settings that are meant to protect: each is in force, or stops the start.

use super::{
    Action,
    tests::{asked, problem, settings},
};

const PAIR: &str = "--cert-file c --key-file k";
const PEER_FILES: &str = "--peer-cert-file c --peer-key-file k --peer-trusted-ca-file ca";

fn clients(urls: &str, flags: &str) -> String {
    format!("--listen-client-urls {urls} --advertise-client-urls https://a:1 {flags}")
}

#[test]
fn client_tls_without_an_https_url_is_refused() {
    for flags in [
        PAIR,
        "--auto-tls",
        "--client-cert-auth",
        "--trusted-ca-file ca",
        "--client-crl-file crl",
        "--client-cert-allowed-cn a",
        "--client-cert-allowed-hostname a",
    ] {
        for url in ["http://127.0.0.1:1", "http://0.0.0.0:1", "unix://socket"] {
            let problem = problem(&clients(url, flags));
            assert!(problem.contains(flags.split(' ').next().unwrap()), "{problem}");
            assert!(problem.contains(&format!("anybody who reaches {url}")), "{problem}");
        }
    }
    let metrics = format!("{PAIR} --listen-metrics-urls https://0.0.0.0:2");
    assert!(settings(&metrics).tls.client.is_some());
    assert!(problem(&format!("{metrics} --trusted-ca-file ca")).contains("anybody"));
}

#[test]
fn plain_listener_must_reach_fewer_callers_than_those_that_verify() {
    let ca = format!("{PAIR} --trusted-ca-file ca");
    let required = format!("{ca} --client-cert-auth");
    for (urls, flags, is_refused) in [
        ("https://10.0.0.1:1,http://127.0.0.1:1", &*required, false),
        ("https://:1,http://localhost:2,http://[::1]:2", &required, false),
        ("https://127.0.0.1:1,unix://socket", &required, false),
        ("https://127.0.0.1:1,http://127.0.0.1:2", &required, true),
        ("https://10.0.0.1:1,http://:2", &required, true),
        ("https://10.0.0.1:1,http://[::]:2,http://127.0.0.1:3", &required, true),
        ("https://10.0.0.1:1,http://10.0.0.1:2", &ca, true),
        ("https://127.0.0.1:1,http://127.0.0.1:1", &ca, false),
        ("https://10.0.0.1:1,http://10.0.0.1:2", PAIR, false),
    ] {
        assert_eq!(asked(&clients(urls, flags), &[]).is_err(), is_refused, "{urls} {flags}");
    }
    let beside = |flag| format!("{required} --listen-{flag}-urls http://0.0.0.0:2");
    assert!(problem(&clients("https://0.0.0.0:1", &beside("client-http"))).contains("anybody"));
    assert_eq!(settings(&clients("https://0.0.0.0:1", &beside("metrics"))).warnings, [""; 0]);
}

#[test]
fn names_and_revocations_need_a_ca() {
    let peers = "--listen-peer-urls https://127.0.0.1:2 --peer-auto-tls";
    let line = clients("https://127.0.0.1:1", &format!("{PAIR} {peers}"));
    for flag in [
        "client-crl-file",
        "client-cert-allowed-cn",
        "client-cert-allowed-hostname",
        "peer-crl-file",
        "peer-cert-allowed-cn",
        "peer-cert-allowed-hostname",
    ] {
        let problem = problem(&format!("{line} --{flag} a"));
        assert!(problem.starts_with(&format!("--{flag} needs")), "{problem}");
    }
}

#[test]
fn plain_peer_url_takes_only_the_files_that_a_move_to_https_needs() {
    let home = tempfile::tempdir().unwrap();
    let line = |flags| format!("--data-dir {} {flags}", home.path().display());
    let mixed = format!("{PEER_FILES} --listen-peer-urls https://127.0.0.1:1,http://127.0.0.1:2");
    for flags in [mixed.as_str(), "--peer-auto-tls", "--peer-crl-file crl"] {
        assert!(problem(&line(flags)).contains("anybody"), "{flags}");
    }
    assert!(settings(&line(PEER_FILES)).warnings[0].contains("anybody"));
    let of_bft = home.path().join(quorate_cli_common::datadir::BFT_DIR);
    std::fs::create_dir(&of_bft).unwrap();
    settings(&line("--peer-auto-tls"));
    std::fs::remove_dir(of_bft).unwrap();
    std::fs::write(home.path().join("identity"), "").unwrap();
    let moving = settings(&line(PEER_FILES));
    assert!(moving.warnings[0].contains("anybody"));
    let dials = moving.tls.peer.unwrap();
    assert!(dials.config.client_identity.is_some() && dials.open().unwrap().is_none());
    for demand in ["--peer-client-cert-auth", "--peer-cert-allowed-cn a"] {
        assert!(problem(&format!("{} {demand}", line(PEER_FILES))).contains("anybody"));
    }
}

#[test]
fn restrictions_of_tls_need_tls() {
    for flag in [
        "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        "--tls-min-version=TLS1.3",
        "--tls-key-exchanges=X25519",
        "--tls-require-post-quantum",
    ] {
        assert!(problem(flag).contains("no URL is https"), "{flag}");
        // An advertised URL is neither served nor dialled.
        assert!(
            problem(&clients("http://127.0.0.1:1", flag)).contains("no URL is https"),
            "{flag}"
        );
        settings(&clients("https://127.0.0.1:1", &format!("--auto-tls {flag}")));
    }
    // As in etcd's sample file.
    settings(
        "--tls-min-version TLS1.2 --tls-max-version TLS1.3 --cipher-suites \
         TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    );
    for flag in ["--discovery-cacert=ca", "--discovery-insecure-transport=false"] {
        let line = format!("{flag} --discovery-token t --discovery-endpoints");
        assert!(problem(&format!("{line} http://a:1")).contains("ask for TLS"), "{flag}");
        settings(&format!("{line} https://a:1"));
    }
}

#[test]
fn ignored_options_of_tokens_and_hashes_are_refused() {
    assert!(problem("--auth-token jwt,sign-method=RS256,aud=a").contains("its only options"));
    assert!(problem("--auth-token simple,ttl=5s").contains("no options"));
    assert!(problem("--bcrypt-cost 32").contains("not from 4 to 31"));
}

#[test]
fn empty_name_of_the_file_is_refused_if_nothing_else_is_set() {
    assert!(problem("--config-file=").contains("--config-file is empty"));
    settings("--config-file= --name a");
}

#[test]
fn variables_of_images_require_authentication() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let required = |name, value| {
        let Action::Serve(settings) = asked("--bcrypt-cost 4", &[(name, value)])? else { panic!() };
        assert_eq!(settings.warnings, [""; 0]);
        Ok::<_, String>(settings.server.auth.requirement.map(|it| it.root_hash.is_some()))
    };
    assert!(required("ETCD_ROOT_PASSWORD_FILE", path).unwrap_err().contains("at least 1"));
    std::fs::write(path, "secret\n").unwrap();
    assert_eq!(required("ETCD_ROOT_PASSWORD_FILE", path), Ok(Some(true)));
    assert!(required("ETCD_ROOT_PASSWORD_FILE", "/absent").is_err());
    assert_eq!(required("ETCD_ROOT_PASSWORD", "secret"), Ok(Some(true)));
    for name in ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"] {
        assert_eq!(required(name, ""), Ok(Some(false)));
        let allowed = asked("", &[(name, ""), ("ALLOW_NONE_AUTHENTICATION", "yes")]);
        assert!(matches!(allowed, Ok(Action::Serve(it)) if it.server.auth.requirement.is_none()));
    }
    let long = "x".repeat(73);
    assert!(required("ETCD_ROOT_PASSWORD", &long).unwrap_err().contains("at most 72"));
    assert_eq!(required("ALLOW_NONE_AUTHENTICATION", "no"), Ok(Some(false)));
    assert_eq!(required("ALLOW_NONE_AUTHENTICATION", "Yes"), Ok(None));
    assert!(asked("--auth-password-min-length 7", &[("ETCD_ROOT_PASSWORD", "secret")]).is_err());
}

#[test]
fn other_protecting_variables_of_images_are_refused() {
    for name in [
        "ETCD_ROOTPASSWORD",
        "ETCD_ROOT_PASSWD",
        "ETCD_CA_FILE",
        "ETCD_PEER_CA_FILE",
        "ETCD_CONF_FILE",
        "ETCD_CFG_CLIENT_CERT_AUTH",
        "ETCD_START_FROM_SNAPSHOT",
    ] {
        assert!(asked("", &[(name, "true")]).unwrap_err().contains(name), "{name}");
    }
    let line = clients("https://127.0.0.1:1", &format!("{PAIR} --trusted-ca-file ca"));
    asked(&line, &[("ETCD_CA_FILE", "ca"), ("ETCD_START_FROM_SNAPSHOT", "no")]).unwrap();
}

#[test]
fn unknown_variable_that_asks_for_a_protection_is_refused_unless_it_is_in_force() {
    let tls = clients("https://127.0.0.1:1", PAIR);
    let mtls = format!("{tls} --trusted-ca-file ca --client-cert-auth");
    for (name, value, without, with) in [
        ("ETCD_TRUSTED_CA", "ca", &*tls, &*mtls),
        ("ETCD_CLIENT_CERT_AUTH_ENABLED", "true", &tls, &mtls),
        ("ETCD_REQUIRE_MTLS", "yes", &tls, &mtls),
        ("ETCD_TLS_ENABLED", "1", "", &tls),
        ("ETCD_AUTH_ENABLED", "true", &mtls, &format!("{mtls} --initial-auth")),
    ] {
        let problem = asked(without, &[(name, value)]).unwrap_err();
        assert!(problem.contains("would not be in force"), "{problem}");
        asked(with, &[(name, value)]).unwrap();
    }
    asked("", &[("ETCD_AUTH_ENABLED", "false"), ("ETCD_ENABLE_TLS", "no")]).unwrap();
}

#[test]
fn unknown_key_that_asks_for_a_protection_is_refused() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("etcd.yaml");
    let start = |line: &str| {
        std::fs::write(&path, format!("data-dir: {}\n{line}", home.path().display())).unwrap();
        asked(&format!("--config-file {}", path.display()), &[])
    };
    for line in [
        "enable-auth: true",
        "auth: {enabled: true}",
        "useTLS: on",
        "trusted-ca: ca",
        "client-transport: {a: b}",
    ] {
        assert!(start(line).unwrap_err().contains("would not be in force"), "{line}");
    }
    start("enable-auth: false\nauthor: true").unwrap();
    // An existing member's state decides.
    std::fs::write(home.path().join("identity"), "").unwrap();
    let existing = start("enable-auth: true");
    assert!(matches!(existing, Ok(Action::Serve(it)) if it.server.auth.requirement.is_some()));
}

#[test]
fn variables_of_services_images_and_clients_do_not_stop_a_start() {
    let names = "PORT PORT_2379_TCP PORT_2379_TCP_ADDR SERVICE_HOST SERVICE_PORT_CLIENT \
                 CLIENT_SERVICE_HOST CLIENT_PORT BACKUP_PORT BASE_DIR BIN_DIR CONF_DIR TMP_DIR \
                 VOLUME_DIR SNAPSHOTS_DIR DAEMON_USER ON_K8S CLUSTER_DOMAIN DISABLE_PRESTOP \
                 EXTRA_AUTH_FLAGS INIT_SNAPSHOTS_DIR NEW_MEMBERS_ENV_FILE UNSUPPORTED_ARCH VER \
                 SSL_DIR INITIAL_CLUSTER_SIZE DISCOVERY_URL ENDPOINTS HOST HOSTS URL USER USERNAME \
                 PASSWORD AUTH CERT CERTS KEY CACERT CAFILE CA_CERT CA_CERT_FILE CLIENT_CERT \
                 CLIENT_KEY CLIENT_CA CLIENT_URL TLS_CERT_FILE TLS_KEY_FILE PEER_CERT \
                 INITIAL_NODES";
    let is_refused = |name: &&str| asked("", &[(&format!("ETCD_{name}"), "x")]).is_err();
    assert_eq!(names.split(' ').filter(is_refused).collect::<Vec<_>>(), [""; 0]);
}
