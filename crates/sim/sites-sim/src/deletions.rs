//! Deletions that only a site remembers after its parent was restored.

use prost::Message;
use quorate_sites::{
    KeptSpan, KeyWrite, PrefixHolding, PrefixOrder, SiteChange, SiteLimits, SiteSpace, capture,
    parent, site,
};

use crate::{
    cluster::{Cluster, about, grant},
    mishaps::sync_repeatedly,
    tests::{enrolment, pair, put},
};

/// A parent from `backup` that has added the site and taken `order`.
fn restore(backup: &Cluster, site: &mut Cluster, order: &SiteChange) -> Cluster {
    let mut parent = backup.restored();
    parent.apply(1, enrolment("a".into(), 0));
    parent.apply(1, order.clone());
    (0..3).for_each(|_| sync_repeatedly(site, &mut parent));
    parent
}

fn overwrite(parent: &mut Cluster, site: &mut Cluster) {
    parent.apply(1, SiteChange::Recover(PrefixOrder { is_forced: true, ..about("", "a") }));
    (0..3).for_each(|_| sync_repeatedly(site, parent));
}

/// A backup with `c/gone` and `c/kept`, and a site that got `c/` by `order` and lacks `c/gone`.
fn after_a_deletion(order: &SiteChange) -> (Cluster, Cluster) {
    let (mut parent, mut site) = pair();
    (parent.limits.batch_bytes, site.limits.batch_bytes) = (0, 0);
    put(&mut parent, "c/gone", "1");
    put(&mut parent, "c/kept", "1");
    let backup = parent.clone();
    parent.apply(1, order.clone());
    sync_repeatedly(&mut site, &mut parent);
    let deletion = KeyWrite::delete("c/gone");
    parent.change(deletion.clone(), 1).or_else(|_| site.change(deletion, 1)).unwrap();
    sync_repeatedly(&mut site, &mut parent);
    (backup, site)
}

#[test]
fn deletion_outlasts_repeated_restores() {
    for order in [grant("c/", "a", 0), SiteChange::Share(about("c/", "a"))] {
        let (backup, mut site) = after_a_deletion(&order);
        let mut parent = Cluster::default();
        for _ in 0..3 {
            parent = restore(&backup, &mut site, &order);
            assert_eq!(parent.stranded("a"), [KeyWrite::delete("c/gone")]);
            assert_eq!(site::link(&site).unwrap().holdings[0].whole_spans.len(), 1);
        }
        overwrite(&mut parent, &mut site);
        assert_eq!((parent.count("c/"), site.count("c/")), (1, 1));
        let held = site::link(&site).unwrap().holdings.remove(0);
        assert_eq!((held.load_from, held.whole_spans), (None, Vec::new()));
    }
}

#[test]
fn share_sets_aside_no_deletion_of_a_key_that_the_site_never_had() {
    let share = SiteChange::Share(about("c/", "a"));
    for order in [grant("c/", "a", 0), share.clone()] {
        let (mut backup, mut site) = after_a_deletion(&order);
        put(&mut backup, "c/new", "1");
        let parent = restore(&backup, &mut site, &share);
        assert_eq!(parent.stranded("a"), [KeyWrite::delete("c/gone")]);
    }
}

#[test]
fn prefix_whose_keys_were_all_deleted_is_withheld_from_another_site() {
    let (backup, mut site) = after_a_deletion(&grant("c/", "a", 0));
    site.change(KeyWrite::delete("c/kept"), 1).unwrap();
    // The first restored parent takes the backlog, and is lost too.
    restore(&backup, &mut site, &grant("q/", "a", 0));
    let mut parent = restore(&backup, &mut site, &grant("q/", "a", 0));
    let mut other = Cluster::site_of(&mut parent, "b", 1);
    parent.apply(1, grant("c/", "b", 0));
    sync_repeatedly(&mut other, &mut parent);
    assert_eq!(parent::status(&parent, 1).grants[0].withheld_for, "a");
}

#[test]
fn lease_that_ends_while_its_prefix_is_withheld_is_set_aside() {
    let order = grant("c/", "a", 0);
    for recovers in [false, true] {
        let (backup, mut site) = after_a_deletion(&order);
        let mut parent = restore(&backup, &mut site, &order);
        // One order then decides on all keys.
        parent.limits = SiteLimits::default();
        site.write(&[KeyWrite::delete("c/kept")]);
        capture(&mut site, vec![KeyWrite::delete("c/kept")]);
        sync_repeatedly(&mut site, &mut parent);
        if !recovers {
            parent.apply(1, SiteChange::Discard(about("", "a")));
        }
        overwrite(&mut parent, &mut site);
        let keys = if recovers { 0 } else { 2 };
        assert_eq!((parent.count("c/"), site.count("c/")), (keys, keys));
        assert!(site.admit(&"c/k".into(), 1).is_ok());
    }
}

#[test]
fn notes_of_whole_copies_keep_their_bytes_and_need_level_8() {
    let whole = KeptSpan { is_whole_copy: true, has_own_leases: true, ..KeptSpan::default() };
    let held = PrefixHolding { whole_spans: vec![whole], ..PrefixHolding::default() };
    assert_eq!(held.encode_to_vec(), b"\x82\x01\x06\x0a\x00\x20\x01\x28\x01");
    for order in [grant("c/", "a", 0), SiteChange::Share(about("c/", "a"))] {
        let (backup, mut site) = after_a_deletion(&order);
        site.is_below_level_8 = true;
        site.sync(&mut Cluster::default(), 1);
        assert!(
            parent::status(&site, 1).kept.iter().all(|it| !it.is_whole_copy && !it.has_own_leases)
        );
        restore(&backup, &mut site, &order);
        assert_eq!(site::link(&site).unwrap().holdings[0].whole_spans, []);
    }
}
