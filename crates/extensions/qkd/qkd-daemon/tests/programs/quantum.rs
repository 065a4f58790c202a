//! Members with quantum keys from the simulated key manager, and with an entropy source.

use std::fs;

use quorate_test_support::Wait;

use crate::{
    listeners::{connect, exchange},
    process::{Program, ctl_at_last, free_ports, lines_until, local_url, url_flags},
};

fn files(prefix: &str, name: &str) -> String {
    format!(
        "--{prefix}cert-file=pki/members/{name}/tls.crt --{prefix}key-file=pki/members/{name}/tls.key \
         --{prefix}trusted-ca-file=pki/ca.crt"
    )
}

/// Waits until the member's sample of this name, with its labels, has a fitting value.
fn await_metric(port: u16, sample: &str, fits: impl Fn(u64) -> bool) {
    let wait = Wait::begin();
    loop {
        let page = exchange(connect(&format!("127.0.0.1:{port}")), "GET /metrics", "");
        let value = page.lines().find_map(|line| line.strip_prefix(sample)?.trim().parse().ok());
        if value.is_some_and(&fits) {
            return;
        }
        wait.pause(format_args!("{sample} is {value:?}"));
    }
}

/// Waits until `ctl doctor` prints `words`.
fn await_finding(endpoint: &str, words: &str) {
    let wait = Wait::begin();
    loop {
        let said = ctl_at_last(endpoint, &["doctor"]);
        if said.contains(words) {
            return;
        }
        wait.pause(said);
    }
}

#[test]
fn strict_members_replicate_under_changing_quantum_keys_and_refuse_one_without() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    assert!(Program::start_in(home, "pki init pki --members kme,a,b,c").ended().0.success());
    let [kme_port, ports @ ..] = [(); 4].map(|()| free_ports());
    let mut kme = Program::start_in(
        home,
        &format!("qkd simulate --listen=127.0.0.1:{kme_port} {}", files("", "kme")),
    );
    lines_until(&mut kme.stdout, "SIMULATED key manager");
    let url = |port: u16| format!("https://127.0.0.1:{}", port + 1);
    let all = format!("a={},b={},c={}", url(ports[0]), url(ports[1]), url(ports[2]));
    let _members: Vec<_> = ["a", "b", "c"].into_iter().zip(ports).map(|(name, port)| {
        let qkd = format!(
            "--qkd-kme-url=https://127.0.0.1:{kme_port} --qkd-peers=a,b --qkd-policy=refuse \
             --qkd-kme-id=kme --qkd-rekey-interval=1s {}",
            files("qkd-", name)
        );
        let urls = url_flags(&local_url(port), &url(port));
        let tls = files("peer-", name);
        let qkd = if name == "c" { "" } else { &qkd };
        Program::start_in(home, &format!(
            "server --name={name} --log-outputs={port}.log {urls} --initial-cluster={all} {tls} {qkd}"
        ))
    }).collect();
    let value = "v".repeat(100_000);
    ctl_at_last(&format!("127.0.0.1:{}", ports[0]), &["put", "key", &value]);
    let sample = |name, more| format!("quorate_qkd_{name}{{source=\"SIMULATED\"{more}}}");
    await_metric(ports[0], &sample("links", ",state=\"keyed\""), |links| links == 4);
    await_metric(ports[0], &sample("keys_used_total", ""), |keys| keys >= 8);
    await_metric(ports[0], &sample("refusals_total", ""), |refusals| refusals > 0);
    assert!(ctl_at_last(&format!("127.0.0.1:{}", ports[1]), &["get", "key"]).contains(&value));
    let log = fs::read_to_string(home.join(format!("{}.log", ports[0]))).unwrap();
    assert!(log.contains("the peer does not use QKD"), "{log}");
}

#[test]
fn entropy_source_goes_into_salts_and_a_stuck_one_is_dropped() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    for (source, is_stuck) in [("/dev/urandom", false), ("/dev/zero", true)] {
        let port = free_ports();
        let flags = format!("--bcrypt-cost=4 --entropy-source={source}");
        let _member = Program::server(home, &format!("m{port}"), port, &flags);
        let endpoint = format!("127.0.0.1:{port}");
        ctl_at_last(&endpoint, &["get", "any"]);
        let settled =
            if is_stuck { "quorate_entropy_source_dropped" } else { "quorate_entropy_pool_blocks" };
        await_metric(port, settled, |value| value > 0);
        ctl_at_last(&endpoint, &["user", "add", "ann:password"]);
        let draws = format!("quorate_entropy_draws_total{{mixed=\"{}\"}}", !is_stuck);
        await_metric(port, &draws, |draws| draws > 0);
        if is_stuck {
            await_finding(&endpoint, "entropy-failing");
        }
    }
    let (status, said) =
        Program::start_in(home, "snapshot keygen a --entropy-source /dev/zero").ended();
    assert!(!status.success() && said.contains("it is stuck") && !home.join("a.key").exists());
}

#[test]
fn quantum_flags_that_would_not_count_stop_the_start() {
    let home = tempfile::tempdir().unwrap();
    for (flags, cause) in [
        ("--qkd-policy=refuse", "need --qkd-kme-url"),
        ("--qkd-kme-id=kme", "need --qkd-kme-url"),
        ("--qkd-kme-url=https://127.0.0.1:1", "needs https in all --listen-peer-urls"),
        ("--qkd-rekey-interval=999ms", "less than 1s"),
        ("--entropy-source=missing", "there is no device or file missing"),
        ("--backup-encrypt-to=missing", "key file missing"),
    ] {
        let (status, said) = Program::start_in(home.path(), &format!("server {flags}")).ended();
        assert!(status.code() == Some(2) && said.contains(cause), "{said}");
    }
}

/// The samples that the alert rules read as counters, each as its name and a label that it has.
fn alerted_counters() -> Vec<(&'static str, String)> {
    let rules = include_str!("../../../../../../packaging/monitoring/alerts.yaml");
    let mut counters = Vec::new();
    for call in ["rate(", "increase("].into_iter().flat_map(|it| rules.split(it).skip(1)) {
        let (name, rest) = call.split_at(call.find(['{', '[']).unwrap());
        counters.push((name, String::new()));
        let matchers = rest.split('[').next().unwrap().trim_matches(['{', '}']).split(',');
        for (label, values) in matchers.filter_map(|it| it.trim().split_once('=')) {
            // Prometheus adds `job`, and a pattern or a negation names no series.
            let values = values.trim_matches(['~', '"']).split('|');
            let named =
                values.filter(|it| label != "job" && !label.ends_with('!') && !it.contains('.'));
            counters.extend(named.map(|value| (name, format!("{label}=\"{value}\""))));
        }
    }
    counters
}

/// It is here because quantum keys are the one feature whose counters need another process.
#[test]
fn every_counter_that_an_alert_reads_exists_before_its_first_event() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let home = home.path();
    assert!(Program::start_in(home, "pki init pki --members kme,a").ended().0.success());
    let kme_port = port + 100;
    let simulate = format!("qkd simulate --listen=127.0.0.1:{kme_port} {}", files("", "kme"));
    let mut kme = Program::start_in(home, &simulate);
    lines_until(&mut kme.stdout, "SIMULATED key manager");
    let urls = url_flags(&local_url(port), &format!("https://127.0.0.1:{}", port + 1));
    let _member = Program::start_in(
        home,
        &format!(
            "server --name=a --log-outputs=a.log --tikv {urls} {} {} \
         --qkd-kme-url=https://127.0.0.1:{kme_port} --qkd-peers=a --qkd-kme-id=kme",
            files("peer-", "a"),
            files("qkd-", "a")
        ),
    );
    ctl_at_last(&local_url(port), &["raw", "put", "k", "v"]);
    let counters = alerted_counters();
    assert!(counters.iter().any(|it| !it.1.is_empty()), "{counters:?}");
    let page = exchange(connect(&format!("127.0.0.1:{port}")), "GET /metrics", "");
    for (name, label) in counters {
        let mut samples = page.lines().filter_map(|line| line.strip_prefix(name));
        assert!(
            samples.any(|it| it.starts_with([' ', '{']) && it.contains(&label)),
            "{name} {label}"
        );
    }
}
