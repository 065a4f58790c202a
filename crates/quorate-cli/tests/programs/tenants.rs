//! `ctl quota` and the built-in roles on a real member.

use quorate_test_support::wait_for;
use rustix::process::Signal;

use crate::process::{Program, ctl, ctl_at_last, free_ports, local_url, quorate, text};

fn run(endpoint: &str, line: &str) -> Result<String, String> {
    ctl(endpoint, &line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn assert_refused(endpoint: &str, line: &str, why: &str) {
    let error = run(endpoint, line).unwrap_err();
    assert!(error.contains(why), "{line}: {error}");
}

/// Waits until the member has counted `/ann/`, which no write has made it do.
fn wait_for_usage(endpoint: &str) {
    let expected = "/ann/ 71 B 71 B 100 B 1 5 ";
    wait_for(|| {
        let shown = run(endpoint, "--user=ann:pw quota list")?;
        let words = shown.split_whitespace().collect::<Vec<_>>().join(" ");
        if words.contains(expected) && words.contains(" ann 1000 none ") {
            Ok(())
        } else {
            Err(shown)
        }
    });
}

#[test]
fn limits_and_built_in_roles_outlast_a_restart_and_a_restore() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let at = &local_url(port);
    let server = Program::server(home.path(), "a", port, "--bcrypt-cost=4");
    ctl_at_last(at, &["put", "/ann/k", "1"]);
    for line in [
        "user add root:pw",
        "user grant-role root root",
        "user add ann:pw",
        "role add ann",
        "role grant-permission ann readwrite /ann/ --prefix",
        "user grant-role ann ann",
        "user add ops:pw",
        "user grant-role ops builtin:backup",
        "user grant-role ops builtin:maintenance",
        "quota set /ann/ --bytes 100",
        "quota set /ann/ --keys 5",
        "quota rate ann --requests 1000",
        "auth enable",
        "--user=ann:pw put /ann/k 2",
    ] {
        run(at, line).unwrap();
    }
    assert_refused(at, "--user=ann:pw put /ann/k 3", "database space exceeded");
    assert_refused(at, "--user=ann:pw quota remove /ann/", "permission denied");
    assert_refused(at, "--user=root:pw quota set /ann/k", "remove that quota first");
    assert_eq!(run(at, "--user=ops:pw alarm list").unwrap(), "");
    let backup = home.path().join("backup.db");
    run(at, &format!("--user=ops:pw snapshot save {}", text(&backup))).unwrap();
    assert!(server.end(Signal::TERM).success());

    let server = Program::server(home.path(), "a", port, "");
    wait_for_usage(at);
    assert!(server.end(Signal::TERM).success());

    let peer = local_url(port + 1);
    let restore = format!(
        "snapshot restore backup.db --name b --data-dir b.etcd --initial-cluster b={peer} \
         --initial-advertise-peer-urls {peer} --bump-revision 0"
    );
    assert!(Program::start_in(home.path(), &restore).ended().0.success());
    let _server = Program::server(home.path(), "b", port, "");
    wait_for_usage(at);
    assert_refused(at, "--user=ann:pw put /ann/k 3", "database space exceeded");
    run(at, "--user=ops:pw compaction 3").unwrap();
    run(at, "--user=ann:pw put /ann/k 3").unwrap();
}

#[test]
fn change_of_a_quota_and_the_doctor_warn_while_the_quotas_are_oversold() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let at = &local_url(port);
    let _server = Program::server(home.path(), "a", port, "");
    ctl_at_last(at, &["put", "k", "1"]);
    let is_oversold = |line: &str| {
        let done = quorate().args(["ctl", "--endpoints", at]).args(line.split(' ')).output();
        let done = done.unwrap();
        let said = String::from_utf8(done.stderr).unwrap();
        assert!(done.status.success(), "{line}: {said}");
        said.contains("Warning: Tenants can fill the cluster")
    };
    assert!(is_oversold("quota set /red/ --bytes 50GiB") && !is_oversold("quota list"));
    assert!(ctl_at_last(at, &["doctor"]).contains("[tenant-quotas-oversold"));
    run(at, "settings set quota-backend-bytes 100GiB").unwrap();
    let found = ctl_at_last(at, &["doctor"]);
    assert!(found.contains("the index of many small values, they may take 409600 MiB"), "{found}");
    assert!(is_oversold("quota set /blue/ --bytes 1") && !is_oversold("quota remove /blue/"));
}
