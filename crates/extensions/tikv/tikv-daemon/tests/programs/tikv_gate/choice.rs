//! `tikv-auth` below feature level 9, and in the backups of a cluster that has made no choice.

use std::fs;

use quorate_engine::MemoryEngine;
use quorate_etcd_disk::backup::{Export, Provenance};
use quorate_etcd_kv::{Applied, UnfinishedRestore, auth::AuthChange, transfer::Loader};
use quorate_etcd_proto::authpb::User;
use tempfile::TempDir;

use super::{enable_auth, start};
use crate::process::{Program, ctl, ctl_at_last, free_ports, port_flags, text};

/// It serves every client until `tikv-auth` is on.
const OPEN: &str = "--tikv-without-auth";

/// Saves `home/old.db`. With regions and authentication, only an earlier release writes it.
pub(super) fn save(home: &TempDir, has_auth: bool, had_regions: bool) {
    let mut loader = Loader::open(Box::new(MemoryEngine::new())).unwrap();
    let guest = AuthChange::UserAdd(User { name: "guest".into(), ..User::default() });
    loader.change_auth(vec![guest]).unwrap().unwrap();
    if has_auth {
        loader.enable_auth().unwrap().unwrap();
    }
    let pending = UnfinishedRestore { awaits_members: false, loader: had_regions.then_some(1) };
    loader.leave_unfinished(pending).unwrap();
    let store = loader.finish(Applied { index: 1, term: 1 }).unwrap();
    let mut content = Vec::new();
    Export::new(store.reader(), Provenance::default()).write_to(&mut content).unwrap();
    fs::write(home.path().join("old.db"), content).unwrap();
}

/// Runs `command` on `home/old.db`, and returns the new data directory or the errors.
fn restore(home: &TempDir, command: &str, flags: &str) -> Result<TempDir, String> {
    let data = tempfile::tempdir().unwrap();
    let line = format!("{command} old.db --data-dir={} {flags}", text(data.path()));
    let (status, errors) = Program::start_in(home.path(), line.trim_end()).ended();
    if status.success() { Ok(data) } else { Err(errors) }
}

/// A member with a store on a restored directory, and its endpoint.
fn serve(data: &TempDir) -> (Program, String) {
    let port = free_ports();
    let line =
        format!("server --tikv {OPEN} --data-dir={} {}", text(data.path()), port_flags(port));
    (Program::start_line(&line), format!("127.0.0.1:{port}"))
}

/// Waits until a client without a certificate is served, or is refused with these words.
fn wait_for_answer(endpoint: &str, words: &str) {
    quorate_test_support::wait_until(words, || {
        let (Ok(answer) | Err(answer)) = ctl(endpoint, &["raw", "put", "key", "value"]);
        answer.contains(words)
    });
}

#[test]
fn auth_enable_protects_the_stores_below_level_9_or_is_refused() {
    let home = tempfile::tempdir().unwrap();
    save(&home, false, false);
    let data = restore(&home, "snapshot restore", "--feature-level=6").unwrap();
    let (_member, endpoint) = start(&data, OPEN);
    ctl(&endpoint, &["user", "add", "root:secret"]).unwrap();
    assert!(ctl(&endpoint, &["auth", "enable"]).unwrap_err().contains("upgrade finalize 9"));
    ctl_at_last(&endpoint, &["upgrade", "finalize", "8"]);
    ctl(&endpoint, &["auth", "enable"]).unwrap();
    assert!(ctl(&endpoint, &["raw", "get", "key"]).unwrap_err().contains("authentication is on"));
    ctl(&endpoint, &["--user=root:secret", "upgrade", "finalize", "9"]).unwrap();
}

#[test]
fn explicit_off_outlasts_auth_enable_finalize_and_a_restore() {
    let home = tempfile::tempdir().unwrap();
    save(&home, false, false);
    let data = restore(&home, "snapshot restore", "--feature-level=8").unwrap();
    let (_member, endpoint) = start(&data, OPEN);
    ctl(&endpoint, &["settings", "set", "tikv-auth", "off"]).unwrap();
    enable_auth(&endpoint);
    let as_root = |line: &[&str]| ctl(&endpoint, &[&["--user=root:secret"], line].concat());
    as_root(&["upgrade", "finalize", "9"]).unwrap();
    assert_eq!(ctl(&endpoint, &["raw", "get", "key"]).unwrap(), "key\nvalue\n");
    let (Ok(report) | Err(report)) = as_root(&["doctor"]);
    assert!(report.contains("tikv-auth is off"), "{report}");

    as_root(&["snapshot", "save", text(&home.path().join("old.db"))]).unwrap();
    let data = restore(&home, "snapshot restore", "").unwrap();
    let (_member, endpoint) = serve(&data);
    wait_for_answer(&endpoint, "OK");
}

#[test]
fn first_store_under_authentication_is_protected_or_waits() {
    let home = tempfile::tempdir().unwrap();
    save(&home, true, false);
    for level in [8, 9] {
        let data = restore(&home, "snapshot restore", &format!("--feature-level={level}")).unwrap();
        let (mut member, endpoint) = serve(&data);
        crate::process::lines_until(&mut member.stderr, "serving TiKV's API");
        wait_for_answer(&endpoint, "authentication is on");
    }
    let data = restore(&home, "snapshot restore", "--feature-level=6").unwrap();
    let (_member, endpoint) = serve(&data);
    wait_for_answer(&endpoint, "upgrade finalize 9");
}

#[test]
fn restore_of_a_backup_without_a_choice_asks_for_one() {
    let home = tempfile::tempdir().unwrap();
    save(&home, true, true);
    for command in ["snapshot restore", "backup restore"] {
        let refusal = restore(&home, command, "").unwrap_err();
        assert!(refusal.contains("keys: \"guest\"; every") && refusal.contains("--tikv-auth off"));
    }
    for (choice, answer) in [("on", "authentication is on"), ("off", "OK")] {
        let data = restore(&home, "backup restore", &format!("--tikv-auth={choice}")).unwrap();
        let (_member, endpoint) = serve(&data);
        wait_for_answer(&endpoint, answer);
    }
    // No client has depended on open keys under authentication.
    save(&home, false, true);
    restore(&home, "snapshot restore", "--enable-auth").unwrap();
}
