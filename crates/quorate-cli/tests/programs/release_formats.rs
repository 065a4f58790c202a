//! The formats that a release writes only in special circumstances, each in a fixture of its own.

use std::fs;

use quorate_archive_target::Directory;
use quorate_etcd_archive::{
    RestoreNote,
    lineage::{Ledger, MemberStart},
};
use quorate_test_support::wait_until;

use super::{ModeFixture, RELEASE_0_6_0, backup_command::says, lone_member_flags};
use crate::process::Program;

#[test]
fn generations_of_a_release_are_continued() {
    let mut fixture = ModeFixture::unpack(RELEASE_0_6_0, "stores");
    let path = fixture.path("m0/member/quorate/generation");
    let before = fs::read(&path).unwrap();
    fixture.start_all();
    fixture.assert_keys(&["m0", "m1"]);
    // The list of starts follows the magic, the version and three ids. A file that counts as none
    // would be replaced by one with a single start.
    assert_eq!(before[33..41], 1_u64.to_le_bytes());
    wait_until("the second start", || fs::read(&path).unwrap()[33..41] == 2_u64.to_le_bytes());
    assert_eq!(fs::read(&path).unwrap()[41..65], before[41..65]);
    fixture.assert_nothing_was_repaired();
}

#[test]
fn accountable_members_agree_on_the_records_of_their_directories() {
    let mut fixture = ModeFixture::unpack(RELEASE_0_6_0, "accountable");
    fixture.expect("log print m0 --json", "memberDirectories");
    fixture.start_all();
    fixture.assert_keys(&["m0", "m1", "m2"]);
    fixture.assert_nothing_was_repaired();
}

#[test]
fn log_with_padded_batches_and_leader_times_is_replayed() {
    let mut fixture = ModeFixture::unpack(RELEASE_0_6_0, "padded");
    let log = fs::read(fixture.path("m0/member/quorate/wal/0000000000000001.wal")).unwrap();
    // Padding ends with the removal of the highest group, before the footer's 16 bytes.
    let removal = [0, 6, 0, u32::MAX, u32::MAX].map(u32::to_le_bytes).concat();
    let (pages, _) = log.as_chunks::<4096>();
    assert!(pages.iter().any(|page| page[..4080].ends_with(&removal)));
    let entries = fixture.expect("log print m0 --json", "");
    assert!(entries.matches("\"time_ms\"").count() >= 64, "{entries}");

    fixture.start_all();
    let pairs: Vec<_> = (0..64).map(|number| format!("/{number:02}\n").repeat(2)).collect();
    assert_eq!(fixture.ctl("m0", "get / --prefix", ""), pairs.concat());
    fixture.assert_nothing_was_repaired();
}

#[test]
fn settings_and_zone_rules_return_from_each_kind_of_backup() {
    let mut fixture = ModeFixture::unpack(RELEASE_0_6_0, "restored");
    for (name, source) in [("c", "archive --to-latest"), ("d", "copies")] {
        fixture.restore_with_regions(name, &format!("backup restore {source}"));
        fixture.assert_keys(&[name]);
        fixture.ctl(name, "raw get early", "early\nraw-1\n");
        fixture.assert_restored_settings(name);
        fixture.servers.clear();
    }
    let restore = format!("backup restore backup.db {}", lone_member_flags("e"));
    says(&fixture, &restore, 0, &["cluster had regions"]);
    fixture.start_alone("e", "--tikv");
    fixture.assert_restored_settings("e");
}

#[test]
fn unfinished_restore_of_a_release_waits_for_its_members_and_loads_its_regions() {
    let mut fixture = ModeFixture::unpack(RELEASE_0_6_0, "restored");
    let note = fs::read(fixture.path("a/member/quorate/restored-from")).unwrap();
    let note = RestoreNote::from_file(&note).unwrap();
    assert_eq!((note.revision, note.bootstrap_id), (3, 0));
    assert_eq!(note.regions.unwrap().history, note.history);

    let flags = |name: &str| {
        let own = format!("unix://{name}:2380");
        format!(
            "--tikv --name={name} --data-dir={name} --listen-peer-urls={own} \
             --initial-advertise-peer-urls={own} --initial-cluster=a=unix://a:2380,b=unix://b:2380"
        )
    };
    fixture.start("a", &flags("a"));
    fixture.ctl("a", "endpoint status", "");
    let get = fixture.with_addresses("ctl --endpoints=@a get /early --consistency=s");
    let (_, error) = Program::start_in(fixture.home.path(), &get).ended();
    assert!(error.contains("the restore is unfinished"), "{error}");

    fixture.start("b", &format!("{} --initial-cluster-state=existing", flags("b")));
    fixture.assert_keys(&["a", "b"]);
    fixture.ctl("a", "raw get early", "early\nraw-1\n");
    fixture.assert_restored_settings("a");
}

#[test]
fn split_timeline_and_starts_of_a_release_still_count() {
    let mut fixture = ModeFixture::unpack(RELEASE_0_6_0, "twin");
    says(&fixture, "backup restore copies --to-latest --data-dir=a", 1, &["the same disks"]);
    let starts = fixture.path("m0/member/quorate/starts");
    let serial = || u64::from_le_bytes(*fs::read(&starts).unwrap().first_chunk().unwrap());
    let last_serial = serial();

    // The recorded starts give the same record again. Its name ends with the CRC of its body.
    let target = Directory::new(fixture.path("copies"));
    let ledger = Ledger::read(&target).unwrap();
    let record = ledger.records().iter().find(|it| it.twin.is_some()).unwrap();
    let twin_file = fs::read_dir(fixture.path("copies/timelines"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .find(|path| path.to_string_lossy().contains("-twin-"))
        .unwrap();
    fs::remove_file(&twin_file).unwrap();
    let member = record.twin.unwrap().member;
    let start =
        MemberStart { member, serial: last_serial, nonce: 0, overlap: 1, earlier: Vec::new() };
    Ledger::read(&target).unwrap().put_start(&target, &record.timeline, || Some(start)).unwrap();
    assert!(twin_file.exists());

    fixture.start_all();
    fixture.ctl("m0", "get /start", "/start\n2\n");
    wait_until("the next start is counted", || {
        fixture.expect("backup save later --endpoints=@m0", "");
        serial() != last_serial
    });
    // Without the file, the number would begin at the time in milliseconds.
    assert!((last_serial..last_serial + 1_000).contains(&serial()));
}

/// Without the checkpoints' time of the hold, the raw keys would count as too old for that time.
#[test]
fn raw_keys_are_restored_to_a_time_at_which_a_lock_held_the_archive() {
    let mut fixture = ModeFixture::unpack(RELEASE_0_6_0, "held");
    let restore = format!("backup restore archive --to-time={}", fixture.read("time.txt"));
    fixture.restore_with_regions("a", &restore);
    fixture.ctl("a", "raw get late", "late\nraw-1\n");
    assert_eq!(fixture.ctl("a", "raw get later", ""), "");
}

/// The store's number is the newest, so without the mark it would run.
#[test]
fn store_that_a_release_has_marked_as_an_old_copy_is_set_aside() {
    let fixture = ModeFixture::serve(RELEASE_0_6_0, "outdated");
    let retired = fixture.path("m0/member/quorate/store.retired-2");
    wait_until("the store is set aside", || retired.exists());
    fixture.ctl("m0", "raw get late", "late\nraw-1\n");
    assert!(!fixture.read("m0.log").contains("was replaced"));
}

#[test]
fn revocations_in_a_root_file_of_a_release_void_a_receipt() {
    let fixture = ModeFixture::unpack(RELEASE_0_6_0, "revoked");
    let verify = "audit verify signed.receipt --trusted-root-file";
    says(&fixture, &format!("{verify}=before.pub"), 0, &[]);
    says(&fixture, &format!("{verify}=pki/root.pub"), 7, &["rests on revoked keys"]);
}

/// The replay skips the signed requests in the log unless it derives the same nonce.
#[test]
fn nonce_of_an_upgraded_byzantine_safe_cluster_is_kept() {
    let fixture = ModeFixture::serve(RELEASE_0_6_0, "nonce");
    let signed = "ctl --endpoints=@m0,@m1,@m2,@m3 --trusted-root-file=pki/root.pub \
                  --signing-key-file=pki/users/alice/signing.key";
    fixture.expect(&format!("{signed} put /new 5"), "OK");
    let all = "/early\n1\n/late\n2\n/new\n5\n/signed\n4\n/switched\n3\n";
    fixture.expect(&format!("{signed} get / --prefix"), all);
    fixture.assert_nothing_was_repaired();
}
