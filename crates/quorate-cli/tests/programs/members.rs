//! Members that are replaced, by themselves or by `ctl`.

use std::{fs, os::unix::fs::FileExt, path::Path};

use rustix::process::Signal;

use crate::process::{
    Program, ctl_at_last, free_ports, lines_until, port_flags, text, wait_logged,
};

fn peer_url(port: u16) -> String {
    format!("http://127.0.0.1:{}", port + 1)
}

/// Starts the last of the members at `ports`. Its `--initial-cluster` spells every host as a name,
/// and all other flags as an address.
fn launch(home: &Path, ports: &[u16]) -> Program {
    let port = ports[ports.len() - 1];
    let cluster: Vec<_> =
        ports.iter().map(|port| format!("m{port}=http://localhost:{}", port + 1)).collect();
    let line = format!(
        "server --name=m{port} --data-dir={} {} --initial-cluster={} --initial-cluster-state={}",
        text(&home.join(port.to_string())),
        port_flags(port),
        cluster.join(","),
        if ports.len() == 1 { "new" } else { "existing" }
    );
    Program::start_line(&line)
}

/// The same, and waits until it serves.
fn start(home: &Path, ports: &[u16]) -> Program {
    let mut program = launch(home, ports);
    lines_until(&mut program.stderr, "ready to serve client requests");
    program
}

fn ctl(port: u16, line: &str) -> String {
    let line = format!("--dial-timeout=1m --command-timeout=1m {line}");
    ctl_at_last(&format!("127.0.0.1:{port}"), &line.split(' ').collect::<Vec<_>>())
}

/// The id in the output of `member add` or `member replace`.
fn id_in(output: &str) -> &str {
    output.split_whitespace().nth(1).unwrap()
}

#[test]
fn damaged_initial_member_of_a_grown_cluster_is_replaced() {
    let home = tempfile::tempdir().unwrap();
    let ports = [free_ports(), free_ports(), free_ports()];
    let initial_member = start(home.path(), &ports[..1]);
    let mut others = Vec::new();
    for (number, port) in ports.into_iter().enumerate().skip(1) {
        let added = ctl(ports[0], &format!("member add m{port} --peer-urls={}", peer_url(port)));
        others.push(start(home.path(), &ports[..=number]));
        ctl(ports[0], &format!("member wait {}", id_in(&added)));
    }
    ctl(ports[0], "put key value");
    let dir = home.path().join(format!("{}/member/quorate", ports[0]));
    wait_logged(&dir.join("peers"), &peer_url(ports[2]));
    assert!(initial_member.end(Signal::TERM).success());
    let log = fs::File::options().write(true).open(dir.join("wal/0000000000000001.wal")).unwrap();
    log.write_all_at(b"damage", 4096).unwrap();
    ctl(ports[1], "put other value");

    let _initial_member = start(home.path(), &ports[..1]);
    assert!(dir.join("replaced").exists());
    assert_eq!(ctl(ports[0], "get key"), "key\nvalue\n");
}

/// The copy knows no other member, and leads itself.
#[test]
fn first_member_that_is_put_back_to_when_it_was_alone_is_replaced() {
    let home = tempfile::tempdir().unwrap();
    let ports = [free_ports(), free_ports(), free_ports()];
    let dir = home.path().join(ports[0].to_string());
    let copy = home.path().join("copy");
    assert!(start(home.path(), &ports[..1]).end(Signal::TERM).success());
    let copied = std::process::Command::new("cp").arg("-a").args([&dir, &copy]).status();
    assert!(copied.unwrap().success());
    let first = start(home.path(), &ports[..1]);
    let mut others = Vec::new();
    for (number, port) in ports.into_iter().enumerate().skip(1) {
        let added = ctl(ports[0], &format!("member add m{port} --peer-urls={}", peer_url(port)));
        others.push(start(home.path(), &ports[..=number]));
        ctl(ports[0], &format!("member wait {}", id_in(&added)));
    }
    ctl(ports[0], "put key value");
    assert!(first.end(Signal::TERM).success());
    ctl(ports[1], "put other value");
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&copy, &dir).unwrap();

    let mut first = launch(home.path(), &ports[..1]);
    lines_until(&mut first.stderr, "this member was replaced");
    lines_until(&mut first.stderr, "ready to serve client requests");
    assert_eq!(ctl(ports[0], "get key"), "key\nvalue\n");
    let doctor = ctl(ports[0], "doctor --full -w json");
    assert!(
        doctor.contains("hashes of all members") && !doctor.contains("data-differs"),
        "{doctor}"
    );
}

#[test]
fn replacement_keeps_the_role_that_a_member_was_added_for() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let _server = start(home.path(), &[port]);
    for (flag, is_learner) in [(" --learner", true), ("", false)] {
        let added =
            ctl(port, &format!("member add m --peer-urls={}{flag}", peer_url(free_ports())));
        let replaced = ctl(port, &format!("member replace {}", id_in(&added)));
        assert_ne!(id_in(&replaced), id_in(&added));
        assert_eq!(replaced.contains("as learner"), is_learner, "{replaced}");
    }
}
