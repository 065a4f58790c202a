//! Regions that have lost their majority for good: `store recover` and `--force-new-cluster`.

use std::fs;

use quorate_test_support::wait_until;
use rustix::process::Signal;

use super::{Members, stores_of};
use crate::{
    listeners::{connect, exchange},
    process::{Program, ctl, ctl_at_last, wait_logged},
};

fn stop(program: Program) {
    assert!(program.end(Signal::TERM).success());
}

/// Starts a store that joins the first member.
fn join(members: &Members, name: &str) -> Program {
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
}

/// Three members at the newest feature level, with a key that the first one's store has.
fn cluster() -> (Members, Vec<Program>, [u64; 3]) {
    let members = Members::new(3);
    let mut programs = members.start_all();
    let ids = [0, 1, 2].map(|number| members.store_of(number));
    members.ctl("upgrade finalize 9");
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
    let first = members.start(0, "--tikv");
    members.ctl("raw put kept value");
    stop(first);
    assert!(
        std::process::Command::new("cp").arg("-R").args([&dir, &old]).status().unwrap().success()
    );
    let both = [members.start(0, "--tikv"), join(&members, "lost")];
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
    let _new = join(&members, "new");
    wait_until("the new store has id 3", || members.ctl("store list").contains("\n3, "));
}

#[test]
fn stores_are_given_up_when_none_survives_and_stay_out_when_they_return() {
    let members = Members::new(2);
    let mut programs = members.start_all();
    let ids = [0, 1].map(|number| members.store_of(number));
    members.ctl("upgrade finalize 9");
    let joined = join(&members, "joined");
    wait_until("the store has joined", || members.ctl("store list").matches("Up").count() == 3);
    members.ctl("raw put old value");
    wait_until("it has replicas", || {
        members.list("region").iter().all(|region| stores_of(region).len() == 3)
    });
    stop(joined);
    programs.drain(..).for_each(stop);
    let away = |number: usize| members.home.path().join(format!("away{number}"));
    let first = &members.endpoints()[0];
    let recover = |more: &[&str]| ctl(first, &[&["store", "recover"], more].concat());

    fs::rename(members.store_dir(0), away(0)).unwrap();
    let _first = members.start(0, "--tikv");
    let second = members.start(1, "--tikv");
    let survivor = format!("but store {} runs", ids[1]);
    wait_until("the survivor is named", || recover(&[]).is_err_and(|it| it.contains(&survivor)));
    assert!(recover(&["--yes"]).unwrap_err().contains(&survivor));

    // A store that cannot be opened may still be the last copy.
    stop(second);
    let claim = members.store_dir(1).join("claim");
    let claimed = fs::read(&claim).unwrap();
    fs::write(&claim, "damaged").unwrap();
    let second = members.start(1, "--tikv");
    let ask = |at: usize, method: &str| {
        let request = format!("{method} /pd/api/v1/quorate/recovery");
        exchange(connect(&members.endpoints()[at]), &request, "")
    };
    wait_logged(&members.log(1), "only etcd's API is served");
    wait_until("the recovery waits for it", || ask(0, "GET").contains("may have its files"));
    assert!(ask(1, "GET").contains("the store can't be opened"));

    stop(second);
    fs::write(claim, claimed).unwrap();
    fs::rename(members.store_dir(1), away(1)).unwrap();
    let second = members.start(1, "--tikv");
    let plan = ctl_at_last(first, &["store", "recover"]);
    assert!(plan.contains(&format!("give up for good: {} {} 3\n", ids[0], ids[1])), "{plan}");
    assert!(plan.contains("may lose all keys"), "{plan}");
    assert!(recover(&["3", "--yes"]).unwrap_err().contains("name it as lost too"));
    assert!(ask(0, "POST").contains("name it as lost too"));
    assert_eq!(ctl_at_last(first, &["store", "recover"]), plan, "a plan changes nothing");
    stop(second);
    let second = members.start(1, "");
    assert_eq!(ctl_at_last(first, &["store", "recover"]), plan);
    recover(&["--yes"]).unwrap();
    ctl_at_last(first, &["raw", "put", "new", "value"]);

    // Both return with their files, which together were a majority of the old regions.
    stop(second);
    fs::rename(away(1), members.store_dir(1)).unwrap();
    let _second = members.start(1, "--tikv");
    join(&members, "joined").ended();
    wait_logged(&members.home.path().join("joined.log"), "this store is retired");
    assert_eq!(members.store_of(1), 4);
    assert!(members.store_dir(1).with_extension(format!("retired-{}", ids[1])).exists());
    assert_eq!(members.ctl("raw scan"), "new\nvalue\n");
}

#[test]
fn member_without_its_store_recovers_the_regions_from_a_joined_one() {
    let members = Members::new(1);
    let member = members.start(0, "--tikv");
    let _joined = join(&members, "joined");
    wait_until("the store has joined", || members.ctl("store list").matches("Up").count() == 2);
    wait_until("it has replicas", || members.try_ctl("region move 1 1 2").is_ok());
    for region in members.list("region") {
        members.ctl(&format!("region move {} 1 2", region["id"]));
    }
    members.ctl("raw put kept value");
    stop(member);
    fs::remove_dir_all(members.store_dir(0)).unwrap();
    let _member = members.start(0, "--tikv");
    let plan = members.ctl("store recover");
    assert!(plan.contains("surviving stores: 2\nstores to retire for good: 1\n"), "{plan}");
    members.try_ctl("store recover --yes").unwrap();
    assert_eq!(members.ctl("raw get kept"), "kept\nvalue\n");
}
