//! The clusters, their clients and their links, and the checks of values.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_random::SplitMix64;
use quorate_sim_kit::Failure;
use quorate_sites::{
    Absorption, CacheRoom, Forwarded, KeyLocation, KeyWrite, SilentGrant, SiteBug, SiteChange,
    SiteEnrolment, SiteSpan, SiteView, SyncRequest,
    health::{LinkFailure, LinkFault},
    locate,
    parent::{self, SilenceWatch},
    room::{self, QuotaUse, put_bytes},
    site,
};

use crate::{
    cluster::{Cluster, about, revoke},
    deliveries::require,
};

pub(super) const NAMES: [&str; 2] = ["a", "b"];
pub(super) const PREFIXES: [&str; 4] = ["p/", "p/", "p/a/", "q/"];
pub(super) const SHARED: &str = "c/";
pub(super) const TERM_MS: u64 = 10_000;
/// Those under [`SHARED`] have large values, and those under `c/t/` are a tenant's.
pub(super) const KEYS: [&str; 12] = [
    "p/1", "p/a/1", "p/a/2", "q/1", "q/2", "c/1", "c/2", "c/3", "c/t/1", "c/t/2", "c/t/3", "c/t/4",
];
const TENANT: (&str, usize) = ("c/t/", 2);
const STEP_MS: u64 = 250;
/// The most exchanges in each phase of [`World::restore_repeatedly`].
const DRILL_STEPS: usize = 60;
/// The most that a load of a site's own prefixes adds to its size.
const OWN_BYTES: u64 = 300;

/// The parent, with all that goes back in time when it starts on an old copy.
#[derive(Clone, Default)]
pub(super) struct Parent {
    pub(super) cluster: Cluster,
    /// The number of each key's last write.
    pub(super) numbers: BTreeMap<Bytes, u64>,
    /// The operator's standing orders: the site and the term of each granted prefix.
    pub(super) grants: BTreeMap<&'static str, (usize, u64)>,
    pub(super) shares: BTreeSet<(&'static str, usize)>,
}

#[derive(Default)]
pub(super) struct Site {
    pub(super) cluster: Cluster,
    old_copy: Cluster,
    /// It has started on an old copy, and so may serve old values.
    pub(super) was_rolled_back: bool,
    pub(super) cut_until_ms: u64,
    pub(super) quota_bytes: u64,
    caches: CacheRoom,
    /// The last request, which may arrive again.
    sent: Option<SyncRequest>,
    pub(super) failure: Option<LinkFailure>,
}

pub(super) struct World {
    pub(super) random: SplitMix64,
    pub(super) now_ms: u64,
    /// The sites are only absent, and only their owners write the granted prefixes.
    pub(super) is_gentle: bool,
    /// The parent has had feature level 8 from the start.
    pub(super) is_current: bool,
    pub(super) parent: Parent,
    old_copy: Parent,
    pub(super) watch: SilenceWatch,
    pub(super) sites: [Site; 2],
    /// The number of acknowledged writes. Each value begins with its number.
    writes: u64,
    /// The numbers of the puts that must still exist.
    pub(super) owed: BTreeSet<u64>,
    /// The keys whose last write is a deletion that must hold, with its site and its number.
    pub(super) owed_deletions: BTreeMap<Bytes, (usize, u64)>,
    /// The site that acknowledged each put under a grant.
    pub(super) owners: BTreeMap<u64, usize>,
    /// The largest size that the shared prefix has had.
    pub(super) shared_bytes_max: u64,
}

pub(super) fn number_of(value: &[u8]) -> u64 {
    let digits = value.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0, |number, digit| number * 10 + u64::from(digit - b'0'))
}

fn pairs(cluster: &Cluster, prefix: &'static str) -> Vec<KeyWrite> {
    cluster.pairs(&SiteSpan::prefix(&prefix.into()), usize::MAX).0
}

impl Site {
    fn quota(&self) -> QuotaUse {
        let used_bytes = put_bytes(&pairs(&self.cluster, "")) + self.cluster.history_bytes;
        QuotaUse { used_bytes, quota_bytes: self.quota_bytes, is_full: false }
    }
}

#[expect(clippy::indexing_slicing, reason = "sites are drawn below their count")]
impl World {
    pub(super) fn new(seed: u64, bug: Option<SiteBug>) -> Self {
        let mut random = SplitMix64::mixed(seed);
        let is_gentle = random.one_in(5);
        let is_current = is_gentle || !random.one_in(5);
        let mut cluster = Cluster::with_limits_of(seed);
        cluster.bug = bug;
        cluster.is_below_level_8 = !is_current;
        cluster.quota = Some(TENANT);
        let sites = NAMES.map(|name| {
            let mut cluster = Cluster::site_of(&mut cluster, name, 1);
            cluster.is_below_level_8 = random.one_in(4);
            let quota_bytes = random.one_of([3_000, 8_000, 30_000]);
            Site { old_copy: cluster.clone(), cluster, quota_bytes, ..Site::default() }
        });
        let mut world = Self {
            random,
            now_ms: 1,
            is_gentle,
            is_current,
            parent: Parent { cluster, ..Parent::default() },
            old_copy: Parent::default(),
            watch: SilenceWatch::default(),
            sites,
            writes: 0,
            owed: BTreeSet::new(),
            owed_deletions: BTreeMap::new(),
            owners: BTreeMap::new(),
            shared_bytes_max: 0,
        };
        for (at, prefix) in ["p/", "q/"].into_iter().enumerate() {
            let backlog_bytes_max = world.random.one_of([200, 1 << 20, 1 << 20]);
            world.add(at, backlog_bytes_max);
            world.grant(prefix, at, TERM_MS);
            world.share(SHARED, at);
        }
        world.old_copy = world.parent.clone();
        world
    }

    pub(super) fn step(&mut self) -> Result<(), Failure> {
        self.pass_time();
        let at = self.random.index(NAMES.len());
        match self.random.below(200) {
            0..4 => self.sites[at].cut_until_ms = self.now_ms + self.random.below(3 * TERM_MS),
            4..6 => self.parent.cluster.compacted = self.parent.cluster.revision(),
            6 => self.sites[at].caches = CacheRoom::default(),
            7..25 if !self.is_gentle => self.act(at)?,
            25..60 => self.write_at_site(at)?,
            60..85 => self.write_at_parent(),
            _ if self.now_ms >= self.sites[at].cut_until_ms => self.exchange(at, true)?,
            _ => {}
        }
        Ok(())
    }

    /// Advances the clocks, and lets terms end.
    pub(super) fn pass_time(&mut self) {
        self.now_ms += STEP_MS;
        self.watch.observe(&self.parent.cluster, self.now_ms);
        let Some(ending) = self.watch.ending(&self.parent.cluster, self.now_ms) else { return };
        self.order(ending.clone());
        let Parent { cluster, grants, .. } = &mut self.parent;
        if let SiteChange::Lapse(lapsed) = ending
            && cluster.is_below_level_8
        {
            // Such a parent has no standing orders. Only a successor's grant is left.
            for SilentGrant { prefix, .. } in lapsed.grants {
                let has_successor = !parent::grants_in(cluster, &SiteSpan::key(&prefix)).is_empty();
                grants.retain(|it, _| has_successor || *it != prefix);
            }
        }
    }

    fn act(&mut self, at: usize) -> Result<(), Failure> {
        let prefix = self.random.one_of(PREFIXES);
        match self.random.below(24) {
            0..4 => {
                let term_ms = self.random.one_of([TERM_MS, TERM_MS, 2 * TERM_MS]);
                self.grant(prefix, at, term_ms);
            }
            4 | 5 => {
                let is_forced = self.random.one_in(2);
                self.order(revoke(prefix, is_forced));
                self.parent.grants.remove(prefix);
            }
            6 => self.share(prefix, at),
            7 => {
                let prefix = self.random.one_of([prefix, SHARED]);
                self.order(SiteChange::Unshare(about(prefix, NAMES[at])));
                self.parent.shares.remove(&(prefix, at));
            }
            8 | 9 => self.parent.cluster.is_full = self.random.one_in(3),
            10 | 11 => self.old_copy = self.parent.clone(),
            12 => self.sites[at].old_copy = self.sites[at].cluster.clone(),
            13 => self.restore_parent(),
            14 if self.random.one_in(2) => self.restore_site(at),
            15 => self.parent.cluster.is_below_level_8 = false,
            16 if self.random.one_in(2) => self.sites[at].cluster.is_below_level_8 = false,
            _ => drop(self.follow_a_finding()?),
        }
        Ok(())
    }

    /// Restores the parent from a backup, or starts it on an old copy of its directory.
    fn restore_parent(&mut self) {
        let old = self.old_copy.clone();
        if self.random.one_in(3) {
            self.parent = old;
        } else {
            self.parent.cluster = old.cluster.restored();
            self.parent.numbers = old.numbers;
        }
        self.watch = SilenceWatch::default();
        for site in &mut self.sites {
            site.sent = None;
        }
        self.write_off_lost_values();
    }

    /// Takes a backup, lets the sites write, and restores the parent up to three times before the
    /// operator decides on any stranded write. Random acts hardly ever line up like this.
    pub(super) fn restore_repeatedly(&mut self) -> Result<(), Failure> {
        self.is_gentle = false;
        self.old_copy = self.parent.clone();
        for at in (0..NAMES.len()).cycle().take(DRILL_STEPS) {
            self.sites[at].cut_until_ms = 0;
            self.write_at_site(at)?;
            self.exchange(at, false)?;
        }
        for _ in 0..=self.random.below(3) {
            self.restore_parent();
            (0..NAMES.len()).for_each(|at| self.enrol_again(at));
            for at in (0..NAMES.len()).cycle().take(self.random.index(DRILL_STEPS)) {
                self.exchange(at, true)?;
                self.check_values()?;
            }
        }
        Ok(())
    }

    /// Starts a site on an old copy of its directory, or on an empty one.
    fn restore_site(&mut self, at: usize) {
        let site = &mut self.sites[at];
        site.caches = CacheRoom::default();
        site.sent = None;
        site.was_rolled_back = true;
        site.cluster = site.old_copy.clone();
        if self.random.one_in(2) {
            site.cluster = Cluster::default();
            let name = NAMES[at].to_owned();
            let joining = SiteEnrolment { name, nonce: self.random.draw(), ..Default::default() };
            site.cluster.apply(self.now_ms, SiteChange::Join(joining));
        }
        self.write_off_lost_values();
    }

    /// A site that was rolled back cannot tell whether its keys are the last copies.
    fn write_off_lost_values(&mut self) {
        let existing = self.existing(|site| !site.was_rolled_back);
        self.owed.retain(|number| existing.contains(number));
        // A forwarded deletion is acknowledged only once the cache shows it.
        self.owed_deletions.retain(|key, (at, _)| {
            let site = &self.sites[*at];
            !site.was_rolled_back && site.cluster.get(key).is_none()
        });
    }

    /// Notes the write that a site has just acknowledged. Only level 8 promises its deletions.
    fn owe_deletion(&mut self, at: usize, write: &KeyWrite, had_key: bool) {
        let site = &self.sites[at];
        let is_promised = self.is_current && !site.cluster.is_below_level_8;
        if write.is_delete && had_key && is_promised && !site.was_rolled_back {
            self.owed_deletions.insert(write.key.clone(), (at, self.writes));
        }
    }

    fn draw_write(&mut self) -> KeyWrite {
        let key = self.random.one_of(KEYS);
        let width = if key.starts_with(SHARED) { self.random.index(900) } else { 0 };
        if self.random.one_in(5) {
            KeyWrite::delete(key)
        } else {
            KeyWrite::put(key, format!("{:<width$}", self.writes + 1))
        }
    }

    fn acknowledge(&mut self, write: &KeyWrite, is_at_parent: bool) {
        self.writes += 1;
        self.owed_deletions.remove(&write.key);
        self.owed.extend((!write.is_delete).then_some(self.writes));
        if is_at_parent {
            self.parent.numbers.insert(write.key.clone(), self.writes);
            let bytes = put_bytes(&pairs(&self.parent.cluster, SHARED));
            self.shared_bytes_max = self.shared_bytes_max.max(bytes);
        }
    }

    fn write_at_parent(&mut self) {
        let write = self.draw_write();
        let is_spared =
            !write.key.starts_with(SHARED.as_bytes()) && (self.is_gentle || self.random.one_in(2));
        if !is_spared
            && quorate_sites::SiteSpace::fits_quotas(
                &mut self.parent.cluster,
                std::slice::from_ref(&write),
            )
            && self.parent.cluster.change(write.clone(), self.now_ms).is_ok()
        {
            self.acknowledge(&write, true);
        }
    }

    fn write_at_site(&mut self, at: usize) -> Result<(), Failure> {
        let write = self.draw_write();
        let site = &mut self.sites[at];
        let location = locate(&site.cluster, &[SiteSpan::key(&write.key)], Some(self.now_ms));
        let Ok(KeyLocation::Cache(held)) = location else {
            let replaced = site.cluster.get(&write.key);
            let history_bytes = site.cluster.history_bytes;
            if site.cluster.change(write.clone(), self.now_ms).is_ok() {
                // The site's own history is its operator's to compact.
                site.cluster.history_bytes = history_bytes;
                self.acknowledge(&write, false);
                self.owe_deletion(at, &write, replaced.is_some());
                self.owners.insert(self.writes, at);
                let replaced = number_of(&replaced.unwrap_or_default());
                if !self.is_gentle && !self.existing(|_| true).contains(&replaced) {
                    self.owed.remove(&replaced);
                }
            }
            return Ok(());
        };
        if self.now_ms < site.cut_until_ms {
            return Ok(());
        }
        let had_key = site.cluster.get(&write.key).is_some();
        let keys_max = self.parent.cluster.count(TENANT.0).max(TENANT.1);
        let forwarded = Forwarded {
            site: NAMES[at].to_owned(),
            prefix: held.prefix,
            feed: held.id,
            writes: vec![write.clone()],
            spans: vec![SiteSpan::key(&write.key)],
            if_position: None,
        };
        if self.order(SiteChange::Forward(forwarded)) {
            self.acknowledge(&write, true);
            self.owe_deletion(at, &write, had_key);
        }
        let keys = self.parent.cluster.count(TENANT.0);
        let is_within = keys <= keys_max || self.parent.cluster.is_below_level_8;
        require(is_within, "a forwarded write passes a quota", keys)
    }

    /// One exchange, as a site's leader and a member of the parent make it.
    pub(super) fn exchange(&mut self, at: usize, is_lossy: bool) -> Result<(), Failure> {
        let now_ms = self.now_ms;
        let bytes_max = if is_lossy { self.random.one_of([0, 200, 10_000]) } else { 10_000 };
        let site = &mut self.sites[at];
        let mut request = site::request(&site.cluster, now_ms, true, bytes_max).unwrap_or_default();
        site.caches.prepare(&mut request, now_ms);
        let late = site.sent.replace(request.clone());
        let request = late.filter(|_| is_lossy && self.random.one_in(12)).unwrap_or(request);

        let parent = &mut self.parent.cluster;
        let mut admitted = request.clone();
        let quota = QuotaUse { used_bytes: 0, quota_bytes: u64::MAX, is_full: parent.is_full };
        room::admit_batches(parent, &mut admitted, quota);
        let applied = parent.puts.len();
        let mut reply = parent.serve(&admitted, now_ms, bytes_max);
        self.check_applied(applied, &request)?;
        if is_lossy && self.random.one_in(10) {
            return Ok(());
        }

        let site = &mut self.sites[at];
        let before = site.quota();
        site.caches.admit(&site.cluster, &request, &mut reply, before, now_ms);
        let failure = |fault, text: &str| Some(LinkFailure { fault, text: text.to_owned() });
        site.failure = if !reply.refusal.is_empty() {
            failure(LinkFault::Refused, &reply.refusal)
        } else if reply.is_bound && reply.delivered == request.acked && !request.batches.is_empty()
        {
            failure(LinkFault::HeldBack, "held back")
        } else {
            site.caches.failure()
        };
        // A site answers for no prefix that its parent has taken away.
        let link = site::link(&site.cluster).unwrap_or_default();
        for held in link.holdings.iter().filter(|_| reply.is_bound) {
            if reply.offers.iter().all(|offer| offer.prefix != held.prefix) {
                self.owed_deletions.retain(|key, it| it.0 != at || !key.starts_with(&held.prefix));
            }
        }
        site.cluster.apply(now_ms, SiteChange::Absorb(Absorption::of(&request, reply)));
        let after = site.quota();
        if site.caches.is_compaction_due(after) {
            site.cluster.history_bytes = 0;
            site.caches.note_compaction();
        }
        let bytes_max = after.quota_bytes.max(before.used_bytes + OWN_BYTES);
        require(after.used_bytes <= bytes_max, "a cache fills its site", after)
    }

    /// Checks the puts that the parent has taken from `request`, after its first `applied`.
    fn check_applied(&mut self, applied: usize, request: &SyncRequest) -> Result<(), Failure> {
        let (earlier, puts) = self.parent.cluster.puts.split_at(applied);
        for value in puts {
            let number = number_of(value);
            require(!earlier.contains(value), "a put is applied twice", number)?;
            let mut sent = request.batches.iter().flat_map(|batch| &batch.writes);
            let key = sent.find(|it| it.value == value).map_or_default(|it| it.key.clone());
            let last = self.parent.numbers.insert(key, number);
            require(last < Some(number), "a put replaces a newer write", (number, last))?;
        }
        Ok(())
    }

    /// The numbers of the puts that the parent has applied or stranded, or that a site has.
    fn existing(&self, counts: impl Fn(&Site) -> bool) -> BTreeSet<u64> {
        let stranded = NAMES.into_iter().flat_map(|name| self.parent.cluster.stranded(name));
        let sites = self.sites.iter().filter(|site| counts(site));
        let at_sites = sites.flat_map(|it| [it.cluster.backlog(), pairs(&it.cluster, "")].concat());
        let aside = stranded.chain(at_sites).map(|write| number_of(&write.value));
        aside.chain(self.parent.cluster.puts.iter().map(|value| number_of(value))).collect()
    }

    pub(super) fn check_values(&self) -> Result<(), Failure> {
        let existing = self.existing(|_| true);
        let lost = self.owed.difference(&existing).next();
        require(lost.is_none(), "a put is lost", lost)?;
        for (key, (at, number)) in &self.owed_deletions {
            let site = &self.sites[*at].cluster;
            let serves = locate(site, &[SiteSpan::key(key)], Some(self.now_ms)).is_ok();
            // A cache may lag behind a deletion that its parent has.
            let is_back = site.get(key).is_some() && self.parent.cluster.get(key).is_some();
            require(!(serves && is_back), "a deletion is lost", (key, at, number))?;
        }
        for (name, site) in NAMES.into_iter().zip(&self.sites) {
            if !self.is_current || site.was_rolled_back {
                continue;
            }
            let record = parent::site(&self.parent.cluster, name).unwrap_or_default();
            // An old copy of the parent has stranded writes that were decided since.
            let is_followed = site::link(&site.cluster).is_some_and(|link| {
                link.nonce == record.nonce
                    && link.followed.unwrap_or_default().renewals <= record.renewals
            });
            let stranded = self.parent.cluster.stranded(name).into_iter().filter(|_| is_followed);
            let aside = stranded.chain(site.cluster.backlog());
            let last: BTreeMap<_, _> = aside.map(|it| (it.key, number_of(&it.value))).collect();
            for (key, aside) in last {
                let serves =
                    locate(&site.cluster, &[SiteSpan::key(&key)], Some(self.now_ms)).is_ok();
                let served = number_of(&site.cluster.get(&key).unwrap_or_default());
                let check = "a site serves a key whose newer value is set aside";
                require(!serves || served >= aside, check, (name, key, served, aside))?;
            }
        }
        Ok(())
    }
}
