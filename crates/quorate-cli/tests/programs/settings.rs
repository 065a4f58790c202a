//! `ctl settings` on real members. `region_backup` has the settings of TiKV's API.

use quorate_test_support::wait_until;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::process::{
    Program, cluster, ctl, ctl_at_last, free_ports, local_url, signing_flags, wait_logged,
};

fn run(endpoint: &str, line: &str) -> Result<String, String> {
    ctl(endpoint, &line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn assert_refused(endpoint: &str, line: &str, why: &str) {
    let error = run(endpoint, line).unwrap_err();
    assert!(error.contains(why), "{line}: {error}");
}

#[test]
fn settings_override_the_flags_until_they_are_reset() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let flags = "--quota-backend-bytes=1MiB --auto-compaction-retention=1 --tikv";
    let server = Program::server(home.path(), "a", port, flags);
    let at = &local_url(port);
    ctl_at_last(at, &["put", "k", &"v".repeat(5_000)]);
    let shown = ctl_at_last(at, &["settings"]);
    assert!(shown.contains("quota-backend-bytes, value 1MiB, from the flag of a\n"), "{shown}");
    for (line, why) in [
        ("set quota-backend-bytes 8G", "give bytes, or a unit"),
        ("set quota-backend-bytes 1kB", "confirm with --force"),
        ("set quota-backend-byte 8GiB", "did you mean quota-backend-bytes?"),
        ("set quota 1GiB", "; did you mean quota-backend-bytes?"),
        ("set auto-compaction-retention 5x", "the mode is periodic"),
        ("set auto-compaction-mode revision", "set auto-compaction-retention to 0"),
        ("set auto-compaction-mode periodic", "set auto-compaction-retention to 0"),
        ("set auto-compaction-retention 1ms", "confirm with --force"),
        ("set tikv-replicas 1", "confirm with --force"),
        ("set gc-life-time 1s", "confirm with --force"),
        ("set archive-retention 30d", "restart the members"),
        ("reset tikv-replicas", "only seed"),
    ] {
        assert_refused(at, &format!("settings {line}"), why);
    }
    run(at, "settings set quota-backend-bytes 1kB --force").unwrap();
    assert_refused(at, "put k v", "database space exceeded");
    for line in [
        "quota-backend-bytes -1",
        "quota-backend-bytes 8GiB",
        "tikv-replicas 1 --force",
        "auto-compaction-retention 1d",
        "auto-compaction-retention 0",
        "auto-compaction-mode revision",
        "auto-compaction-retention 1000",
    ] {
        run(at, &format!("settings set {line}")).unwrap();
    }
    let shown = ctl_at_last(at, &["settings", "set", "region-split-size", "64MiB"]);
    assert!(shown.contains("tikv-region-split-size") && shown.contains("value 8GiB"), "{shown}");
    assert!(server.end(Signal::TERM).success());

    let _server = Program::server(home.path(), "a", port, flags);
    wait_logged(&home.path().join("a.log"), "the cluster's setting overrides the flag");
    let shown: Value = serde_json::from_str(&ctl_at_last(at, &["settings", "-wjson"])).unwrap();
    let [.., quota, mode, retention] = shown["settings"].as_array().unwrap().as_slice() else {
        panic!("{shown}")
    };
    let expected = json!({
        "name": "quota-backend-bytes", "value": 8_u64 << 30, "text": "8GiB", "from": "cluster",
        "flag": "1MiB",
    });
    assert_eq!(quota, &expected);
    assert_eq!([&mode["text"], &retention["text"]], ["revision", "1000"]);
    assert!(run(at, "endpoint status -w json").unwrap().contains(r#""dbSizeQuota":8589934592"#));
    assert_refused(at, "settings reset auto-compaction-mode", "this member's are periodic and 1h");
    let shown = run(at, "settings reset auto-compaction-retention --force").unwrap();
    assert!(
        shown.ends_with("auto-compaction-retention, value 1h, from the flag of a\n"),
        "{shown}"
    );
}

#[test]
fn mode_of_one_member_does_not_turn_hours_into_revisions_unasked() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let _server = Program::server(home.path(), "a", port, "--auto-compaction-mode=revision");
    let at = &local_url(port);
    ctl_at_last(at, &["put", "k", "v"]);
    assert_refused(at, "settings set auto-compaction-retention 24", "keep only 24 revisions");
    run(at, "settings set auto-compaction-retention 24 --force").unwrap();
    run(at, "settings set auto-compaction-retention 48").unwrap();
}

#[test]
fn protected_retention_is_compared_and_named_in_the_remedy_of_a_full_quota() {
    let home = tempfile::tempdir().unwrap();
    let shared = "--auto-compaction-retention=1h --quota-backend-bytes=200000";
    let flags = |name: &str| format!("{shared} --protect-retention={}", name == "b");
    let (_members, at) = cluster(home.path(), &["a", "b"], flags);
    ctl_at_last(&at, &["put", "k", "v"]);
    let put = format!("put k {}", "v".repeat(20_000));
    wait_until("the full quota", || run(&at, &put).is_err_and(|it| it.contains("space exceeded")));
    let doctor_says = |text: &str| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.args(["ctl", "--endpoints", &at, "doctor"]);
        String::from_utf8(command.output().unwrap().stdout).unwrap().contains(text)
    };
    wait_until("the difference", || doctor_says("--protect-retention is false at a; true at b"));
    wait_until("the way out", || doctor_says("frees nothing within the retention"));
    run(&at, "settings set auto-compaction-retention 0").unwrap();
    wait_until("the plain remedy", || !doctor_says("frees nothing within the retention"));
}

#[test]
fn protected_retention_stops_a_clients_compaction() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let flags = "--protect-retention --auto-compaction-retention=1h";
    let _server = Program::server(home.path(), "a", port, flags);
    let at = &local_url(port);
    ctl_at_last(at, &["get", "k"]);
    for _ in 2..=9 {
        run(at, "put k v").unwrap();
    }
    let oldest = || (2..=9).find(|it| run(at, &format!("get k --rev {it}")).is_ok()).unwrap();
    run(at, "compaction 9 --physical").unwrap();
    assert_refused(at, "compaction 10", "future revision");
    assert_eq!(oldest(), 2);

    // Automatic compaction looks when the setting changes, and then not for five minutes.
    for line in ["retention 0", "mode revision", "retention 6 --force"] {
        run(at, &format!("settings set auto-compaction-{line}")).unwrap();
    }
    wait_until("the automatic compaction", || oldest() == 3);
    for _ in 10..=12 {
        run(at, "put k v").unwrap();
    }
    assert_refused(at, "compaction 3", "has been compacted");
    for (asked, left) in [(4, 4), (12, 6), (12, 6)] {
        run(at, &format!("compaction {asked}")).unwrap();
        assert_eq!(oldest(), left);
    }
    for line in
        ["user add root:secret", "user grant-role root root", "user add ann:secret", "auth enable"]
    {
        run(at, line).unwrap();
    }
    assert_refused(at, "compaction 12 --user ann:secret", "permission denied");
    run(at, "settings set auto-compaction-retention 0 --user root:secret").unwrap();
    run(at, "compaction 12 --user root:secret").unwrap();
    assert_refused(at, "get k --rev 11 --user root:secret", "has been compacted");
}

#[test]
fn byzantine_safe_cluster_takes_a_change_at_every_member() {
    let home = tempfile::tempdir().unwrap();
    let names = ["a", "b", "c", "d"];
    assert!(Program::start_in(home.path(), "pki init pki --members a,b,c,d").ended().0.success());
    let flags = |name: &str| {
        let quota = if name == "d" { "1GiB" } else { "3GiB" };
        format!("--consensus=bft --quota-backend-bytes={quota} {}", signing_flags(name))
    };
    let (_members, at) = cluster(home.path(), &names, flags);
    quorate_test_support::wait_for(|| match run(&at, "settings") {
        Ok(shown) if shown.contains("value 3GiB, from the members") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert_refused(&at, "settings set quota-backend-bytes 8GiB", "name every member");
    let all = quorate_test_support::wait_for(|| {
        let listed: Value = serde_json::from_str(&run(&at, "member list -wjson")?).unwrap();
        let urls = listed["members"].as_array().unwrap().iter();
        let urls: Option<Vec<_>> = urls.map(|it| it["clientURLs"][0].as_str()).collect();
        urls.map(|urls| urls.join(",")).ok_or_else(|| "a member has not started".to_owned())
    });
    for (line, wanted) in [
        ("set quota-backend-bytes 8GiB", "value 8GiB, from the members"),
        ("set auto-compaction-retention 12h", "value 12h, from the cluster"),
        ("reset quota-backend-bytes", "value 3GiB, from the members"),
    ] {
        let shown = ctl_at_last(&all, &format!("settings {line}").split(' ').collect::<Vec<_>>());
        assert!(shown.contains(wanted), "{line}: {shown}");
    }
    assert_refused(&all, "settings set quota-backend-bytes 2", "confirm with --force");
    assert_refused(&all, "settings reset auto-compaction-mode", "confirm with --force");
    let (three, _) = all.rsplit_once(',').unwrap();
    ctl_at_last(three, &["settings", "set", "auto-compaction-retention", "24h"]);
    let unasked = all.rsplit(',').next().unwrap();
    wait_until("the setting at the fourth member", || {
        run(unasked, "settings").is_ok_and(|shown| shown.contains("value 24h, from the cluster"))
    });
}
