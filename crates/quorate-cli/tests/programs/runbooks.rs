//! Runbooks that swap `DIR/member`, with real servers. `interop/moving.py` has those with etcd.

use std::{fs, path::Path};

use rustix::process::Signal;

use crate::{
    process::{ctl_at_last, free_ports, quorate, text},
    server::start_with,
};

#[test]
fn server_serves_what_member_holds() {
    let (root, port) = (tempfile::tempdir().unwrap(), free_ports());
    let [dir, beside, file, away] =
        ["data", "beside", "s.db", "away"].map(|it| root.path().join(it));
    let serve = |commands: &[&[&str]]| {
        let (server, _) = start_with(&dir, port, &[]);
        let endpoint = format!("127.0.0.1:{port}");
        let mut printed: Vec<_> = commands.iter().map(|it| ctl_at_last(&endpoint, it)).collect();
        assert!(server.end(Signal::TERM).success());
        printed.pop().unwrap()
    };
    let restore = |into: &Path| {
        let arguments = ["snapshot", "restore", text(&file), "--data-dir", text(into)];
        quorate().args(arguments).output().unwrap().status.success()
    };
    let (member, get) = (dir.join("member"), || serve(&[&["get", "k", "--print-value-only"]]));
    serve(&[&["put", "k", "saved"], &["snapshot", "save", text(&file)], &["put", "k", "later"]]);
    assert!(restore(&beside) && !restore(&dir));

    fs::rename(&member, &away).unwrap();
    fs::rename(beside.join("member"), &member).unwrap();
    assert_eq!(get(), "saved\n");

    fs::remove_dir_all(&member).unwrap();
    assert_eq!(get(), "");

    fs::remove_dir_all(&member).unwrap();
    fs::rename(&away, &member).unwrap();
    assert_eq!(get(), "later\n");

    fs::remove_dir_all(&member).unwrap();
    assert!(restore(&dir));
    assert_eq!(get(), "saved\n");
}
