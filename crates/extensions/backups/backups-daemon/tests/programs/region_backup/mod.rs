//! Backups of regions, restores, and imports between two clusters.

mod archive;
mod bank;
mod cluster;
mod copies;
mod declarations;
mod encrypted;
mod others_join;
mod reads;
mod whole;

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use quorate_test_support::wait_until;
use quorate_tikv_backup::{CheckedBackup, DataSpace};
use quorate_tikv_proto::{
    keyspacepb::{GetAllKeyspacesRequest, GetAllKeyspacesResponse, KeyspaceState},
    kvrpcpb::{Mutation, PrewriteRequest, PrewriteResponse},
};
use serde_json::Value;

use self::cluster::{Client, Cluster};
use crate::{
    listeners::{Site, borrowed, connect, exchange},
    process::{Program, ctl, ctl_at_last, free_ports, text, wait_logged},
};

const HOUR: u64 = 3600;
/// Keys of the first keyspace beside the default one.
const RAW_V2: &str = "r\0\0\x01key";
const TXN_V2: &str = "x\0\0\x01key";

fn http(cluster: &Cluster, request: &str, body: &str) -> String {
    let address = cluster.endpoints[0].trim_start_matches("http://");
    let response = exchange(connect(address), request, body);
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    response
}

/// Puts the same key with another value into every space.
fn populate(cluster: &Cluster) {
    for name in ["first", "second"] {
        let body = format!(r#"{{"name":"{name}","config":{{"owner":"{name}"}}}}"#);
        http(cluster, "POST /pd/api/v2/keyspaces", &body);
    }
    for state in ["disabled", "archived"] {
        let body = format!(r#"{{"state":"{state}"}}"#);
        http(cluster, "PUT /pd/api/v2/keyspaces/second/state", &body);
    }
    // API V2 takes no range that ends at so short a key.
    cluster.ctl_at_last("region split ra");
    assert!(cluster.ctl("region split ").unwrap_err().contains("at the empty key"));
    let client = cluster.client();
    client.put("key", "old");
    client.put("key", "txn");
    client.put(TXN_V2, "txn-v2");
    client.raw_put(DataSpace::RawV1, "key", "raw", 0);
    client.raw_put(DataSpace::RawV1, "ttl", "raw-ttl", HOUR);
    client.raw_put(DataSpace::RawV1Lock, "key", "lock", 0);
    client.raw_put(DataSpace::RawV1Write, "key", "write", 0);
    client.raw_put(DataSpace::RawV2, RAW_V2, "raw-v2", HOUR);
}

fn assert_expiring(found: Option<(String, u64)>, value: &str) {
    let (found, ttl) = found.unwrap();
    assert!(found == value && (HOUR / 2..=HOUR + 2).contains(&ttl), "{found} for {ttl} s");
}

fn assert_raw_v1(client: &Client) {
    let get = |space| client.raw_get(space, "key").unwrap();
    assert_eq!(get(DataSpace::RawV1), ("raw".into(), 0));
    assert_eq!(get(DataSpace::RawV1Lock), ("lock".into(), 0));
    assert_eq!(get(DataSpace::RawV1Write), ("write".into(), 0));
    assert_expiring(client.raw_get(DataSpace::RawV1, "ttl"), "raw-ttl");
}

fn assert_v2(client: &Client) {
    assert_expiring(client.raw_get(DataSpace::RawV2, RAW_V2), "raw-v2");
    assert_eq!(client.get(TXN_V2, client.now()).unwrap().unwrap(), "txn-v2");
    let request =
        GetAllKeyspacesRequest { header: client.inner.pd().header(), start_id: 1, limit: 0 };
    let GetAllKeyspacesResponse { keyspaces, .. } =
        client.pd("/keyspacepb.Keyspace/GetAllKeyspaces", &request);
    let found = keyspaces.iter().map(|it| (it.id, &*it.name, &*it.config["owner"], it.state()));
    let enabled = KeyspaceState::Enabled;
    let archived = KeyspaceState::Archived;
    assert!(found.eq([(1, "first", "first", enabled), (2, "second", "second", archived)]));
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

fn import(line: &str) -> Result<(), String> {
    let words: Vec<_> = ["import"].into_iter().chain(line.split_whitespace()).collect();
    let (status, error) = Program::start(&words).ended();
    if status.success() { Ok(()) } else { Err(error) }
}

#[test]
fn every_space_is_restored_into_a_larger_cluster_and_a_bad_file_writes_nothing() {
    let source = Cluster::start(1, "");
    let target = Cluster::start(3, "");
    populate(&source);
    let path = source.path("backup");
    let file = text(&path);
    let saved = json(&source.ctl(&format!("region backup save {file} -w json")).unwrap());
    assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(json(&ctl("", &["region", "backup", "status", file, "-w=json"]).unwrap()), saved);
    let keys = DataSpace::ALL.map(|space| saved["spaces"][space.to_string()]["keys"].as_u64());
    assert_eq!(keys, [2, 2, 1, 1, 1].map(Some));

    let whole = fs::read(file).unwrap();
    let bad = source.path("bad");
    let mut flipped = whole.clone();
    flipped[whole.len() - 40] ^= 1;
    for (bytes, why) in [(&whole[..whole.len() - 1], "is incomplete"), (&flipped, "is damaged")] {
        fs::write(&bad, bytes).unwrap();
        let error = target.ctl(&format!("region backup restore {}", text(&bad))).unwrap_err();
        assert!(error.contains(why), "{error}");
    }
    assert_eq!((target.ctl_at_last("raw scan"), target.region_at("ra")), (String::new(), None));

    target.ctl(&format!("region backup restore {file}")).unwrap();
    let client = target.client();
    assert!(client.now() > saved["timestamp"].as_u64().unwrap());
    assert_eq!(client.get("key", client.now()).unwrap().unwrap(), "txn");
    assert_raw_v1(&client);
    assert_v2(&client);
    assert_eq!(target.ctl_at_last("raw scan"), "key\nraw\nttl\nraw-ttl\n");
    let again = target.ctl(&format!("region backup restore {file} --start-over")).unwrap_err();
    assert!(again.contains("not empty: it has the txn key \"key\""), "{again}");
}

#[test]
fn locks_are_resolved_by_the_fate_of_their_transactions() {
    let source = Cluster::start(1, "");
    let target = Cluster::start(1, "");
    let client = source.client();
    source.ctl_at_last("region split m");
    // Each transaction has its primary in the second region, and a secondary in the first.
    let keys = |name: &str| [format!("p/{name}"), format!("a/{name}")];
    let begin = |name: &str, ttl_ms| client.begin(&keys(name)[0], ttl_ms);
    let lock = |txn: &PrewriteRequest, keys: &[String]| {
        assert!(keys.iter().all(|key| client.prewrite(txn, key, "new")));
    };
    let names = ["committed", "abandoned", "orphan", "async", "torn", "alive"];
    for key in names.into_iter().flat_map(keys) {
        client.put(&key, "old");
    }
    let committed = begin("committed", 1000 * HOUR);
    lock(&committed, &keys("committed"));
    client.finish("p/committed", committed.start_version, client.now()).unwrap();
    lock(&begin("abandoned", 1), &keys("abandoned"));
    lock(&begin("orphan", 1), &keys("orphan")[1..]);
    for (name, count) in [("async", 2), ("torn", 1)] {
        let secondaries = vec![keys(name)[1].clone().into()];
        let txn = PrewriteRequest { use_async_commit: true, secondaries, ..begin(name, 1) };
        lock(&txn, &keys(name)[..count]);
    }
    let mut alive = begin("alive", 1000 * HOUR);
    alive.min_commit_ts = alive.start_version + 1;
    lock(&alive, &keys("alive"));
    client.skip_seconds(60);

    let file = source.path("backup");
    source.ctl(&format!("region backup save {}", text(&file))).unwrap();
    client.finish("p/alive", alive.start_version, client.now()).unwrap();
    target.ctl(&format!("region backup restore {}", text(&file))).unwrap();
    let client = target.client();
    for name in names {
        let wanted = if ["committed", "async"].contains(&name) { "new" } else { "old" };
        let found = keys(name).map(|key| client.get(&key, client.now()).unwrap().unwrap());
        assert_eq!(found, [wanted; 2], "{name}");
    }
}

#[test]
fn abandoned_transaction_of_many_pages_does_not_end_a_backup() {
    let source = Cluster::start(1, "");
    let client = source.client();
    client.put("kept", "value");
    let key = |number| format!("a{number:04}").into();
    let insert = |number| Mutation { key: key(number), ..Mutation::default() };
    let mutations = (0..4200).map(insert).collect();
    let txn = PrewriteRequest { mutations, ..client.begin("a0000", 1) };
    let request = |context, _| PrewriteRequest { context, ..txn.clone() };
    let PrewriteResponse { errors, .. } = client.send(DataSpace::Txn, "a0000", request);
    assert_eq!(errors, []);
    let mut file = Vec::new();
    let saving = quorate_tikv_backup::save(&client.inner, &mut file, &|_| {});
    assert_eq!(client.runtime.block_on(saving).unwrap().contents.total().keys, 1);
}

/// Drops a restore as soon as a batch is written.
fn interrupt_restore(target: &Cluster, file: &Path) {
    let client = target.client();
    let written = tokio::sync::Notify::new();
    let mut backup = CheckedBackup::open(file, &|_| {}).unwrap();
    let progress = |_| written.notify_one();
    client.runtime.block_on(async {
        tokio::select! {
            () = written.notified() => {}
            ended = backup.restore(&client.inner, false, &progress) => panic!("{ended:?}"),
        }
    });
}

#[test]
fn interrupted_restore_is_marked_and_can_be_run_again() {
    let source = Cluster::start(1, "");
    populate(&source);
    let [first, second] = ["first", "second"].map(|name| source.path(name));
    let [restore_first, restore_second] = [&first, &second].map(|file| {
        source.ctl(&format!("region backup save {}", text(file))).unwrap();
        format!("region backup restore {}", text(file))
    });
    for has_intruder in [false, true] {
        let target = Cluster::start(1, "");
        interrupt_restore(&target, &first);
        let refused = |line: &str, why: &str| {
            let error = target.ctl(line).unwrap_err();
            assert!(error.contains(why), "{line}: {error}");
        };
        refused("region backup status", "is not finished");
        refused(&format!("region backup save {}", text(&target.path("part"))), "only a part");
        assert!(!target.path("part").exists());
        refused(&restore_second, "--start-over");
        let client = target.client();
        if has_intruder {
            client.put("zebra", "stray");
            client.raw_put(DataSpace::RawV1, "!", "stray", 0);
            refused(&restore_first, "is not in the source");
            refused("region backup status", "is not finished");
            let aside = target.path("aside");
            let start_over = format!("{restore_second} --start-over --set-aside {}", text(&aside));
            target.ctl(&start_over).unwrap();
            let aside = CheckedBackup::open(&aside, &|_| {}).unwrap();
            assert!(aside.info().contents.of(DataSpace::RawV1).keys > 0);
            assert_eq!(client.get("zebra", client.now()).unwrap(), None);
        } else {
            target.ctl(&restore_first).unwrap();
        }
        assert_eq!(target.ctl("region backup status").unwrap(), "no restore is unfinished\n");
        assert_raw_v1(&client);
        assert_v2(&client);
    }
}

#[test]
fn import_copies_what_it_is_told_to_and_guesses_nothing() {
    let source = Cluster::start(1, "");
    populate(&source);
    let line = |target: &Cluster, flags: &str| {
        format!("tikv://{} --dest-endpoints={} {flags}", source.endpoints[0], target.endpoints[0])
    };
    let target = Cluster::start(1, "");
    for (flags, why) in [
        ("--mode=raw", "cannot tell"),
        ("--api-version=2", "cannot tell"),
        ("--mode=txn --api-version=1ttl", "raw keys only"),
    ] {
        assert!(import(&line(&target, flags)).unwrap_err().contains(why), "{flags}");
    }
    assert!(import("backup.db --mode=raw").unwrap_err().contains("for a source tikv://"));
    let into_itself = import(&line(&source, "--mode=raw --api-version=1ttl"));
    assert!(into_itself.unwrap_err().contains("the same cluster"));
    import(&line(&target, "--mode=raw --api-version=1ttl")).unwrap();
    let client = target.client();
    assert_raw_v1(&client);
    assert_eq!(client.get("key", client.now()).unwrap(), None);
    assert!(
        import(&line(&target, "--mode=txn --api-version=1")).unwrap_err().contains("not empty")
    );

    let target = Cluster::start(1, "");
    import(&line(&target, "--mode=raw,txn --api-version=2")).unwrap();
    let client = target.client();
    assert_v2(&client);
    assert_eq!(client.get("key", client.now()).unwrap(), None);
    assert_eq!(client.raw_get(DataSpace::RawV1, "key"), None);
}

#[test]
fn page_of_a_region_backup_over_the_limit_is_asked_for_again() {
    let source = Cluster::start(1, "");
    let target = Cluster::start(1, "");
    // The first page would have 35 MiB.
    let client = source.client();
    let value = "v".repeat(7 << 20);
    for number in 0..5 {
        client.raw_put(DataSpace::RawV1, &format!("key{number}"), &value, 0);
    }
    let file = source.path("backup");
    source.ctl(&format!("region backup save {}", text(&file))).unwrap();
    let restored = target.ctl(&format!("region backup restore {} -w json", text(&file))).unwrap();
    assert_eq!(json(&restored)["spaces"]["raw-v1"]["keys"], 5);
    assert_eq!(target.client().raw_get(DataSpace::RawV1, "key4"), Some((value, 0)));
}

#[test]
fn import_and_schedule_speak_tls_with_a_ca_for_each_side() {
    let [(from, source, _one), (to, target, _other)] =
        ["", "--backup-dir=@/backups"].map(|flags| {
            let site = Site::new();
            let url = format!("https://127.0.0.1:{}", free_ports());
            let member = site.alone(&url, &format!("--tikv --backup-interval=1s {flags}"));
            (site, url, member)
        });
    let flags = |site: &Site, prefix: &str| {
        let flags = format!("--{prefix}cacert=@/ca --{prefix}cert=@/member --{prefix}key=@/member");
        site.words(&flags).join(" ")
    };
    let certified = |site: &Site, url: &str, line: &str| {
        ctl_at_last(url, &borrowed(&site.words(&format!("{} {line}", flags(site, "")))))
    };
    certified(&from, &source, "raw put key value");
    certified(&to, &target, "raw get key");
    let line = format!(
        "tikv://{} --mode=raw --api-version=1 --dest-endpoints={target} {}",
        source.trim_start_matches("https://"),
        flags(&from, "")
    );
    let untrusted = import(&format!("{line} {}", flags(&from, "dest-"))).unwrap_err();
    assert!(untrusted.contains("reach the destination"), "{untrusted}");
    import(&format!("{line} {}", flags(&to, "dest-"))).unwrap();
    assert_eq!(certified(&to, &target, "raw get key"), "key\nvalue\n");
    wait_until("a scheduled backup has the key", || {
        scheduled(Path::new(&to.words("@/backups")[0])).contains(&1)
    });
}

/// The number of keys in each backup of regions in a directory.
fn scheduled(dir: &Path) -> Vec<u64> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| path.extension().is_some_and(|it| it == "regions"));
    // One may be removed meanwhile.
    let backups = paths.filter_map(|path| CheckedBackup::open(&path, &|_| {}).ok());
    backups.map(|backup| backup.info().contents.total().keys).collect()
}

#[test]
fn scheduled_backups_of_regions_are_kept_and_their_failure_stops_the_success_metric() {
    let flags =
        "--bcrypt-cost=4 --backup-dir=@/backups --backup-interval=1s --backup-regions-keep=1";
    let cluster = Cluster::start(1, flags);
    let dir = cluster.path("backups");
    let metric = |name: &str| -> u64 {
        let page = http(&cluster, "GET /metrics", "");
        let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.unwrap().parse().unwrap()
    };
    let success = || metric("quorate_backup_last_success_timestamp_seconds");
    wait_until("the first backup", || !scheduled(&dir).is_empty());
    cluster.ctl_at_last("raw put key value");
    wait_until("only a backup with the key is left", || scheduled(&dir) == [1]);

    // With etcd's authentication on, TiKV's API serves no client without a certificate.
    cluster.ctl_at_last("user add root:secret");
    cluster.ctl_at_last("auth enable");
    wait_logged(&cluster.path("log"), "a backup of regions failed");
    let taken = metric("quorate_backups_total");
    wait_until("two more backups of etcd's keys", || metric("quorate_backups_total") >= taken + 2);
    let names = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names = names.map(|name| name.into_string().unwrap());
    let seconds = names.find_map(|it| it.strip_suffix(".regions")?.split_once('-')?.1.parse().ok());
    assert_eq!(Some(success()), seconds);
    assert!(metric("quorate_backup_failures_total") > 0);
}
