//! Regions that have lost their majority for good: `store recover` and `--force-new-cluster`.

use std::fs;

use quorate_test_support::wait_until;
use rustix::process::Signal;

use super::{Members, stores_of};
use crate::process::{Program, ctl, ctl_at_last, wait_logged};

fn stop(program: Program) {
    assert!(program.end(Signal::TERM).success());
}

/// Three members at the newest feature level, with a key that the first one's store has.
fn cluster() -> (Members, Vec<Program>, [u64; 3]) {
    let members = Members::new(3);
    let mut programs = members.start_all();
    let ids = [0, 1, 2].map(|number| members.store_of(number));
    members.ctl("upgrade finalize 8");
    stop(programs.remove(2));
    members.ctl("raw put kept value");
    (members, programs, ids)
}

#[test]
fn lost_stores_are_recovered_from_and_set_aside_when_they_return() {
    let (members, mut programs, ids) = cluster();
    let first = &members.endpoints()[0];
    let refusal = ctl(first, &["store", "recover", &ids[0].to_string(), "--yes"]).unwrap_err();
    assert!(refusal.contains("still answers"), "{refusal}");

    // The member continues without its store, so etcd keeps its majority.
    stop(programs.remove(1));
    let away = members.home.path().join("away");
    fs::rename(members.store_dir(1), &away).unwrap();
    let _without_store = members.start(1, "");
    let plan = ctl_at_last(first, &["store", "recover"]);
    assert!(plan.contains(&format!("placement: takes the replica on store {}", ids[0])), "{plan}");
    assert_eq!(ctl_at_last(first, &["store", "recover"]), plan, "a plan changes nothing");
    ctl(first, &["store", "recover", "--yes"]).unwrap();
    assert_eq!(ctl_at_last(first, &["raw", "get", "kept"]), "kept\nvalue\n");
    assert!(ctl_at_last(first, &["store", "recover", "--yes"]).contains("nothing to recover"));

    let _returned = members.start(2, "--tikv");
    assert_eq!(members.store_of(2), 4);
    assert!(members.store_dir(2).with_extension(format!("retired-{}", ids[2])).exists());
    wait_until("the regions are on the new store too", || {
        members.list("region").iter().all(|region| stores_of(region) == [ids[0], 4])
    });
}

#[test]
fn forced_member_keeps_its_store_and_recovers_its_regions() {
    let (members, programs, ids) = cluster();
    programs.into_iter().for_each(stop);
    let _forced =
        members.start(0, "--tikv --force-new-cluster --force-new-cluster-bump-revision=500");
    assert_eq!(members.store_of(0), ids[0]);
    assert!(members.ctl("get any -w json").contains("\"revision\":501"));
    assert!(members.ctl("store recover --yes").contains("add --keep-safe-point"));
    members.ctl("raw put later too");
    assert_eq!(members.ctl("raw scan"), "kept\nvalue\nlater\ntoo\n");
}

#[test]
fn member_that_is_forced_without_its_store_begins_empty_once() {
    let (members, programs, _) = cluster();
    programs.into_iter().for_each(stop);
    for is_first in [true, false] {
        fs::remove_dir_all(members.store_dir(0)).unwrap();
        let forced = members.start(0, "--tikv --force-new-cluster");
        if is_first {
            members.ctl("raw put later too");
            assert_eq!(members.ctl("raw scan"), "later\ntoo\n");
        } else {
            wait_logged(&members.log(0), "no other store has its regions");
        }
        stop(forced);
    }
}

#[test]
fn forced_member_skips_the_store_ids_that_only_its_regions_know() {
    let members = Members::new(1);
    let dir = members.home.path().join("m0");
    let old = members.home.path().join("old");
    let join = |name: &str| {
        let port = crate::process::free_ports();
        let line = format!(
            "server --name={name} --data-dir={0}/{name} --log-outputs={0}/{name}.log \
             --listen-client-urls={1} --advertise-client-urls={1} --listen-peer-urls={2} \
             --initial-advertise-peer-urls={2} --tikv-join=http://127.0.0.1:{3}",
            members.home.path().display(),
            format_args!("http://127.0.0.1:{port}"),
            format_args!("http://127.0.0.1:{}", port + 1),
            members.ports[0] + 1,
        );
        Program::start(&line.split_whitespace().collect::<Vec<_>>())
    };
    let first = members.start(0, "--tikv");
    members.ctl("raw put kept value");
    stop(first);
    assert!(
        std::process::Command::new("cp").arg("-R").args([&dir, &old]).status().unwrap().success()
    );
    let both = [members.start(0, "--tikv"), join("lost")];
    members.ctl("region move 1 1 2");
    both.into_iter().for_each(stop);

    // etcd's state is from before the join, as on a member that lagged.
    let old_store = old.join("member/quorate/store");
    fs::remove_dir_all(&old_store).unwrap();
    fs::rename(members.store_dir(0), old_store).unwrap();
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(old, dir).unwrap();
    let _forced = members.start(0, "--tikv --force-new-cluster");
    members.ctl("store recover --yes");
    let _new = join("new");
    wait_until("the new store has id 3", || members.ctl("store list").contains("\n3, "));
}
