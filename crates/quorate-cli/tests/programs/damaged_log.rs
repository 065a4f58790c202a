//! `backup save` from stopped members whose Raft logs are damaged.

use std::{fs, path::Path};

use crate::{
    command_line::called,
    process::{Program, ctl_at_last, free_ports, port_flags, quorate},
};

/// Inverts a byte of `marker` in the first segment of the log in `wal`.
fn spoil(wal: &Path, marker: &str) {
    let path = wal.join("0000000000000001.wal");
    let mut log = fs::read(&path).unwrap();
    let at = log.windows(marker.len()).position(|bytes| bytes == marker.as_bytes()).unwrap();
    log[at] ^= 0xff;
    fs::write(path, log).unwrap();
}

fn run(home: &Path, line: &str) -> Result<String, String> {
    let (exit, out, errors) = called(quorate().current_dir(home).args(line.split(' ')));
    if exit == Some(0) { Ok(out + &errors) } else { Err(errors) }
}

/// Starts the member with `ports[at]` on the directory `{kind}{at}`.
fn start(home: &Path, kind: &str, ports: &[u16], at: usize) -> Program {
    let peer = |(at, port): (usize, &u16)| format!("m{at}=http://127.0.0.1:{}", port + 1);
    let all: Vec<_> = ports.iter().enumerate().map(peer).collect();
    let line = format!(
        "server --name=m{at} --data-dir={kind}{at} --log-outputs={kind}{at}.log {} \
         --initial-cluster={}",
        port_flags(ports[at]),
        all.join(",")
    );
    Program::start_in(home, &line)
}

fn ctl(port: u16, words: &[&str]) -> String {
    ctl_at_last(&format!("127.0.0.1:{port}"), words)
}

#[test]
fn state_and_later_entries_are_saved_beside_a_damaged_log() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let port = free_ports();
    let member = start(home, "old", &[port], 0);
    ctl(port, &["put", "a", "in-the-state"]);
    assert!(member.end(rustix::process::Signal::TERM).success());
    let member = start(home, "old", &[port], 0);
    ctl(port, &["put", "b", "in-the-log"]);
    drop(member);
    spoil(&home.join("old0/member/quorate/wal"), "in-the-state");

    for line in ["export a.db --data-dir=old0", "backup save saved --data-dir=old0"] {
        let refusal = run(home, line).unwrap_err();
        assert!(refusal.contains("--allow-incomplete") && refusal.contains("corrupt"), "{refusal}");
    }
    let saved = run(home, "backup save saved --data-dir=old0 --allow-incomplete").unwrap();
    assert!(saved.contains("whose log is damaged: they have revision"), "{saved}");
    let peer = format!("http://127.0.0.1:{}", port + 1);
    let member =
        format!("--name=m0 --initial-cluster=m0={peer} --initial-advertise-peer-urls={peer}");
    run(home, &format!("backup restore saved --data-dir=new0 {member}")).unwrap();
    let _member = start(home, "new", &[port], 0);
    assert_eq!(ctl(port, &["get", "a", "c"]), "a\nin-the-state\nb\nin-the-log\n");

    fs::remove_dir_all(home.join("old0/member/quorate/wal")).unwrap();
    run(home, "backup save bare --data-dir=old0 --allow-incomplete").unwrap();
}

#[test]
fn intact_majority_is_preferred_to_a_damaged_member() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let ports = [free_ports(), free_ports(), free_ports()];
    let members = [0, 1, 2].map(|at| start(home, "old", &ports, at));
    ctl(ports[2], &["put", "a", "in-every-log"]);
    for port in ports {
        ctl(port, &["get", "a"]);
    }
    drop(members);
    // This leaves its state and the order of the logs as they are.
    fs::remove_file(home.join("old2/member/quorate/wal/marks")).unwrap();

    let saved = run(home, "backup save all --data-dir=old0,old1,old2").unwrap();
    assert!(saved.contains("a whole backup") && saved.contains("cannot be used"), "{saved}");
    let refusal = run(home, "backup save two --data-dir=old1,old2").unwrap_err();
    assert!(refusal.contains("would be incomplete"), "{refusal}");
}
