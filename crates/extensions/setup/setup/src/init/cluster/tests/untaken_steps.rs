//! Runs of `init` after an earlier one whose steps were never taken.

use super::*;

#[test]
fn host_that_never_left_keeps_its_own_settings() {
    for (members, quota) in [("a b c d", "9GiB"), ("a b c", "8GiB")] {
        let prod = Directory::new("a b c d", Mode::Raft);
        prod.replace("hosts/d/quorate.yaml", "8GiB", "9GiB");
        prod.with_hosts("a b c").steps("a b c d");
        prod.with_hosts("a b c d").steps(members);
        assert_has(&prod.read("hosts/d/quorate.yaml"), quota);
    }
}

#[test]
fn retirement_under_bft_is_taken_back_until_its_steps() {
    for (members, is_refused) in [("a b c d e", false), ("a b c d", true)] {
        let prod = Directory::new("a b c d e", Mode::Bft);
        prod.with_hosts("a b c d").steps("a b c d e");
        let steps = prod.with_hosts("a b c d e").steps(members);
        assert_eq!(steps.contains("no name returns"), is_refused, "{steps}");
    }
}

#[test]
fn abandoned_restore_skips_no_round_of_a_new_ca() {
    let prod = Directory::new("a b c", Mode::Raft);
    let restore = Act::Restore { source: String::new(), goal: Vec::new(), mark: "mark".into() };
    prod.edit(|it| it.authorities = 2..=2).script(&restore, running("a b c")).unwrap();
    assert_has(&prod.steps("a b c"), "stopping all members");
    assert_has(&prod.run(&Act::Renew { days: None }, running("a b c")), "stopping all members");
    let minority = Observation { cluster: None, ..running("a- b- c") };
    assert_has(&prod.run(&Act::Update, minority), "stopping all members");
    assert_has(&prod.run(&Act::Update, Observation::default()), "on a --update --no-restart");
}

#[test]
fn no_member_restarts_before_the_others_are_seen_to_serve() {
    let prod = Directory::new("a b c", Mode::Raft);
    let script = prod.with_hosts("a b d").script(&Act::Update, running("a b c")).unwrap();
    let calls: Vec<_> = script.lines().filter_map(|it| Some(it.split_once("/on ")?.1)).collect();
    assert_eq!(calls[..3], ["b --is-serving", "c@10.0.0.3 --is-serving", "a --update"]);
}
