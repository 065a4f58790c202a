//! Whole backups: of a running cluster and of killed members, and their restore.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use quorate_test_support::wait_until;
use serde_json::{Value, json};

use super::{
    archive::archived_until, assert_raw_v1, assert_v2, cluster::Cluster, encrypted::run, populate,
};
use crate::process::text;

fn files_below(dir: &Path) -> BTreeMap<PathBuf, (u64, std::time::SystemTime)> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let metadata = entry.metadata().unwrap();
        files.insert(entry.path(), (metadata.len(), metadata.modified().unwrap()));
        if metadata.is_dir() {
            files.extend(files_below(&entry.path()));
        }
    }
    files
}

/// A new cluster from a backup, once its regions are loaded.
pub(super) fn restored(home: &Path, size: usize, backup: &str) -> Cluster {
    let restore =
        |member: &str| drop(run(home, &format!("backup restore {backup} {member}")).unwrap());
    let cluster = Cluster::start_on(size, "--tikv-store-down-time=2h", restore);
    let is_pending = |dir: &PathBuf| dir.join("member/quorate/restore.regions").exists();
    wait_until("the regions are loaded", || !cluster.data_dirs().iter().any(is_pending));
    cluster
}

/// A rule that none of the stores can meet, since they have no zones.
fn rules() -> Value {
    json!([{
        "start_key": "6100000000000000F8",
        "end_key": "7A00000000000000F8",
        "permitted": ["east"],
        "zones": ["east"],
        "leader": "east",
    }])
}

fn configure(cluster: &Cluster) {
    cluster.ctl_at_last("settings set tikv-move-rate 77");
    cluster.ctl_at_last("settings set tikv-store-down-time 3h");
    cluster.client().post("/pd/api/v1/quorate/rules", &rules());
}

/// Asserts that `cluster` has what `configure` sets, unless its own flags give another value.
fn assert_configured(home: &Path, cluster: &Cluster) {
    run(home, &format!("ctl --endpoints {} backup save check", cluster.endpoints[0])).unwrap();
    let file: Value =
        serde_json::from_slice(&fs::read(home.join("check/tikv.settings")).unwrap()).unwrap();
    let settings = &file["content"]["settings"];
    assert_eq!([&settings["tikv-move-rate"], &settings["tikv-store-down-time"]], [77, 7_200_000]);
    assert_eq!(file["content"]["rules"], rules());
}

fn assert_everything(cluster: &Cluster) {
    assert_eq!(cluster.ctl_at_last("get etcd"), "etcd\nvalue\n");
    assert_raw_v1(&cluster.client());
    assert_v2(&cluster.client());
}

#[test]
fn running_cluster_is_saved_and_restored_whole() {
    let home = tempfile::tempdir().unwrap();
    let source = Cluster::start(1, "");
    let home = home.path();
    populate(&source);
    source.ctl_at_last("put etcd value");
    configure(&source);
    run(home, "snapshot keygen a").unwrap();
    let save =
        format!("ctl --endpoints {} backup save all --encrypt-to a.pub", source.endpoints[0]);
    let saved = run(home, &save).unwrap();
    assert!(saved.contains("keys.db.age") && saved.contains("tikv.regions.age"), "{saved}");
    assert_eq!(run(home, "backup status all").unwrap(), saved);
    assert!(run(home, &save).unwrap_err().contains("no backup is overwritten"));
    drop(source);

    let key = fs::read_to_string(home.join("a.key")).unwrap();
    let armored = STANDARD.encode(fs::read(home.join("all/keys.db.age")).unwrap());
    let lines: Vec<_> = armored.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
    let label = "AGE ENCRYPTED FILE-----";
    let armored = format!("-----BEGIN {label}\r\n{}\r\n-----END {label}\r\n", lines.join("\r\n"));
    fs::write(home.join("armored"), armored).unwrap();
    run(home, "snapshot status armored --decrypt-with a.key").unwrap();
    fs::write(home.join("packed"), b"\x1f\x8b\x08").unwrap();
    for (line, cause) in [
        ("backup restore all --data-dir new".to_owned(), "is encrypted"),
        ("backup status all/keys.db.age".to_owned(), "no directory of a whole backup"),
        ("snapshot restore all".to_owned(), "`quorate backup` checks and restores it"),
        ("snapshot status packed".to_owned(), "gunzip"),
        ("ctl region backup status armored --decrypt-with a.key".to_owned(), "of etcd's keys"),
        (format!("backup restore all --decrypt-with {}", key.trim()), "not its content"),
        (format!("server --backup-dir=b --backup-encrypt-to={}", key.trim()), "not its content"),
        (format!("ctl get k --cert a.pub --key {}", key.trim()), "hidden"),
    ] {
        let error = run(home, &line).unwrap_err();
        assert!(error.contains(cause) && !error.contains(key.trim()), "{error}");
    }
    assert!(!home.join("new").exists());
    let target = restored(home, 3, "all --decrypt-with a.key");
    assert_everything(&target);
    assert_configured(home, &target);
}

#[test]
fn backup_of_keys_alone_has_the_stores_settings_and_stops_a_restore_that_expects_regions() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let archive = format!("--archive-to={}/archive --archive-regions=false", text(home));
    let source = Cluster::start(1, &archive);
    configure(&source);
    let save = format!("ctl --endpoints {} snapshot save keys.db", source.endpoints[0]);
    wait_until("the key space has the rules", || {
        drop(fs::remove_file(home.join("keys.db")));
        run(home, &save).unwrap();
        fs::read(home.join("keys.db")).unwrap().windows(4).any(|it| it == b"east")
    });
    fs::write(home.join("a.yaml"), "name: a\ndata-dir: new\ntikv: true\n").unwrap();
    let history = || fs::read_dir(home.join("archive/histories")).unwrap().next().unwrap().unwrap();
    let is_refused = |source: &str| {
        let outcome = run(home, &format!("backup restore {source} --config-file a.yaml"));
        outcome.is_err_and(|it| it.contains("its cluster had regions"))
    };
    wait_until("the archive has a base", || archived_until(home, "stretches").is_some());
    let latest = format!("archive --to-latest --history {}", history().file_name().display());
    wait_until("the archive knows of the regions", || is_refused(&format!("{latest} --dry-run")));
    drop(source);
    assert!(is_refused("keys.db") && is_refused(&latest) && !home.join("new").exists());
    assert_configured(home, &restored(home, 1, "keys.db --skip-regions"));
}

#[test]
fn killed_members_are_saved_with_every_acknowledged_write() {
    let home = tempfile::tempdir().unwrap();
    let mut source = Cluster::start(3, "");
    let home = home.path();
    populate(&source);
    source.ctl_at_last("put etcd value");
    configure(&source);
    let client = source.client();
    let committed = client.begin("a", 60_000);
    let open = client.begin("b", 60_000);
    for (txn, key) in [(&committed, "a"), (&committed, "z"), (&open, "b")] {
        assert!(client.prewrite(txn, key, "new"));
    }
    client.finish("a", committed.start_version, client.now()).unwrap();
    let dirs = source.data_dirs();
    let all = dirs.iter().map(|dir| text(dir)).collect::<Vec<_>>().join(",");
    let save = |to: &str, dirs: &str| run(home, &format!("backup save {to} --data-dir {dirs}"));
    assert!(save("early", &all).unwrap_err().contains("is in use"));
    source.members.clear();

    let before = files_below(&source.path(""));
    let saved = save("all", &all).unwrap();
    assert!(saved.contains("a whole backup") && !saved.contains("may lack"), "{saved}");
    let one = save("one", text(&dirs[0])).unwrap();
    assert!(one.contains("may lack its latest writes: also give store"), "{one}");
    assert!(one.contains("etcd's keys may lack their latest writes: also give member"), "{one}");
    assert_eq!(files_below(&source.path("")), before);
    fs::remove_dir_all(dirs[0].join("member/quorate/store")).unwrap();
    let refused = save("part", text(&dirs[0])).unwrap_err();
    assert!(refused.contains("from the start to the end is missing"), "{refused}");
    assert!(save("part --allow-incomplete", text(&dirs[0])).unwrap().contains("an incomplete"));

    let target = restored(home, 1, "all");
    assert_everything(&target);
    assert_configured(home, &target);
    let client = target.client();
    let values = ["a", "z", "b", "key"].map(|key| client.get(key, client.now()).unwrap());
    assert_eq!(
        values.each_ref().map(Option::as_deref),
        [Some("new"), Some("new"), None, Some("txn")]
    );
    let again = run(home, &format!("backup restore all --data-dir {}", text(&dirs[1])));
    assert!(again.unwrap_err().contains("not empty"));
}

#[test]
fn commands_that_need_a_lost_majority_name_the_remedy() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(2, "");
    cluster.ctl_at_last("put etcd value");
    cluster.members.truncate(1);
    let first = &cluster.endpoints[0];
    let lost = cluster.data_dirs().remove(1);
    let replace = format!("member replace {}", text(lost.file_name().unwrap().as_ref()));
    for (line, remedies) in [
        (replace.as_str(), &["--force-new-cluster"][..]),
        ("raw get any", &["--force-new-cluster", "quorate ctl store recover"]),
        ("backup save all", &["--force-new-cluster", "quorate backup save DIR --data-dir"]),
    ] {
        let line = format!("ctl --endpoints {first} --command-timeout 2s {line}");
        wait_until(&line, || {
            let outcome = run(home.path(), &line);
            outcome.is_err_and(|error| remedies.iter().all(|remedy| error.contains(remedy)))
        });
    }
}
