//! The port to a cluster's replicated state: the protocol's rows, and the users' keys.
//!
//! No method fails. An implementation that meets an error answers as if nothing were there, and its
//! caller discards the whole result.

use bytes::Bytes;
use prost::Message;

use crate::{
    FEED_BYTES_MAX, KeyWrite, LINK_BATCH_BYTES, SITE_PREFIXES_MAX, SiteSpan, TRACKED_DELETIONS_MAX,
};

/// Receives a row's key and value, and returns whether to continue.
pub type RowVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;

/// The sizes at which work is cut into parts, or old rows are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SiteLimits {
    /// [`LINK_BATCH_BYTES`].
    pub batch_bytes: usize,
    /// [`FEED_BYTES_MAX`].
    pub feed_bytes: u64,
    /// [`TRACKED_DELETIONS_MAX`].
    pub tracked_deletions: u64,
    /// The most grants of a site whose end without a handover is remembered.
    pub ended_grants: usize,
}

impl Default for SiteLimits {
    fn default() -> Self {
        Self {
            batch_bytes: LINK_BATCH_BYTES,
            feed_bytes: FEED_BYTES_MAX,
            tracked_deletions: TRACKED_DELETIONS_MAX,
            ended_grants: SITE_PREFIXES_MAX,
        }
    }
}

/// One applied state.
pub trait SiteView {
    /// One row.
    fn row(&self, key: &[u8]) -> Option<Bytes>;

    /// Visits the rows from `from` on, itself included, downwards if `is_reverse`.
    fn rows(&self, from: &[u8], is_reverse: bool, visit: &mut RowVisitor<'_>);

    /// The first users' keys of a span with their values, about `bytes_max` of them and at least
    /// one, and whether more may follow.
    fn pairs(&self, span: &SiteSpan, bytes_max: usize) -> (Vec<KeyWrite>, bool);

    /// The revision of the users' keys.
    fn revision(&self) -> i64;

    /// Whether the cluster has feature level 5. Below it a member may run release 0.1.4, so
    /// commands must change the state exactly as they do there.
    fn has_recovery_rules(&self) -> bool;

    /// Whether the cluster has feature level 8. Below it, commands must change the state exactly as
    /// they do in release 0.5.0.
    fn has_standing_grants(&self) -> bool;

    /// Reports a row that does not decode.
    fn report_damage(&self, key: &[u8]);

    /// The limits. They decide what commands do, so only a simulator has others.
    fn limits(&self) -> SiteLimits {
        SiteLimits::default()
    }

    /// Whether this bug is injected: never, but in the explorer.
    fn makes(&self, _: SiteBug) -> bool {
        false
    }
}

/// A state while a command is applied to it.
pub trait SiteSpace: SiteView {
    /// Sets a row.
    fn put_row(&mut self, key: &[u8], value: &[u8]);

    /// Deletes a row.
    fn delete_row(&mut self, key: &[u8]);

    /// Changes distinct users' keys, without leases, as one revision.
    fn write(&mut self, writes: &[KeyWrite]);

    /// Deletes the users' keys of a span, as one revision.
    fn clear(&mut self, span: &SiteSpan);

    /// Whether a key with this prefix has a lease.
    fn has_leased_keys(&self, prefix: &[u8]) -> bool;

    /// Whether `key` may have been set or deleted after `revision`.
    fn may_have_changed(&self, key: &[u8], revision: i64) -> bool;

    /// Whether the cluster is out of space.
    fn is_full(&self) -> bool;

    /// Whether the prefixes' quotas would admit these changes of distinct keys from a client.
    fn fits_quotas(&mut self, writes: &[KeyWrite]) -> bool;
}

/// A broken rule of the protocol, which the explorer must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SiteBug {
    /// A prefix is granted again without a handover.
    GrantsOverOwner,
    /// The parent takes writes under a granted prefix.
    ParentWritesGranted,
    /// A site uses its whole term.
    NoDriftMargin,
    /// The parent counts a term from the grant, and not from the last renewal.
    IgnoresRenewals,
    /// A site takes a reply that was overtaken.
    TakesOldReply,
    /// A site serves a prefix before it has loaded it.
    ServesBeforeLoad,
    /// A site keeps writing after its release.
    WritesAfterRelease,
    /// The parent takes a release before it has every write.
    ReleaseBeforeDelivery,
    /// The parent applies writes of an ended epoch.
    AppliesOldEpoch,
    /// The parent drops them.
    DropsStranded,
    /// The parent applies a batch again.
    AppliesDuplicates,
    /// A site loads a prefix over keys that its parent may lack.
    OverwritesKeptKeys,
    /// A parent that runs on an old copy of its state does not notice.
    MissesRollback,
    /// The end of a term deletes the grant.
    ForgetsLapsedGrant,
    /// A lapsed grant resumes although the parent has written its prefix.
    ResumesOverParent,
    /// A prefix opens although it has stranded writes.
    OpensOverStranded,
    /// No quota judges a forwarded write.
    ForwardsPastQuota,
    /// A site takes all changes of its caches.
    CacheFillsSite,
    /// A load forgets where the site had all keys.
    ForgetsDeletions,
}

impl SiteBug {
    /// Whether `view` has this bug, in a build that has the bugs.
    pub(crate) fn is_in(self, view: &dyn SiteView) -> bool {
        quorate_probe::injected!(view.makes(self))
    }
}

/// A row's key: its kind, then the parts.
pub(crate) fn row_key(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut key = vec![kind];
    for part in parts {
        key.extend_from_slice(part);
    }
    key
}

pub(crate) fn decode<M: Message + Default>(view: &dyn SiteView, key: &[u8], value: &[u8]) -> M {
    M::decode(value).unwrap_or_else(|_| {
        view.report_damage(key);
        M::default()
    })
}

pub(crate) fn load<M: Message + Default>(view: &dyn SiteView, key: &[u8]) -> Option<M> {
    view.row(key).map(|value| decode(view, key, &value))
}

pub(crate) fn save(space: &mut dyn SiteSpace, key: &[u8], record: &impl Message) {
    space.put_row(key, &record.encode_to_vec());
}

/// The rows with `prefix` from `from` on, until `bytes_max` are reached, and whether more follow.
pub(crate) fn load_from<M: Message + Default>(
    view: &dyn SiteView,
    prefix: &[u8],
    from: &[u8],
    bytes_max: usize,
) -> (Vec<(Vec<u8>, M)>, bool) {
    let mut found = Vec::new();
    let mut bytes = 0;
    let mut has_more = false;
    view.rows(from, false, &mut |key, value| {
        if !key.starts_with(prefix) {
            return false;
        }
        has_more = bytes > bytes_max;
        if !has_more {
            bytes += key.len() + value.len();
            found.push((key.to_vec(), decode(view, key, value)));
        }
        !has_more
    });
    (found, has_more)
}

/// All rows with this prefix.
pub(crate) fn load_all<M: Message + Default>(view: &dyn SiteView, prefix: &[u8]) -> Vec<M> {
    load_from(view, prefix, prefix, usize::MAX).0.into_iter().map(|(_, record)| record).collect()
}

/// Of the rows of one kind, whose keys continue with disjoint prefixes, those that overlap `span`.
pub(crate) fn overlapping<M: Message + Default>(
    view: &dyn SiteView,
    kind: u8,
    span: &SiteSpan,
) -> Vec<M> {
    let from = row_key(kind, &[&span.start]);
    let mut found = Vec::new();
    let mut take = |key: &[u8], value: &[u8]| {
        let overlaps = key.strip_prefix(&[kind]).is_some_and(|prefix| span.overlaps(prefix));
        if overlaps {
            found.push(decode(view, key, value));
        }
        overlaps
    };
    let mut is_covered = false;
    view.rows(&from, true, &mut |key, value| {
        let covers = take(key, value);
        is_covered = covers && key.get(1..).is_some_and(|prefix| span.is_within(prefix));
        false
    });
    if !is_covered {
        view.rows(&from, false, &mut |key, value| key == from || take(key, value));
    }
    found
}
