//! `quorate bench` on an existing cluster: with TLS, as a user, and leaving no keys behind. And on a
//! cluster that it starts.

use std::path::Path;

use rustix::process::Signal;

use crate::process::{
    Program, ctl, free_ports, lines_until, local_url, port_flags, text, url_flags,
};

#[test]
fn a_bench_leaves_the_keys_of_a_running_cluster_as_they_were() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let url = format!("https://127.0.0.1:{port}");
    let mut member = Program::start_line(&format!(
        "server --auto-tls --bcrypt-cost 4 {} --data-dir {}",
        url_flags(&url, &local_url(port + 1)),
        text(home.path())
    ));
    lines_until(&mut member.stderr, "ready to serve client requests");
    let access = "--insecure-skip-tls-verify --user root:secret";
    let ask = |line| ctl(&url, &format!("{access} {line}").split(' ').collect::<Vec<_>>()).unwrap();
    for line in ["user add root:secret", "auth enable", "put /mine/1 kept"] {
        ask(line);
    }
    let bench =
        |line| Program::start_line(&format!("bench {access} a={url} b={url} --rounds 1 {line}"));
    let keys = || ask("get / --prefix");

    let (status, said) = bench("--prefix /mine/").ended();
    assert!(!status.success() && said.contains("/mine/ has 1 keys"), "{said}");

    let mut whole = bench("--seconds 1 --load swap,clients=2,keys=5");
    lines_until(&mut whole.stdout, "| `swap,clients=2,keys=5` | operations / s |");
    assert!(whole.ended().0.success());
    assert_eq!(keys(), "/mine/1\nkept\n");

    let mut changes = Program::start_line(&format!(
        "ctl --endpoints {url} {access} watch --rev 1 --hex --prefix /long/"
    ));
    let interrupted = bench("--seconds 600 --prefix /long/ --load get,clients=1,keys=5,rate=10");
    lines_until(&mut changes.stdout, "PUT");
    assert!(!interrupted.end(Signal::INT).success());
    assert_eq!(keys(), "/mine/1\nkept\n");
}

/// A member whose quota is 8 MB, and its URL.
fn small_member(home: &Path) -> (Program, String) {
    let port = free_ports();
    let mut member = Program::start_line(&format!(
        "server --quota-backend-bytes 8000000 {} --data-dir {}",
        port_flags(port),
        text(home)
    ));
    lines_until(&mut member.stderr, "ready to serve client requests");
    (member, local_url(port))
}

#[test]
fn a_bench_stops_short_of_the_quota() {
    let home = tempfile::tempdir().unwrap();
    let (_member, url) = small_member(home.path());
    for load in ["put,keys=1", "swap,keys=1", "watch,keys=1", "get,keys=1000"] {
        let line = format!("bench a={url} --seconds 600 --load {load},clients=2,value=65536");
        let (status, said) = Program::start_line(&line).ended();
        assert!(!status.success() && said.contains("75% of its quota"), "{load}: {said}");
    }
    assert_eq!(ctl(&url, &["put", "mine", "1"]).unwrap(), "OK\n");
}

#[test]
fn a_bench_reports_no_more_than_the_rate_it_was_given() {
    let home = tempfile::tempdir().unwrap();
    let (_member, url) = small_member(home.path());
    let mut bench = Program::start_line(&format!(
        "bench a={url} --rounds 1 --seconds 1 --load get,keys=1,rate=1"
    ));
    let table = lines_until(&mut bench.stdout, "operations / s").concat();
    let rate: f64 = table.rsplit('|').nth(1).unwrap().trim().parse().unwrap();
    assert!(rate <= 1.0, "{table}");
}

#[test]
fn a_bench_clears_its_keys_away_in_pieces() {
    let home = tempfile::tempdir().unwrap();
    let (_member, url) = small_member(home.path());
    let line = format!("bench a={url} --rounds 1 --seconds 1 --load get,keys=5001,value=16,rate=1");
    assert!(Program::start_line(&line).ended().0.success());
    // The first revision, 51 transactions that fill, and two deletions.
    let found = ctl(&url, &["get", "/", "--prefix", "-w", "json"]).unwrap();
    assert!(found.contains(r#""revision":54,"#) && !found.contains("kvs"), "{found}");
}

#[cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
#[test]
fn a_bench_counts_the_work_of_a_started_cluster_with_mutual_tls() {
    let mut bench = Program::start_line(&format!(
        "bench a={} --count --rounds 1 --seconds 1 -w json --load put,tls=1,clients=1,keys=1",
        env!("CARGO_BIN_EXE_quorate")
    ));
    let line = lines_until(&mut bench.stdout, "clusters").pop().unwrap();
    assert!(bench.ended().0.success());
    let result: serde_json::Value = serde_json::from_str(&line).unwrap();
    let median = |key| result["clusters"][0]["figures"][key]["median"].as_f64().unwrap_or(0.0);
    // Each of three members receives the value of 256 bytes.
    assert!(median("allocations") >= 1.0 && median("copied_bytes") >= 3.0 * 256.0, "{line}");
    // Counted or unknown, by what the kernel allows.
    assert!(line.contains("system_calls") && line.contains("context_switches"), "{line}");
}

/// The run itself fails if a resumed watch misses an event or gets one twice.
#[cfg(target_os = "linux")]
#[test]
fn a_bench_of_nodes_resumes_its_watches_and_reports_each_kind() {
    let load = "kubernetes,members=1,size=1,nodes=200,reconnect=1,interval=1";
    let mut bench = Program::start_line(&format!(
        "bench a={} --rounds 1 --seconds 3 -w json --load {load}",
        env!("CARGO_BIN_EXE_quorate")
    ));
    let line = lines_until(&mut bench.stdout, "clusters").pop().unwrap();
    assert!(bench.ended().0.success());
    let result: serde_json::Value = serde_json::from_str(&line).unwrap();
    let median = |key: &str| result["clusters"][0]["figures"][key]["median"].as_f64();
    for kind in ["write", "lease_update", "list", "reconnect", "watch_lag"] {
        assert!(median(&format!("p99_ms:{kind}")) > Some(0.0), "{kind}: {line}");
    }
    let rate = median("operations_per_second:lease_update").unwrap();
    assert!(rate <= 20.0 && median("sustained").is_some(), "{line}");
}
