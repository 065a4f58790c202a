//! Twins of a member, and the timeline that they split.

use prost::Message as _;
use quorate_archive_target::{Directory, Target, list_all};

use super::timelines::{bootstrapped, history, ledger};
use crate::{
    Goal,
    lineage::{Inventory, Ledger, MemberStart, Refusal},
};

fn start(member: u64, serial: u64, nonce: u64, overlap: u64) -> MemberStart {
    MemberStart { member, serial, nonce, overlap, earlier: Vec::new() }
}

#[test]
fn reply_of_an_earlier_release_tells_no_start() {
    let own = start(1, 5, 7, 1);
    assert_eq!(MemberStart::from_reply(&own.encode_to_vec()), Some(own));
    assert_eq!(MemberStart::from_reply(&[]), None);
}

#[test]
fn twin_is_another_start_of_the_member_that_is_not_earlier() {
    let own = start(1, 5, 7, 1);
    let recorded =
        [own.clone(), start(1, 4, 8, 0), start(2, 6, 8, 0), start(1, 5, 8, 0), start(1, 6, 8, 0)];
    assert_eq!(recorded.map(|it| own.twin(&[it]).is_some()), [false, false, false, true, true]);
}

#[test]
fn twin_of_an_earlier_start_of_the_process_is_found() {
    let own = start(1, 7, 70, 1).after(start(1, 6, 60, 1).after(start(1, 5, 50, 1)));
    let recorded = [(4, 9), (5, 50), (6, 60), (5, 9), (6, 9)];
    let is_twin = |(serial, nonce)| own.twin(&[start(1, serial, nonce, 0)]).is_some();
    assert_eq!(recorded.map(is_twin), [false, false, false, true, true]);
}

#[test]
fn earlier_starts_are_bounded_and_none_becomes_a_twin() {
    // A start that fails to be counted leaves a gap in the serial numbers.
    let all: Vec<_> = (1..2_000).map(|number| start(1, number * 2, number, 1)).collect();
    let own = all.iter().cloned().reduce(|last, next| next.after(last)).unwrap();
    assert_eq!(own.earlier.len(), 1024);
    assert_eq!(own.twin(&all), None);
}

#[test]
fn start_that_is_left_during_the_listing_is_no_twin() {
    let home = tempfile::tempdir().unwrap();
    let target = Directory::new(home.path().to_owned());
    let own = bootstrapped("prod", 1);
    let first = start(1, 1, 10, 1);
    let second = start(1, 2, 20, 1).after(first.clone());
    let overtaken = || {
        Ledger::read(&target).unwrap().put_start(&target, &own, || Some(second.clone())).unwrap();
        Some(first.clone())
    };
    Ledger::read(&target).unwrap().put_start(&target, &own, overtaken).unwrap();
    assert!(!Ledger::read(&target).unwrap().is_split(own.id));
    let starts = [first, second, start(1, 2, 9, 1), start(1, 3, 30, 1)];
    let is_newest = |start: MemberStart| start.is_newest_in(&target, own.id).unwrap();
    assert_eq!(starts.map(is_newest), [false, true, false, false]);
}

#[test]
fn timeline_is_split_once_the_twins_fill_the_overlap_of_two_quorums() {
    let home = tempfile::tempdir().unwrap();
    let target = Directory::new(home.path().to_owned());
    let [own, other] = [1, 2].map(|random| bootstrapped("prod", random));
    let is_split_after = |start: MemberStart| {
        Ledger::read(&target).unwrap().put_start(&target, &own, || Some(start)).unwrap();
        Ledger::read(&target).unwrap().is_split(own.id)
    };
    // The only member that writes here would be enough, but there are three.
    let restarts = [(1, 1), (2, 1), (3, 1), (1, 2)];
    assert!(
        !restarts
            .into_iter()
            .any(|(member, serial)| is_split_after(start(member, serial, serial, 2)))
    );
    let names = list_all(&target, "starts/", "").unwrap();
    let first = format!("starts/{}/0000000000000001-0000000000000002-0000000000000002", own.id);
    assert_eq!((names.len(), &names[0]), (3, &first));
    assert_eq!(
        [1, 1, 2].map(|member| is_split_after(start(member, 1, 9, 2))),
        [false, false, true]
    );
    assert_eq!(start(1, 1, 9, 2).twin(&[start(1, 1, 1, 0)]).unwrap().needed, 1);

    let mut known = ledger(&[&own]);
    known.extend(Ledger::read(&target).unwrap().records().iter().cloned());
    assert!(!known.is_split(other.id));
    let inventory = Inventory { backups: vec![history("own", Some(&own), 1, 9)], ledger: known };
    assert_eq!(inventory.choose(None, Goal::Latest).unwrap_err(), Refusal::Split(own.id));
    assert!(inventory.put_claim(&target, &own).is_err());

    // The name of a damaged record still counts.
    let names = list_all(&target, "timelines/", "").unwrap();
    assert!(names[0].starts_with(&format!("timelines/{}-twin-1-2-", own.id)), "{names:?}");
    target.delete(&names[0]).unwrap();
    target.put(&names[0], "damaged".into()).unwrap();
    assert!(Ledger::read(&target).unwrap().is_split(own.id));
}
