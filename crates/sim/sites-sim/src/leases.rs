//! A site's leases through contests, new grants and restores of its parent.

use quorate_random::SplitMix64;
use quorate_sites::{KeyWrite, PrefixOrder, SiteChange, SiteSpace, capture};
use quorate_test_support::cases;

use crate::{
    cluster::{Cluster, about, grant},
    tests::enrolment,
};

const KEYS: [&str; 4] = ["p/1", "p/2", "p/3", "p/4"];
const TERM_MS: u64 = 10_000;

struct Pair {
    parent: Cluster,
    site: Cluster,
    now_ms: u64,
}

impl Pair {
    fn sync(&mut self, exchanges: usize) {
        (0..exchanges).for_each(|_| self.site.sync(&mut self.parent, self.now_ms));
    }

    fn grant(&mut self) {
        self.parent.apply(self.now_ms, grant("p/", "a", TERM_MS));
    }

    /// Recovers all stranded writes, until the site has settled.
    fn recover(&mut self) {
        for _ in 0..4 {
            self.sync(20);
            let mut next = Some("".into());
            while let Some(from) = next {
                let order = PrefixOrder { is_forced: true, from, ..about("", "a") };
                next = self.parent.apply(self.now_ms, SiteChange::Recover(order)).next;
            }
        }
        self.sync(20);
    }

    fn end_lease(&mut self, key: &'static str) {
        if self.site.leased.contains(key.as_bytes()) {
            self.site.write(&[KeyWrite::delete(key)]);
            capture(&mut self.site, vec![KeyWrite::delete(key)]);
        }
    }
}

/// No two puts have the same value, and a value says whether it was put with a lease.
#[test]
fn recovered_put_ends_with_its_lease() {
    let mut survivors = 0;
    for seed in 0..cases(200, 600) {
        let random = &mut SplitMix64::mixed(seed);
        let mut parent = Cluster::with_limits_of(seed);
        let site = Cluster::site_of(&mut parent, "a", 1);
        let mut pair = Pair { parent, site, now_ms: 1 };
        pair.grant();
        pair.sync(10);
        let mut backup = pair.parent.clone();
        for step in 0..20 {
            let key = random.one_of(KEYS);
            match random.below(12) {
                0..4 => {
                    let kind = random.one_of(["leased", "leased", "plain"]);
                    let write = KeyWrite::put(key, format!("{kind} {step}"));
                    if pair.site.change(write, pair.now_ms).is_ok() && kind == "leased" {
                        pair.site.leased.insert(key.into());
                    }
                }
                4 => pair.end_lease(key),
                5 => backup = pair.parent.clone(),
                6 => {
                    pair.now_ms += 2 * TERM_MS;
                    pair.parent.apply(pair.now_ms, SiteChange::Expire(()));
                    let write = KeyWrite::put("p/parent", format!("plain {step}"));
                    let is_contested = pair.parent.change(write, pair.now_ms).is_ok();
                    if is_contested && random.one_in(2) {
                        pair.grant();
                    }
                }
                7 => {
                    pair.parent = backup.restored();
                    pair.sync(1);
                    pair.parent.apply(pair.now_ms, enrolment("a".into(), 0));
                    pair.grant();
                }
                8 => pair.recover(),
                _ => pair.sync(random.index(8)),
            }
        }
        pair.grant();
        pair.recover();
        assert!(pair.site.admit(&"p/1".into(), pair.now_ms).is_ok(), "{seed}");
        for key in KEYS {
            let value = pair.parent.get(key.as_bytes()).unwrap_or_default();
            let was_leased = value.starts_with(b"leased");
            survivors += usize::from(was_leased);
            pair.end_lease(key);
            pair.sync(2);
            let left = pair.parent.get(key.as_bytes()).unwrap_or_default();
            assert_eq!(left, if was_leased { "".into() } else { value }, "{seed}: {key}");
        }
    }
    assert!(survivors > 50, "{survivors}");
}
