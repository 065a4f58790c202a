//! Every write's way from a site to its parent, with tiny limits and late or repeated messages.
//!
//! Two sites and their parent put and delete keys, while nested prefixes change their owners, the
//! parent fills up and compacts, and sites dial a wrong cluster. Half of the seeds also revoke by
//! force, and recover or discard what is stranded.
//!
//! | When | Check |
//! |---|---|
//! | at a write, without force | the owner had the key's last value |
//! | at a recovery | only named keys change, to their last write; none that is changed or served |
//! | at a recovery, and at the end | the counts of the backlog and of stranded writes are exact |
//! | at the end | each put is at the parent, stranded or given up by an order, exactly once |
//! | at the end | each site has the parent's keys under its prefixes, and no others |

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_random::SplitMix64;
use quorate_sim_kit::{Arguments, Case, Dimension, Failure};
use quorate_sites::{
    Absorption, KeyWrite, PrefixOrder, SiteChange, SiteEnrolment, SiteSpan, SiteView, SyncRequest,
    parent, site,
};

use crate::cluster::{Cluster, about, grant, revoke};

const NAMES: [&str; 2] = ["a", "b"];
const PREFIXES: [&str; 4] = ["p/", "p/", "p/a/", "q/"];
/// Rows of stranded writes escape the zero byte.
const KEYS: [&str; 7] = ["p/1", "p/1\0", "p/a/1", "p/a/2", "p/z", "q/1", "q/2"];
const STEPS: u64 = 600;
/// After the faults, so many exchanges must deliver and load everything.
const SETTLING_EXCHANGES: usize = 30;

/// The seed and the length of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    seed: u64,
    steps: u64,
}

impl Plan {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, steps: STEPS }
    }

    pub(crate) fn parse(words: &[impl AsRef<str>]) -> Result<Self, String> {
        let arguments = Arguments::parse(words, &Self::options(&["seed"]))?;
        Self::new(arguments.number_or("seed", 0)?).resized(&arguments)
    }
}

impl Case for Plan {
    const DIMENSIONS: &'static [Dimension<Self>] = &[Dimension {
        option: "steps",
        min: 1,
        get: |plan| plan.steps,
        set: |plan, size| plan.steps = size,
    }];

    fn failure(&self) -> Option<Failure> {
        run(*self).err()
    }

    fn command(&self) -> String {
        format!("quorate-sites-sim replay deliveries --seed {}", self.seed)
    }
}

struct World {
    random: SplitMix64,
    uses_force: bool,
    parent: Cluster,
    sites: [Cluster; 2],
    /// All requests that were sent, by site. Any may arrive again.
    requests: [Vec<SyncRequest>; 2],
    /// The acknowledged values, which are unique.
    puts: Vec<Bytes>,
    /// The stranded values that an order has discarded, or replaced by a later write.
    given_up: Vec<Bytes>,
    latest: BTreeMap<Bytes, Option<Bytes>>,
    /// The parent's revision at each forced end of a grant, by epoch.
    ended_at: BTreeMap<u64, i64>,
}

/// Returns the number of acknowledged puts.
pub(crate) fn run(plan: Plan) -> Result<usize, Failure> {
    let mut parent = Cluster::with_limits_of(plan.seed);
    let mut world = World {
        random: SplitMix64::mixed(plan.seed),
        uses_force: plan.seed % 2 == 1,
        sites: NAMES.map(|name| Cluster::site_of(&mut parent, name, 1)),
        parent,
        requests: Default::default(),
        puts: Vec::new(),
        given_up: Vec::new(),
        latest: BTreeMap::new(),
        ended_at: BTreeMap::new(),
    };
    let backlog_bytes_max = world.random.one_of([100, 400, 1 << 20]);
    world.limit_backlogs(backlog_bytes_max);
    (0..plan.steps).try_for_each(|step| world.step(step))?;
    world.check_counts()?;
    world.heal();
    world.check_settled()?;
    Ok(world.puts.len())
}

pub(crate) fn require(
    holds: bool,
    check: &str,
    detail: impl std::fmt::Debug,
) -> Result<(), Failure> {
    if holds {
        Ok(())
    } else {
        Err(Failure { check: check.to_owned(), detail: format!("{detail:?}") })
    }
}

fn value_of(write: &KeyWrite) -> Option<Bytes> {
    (!write.is_delete).then(|| write.value.clone())
}

#[expect(clippy::indexing_slicing, reason = "sites are drawn below their count")]
impl World {
    fn step(&mut self, step: u64) -> Result<(), Failure> {
        let at = self.random.index(NAMES.len());
        let prefix = self.random.one_of(PREFIXES);
        match self.random.below(100) {
            0..3 => self.order(grant(prefix, NAMES[at], 0)),
            3 => self.order(revoke(prefix, false)),
            4 | 5 => self.order(SiteChange::Share(about(prefix, NAMES[at]))),
            6 => self.order(SiteChange::Unshare(about(prefix, NAMES[at]))),
            7 | 8 => self.parent.is_full = self.random.one_in(5),
            9..12 => self.parent.compacted = self.parent.revision(),
            12 => self.sites[at].sync(&mut Cluster::default(), 1),
            13..16 if self.uses_force => {
                for grant in
                    parent::status(&self.parent, 1).grants.iter().filter(|it| it.prefix == prefix)
                {
                    self.ended_at.insert(grant.epoch, self.parent.revision());
                }
                self.order(revoke(prefix, true));
            }
            16..21 if self.uses_force => self.resolve(NAMES[at], prefix)?,
            21..55 => self.write(prefix, step)?,
            _ => self.exchange(at),
        }
        Ok(())
    }

    fn order(&mut self, change: SiteChange) {
        self.parent.apply(1, change);
    }

    fn limit_backlogs(&mut self, backlog_bytes_max: u64) {
        for name in NAMES.map(str::to_owned) {
            self.order(SiteChange::Add(SiteEnrolment {
                name,
                backlog_bytes_max,
                ..Default::default()
            }));
        }
    }

    /// Tries a transaction at every cluster. Only after force may two accept the same key.
    fn write(&mut self, prefix: &str, step: u64) -> Result<(), Failure> {
        for (at, cluster) in self.sites.iter_mut().chain([&mut self.parent]).enumerate() {
            let draw = |key| match self.random.below(6) {
                0 => Some(KeyWrite::delete(key)),
                1 => Some(KeyWrite::put(key, format!("{step} {at} {key}"))),
                _ => None,
            };
            let writes: Vec<_> =
                KEYS.into_iter().filter(|key| key.starts_with(prefix)).filter_map(draw).collect();
            let found: Vec<_> = writes.iter().map(|write| cluster.get(&write.key)).collect();
            if writes.is_empty() || cluster.change_all(writes.clone(), 1).is_err() {
                continue;
            }
            for (write, found) in writes.iter().zip(found) {
                let last = self.latest.insert(write.key.clone(), value_of(write)).flatten();
                require(
                    self.uses_force || found == last,
                    "an owner lacks a write",
                    (step, found, last),
                )?;
                self.puts.extend(value_of(write));
            }
        }
        Ok(())
    }

    fn exchange(&mut self, at: usize) {
        let bytes_max = self.random.one_of([0, 100, 10_000]);
        let sent = &mut self.requests[at];
        sent.extend(site::request(&self.sites[at], 1, !self.random.one_in(4), bytes_max));
        let oldest = self.random.one_of([1, 1, 1, 1, 4, 40]).min(sent.len());
        let Some(request) = sent.iter().nth_back(self.random.index(oldest)) else { return };
        let reply = self.parent.serve(request, 1, bytes_max);
        if !self.random.one_in(8) {
            self.sites[at].apply(1, SiteChange::Absorb(Absorption::of(request, reply)));
        }
    }

    /// Recovers or discards a prefix's stranded writes, in as many parts as that takes.
    fn resolve(&mut self, name: &str, prefix: &'static str) -> Result<(), Failure> {
        let before = self.parent.clone();
        let recovers = !self.random.one_in(6);
        let mut order = PrefixOrder { is_forced: self.random.one_in(5), ..about(prefix, name) };
        let change = if recovers { SiteChange::Recover } else { SiteChange::Discard };
        let is_refused = loop {
            let outcome = self.parent.apply(1, change(order.clone()));
            let Some(next) = outcome.next else { break !outcome.refusal.is_empty() };
            require(next > order.from, "a recovery does not advance", &next)?;
            order.from = next;
        };
        let stranded = [&before, &self.parent].map(|parent| parent.stranded(name));
        for key in KEYS.map(Bytes::from) {
            let [mut were, left] = stranded
                .each_ref()
                .map(|all| all.iter().filter(|it| it.key == key).collect::<Vec<_>>());
            let is_owned =
                parent::grants_in(&before, &SiteSpan::key(&key)).iter().all(|it| it.is_closed);
            let may_go = key.starts_with(prefix.as_bytes()) && (is_owned || !recovers);
            let mut expected = before.get(&key);
            if were == left {
                // A part that makes room resumes the delivery, for which the next part waits.
                let must_go = may_go && !is_refused && (order.is_forced || !recovers);
                require(left.is_empty() || !must_go, "an order skips a key", &key)?;
            } else {
                require(may_go && left.is_empty(), "stranded writes vanish", &key)?;
                if let Some(last) = were.pop_if(|_| recovers) {
                    let is_unchanged =
                        self.ended_at.get(&last.epoch) >= Some(&before.changed_at(&key));
                    require(order.is_forced || is_unchanged, "a recovery undoes a change", last)?;
                    expected = value_of(last);
                }
                self.given_up.extend(were.into_iter().filter_map(value_of));
            }
            require(self.parent.get(&key) == expected, "a recovery leaves a wrong value", &key)?;
        }
        self.check_counts()
    }

    /// The limits rest on these counts.
    fn check_counts(&self) -> Result<(), Failure> {
        let size = |writes: Vec<KeyWrite>| {
            (writes.len() as u64, writes.iter().map(|it| it.bytes() as u64).sum())
        };
        for (name, site) in NAMES.into_iter().zip(&self.sites) {
            let link = site::link(site).unwrap_or_default();
            let record = parent::site(&self.parent, name).unwrap_or_default();
            let counted = [
                (link.backlog_writes, link.backlog_bytes),
                (record.stranded_writes, record.stranded_bytes),
            ];
            let listed = [size(site.backlog()), size(self.parent.stranded(name))];
            require(counted == listed, "a count is wrong", (counted, listed))?;
        }
        Ok(())
    }

    fn heal(&mut self) {
        self.parent.is_full = false;
        self.parent.limits.batch_bytes = quorate_sites::LINK_BATCH_BYTES;
        self.limit_backlogs(u64::MAX);
        self.exchange_all();
        // Stranded writes keep their prefixes closed.
        for name in NAMES.into_iter().filter(|_| self.uses_force) {
            self.given_up.extend(self.parent.stranded(name).iter().filter_map(value_of));
            self.parent.apply(1, SiteChange::Discard(about("", name)));
        }
        self.exchange_all();
    }

    fn exchange_all(&mut self) {
        for turn in 0..SETTLING_EXCHANGES {
            self.sites[turn % NAMES.len()].sync(&mut self.parent, 1);
        }
    }

    fn check_settled(&self) -> Result<(), Failure> {
        let stranded = NAMES.map(|name| self.parent.stranded(name)).concat();
        require(self.uses_force || stranded.is_empty(), "a handover strands writes", &stranded)?;
        let mut copies = BTreeMap::<_, usize>::new();
        for value in
            stranded.iter().map(|it| &it.value).chain(&self.parent.puts).chain(&self.given_up)
        {
            *copies.entry(value).or_default() += 1;
        }
        for value in &self.puts {
            let count = copies.get(value);
            require(count == Some(&1), "a put is lost or repeated", (value, count))?;
        }
        for (key, value) in self.latest.iter().filter(|_| !self.uses_force) {
            require(self.parent.get(key) == *value, "the parent lacks a write", key)?;
        }
        for site in &self.sites {
            let link = site::link(site).unwrap_or_default();
            let is_moving =
                link.holdings.iter().any(|it| it.load_from.is_some() || it.is_asked_back);
            require(!is_moving && link.acked == link.last, "a site does not settle", &link)?;
            for key in KEYS.map(Bytes::from) {
                let is_held = link.holdings.iter().any(|held| key.starts_with(&held.prefix));
                let expected = self.parent.get(&key).filter(|_| is_held);
                require(site.get(&key) == expected, "a site's copy differs", (&link.name, key))?;
            }
        }
        Ok(())
    }
}
