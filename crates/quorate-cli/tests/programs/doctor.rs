//! `ctl doctor` against real processes in several modes.

use std::{fs, path::Path};

use quorate_test_support::Wait;
use serde_json::Value;

use crate::listeners::{connect, exchange};
use crate::process::{
    Program, cluster, cluster_flag, ctl, ctl_at_last, free_ports, local_url, quorate, url_flags,
    wait_logged,
};

/// Waits for a diagnosis that `is_wanted` accepts, and returns it with the exit code.
fn diagnosis(endpoint: &str, flags: &[&str], is_wanted: impl Fn(&Value) -> bool) -> (Value, i32) {
    let wait = Wait::begin();
    loop {
        let words = ["ctl", "--endpoints", endpoint, "doctor", "--full", "-w", "json"];
        let output = quorate().args(words).args(flags).output().unwrap();
        let found = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
        if !found.is_null() && is_wanted(&found) {
            return (found, output.status.code().unwrap());
        }
        wait.pause(format_args!("{found} {}", String::from_utf8_lossy(&output.stderr)));
    }
}

fn has(found: &Value, code: &str) -> bool {
    found["findings"].as_array().unwrap().iter().any(|it| it["code"] == code)
}

fn whole_reports(found: &Value) -> usize {
    let reports = found["processes"].as_object().unwrap().values();
    reports.filter(|it| it["is_codes_only"] == false).count()
}

/// Fails if the member's directory holds something that none of its subsystems owns.
fn assert_owned(directory: &Path, report: &Value) {
    let subsystems = report["files"].as_object().unwrap().values();
    let owned: Vec<_> = subsystems.flat_map(|it| it.as_object().unwrap().keys()).collect();
    for entry in fs::read_dir(directory).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let is_owned = |path: &&String| name.starts_with(path.split('/').next().unwrap());
        assert!(owned.iter().any(is_owned), "no subsystem owns {name}: {owned:?}");
    }
}

fn signing_flags(home: &Path, mode: &'static str) -> impl Fn(&str) -> String + use<> {
    let init = ["pki", "init", "pki", "--members=a,b,c,d"];
    assert!(quorate().current_dir(home).args(init).output().unwrap().status.success());
    move |name| {
        format!(
            "--data-dir={name} --consensus={mode} --trusted-root-file=pki/root.pub \
             --signing-key-file=pki/members/{name}/signing.key \
             --signing-cert-file=pki/members/{name}/signing.crt"
        )
    }
}

#[test]
fn lost_majority_is_found_without_an_adviser() {
    let home = tempfile::tempdir().unwrap();
    let (mut members, endpoint) = cluster(home.path(), &["a", "b", "c"], |_| "--advice=off".into());
    let (found, _) = diagnosis(&endpoint, &[], |it| whole_reports(it) == 3);
    assert!(found["checked"].as_array().unwrap().contains(&"majority and leader".into()));
    assert_eq!(found["processes"]["a"]["backup_parts"][0], "keys");
    members.drain(..2);
    let (found, exit) = diagnosis(&endpoint, &[], |it| has(it, "no-majority"));
    assert_eq!((exit, found["unanswered"].as_object().unwrap().len()), (1, 2), "{found}");
    wait_logged(&home.path().join("c.log"), r#""code":"no-majority""#);
}

#[test]
fn member_that_is_catching_up_tells_only_codes() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let all = cluster_flag([("a", port), ("absent", port + 100)]);
    let _member = Program::server(home.path(), "a", port, &all);
    let (found, exit) = diagnosis(&local_url(port), &[], |it| has(it, "no-majority"));
    assert!(has(&found, "catching-up") && !found.to_string().contains("absent"), "{found}");
    assert_eq!((exit, whole_reports(&found)), (1, 0));
    let page = exchange(connect(&format!("127.0.0.1:{port}")), "GET /ui/findings", "");
    let shown: Value = serde_json::from_str(page.split_once("\r\n\r\n").unwrap().1).unwrap();
    let is_lost = |it: &Value| it["code"] == "no-majority" && it["severity"] == "critical";
    assert!(shown.as_array().unwrap().iter().any(is_lost) && !page.contains("absent"), "{page}");
}

#[test]
fn report_needs_a_user_once_authentication_is_on() {
    let home = tempfile::tempdir().unwrap();
    let (_members, endpoint) = cluster(home.path(), &["a", "b"], |_| "--bcrypt-cost=4".into());
    ctl_at_last(&endpoint, &["put", "k", "v"]);
    for line in ["user add root:pw", "user grant-role root root", "auth enable"] {
        ctl_at_last(&endpoint, &line.split(' ').collect::<Vec<_>>());
    }
    diagnosis(&endpoint, &["--user=root:pw"], |it| whole_reports(it) == 2);
    let refusal = ctl(&endpoint, &["doctor"]).unwrap_err();
    assert!(refusal.contains("user name is empty"), "{refusal}");
}

#[test]
fn joined_store_is_examined_and_every_file_has_an_owner() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let flags = "--tikv --data-dir=a --host-whitelist=127.0.0.1";
    let (_members, endpoint) = cluster(home.path(), &["a"], |_| flags.into());
    let listed: Value =
        serde_json::from_str(&ctl_at_last(&endpoint, &["member", "list", "-w", "json"])).unwrap();
    let seed = listed["members"][0]["peerURLs"][0].as_str().unwrap();
    let _store =
        Program::server(home.path(), "s", port, &format!("--data-dir=s --tikv-join={seed}"));
    let (found, _) = diagnosis(&endpoint, &[], |it| whole_reports(it) == 2);
    assert_owned(&home.path().join("a/member/quorate"), &found["processes"]["a"]);
    diagnosis(&local_url(port), &[], |it| whole_reports(it) == 2);
}

#[test]
fn every_file_of_an_accountable_member_has_an_owner() {
    let home = tempfile::tempdir().unwrap();
    let (_members, endpoint) =
        cluster(home.path(), &["a"], signing_flags(home.path(), "accountable"));
    ctl_at_last(&endpoint, &["put", "k", "v"]);
    let (found, _) = diagnosis(&endpoint, &[], |it| whole_reports(it) == 1);
    assert_owned(&home.path().join("a/member/quorate"), &found["processes"]["a"]);
}

#[test]
fn byzantine_safe_members_are_examined() {
    let home = tempfile::tempdir().unwrap();
    let flags = signing_flags(home.path(), "bft");
    let (mut members, endpoint) = cluster(home.path(), &["a", "b", "c", "d"], flags);
    let (found, _) = diagnosis(&endpoint, &[], |it| whole_reports(it) == 4);
    assert_owned(&home.path().join("a"), &found["processes"]["a"]);
    members.drain(..2);
    assert_eq!(diagnosis(&endpoint, &[], |it| has(it, "no-majority")).1, 1);
}

#[test]
fn missing_syncs_are_always_found_and_what_a_trial_lacks_only_for_production() {
    let home = tempfile::tempdir().unwrap();
    let (_member, endpoint) = cluster(home.path(), &["a"], |_| "--unsafe-no-fsync --cors=*".into());
    ctl_at_last(&endpoint, &["put", "k", "v"]);
    let (strict, _) = diagnosis(&endpoint, &["--production"], |it| has(it, "authentication-off"));
    let (plain, exit) = diagnosis(&endpoint, &[], |it| whole_reports(it) == 1);
    assert!(has(&plain, "syncs-off") && exit == 1, "{plain}");
    let lacks = "too-few-members tls-off peers-unverified origins-open compaction-off backups-off";
    for code in lacks.split(' ') {
        assert!(has(&strict, code) && !has(&plain, code), "{code}: {strict}");
    }
}

#[test]
fn production_findings_end_with_their_causes() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let home = home.path();
    assert!(Program::start_in(home, "pki init pki --members a --clients root").ended().0.success());
    assert!(Program::start_in(home, "snapshot keygen backups").ended().0.success());
    let [endpoint, peer] = [port, port + 1].map(|port| format!("https://127.0.0.1:{port}"));
    let tls = ["--", "--peer-"].map(|start| {
        format!(
            "{start}cert-file=pki/members/a/tls.crt {start}key-file=pki/members/a/tls.key \
             {start}trusted-ca-file=pki/ca.crt {start}client-cert-auth"
        )
    });
    let _member = Program::start_in(
        home,
        &format!(
            "server --name=a --log-outputs=a.log {} {} --peer-require-bound-cert \
         --auto-compaction-retention=1h --backup-dir=kept --backup-encrypt-to=backups.pub",
            url_flags(&endpoint, &peer),
            tls.join(" ")
        ),
    );
    let file = |flag, name| format!("--{flag}={}/pki/{name}", home.display());
    let root = [
        file("cacert", "ca.crt"),
        file("cert", "clients/root/tls.crt"),
        file("key", "clients/root/tls.key"),
    ];
    let root: Vec<_> = root.iter().map(String::as_str).collect();
    for line in ["user add root --no-password", "user grant-role root root", "auth enable"] {
        ctl_at_last(&endpoint, &line.split(' ').chain(root.clone()).collect::<Vec<_>>());
    }
    let flags = [&root[..], &["--production"]].concat();
    let (found, exit) = diagnosis(&endpoint, &flags, |it| !has(it, "not-examined"));
    let ended =
        "tls-off peers-unverified authentication-off origins-open compaction-off backups-off";
    assert!(!ended.split(' ').any(|code| has(&found, code)), "{found}");
    assert!(has(&found, "backups-exposed") && exit == 1, "{found}");
    assert!(!found["findings"].to_string().contains("not encrypted"), "{found}");
}

#[test]
fn promises_that_do_not_hold_are_found() {
    let home = tempfile::tempdir().unwrap();
    let flags = |name: &str| match name {
        "a" => "--auto-compaction-retention=12h --host-whitelist=127.0.0.1".into(),
        _ => "--auto-compaction-retention=6h".into(),
    };
    let (_members, endpoint) = cluster(home.path(), &["a", "b"], flags);
    let (found, _) = diagnosis(&endpoint, &[], |it| whole_reports(it) == 2);
    let text = found["findings"].to_string();
    assert!(text.contains("auto-compaction-retention is 12h at a; 6h at b."), "{text}");
    assert!(text.contains("--host-whitelist is not set at b; set at a."), "{text}");
    assert!(text.matches("members-differ").count() == 2 && !has(&found, "retention-cut"), "{text}");
    diagnosis(&endpoint, &[], |found| {
        let put = ctl_at_last(&endpoint, &["put", "k", "v", "-w", "json"]);
        let revision = &serde_json::from_str::<Value>(&put).unwrap()["header"]["revision"];
        drop(ctl(&endpoint, &["compaction", &revision.to_string()]));
        has(found, "retention-cut")
    });
}

#[test]
fn proof_of_a_false_reply_is_verified_offline() {
    let home = concat!(env!("CARGO_MANIFEST_DIR"), "/../extensions/bft/etcd-signed/testdata/v1");
    let verify = |signers| {
        let words = ["audit", "verify", "lie.proof", "--trusted-root-file=root.pub", signers];
        quorate().current_dir(home).args(words).output().unwrap()
    };
    assert!(verify("--signers=2").stdout.starts_with(b"valid proof: member 0 "));
    assert!(!verify("--signers=3").status.success());
}
