//! The guards of ownership and of stored writes that only a late or wrong message reaches.

use quorate_sites::{
    Forwarded, KeyLocation, KeyWrite, LapsedGrants, PrefixOrder, SilentGrant, SiteChange,
    SiteEnrolment, SiteRefusal, SiteSpan, SiteView, SyncRequest, locate, parent,
    room::{self, QuotaUse},
    site,
};

use crate::{
    cluster::{Cluster, about, grant, revoke},
    mishaps::sync_repeatedly,
    tests::{enrolment, pair, put, stranded},
};

fn request(site: &Cluster) -> SyncRequest {
    site::request(site, 1, true, usize::MAX).unwrap()
}

fn remove_by_force(name: &str) -> SiteChange {
    SiteChange::Remove(PrefixOrder { is_forced: true, ..about("", name) })
}

fn owner(parent: &Cluster) -> Option<String> {
    parent::status(parent, 1).grants.pop().map(|grant| grant.site)
}

#[test]
fn request_of_another_enrolment_or_incarnation_changes_nothing() {
    let (mut parent, mut site) = pair();
    put(&mut site, "p/k", "1");
    let before = parent::site(&parent, "a");
    for late in [
        SyncRequest { nonce: 99, ..request(&site) },
        SyncRequest { incarnation: 99, ..request(&site) },
    ] {
        let reply = parent.serve(&late, 5_000, usize::MAX);
        assert!(!reply.is_bound && reply.offers.is_empty());
        assert_eq!(parent::site(&parent, "a"), before);
    }
}

#[test]
fn late_release_does_not_end_the_next_grant() {
    let (mut parent, mut site) = pair();
    parent.apply(1, revoke("p/", false));
    site.sync(&mut parent, 1);
    let release = request(&site);
    sync_repeatedly(&mut site, &mut parent);
    parent.apply(1, grant("p/", "a", 0));
    sync_repeatedly(&mut site, &mut parent);
    parent.apply(1, revoke("p/", false));
    parent.serve(&release, 1, 0);
    assert_eq!(owner(&parent).unwrap(), "a");
}

#[test]
fn late_lapse_does_not_end_the_next_grant() {
    let (mut parent, site) = pair();
    let silent = SilentGrant {
        prefix: "p/".into(),
        epoch: request(&site).holdings[0].id,
        renewals: parent::site(&parent, "a").unwrap().renewals,
    };
    parent.apply(1, revoke("p/", true));
    parent.apply(1, grant("p/", "a", 10_000));
    parent.apply(1, SiteChange::Lapse(LapsedGrants { grants: vec![silent] }));
    assert_eq!(owner(&parent).unwrap(), "a");
}

#[test]
fn site_cannot_release_the_grant_of_another() {
    let (mut parent, site) = pair();
    let other = Cluster::site_of(&mut parent, "b", 1);
    parent.apply(1, revoke("p/", false));
    let mut holdings = request(&site).holdings;
    holdings[0].released_at = Some(0);
    parent.serve(&SyncRequest { holdings, ..request(&other) }, 1, 0);
    assert_eq!(owner(&parent).unwrap(), "a");
}

#[test]
fn batch_with_a_gap_other_content_or_a_repeated_key_is_not_taken() {
    let (mut parent, mut site) = pair();
    let mut repeating = site.clone();
    repeating.change_all(vec![KeyWrite::put("p/k", "1"); 2], 1).unwrap();
    put(&mut site, "p/k", "1");
    put(&mut site, "p/k", "2");
    let mut gap = request(&site);
    gap.batches.remove(0);
    let mut altered = request(&site);
    altered.batches[0].writes[0].value = "3".into();
    for bad in [gap, altered, request(&repeating)] {
        assert_eq!(parent.serve(&bad, 1, 0).delivered.seq, 0);
        assert_eq!(parent.get(b"p/k"), None);
    }
}

#[test]
fn load_does_not_leave_its_prefix() {
    let (mut parent, site) = pair();
    put(&mut parent, "a/private", "1");
    let mut stray = request(&site);
    stray.holdings[0].load_from = Some("a/".into());
    assert_eq!(parent.serve(&stray, 1, usize::MAX).offers[0].page, None);
}

#[test]
fn owner_is_removed_only_by_force_and_a_removed_successor_gets_nothing() {
    let (mut parent, mut site) = pair();
    assert!(parent.apply(1, SiteChange::Remove(about("", "a"))).refusal.contains("owns"));
    Cluster::site_of(&mut parent, "b", 1);
    parent.apply(1, grant("p/", "b", 0));
    assert_eq!(parent.apply(1, SiteChange::Remove(about("", "b"))).refusal, "");
    sync_repeatedly(&mut site, &mut parent);
    assert_eq!(owner(&parent), None);
}

#[test]
fn cluster_with_keys_or_sites_does_not_become_a_site() {
    let (parent, site) = pair();
    let mut used = Cluster::default();
    put(&mut used, "k", "1");
    for (mut cluster, why) in [(used, "without keys"), (parent, "is a parent"), (site, "already")] {
        let join = SiteEnrolment { name: "b".into(), ..SiteEnrolment::default() };
        assert!(cluster.apply(1, SiteChange::Join(join)).refusal.contains(why), "{why}");
    }
}

#[test]
fn site_that_was_away_keeps_its_keys_from_a_parent_that_went_back() {
    for is_enrolled_again in [false, true] {
        let (mut parent, mut site) = pair();
        let mut copy = parent.clone();
        let mut first_enrolment = parent.clone();
        put(&mut parent, "c/k", "only copy");
        parent.apply(1, SiteChange::Share(about("c/", "a")));
        site.sync(&mut parent, 1);
        site.sync(&mut Cluster::default(), 1);
        if is_enrolled_again {
            copy.apply(1, remove_by_force("a"));
            copy.apply(1, enrolment("a".into(), 0));
        }
        sync_repeatedly(&mut site, &mut copy);
        assert_eq!(site.get(b"c/k").unwrap(), "only copy");
        assert_eq!(site::link(&site).unwrap().refusal, "");
        sync_repeatedly(&mut site, &mut first_enrolment);
        assert_eq!(site.get(b"c/k").unwrap(), "only copy");
    }
}

#[test]
fn half_loaded_prefix_strands_no_deletion() {
    let (mut parent, mut site) = pair();
    put(&mut parent, "q/1", "1");
    put(&mut parent, "q/2", "2");
    parent.limits.batch_bytes = 0;
    parent.apply(1, grant("q/", "a", 0));
    site.sync(&mut parent, 1);
    assert_eq!(site.admit(&"q/1".into(), 1), Err(SiteRefusal::Moving));
    let mut restored = parent.restored();
    restored.apply(1, enrolment("a".into(), 0));
    restored.apply(1, grant("q/", "a", 0));
    sync_repeatedly(&mut site, &mut restored);
    assert_eq!(site.get(b"q/2").unwrap(), "2");
    assert_eq!(restored.stranded("a"), []);
}

#[test]
fn forwarded_write_needs_a_current_writable_share_and_space() {
    let (mut parent, mut site) = pair();
    parent.apply(1, SiteChange::Share(about("c/", "a")));
    site.sync(&mut parent, 1);
    let write = Forwarded {
        site: "a".into(),
        prefix: "c/".into(),
        feed: request(&site).holdings[0].id,
        if_position: Some(0),
        writes: vec![KeyWrite::put("c/k", "1")],
        spans: Vec::new(),
    };
    let is_made_after = |change: fn(&mut Cluster)| {
        let mut parent = parent.clone();
        change(&mut parent);
        parent.apply(1, SiteChange::Forward(write.clone()));
        parent.get(b"c/k").is_some()
    };
    assert!(is_made_after(|_| ()));
    // The site waits until its cache has reached this position.
    assert_eq!(parent.clone().apply(1, SiteChange::Forward(write.clone())).position, 1);
    assert!(!is_made_after(|parent| parent.is_full = true));
    assert!(!is_made_after(|parent| put(parent, "c/read", "changed")));
    assert!(!is_made_after(|parent| {
        parent.apply(1, SiteChange::Share(PrefixOrder { is_writable: false, ..about("c/", "a") }));
    }));
    assert!(!is_made_after(|parent| {
        parent.apply(1, SiteChange::Unshare(about("c/", "a")));
        parent.apply(1, SiteChange::Share(about("c/", "a")));
    }));
}

/// A parent at which the put of `p/k` is stranded.
fn with_stranded_put() -> Cluster {
    let (mut parent, mut site) = pair();
    put(&mut site, "p/k", "1");
    parent.apply(1, revoke("p/", true));
    site.sync(&mut parent, 1);
    parent
}

#[test]
fn full_parent_keeps_stranded_writes() {
    let mut parent = with_stranded_put();
    parent.is_full = true;
    assert!(parent.apply(1, SiteChange::Recover(about("", "a"))).refusal.contains("space"));
    assert!(parent.apply(1, remove_by_force("a")).refusal.contains("stranded"));
    assert_eq!(stranded(&parent), ["1"]);
}

#[test]
fn later_log_of_deletions_does_not_vouch_for_an_earlier_grant() {
    let mut parent = with_stranded_put();
    put(&mut parent, "p/k", "2");
    parent.change(KeyWrite::delete("p/k"), 1).unwrap();
    parent.compacted = parent.revision();
    parent.apply(1, grant("p", "a", 0));
    parent.apply(1, revoke("p", true));
    assert_eq!(parent.apply(1, SiteChange::Recover(about("", "a"))).kept, 1);
}

#[test]
fn quota_is_exceeded_only_up_to_the_last_deletion_and_within_a_bound() {
    let (parent, mut site) = pair();
    put(&mut site, "p/k", "1");
    site.change(KeyWrite::delete("p/k"), 1).unwrap();
    put(&mut site, "p/later", "1");
    // An alarm below the quota is the disk's or an operator's.
    for (used_bytes, admitted) in [(1_001, 2), (10, 0), (1 << 40, 0)] {
        let mut sent = SyncRequest {
            effect: room::backlog_effect(&site),
            may_exceed_quota: true,
            ..request(&site)
        };
        let quota = QuotaUse { used_bytes, quota_bytes: 1_000, is_full: true };
        assert!(room::admit_batches(&parent, &mut sent, quota));
        assert_eq!((sent.batches.len(), sent.may_exceed_quota), (admitted, admitted > 0));
    }
}

#[test]
fn page_that_is_compared_in_parts_strands_no_equal_key() {
    let (mut parent, mut site) = pair();
    for key in ["p/1", "p/2", "p/3"] {
        put(&mut site, key, "1");
    }
    site.sync(&mut parent, 1);
    site.limits.batch_bytes = 0;
    let mut restored = parent.restored();
    restored.apply(1, enrolment("a".into(), 0));
    restored.apply(1, grant("p/", "a", 0));
    sync_repeatedly(&mut site, &mut restored);
    assert!(site.admit(&"p/3".into(), 1).is_ok());
    assert_eq!(restored.stranded("a"), []);
}

#[test]
fn reload_deletes_more_stale_keys_than_fit_a_message() {
    let (mut parent, mut site) = pair();
    let keys = ["c/1", "c/2", "c/3"];
    parent.change_all(keys.map(|key| KeyWrite::put(key, "1")).into(), 1).unwrap();
    parent.apply(1, SiteChange::Share(about("c/", "a")));
    site.sync(&mut parent, 1);
    site.limits.batch_bytes = 0;
    parent.limits.feed_bytes = 0;
    parent.change_all(keys.map(KeyWrite::delete).into(), 1).unwrap();
    site.sync(&mut parent, 1);
    assert_eq!(keys.map(|key| site.get(key.as_bytes())), [None, None, None]);
}

#[test]
fn site_deletes_its_copy_of_a_prefix_that_it_has_handed_back() {
    let (mut parent, mut site) = pair();
    put(&mut site, "p/k", "1");
    parent.apply(1, revoke("p/", false));
    sync_repeatedly(&mut site, &mut parent);
    assert_eq!((parent.get(b"p/k"), site.get(b"p/k")), (Some("1".into()), None));
}

#[test]
fn request_at_a_site_reads_one_cache_or_only_owned_prefixes() {
    let (mut parent, mut site) = pair();
    parent.apply(1, SiteChange::Share(about("c/", "a")));
    parent.apply(1, grant("q/", "a", 0));
    sync_repeatedly(&mut site, &mut parent);
    let location = |keys: [&'static str; 2]| {
        locate(&site, &keys.map(|key| SiteSpan::key(&key.into())), Some(1))
    };
    assert!(matches!(location(["c/1", "c/2"]), Ok(KeyLocation::Cache(_))));
    assert!(matches!(location(["p/1", "q/1"]), Ok(KeyLocation::Site(epochs)) if epochs.len() == 2));
    assert_eq!(location(["p/1", "c/1"]), Err(SiteRefusal::CrossesOwners));
}

#[test]
fn repeated_join_leaves_the_site_as_it_is() {
    let (_, mut site) = pair();
    put(&mut site, "p/k", "1");
    let before = site::link(&site);
    let again = SiteEnrolment { name: "a".into(), nonce: 99, ..SiteEnrolment::default() };
    assert_eq!(site.apply(1, SiteChange::Join(again)).refusal, "");
    assert_eq!(site::link(&site), before);
}

#[test]
fn compacted_deletion_of_another_key_does_not_hold_up_a_recovery() {
    let mut parent = with_stranded_put();
    put(&mut parent, "p/other", "1");
    parent.change(KeyWrite::delete("p/other"), 1).unwrap();
    parent.compacted = parent.revision();
    assert_eq!(parent.apply(1, SiteChange::Recover(about("", "a"))).done, 1);
    assert_eq!(parent.get(b"p/k").unwrap(), "1");
}

#[test]
fn grant_expires_at_the_end_of_its_term() {
    let (parent, _) = pair();
    let has_expired = |now_ms| parent::has_expired_grants(&parent, now_ms);
    assert_eq!([10_000, 10_001].map(has_expired), [false, true]);
}

#[test]
fn old_copy_of_a_parent_names_the_cause_and_takes_no_write() {
    let (mut parent, mut site) = pair();
    let mut copy = parent.clone();
    site.sync(&mut parent, 1);
    put(&mut site, "p/k", "1");
    let reply = copy.serve(&request(&site), 1, usize::MAX);
    assert!(reply.is_rolled_back && reply.refusal.contains("older copy"), "{reply:?}");
    assert_eq!(copy.get(b"p/k"), None);
}

#[test]
fn site_that_reaches_level_5_does_not_mark_its_holdings_as_kept() {
    let mut parent = Cluster::default();
    let mut site = Cluster::default();
    site.has_old_rules = true;
    site.apply(1, SiteChange::Join(SiteEnrolment { name: "a".into(), ..Default::default() }));
    parent.apply(1, enrolment("a".into(), 0));
    parent.apply(1, grant("p/", "a", 0));
    sync_repeatedly(&mut site, &mut parent);
    put(&mut site, "p/k", "1");
    site.has_old_rules = false;
    sync_repeatedly(&mut site, &mut parent);
    assert_eq!(parent::status(&site, 1).kept, []);
}

#[test]
fn new_successor_takes_only_that_promise_from_the_earlier_one() {
    let (mut parent, _) = pair();
    parent.apply(1, grant("q/", "a", 0));
    Cluster::site_of(&mut parent, "b", 1);
    for prefix in ["p/", "q/"] {
        parent.apply(1, grant(prefix, "b", 0));
    }
    parent.apply(1, revoke("p/", false));
    assert_eq!(parent::site(&parent, "b").unwrap().promised, ["q/"]);
}

#[test]
fn range_that_leaves_its_prefix_is_refused_at_a_site() {
    let (_, site) = pair();
    let span = SiteSpan { start: "p/k".into(), end: Some("q".into()) };
    assert_eq!(locate(&site, &[span], Some(1)), Err(SiteRefusal::CrossesOwners));
}

#[test]
fn backlog_that_fits_has_no_leave_to_exceed_the_quota() {
    let (parent, mut site) = pair();
    put(&mut site, "p/k", "1");
    site.change(KeyWrite::delete("p/k"), 1).unwrap();
    let mut sent = site::request(&site, 1, true, 1_000).unwrap();
    sent.effect = Some(room::backlog_effect(&site).unwrap());
    let quota = QuotaUse { used_bytes: 0, quota_bytes: 1_000, is_full: false };
    assert!(!room::admit_batches(&parent, &mut sent, quota) && !sent.may_exceed_quota);
}
