//! `quorate backup list`, `verify` and `restore`, on what the releases wrote.

use std::{fs, io::Read, path::Path};

use serde_json::Value;

use super::{ModeFixture, RELEASE_0_2_0, RELEASES, lone_member_flags};
use crate::{command_line::called, process::quorate};

const KEY: &str = "--decrypt-with=backup.key";
const HISTORY: &str = "1798513209-08eb994a70bf824a-2f8f7a92";

/// Runs a command once, asserts its exit code, and returns both its outputs. `~` is a space.
#[track_caller]
fn run(fixture: &ModeFixture, line: &str, code: i32) -> String {
    let words = line.split_whitespace().map(|word| word.replace('~', " "));
    let (exit, out, errors) = called(quorate().current_dir(&fixture.home).args(words));
    assert_eq!(exit, Some(code), "{line}: {out}{errors}");
    out + &errors
}

#[track_caller]
pub(super) fn says(fixture: &ModeFixture, line: &str, code: i32, wanted: &[&str]) {
    let said = run(fixture, line, code);
    assert!(wanted.iter().all(|it| said.contains(it)), "{line}: no {wanted:?} in {said}");
}

fn listed(fixture: &ModeFixture, source: &str) -> Value {
    let said = run(fixture, &format!("backup list {source} -w json"), 0);
    serde_json::from_str(said.lines().next().unwrap()).unwrap()
}

/// What `verify` prints of etcd's keys, from the release's own answer.
fn recorded_hash(fixture: &ModeFixture) -> String {
    let said = fixture.read("hashkv.txt");
    let numbers: Vec<_> = said.split(", ").collect();
    format!("revision {}, HashKV {}", numbers[1], numbers[0])
}

fn flip(path: &Path, offset: usize) {
    let mut content = fs::read(path).unwrap();
    content[offset] ^= 1;
    fs::write(path, content).unwrap();
}

#[test]
fn files_of_keys_are_recognized_under_any_name() {
    for release in RELEASES {
        let fixture = ModeFixture::unpack(release, "plain");
        for (file, name, key) in [("backup.db", "a.regions", ""), ("backup.db.age", "b.db", KEY)] {
            fs::rename(fixture.path(file), fixture.path(name)).unwrap();
            assert_eq!(listed(&fixture, name)["copies"][0]["isEncrypted"], !key.is_empty());
            says(&fixture, &format!("backup verify {name} {key}"), 0, &[&recorded_hash(&fixture)]);
            run(
                &fixture,
                &format!("backup restore {name} {key} --data-dir={name}.d --bump-revision=0"),
                0,
            );
            run(&fixture, &format!("export again.db --data-dir={name}.d"), 0);
            says(&fixture, "hashkv again.db", 0, &[&fixture.read("hashkv.txt")]);
        }
        says(&fixture, "backup verify b.db", 7, &["unchecked", "--decrypt-with"]);
        says(&fixture, "backup restore a.regions --to-revision=3", 1, &["holds one restore point"]);
        // Without its first magic number it is still a backup, and a damaged one.
        flip(&fixture.path("a.regions"), 16);
        says(&fixture, "backup verify a.regions", 1, &["failed", "is damaged"]);
    }
}

#[test]
fn stream_backups_of_the_first_releases_are_verified_and_restored() {
    let fixture = ModeFixture::unpack(RELEASE_0_2_0, "plain");
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("../etcd/etcd-server/testdata/releases");
    for release in ["6742364", "91dd2a3"] {
        let packed = all.join(release).join("backup.db.gz");
        let mut content = Vec::new();
        flate2::read::GzDecoder::new(fs::File::open(packed).unwrap())
            .read_to_end(&mut content)
            .unwrap();
        fs::write(fixture.path(release), content).unwrap();
        let said = fs::read_to_string(all.join(release).join("hashkv.txt")).unwrap();
        let hash = format!("revision 19, HashKV {}", said.split_whitespace().last().unwrap());
        says(&fixture, &format!("backup verify {release}"), 0, &[&hash]);
        says(&fixture, &format!("backup restore {release} --name={release}"), 0, &["Restored"]);
    }
}

#[test]
fn file_of_regions_is_verified_and_restored_into_a_new_member() {
    for release in RELEASES {
        let mut fixture = ModeFixture::unpack(release, "stores");
        says(&fixture, "backup verify backup.regions", 0, &["keys of regions"]);
        says(&fixture, &format!("backup verify backup.regions.age {KEY}"), 0, &["keys of regions"]);
        fixture.restore_with_regions("a", &format!("backup restore backup.regions.age {KEY}"));
        fixture.assert_regions("a");
    }
}

#[test]
fn archive_is_listed_and_restored_to_a_time_as_people_type_it() {
    let mut fixture = ModeFixture::unpack(RELEASE_0_2_0, "archived");
    let history = &listed(&fixture, "archive")["histories"][0];
    assert!(history["name"] == HISTORY && history["hasRegions"] == true, "{history}");
    assert_eq!(history["keys"][0]["toRevision"], 4);
    let newest = history["moments"][0]["toTime"].as_str().unwrap();
    fixture.restore_with_regions("a", &format!("backup restore archive {KEY} --to-time={newest}"));
    fixture.assert_keys(&["a"]);
    fixture.assert_regions("a");

    let verify = format!("backup verify archive {KEY}");
    says(&fixture, &format!("{verify} --to-time=2026-12-29~04:00:20~+01:00"), 0, &["revision 3,"]);
    says(&fixture, &format!("{verify} --to-time=2026-12-29~04:00:20"), 2, &["has no zone"]);
    let restore = format!("restore archive {KEY} --data-dir=b --to-latest=false");
    says(&fixture, &format!("backup {restore}"), 1, &["offers several restore points"]);
    says(&fixture, &format!("archive {restore}"), 2, &["--to-revision"]);
    assert!(!fixture.path("b").exists());
    run(&fixture, &format!("backup {restore} --to-revision=3"), 0);
}

#[test]
fn verify_names_every_damaged_object_and_leaves_no_scratch() {
    let fixture = ModeFixture::unpack(RELEASE_0_2_0, "archived");
    fs::create_dir(fixture.path("scratch")).unwrap();
    let verify = |source: &str| format!("backup verify {source} --scratch-dir=scratch");
    for source in ["archive", "whole", "whole-encrypted"] {
        let line = format!("{} {KEY}", verify(source));
        says(&fixture, &line, 0, &[&recorded_hash(&fixture), "keys of regions"]);
    }
    says(&fixture, &verify("archive"), 7, &["--decrypt-with"]);
    let damaged = [
        "changes/00000000000000000013-1798513212047-7-2",
        "changes/00000000000000000015-1798513228484-14-4",
        "regions/changes/00471469448210939904-00471469447680884736",
        "regions/changes/00471469449239855104-00471469448720547840",
    ];
    for name in damaged {
        flip(&fixture.path(&format!("archive/{HISTORY}/{name}")), 40);
    }
    says(&fixture, &format!("{} {KEY}", verify("archive")), 1, &damaged);
    flip(&fixture.path("whole/tikv.regions"), 40);
    says(&fixture, &verify("whole"), 1, &["tikv.regions does not match"]);
    assert_eq!(fs::read_dir(fixture.path("scratch")).unwrap().count(), 0);
}

#[test]
fn directory_of_scheduled_backups_restores_both_parts_with_their_times() {
    let mut fixture = ModeFixture::unpack(RELEASE_0_2_0, "archived");
    fs::create_dir(fixture.path("hourly")).unwrap();
    for (file, name) in [
        ("keys.db", "1798506000-4.db"),
        ("keys.db", "1798509600-4.db"),
        ("keys.db", "1798513200-4.db"),
        ("tikv.regions", "1798513201.regions"),
    ] {
        let to = fixture.path(&format!("hourly/00000000000000aa-{name}"));
        fs::copy(fixture.path("whole").join(file), to).unwrap();
    }
    says(&fixture, "backup verify hourly", 0, &["1798506000-4.db: revision 4", "keys of regions"]);
    let oldest = "backup restore hourly --data-dir=b --copy=00000000000000aa-1798506000-4.db";
    says(&fixture, oldest, 1, &["--skip-regions"]);
    run(&fixture, &format!("{oldest} --skip-regions"), 0);
    says(
        &fixture,
        "backup restore hourly --to-time=@1798506001",
        1,
        &["--copy 00000000000000aa-1798506000-4.db"],
    );
    let times =
        ["keys are those of 2026-12-29T03:00:00.000Z", "regions are those of 2026-12-29T03:00:01"];
    says(&fixture, "backup restore hourly --to-latest --data-dir=c", 0, &times);
    fixture.restore_with_regions("a", "backup restore hourly --to-latest");
    fixture.assert_keys(&["a"]);
    fixture.assert_regions("a");
}

/// Saves a stopped cluster as a kept copy, restores each member by its configuration file, and
/// starts the members with their earlier flags.
fn restored_by_configuration(mode: &str) -> ModeFixture {
    let mut fixture = ModeFixture::unpack(RELEASE_0_2_0, mode);
    let servers = fixture.read("servers");
    let servers: Vec<_> = servers.lines().map(|line| line.split_once(' ').unwrap()).collect();
    let dirs: Vec<_> = servers.iter().map(|(name, _)| *name).collect();
    run(&fixture, &format!("backup save saved --keep=k --data-dir={}", dirs.join(",")), 0);
    assert_eq!(listed(&fixture, "saved")["copies"][0]["keep"], "k");
    says(&fixture, "backup verify saved", 0, &["HashKV"]);
    for (name, flags) in &servers {
        let setting = |flag: &str| {
            let (key, value) = flag.split_once('=').unwrap_or((flag, "true"));
            [&key[2..], ": ", value, "\n"].concat()
        };
        fs::write(fixture.path("c.yaml"), flags.split(' ').map(setting).collect::<String>())
            .unwrap();
        let restore = "backup restore saved --copy=k --config-file=c.yaml";
        if flags.contains("--tikv-join") {
            says(&fixture, restore, 1, &["joined store"]);
            continue;
        }
        says(&fixture, restore, 1, &["not empty"]);
        fs::remove_dir_all(fixture.path(name)).unwrap();
        run(&fixture, restore, 0);
    }
    for (name, flags) in servers.iter().filter(|(_, flags)| !flags.contains("--tikv-join")) {
        fixture.start(name, flags);
    }
    fixture
}

#[test]
fn every_mode_is_restored_by_its_members_configuration_files() {
    for mode in ["plain", "accountable", "bft", "stores"] {
        let fixture = restored_by_configuration(mode);
        fixture.assert_keys(&["m0"]);
        if mode == "stores" {
            let pending = |name| fixture.path(name).join("member/quorate/restore.regions").exists();
            let is_loaded = || !["m0", "m1", "m2"].into_iter().any(pending);
            quorate_test_support::wait_until("the regions are loaded", is_loaded);
            fixture.assert_regions("m0");
        }
    }
}

#[test]
fn parent_and_site_are_restored() {
    let mut fixture = ModeFixture::unpack(RELEASE_0_2_0, "sites");
    for name in ["parent", "shop"] {
        run(&fixture, &format!("backup save {name}.saved --keep=k --data-dir={name}"), 0);
        fs::remove_dir_all(fixture.path(name)).unwrap();
        run(&fixture, &format!("backup restore {name}.saved {}", lone_member_flags(name)), 0);
    }
    fixture.start_alone("parent", "");
    // A cluster with keys does not become a site again, but its undelivered writes can be read.
    fixture.start_alone("shop", "");
    fixture.assert_keys(&["parent"]);
    fixture.ctl("shop", "get /shop/backlog", "/shop/backlog\n3\n");
}

#[test]
fn configuration_file_is_not_mixed_with_flags_or_a_partial_list_of_peers() {
    let fixture = ModeFixture::unpack(RELEASE_0_2_0, "plain");
    let restore = "backup restore backup.db --config-file=c.yaml";
    fs::write(fixture.path("c.yaml"), "name: late\ninitial-cluster-state: existing\n").unwrap();
    says(&fixture, &format!("{restore} --data-dir=d"), 2, &["cannot be used with"]);
    says(&fixture, restore, 1, &["--initial-cluster"]);
    says(
        &fixture,
        &format!("{restore} --initial-cluster=late=http://localhost:2380"),
        0,
        &["late.etcd"],
    );
    fs::write(fixture.path("c.yaml"), "consensus: paxos\n").unwrap();
    says(&fixture, restore, 1, &["c.yaml", "paxos"]);
}

#[test]
fn foreign_files_and_directories_are_named_and_not_called_damaged() {
    let fixture = ModeFixture::unpack(RELEASE_0_2_0, "archived");
    let tar = [&[1; 257][..], b"ustar\0"].concat();
    let table = [&[7; 99][..], &0x88e2_41b7_85f4_cff7_u64.to_le_bytes()].concat();
    for dir in ["br", "wal", "etcd/member/snap", "empty"] {
        fs::create_dir_all(fixture.path(dir)).unwrap();
    }
    for (name, content, what) in [
        ("gz", &b"\x1f\x8b\x08"[..], "gunzip"),
        ("tar", &tar, "tar format"),
        ("zip", b"PK\x03\x04", "zip format"),
        ("sqlite", b"SQLite format 3\0", "SQLite"),
        ("wal/0.wal", b"\x04\0\0\0\0\0\0\x84\x08\x04\x10\0", "write-ahead log"),
        ("br/backupmeta", b"\x08\x01\x12\x058.5.0", "TiKV's BR"),
        ("sst", &table, "RocksDB"),
        ("notes", b"remember the backups", "no backup of etcd or Quorate"),
    ] {
        fs::write(fixture.path(name), content).unwrap();
        for command in [
            "backup list",
            "backup verify",
            "backup restore",
            "snapshot status",
            "snapshot restore",
            "import",
        ] {
            let said = run(&fixture, &format!("{command} {name}"), 1);
            let blames = ["damaged", "cut short"].iter().any(|it| said.contains(it));
            assert!(said.contains(what) && !blames, "{command} {name}: {said}");
        }
    }
    fs::write(fixture.path("etcd/member/snap/db"), "").unwrap();
    fs::remove_file(fixture.path("whole/manifest.json")).unwrap();
    for (source, what) in [
        ("br", "TiKV's BR"),
        ("wal", "write-ahead log"),
        ("etcd", "data directory of etcd"),
        ("m0", "data directory of Quorate"),
        ("whole", "has no manifest.json"),
        (&format!("archive/{HISTORY}"), "the directory above"),
        ("empty", "holds no backup"),
        ("absent", "there is no file or directory"),
    ] {
        says(&fixture, &format!("backup list {source}"), 1, &[what]);
    }
}

#[test]
fn help_has_examples_and_hides_the_old_commands() {
    let help = |line: &str| called(quorate().args(line.split(' '))).1;
    for verb in ["list", "verify", "restore"] {
        let text = help(&format!("backup {verb} --help"));
        assert!(text.contains(&format!("Examples:\n  quorate backup {verb} ")), "{text}");
    }
    assert!(!help("help").contains("\n  archive") && !help("backup --help").contains("\n  status"));
}
