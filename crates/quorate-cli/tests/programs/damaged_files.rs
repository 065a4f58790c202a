//! `backup save` from stopped members whose Raft logs or states are damaged.

use std::{fs, path::Path};

use crate::{
    command_line::called,
    process::{Program, ctl_at_last, free_ports, port_flags, quorate},
};

/// Inverts a byte of `marker` in each file of `dir` that has it.
fn spoil(dir: &Path, marker: &str) {
    let mut spoilt = 0;
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        let mut content = fs::read(&path).unwrap();
        if let Some(at) = content.windows(marker.len()).position(|it| it == marker.as_bytes()) {
            content[at] ^= 0xff;
            fs::write(path, content).unwrap();
            spoilt += 1;
        }
    }
    assert!(spoilt > 0, "no file has {marker}");
}

/// Starts a lone member from the backup `saved`.
fn restored(home: &Path, port: u16) -> Program {
    let peer = format!("http://127.0.0.1:{}", port + 1);
    let member =
        format!("--name=m0 --initial-cluster=m0={peer} --initial-advertise-peer-urls={peer}");
    run(home, &format!("backup restore saved --data-dir=new0 {member}")).unwrap();
    start(home, "new", &[port], 0)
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
    let _member = restored(home, port);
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

#[test]
fn readable_keys_are_saved_from_a_damaged_state() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let port = free_ports();
    let member = start(home, "old", &[port], 0);
    // Each fills a block of its own.
    let filler = |seed: u64| {
        let number = |it: u64| format!("{:x}", (it + seed).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        (0..4000).map(number).collect::<Vec<_>>().concat()
    };
    ctl(port, &["put", "deleted", "value"]);
    ctl(port, &["put", "lost", "older"]);
    ctl(port, &["put", "filler", &filler(0)]);
    ctl(port, &["put", "lost", &format!("<MARKER>{}", filler(10_000))]);
    ctl(port, &["put", "filler", &filler(20_000)]);
    ctl(port, &["del", "deleted"]);
    ctl(port, &["del", "filler"]);
    ctl(port, &["put", "kept", "value"]);
    assert!(member.end(rustix::process::Signal::TERM).success());
    spoil(&home.join("old0/member/quorate/state"), "<MARKER>");
    let member = start(home, "old", &[port], 0);
    ctl(port, &["put", "later", "only-in-the-log"]);
    drop(member);

    let refusal = run(home, "backup save saved --data-dir=old0").unwrap_err();
    assert!(refusal.contains("--allow-incomplete"), "{refusal}");
    let saved = run(home, "backup save saved --data-dir=old0 --allow-incomplete").unwrap();
    assert!(saved.contains("lack 1 damaged keys") && saved.contains("\"lost\" is lost"), "{saved}");
    let _member = restored(home, port);
    assert_eq!(ctl(port, &["get", "a", "z"]), "kept\nvalue\nlater\nonly-in-the-log\n");
}
