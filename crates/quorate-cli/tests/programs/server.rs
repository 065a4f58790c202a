//! `quorate server` with a single member.

use std::{
    io::{Read, Write},
    net::TcpStream,
    os::unix::fs::{FileExt, symlink},
    path::Path,
    process::{Command, Stdio},
};

use quorate_test_support::{PATIENCE, Wait};
use rustix::process::Signal;

use crate::process::{
    Program, cluster_flag, ctl, free_ports, lines_until, local_url, port_flags, quorate, text,
    url_flags,
};

/// The command line of a cluster's only member, with `--initial-cluster` at its end.
pub(crate) fn lone_member(dir: &Path, port: u16) -> String {
    format!(
        "server --data-dir={} {} {}",
        text(dir),
        port_flags(port),
        cluster_flag([("default", port)])
    )
}

/// Starts a member, and waits until it is ready.
fn start(home: &Path, port: u16) -> Program {
    start_with(home, port, &[]).0
}

/// The same, with more flags. Also returns the lines that it logged until it was ready.
pub(crate) fn start_with(home: &Path, port: u16, more: &[&str]) -> (Program, Vec<String>) {
    let mut program = Program::spawn(quorate().args(lone_member(home, port).split(' ')).args(more));
    let lines = lines_until(&mut program.stderr, "ready to serve client requests");
    (program, lines)
}

#[test]
fn what_was_acknowledged_survives_a_kill() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let endpoint = format!("127.0.0.1:{port}");
    for round in 0..3 {
        let server = start(home.path(), port);
        for earlier in 0..round {
            let key = format!("key{earlier}");
            let expected = format!("{key}\nvalue{earlier}\n");
            assert_eq!(ctl(&endpoint, &["get", &key]), Ok(expected));
        }
        let key = format!("key{round}");
        let value = format!("value{round}");
        assert_eq!(ctl(&endpoint, &["put", &key, &value]).as_deref(), Ok("OK\n"));
        assert!(!server.end(Signal::KILL).success());
    }
}

#[test]
fn a_host_that_has_served_bootstraps_no_cluster() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let dir = home.path().join("data");
    let file = home.path().join("has-served");
    // With its client port taken, a server that passes the check exits with 1.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", taken.local_addr().unwrap());
    let is_refused = |state| {
        let ended = quorate()
            .env("QUORATE_HAS_SERVED", &file)
            .args(["server", "--data-dir", text(&dir), "--initial-cluster-state", state])
            .args(["--listen-client-urls", &url, "--advertise-client-urls", &url])
            .output()
            .unwrap();
        let advice = format!("what you want: rm {}", text(&file));
        let is_refused = String::from_utf8_lossy(&ended.stderr).contains(&advice);
        assert_eq!(ended.status.code(), Some(if is_refused { 2 } else { 1 }), "{ended:?}");
        is_refused
    };
    assert!(!is_refused("new"));
    std::fs::write(&file, "").unwrap();
    assert!(is_refused("new") && !is_refused("existing"));
    assert!(start(&dir, port).end(Signal::TERM).success());
    assert!(!is_refused("new"));
}

#[test]
fn a_signal_keeps_a_flight_recording_that_can_be_played_again() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let mut server = start(home.path(), port);
    let endpoint = format!("127.0.0.1:{port}");
    for key in ["a", "b", "c"] {
        assert_eq!(ctl(&endpoint, &["put", key, "secret-value"]).as_deref(), Ok("OK\n"));
    }
    for count in 1..=2 {
        server.signal(Signal::USR1);
        lines_until(&mut server.stderr, "flight recording kept");
        let file = home.path().join(format!("member/quorate/flight/{count:08}-asked.flight"));
        let bytes = std::fs::read(file).unwrap();
        let recording = quorate_flight::Recording::read(&bytes).unwrap();
        assert_eq!(recording.damage, None);
        let outcome = quorate_flight::replay(&recording, |_| {});
        assert_eq!((outcome.images, outcome.violations.len()), (1, 0));
        assert!(outcome.steps > 6, "an election, and a proposal and a write for each key");
        assert!(!bytes.windows(6).any(|part| part == b"secret"), "no content is in it");
    }
    assert_eq!(ctl(&endpoint, &["get", "c"]).as_deref(), Ok("c\nsecret-value\n"));
}

/// The response of `/metrics`.
fn metrics(port: u16) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: n1\r\nConnection: close\r\n\r\n").unwrap();
    let mut page = String::new();
    stream.read_to_string(&mut page).unwrap();
    page
}

#[test]
fn a_build_that_can_break_its_promises_says_so_and_no_other() {
    let breakable = cfg!(feature = "mutants");
    let version = quorate().arg("version").output().unwrap().stdout;
    assert_eq!(String::from_utf8_lossy(&version).contains("breakable"), breakable);
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let (_server, lines) = start_with(home.path(), port, &[]);
    let warned = lines.iter().any(|line| line.contains("which can break its promises"));
    assert_eq!(warned, breakable, "{lines:#?}");
    let gauge = format!("\nquorate_breakable {}\n", u8::from(breakable));
    assert!(metrics(port).contains(&gauge));
}

#[test]
fn batches_are_counted_by_entries_and_bytes() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let _server = start(home.path(), port);
    ctl(&format!("127.0.0.1:{port}"), &["put", "key", &"v".repeat(50_000)]).unwrap();
    let page = metrics(port);
    let value = |name| page.lines().find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok());
    assert!(value("quorate_raft_batch_entries_sum ") >= Some(2.0), "{page}");
    assert!(value("quorate_raft_batch_bytes_sum ") > Some(50_000.0), "{page}");
}

#[test]
fn a_member_that_asks_to_be_replaced_stops_when_it_is_told_to() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let command = format!("{},other={}", lone_member(home.path(), port), local_url(port + 101));
    let run_until = |line| {
        let mut program = Program::start_line(&command);
        lines_until(&mut program.stderr, line);
        program.tell_to_stop();
        program.ended()
    };
    run_until("serving client traffic");
    let log = home.path().join("member/quorate/wal/0000000000000001.wal");
    let log = std::fs::File::options().write(true).open(log).unwrap();
    log.write_all_at(b"damage", 4096).unwrap();
    // The second time it starts from its note.
    for _ in 0..2 {
        let (status, said) = run_until("files of this member are damaged");
        assert!(status.success(), "{said}");
        assert!(
            home.path().join("member/quorate/damaged").exists(),
            "the others may replace it meanwhile"
        );
    }
}

#[test]
fn log_lines_are_json_with_the_keys_of_etcd() {
    let home = tempfile::tempdir().unwrap();
    let mut server = start(home.path(), free_ports());
    server.tell_to_stop();
    let mut rest = String::new();
    server.stderr.read_to_string(&mut rest).unwrap();
    assert!(!rest.is_empty(), "stopping is logged");
    for line in rest.lines() {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        for key in ["level", "ts", "caller", "msg"] {
            assert!(line[key].is_string(), "{key} in {line}");
        }
        assert_ne!(line["level"], "error", "{line}");
    }
}

#[test]
fn garbage_on_either_port_is_harmless() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let _server = start(home.path(), port);
    for target in [port, port + 1] {
        for garbage in [&[0_u8; 100][..], &[0xff; 4096], b"\x16\x03\x01 hello", b"\r\n\r\n"] {
            let mut stream = TcpStream::connect(("127.0.0.1", target)).unwrap();
            stream.set_read_timeout(Some(PATIENCE)).unwrap();
            // The other side may have closed before everything is written.
            let _ = stream.write_all(garbage);
        }
    }
    let endpoint = format!("127.0.0.1:{port}");
    assert_eq!(ctl(&endpoint, &["put", "a", "b"]).as_deref(), Ok("OK\n"));
}

#[test]
fn a_reader_that_goes_away_is_no_reason_to_panic() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let _server = start(home.path(), port);
    let endpoint = format!("127.0.0.1:{port}");
    ctl(&endpoint, &["put", "a", "b"]).unwrap();
    let mut child = quorate()
        .args(["ctl", "--endpoints", &endpoint, "get", "", "--prefix"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!stderr.contains("panicked"), "{stderr}");
}

#[test]
fn the_logs_of_two_clusters_are_not_merged() {
    let homes = [(); 2].map(|()| tempfile::tempdir().unwrap());
    for home in &homes {
        let port = free_ports();
        let server = start(home.path(), port);
        ctl(&format!("127.0.0.1:{port}"), &["put", "key", "value"]).unwrap();
        assert!(server.end(Signal::TERM).success());
    }
    let [one, other] = homes.each_ref().map(|home| text(home.path()));
    let requests = |directories: &[&str]| {
        let output =
            quorate().args(["log", "requests", "--json"]).args(directories).output().unwrap();
        let texts = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        (output.status.code(), texts)
    };
    let (code, [printed, complaint]) = requests(&[one]);
    let complaint = complaint.lines().find(|line| !line.contains(r#""progress":"#));
    assert_eq!((code, complaint), (Some(0), None));
    assert!(printed.contains("\"put\""), "{printed}");
    for (directories, why) in [([one, other], "of cluster"), ([one, one], "both of member")] {
        let (code, [printed, complaint]) = requests(&directories);
        assert_eq!((code, &*printed), (Some(1), ""), "{complaint}");
        assert!(complaint.contains(why) && complaint.contains(directories[1]), "{complaint}");
    }
}

#[test]
fn a_log_is_summed_up_and_printed_up_to_its_damage() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let server = start(home.path(), port);
    for value in ["first", "needle", "last"] {
        ctl(&format!("127.0.0.1:{port}"), &["put", "key", value]).unwrap();
    }
    assert!(server.end(Signal::TERM).success());
    let log = |arguments: &[&str]| {
        let output = quorate().arg("log").args(arguments).arg(home.path()).output().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    };
    let (code, told) = log(&["verify"]);
    assert!(code == Some(0) && told.contains("the log is whole"), "{told}");
    let (code, told) = log(&["summary"]);
    assert!(
        code == Some(0) && told.contains("entries 1 to") && !told.contains("damaged"),
        "{told}"
    );
    let (_, told) = log(&["print", "--json"]);
    assert_eq!(told.matches(r#""put""#).count(), 3, "{told}");

    let segment = home.path().join("member/quorate/wal/0000000000000001.wal");
    // The segment is preallocated, and its few entries lie at its beginning.
    let segment = std::fs::File::options().read(true).write(true).open(segment).unwrap();
    let mut bytes = vec![0; 1 << 20];
    segment.read_exact_at(&mut bytes, 0).unwrap();
    let at = bytes.windows(6).position(|window| window == b"needle").unwrap();
    segment.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
    let (code, told) = log(&["verify"]);
    assert!(code == Some(1) && told.contains("0000000000000001.wal: offset"), "{told}");
    let (code, told) = log(&["print"]);
    assert_eq!((code, told.matches("put").count()), (Some(1), 1), "{told}");
}

#[test]
fn a_second_process_on_a_data_directory_says_that_it_is_in_use() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let other = free_ports();
    let _server = start(home.path(), port);
    let urls = url_flags(&local_url(other), &local_url(port + 1));
    let (status, log) =
        Program::start_line(&format!("server --data-dir={} {urls}", text(home.path()))).ended();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("is in use by another process"), "{log}");
}

/// Otherwise the directory would permanently store the mistyped address.
#[test]
fn a_first_start_that_can_not_listen_claims_nothing() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let taken = std::net::TcpListener::bind(("127.0.0.1", port + 1)).unwrap();
    let url = |more| format!("http://127.0.0.1:{}", port + more);
    let (status, log) = Program::start(&[
        "server",
        "--data-dir",
        text(home.path()),
        "--listen-client-urls",
        &url(0),
        "--advertise-client-urls",
        &url(0),
        "--listen-peer-urls",
        &url(1),
        "--initial-cluster",
        "default=http://127.0.0.1:1",
        "--initial-advertise-peer-urls",
        "http://127.0.0.1:1",
    ])
    .ended();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains(&format!("listen for peers on 127.0.0.1:{}", port + 1)), "{log}");
    assert!(!home.path().join("member/quorate/identity").exists());
    drop(taken);
    let server = start(home.path(), port);
    assert_eq!(ctl(&format!("127.0.0.1:{port}"), &["put", "key", "value"]).as_deref(), Ok("OK\n"));
    drop(server);
}

#[test]
fn alarms_are_listed_and_disarmed_as_etcdctl_does() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let endpoint = format!("127.0.0.1:{port}");
    let (_server, _) = start_with(home.path(), port, &["--quota-backend-bytes=1000"]);
    assert_eq!(ctl(&endpoint, &["alarm", "list"]).as_deref(), Ok(""));
    let refused = ctl(&endpoint, &["put", "key", &"v".repeat(2000)]).unwrap_err();
    assert!(refused.contains("database space exceeded"), "{refused}");
    // The alarm is proposed when the put is refused.
    let raised = std::iter::repeat_with(|| ctl(&endpoint, &["alarm", "list"]).unwrap());
    let listed = raised.take(1000).find(|text| !text.is_empty()).unwrap();
    let member = listed.strip_prefix("memberID:").unwrap().strip_suffix(" alarm:NOSPACE \n");
    let member: u64 = member.unwrap().parse().unwrap();
    let json = ctl(&endpoint, &["alarm", "list", "-w", "json"]).unwrap();
    let expected = format!("\"alarms\":[{{\"memberID\":{member},\"alarm\":1}}]}}\n");
    assert!(json.ends_with(&expected), "{json}");
    assert_eq!(ctl(&endpoint, &["alarm", "disarm"]), Ok(listed));
    assert_eq!(ctl(&endpoint, &["alarm", "list"]).as_deref(), Ok(""));
    assert_eq!(ctl(&endpoint, &["put", "key", "value"]).as_deref(), Ok("OK\n"));
}

#[test]
fn cve_2021_28235_no_password_is_written_anywhere() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let (server, _) = start_with(home.path(), port, &["--log-level=debug", "--bcrypt-cost=4"]);
    let run = |line: &str| ctl(&format!("127.0.0.1:{port}"), &line.split(' ').collect::<Vec<_>>());
    for line in [
        "user add root:canary",
        "user grant-role root root",
        "auth enable",
        "--user root:canary put k sparrow",
    ] {
        run(line).unwrap();
    }
    run("--user root:canary2 get k").unwrap_err();
    server.tell_to_stop();
    let (_, log) = server.ended();
    assert!(log.contains("user add root") && log.contains("log in as root"), "not audited: {log}");
    assert!(!log.contains("canary"), "{log}");
    let is_stored = |word| {
        Command::new("grep").args(["-rq", word, text(home.path())]).status().unwrap().success()
    };
    assert_eq!((is_stored("sparrow"), is_stored("canary")), (true, false));
}

#[test]
fn cve_2020_15115_a_short_password_is_refused() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let _server =
        start_with(home.path(), port, &["--auth-password-min-length=4", "--bcrypt-cost=4"]);
    let add = |user: &[&str]| ctl(&format!("127.0.0.1:{port}"), &[&["user", "add"], user].concat());
    assert!(add(&["ann:"]).unwrap_err().contains("empty password"));
    // Under the name of etcdctl, the program sends an empty password to the server.
    let link = home.path().join("etcdctl");
    symlink(env!("CARGO_BIN_EXE_quorate"), &link).unwrap();
    let line = format!("--endpoints=127.0.0.1:{port} --dial-timeout=30s --command-timeout=30s");
    let output = Command::new(link).args(line.split(' ')).args(["user", "add", "ann:"]).output();
    assert!(String::from_utf8_lossy(&output.unwrap().stderr).contains("at least 4 characters"));
    for short in ["ann:abc", "ann:\u{e4}\u{f6}\u{fc}"] {
        assert!(add(&[short]).unwrap_err().contains("at least 4 characters"));
    }
    add(&["ann:abcd"]).unwrap();
    add(&["bob", "--no-password"]).unwrap();
}

#[test]
fn a_member_serves_while_its_backup_directory_is_down_and_uses_it_when_it_is_back() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let backups = home.path().join("backups");
    std::fs::write(&backups, "no directory").unwrap();
    let flags = ["--backup-dir", text(&backups), "--backup-interval=1s"];
    let (mut server, _) = start_with(&home.path().join("data"), port, &flags);
    lines_until(&mut server.stderr, "a backup failed");
    ctl(&format!("127.0.0.1:{port}"), &["put", "key", "value"]).unwrap();
    std::fs::remove_file(&backups).unwrap();
    lines_until(&mut server.stderr, "-2.db");
}

#[test]
fn a_member_that_is_listed_under_tls_is_not_asked_without_it() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let endpoint = format!("127.0.0.1:{port}");
    let _server =
        start_with(home.path(), port, &[&format!("--advertise-client-urls=https://{endpoint}")]);
    let wait = Wait::begin();
    while !ctl(&endpoint, &["member", "list"]).unwrap().contains("https://") {
        wait.pause("its URL is not in the list");
    }
    let refusal = ctl(&endpoint, &["endpoint", "status", "--cluster"]).unwrap_err();
    assert!(refusal.contains("--cacert"), "{refusal}");
}

/// The checkers of real servers can convict this bug only if the member starts with it.
#[cfg(feature = "mutants")]
#[test]
fn member_starts_on_a_disk_that_ignores_syncs() {
    let home = tempfile::tempdir().unwrap();
    let flags = |_: &str| "--break=no-fsync".to_owned();
    let (_member, endpoint) = crate::process::cluster(home.path(), &["a"], flags);
    crate::process::ctl_at_last(&endpoint, &["put", "k", "v"]);
    assert!(ctl(&endpoint, &["get", "k"]).unwrap().contains('v'));
}
