//! The archive of regions: restores to a time, and rounds of increments that a test drives.

use std::{
    fs,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use bytes::Bytes;
use quorate_archive_target::Directory;
use quorate_test_support::{wait_for, wait_until};
use quorate_tikv_backup::{DataSpace, IncrementWriter, RegionArchive, RoundOutcome, read_snapshot};
use quorate_tikv_client::physical_ms;
use quorate_tikv_proto::{kvrpcpb as pb, pdpb};
use rustix::process::Signal;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{
    assert_raw_v1, assert_v2,
    bank::{ACCOUNTS, BALANCE, Bank, Closes, account, advance_safe_point},
    cluster::{Client, Cluster},
    encrypted::run,
    populate,
};
use crate::process::{
    Program, cluster_flag, ctl_at_last, free_ports, local_url, quorate, text, wait_logged,
};

fn snapshot(client: &Client, timestamp: Option<u64>) -> Vec<(Bytes, Bytes)> {
    let read = read_snapshot(&client.inner, false, Range::default(), timestamp, usize::MAX);
    client.runtime.block_on(read).unwrap()
}

pub(super) fn shown(time_ms: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(time_ms) * 1_000_000);
    time.unwrap().format(&Rfc3339).unwrap()
}

/// The end of the first restorable range of etcd's keys, or of the regions, in Unix milliseconds.
pub(super) fn archived_until(home: &Path, part: &str) -> Option<u64> {
    let listing = super::json(&run(home, "archive list archive -w json").ok()?);
    let end = listing["histories"][0][part][0]["toTime"].as_str()?;
    u64::try_from(OffsetDateTime::parse(end, &Rfc3339).ok()?.unix_timestamp_nanos() / 1_000_000)
        .ok()
}

/// A time, the value of etcd's key `phase` then, and the accounts.
type RestorePoint = (u64, &'static str, Vec<(Bytes, Bytes)>);

/// A restore point amid transfers. Returns when it is archived.
fn archived_point(home: &Path, source: &Cluster, bank: &Bank, phase: &'static str) -> RestorePoint {
    let client = source.client();
    source.ctl_at_last(&format!("put phase {phase}"));
    bank.goes_on();
    let time_ms = physical_ms(client.now());
    let timestamp = ((time_ms + 1) << 18) - 1;
    bank.goes_on();
    wait_until("the moment has passed", || client.now() > timestamp);
    let is_archived = |part| archived_until(home, part) > Some(time_ms);
    wait_until("the moment is archived", || is_archived("regions") && is_archived("stretches"));
    (time_ms, phase, snapshot(&client, Some(timestamp)))
}

fn bank_under_faults(home: &Path) -> Vec<RestorePoint> {
    let flags = format!(
        "--archive-to={0}/archive --archive-interval=200ms --backup-encrypt-to={0}/a.pub",
        text(home)
    );
    let mut source = Cluster::start(3, &flags);
    let bank = &Bank::default();
    let endpoints = &source.endpoints.clone();
    source.client().put_all(&(0..ACCOUNTS).map(account).collect::<Vec<_>>(), &BALANCE.to_string());
    wait_until("the regions are restorable", || archived_until(home, "regions").is_some());
    thread::scope(|scope| {
        let _closes = Closes(bank);
        for teller in 0..2 {
            scope.spawn(move || bank.run(&Client::new(endpoints), teller));
        }
        source.ctl_at_last("region split a020 a030 a060 a090");
        let [from, into] = ["a030", "a020"].map(|key| source.region_at(key).unwrap());
        source.ctl_at_last(&format!("region merge {} {}", from["id"], into["id"]));
        // Store 3 gets the region as a snapshot, of which its journal lists no key.
        let id = source.region_at("a060").unwrap()["id"].clone();
        source.ctl_at_last(&format!("region move {id} 1 2 --force"));
        source.ctl_at_last(&format!("region move {id} 1 2 3"));
        source.ctl_at_last(&format!("region transfer-leader {id} 3"));
        let reshaped = archived_point(home, &source, bank, "reshaped");
        // The leader writes the archive, so another member must continue its chain.
        let status = super::json(&source.ctl_at_last("endpoint status -w json"));
        let leads =
            |it: &serde_json::Value| it["Status"]["leader"] == it["Status"]["header"]["member_id"];
        let leader = status.as_array().unwrap().iter().position(leads).unwrap();
        source.members.remove(leader).end(Signal::KILL);
        bank.goes_on();
        source.restart(leader);
        for store in 1..=3 {
            source.ctl_at_last(&format!("region transfer-leader {id} {store}"));
        }
        vec![reshaped, archived_point(home, &source, bank, "killed")]
    })
}

#[test]
fn archived_bank_is_restored_to_times_between_splits_merges_moves_and_a_kill() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    run(home, "snapshot keygen a").unwrap();
    let restore_points = bank_under_faults(home);
    let restore = |time_ms, more: &str| {
        run(home, &format!("archive restore archive --to-time {} {more}", shown(time_ms)))
    };
    for (time_ms, phase, expected) in &restore_points {
        // The kill may have delayed a round for long, which leaves only raw keys older.
        let prepare = |member: &str| {
            restore(*time_ms, &format!("--decrypt-with a.key --accept-older {member}")).unwrap();
        };
        let target = Cluster::start_on(1, "", prepare);
        let pending = target.data_dirs()[0].join("member/quorate/restore.regions");
        wait_until("the regions are loaded", || !pending.exists());
        let found = snapshot(&target.client(), None);
        let balance =
            |(_, value): &(_, Bytes)| str::from_utf8(value).unwrap().parse::<i64>().unwrap();
        assert_eq!(
            found.iter().map(balance).sum::<i64>(),
            BALANCE * i64::try_from(ACCOUNTS).unwrap()
        );
        assert_eq!(found, *expected, "{phase}");
        assert_eq!(target.ctl_at_last("get phase"), format!("phase\n{phase}\n"));
    }
    assert_ne!(restore_points[0].2, restore_points[1].2);

    let history = super::json(&run(home, "archive list archive -w json").unwrap());
    let regions = format!("archive/{}/regions", history["histories"][0]["name"].as_str().unwrap());
    let objects = |folder| fs::read_dir(home.join(&regions).join(folder)).unwrap();
    let objects = objects("bases").chain(objects("changes")).map(|it| it.unwrap().path());
    // The kill may have left a draft, whose name begins with a dot.
    for path in objects.filter(|path| !text(path.file_name().unwrap().as_ref()).starts_with('.')) {
        let object = String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
        assert!(object.contains("age-encryption.org") && !object.contains("QREGIONS"), "{path:?}");
    }
    fs::remove_dir_all(home.join(regions).join("changes")).unwrap();
    let error = restore(restore_points[0].0, "--decrypt-with a.key --data-dir none").unwrap_err();
    assert!(
        error.contains("does not have the regions at") && !home.join("none").exists(),
        "{error}"
    );
    restore(restore_points[0].0, "--decrypt-with a.key --data-dir keys --skip-regions").unwrap();
}

/// The interval is so long that only the stop's round has the last write.
#[test]
fn clean_stop_archives_the_regions_and_older_ones_are_taken_only_on_purpose() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let flags = format!("--archive-to={}/archive --archive-interval=1h", text(home));
    let mut source = Cluster::start(1, &flags);
    let regions = |folder: &str| {
        let listing = super::json(&run(home, "archive list archive -w json").ok()?);
        let history = listing["histories"][0]["name"].as_str()?;
        let objects =
            fs::read_dir(home.join(format!("archive/{history}/regions/{folder}"))).ok()?;
        let is_whole = |path: &PathBuf| !text(path.file_name().unwrap().as_ref()).starts_with('.');
        objects.map(|it| it.unwrap().path()).filter(is_whole).max()
    };
    wait_until("the regions have a full copy", || regions("bases").is_some());
    wait_until("the keys have one", || archived_until(home, "stretches").is_some());
    // The lock of a client that was stopped amid its commit does not hold the last round.
    let client = source.client();
    assert!(client.prewrite(&client.begin("left", u64::MAX), "left", "0"));
    client.put("after", "3");
    source.ctl_at_last("put last 1");
    source.ctl_at_last("raw put last 2");
    assert!(source.members.remove(0).end(Signal::TERM).success());

    let prepare = |member: &str| {
        let said = run(home, &format!("archive restore archive --to-latest {member}")).unwrap();
        assert!(said.contains("those of revision 2, at 2") && said.contains("raw keys"), "{said}");
    };
    let target = Cluster::start_on(1, "", prepare);
    let pending = target.data_dirs()[0].join("member/quorate/restore.regions");
    wait_until("the regions are loaded", || !pending.exists());
    assert_eq!(target.ctl_at_last("get last"), "last\n1\n");
    assert_eq!(target.client().raw_get(DataSpace::RawV1, "last").unwrap().0, "2");
    assert_eq!(snapshot(&target.client(), None), [("after".into(), "3".into())]);

    refuses_the_history_of_a_cluster_that_loaded_no_regions(home);

    // The keys' archive goes on without the regions. A restore reads no empty segment.
    let stopped_ms =
        archived_until(home, "stretches").unwrap().max(archived_until(home, "regions").unwrap());
    let history = regions("changes").unwrap().ancestors().nth(3).unwrap().to_owned();
    let last = fs::read_dir(history.join("changes")).unwrap().map(|it| it.unwrap().path()).max();
    let name = text(last.as_ref().unwrap().file_name().unwrap().as_ref()).to_owned();
    let [index, _, _, revision] = name.split('-').collect::<Vec<_>>()[..] else { panic!("{name}") };
    let after = index.parse::<u64>().unwrap();
    let later_ms = stopped_ms + 60_000;
    fs::write(history.join(format!("changes/{index}-{later_ms}-{after}-{revision}")), "").unwrap();
    let restore = format!("archive restore archive --to-time {} --data-dir older", shown(later_ms));
    let error = run(home, &restore).unwrap_err();
    assert!(error.contains("--accept-older") && error.contains("that have both:\n"), "{error}");
    run(home, &format!("{restore} --accept-older")).unwrap();
}

fn repeats_a_restore_that_awaits_a_member_with_another_bump(home: &Path, member: &str) {
    let listing = super::json(&run(home, "archive list archive -w json").unwrap());
    let first = listing["histories"][0]["name"].as_str().unwrap();
    let line = format!("backup restore copy --to-latest --history {first} {member} --data-dir new");
    wait_until("the restore warns of the awaited member", || {
        let output = quorate().current_dir(home).args(line.split_whitespace()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        fs::remove_dir_all(home.join("new")).unwrap();
        String::from_utf8_lossy(&output.stderr).contains("its host --bump-revision 2000000000")
    });
    let refusal = run(home, &format!("{line} --bump-revision 5000")).unwrap_err();
    assert!(refusal.contains("without its later writes"), "{refusal}");
    run(home, &format!("{line} --bump-revision 2000000000")).unwrap();
    fs::remove_dir_all(home.join("new")).unwrap();
}

fn refuses_the_history_of_a_cluster_that_loaded_no_regions(home: &Path) {
    let copied =
        std::process::Command::new("cp").args(["-a", "archive", "copy"]).current_dir(home).status();
    assert!(copied.unwrap().success());
    let ports = ["a", "b", "c"].map(|name| (name, free_ports()));
    let peers = cluster_flag(ports);
    let mut running = Vec::new();
    let mut loader = 0;
    let mut started = Vec::new();
    for (name, port) in ports {
        let peer = local_url(port + 1);
        let member = format!("--name {name} {peers} --initial-advertise-peer-urls {peer}");
        // At this level, notes stand in for the replicated fact.
        let line = format!(
            "backup restore copy --to-latest {member} --bump-revision 5000 --feature-level 7"
        );
        run(home, &format!("{line} --data-dir {name}")).unwrap();
    }
    for (name, port) in ports {
        let note = fs::read(home.join(name).join("member/quorate/restore.regions")).unwrap();
        let note = String::from_utf8_lossy(&note);
        // The loader never starts.
        let Some(id) = note.strip_prefix("awaited from member ") else { continue };
        loader = u64::from_str_radix(id.trim(), 16).unwrap();
        let flags = format!("{peers} --data-dir={name} --archive-to=copy");
        running.push((Program::server(home, name, port, &flags), local_url(port)));
        let peer = local_url(port + 1);
        started.push(format!("--name {name} {peers} --initial-advertise-peer-urls {peer}"));
    }
    // One leads, and one follows.
    for member in &started {
        repeats_a_restore_that_awaits_a_member_with_another_bump(home, member);
    }
    ctl_at_last(&running[0].1, &["member", "remove", &format!("{loader:x}")]);
    let doctor = || quorate().args(["ctl", "doctor", "--endpoints", &running[0].1]).output();
    wait_until("the loss is reported", || {
        String::from_utf8_lossy(&doctor().unwrap().stdout).contains("has left before it was seen")
    });
    let history = wait_for(|| {
        let listing = super::json(&run(home, "archive list copy -w json")?);
        let own = &listing["histories"][1];
        let name = own["name"].as_str().unwrap_or_default();
        let is_marked = home.join(format!("copy/{name}/regions/expected")).exists();
        let has_base = own["stretches"].as_array().is_some_and(|it| !it.is_empty());
        if is_marked && has_base { Ok(name.to_owned()) } else { Err(listing.to_string()) }
    });
    let port = free_ports();
    let scheduled = format!("--backup-dir=file://{}/late", text(home));
    let added = ["member", "add", "late", "--learner", "--peer-urls", &local_url(port + 1)];
    let added = ctl_at_last(&running[0].1, &added);
    let list = added.lines().find_map(|it| it.strip_prefix("ETCD_INITIAL_CLUSTER=")).unwrap();
    let joins =
        format!("--initial-cluster={} --initial-cluster-state=existing", list.trim_matches('"'));
    let late = Program::server(home, "late", port, &format!("{joins} --data-dir=d {scheduled}"));
    wait_logged(&home.join("late.log"), "the cluster has not finished the restore");
    drop((late, running));
    let again = format!("backup restore copy --to-latest --history {history} --data-dir again");
    assert!(run(home, &again).unwrap_err().contains("--skip-regions"));
    run(home, &format!("{again} --skip-regions")).unwrap();

    let id_after = |(dir, flag): (&str, &str)| {
        let member =
            format!("--name a {peers} --initial-advertise-peer-urls {}", local_url(ports[0].1 + 1));
        let line = format!("backup restore archive --to-latest {member} --data-dir {dir} {flag}");
        let said =
            quorate().current_dir(home).args(line.split_whitespace()).output().unwrap().stderr;
        let said = String::from_utf8(said).unwrap();
        said.split_once("cluster-id").unwrap().1[..20].to_owned()
    };
    let ids = [("with", ""), ("same", ""), ("without", "--skip-regions")].map(id_after);
    assert!(ids[0] == ids[1] && ids[0] != ids[2], "{ids:?}");
}

/// An archive that only the test writes to.
struct ManualArchive {
    client: Client,
    archive: RegionArchive,
    writer: IncrementWriter,
}

impl ManualArchive {
    /// With a chain that has begun.
    fn new(source: &Cluster) -> Self {
        let archive =
            RegionArchive::new(Arc::new(Directory::new(source.path("archive"))), "h", None);
        let writer = IncrementWriter::resume(archive.clone()).unwrap();
        let mut manual = Self { client: source.client(), archive, writer };
        manual.round();
        manual
    }

    fn round(&mut self) -> RoundOutcome {
        self.client.runtime.block_on(self.writer.round(&self.client.inner)).unwrap()
    }

    fn base(&self) {
        self.client.runtime.block_on(self.archive.write_base(&self.client.inner)).unwrap();
    }

    /// A client of a new cluster with the regions at `timestamp`.
    fn restored(&self, timestamp: u64) -> (Cluster, Client) {
        let target = Cluster::start(1, "");
        let restore_point = self.archive.catalog().unwrap().restore_point(timestamp).unwrap();
        self.archive
            .restore(&restore_point, None, &target.path("file"), &|_| Ok(()), &|| {})
            .unwrap();
        target.ctl(&format!("region backup restore {}", text(&target.path("file")))).unwrap();
        let client = target.client();
        (target, client)
    }
}

#[test]
fn increments_hold_every_space_left_locks_and_deleted_ranges_but_no_unchanged_key() {
    let source = Cluster::start(1, "");
    let client = source.client();
    // More keys than one command deletes, so that the engine cuts the range out.
    let many: Vec<_> = (0..3000).map(|number| format!("m{number:04}")).collect();
    client.put_all(&many, "many");
    client.put("single", "erased");
    client.raw_put(DataSpace::RawV1, "raw", "old", 0);
    client.raw_put(DataSpace::RawV1, "brief", "lasting", 0);
    let mut manual = ManualArchive::new(&source);
    manual.base();
    populate(&source);
    client.raw_put(DataSpace::RawV1, "brief", "expired", 1);
    let txn = client.begin("primary", 0);
    assert!(client.prewrite(&txn, "primary", "1") && client.prewrite(&txn, "secondary", "2"));
    client.finish("primary", txn.start_version, client.now()).unwrap();
    assert!(manual.round().size_bytes < 2000, "unchanged keys are archived");

    let before = client.now();
    for (start, end) in [("m0001", "n"), ("single", "singlf")] {
        let request = |context, start_key| pb::DeleteRangeRequest {
            context,
            start_key,
            end_key: end.into(),
            ..Default::default()
        };
        assert_eq!(client.send(DataSpace::Txn, start, request).error, "");
    }
    source.ctl_at_last("raw delete raw");
    manual.writer = IncrementWriter::resume(manual.archive.clone()).unwrap();
    manual.round();
    let after = client.now();
    assert!(manual.round().size_bytes < 500, "an idle round archives keys");

    wait_until("the key expires", || client.raw_get(DataSpace::RawV1, "brief").is_none());
    let (_earlier, earlier) = manual.restored(before);
    wait_until("it has expired there", || earlier.raw_get(DataSpace::RawV1, "brief").is_none());
    assert_raw_v1(&earlier);
    assert_v2(&earlier);
    assert_eq!(earlier.get("secondary", earlier.now()).unwrap().unwrap(), "2");
    assert_eq!(earlier.raw_get(DataSpace::RawV1, "raw").unwrap().0, "old");
    assert_eq!(snapshot(&earlier, None).len(), many.len() + 5);
    let (_later, later) = manual.restored(after);
    assert_eq!(snapshot(&later, None), snapshot(&client, None));
    assert_eq!(later.raw_get(DataSpace::RawV1, "raw"), None);
}

#[test]
fn no_lock_holds_the_archive_for_over_a_minute_and_a_long_transaction_survives_it() {
    let source = Cluster::start(1, "");
    let client = source.client();
    let mut manual = ManualArchive::new(&source);
    manual.base();
    let [long, cycle, done] =
        ["long", "cycle/a", "p"].map(|primary| client.begin(primary, u64::MAX));
    let naming = |primary: &'static str, txn: &pb::PrewriteRequest| pb::PrewriteRequest {
        primary_lock: primary.into(),
        ..txn.clone()
    };
    // Its locks are more than a store lists at a time.
    let secondaries = vec![Bytes::from(vec![b'z'; 8000]); 300];
    let torn =
        pb::PrewriteRequest { use_async_commit: true, secondaries, ..client.begin("b", u64::MAX) };
    for (txn, key) in [
        (&long, "long"),
        (&cycle, "cycle/b"),
        (&naming("cycle/b", &cycle), "cycle/a"),
        (&torn, "b"),
        (&done, "p"),
        (&done, "s"),
        // Another client uses the timestamp of the committed transaction.
        (&naming("other", &done), "other"),
    ] {
        assert!(client.prewrite(txn, key, "new"), "{key}");
    }
    client.finish("p", done.start_version, client.now()).unwrap();

    assert!(manual.round().timestamp < long.start_version);
    client.skip_seconds(60);
    let timestamp = manual.round().timestamp;
    assert!(timestamp > done.start_version);
    client.finish("long", long.start_version, timestamp).unwrap_err();
    client.finish("long", long.start_version, client.now()).unwrap();
    manual.round();
    let (_target, restored) = manual.restored(timestamp);
    let keys = |client| snapshot(client, None).into_iter().map(|(key, _)| key).collect::<Vec<_>>();
    assert_eq!(keys(&restored), ["p", "s"]);
    assert_eq!(keys(&client), ["long", "p", "s"]);
}

#[test]
fn rounds_end_below_a_slow_transaction_and_lose_nothing_that_is_written_meanwhile() {
    let source = Cluster::start(1, "");
    let client = source.client();
    source.ctl_at_last("region split m");
    let mut manual = ManualArchive::new(&source);
    manual.base();
    manual.round();
    let slow = client.begin("primary", 1);
    assert!(client.prewrite(&slow, "primary", "1") && client.prewrite(&slow, "a", "1"));
    let commit_version = client.now();
    client.put("meanwhile", "2");
    let first = manual.round().timestamp;
    client.raw_put(DataSpace::RawV1, "raw", "3", 0);
    let second = manual.round().timestamp;
    assert!(first < second && second < slow.start_version);
    let sealed = client.now();

    // A client that cannot take a new timestamp commits, and another leader goes on.
    client.finish("primary", slow.start_version, commit_version).unwrap();
    manual.writer = IncrementWriter::resume(manual.archive.clone()).unwrap();
    assert!(manual.round().timestamp > sealed);
    let (_target, restored) = manual.restored(sealed);
    let keys: Vec<_> = snapshot(&restored, None).into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, ["a", "meanwhile", "primary"]);
    assert_eq!(restored.raw_get(DataSpace::RawV1, "raw").unwrap().0, "3");
}

#[test]
fn short_gc_life_time_or_a_stop_ends_the_hold_of_a_lock() {
    let source = Cluster::start(1, "--tikv-gc-life-time=30s");
    let client = source.client();
    let mut manual = ManualArchive::new(&source);
    manual.round();
    let lock = |key| {
        let txn = client.begin(key, u64::MAX);
        assert!(client.prewrite(&txn, key, "1"));
        txn.start_version
    };
    let start_version = lock("a");
    assert!(manual.round().timestamp < start_version);
    client.skip_seconds(30);
    assert!(manual.round().timestamp > start_version);
    client.finish("a", start_version, client.now()).unwrap();

    let start_version = lock("b");
    let stopped = client.now();
    client.skip_seconds(3);
    client.runtime.block_on(client.inner.push_transactions(stopped)).unwrap();
    assert!(manual.round().timestamp > stopped);
    client.finish("b", start_version, client.now()).unwrap();
}

#[test]
fn archive_holds_the_safe_point_and_leaves_a_gap_without_it_or_above_its_size() {
    let source = Cluster::start(1, "");
    let client = source.client();
    let mut manual = ManualArchive::new(&source);
    manual.base();
    let first = manual.round();
    assert_eq!(advance_safe_point(&client), first.timestamp);
    let header = client.inner.pd().header();
    let service_id = "quorate-archive".into();
    let release =
        pdpb::UpdateServiceGcSafePointRequest { header, service_id, ttl: 0, safe_point: 0 };
    client.pd::<()>("/pdpb.PD/UpdateServiceGCSafePoint", &release);
    advance_safe_point(&client);
    wait_until("the store knows the safe point", || client.get("key", first.timestamp).is_err());
    assert!(manual.round().gap.unwrap().contains("has passed timestamp"));

    manual.writer.limit_to(1);
    client.put("key", "value");
    assert!(manual.round().gap.unwrap().contains("more than 1 bytes"));
    let ranges = manual.archive.catalog().unwrap().ranges();
    assert_eq!(ranges.iter().map(|range| *range.end()).collect::<Vec<_>>(), [first.timestamp]);
}

#[test]
fn restore_into_an_archived_cluster_leaves_a_gap() {
    let source = Cluster::start(1, "");
    let client = source.client();
    let mut manual = ManualArchive::new(&source);
    manual.base();
    let before = manual.round();
    let marker = "!quorate/unfinished-restore";
    client.raw_put(DataSpace::RawV1, marker, "a restore", 0);
    assert!(manual.round().gap.unwrap().contains("a restore or an import"));
    client.runtime.block_on(manual.archive.write_base(&client.inner)).unwrap_err();
    source.ctl_at_last(&format!("raw delete {marker}"));
    assert!(manual.round().gap.is_some());
    let ranges = manual.archive.catalog().unwrap().ranges();
    assert_eq!(ranges.iter().map(|range| *range.end()).collect::<Vec<_>>(), [before.timestamp]);
}

#[test]
fn cluster_that_is_lost_before_it_has_archived_its_regions_keeps_its_keys_and_their_regions() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let flags = format!("--archive-to={}/archive --archive-interval=200ms", text(home));
    let histories = || {
        let folders = fs::read_dir(home.join("archive/histories")).unwrap();
        folders.map(|it| it.unwrap().path()).collect::<Vec<_>>()
    };
    let await_archived = |cluster: &Cluster, history: &Path| {
        let time_ms = physical_ms(cluster.client().now());
        let name = history.file_name().unwrap().display();
        let restore = format!("backup restore archive --history {name} --dry-run --data-dir none");
        let line = format!("{restore} --to-time {}", shown(time_ms));
        wait_until("the moment is archived", || run(home, &line).is_ok());
        shown(time_ms)
    };
    let first = Cluster::start(1, &flags);
    wait_until("the regions are restorable", || archived_until(home, "regions").is_some());
    let mut known = histories();
    first.ctl_at_last("raw put raw restored");
    first.client().put("txn", "restored");
    // Raw keys are known only as a round has read them, so a whole round must follow the writes.
    for _ in 0..2 {
        await_archived(&first, &known[0]);
    }
    let time = await_archived(&first, &known[0]);
    wait_until("the moment has passed", || shown(physical_ms(first.client().now())) != time);
    first.ctl_at_last("raw put raw later");
    first.client().put("txn", "later");
    await_archived(&first, &known[0]);
    drop(first);

    let mut source =
        format!("--history {} --to-time {time}", known[0].file_name().unwrap().display());
    // The second cluster's archive expects regions, and the third one's does not even that.
    for (round, expects_regions) in [true, false].into_iter().enumerate() {
        let restore = |member: &str| {
            run(home, &format!("backup restore archive {source} {member}")).unwrap();
        };
        let cluster = Cluster::start_on(1, &format!("{flags} --archive-regions=false"), restore);
        let reply = cluster.ctl_at_last(&format!("put etcd {round} -w fields"));
        let revision = reply.lines().find_map(|it| it.strip_prefix("\"Revision\" : ")).unwrap();
        let has_write = |it: &str| it.contains("restorable") && it.ends_with(revision);
        wait_until("the write is archived", || {
            run(home, "archive list archive").unwrap().lines().any(has_write)
        });
        drop(cluster);
        let history = histories().into_iter().find(|it| !known.contains(it)).unwrap();
        let name = history.file_name().unwrap().to_str().unwrap().to_owned();
        known.push(history);
        source = format!("--history {name} --to-latest");
        if expects_regions {
            let target = Arc::new(Directory::new(home.join("archive")));
            RegionArchive::new(target, &name, None).expect_regions().unwrap();
        }
        fs::write(home.join("a.yaml"), "name: a\ndata-dir: new\ntikv: true\n").unwrap();
        let refused = run(home, &format!("backup restore archive {source} --config-file a.yaml"));
        assert!(refused.unwrap_err().contains("Take these with --accept-older"));
        source += " --accept-older";
    }
    // The names of archives that begin in one second are in no order.
    let is_newest = known.iter().max() == Some(&known[1]);
    let verified = run(home, "backup verify archive");
    assert_eq!(verified.is_err(), is_newest, "{verified:?}");
    let restore = |member: &str| {
        run(home, &format!("backup restore archive {source} {member}")).unwrap();
    };
    let last = Cluster::start_on(1, "", restore);
    assert_eq!(last.ctl_at_last("get etcd"), "etcd\n1\n");
    assert_eq!(last.ctl_at_last("raw get raw"), "raw\nrestored\n");
    let client = last.client();
    assert_eq!(client.get("txn", client.now()).unwrap().as_deref(), Some("restored"));
}
