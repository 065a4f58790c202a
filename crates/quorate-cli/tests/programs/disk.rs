//! The disk reserve. A reserve larger than any disk simulates a full disk.

use std::path::Path;

use quorate_test_support::wait_until;
use rustix::process::Signal;

use crate::process::{Program, cluster_flag, ctl, ctl_at_last, free_ports, wait_logged};

fn start(home: &Path, port: u16, reserve_bytes: u64) -> Program {
    Program::server(home, "m", port, &format!("--data-dir=m --disk-reserve-bytes={reserve_bytes}"))
}

fn wait_for_alarm(endpoint: &str) {
    wait_until("no alarm", || ctl_at_last(endpoint, &["alarm", "list"]).contains("NOSPACE"));
}

#[test]
fn member_at_its_reserve_refuses_puts_serves_the_rest_and_resumes_by_itself() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let endpoint = format!("127.0.0.1:{port}");
    let member = start(home.path(), port, 1);
    for key in ["kept", "deleted"] {
        ctl_at_last(&endpoint, &["put", key, "value"]);
    }
    assert!(member.end(Signal::TERM).success());

    let member = start(home.path(), port, 1 << 60);
    wait_logged(
        &home.path().join("m.log"),
        "changing the NOSPACE alarm to match the free disk space",
    );
    assert!(ctl_at_last(&endpoint, &["get", "kept"]).contains("value"));
    assert!(ctl(&endpoint, &["put", "new", "value"]).unwrap_err().contains("space exceeded"));
    assert_eq!(ctl(&endpoint, &["del", "deleted"]).unwrap().trim(), "1");
    wait_for_alarm(&endpoint);
    member.end(Signal::KILL);

    let _member = start(home.path(), port, 1);
    ctl_at_last(&endpoint, &["put", "new", "value"]);
    assert_eq!(ctl_at_last(&endpoint, &["alarm", "list"]).trim(), "");
}

#[test]
fn one_full_member_of_three_pauses_and_catches_up_after_a_restart() {
    let home = tempfile::tempdir().unwrap();
    let members = ["a", "b", "c"].map(|name| (name, free_ports()));
    let start = |(name, port): (&str, u16), reserve_bytes: u64| {
        let flags = format!("{} --disk-reserve-bytes={reserve_bytes}", cluster_flag(members));
        Program::server(home.path(), name, port, &flags)
    };
    let [_a, _b, c] = members.map(|member| start(member, 1));
    let [sound, _, full] = members.map(|(_, port)| format!("127.0.0.1:{port}"));
    ctl_at_last(&full, &["put", "before", "value"]);
    c.end(Signal::KILL);

    let c = start(members[2], 1 << 60);
    wait_logged(&home.path().join("c.log"), "member-paused");
    ctl_at_last(&sound, &["put", "meanwhile", "value"]);
    wait_logged(&home.path().join("c.log"), "clients are redirected to the other members");
    ctl(&format!("{full},{sound}"), &["put", "redirected", "value"]).unwrap();
    // Its other endpoint has no listener.
    let alone = ctl(&format!("{full},127.0.0.1:{}", free_ports()), &["put", "refused", "value"]);
    assert!(alone.unwrap_err().contains("its disk is full"));
    // The operator's calls work there, although it has served no client since its start.
    assert_eq!(ctl_at_last(&full, &["member", "list"]).lines().count(), 3);
    assert_eq!(ctl_at_last(&full, &["alarm", "list"]).trim(), "");
    let backup = home.path().join("backup.db");
    ctl_at_last(&full, &["snapshot", "save", backup.to_str().unwrap()]);
    assert!(String::from_utf8_lossy(&std::fs::read(backup).unwrap()).contains("meanwhile"));
    c.end(Signal::KILL);

    let _c = start(members[2], 1);
    assert!(ctl_at_last(&full, &["get", "meanwhile"]).contains("value"));
}

#[test]
fn member_clears_the_alarm_that_it_raised_with_an_earlier_release() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let endpoint = format!("127.0.0.1:{port}");
    // The quota raises an alarm with the member's id, which a restart does not clear.
    let member = Program::server(home.path(), "m", port, "--data-dir=m --quota-backend-bytes=1");
    ctl_at_last(&endpoint, &["get", "new"]);
    ctl(&endpoint, &["put", "new", "value"]).unwrap_err();
    wait_for_alarm(&endpoint);
    assert!(member.end(Signal::TERM).success());

    std::fs::write(home.path().join("m/member/quorate/disk-alarm"), "").unwrap();
    let _member = start(home.path(), port, 1);
    ctl_at_last(&endpoint, &["put", "new", "value"]);
}
