//! The output that a new operator reads: hints, logs, progress, and `top`.

use std::{os::unix::fs::symlink, process::Command};

use rustix::process::Signal;
use serde_json::Value;

use crate::{
    command_line::called,
    demo::Demo,
    process::{
        Program, ctl, ctl_at_last, free_ports, kill, lines_until, quorate, wait_closed, wait_logged,
    },
    server::start_with,
};

#[test]
fn a_mistake_is_answered_with_what_was_meant() {
    for (line, meant) in [
        ("snapshot save a", "quorate ctl snapshot save"),
        ("ctl snapshot restore a", "quorate snapshot restore"),
        ("member list", "did you mean quorate ctl member list?"),
        ("user add ann:secret", "did you mean quorate ctl user add?"),
        ("compact 5", "did you mean quorate ctl compaction?"),
        ("ctl rbac", "did you mean quorate ctl role?"),
        ("ctl restore a", "did you mean quorate backup restore?"),
        ("defrag --cluster", "use quorate ctl defrag"),
        ("--endpoints=a:1 get a", "quorate ctl --endpoints"),
        ("restore a", "quorate backup restore"),
        ("status", "did you mean quorate ctl endpoint status?"),
        ("ctl set a b", "did you mean quorate ctl put?"),
        ("--name n1", "quorate server --name"),
        ("top 127.0.0.1:2379", "with --endpoints"),
        ("ctl put a two words", r#""words" is a third"#),
        ("ctl del a b c", r#""c" is a third"#),
        ("ctl lease grant 10s", r#""10s" is not a whole number of seconds"#),
        ("export /nowhere/a.db --data-dir /", "there is no directory /nowhere"),
        ("snapshot restore /", "quorate export --data-dir /"),
        ("snapshot status /", "quorate export --data-dir /"),
        ("import 127.0.0.1:2379", "http://HOST:2379"),
        ("log summary /nowhere", "give the --data-dir"),
        ("server --election-timeout 1s", "in milliseconds"),
        ("server --initial-cluster a=http://a:1,b=http://b:1", "--initial-cluster's: a,b"),
    ] {
        let (exit, _, stderr) = called(quorate().args(line.split(' ')));
        assert!(exit != Some(0) && stderr.contains(meant), "{line}: {stderr}");
    }
    let (_, help, _) = called(quorate().args(["help", "ctl", "lease"]));
    assert!(help.contains("Usage: quorate ctl lease"), "{help}");
}

#[test]
fn an_error_of_usage_shows_a_valid_form() {
    for (line, code, shown, absent) in [
        ("put a 1 --ttl 10", 2, "lease grant SECONDS", "-- --ttl"),
        ("put a 1 --ttl=10", 2, "ctl put /app/mode fast", "-- --ttl"),
        ("put a -x", 2, "-- -x", "lease grant"),
        ("del a --recursive", 2, "use --prefix", "-- --recursive"),
        ("get a --rev x", 2, "ctl get /app/mode --rev 2", "ctl put"),
        ("watch", 128, "ctl watch /app/ --prefix", "ctl put"),
        ("lease grant", 128, "ctl lease grant 60", "lease revoke"),
        ("lease grant --for 5", 2, "ctl lease grant 60", "lease revoke"),
        ("txn", 3, r#"mod("mode") > "0""#, "ctl put"),
    ] {
        let (exit, _, stderr) = called(quorate().arg("ctl").args(line.split(' ')));
        assert_eq!(exit, Some(code), "{line}: {stderr}");
        assert!(stderr.contains(shown) && !stderr.contains(absent), "{line}: {stderr}");
    }
}

#[test]
fn a_verb_of_tikv_names_the_flag_that_the_member_lacks() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let _server = start_with(home.path(), port, &[]);
    let put = ["raw", "put", "a", "b", "--dial-timeout=60s", "--command-timeout=60s"];
    let refusal = ctl(&format!("127.0.0.1:{port}"), &put).unwrap_err();
    assert!(refusal.contains("with --tikv"), "{refusal}");
}

#[test]
fn a_mistyped_variable_is_named_and_its_value_is_not() {
    let variables = [("ETCDCTL_ENDPOINT", "secret"), ("ETCDCTL_API", "3"), ("ETCDCTL_HEX", "")];
    let (_, _, stderr) = called(quorate().args(["ctl", "version"]).envs(variables));
    assert_eq!(
        stderr,
        "Warning: ETCDCTL_ENDPOINT has no effect; did you mean ETCDCTL_ENDPOINTS?\n"
    );
}

#[test]
fn under_the_name_etcdctl_an_error_is_etcdctls() {
    let home = tempfile::tempdir().unwrap();
    let link = home.path().join("etcdctl");
    symlink(env!("CARGO_BIN_EXE_quorate"), &link).unwrap();
    let (_, _, stderr) = called(Command::new(&link).args(["get", "a", "-w", "yaml"]));
    assert_eq!(stderr, "Error: unsupported output format\n");
    let (_, _, stderr) = called(Command::new(&link).args(["lease", "grant", "1s"]));
    assert_eq!(stderr, "Error: bad TTL (strconv.ParseInt: parsing \"1s\": invalid syntax)\n");
}

#[test]
fn a_start_tells_version_addresses_and_flags_that_differ_from_the_first() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    drop(start_with(home.path(), port, &[]));
    let (_server, log) = start_with(home.path(), port, &["--initial-cluster-token=other"]);
    let log = log.join("\n");
    let peer = format!("127.0.0.1:{}", port + 1);
    for wanted in [
        format!(r#""version":"{}""#, env!("CARGO_PKG_VERSION")),
        format!(r#""listen-client-urls":"http://127.0.0.1:{port}""#),
        format!(r#""listen-peer-addresses":"{peer}""#),
        format!(r#""first-initial-cluster":"default=http://{peer}""#),
    ] {
        assert!(log.contains(&wanted), "no {wanted} in {log}");
    }
}

#[test]
fn the_debug_log_follows_a_call_and_shows_no_value() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let (mut server, _) = start_with(home.path(), port, &["--log-level=debug"]);
    ctl(&format!("127.0.0.1:{port}"), &["put", "door", "secret", "--lease=7"]).unwrap_err();
    let log = lines_until(&mut server.stderr, "refused a call").join("\n");
    for wanted in ["a client connected", r#""method":"Put""#, r#""key":"door""#, "lease not found"]
    {
        assert!(log.contains(wanted) && !log.contains("secret"), "{wanted}: {log}");
    }
}

#[test]
fn top_and_the_log_name_the_members_that_are_lost() {
    let demo = Demo::start(free_ports(), &[]);
    ctl_at_last(&demo.endpoint(0), &["put", "a", "b"]);
    for node in [1, 2] {
        kill(demo.nodes[usize::from(node)].0, Signal::KILL);
        wait_closed(demo.port + 100 * node);
    }
    wait_logged(&demo.nodes[0].1, "no leader: nothing is written");
    let log = std::fs::read_to_string(&demo.nodes[0].1).unwrap();
    assert!(log.contains(r#""peer-name":"node3""#), "{log}");
    crate::log_lines::check_lines(&log, &[]);
    let line = format!("top --interval=100ms --dial-timeout=1m --endpoints={}", demo.endpoint(0));
    let (_, picture, stderr) = called(quorate().args(line.split(' ')));
    for wanted in ["NO LEADER", "node1  no leader", "node1  node3  down"] {
        assert!(picture.contains(wanted), "no {wanted} in {picture}{stderr}");
    }
    assert!(demo.program.end(Signal::TERM).success());
}

#[test]
fn without_a_terminal_a_long_work_prints_json_lines_to_its_end() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let _server = start_with(home.path(), port, &[]);
    let endpoint = format!("127.0.0.1:{port}");
    let added = ctl(&endpoint, &["member", "add", "n2", "--peer-urls=http://127.0.0.1:1"]).unwrap();
    let id = added.split_whitespace().nth(1).unwrap();
    let mut waiting = Program::start(&["ctl", "--endpoints", &endpoint, "member", "wait", id]);
    let line: Value =
        serde_json::from_str(&lines_until(&mut waiting.stderr, "running")[0]).unwrap();
    assert!(line["progress"] == "catch up" && line["unit"] == "bytes", "{line}");
    ctl_at_last(&endpoint, &["member", "remove", id]);
    let (status, rest) = waiting.ended();
    assert!(!status.success() && rest.contains(r#""state":"failed""#), "{rest}");
}
