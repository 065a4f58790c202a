//! Members whose directories are damaged, missing or old, and whose regions must outlast that.

use std::{fs, os::unix::fs::FileExt, path::Path, process::Command};

use quorate_test_support::wait_until;
use rustix::process::Signal;

use super::{Members, stores_of};
use crate::process::{Program, wait_logged};

/// Three members with a key, and the ids of their stores.
fn cluster() -> (Members, Vec<Program>, [u64; 3]) {
    let members = Members::new(3);
    let programs = members.start_all();
    members.ctl("raw put kept value");
    let ids = [0, 1, 2].map(|number| members.store_of(number));
    (members, programs, ids)
}

fn stop(program: Program) {
    assert!(program.end(Signal::TERM).success());
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// The number of the last start or step in a store's directory.
fn number_in(dir: &Path) -> Option<u64> {
    let mut names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
    names.find_map(|name| name.to_str()?.strip_prefix("start-")?.parse().ok())
}

#[test]
fn successor_of_a_damaged_member_keeps_its_store() {
    let (members, mut programs, ids) = cluster();
    stop(programs.remove(0));
    members.ctl("put leader elected");
    let dir = members.store_dir(0).with_file_name("");
    let log = fs::File::options().write(true).open(dir.join("wal/0000000000000001.wal")).unwrap();
    log.write_all_at(b"damage", 4096).unwrap();
    let _successor = members.start(0, "--tikv");
    wait_logged(&members.log(0), "this member was replaced");
    assert_eq!(members.store_of(0), ids[0]);
    wait_until("the replaced files are deleted", || !dir.join("replaced-files").exists());
    // From here on each write needs the successor's store.
    stop(programs.remove(0));
    members.ctl("raw put later too");
    assert_eq!(members.ctl("raw scan"), "kept\nvalue\nlater\ntoo\n");
}

#[test]
fn missing_stores_that_regions_need_are_not_retired() {
    let (members, programs, ids) = cluster();
    programs.into_iter().for_each(stop);
    let away = |number: usize| members.home.path().join(format!("away{number}"));
    for number in [0, 1] {
        fs::rename(members.store_dir(number), away(number)).unwrap();
    }
    let mut programs = members.start_all();
    members.ctl("put etcd serves");
    for number in [0, 1] {
        wait_logged(&members.log(number), "would have no majority");
    }
    // Both stop first: once one store is back, the regions can spare the other, and it is retired.
    programs.drain(..2).for_each(stop);
    for number in [0, 1] {
        fs::rename(away(number), members.store_dir(number)).unwrap();
        programs.push(members.start(number, "--tikv"));
        assert_eq!(members.store_of(number), ids[number]);
    }
    assert_eq!(members.ctl("raw get kept"), "kept\nvalue\n");
}

#[test]
fn old_copy_of_a_store_is_set_aside_and_rebuilt() {
    let (members, mut programs, ids) = cluster();
    let dir = members.store_dir(0);
    let old = members.home.path().join("old");
    stop(programs.remove(0));
    copy(&dir, &old);
    let program = members.start(0, "--tikv");
    assert_eq!(members.store_of(0), ids[0]);
    // The copy gets this run's number, as if it had been taken just after the start.
    let started = number_in(&dir).unwrap();
    let name = |number| old.join(format!("start-{number}"));
    fs::rename(name(number_in(&old).unwrap()), name(started)).unwrap();
    wait_until("the store has taken steps", || {
        members.ctl("raw put kept value");
        number_in(&dir) > Some(started + 2)
    });
    stop(program);
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&old, &dir).unwrap();
    let _program = members.start(0, "--tikv");
    assert_eq!(members.store_of(0), 4);
    assert!(dir.with_extension(format!("retired-{}", ids[0])).join("claim").exists());
    wait_until("the regions are on the new store", || {
        members.list("region").iter().all(|region| stores_of(region).contains(&4))
    });
}

#[test]
fn successor_of_an_old_copy_does_not_run_its_store() {
    let (members, mut programs, ids) = cluster();
    let store = members.store_dir(0);
    let dir = store.with_file_name("");
    let old = members.home.path().join("old");
    stop(programs.remove(0));
    copy(&dir, &old);
    let program = members.start(0, "--tikv");
    assert_eq!(members.store_of(0), ids[0]);
    stop(program);
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&old, &dir).unwrap();
    // As if the copy had counted on in a cluster of its own.
    let counted = format!("start-{}", number_in(&store).unwrap());
    fs::rename(store.join(counted), store.join("start-1000000")).unwrap();
    let _successor = members.start(0, "--tikv");
    wait_logged(&members.log(0), "this member was replaced");
    assert_eq!(members.store_of(0), 4);
    assert_eq!(members.ctl("raw get kept"), "kept\nvalue\n");
}

#[test]
fn store_that_was_retired_by_force_returns_with_its_directory() {
    let (members, mut programs, ids) = cluster();
    stop(programs.remove(0));
    stop(programs.remove(0));
    let away = members.home.path().join("away");
    fs::rename(members.store_dir(1), &away).unwrap();
    programs.push(members.start(1, "--tikv"));
    members.ctl("put etcd serves");
    let at_last = |line: &str| {
        let words: Vec<_> = line.split(' ').collect();
        crate::process::ctl(&members.endpoints()[2], &words)
    };
    let refusal = at_last("member replace m0").unwrap_err();
    assert!(refusal.contains("--force") && refusal.contains("store recover"), "{refusal}");
    members.ctl("member remove m0 --force");
    members.ctl(&format!("member add m0 --peer-urls=http://127.0.0.1:{}", members.ports[0] + 1));

    for wiped in ["m0/member/snap", "m0/member/wal"] {
        fs::remove_file(members.home.path().join(wiped)).unwrap();
    }
    let _successor = members.start(0, "--tikv --initial-cluster-state=existing");
    assert_eq!(members.store_of(0), ids[0]);
    assert_eq!(members.ctl("raw get kept"), "kept\nvalue\n");
}
