//! The disk reserve. A reserve larger than any disk simulates a full disk.

use std::path::Path;

use rustix::process::Signal;

use crate::process::{Program, ctl, ctl_at_last, free_ports, wait_logged};

fn start(home: &Path, port: u16, reserve_bytes: u64) -> Program {
    Program::server(home, "m", port, &format!("--data-dir=m --disk-reserve-bytes={reserve_bytes}"))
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
    assert!(ctl(&endpoint, &["alarm", "list"]).unwrap().contains("NOSPACE"));
    member.end(Signal::KILL);

    let _member = start(home.path(), port, 1);
    ctl_at_last(&endpoint, &["put", "new", "value"]);
    assert_eq!(ctl_at_last(&endpoint, &["alarm", "list"]).trim(), "");
}
