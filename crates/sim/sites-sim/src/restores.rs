//! A parent goes back in time, and its operator gives any orders afterwards.
//!
//! Clients write, and orders move nested prefixes between the parent and a site. The parent is then
//! restored from a backup, started on an old copy, or wiped. After every later step, each value that
//! the site had is still at the site, at the parent, in the backlog or stranded.

use bytes::Bytes;
use quorate_random::SplitMix64;
use quorate_sites::{
    Absorption, KeyWrite, PrefixOrder, SiteBug, SiteChange, SiteEnrolment, SiteSpan, SiteView,
    WriteListing, parent, site,
};

use crate::cluster::{Cluster, about, grant, revoke};

const PREFIXES: [&str; 3] = ["p/", "p/a/", "q/"];
const KEYS: [&str; 5] = ["p/1", "p/a/1", "p/a/2", "p/z", "q/1"];
const STEPS: usize = 40;

struct World {
    random: SplitMix64,
    parent: Cluster,
    site: Cluster,
}

/// Gives the number of values of which the site had the only copy, or the one that was lost.
pub(crate) fn run(seed: u64, bug: Option<SiteBug>) -> Result<usize, String> {
    let mut parent = Cluster::default();
    parent.bug = bug;
    let site = Cluster::site_of(&mut parent, "a", 1);
    let mut world = World { random: SplitMix64::new(seed), parent, site };
    let (copied_at, mut copy) = (world.below(STEPS), Cluster::default());
    for step in 0..STEPS {
        if step == copied_at {
            copy = world.parent.clone();
        }
        world.write(step);
        world.step();
    }
    world.parent = match world.below(5) {
        0 => Cluster::default(),
        1 | 2 => copy.restored(),
        _ => copy,
    };
    let held = values(&world.site);
    let only_copies = held.iter().filter(|value| !world.parent.puts.contains(value)).count();
    for step in 0..2 * STEPS {
        world.step();
        let kept = world.kept();
        if let Some(lost) = held.iter().find(|value| !kept.contains(value)) {
            return Err(format!("{} is lost in step {step}", lost.escape_ascii()));
        }
    }
    Ok(only_copies)
}

fn values(cluster: &Cluster) -> Vec<Bytes> {
    let (pairs, _) = cluster.pairs(&SiteSpan::prefix(&Bytes::new()), usize::MAX);
    pairs.into_iter().map(|pair| pair.value).collect()
}

impl World {
    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.random.draw() % bound as u64).unwrap_or(0)
    }

    fn one_of(&mut self, texts: &[&'static str]) -> &'static str {
        texts.get(self.below(texts.len())).copied().unwrap_or_default()
    }

    /// A write at the key's owner, with a value of its own.
    fn write(&mut self, step: usize) {
        let write = KeyWrite::put(self.one_of(&KEYS), format!("value {step}"));
        let _ = self.parent.change(write.clone(), 1).or_else(|_| self.site.change(write, 1));
    }

    fn step(&mut self) {
        let prefix = self.one_of(&PREFIXES);
        let order = match self.below(24) {
            0..=2 => grant(prefix, "a", 0),
            3 | 4 => SiteChange::Share(about(prefix, "a")),
            5 => SiteChange::Unshare(about(prefix, "a")),
            6 => revoke(prefix, false),
            7 if self.below(2) == 0 => revoke(prefix, true),
            7 => SiteChange::Remove(PrefixOrder { is_forced: true, ..about("", "a") }),
            8..=10 => {
                let (name, nonce) = ("a".to_owned(), self.random.draw());
                SiteChange::Add(SiteEnrolment { name, nonce, ..SiteEnrolment::default() })
            }
            _ => return self.exchange(),
        };
        self.parent.apply(1, order);
    }

    /// An exchange with small messages, whose reply may be lost.
    fn exchange(&mut self) {
        let bytes_max = self.below(2) * 1_000;
        let request = site::request(&self.site, 1, true, bytes_max).unwrap_or_default();
        let reply = self.parent.serve(&request, 1, bytes_max);
        if self.below(8) > 0 {
            self.site.apply(1, SiteChange::Absorb(Absorption::of(&request, reply)));
        }
    }

    fn kept(&self) -> Vec<Bytes> {
        let listing = WriteListing { site: "a".to_owned(), ..WriteListing::default() };
        let stranded = parent::stranded_writes(&self.parent, &listing).unwrap_or_default().writes;
        let aside = stranded.into_iter().chain(site::backlog(&self.site, &listing).writes);
        aside.map(|it| it.value).chain(values(&self.site)).chain(self.parent.puts.clone()).collect()
    }
}
