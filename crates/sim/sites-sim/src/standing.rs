//! Grants that outlast their term, and prefixes that stay closed while writes are stranded.

use prost::Message;
use quorate_duties::HealthReport;
use quorate_sites::{
    Absorption, KeyWrite, PrefixGrant, PrefixHolding, PrefixOrder, SiteChange, SiteSpace, SiteSpan,
    SiteView, capture, health, locate, parent, site,
};

use crate::{
    cluster::{Cluster, about, grant, revoke},
    mishaps::sync_repeatedly,
    tests::{enrolment, pair, put, stranded},
};

const LATER_MS: u64 = 60_000;

/// A grant that has lapsed, with `p/k` in the site's backlog and `p/old` at both.
fn lapsed_pair() -> (Cluster, Cluster) {
    let (mut parent, mut site) = pair();
    put(&mut site, "p/old", "1");
    site.sync(&mut parent, 1);
    put(&mut site, "p/k", "sale");
    parent.apply(LATER_MS, SiteChange::Expire(()));
    (parent, site)
}

fn state(parent: &Cluster) -> Option<&'static str> {
    parent::status(parent, 1).grants.first().map(PrefixGrant::state)
}

fn serves(site: &Cluster, key: &'static str) -> bool {
    locate(site, &[SiteSpan::key(&key.into())], Some(1)).is_ok()
}

fn codes(site: &Cluster, now_ms: u64) -> Vec<String> {
    let mut report = HealthReport::default();
    health::examine_site(&parent::status(site, now_ms), None, &mut report);
    report.findings.into_iter().map(|finding| finding.code).collect()
}

fn overwrite(parent: &mut Cluster) {
    parent.apply(1, SiteChange::Recover(PrefixOrder { is_forced: true, ..about("", "a") }));
}

#[test]
fn lapsed_grant_resumes_with_its_backlog_and_a_new_term() {
    for renews in [false, true] {
        let (mut parent, mut site) = lapsed_pair();
        site.is_below_level_8 = renews;
        assert_eq!(state(&parent), Some("lapsed"));
        assert!(parent.admit(&"p/k".into(), 1).is_ok());
        assert!(!parent::has_expired_grants(&parent, LATER_MS));
        // Neither other keys nor a repeated order count.
        put(&mut parent, "q/k", "1");
        parent.apply(1, grant("p/", "a", 10_000));
        parent.serve(&site::request(&site, LATER_MS, renews, 1_000).unwrap(), LATER_MS, 0);
        assert_eq!((parent.get(b"p/k").unwrap(), stranded(&parent).len()), ("sale".into(), 0));
        assert!(!parent::has_expired_grants(&parent, LATER_MS + 1));
        assert_eq!(parent::site(&parent, "a").unwrap().ended, []);
        site.sync(&mut parent, LATER_MS);
        assert!(site.admit(&"p/k".into(), LATER_MS).is_ok());
    }
}

#[test]
fn lapsed_grant_is_not_ended_again() {
    let (parent, _) = lapsed_pair();
    let mut watch = parent::SilenceWatch::default();
    watch.observe(&parent, 0);
    watch.observe(&parent, LATER_MS);
    assert_eq!(watch.ending(&parent, LATER_MS), None);
}

#[test]
fn compacted_deletion_contests_a_lapsed_grant_until_an_operator_decides() {
    for is_old_site in [false, true] {
        let (mut parent, mut site) = lapsed_pair();
        site.is_below_level_8 = is_old_site;
        parent.change(KeyWrite::delete("p/old"), 1).unwrap();
        parent.compacted = i64::MAX;
        sync_repeatedly(&mut site, &mut parent);
        assert_eq!((state(&parent), stranded(&parent)), (Some("contested"), vec!["sale".into()]));
        assert!(!serves(&site, "p/k") && site.get(b"p/old").is_some());
        let expected = ["site-grant-lapsed", "writes-stranded"];
        assert_eq!(codes(&site, 1), expected[..if is_old_site { 0 } else { 2 }]);
        let request = site::request(&site, 1, false, 0).unwrap();
        assert!(!parent.serve(&request, 1, 0).has_news(&request));

        parent.apply(1, grant("p/", "a", 10_000));
        sync_repeatedly(&mut site, &mut parent);
        assert_eq!((state(&parent), serves(&site, "p/k")), (Some("withheld"), false));
        assert_eq!(parent.apply(1, SiteChange::Recover(about("", "a"))).done, 1);
        sync_repeatedly(&mut site, &mut parent);
        assert_eq!((site.get(b"p/k").unwrap(), site.get(b"p/old")), ("sale".into(), None));
        assert!(serves(&site, "p/k") && codes(&site, 1).is_empty());
    }
}

#[test]
fn orders_end_a_lapsed_grant_at_once_and_recovery_counts_from_the_lapse() {
    let orders = [revoke("p/", false), grant("p/", "b", 0), SiteChange::Remove(about("", "a"))];
    for (order, owner) in orders.into_iter().zip([None, Some("b"), None]) {
        let (mut parent, _) = lapsed_pair();
        Cluster::site_of(&mut parent, "b", 1);
        assert_eq!(parent.apply(1, order).refusal, "");
        assert_eq!(parent::status(&parent, 1).grants.first().map(|it| &*it.site), owner);
    }
    let (mut parent, mut site) = lapsed_pair();
    put(&mut parent, "p/k", "newer");
    parent.apply(1, revoke("p/", false));
    site.sync(&mut parent, 1);
    assert_eq!(parent.apply(1, SiteChange::Recover(about("", "a"))).kept, 1);
}

#[test]
fn overlapping_order_ends_a_lapsed_grant_and_strands_its_backlog() {
    for (order, granted) in [
        (grant("p/x", "b", 0), &["p/x"][..]),
        (grant("p", "b", 0), &["p"]),
        (grant("p/x", "a", 0), &["p/x"]),
        (SiteChange::Share(about("p/x", "a")), &[]),
    ] {
        let (mut parent, mut site) = lapsed_pair();
        Cluster::site_of(&mut parent, "b", 1);
        assert_eq!(parent.apply(1, order).refusal, "");
        let grants = parent::status(&parent, 1).grants;
        assert_eq!(grants.iter().map(|it| &it.prefix).collect::<Vec<_>>(), Vec::from_iter(granted));
        sync_repeatedly(&mut site, &mut parent);
        assert!(!serves(&site, "p/k"));
        assert_eq!(stranded(&parent), ["sale"]);
    }
}

#[test]
fn lapsed_grant_outlasts_a_refused_order_and_another_sites_share() {
    let (mut parent, _) = lapsed_pair();
    Cluster::site_of(&mut parent, "b", 1);
    assert_eq!(parent.apply(1, grant("pq/", "b", 0)).refusal, "");
    assert!(parent.apply(1, grant("p", "a", 0)).refusal.contains("revoke it first"));
    assert_eq!(parent.apply(1, SiteChange::Share(about("p/x", "b"))).refusal, "");
    assert!(parent.apply(1, SiteChange::Share(about("p", "a"))).refusal.contains("disjoint"));
    assert_eq!(state(&parent), Some("lapsed"));
}

#[test]
fn lapse_ends_a_handover_but_not_a_change_of_the_term() {
    for (order, expected) in [(revoke("p/", false), None), (grant("p/", "a", 0), Some("lapsed"))] {
        let (mut parent, mut site) = pair();
        put(&mut site, "p/k", "1");
        parent.apply(1, order);
        parent.apply(LATER_MS, SiteChange::Expire(()));
        assert_eq!(state(&parent), expected);
        sync_repeatedly(&mut site, &mut parent);
        assert_eq!(serves(&site, "p/k"), expected.is_some());
        assert_eq!(stranded(&parent).is_empty(), expected.is_some());
    }
}

#[test]
fn release_does_not_decide_a_contested_grant() {
    let (mut parent, mut site) = pair();
    parent.apply(1, grant("p/", "a", 20_000));
    site.sync(&mut parent, 1);
    parent.apply(LATER_MS, SiteChange::Expire(()));
    put(&mut parent, "p/k", "1");
    sync_repeatedly(&mut site, &mut parent);
    assert_eq!(state(&parent), Some("contested"));
}

#[test]
fn site_reports_a_grant_that_an_earlier_parent_has_let_expire() {
    for (is_old_parent, now_ms, is_reported) in
        [(true, LATER_MS, true), (true, 1, false), (false, LATER_MS, false)]
    {
        let (mut parent, mut site) = pair();
        parent.is_below_level_8 = is_old_parent;
        parent.apply(LATER_MS, SiteChange::Expire(()));
        assert_eq!(state(&parent).is_none(), is_old_parent);
        parent.apply(1, revoke("p/", true));
        (0..2).for_each(|_| site.sync(&mut parent, now_ms));
        assert_eq!(codes(&site, now_ms) == ["site-grant-lapsed"], is_reported);
        parent.apply(1, grant("p/", "a", 0));
        site.sync(&mut parent, now_ms);
        assert!(codes(&site, now_ms).is_empty());
    }
}

/// A parent that has lost the site's write of `p/k`, and gives the prefix to the site again.
fn restored_pair(order: SiteChange) -> (Cluster, Cluster) {
    let (mut parent, mut site) = pair();
    put(&mut site, "p/k", "10");
    site.sync(&mut parent, 1);
    let mut restored = parent.restored();
    put(&mut site, "p/k", "20");
    site.sync(&mut parent, 1);
    restored.apply(1, enrolment("a".into(), 0));
    restored.apply(1, order);
    (restored, site)
}

#[test]
fn prefix_stays_closed_until_its_set_aside_values_are_decided() {
    for order in [grant("p/", "a", 0), SiteChange::Share(about("p/", "a"))] {
        for (is_old_site, recovers) in [(false, false), (false, true), (true, false), (true, true)]
        {
            let (mut parent, mut site) = restored_pair(order.clone());
            site.is_below_level_8 = is_old_site;
            for _ in 0..8 {
                site.sync(&mut parent, 1);
                assert!(!serves(&site, "p/k"));
                assert!(is_old_site || site.get(b"p/k").unwrap() == "20");
            }
            assert_eq!(codes(&site, 1).contains(&"site-prefix-withheld".into()), !is_old_site);
            if recovers {
                overwrite(&mut parent);
            }
            parent.apply(1, SiteChange::Discard(about("", "a")));
            sync_repeatedly(&mut site, &mut parent);
            assert!(serves(&site, "p/k"));
            assert_eq!(site.get(b"p/k").unwrap(), if recovers { "20" } else { "10" });
        }
    }
}

#[test]
fn prefix_stays_closed_while_a_full_parent_holds_its_values_back() {
    for order in [grant("p/", "a", 0), SiteChange::Share(about("p/", "a"))] {
        for is_old_site in [false, true] {
            let (mut parent, mut site) = restored_pair(order.clone());
            site.is_below_level_8 = is_old_site;
            parent.is_full = true;
            sync_repeatedly(&mut site, &mut parent);
            assert!(!serves(&site, "p/k") && stranded(&parent).is_empty());
            assert!(parent::status(&parent, 1).grants.iter().all(|grant| grant.is_closed));
        }
    }
}

#[test]
fn stranded_writes_of_another_site_keep_only_their_prefix_closed() {
    let (mut parent, mut site) = pair();
    let mut other = Cluster::site_of(&mut parent, "b", 1);
    put(&mut site, "p/k", "1");
    parent.apply(1, revoke("p/", true));
    site.sync(&mut parent, 1);
    parent.apply(1, grant("p/", "b", 0));
    parent.apply(1, grant("q/", "b", 0));
    sync_repeatedly(&mut other, &mut parent);
    assert_eq!(["p/k", "q/k"].map(|key| serves(&other, key)), [false, true]);
    assert_eq!(parent::status(&parent, 1).grants[0].withheld_for, "a");
    parent.apply(1, SiteChange::Recover(about("", "a")));
    sync_repeatedly(&mut other, &mut parent);
    assert!(serves(&other, "p/k") && other.get(b"p/k").is_some());
}

#[test]
fn keys_that_another_site_still_keeps_hold_a_grant_until_they_are_fetched_or_given_up() {
    let fetch = SiteChange::Share(about("p/", "a"));
    let give_up = [SiteChange::Discard(about("p/", "a")), SiteChange::Remove(about("", "a"))];
    for order in give_up.into_iter().chain([fetch.clone()]) {
        let (mut parent, mut site) = restored_pair(revoke("p/", true));
        let mut other = Cluster::site_of(&mut parent, "b", 1);
        sync_repeatedly(&mut site, &mut parent);
        assert_eq!(parent.row(b"wa").unwrap(), b"\x0a\x01a\x12\x08\x0a\x02p/\x12\x02p0"[..]);
        parent.apply(1, grant("p/", "b", 0));
        parent.apply(1, grant("q/", "b", 0));
        overwrite(&mut parent);
        sync_repeatedly(&mut other, &mut parent);
        assert_eq!(["p/k", "q/k"].map(|key| serves(&other, key)), [false, true]);
        parent.apply(1, order.clone());
        for is_full in [true, false].into_iter().filter(|_| order == fetch) {
            parent.is_full = is_full;
            sync_repeatedly(&mut site, &mut parent);
            sync_repeatedly(&mut other, &mut parent);
            assert!(!serves(&other, "p/k"));
        }
        overwrite(&mut parent);
        sync_repeatedly(&mut other, &mut parent);
        assert!(serves(&other, "p/k") && parent.row(b"wa").is_none());
        assert_eq!(other.get(b"p/k").unwrap(), if order == fetch { "20" } else { "10" });
    }
}

#[test]
fn old_copy_of_a_parent_closes_a_running_grant_for_a_recovery() {
    let (mut parent, mut site) = pair();
    let mut copy = parent.clone();
    parent.apply(1, revoke("p/", false));
    sync_repeatedly(&mut site, &mut parent);
    put(&mut parent, "p/k", "only copy");
    parent.apply(1, grant("p/", "a", 0));
    sync_repeatedly(&mut site, &mut parent);
    sync_repeatedly(&mut site, &mut copy);
    assert_eq!((state(&copy), serves(&site, "p/k")), (Some("withheld"), false));
    overwrite(&mut copy);
    sync_repeatedly(&mut site, &mut copy);
    assert!(serves(&site, "p/k") && site.get(b"p/k").is_some());
}

#[test]
fn lease_that_ends_during_a_load_deletes_nothing_at_the_parent() {
    for is_old_site in [false, true] {
        let (mut parent, mut site) = lapsed_pair();
        site.is_below_level_8 = is_old_site;
        put(&mut parent, "p/old", "newer");
        parent.apply(1, grant("p/", "a", 0));
        sync_repeatedly(&mut site, &mut parent);
        site.write(&[KeyWrite::delete("p/old")]);
        capture(&mut site, vec![KeyWrite::delete("p/old")]);
        assert_eq!(site.backlog().len(), 1);
        sync_repeatedly(&mut site, &mut parent);
        assert_eq!(parent.get(b"p/old").unwrap(), "newer");
    }
}

#[test]
fn lagging_cache_loads_again_while_the_backlog_waits() {
    let (mut parent, mut site) = pair();
    parent.apply(1, SiteChange::Share(about("c/", "a")));
    sync_repeatedly(&mut site, &mut parent);
    put(&mut site, "p/k", "1");
    parent.limits.feed_bytes = 0;
    put(&mut parent, "c/k", "1");
    parent.is_full = true;
    sync_repeatedly(&mut site, &mut parent);
    assert!(serves(&site, "c/k") && site.get(b"c/k").is_some());
}

#[test]
fn late_writes_neither_close_a_running_grant_nor_are_recovered_under_it() {
    // A stranded write of the owner, and a value that another site sets aside.
    let (mut parent, mut site) = pair();
    put(&mut site, "p/k", "1");
    parent.is_below_level_8 = true;
    parent.apply(1, revoke("p/", true));
    parent.apply(1, grant("p/", "a", 0));
    parent.is_below_level_8 = false;
    site.sync(&mut parent, 1);
    let (mut restored, mut former) = restored_pair(SiteChange::Share(about("p/", "a")));
    let mut other = Cluster::site_of(&mut restored, "b", 1);
    restored.apply(1, grant("p/", "b", 0));
    sync_repeatedly(&mut other, &mut restored);
    sync_repeatedly(&mut former, &mut restored);
    for mut parent in [parent, restored] {
        overwrite(&mut parent);
        assert!(!parent::status(&parent, 1).grants[0].is_closed);
        assert_eq!(stranded(&parent).len(), 1);
    }
}

#[test]
fn load_ends_only_after_the_parent_has_committed_the_opening() {
    let (mut parent, mut site) = pair();
    parent.apply(1, grant("q/", "a", 0));
    site.sync(&mut parent, 1);
    let mut last_page = |renews| {
        let request = site::request(&site, 1, renews, 0).unwrap();
        parent.serve(&request, 1, usize::MAX).offers.pop().unwrap().page
    };
    assert_eq!([false, true].map(|renews| last_page(renews).is_some()), [false, true]);
}

#[test]
fn owner_is_not_held_up_by_its_own_kept_keys() {
    let (mut parent, mut site) = pair();
    parent.apply(1, grant("q/", "a", 0));
    site.sync(&mut parent, 1);
    let mut request = site::request(&site, 1, true, 0).unwrap();
    request.kept.push(SiteSpan::prefix(&"q/".into()));
    parent.put_row(b"wa", b"\x0a\x01a\x12\x08\x0a\x02q/\x12\x02q0");
    parent.serve(&request, 1, 0);
    assert!(!parent::status(&parent, 1).grants[1].is_closed);
}

#[test]
fn site_shows_no_older_value_while_its_backlog_is_stranded_bit_by_bit() {
    let (mut parent, mut site) = pair();
    for value in ["1", "2", "3", "4"] {
        put(&mut site, "p/k", value);
    }
    parent.apply(1, revoke("p/", true));
    parent.apply(1, grant("p/", "a", 0));
    let mut full = parent.clone();
    full.is_full = true;
    for mut parent in [parent, full] {
        let mut site = site.clone();
        for _ in 0..8 {
            let request = site::request(&site, 1, true, 0).unwrap();
            let reply = parent.serve(&request, 1, 1_000);
            site.apply(1, SiteChange::Absorb(Absorption::of(&request, reply)));
            assert_eq!((site.get(b"p/k"), serves(&site, "p/k")), (Some("4".into()), false));
        }
    }
}

#[test]
fn expired_grant_is_not_reported_after_a_handover_or_under_another_enrolment() {
    for is_revoked in [false, true] {
        let (mut parent, mut site) = pair();
        parent.is_below_level_8 = true;
        if is_revoked {
            parent.apply(1, revoke("p/", false));
            site.sync(&mut parent, 1);
        }
        parent.apply(LATER_MS, SiteChange::Expire(()));
        site.sync(&mut parent, LATER_MS);
        assert_eq!(site::link(&site).unwrap().expired.is_empty(), is_revoked);
        site.sync(&mut Cluster::default(), LATER_MS);
        assert_eq!(site::link(&site).unwrap().expired, []);
    }
}

#[test]
fn parent_below_level_8_strands_the_backlog_of_an_earlier_enrolment() {
    let (_, mut site) = pair();
    put(&mut site, "p/k", "old");
    let mut restored = Cluster::default();
    restored.is_below_level_8 = true;
    restored.apply(1, enrolment("a".into(), 0));
    restored.apply(1, grant("p/", "a", 0));
    sync_repeatedly(&mut site, &mut restored);
    assert_eq!((restored.get(b"p/k"), stranded(&restored)), (None, vec!["old".into()]));
}

#[test]
fn clusters_below_level_8_store_no_new_field() {
    let (mut parent, mut site) = lapsed_pair();
    site.is_below_level_8 = true;
    put(&mut parent, "p/k", "1");
    sync_repeatedly(&mut site, &mut parent);
    parent.apply(1, grant("p/", "a", 0));
    sync_repeatedly(&mut site, &mut parent);
    let link = site::link(&site).unwrap();
    let PrefixHolding { is_contested, withheld_for, awaited_seq, has_skipped_pages, .. } =
        link.holdings[0].clone();
    assert_eq!(
        (is_contested, &*withheld_for, awaited_seq, has_skipped_pages),
        (false, "", None, false)
    );
    assert_eq!(link.stranded_writes, 0);

    let (mut parent, mut site) = restored_pair(revoke("p/", true));
    parent.is_below_level_8 = true;
    sync_repeatedly(&mut site, &mut parent);
    assert_eq!(parent.row(b"wa"), None);
    parent.apply(1, grant("p/", "a", 0));
    sync_repeatedly(&mut site, &mut parent);
    assert_eq!((state(&parent), serves(&site, "p/k")), (Some("active"), true));
}

#[test]
fn fields_of_level_8_keep_their_bytes() {
    let grant = PrefixGrant {
        is_lapsed: true,
        is_contested: true,
        is_closed: true,
        withheld_for: "a".into(),
        ..PrefixGrant::default()
    };
    assert_eq!(grant.encode_to_vec(), b"\x50\x01\x58\x01\x60\x01\x6a\x01a");
    let held = PrefixHolding {
        is_contested: true,
        withheld_for: "a".into(),
        awaited_seq: Some(0),
        has_skipped_pages: true,
        ..PrefixHolding::default()
    };
    assert_eq!(held.encode_to_vec(), b"\x60\x01\x6a\x01a\x70\x00\x78\x01");
    let link = quorate_sites::LinkState {
        stranded_writes: 2,
        expired: vec![PrefixHolding::default()],
        ..Default::default()
    };
    assert!(link.encode_to_vec().ends_with(b"\xf0\x01\x02\xfa\x01\x00"));
}
