//! Encrypted backups of both APIs, on demand and scheduled.

use std::{fs, path::Path};

use quorate_test_support::wait_until;

use super::cluster::Cluster;
use crate::process::{quorate, text};

/// Standard output, or the error.
pub(super) fn run(home: &Path, line: &str) -> Result<String, String> {
    let output = quorate().current_dir(home).args(line.split(' ')).output().unwrap();
    let said = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(said(output.stdout)) } else { Err(said(output.stderr)) }
}

#[test]
fn encrypted_backups_restore_with_their_key_and_damaged_ones_leave_nothing() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let source = Cluster::start(1, "");
    let run = |line: &str| run(home, line);
    let ctl =
        |cluster: &Cluster, line| run(&format!("ctl --endpoints {} {line}", cluster.endpoints[0]));
    run("snapshot keygen a").unwrap();
    run("snapshot keygen b").unwrap();
    assert!(run("snapshot keygen a").unwrap_err().contains("a.key exists"));
    source.ctl_at_last("put key topsecret");
    source.ctl_at_last("raw put key topsecret");
    ctl(&source, "snapshot save plain.db").unwrap();
    ctl(&source, "snapshot save keys.age --encrypt-to a.pub").unwrap();
    ctl(&source, "region backup save plain.regions").unwrap();
    ctl(&source, "region backup save regions.age --encrypt-to a.pub").unwrap();
    assert!(
        ctl(&source, "snapshot save x --encrypt-to a.key").unwrap_err().contains("a private key")
    );
    let twice = ctl(&source, "snapshot save x --encrypt-to a.pub --encrypt-to b.pub").unwrap_err();
    assert!(twice.contains("more than once") && !home.join("x").exists(), "{twice}");
    // The second flag stops a server that has accepted the first.
    let unused = run("server --backup-encrypt-to=a.pub --data-dir=a.pub/x").unwrap_err();
    assert!(unused.contains("--backup-encrypt-to needs --backup-dir"), "{unused}");
    let file = fs::read(home.join("keys.age")).unwrap();
    assert!(!file.windows(9).any(|it| it == b"topsecret"));

    fs::write(home.join("short.age"), &file[..file.len() - 1]).unwrap();
    for (arguments, cause) in [
        ("keys.age", "is encrypted: give its private key"),
        ("keys.age --decrypt-with b.key", "wrong key"),
        ("short.age --decrypt-with a.key --skip-hash-check", "cut short"),
        ("plain.db --decrypt-with a.key", "not encrypted"),
        ("plain.regions", "is a backup of regions"),
        ("regions.age --decrypt-with a.key", "is a backup of regions"),
    ] {
        let error = run(&format!("snapshot restore --data-dir new {arguments}")).unwrap_err();
        assert!(error.contains(cause) && !home.join("new").exists(), "{error}");
    }
    run("snapshot restore keys.age --decrypt-with a.key --data-dir new --bump-revision 0").unwrap();
    run("export --data-dir new again.age --encrypt-to b.pub").unwrap();
    assert_eq!(
        run("hashkv again.age --decrypt-with b.key").unwrap(),
        run("hashkv plain.db").unwrap()
    );

    let target = Cluster::start(1, "");
    let refused = ctl(&target, "region backup restore regions.age --decrypt-with b.key");
    assert!(refused.unwrap_err().contains("wrong key"));
    ctl(&target, "region backup restore regions.age --decrypt-with a.key").unwrap();
    assert!(target.ctl_at_last("raw get key").contains("topsecret"));
}

#[test]
fn scheduled_backups_are_encrypted_and_age_out() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    run(home, "snapshot keygen a").unwrap();
    let at = text(home);
    let flags = format!(
        "--backup-dir={at}/all --backup-interval=1s --backup-keep=1 --backup-encrypt-to={at}/a.pub"
    );
    let cluster = Cluster::start(1, &flags);
    let named = |suffix: &str| {
        let entries = fs::read_dir(home.join("all")).into_iter().flatten();
        let names = entries.map(|it| it.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.ends_with(suffix)).min()
    };
    for suffix in [".db.age", ".regions.age"] {
        let mut first = None;
        wait_until("the first backup is replaced", || {
            let oldest = named(suffix);
            first = first.take().or(oldest.clone());
            oldest > first
        });
    }
    drop(cluster);
    assert_eq!([".db", ".regions", ".verify"].map(named), [None, None, None]);
    for (verb, suffix) in [("snapshot", ".db.age"), ("ctl region backup", ".regions.age")] {
        let name = named(suffix).unwrap();
        run(home, &format!("{verb} status all/{name} --decrypt-with a.key")).unwrap();
    }
}
