//! Runbooks, with real servers. `interop/moving.py` has those with etcd.

use std::{fs, path::Path};

use quorate_test_support::wait_for;
use rustix::process::Signal;

use crate::{
    process::{Program, cluster_flag, ctl, ctl_at_last, free_ports, local_url, quorate, text},
    server::start_with,
};

#[test]
fn server_serves_what_member_holds() {
    let root = tempfile::tempdir().unwrap();
    let port = free_ports();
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
    let member = dir.join("member");
    let get = || serve(&[&["get", "k", "--print-value-only"]]);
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

/// The remedy of `docs/book/authentication.md`. Its middle step is all that a cluster with
/// `--client-cert-auth` needs.
#[test]
fn lost_password_of_root_is_replaced_through_one_member() {
    let home = tempfile::tempdir().unwrap();
    let ports = [free_ports(), free_ports(), free_ports()];
    let home = home.path();
    let [a, b, c] = ports;
    let all = cluster_flag(["a", "b", "c"].into_iter().zip(ports));
    let start = |name, port, more| Program::server(home, name, port, &format!("{all} {more}"));
    let member = start("a", a, "");
    let _others = [start("b", b, ""), start("c", c, "")];
    let other = local_url(b);
    ctl_at_last(&other, &["put", "k", "kept"]);
    for line in ["user add root:lost", "user grant-role root root", "auth enable"] {
        ctl(&other, &line.split(' ').collect::<Vec<_>>()).unwrap();
    }
    let succeeds = |line: &str| Program::start_in(home, line).ended().0.success();
    for ca in ["rescue", "stranger"] {
        assert!(succeeds(&format!("pki init {ca} --members rescue --clients root")));
    }

    assert!(member.end(Signal::TERM).success());
    let flags = format!(
        "--listen-client-urls=https://127.0.0.1:{a} --client-cert-auth \
         --trusted-ca-file=rescue/ca.crt --cert-file=rescue/members/rescue/tls.crt \
         --key-file=rescue/members/rescue/tls.key"
    );
    let member = start("a", a, &flags);
    let as_root = |ca: &str| {
        let mut command = quorate();
        let key = format!("{ca}/clients/root/tls");
        command.current_dir(home).args(["ctl", "--cacert=rescue/ca.crt"]);
        command.args([format!("--cert={key}.crt"), format!("--key={key}.key")]);
        command.arg(format!("--endpoints=https://127.0.0.1:{a}"));
        command
    };
    fs::write(home.join("password"), "new\n").unwrap();
    wait_for(|| {
        let mut command = as_root("rescue");
        command.args(["user", "passwd", "root", "--interactive=false"]);
        let output =
            command.stdin(fs::File::open(home.join("password")).unwrap()).output().unwrap();
        output.status.success().then_some(()).ok_or_else(|| format!("{output:?}"))
    });
    let mut empty = as_root("rescue");
    empty.args(["user", "passwd", "root", "--interactive=false"]);
    let refusal = empty.stdin(std::process::Stdio::null()).output().unwrap();
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("empty password"), "{refusal:?}");
    let refusal = as_root("rescue").args(["user", "add", "open:"]).output().unwrap();
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("empty password"), "{refusal:?}");
    let mut stranger = as_root("stranger");
    assert!(!stranger.args(["--dial-timeout=1s", "get", "k"]).output().unwrap().status.success());
    assert!(ctl(&other, &["get", "k"]).unwrap_err().contains("user name is empty"));

    assert!(member.end(Signal::TERM).success());
    let _member = start("a", a, "");
    assert_eq!(ctl_at_last(&local_url(a), &["--user=root:new", "get", "k"]), "k\nkept\n");
    let old = ctl(&local_url(a), &["--user=root:lost", "get", "k"]).unwrap_err();
    assert!(old.contains("authentication failed"), "{old}");
}
