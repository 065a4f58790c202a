//! A cluster's replicated state in memory, and the steps that a server takes on it.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    hash::{Hash, Hasher},
    ops::Bound,
};

use bytes::Bytes;
use quorate_random::SplitMix64;
use quorate_sites::{
    Absorption, GrantOrder, KeyLocation, KeyWrite, LINK_BATCH_BYTES, ListedWrites, PrefixOrder,
    RowVisitor, SiteBug, SiteChange, SiteCommand, SiteEnrolment, SiteLimits, SiteOutcome,
    SiteRefusal, SiteSpace, SiteSpan, SiteView, SyncReply, SyncRequest, WriteListing, apply,
    capture, check_write, locate, parent, room::put_bytes, site,
};

#[derive(Clone, Debug, Default)]
pub(crate) struct Cluster {
    rows: BTreeMap<Bytes, Bytes>,
    /// Each key's value, unless it is deleted, and the revision of its last change.
    keys: BTreeMap<Bytes, (Option<Bytes>, i64)>,
    revision: i64,
    /// The keys that have a lease.
    pub(crate) leased: BTreeSet<Bytes>,
    /// Every value that was put, in order.
    pub(crate) puts: Vec<Bytes>,
    pub(crate) bug: Option<SiteBug>,
    pub(crate) limits: SiteLimits,
    /// Deletions up to this revision look like keys that never existed.
    pub(crate) compacted: i64,
    /// Whether the cluster is below feature level 5.
    pub(crate) has_old_rules: bool,
    /// Whether the cluster is below feature level 8.
    pub(crate) is_below_level_8: bool,
    /// A tenant's prefix, and the most keys that it may have.
    pub(crate) quota: Option<(&'static str, usize)>,
    /// The bytes of the versions that were replaced since the last compaction.
    pub(crate) history_bytes: u64,
    /// Whether the NOSPACE alarm is raised.
    pub(crate) is_full: bool,
    /// The number of rows read or written.
    pub(crate) touched: Cell<u64>,
}

impl Hash for Cluster {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.rows, &self.keys, &self.puts).hash(state);
    }
}

impl Cluster {
    /// An empty cluster with the limits of `seed`, most of them tiny.
    pub(crate) fn with_limits_of(seed: u64) -> Self {
        let random = &mut SplitMix64::mixed(!seed);
        let shipped = SiteLimits::default();
        let limits = SiteLimits {
            batch_bytes: random.one_of([1, 20, 100, shipped.batch_bytes]),
            feed_bytes: random.one_of([100, 1_000, shipped.feed_bytes]),
            tracked_deletions: random.one_of([1, 2, shipped.tracked_deletions]),
            ended_grants: random.one_of([1, shipped.ended_grants]),
        };
        Self { limits, ..Self::default() }
    }

    /// A site that has joined `parent` and is in sync with it.
    pub(crate) fn site_of(parent: &mut Self, name: &str, now_ms: u64) -> Self {
        let enrolment = SiteEnrolment { name: name.to_owned(), nonce: 7, ..Default::default() };
        let mut site = Self { bug: parent.bug, limits: parent.limits, ..Self::default() };
        parent.apply(now_ms, SiteChange::Add(enrolment.clone()));
        site.apply(now_ms, SiteChange::Join(enrolment));
        site.sync(parent, now_ms);
        site.sync(parent, now_ms);
        site
    }

    pub(crate) fn apply(&mut self, now_ms: u64, change: SiteChange) -> SiteOutcome {
        apply(self, &SiteCommand::new(now_ms, change))
    }

    /// A parent's part of an exchange.
    pub(crate) fn serve(
        &mut self,
        request: &SyncRequest,
        now_ms: u64,
        bytes_max: usize,
    ) -> SyncReply {
        if let Some(reply) = parent::answer_if_rolled_back(self, request) {
            return reply;
        }
        if request.changes_parent() {
            self.apply(now_ms, SiteChange::Sync(request.clone()));
        }
        parent::answer(self, request, now_ms, bytes_max)
    }

    /// A whole exchange of this site, without delay.
    pub(crate) fn sync(&mut self, parent: &mut Self, now_ms: u64) {
        let request = site::request(self, now_ms, true, LINK_BATCH_BYTES).unwrap_or_default();
        let mut reply = parent.serve(&request, now_ms, LINK_BATCH_BYTES);
        site::withhold_overwrites(self, &mut reply);
        self.apply(now_ms, SiteChange::Absorb(Absorption::of(&request, reply)));
    }

    /// The location of a key that a client may write here now.
    pub(crate) fn admit(&self, key: &Bytes, now_ms: u64) -> Result<KeyLocation, SiteRefusal> {
        let spans = [SiteSpan::key(key)];
        let location = locate(self, &spans, Some(now_ms))?;
        check_write(self, &spans, true).map(|()| location)
    }

    /// A client's write.
    pub(crate) fn change(&mut self, write: KeyWrite, now_ms: u64) -> Result<(), SiteRefusal> {
        self.change_all(vec![write], now_ms)
    }

    /// A client's transaction on distinct keys.
    pub(crate) fn change_all(
        &mut self,
        writes: Vec<KeyWrite>,
        now_ms: u64,
    ) -> Result<(), SiteRefusal> {
        let spans: Vec<_> = writes.iter().map(|write| SiteSpan::key(&write.key)).collect();
        locate(self, &spans, Some(now_ms))?;
        check_write(self, &spans, writes.iter().any(|write| !write.is_delete))?;
        self.write(&writes);
        capture(self, writes);
        Ok(())
    }

    /// The cluster restored from a backup of this one: its keys, without the rows of sites.
    pub(crate) fn restored(&self) -> Self {
        Self { rows: BTreeMap::new(), ..self.clone() }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.keys.get(key)?.0.clone()
    }

    /// The number of keys with this prefix.
    pub(crate) fn count(&self, prefix: &'static str) -> usize {
        self.pairs(&SiteSpan::prefix(&prefix.into()), usize::MAX).0.len()
    }

    /// The revision of the key's last change, whatever was compacted.
    pub(crate) fn changed_at(&self, key: &[u8]) -> i64 {
        self.keys.get(key).map_or(0, |(_, revision)| *revision)
    }

    /// A site's whole backlog.
    pub(crate) fn backlog(&self) -> Vec<KeyWrite> {
        all_pages("", |listing| site::backlog(self, listing))
    }

    /// All stranded writes of a site, at its parent.
    pub(crate) fn stranded(&self, site: &str) -> Vec<KeyWrite> {
        all_pages(site, |listing| parent::stranded_writes(self, listing).unwrap_or_default())
    }

    fn touch(&self) {
        self.touched.set(self.touched.get() + 1);
    }
}

fn all_pages(site: &str, list: impl Fn(&WriteListing) -> ListedWrites) -> Vec<KeyWrite> {
    let mut listing = WriteListing { site: site.to_owned(), ..WriteListing::default() };
    let mut writes = Vec::new();
    loop {
        let page = list(&listing);
        writes.extend(page.writes);
        let Some(next) = page.next else { return writes };
        listing.from = next;
    }
}

pub(crate) fn grant(prefix: impl Into<Bytes>, site: &str, term_ms: u64) -> SiteChange {
    SiteChange::Grant(GrantOrder { prefix: prefix.into(), site: site.to_owned(), term_ms })
}

pub(crate) fn about(prefix: impl Into<Bytes>, site: &str) -> PrefixOrder {
    PrefixOrder {
        prefix: prefix.into(),
        site: site.to_owned(),
        is_writable: true,
        ..Default::default()
    }
}

pub(crate) fn revoke(prefix: &'static str, is_forced: bool) -> SiteChange {
    SiteChange::Revoke(PrefixOrder { is_forced, ..about(prefix, "") })
}

impl SiteView for Cluster {
    fn row(&self, key: &[u8]) -> Option<Bytes> {
        self.touch();
        self.rows.get(key).cloned()
    }

    fn rows(&self, from: &[u8], is_reverse: bool, visit: &mut RowVisitor<'_>) {
        let visit = |(key, value): (&Bytes, &Bytes)| {
            self.touch();
            visit(key, value)
        };
        let _ = if is_reverse {
            self.rows.range::<[u8], _>((Bound::Unbounded, Bound::Included(from))).rev().all(visit)
        } else {
            self.rows.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)).all(visit)
        };
    }

    fn pairs(&self, span: &SiteSpan, bytes_max: usize) -> (Vec<KeyWrite>, bool) {
        let mut pairs = Vec::new();
        let mut bytes = 0;
        for (key, (value, _)) in self.keys.range(span.start.clone()..) {
            if !span.ends_after(key) || bytes > bytes_max {
                break;
            }
            if let Some(value) = value {
                let pair = KeyWrite::put(key.clone(), value.clone());
                bytes += pair.bytes();
                pairs.push(pair);
            }
        }
        (pairs, bytes > bytes_max)
    }

    fn revision(&self) -> i64 {
        self.revision
    }

    fn has_recovery_rules(&self) -> bool {
        !self.has_old_rules
    }

    fn has_standing_grants(&self) -> bool {
        !self.has_old_rules && !self.is_below_level_8
    }

    #[expect(clippy::panic, reason = "memory is not damaged, so this is a bug")]
    fn report_damage(&self, key: &[u8]) {
        panic!("row {} does not decode", key.escape_ascii());
    }

    fn limits(&self) -> SiteLimits {
        self.limits
    }

    fn makes(&self, bug: SiteBug) -> bool {
        self.bug == Some(bug)
    }
}

impl SiteSpace for Cluster {
    fn put_row(&mut self, key: &[u8], value: &[u8]) {
        self.touch();
        self.rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    }

    fn delete_row(&mut self, key: &[u8]) {
        self.touch();
        self.rows.remove(key);
    }

    fn write(&mut self, writes: &[KeyWrite]) {
        self.revision += i64::from(!writes.is_empty());
        for write in writes {
            let value = (!write.is_delete).then(|| write.value.clone());
            self.leased.remove(&write.key);
            self.puts.extend(value.clone());
            let old = self.keys.insert(write.key.clone(), (value, self.revision));
            let old = old.and_then(|(value, _)| Some(KeyWrite::put(write.key.clone(), value?)));
            self.history_bytes += put_bytes(&old);
        }
    }

    fn clear(&mut self, span: &SiteSpan) {
        let pairs = self.pairs(span, usize::MAX).0.into_iter();
        self.write(&pairs.map(|pair| KeyWrite::delete(pair.key)).collect::<Vec<_>>());
    }

    fn has_leased_keys(&self, prefix: &[u8]) -> bool {
        self.leased.iter().any(|key| key.starts_with(prefix))
    }

    fn may_have_changed(&self, key: &[u8], revision: i64) -> bool {
        self.changed_at(key) > revision || (self.compacted > revision && self.get(key).is_none())
    }

    fn is_full(&self) -> bool {
        self.is_full
    }

    fn fits_quotas(&mut self, writes: &[KeyWrite]) -> bool {
        let Some((prefix, keys_max)) = self.quota else { return true };
        let mut changed = self.clone();
        changed.write(writes);
        changed.count(prefix) <= keys_max.max(self.count(prefix))
    }
}
