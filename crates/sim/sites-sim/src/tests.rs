//! Small runs of the simulators, and the cases that they do not reach.

use quorate_sites::{
    Absorption, Consistency, FEED_BYTES_MAX, Forwarded, KeyWrite, PREFIX_BYTES_MAX, PrefixOrder,
    SITE_PREFIXES_MAX, SITES_MAX, SiteChange, SiteEnrolment, SiteRefusal, WriteListing, parent,
    site,
};
use quorate_test_support::cases;

use crate::{
    cluster::{Cluster, about, grant, revoke},
    deliveries, dispatch, explorer, histories, operations, restores, scale,
};

#[test]
fn no_explored_state_has_two_owners() {
    for scope in explorer::SCOPES.into_iter().take(cases(1, usize::MAX)) {
        assert!(explorer::explore(scope, None).unwrap() > 500, "{scope:?}");
    }
}

#[test]
fn explorer_detects_every_injected_bug() {
    for bug in explorer::BUGS.into_iter().take(cases(2, usize::MAX)) {
        assert!(explorer::detect(bug).is_some(), "{bug:?}");
    }
}

#[test]
fn histories_keep_every_level() {
    for seed in 0..4 {
        let tally = histories::run(histories::Plan::new(seed, None)).unwrap();
        assert!(tally.len() == 6 && tally.values().all(|count| *count > 20), "{tally:?}");
    }
}

#[test]
fn each_write_is_delivered_or_stranded_once() {
    let run = |seed| {
        deliveries::run(deliveries::Plan::new(seed)).unwrap_or_else(|it| panic!("{seed}: {it}"))
    };
    let puts: usize = (0..40).map(run).sum();
    assert!(puts > 2_000, "{puts}");
}

/// Seeds that have failed.
const FAILED_OPERATIONS: [u64; 4] = [2139, 10_562, 7_101_398, 72_133_021];

#[test]
fn every_prefix_serves_after_an_operators_acts() {
    let run = |seed| {
        operations::run(operations::Plan::new(seed, None))
            .unwrap_or_else(|it| panic!("{seed}: {it}"))
    };
    let remedies: usize = (0..cases(30, 200)).chain(FAILED_OPERATIONS).map(run).sum();
    assert!(remedies > 10, "{remedies}");
}

#[test]
fn operations_detect_every_injected_bug() {
    for bug in operations::BUGS {
        let fails = |seed| operations::run(operations::Plan::new(seed, Some(bug))).is_err();
        assert!((0..300).any(fails), "{bug:?}");
    }
}

#[test]
fn silent_downgrade_of_any_level_is_detected() {
    for level in histories::LEVELS.into_iter().filter(|level| *level != Consistency::Local) {
        assert!(histories::run(histories::Plan::new(0, Some(level))).is_err(), "{level}");
    }
}

/// Shrinks a failing run, and returns the printed command after checking that it fails alike.
fn shrink_and_replay(words: &[&str]) -> String {
    let report = dispatch(words).unwrap_err();
    let (summary, command) = report.split_once("\nreplay it with: quorate-sites-sim ").unwrap();
    let failure = dispatch(&command.split(' ').collect::<Vec<_>>()).unwrap_err();
    assert!(summary.ends_with(&failure), "{report}\n{failure}");
    command.to_owned()
}

fn size(command: &str, option: &str) -> u64 {
    command.split(' ').skip_while(|word| *word != option).nth(1).unwrap().parse().unwrap()
}

#[test]
fn failing_history_shrinks_to_a_command_that_replays_it() {
    let command = shrink_and_replay(&["shrink", "histories", "--downgrade", "Global"]);
    assert!(size(&command, "--steps") < 1_000 && size(&command, "--cuts") == 0, "{command}");
}

#[test]
fn failing_restore_shrinks_to_a_command_that_replays_it() {
    let fails = |seed: &u64| restores::run(restores::Plan::new(*seed, Some(restores::BUGS[0])));
    let seed = (0..500).find(|seed| fails(seed).is_err()).unwrap().to_string();
    let words = ["shrink", "restores", "--seed", &seed, "--mutant", "OverwritesKeptKeys"];
    let command = shrink_and_replay(&words);
    assert!(size(&command, "--writes") < 40 && size(&command, "--steps-after") < 80, "{command}");
}

#[test]
fn cost_of_1000_sites_grows_in_proportion() {
    let (sites, growth_max) = cases((100, 11), (1_000, 105));
    let [few, many] = [10, sites].map(|sites| scale::rows_touched(sites).unwrap());
    assert!(many <= few * growth_max, "{few} rows, then {many}");
}

/// A parent, and a site `a` that owns `p/`.
pub(crate) fn pair() -> (Cluster, Cluster) {
    let mut parent = Cluster::default();
    let mut site = Cluster::site_of(&mut parent, "a", 1);
    parent.apply(1, grant("p/", "a", 10_000));
    (0..2).for_each(|_| site.sync(&mut parent, 1));
    (parent, site)
}

pub(crate) fn put(cluster: &mut Cluster, key: &'static str, value: &'static str) {
    cluster.change(KeyWrite::put(key, value), 1).unwrap();
}

pub(crate) fn stranded(parent: &Cluster) -> Vec<bytes::Bytes> {
    let listing = WriteListing { site: "a".into(), ..WriteListing::default() };
    let writes = parent::stranded_writes(parent, &listing).unwrap().writes;
    writes.into_iter().map(|write| write.value).collect()
}

pub(crate) fn enrolment(name: String, backlog_bytes_max: u64) -> SiteChange {
    SiteChange::Add(SiteEnrolment { name, nonce: 8, is_insecure: None, backlog_bytes_max })
}

#[test]
fn recovery_spares_newer_data() {
    let (mut parent, mut site) = pair();
    for (key, value) in [("p/kept", "1"), ("p/kept", "2"), ("p/newer", "3")] {
        put(&mut site, key, value);
    }
    parent.apply(1, revoke("p/", true));
    put(&mut parent, "p/newer", "parent");
    site.sync(&mut parent, 1);
    assert_eq!(stranded(&parent), ["1", "2", "3"]);
    assert!(parent.apply(1, SiteChange::Remove(about("", "a"))).refusal.contains("stranded"));
    let outcome = parent.apply(1, SiteChange::Recover(about("", "a")));
    assert_eq!((outcome.done, outcome.kept), (1, 1));
    assert_eq!(
        [b"p/kept".as_slice(), b"p/newer"].map(|key| parent.get(key).unwrap()),
        ["2", "parent"]
    );
    parent.apply(1, SiteChange::Recover(PrefixOrder { is_forced: true, ..about("", "a") }));
    assert_eq!((parent.get(b"p/newer").unwrap(), stranded(&parent).len()), ("3".into(), 0));
}

#[test]
fn site_that_died_during_its_delivery_holds_up_no_recovery() {
    let (mut parent, mut site) = pair();
    put(&mut site, "p/1", "1");
    put(&mut site, "p/2", "2");
    parent.apply(1, revoke("p/", true));
    parent.serve(&site::request(&site, 1, true, 0).unwrap(), 1, 0);
    assert!(parent.apply(2, SiteChange::Recover(about("", "a"))).refusal.contains("delivering"));
    assert_eq!(parent.apply(60_000, SiteChange::Recover(about("", "a"))).done, 1);
}

#[test]
fn rolled_back_site_is_refused_and_its_writes_are_stranded() {
    let (mut parent, mut site) = pair();
    let mut copy = site.clone();
    put(&mut site, "p/k", "1");
    site.sync(&mut parent, 1);
    put(&mut copy, "p/k", "2");
    (0..2).for_each(|_| copy.sync(&mut parent, 1));
    assert!(site::link(&copy).unwrap().refusal.contains("other data"));
    assert_eq!(copy.admit(&"p/k".into(), 1), Err(SiteRefusal::NotGiven));
    parent.apply(1, SiteChange::Remove(PrefixOrder { is_forced: true, ..about("", "a") }));
    parent.apply(1, enrolment("a".into(), 0));
    (0..2).for_each(|_| copy.sync(&mut parent, 1));
    assert_eq!((parent.get(b"p/k").unwrap(), stranded(&parent)), ("1".into(), vec!["2".into()]));
}

#[test]
fn restored_parent_strands_writes_of_an_epoch_that_it_issues_again() {
    let (_, mut site) = pair();
    put(&mut site, "p/k", "old");
    let mut restored = Cluster::default();
    restored.apply(1, enrolment("a".into(), 0));
    restored.apply(1, grant("p/", "a", 10_000));
    (0..3).for_each(|_| site.sync(&mut restored, 1));
    assert_eq!((restored.get(b"p/k"), stranded(&restored)), (None, vec!["old".into()]));
    restored.apply(1, SiteChange::Discard(about("", "a")));
    crate::mishaps::sync_repeatedly(&mut site, &mut restored);
    put(&mut site, "p/k", "new");
    site.sync(&mut restored, 1);
    assert_eq!(restored.get(b"p/k").unwrap(), "new");
}

#[test]
fn site_keeps_its_keys_from_a_parent_that_does_not_know_it() {
    let (mut parent, mut site) = pair();
    put(&mut site, "p/k", "1");
    site.sync(&mut parent, 1);
    let mut restored = Cluster::default();
    site.sync(&mut restored, 1);
    assert_eq!(site.admit(&"p/k".into(), 1), Err(SiteRefusal::NotGiven));
    restored.apply(1, enrolment("a".into(), 0));
    (0..3).for_each(|_| site.sync(&mut restored, 1));
    assert_eq!(site.get(b"p/k"), Some("1".into()));
}

#[test]
fn site_that_dialled_another_cluster_serves_again_with_all_its_writes() {
    [false, true].into_iter().for_each(dial_another_cluster);
}

fn dial_another_cluster(is_old_site: bool) {
    let (mut parent, mut site) = pair();
    site.is_below_level_8 = is_old_site;
    for value in ["1", "2", "3", "4"] {
        put(&mut site, "p/k", value);
    }
    site.sync(&mut Cluster::default(), 1);
    // Each exchange delivers one write.
    for _ in 0..6 {
        let request = site::request(&site, 1, true, 0).unwrap();
        let reply = parent.serve(&request, 1, 1_000);
        site.apply(1, SiteChange::Absorb(Absorption::of(&request, reply)));
        if site.admit(&"p/k".into(), 1).is_ok() {
            assert_eq!(site.get(b"p/k"), Some("4".into()));
        }
    }
    put(&mut site, "p/k", "5");
    site.sync(&mut parent, 1);
    assert_eq!(parent.puts, ["1", "2", "3", "4", "5"]);
}

#[test]
fn full_backlog_refuses_writes_until_it_is_delivered() {
    let (mut parent, mut site) = pair();
    parent.apply(1, enrolment("a".into(), 1));
    site.sync(&mut parent, 1);
    for value in ["1", "2"] {
        put(&mut site, "p/k", value);
        assert_eq!(site.change(KeyWrite::delete("p/k"), 1), Err(SiteRefusal::BacklogFull));
        site.sync(&mut parent, 1);
    }
    assert_eq!(parent.puts, ["1", "2"]);
}

#[test]
fn cache_behind_its_feed_is_loaded_again() {
    let (mut parent, mut site) = pair();
    put(&mut parent, "c/gone", "1");
    parent.apply(1, SiteChange::Share(about("c/", "a")));
    site.sync(&mut parent, 1);
    let loaded_in = |site: &Cluster| site::link(site).unwrap().holdings[0].load_round;
    let first = loaded_in(&site);
    parent.change(KeyWrite::delete("c/gone"), 1).unwrap();
    for number in 0..=FEED_BYTES_MAX >> 20 {
        parent.change(KeyWrite::put(format!("c/{number}"), vec![0; 1 << 20]), 1).unwrap();
    }
    (0..7).for_each(|_| site.sync(&mut parent, 1));
    assert!(
        loaded_in(&site) > first && site.get(b"c/gone").is_none() && site.get(b"c/4").is_some()
    );
}

#[test]
fn site_writes_only_what_it_was_given() {
    let (mut parent, site) = pair();
    parent.apply(1, SiteChange::Share(about("c/", "a")));
    let writes = vec![KeyWrite::put("other", "1")];
    let forwarded =
        Forwarded { site: "a".into(), prefix: "c/".into(), feed: 2, writes, ..Default::default() };
    assert!(parent.apply(1, SiteChange::Forward(forwarded)).refusal.contains("may not write"));
    assert_eq!(site.admit(&"other".into(), 1), Err(SiteRefusal::NotGiven));
}

#[test]
fn sites_and_prefixes_are_bounded() {
    let (mut parent, _) = pair();
    let mut refusal = |change| parent.apply(1, change).refusal;
    assert!(refusal(grant(vec![b'x'; PREFIX_BYTES_MAX + 1], "a", 0)).contains("256 bytes"));
    assert!(refusal(grant("p/q", "a", 0)).contains("overlaps"));
    (1..SITE_PREFIXES_MAX)
        .for_each(|number| assert_eq!(refusal(grant(format!("{number}/"), "a", 0)), ""));
    assert!(refusal(grant("more/", "a", 0)).contains("at most 64"));
    (1..SITES_MAX).for_each(|number| assert_eq!(refusal(enrolment(number.to_string(), 0)), ""));
    assert!(refusal(enrolment("more".into(), 0)).contains("at most 10000"));
}
