//! The room that forwarded writes take at a parent, and caches and tenants at a site.

use quorate_random::SplitMix64;
use quorate_sites::{
    Absorption, BacklogShares, CacheRoom, KeyWrite, SiteChange, SiteSpan, SiteView,
    room::{QuotaUse, put_bytes},
    site,
};

use crate::{
    cluster::{Cluster, about, grant, revoke},
    mishaps::sync_repeatedly,
    tests::{enrolment, pair},
};

/// A write that counts 100 bytes.
fn write(number: u8, value: u8) -> KeyWrite {
    KeyWrite::put(format!("c/{number:02}"), vec![value; 64])
}

/// The same under `d/`.
fn other_write(number: u8) -> KeyWrite {
    KeyWrite::put(format!("d/{number:02}"), vec![1; 64])
}

#[test]
fn forwarded_puts_stop_at_the_parents_reserve() {
    let admits = |used_bytes, is_full, write| {
        QuotaUse { used_bytes, quota_bytes: 1_000, is_full }.admits_forwarded(&[write])
    };
    assert!(admits(700, false, write(0, 0)) && !admits(701, false, write(0, 0)));
    assert!(!admits(0, true, write(0, 0)) && admits(2_000, true, KeyWrite::delete("c/0")));
}

#[test]
fn tenant_stops_at_its_part_of_a_backlog_that_is_half_full() {
    let (mut parent, mut site) = pair();
    parent.apply(1, enrolment("a".into(), 12_800));
    site.sync(&mut parent, 1);
    let mut shares = BacklogShares::default();
    // The number of puts of 100 bytes that the site takes for a key, up to 100.
    let mut fill = |site: &mut Cluster, tenants: [&'static str; 2], key: &'static str| {
        let write = KeyWrite::put(key, vec![0; 63]);
        let is_taken = |_: &u8| {
            shares.exhausted(site, tenants.map(Into::into).into(), [&write.key]).is_none()
                && site.change(write.clone(), 1).is_ok()
        };
        (0..100).take_while(is_taken).count()
    };
    let tenants = ["p/a/", "p/b/"];
    assert_eq!(fill(&mut site, tenants, "p/a/1"), 65);
    assert_eq!(fill(&mut site, tenants, "p/b/1"), 33);
    assert_eq!(fill(&mut site, ["p/", "q/"], "p/c/1"), 0, "the quotas have changed");
    assert_eq!(fill(&mut site, tenants, "p/c/1"), 30, "keys without a quota have the rest");
    // The parent takes the oldest 40 writes.
    for _ in 0..40 {
        let request = site::request(&site, 1, true, 0).unwrap();
        let reply = parent.serve(&request, 1, 0);
        site.apply(1, SiteChange::Absorb(Absorption::of(&request, reply)));
    }
    assert_eq!(["p/a/1", "p/b/1"].map(|key| fill(&mut site, tenants, key)), [8, 0]);
}

#[test]
fn tally_of_a_backlog_has_far_fewer_parts_than_batches() {
    let (mut parent, mut site) = pair();
    parent.apply(1, enrolment("a".into(), 1 << 17));
    site.sync(&mut parent, 1);
    let write = KeyWrite::put("p/k", vec![0; 5]);
    (0..2_000).for_each(|_| site.change(write.clone(), 1).unwrap());
    let mut shares = BacklogShares::default();
    assert!(shares.exhausted(&site, vec!["p/".into()], [&write.key]).is_some());
    assert!((1..500).contains(&format!("{shares:?}").matches("last_seq").count()));
}

/// A site that caches `c/`. Its quota of 1,600 bytes is so small that the reserve is a quarter.
struct Cache {
    parent: Cluster,
    site: Cluster,
    room: CacheRoom,
    now_ms: u64,
    compactions: u32,
    is_full: bool,
    quota_bytes: u64,
}

impl Cache {
    fn new() -> Self {
        let (mut parent, mut site) = pair();
        parent.limits.batch_bytes = 0;
        parent.apply(1, SiteChange::Share(about("c/", "a")));
        sync_repeatedly(&mut site, &mut parent);
        let room = CacheRoom::default();
        Self { parent, site, room, now_ms: 0, compactions: 0, is_full: false, quota_bytes: 1_600 }
    }

    fn quota(&self) -> QuotaUse {
        let pairs = self.site.pairs(&SiteSpan::prefix(&"".into()), usize::MAX).0;
        let used_bytes = put_bytes(&pairs) + self.site.history_bytes;
        QuotaUse { used_bytes, quota_bytes: self.quota_bytes, is_full: self.is_full }
    }

    /// Returns the number of batches and pages that the parent has sent.
    fn exchange(&mut self, step_ms: u64) -> usize {
        self.now_ms += step_ms;
        let mut request = site::request(&self.site, 1, true, 0).unwrap();
        self.room.prepare(&mut request, self.now_ms);
        let mut reply = self.parent.serve(&request, 1, self.parent.limits.batch_bytes);
        let sent =
            reply.offers.first().map_or(0, |it| it.batches.len() + usize::from(it.page.is_some()));
        let quota = self.quota();
        self.room.admit(&self.site, &request, &mut reply, quota, self.now_ms);
        self.site.apply(1, SiteChange::Absorb(Absorption::of(&request, reply)));
        if self.room.is_compaction_due(self.quota()) {
            self.site.history_bytes = 0;
            self.compactions += 1;
            self.room.note_compaction();
        }
        sent
    }

    fn change(&mut self, write: KeyWrite) {
        self.parent.change(write, 1).unwrap();
        self.exchange(2_000);
    }

    fn run(&mut self) {
        (0..40).for_each(|_| _ = self.exchange(2_000));
    }
}

#[test]
fn site_compacts_the_history_of_a_cache_only_above_half_of_its_quota() {
    let mut cache = Cache::new();
    for value in 1..=40 {
        cache.change(write(0, value));
        assert_eq!(cache.site.get(b"c/00").unwrap()[0], value);
        assert!(cache.quota().used_bytes <= 800);
    }
    assert_eq!(cache.compactions, 4);
    // The site's own history is not the caches' business.
    cache.room.note_compaction();
    cache.site.history_bytes = 1_500;
    cache.run();
    assert_eq!(cache.compactions, 4);
}

#[test]
fn cache_stops_growing_at_three_quarters_and_follows_again_after_deletions() {
    let mut cache = Cache::new();
    (0..12).for_each(|number| cache.change(write(number, 1)));
    for value in 2..9 {
        cache.change(write(0, value));
        assert_eq!(cache.site.get(b"c/00").unwrap()[0], value, "a rewrite has room");
    }
    cache.site.history_bytes = 0;
    cache.change(write(12, 1));
    assert!(cache.room.failure().is_none(), "a compaction may still help");
    assert_eq!(cache.exchange(1), 0, "the parent sends nothing during the pause");
    cache.exchange(2_000);
    assert!(cache.room.failure().unwrap().text.contains("c/"));
    assert_eq!(cache.site.count("c/"), 12);
    assert!(cache.site.admit(&"p/k".into(), 1).is_ok());

    (0..6)
        .for_each(|number| cache.parent.change(KeyWrite::delete(write(number, 1).key), 1).unwrap());
    cache.run();
    assert_eq!((cache.site.count("c/"), cache.room.failure()), (7, None));
}

#[test]
fn cache_grows_to_fifteen_sixteenths_unless_that_leaves_less_than_4_mib() {
    let large = KeyWrite::put("c/k", vec![0; 5 << 20]);
    for (quota_bytes, limit_bytes) in [(128 << 20, 120 << 20), (32 << 20, 28 << 20)] {
        for (excess_bytes, keys) in [(0, 1), (1, 0)] {
            let mut cache = Cache::new();
            cache.parent.limits.feed_bytes = u64::MAX;
            cache.quota_bytes = quota_bytes;
            cache.site.history_bytes = limit_bytes + excess_bytes - put_bytes([&large]);
            cache.change(large.clone());
            assert_eq!(cache.site.count("c/"), keys, "{quota_bytes}");
        }
    }
}

#[test]
fn site_keeps_its_history_up_to_seven_eighths_of_a_usual_quota() {
    let large = KeyWrite::put("c/k", vec![0; 2 << 20]);
    for (used_bytes, compactions) in [(56 << 20, 0), ((56 << 20) + 1, 1)] {
        let mut cache = Cache::new();
        cache.parent.limits.feed_bytes = u64::MAX;
        cache.quota_bytes = 64 << 20;
        cache.site.history_bytes = used_bytes - put_bytes([&large]);
        cache.change(large.clone());
        assert_eq!((cache.site.count("c/"), cache.compactions), (1, compactions));
    }
}

#[test]
fn load_of_a_cache_stops_at_three_quarters() {
    let mut cache = Cache::new();
    cache.parent.limits.feed_bytes = 0;
    (0..20).for_each(|number| cache.parent.change(write(number, 1), 1).unwrap());
    cache.run();
    assert_eq!((cache.site.count("c/"), cache.room.failure().is_some()), (12, true));
    cache.site.history_bytes = 0;
    cache.parent.apply(1, SiteChange::Unshare(about("c/", "a")));
    cache.exchange(1);
    assert_eq!((cache.quota().used_bytes, cache.room.failure()), (0, None));
}

#[test]
fn cache_that_lags_for_want_of_room_does_not_claim_to_be_current() {
    let mut cache = Cache::new();
    cache.is_full = true;
    cache.parent.change(write(0, 1), 1).unwrap();
    let request = site::request(&cache.site, 1, true, 0).unwrap();
    let mut reply = cache.parent.serve(&request, 1, 0);
    let quota = cache.quota();
    cache.room.admit(&cache.site, &request, &mut reply, quota, 0);
    let offer = &reply.offers[0];
    assert_eq!((offer.position, offer.behind_ms, offer.batches.len()), (0, None, 0));
}

#[test]
fn overfull_site_takes_only_changes_that_halve_their_keys() {
    for (value_bytes, is_taken) in [(14, true), (15, false)] {
        let mut cache = Cache::new();
        (0..15).for_each(|number| cache.parent.change(write(number, 1), 1).unwrap());
        (0..15).for_each(|_| cache.site.sync(&mut cache.parent, 1));
        cache.change(KeyWrite::put("c/00", vec![2; value_bytes]));
        assert_eq!(cache.site.get(b"c/00").unwrap()[0] == 2, is_taken);
    }
}

#[test]
fn overfull_site_takes_a_page_that_halves_all_its_keys_together() {
    let mut cache = Cache::new();
    (0..15).for_each(|number| cache.parent.change(write(number, 1), 1).unwrap());
    (0..15).for_each(|_| cache.site.sync(&mut cache.parent, 1));
    // Without a feed, the parent loads the cache again, in one page.
    cache.parent.limits.feed_bytes = 0;
    cache.parent.limits.batch_bytes = 1 << 20;
    for number in 0..15 {
        cache.parent.change(KeyWrite::put(write(number, 1).key, "2"), 1).unwrap();
    }
    cache.run();
    assert_eq!(cache.site.get(b"c/14").unwrap(), "2");
}

#[test]
fn overfull_site_takes_a_page_of_a_grant_only_if_that_halves_its_keys() {
    for (value_bytes, is_taken) in [(14, true), (15, false)] {
        let mut cache = Cache::new();
        cache.site.change(KeyWrite::put("p/00", vec![1; 64]), 1).unwrap();
        cache.site.history_bytes = 1_500;
        cache.parent.apply(1, grant("d/", "a", 0));
        let request = site::request(&cache.site, 1, true, 0).unwrap();
        let mut reply = cache.parent.serve(&request, 1, 0);
        reply.offers.retain(|offer| offer.prefix == "d/");
        reply.offers[0].page.as_mut().unwrap().pairs =
            vec![KeyWrite::put("p/00", vec![2; value_bytes])];
        let quota = cache.quota();
        cache.room.admit(&cache.site, &request, &mut reply, quota, 0);
        assert_eq!(reply.offers[0].page.is_some(), is_taken);
    }
}

#[test]
fn site_compacts_the_keys_of_a_cache_that_is_gone() {
    let mut cache = Cache::new();
    (0..10).for_each(|number| cache.change(write(number, 1)));
    cache.room.note_compaction();
    cache.parent.apply(1, SiteChange::Unshare(about("c/", "a")));
    cache.run();
    assert_eq!(cache.quota().used_bytes, 0);
}

#[test]
fn halving_change_does_not_take_a_site_past_seven_eighths() {
    let mut cache = Cache::new();
    (0..3).for_each(|number| cache.change(write(number, 1)));
    cache.room.note_compaction();
    cache.site.history_bytes = 1_090;
    cache.change(KeyWrite::put("c/00", "2"));
    assert_eq!((cache.site.get(b"c/00").unwrap()[0], cache.compactions), (1, 1));
    cache.run();
    assert_eq!(cache.site.get(b"c/00").unwrap(), "2");
}

#[test]
fn new_leader_compacts_a_site_that_is_nearly_full() {
    for (history_bytes, compactions) in [(1_400, 0), (1_401, 1)] {
        let mut cache = Cache::new();
        cache.site.history_bytes = history_bytes;
        cache.exchange(1);
        assert_eq!(cache.compactions, compactions);
    }
}

#[test]
fn changes_of_one_reply_add_up_unless_their_keys_are_not_loaded() {
    for (is_loading, taken) in [(false, 12), (true, 20)] {
        let mut cache = Cache::new();
        cache.parent.limits.batch_bytes = 1 << 20;
        let mut request = site::request(&cache.site, 1, true, 0).unwrap();
        if is_loading {
            request.holdings[0].id = 0;
            let mut reply = cache.parent.serve(&request, 1, 0);
            reply.offers[0].page = None;
            cache.site.apply(1, SiteChange::Absorb(Absorption::of(&request, reply)));
            request = site::request(&cache.site, 1, true, 0).unwrap();
        }
        (0..20).for_each(|number| cache.parent.change(write(number, 1), 1).unwrap());
        let mut reply = cache.parent.serve(&request, 1, 1 << 20);
        let quota = cache.quota();
        cache.room.admit(&cache.site, &request, &mut reply, quota, 0);
        assert_eq!(reply.offers[0].batches.len(), taken);
    }
}

#[test]
fn load_of_a_grant_stops_at_fifteen_sixteenths_until_it_is_revoked() {
    let mut cache = Cache::new();
    (0..20).for_each(|number| cache.parent.change(other_write(number), 1).unwrap());
    cache.parent.apply(1, grant("d/", "a", 0));
    cache.run();
    assert_eq!(cache.site.count("d/"), 15);
    assert!(cache.room.failure().unwrap().text.contains("the granted prefix \"d/\""));
    cache.parent.apply(1, revoke("d/", false));
    cache.run();
    assert_eq!((cache.quota().used_bytes, cache.room.failure()), (0, None));
    assert_eq!(cache.parent.count("d/"), 20);
}

#[test]
fn full_site_loads_a_grant_whose_keys_it_has() {
    let mut cache = Cache::new();
    cache.site.change(KeyWrite::put("p/k", "1"), 1).unwrap();
    cache.is_full = true;
    cache.parent.apply(1, grant("p/", "a", 0));
    cache.run();
    let held = site::link(&cache.site).unwrap().holdings.remove(1);
    assert_eq!((held.term_ms, held.load_from), (0, None));
}

#[test]
fn grant_that_fits_loads_past_three_quarters_beside_other_prefixes() {
    let mut cache = Cache::new();
    (0..14).for_each(|number| cache.parent.change(other_write(number), 1).unwrap());
    cache.parent.apply(1, grant("d/", "a", 0));
    cache.run();
    assert_eq!((cache.site.count("d/"), cache.room.failure()), (14, None));
}

#[test]
fn prefix_that_returns_after_a_restore_may_use_the_reserve() {
    let mut cache = Cache::new();
    let own = |number| KeyWrite::put(format!("p/{number:02}"), vec![1; 64]);
    (0..14).for_each(|number| cache.site.change(own(number), 1).unwrap());
    cache.run();
    cache.parent = cache.parent.restored();
    cache.parent.change(own(20), 1).unwrap();
    cache.parent.apply(1, enrolment("a".into(), 0));
    cache.parent.apply(1, SiteChange::Share(about("c/", "a")));
    cache.parent.apply(1, grant("p/", "a", 0));
    cache.run();
    assert_eq!(cache.parent.stranded("a"), [KeyWrite::delete("p/20")]);
}

#[test]
fn small_prefix_has_its_share_of_an_eighth_and_stops_short_of_the_quota() {
    for (own_bytes, keys) in [(12_000, 10), (15_200, 3), (15_201, 2)] {
        let mut cache = Cache::new();
        cache.quota_bytes = 16_000;
        cache.parent.limits.batch_bytes = 1 << 20;
        cache.site.change(KeyWrite::put("p/k", vec![0; own_bytes - 35]), 1).unwrap();
        cache.parent.apply(1, SiteChange::Share(about("d/", "a")));
        cache.run();
        (0..20).for_each(|number| cache.parent.change(write(number, 1), 1).unwrap());
        cache.run();
        assert_eq!(cache.site.count("c/"), keys);
    }
}

/// Large prefixes are shared at any time, and grow without end. The small ones, which
/// may come later, stay below 400 bytes, and the site's own keys below an eighth of its quota.
#[test]
fn large_caches_stop_neither_small_ones_nor_the_sites_own_puts() {
    const SMALL: [&str; 3] = ["a/", "c/", "z/"];
    const LARGE: [&str; 2] = ["b/", "x/"];
    for seed in 0..quorate_test_support::cases(12, 60) {
        let random = &mut SplitMix64::mixed(seed);
        let mut cache = Cache::new();
        cache.quota_bytes = random.one_of([24_000, 40_000]);
        cache.parent.limits.batch_bytes = random.one_of([500, 1_500]);
        cache.parent.limits.feed_bytes = random.one_of([2_000, 1 << 20]);
        let mut given = vec!["c/"];
        for step in 0..150 {
            let key = format!("{}{step}", random.one_of(LARGE));
            cache.parent.change(KeyWrite::put(key, vec![1; random.index(1_500)]), 1).unwrap();
            let prefix = random.one_of(["a/", "z/", "b/", "x/"]);
            if random.one_in(10) && !given.contains(&prefix) {
                given.push(prefix);
                if LARGE.contains(&prefix) && random.one_in(2) {
                    for number in 0..50 {
                        let write = KeyWrite::put(format!("{prefix}g{number}"), vec![1; 900]);
                        cache.parent.change(write, 1).unwrap();
                    }
                }
                cache.parent.apply(1, SiteChange::Share(about(prefix, "a")));
            }
            let key = format!("{}{}", random.one_of(SMALL), random.below(4));
            cache.parent.change(KeyWrite::put(key, vec![2; random.index(60)]), 1).unwrap();
            let own = vec![3; usize::try_from(cache.quota_bytes / 160).unwrap() - 40];
            cache.site.change(KeyWrite::put(format!("p/{}", step / 8), own), 1).unwrap();
            assert!(cache.quota().used_bytes <= cache.quota_bytes, "{seed}: own puts fail");
            cache.exchange(random.one_of([100, 2_000]));
            let failure = cache.room.failure().map_or_default(|it| it.text);
            assert!(SMALL.iter().all(|it| !failure.contains(it)), "{seed}: {failure}");
        }
        (0..200).for_each(|_| _ = cache.exchange(500));
        assert!(cache.quota().used_bytes > cache.quota_bytes / 3 * 2, "{seed}: nothing is large");
        for prefix in SMALL.into_iter().filter(|prefix| given.contains(prefix)) {
            let [cached, wanted] = [&cache.site, &cache.parent]
                .map(|it| it.pairs(&SiteSpan::prefix(&prefix.into()), usize::MAX));
            assert_eq!(cached, wanted, "{seed}");
        }
    }
}

/// A prefix that does not fit is granted at any time, in half of the seeds beside a cache that
/// grows without end. The site's own keys and the small caches stay below 1/32 of the quota.
#[test]
fn large_grant_stops_neither_small_caches_nor_the_sites_own_puts() {
    const SMALL: [&str; 3] = ["a/", "c/", "z/"];
    let fill = |parent: &mut Cluster, prefix: &str, keys: usize| {
        for number in 0..keys {
            let write = KeyWrite::put(format!("{prefix}g{number}"), vec![1; 5_400]);
            parent.change(write, 1).unwrap();
        }
    };
    for seed in 0..quorate_test_support::cases(12, 60) {
        let random = &mut SplitMix64::mixed(seed);
        let mut cache = Cache::new();
        cache.quota_bytes = 256_000;
        cache.parent.limits.batch_bytes = random.one_of([500, 1_500]);
        cache.parent.limits.feed_bytes = random.one_of([2_000, 1 << 20]);
        if random.one_in(2) {
            fill(&mut cache.parent, "x/", 8);
            cache.parent.apply(1, SiteChange::Share(about("x/", "a")));
            cache.run();
        }
        let granted_at = random.index(100);
        let mut shared = vec!["c/"];
        for step in 0..150 {
            if step == granted_at {
                fill(&mut cache.parent, "b/", 50);
                cache.parent.apply(1, grant("b/", "a", 0));
            }
            let prefix = random.one_of(SMALL);
            if random.one_in(10) && !shared.contains(&prefix) {
                shared.push(prefix);
                cache.parent.apply(1, SiteChange::Share(about(prefix, "a")));
            }
            let growth = KeyWrite::put(format!("x/{step}"), vec![1; random.index(1_500)]);
            cache.parent.change(growth, 1).unwrap();
            let key = format!("{}{}", random.one_of(SMALL), random.below(4));
            cache.parent.change(KeyWrite::put(key, vec![2; random.index(60)]), 1).unwrap();
            cache.site.change(KeyWrite::put(format!("p/{}", step / 8), "own"), 1).unwrap();
            assert!(cache.quota().used_bytes <= cache.quota_bytes, "{seed}: own puts fail");
            cache.exchange(random.one_of([100, 2_000]));
            let failure = cache.room.failure().map_or_default(|it| it.text);
            assert!(SMALL.iter().all(|it| !failure.contains(it)), "{seed}: {failure}");
        }
        (0..200).for_each(|_| _ = cache.exchange(500));
        assert!(cache.quota().used_bytes > cache.quota_bytes / 8 * 7, "{seed}: the load is short");
        assert!(cache.room.failure().unwrap().text.contains("the granted prefix"), "{seed}");
        for prefix in shared {
            let [cached, wanted] = [&cache.site, &cache.parent]
                .map(|it| it.pairs(&SiteSpan::prefix(&prefix.into()), usize::MAX));
            assert_eq!(cached, wanted, "{seed}");
        }
    }
}

#[test]
fn prefix_of_more_than_its_part_of_16_mib_is_large_under_any_quota() {
    for (value_bytes, keys) in [(15 << 20, 1), (16 << 20, 0)] {
        let mut cache = Cache::new();
        cache.parent.limits.feed_bytes = u64::MAX;
        (cache.quota_bytes, cache.site.history_bytes) = (1 << 30, 15 << 26);
        cache.change(KeyWrite::put("c/k", vec![0; value_bytes]));
        assert_eq!(cache.site.count("c/"), keys);
    }
}
