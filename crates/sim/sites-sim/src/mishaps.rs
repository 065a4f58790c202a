//! Restores, wrong clocks and full parents, and the findings that a site and a parent report.

use bytes::Bytes;
use quorate_sites::{
    Absorption, Forwarded, KeyWrite, LINK_BATCH_BYTES, PrefixOrder, SiteChange, SiteRefusal,
    SiteSpan, SiteView,
    health::{self, LinkFailure, LinkFault, ParentObservations},
    parent::{self, SilenceWatch},
    room::{self, QuotaUse},
    site,
};
use quorate_test_support::cases;

use crate::{
    cluster::{Cluster, about, grant, revoke},
    restores,
    tests::{enrolment, pair, put, stranded},
};

const DAY_MS: u64 = 86_400_000;

pub(crate) fn sync_repeatedly(site: &mut Cluster, parent: &mut Cluster) {
    (0..8).for_each(|_| site.sync(parent, 1));
}

fn keys(cluster: &Cluster) -> Vec<KeyWrite> {
    cluster.pairs(&SiteSpan::prefix(&Bytes::new()), usize::MAX).0
}

#[test]
fn no_order_after_a_restore_loses_a_value() {
    let (seeds, least) = cases((40, 0), (500, 200));
    let only_copies: usize =
        (0..seeds).map(|seed| restores::run(restores::Plan::new(seed, None)).unwrap()).sum();
    assert!(only_copies > least, "{only_copies}");
    for bug in restores::BUGS {
        assert!(
            (0..500).any(|seed| restores::run(restores::Plan::new(seed, Some(bug))).is_err()),
            "{bug:?}"
        );
    }
}

/// A restored parent that has granted `p/` again, and a site that had changed it after the backup.
fn restored_pair(has_old_rules: bool) -> (Cluster, Cluster) {
    let mut parent = Cluster::default();
    let mut site = Cluster::default();
    site.has_old_rules = has_old_rules;
    let SiteChange::Add(joining) = enrolment("a".into(), 0) else { panic!() };
    site.apply(1, SiteChange::Join(joining.clone()));
    parent.apply(1, SiteChange::Add(quorate_sites::SiteEnrolment { nonce: 7, ..joining }));
    for key in ["p/changed", "p/deleted", "p/same"] {
        put(&mut parent, key, "old");
    }
    let mut restored = parent.restored();
    parent.apply(1, grant("p/", "a", 0));
    sync_repeatedly(&mut site, &mut parent);
    put(&mut site, "p/changed", "new");
    site.change(KeyWrite::delete("p/deleted"), 1).unwrap();
    site.sync(&mut parent, 1);
    put(&mut site, "p/undelivered", "sale");
    restored.apply(1, enrolment("a".into(), 0));
    restored.apply(1, grant("p/", "a", 0));
    (restored, site)
}

fn recover_all(parent: &mut Cluster) {
    parent.apply(1, revoke("p/", true));
    parent.apply(1, SiteChange::Recover(PrefixOrder { is_forced: true, ..about("", "a") }));
}

#[test]
fn grant_of_a_restored_parent_strands_what_it_replaces() {
    for has_old_rules in [false, true] {
        let (mut parent, mut site) = restored_pair(false);
        parent.has_old_rules = has_old_rules;
        let before = keys(&site);
        sync_repeatedly(&mut site, &mut parent);
        assert_eq!(keys(&site), if has_old_rules { keys(&parent) } else { before.clone() });
        assert_eq!(stranded(&parent)[..3], ["new", "", "sale"]);
        assert_eq!(stranded(&parent).len(), 3 + usize::from(has_old_rules));
        assert!(parent::status(&site, 1).kept.is_empty());
        recover_all(&mut parent);
        assert_eq!(keys(&parent), before);
    }
}

#[test]
fn site_below_level_5_withholds_the_load_until_it_can_strand() {
    let (mut parent, mut site) = restored_pair(true);
    let before = keys(&site);
    sync_repeatedly(&mut site, &mut parent);
    assert_eq!(keys(&site), before);
    site.has_old_rules = false;
    sync_repeatedly(&mut site, &mut parent);
    assert_eq!(stranded(&parent), ["new", "sale"]);
    parent.apply(1, SiteChange::Discard(about("", "a")));
    sync_repeatedly(&mut site, &mut parent);
    assert!(site.admit(&"p/k".into(), 1).is_ok());
}

#[test]
fn keys_are_set_aside_a_message_at_a_time_and_within_the_backlog() {
    let (mut parent, mut site) = pair();
    for number in 0..6 {
        site.change(KeyWrite::put(format!("p/{number}"), vec![0; LINK_BATCH_BYTES]), 1).unwrap();
        site.sync(&mut parent, 1);
    }
    let before = keys(&site);
    let mut wiped = Cluster::default();
    wiped.apply(1, enrolment("a".into(), 1));
    wiped.apply(1, grant("p/", "a", 0));
    sync_repeatedly(&mut site, &mut wiped);
    assert_eq!((stranded(&wiped).len(), site::link(&site).unwrap().backlog_writes), (1, 1));
    assert_eq!(parent::status(&site, 1).kept[0].span.start, "p/1\0");
    wiped.apply(1, enrolment("a".into(), 1 << 30));
    sync_repeatedly(&mut site, &mut wiped);
    wiped.apply(1, revoke("p/", true));
    while wiped.apply(1, SiteChange::Recover(about("", "a"))).done > 0 {}
    assert_eq!(keys(&wiped), before);
}

#[test]
fn old_copy_of_a_site_strands_no_stale_value() {
    let (mut parent, mut site) = pair();
    put(&mut site, "p/k", "1");
    site.sync(&mut parent, 1);
    let mut copy = site.clone();
    put(&mut site, "p/k", "2");
    site.sync(&mut parent, 1);
    sync_repeatedly(&mut copy, &mut parent);
    parent.apply(1, SiteChange::Remove(PrefixOrder { is_forced: true, ..about("", "a") }));
    parent.apply(1, enrolment("a".into(), 0));
    parent.apply(1, grant("p/", "a", 0));
    sync_repeatedly(&mut copy, &mut parent);
    assert_eq!((copy.get(b"p/k").unwrap(), stranded(&parent).len()), ("2".into(), 0));
}

#[test]
fn term_ends_by_the_monotonic_clock_only() {
    for has_old_rules in [false, true] {
        let (mut parent, mut site) = pair();
        let mut watch = SilenceWatch::default();
        parent.has_old_rules = has_old_rules;
        watch.observe(&parent, 0);
        watch.observe(&parent, 9_999);
        assert_eq!(watch.ending(&parent, 2 * DAY_MS), None);
        site.sync(&mut parent, 9_000);
        watch.observe(&parent, 10_000);
        assert_eq!(watch.ending(&parent, 2 * DAY_MS), None);
        watch.observe(&parent, 20_000);
        let ending = watch.ending(&parent, 20_000).unwrap();

        let mut renewed = parent.clone();
        site.sync(&mut renewed, 20_000);
        renewed.apply(20_000, ending.clone());
        assert_eq!(renewed.admit(&"p/k".into(), 20_000), Err(SiteRefusal::NotOwner));
        parent.apply(20_000, ending);
        assert!(parent.admit(&"p/k".into(), 20_000).is_ok());
    }
}

#[test]
fn renewal_corrects_times_from_a_clock_that_was_ahead() {
    let (mut parent, mut site) = pair();
    (0..2).for_each(|_| site.sync(&mut parent, 2 * DAY_MS));
    (0..2).for_each(|_| site.sync(&mut parent, 5));
    let record = parent::site(&parent, "a").unwrap();
    assert_eq!((record.renewed_ms, record.complete_ms), (5, 5));
}

/// An exchange with a parent that has a quota of 1,000 bytes for its keys. True if the parent held
/// back the site's batches.
fn sync_within_quota(site: &mut Cluster, parent: &mut Cluster) -> bool {
    let mut request = site::request(site, 1, true, 0).unwrap();
    request.effect = room::backlog_effect(site);
    let used_bytes = keys(parent).iter().map(|pair| pair.bytes() as u64).sum();
    parent.is_full = used_bytes > 1_000;
    let quota = QuotaUse { used_bytes, quota_bytes: 1_000, is_full: parent.is_full };
    let is_held_back = room::admit_batches(parent, &mut request, quota);
    let reply = parent.serve(&request, 1, 0);
    site.apply(1, SiteChange::Absorb(Absorption::of(&request, reply)));
    is_held_back
}

#[test]
fn site_stops_short_of_the_quota_and_its_deletions_get_through() {
    let (mut parent, mut site) = pair();
    parent.apply(1, enrolment("a".into(), 1_600));
    site.sync(&mut parent, 1);
    let write = |number: u8| KeyWrite::put(format!("p/{number:02}"), vec![number; 64]);
    for number in 0..25 {
        site.change(write(number), 1).unwrap();
        assert_eq!(sync_within_quota(&mut site, &mut parent), number >= 9);
    }
    assert_eq!(site.change(write(25), 1), Err(SiteRefusal::BacklogFull));
    site.change(KeyWrite::delete(write(0).key), 1).unwrap();
    assert!(sync_within_quota(&mut site, &mut parent), "one deletion makes no room for 16 puts");
    (1..23).for_each(|number| site.change(KeyWrite::delete(write(number).key), 1).unwrap());
    assert!((0..40).all(|_| !sync_within_quota(&mut site, &mut parent)));
    assert_eq!((keys(&parent), parent.puts.len()), (vec![write(23), write(24)], 25));
}

#[test]
fn only_the_granted_part_of_a_share_is_refused() {
    let (mut parent, _) = pair();
    let mut other = Cluster::site_of(&mut parent, "b", 1);
    parent.apply(1, SiteChange::Share(about("p", "b")));
    other.sync(&mut parent, 1);
    let feed = site::link(&other).unwrap().holdings[0].id;
    let mut refusal = |named: &'static str, written: &'static str| {
        let spans = vec![SiteSpan::prefix(&named.into())];
        let writes = vec![KeyWrite::put(written, "1")];
        let request = Forwarded {
            site: "b".into(),
            prefix: "p".into(),
            feed,
            if_position: None,
            writes,
            spans,
        };
        parent.apply(1, SiteChange::Forward(request)).refusal
    };
    assert_eq!(refusal("pfree", "pfree"), "");
    assert!(refusal("p", "pfree").contains("owned by site a"));
    assert!(refusal("pfree", "p/k").contains("owned by site a"));
}

#[test]
fn site_names_its_troubles() {
    let (mut parent, mut site) = pair();
    parent.apply(1, revoke("p/", true));
    parent.apply(1, grant("p/", "a", 60_000));
    parent.apply(1, enrolment("a".into(), 40));
    sync_repeatedly(&mut site, &mut parent);
    let codes = |site: &Cluster, now_ms, fault: Option<LinkFault>| {
        let failure = fault.map(|fault| LinkFailure { fault, text: "why".into() });
        let mut report = quorate_duties::HealthReport::default();
        health::examine_site(&parent::status(site, now_ms), failure.as_ref(), &mut report);
        report.findings.into_iter().map(|finding| finding.code).collect::<Vec<_>>()
    };
    assert!(codes(&site, 2, Some(LinkFault::Unreachable)).is_empty());
    assert_eq!(codes(&site, 2, Some(LinkFault::Certificate)), ["site-certificate"]);
    assert_eq!(codes(&site, 31_000, None), ["site-cut-off", "site-term-ending"]);
    assert_eq!(codes(&site, 61_000, None), ["site-cut-off", "site-term-over"]);
    put(&mut site, "p/k", "1");
    assert_eq!(codes(&site, 2, Some(LinkFault::HeldBack)), ["site-held-back", "site-backlog-full"]);
    site.sync(&mut parent.restored(), 1);
    assert_eq!(codes(&site, 2, None), ["site-refused", "site-keeps-keys"]);
}

#[test]
fn parent_names_the_troubles_of_its_sites() {
    let (mut parent, mut site) = pair();
    let mut watch = SilenceWatch::default();
    let mut codes = |parent: &Cluster, now_ms, is_full| {
        watch.observe(parent, now_ms);
        let seen = ParentObservations { watch: &watch, is_full, failures: &[] };
        let mut report = quorate_duties::HealthReport::default();
        health::examine_parent(&parent::status(parent, now_ms), seen, &mut report);
        report.findings.into_iter().map(|finding| finding.code).collect::<Vec<_>>()
    };
    assert!(codes(&parent, 1, false).is_empty());
    assert_eq!(codes(&parent, 10_001, false), ["site-cut-off", "site-term-ending"]);
    put(&mut site, "p/k", "1");
    parent.apply(1, revoke("p/", true));
    parent.is_full = true;
    site.sync(&mut parent, 10_002);
    assert_eq!(codes(&parent, 10_002, true), ["site-held-back"]);
    parent.is_full = false;
    site.sync(&mut parent, 10_003);
    assert_eq!(codes(&parent, 10_003, false), ["writes-stranded"]);
}
