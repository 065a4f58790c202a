//! The protocol's stored records. Each record is one row, whose key begins with a letter for its
//! kind.

use bytes::Bytes;
use quorate_probe::rare;

use crate::SiteSpan;

/// [`ParentHead`], and the only row that identifies a parent.
pub(crate) const HEAD: u8 = b'h';
/// [`SiteRecord`] by name.
pub(crate) const SITE: u8 = b's';
/// [`PrefixGrant`] by prefix.
pub(crate) const GRANT: u8 = b'g';
/// [`Feed`] by prefix.
pub(crate) const FEED: u8 = b'f';
/// [`ChangeBatch`] by feed and position.
pub(crate) const FEED_BATCH: u8 = b'e';
/// [`KeyWrite`] by site, key and sequence number.
pub(crate) const STRANDED: u8 = b'x';
/// [`AccessCount`] by site and prefix.
pub(crate) const COUNT: u8 = b'c';
/// [`LinkState`], and the only row that identifies a site.
pub(crate) const LINK: u8 = b'l';
/// [`ChangeBatch`] by sequence number.
pub(crate) const BACKLOG: u8 = b'b';
/// [`KeptSpan`] by its first key.
pub(crate) const KEPT: u8 = b'k';
/// [`KeptAtSite`] by the site's name.
pub(crate) const KEPT_AT_SITE: u8 = b'w';
/// [`DeletionLog`] by prefix.
pub(crate) const DELETION_LOG: u8 = b'd';
/// The revision of a deletion, by its log and its key's checksum.
pub(crate) const DELETION: u8 = b't';

/// One key's change.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct KeyWrite {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Its new value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// The key is deleted.
    #[prost(bool, tag = "3")]
    pub is_delete: bool,
    /// The grant under which a site wrote it; otherwise 0.
    #[prost(uint64, tag = "4")]
    pub epoch: u64,
}

/// A place in a site's upward stream.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct StreamMark {
    /// The number of batches before it.
    #[prost(uint64, tag = "1")]
    pub seq: u64,
    /// A checksum over them all. It differs if a site was rolled back and has written again.
    #[prost(uint32, tag = "2")]
    pub chain: u32,
}

/// The changes of one revision, or a part of a large one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ChangeBatch {
    /// At most one for a key.
    #[prost(message, repeated, tag = "1")]
    pub writes: Vec<KeyWrite>,
    /// In a backlog, the place behind this batch.
    #[prost(message, required, tag = "2")]
    pub mark: StreamMark,
}

/// A parent's counters.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct ParentHead {
    /// The last number given to a grant, as its epoch, or to a feed.
    #[prost(uint64, tag = "1")]
    pub last_id: u64,
    /// Rises with every change that a site may wait for.
    #[prost(uint64, tag = "2")]
    pub version: u64,
    /// The number of sites.
    #[prost(uint64, tag = "3")]
    pub sites: u64,
}

/// A site, as its parent knows it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SiteRecord {
    /// Its name, and the common name of its certificate.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Distinguishes this enrolment from an earlier one of the name, and from other parents'.
    #[prost(uint64, tag = "2")]
    pub nonce: u64,
    /// It needs no certificate.
    #[prost(bool, tag = "3")]
    pub is_insecure: bool,
    /// The bound of its backlog, and of its stranded writes.
    #[prost(uint64, tag = "4")]
    pub backlog_bytes_max: u64,
    /// The data that it is bound to; 0 before its first contact.
    #[prost(uint64, tag = "5")]
    pub incarnation: u64,
    /// The position up to which its stream has been accepted.
    #[prost(message, required, tag = "6")]
    pub delivered: StreamMark,
    /// Batches up to this one stem from another enrolment, and are stranded.
    #[prost(uint64, tag = "7")]
    pub orphans_until: u64,
    /// When its last renewal arrived, by the parent's clock; 0 before the first.
    #[prost(uint64, tag = "8")]
    pub renewed_ms: u64,
    /// The parent has all that the site acknowledged before this time.
    #[prost(uint64, tag = "9")]
    pub complete_ms: u64,
    /// The number of waiting writes that it last reported.
    #[prost(uint64, tag = "10")]
    pub backlog_writes: u64,
    /// Their size.
    #[prost(uint64, tag = "11")]
    pub backlog_bytes: u64,
    /// The number of its stranded writes.
    #[prost(uint64, tag = "12")]
    pub stranded_writes: u64,
    /// Their size.
    #[prost(uint64, tag = "13")]
    pub stranded_bytes: u64,
    /// The prefixes that it owns.
    #[prost(bytes = "bytes", repeated, tag = "14")]
    pub granted: Vec<Bytes>,
    /// The prefixes that are being handed over to it.
    #[prost(bytes = "bytes", repeated, tag = "15")]
    pub promised: Vec<Bytes>,
    /// The prefixes that it caches while it does not own them.
    #[prost(message, repeated, tag = "16")]
    pub shares: Vec<PrefixShare>,
    /// Its latest grants that ended without a handover.
    #[prost(message, repeated, tag = "17")]
    pub ended: Vec<EndedGrant>,
    /// The number of its renewals that were accepted at feature level 5.
    #[prost(uint64, tag = "18")]
    pub renewals: u64,
}

/// A count of renewals that a parent has sent to a site. A parent with fewer was rolled back.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct RenewalMark {
    /// The enrolment.
    #[prost(uint64, tag = "1")]
    pub nonce: u64,
    /// See [`SiteRecord::renewals`].
    #[prost(uint64, tag = "2")]
    pub renewals: u64,
}

/// Keys of a site that its parent may lack.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct KeptSpan {
    /// The keys.
    #[prost(message, required, tag = "1")]
    pub span: SiteSpan,
    /// The enrolment whose parent has them; 0: none is known to.
    #[prost(uint64, tag = "2")]
    pub nonce: u64,
    /// The site owned them and had them all, so a key that it lacks was deleted.
    #[prost(bool, tag = "3")]
    pub is_complete: bool,
    /// The site had a whole copy of them, which may have lagged. A key that it lacks was deleted if
    /// the site ever had it. Never set below feature level 8.
    #[prost(bool, tag = "4")]
    pub is_whole_copy: bool,
    /// The site was the last to serve them as their owner, as far as it knows, so their leases
    /// still count. Never set below feature level 8.
    #[prost(bool, tag = "5")]
    pub has_own_leases: bool,
}

/// At a parent: keys that a site owned under an earlier enrolment, and still keeps.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct KeptAtSite {
    /// The site.
    #[prost(string, tag = "1")]
    pub site: String,
    /// The keys.
    #[prost(message, repeated, tag = "2")]
    pub spans: Vec<SiteSpan>,
}

/// A prefix whose deletions a parent remembers beyond compactions.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct DeletionLog {
    /// The prefix.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// It has every deletion behind this revision.
    #[prost(int64, tag = "2")]
    pub since: i64,
    /// The number of its rows.
    #[prost(uint64, tag = "3")]
    pub rows: u64,
}

/// A prefix that a site caches.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PrefixShare {
    /// The prefix.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// Whether the site's writes are forwarded.
    #[prost(bool, tag = "2")]
    pub is_writable: bool,
}

/// When a grant ended.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct EndedGrant {
    /// The grant.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// The parent's revision then.
    #[prost(int64, tag = "2")]
    pub revision: i64,
}

/// An order that a site own a prefix, and the state of its lease.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PrefixGrant {
    /// The prefix.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// The owner.
    #[prost(string, tag = "2")]
    pub site: String,
    /// No other grant of this parent has it.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// Its lifetime without a renewal; 0 means unlimited.
    #[prost(uint64, tag = "4")]
    pub term_ms: u64,
    /// When it was issued.
    #[prost(uint64, tag = "5")]
    pub granted_ms: u64,
    /// The site has reported that it serves the prefix.
    #[prost(bool, tag = "6")]
    pub is_loaded: bool,
    /// The site is asked to hand it over.
    #[prost(bool, tag = "7")]
    pub is_releasing: bool,
    /// The site that gets it then; empty: the parent.
    #[prost(string, tag = "8")]
    pub successor: String,
    /// The term of that grant.
    #[prost(uint64, tag = "9")]
    pub successor_term_ms: u64,
    /// The term ran out. The parent owns the prefix until the site returns.
    #[prost(bool, tag = "10")]
    pub is_lapsed: bool,
    /// The parent has changed a key of the prefix since the lapse, so an operator must decide.
    #[prost(bool, tag = "11")]
    pub is_contested: bool,
    /// The site may load the prefix, and may not serve it yet.
    #[prost(bool, tag = "12")]
    pub is_closed: bool,
    /// The site whose stranded writes or kept keys alone keep it closed; empty: none.
    #[prost(string, tag = "13")]
    pub withheld_for: String,
}

/// The recent changes under a shared prefix.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Feed {
    /// The prefix.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// No other feed or grant of this parent has it.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    /// Batches up to this position are deleted.
    #[prost(uint64, tag = "3")]
    pub trimmed: u64,
    /// The position of the newest batch.
    #[prost(uint64, tag = "4")]
    pub last: u64,
    /// The size of those between.
    #[prost(uint64, tag = "5")]
    pub bytes: u64,
    /// With how many sites it is shared.
    #[prost(uint64, tag = "6")]
    pub readers: u64,
}

/// The number of requests for keys under a prefix.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AccessCount {
    /// The site at which they were made; empty for the parent.
    #[prost(string, tag = "1")]
    pub site: String,
    /// A granted or shared prefix.
    #[prost(bytes = "bytes", tag = "2")]
    pub prefix: Bytes,
    /// Requests that only read.
    #[prost(uint64, tag = "3")]
    pub reads: u64,
    /// The others.
    #[prost(uint64, tag = "4")]
    pub writes: u64,
}

/// A site's own record.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LinkState {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// A random number that identifies this data. A restored site has another.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// The enrolment that it follows; 0: none.
    #[prost(uint64, tag = "3")]
    pub nonce: u64,
    /// The number of replies that it has processed.
    #[prost(uint64, tag = "4")]
    pub round: u64,
    /// When it sent the last renewal that was answered, by its own clock.
    #[prost(uint64, tag = "5")]
    pub renewed_ms: u64,
    /// The parent's clock before the last reply.
    #[prost(uint64, tag = "6")]
    pub parent_ms: u64,
    /// The position up to which the parent has accepted the stream.
    #[prost(message, required, tag = "7")]
    pub acked: StreamMark,
    /// The end of the stream.
    #[prost(message, required, tag = "8")]
    pub last: StreamMark,
    /// The writes between the two.
    #[prost(uint64, tag = "9")]
    pub backlog_writes: u64,
    /// Their size.
    #[prost(uint64, tag = "10")]
    pub backlog_bytes: u64,
    /// From this size on, writes are refused.
    #[prost(uint64, tag = "11")]
    pub backlog_bytes_max: u64,
    /// The prefixes that it was given.
    #[prost(message, repeated, tag = "12")]
    pub holdings: Vec<PrefixHolding>,
    /// The parent's reason for refusing the site, if it does.
    #[prost(string, tag = "13")]
    pub refusal: String,
    /// When it sent the last request that was answered.
    #[prost(uint64, tag = "14")]
    pub heard_ms: u64,
    /// The end of the stream at the last reply of a cluster that did not follow it.
    #[prost(uint64, tag = "15")]
    pub unfollowed_at: u64,
    /// From the last reply of a parent that followed it. `None` below feature level 5.
    #[prost(message, optional, tag = "16")]
    pub followed: Option<RenewalMark>,
    /// The number of its writes that are stranded at the parent, by the last reply.
    #[prost(uint64, tag = "30")]
    pub stranded_writes: u64,
    /// The latest grants that a parent without standing grants has ended after their term.
    #[prost(message, repeated, tag = "31")]
    pub expired: Vec<PrefixHolding>,
}

/// A prefix that a site owns or caches.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PrefixHolding {
    /// The prefix.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// The grant's epoch, or the feed's id.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    /// It is a grant.
    #[prost(bool, tag = "3")]
    pub is_owned: bool,
    /// Writes to the cache are forwarded.
    #[prost(bool, tag = "4")]
    pub is_writable: bool,
    /// The grant's term.
    #[prost(uint64, tag = "5")]
    pub term_ms: u64,
    /// The first key that is not loaded; none when all are.
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub load_from: Option<Bytes>,
    /// The round in which the load began.
    #[prost(uint64, tag = "7")]
    pub load_round: u64,
    /// The cache's position in the feed.
    #[prost(uint64, tag = "8")]
    pub position: u64,
    /// The cache has all that was acknowledged before this time; 0: unknown.
    #[prost(uint64, tag = "9")]
    pub current_ms: u64,
    /// The parent has asked for a handover.
    #[prost(bool, tag = "10")]
    pub is_asked_back: bool,
    /// The site has given the grant up, at this place in its stream.
    #[prost(uint64, optional, tag = "11")]
    pub released_at: Option<u64>,
    /// See [`PrefixGrant::is_contested`].
    #[prost(bool, tag = "12")]
    pub is_contested: bool,
    /// The site whose stranded writes keep the load from ending; empty: none.
    #[prost(string, tag = "13")]
    pub withheld_for: String,
    /// The stream may have values of the prefix up to this place, so the load ends only once the
    /// parent has them. `None` below feature level 8.
    #[prost(uint64, optional, tag = "14")]
    pub awaited_seq: Option<u64>,
    /// A page of this load was not stored, since newer values were set aside. The load runs again.
    #[prost(bool, tag = "15")]
    pub has_skipped_pages: bool,
    /// During a load: the parts in which a missing key still means a deletion. They are kept again
    /// if the parent is restored before the load ends. Empty below feature level 8.
    #[prost(message, repeated, tag = "16")]
    pub whole_spans: Vec<KeptSpan>,
}

impl PrefixGrant {
    /// Its state in one word, for an operator.
    pub fn state(&self) -> &'static str {
        match self {
            Self { is_contested: true, .. } => "contested",
            Self { is_lapsed: true, .. } => "lapsed",
            Self { is_releasing: true, .. } => "releasing",
            _ if !self.withheld_for.is_empty() => "withheld",
            Self { is_loaded: true, .. } => "active",
            _ => "loading",
        }
    }

    /// Whether an order for `prefix` ends it: it has lapsed, and is of another, overlapping prefix.
    pub fn yields_to(&self, prefix: &[u8]) -> bool {
        let own = &*self.prefix;
        self.is_lapsed && own != prefix && (own.starts_with(prefix) || prefix.starts_with(own))
    }
}

impl KeyWrite {
    /// A key with its value.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self { key: key.into(), value: value.into(), ..Self::default() }
    }

    /// A deletion.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), is_delete: true, ..Self::default() }
    }

    /// The size that counts against every bound: key, value and an allowance for its framing.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.len() + 32
    }
}

impl ChangeBatch {
    /// Cuts a revision's writes into batches. Only one beyond the default limit of a request is
    /// cut.
    pub(crate) fn split(writes: Vec<KeyWrite>, message_bytes: usize) -> Vec<Self> {
        let mut batches = Vec::<Self>::new();
        let mut bytes = 0;
        for write in writes {
            bytes += write.bytes();
            match batches.last_mut() {
                Some(last) if bytes <= 4 * message_bytes => last.writes.push(write),
                _ => {
                    rare!("revision travels in parts", !batches.is_empty());
                    bytes = write.bytes();
                    batches.push(Self { writes: vec![write], ..Self::default() });
                }
            }
        }
        batches
    }

    /// Whether it only deletes.
    pub(crate) fn is_deletion(&self) -> bool {
        self.writes.iter().all(|write| write.is_delete)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.writes.iter().map(|write| write.bytes() as u64).sum()
    }
}

impl StreamMark {
    /// The place behind a batch with these writes that begins here.
    pub(crate) fn behind(self, writes: &[KeyWrite]) -> Self {
        let add =
            |chain, write| crc32c::crc32c_append(chain, &prost::Message::encode_to_vec(write));
        Self { seq: self.seq.saturating_add(1), chain: writes.iter().fold(self.chain, add) }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::report::{ReportedFinding, SiteReport};

    /// These rows exist only after a restore of the parent, or while a site has findings.
    #[test]
    fn rows_of_feature_level_8_have_their_released_bytes() {
        let span = SiteSpan { start: "a".into(), end: Some("b".into()) };
        let kept = KeptAtSite { site: "s".into(), spans: vec![span.clone()] };
        assert_eq!(kept.encode_to_vec(), b"\x0a\x01s\x12\x06\x0a\x01a\x12\x01b");

        let copy = KeptSpan { span, is_whole_copy: true, ..KeptSpan::default() };
        assert_eq!(copy.encode_to_vec(), b"\x0a\x06\x0a\x01a\x12\x01b\x20\x01");
        let leased = KeptSpan { is_whole_copy: false, has_own_leases: true, ..copy };
        assert_eq!(leased.encode_to_vec(), b"\x0a\x06\x0a\x01a\x12\x01b\x28\x01");

        let finding = ReportedFinding { code: "c".into(), is_critical: true, what: "w".into() };
        let report =
            SiteReport { site: "s".into(), heard_ms: 7, findings: vec![finding], omitted: 2 };
        let stored = b"\x0a\x01s\x10\x07\x1a\x08\x0a\x01c\x10\x01\x1a\x01w\x20\x02";
        assert_eq!(report.encode_to_vec(), stored);
    }
}
