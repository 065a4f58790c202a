//! The requests of sites and operators to a parent, and its replies.

use bytes::Bytes;

use crate::{
    AccessCount, ChangeBatch, KeptSpan, KeyWrite, LinkState, PrefixGrant, PrefixHolding,
    RenewalMark, SiteChange, SiteCommand, SiteOutcome, SiteRecord, SiteSpan, StreamMark,
};

/// The gRPC method that takes an [`AdminRequest`].
pub const ADMIN_PATH: &str = "/quorate.Sites/Admin";
/// The gRPC method that takes a [`LinkRequest`].
pub const LINK_PATH: &str = "/quorate.SiteLink/Call";

/// A site's state, and the beginning of its backlog.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SyncRequest {
    /// Its name.
    #[prost(string, tag = "1")]
    pub site: String,
    /// See [`LinkState::incarnation`].
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// See [`LinkState::nonce`].
    #[prost(uint64, tag = "3")]
    pub nonce: u64,
    /// See [`LinkState::round`].
    #[prost(uint64, tag = "4")]
    pub round: u64,
    /// The site's clock before this was sent.
    #[prost(uint64, tag = "5")]
    pub sent_ms: u64,
    /// The terms of its grants restart.
    #[prost(bool, tag = "6")]
    pub renews: bool,
    /// The place before `batches`.
    #[prost(message, required, tag = "7")]
    pub acked: StreamMark,
    /// The oldest of the backlog.
    #[prost(message, repeated, tag = "8")]
    pub batches: Vec<ChangeBatch>,
    /// The end of the stream.
    #[prost(message, required, tag = "9")]
    pub last: StreamMark,
    /// The writes behind `batches`.
    #[prost(uint64, tag = "10")]
    pub backlog_writes: u64,
    /// Their size.
    #[prost(uint64, tag = "11")]
    pub backlog_bytes: u64,
    /// The parent's clock at a moment before `last` was read.
    #[prost(uint64, tag = "12")]
    pub parent_ms: u64,
    /// The prefixes that the site holds.
    #[prost(message, repeated, tag = "13")]
    pub holdings: Vec<PrefixHolding>,
    /// See [`LinkState::followed`].
    #[prost(message, optional, tag = "14")]
    pub followed: Option<RenewalMark>,
    /// Sent while the parent holds the backlog back.
    #[prost(message, optional, tag = "15")]
    pub effect: Option<BacklogEffect>,
    /// The batches are taken even if the parent is full. Only the parent sets this.
    #[prost(bool, tag = "16")]
    pub may_exceed_quota: bool,
    /// The site's findings, with a renewal. Only a parent at feature level 8 proposes them.
    #[prost(message, optional, tag = "20")]
    pub report: Option<crate::report::SiteReport>,
    /// The feeds and grants that have no room at the site. The reply need not carry their keys.
    #[prost(uint64, repeated, tag = "30")]
    pub paused_feeds: Vec<u64>,
    /// The [kept](KeptSpan) keys that the site owned.
    #[prost(message, repeated, tag = "31")]
    pub kept: Vec<SiteSpan>,
}

/// The net effect of a site's backlog on its keys, up to its last deletion.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct BacklogEffect {
    /// The sequence number of that deletion's batch.
    #[prost(uint64, tag = "1")]
    pub through: u64,
    /// The size of the puts that are their keys' last writes.
    #[prost(uint64, tag = "2")]
    pub put_bytes: u64,
    /// Keys that it puts or deletes, as many as fit a message.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub keys: Vec<Bytes>,
}

/// A grant, and its site's last renewal.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SilentGrant {
    /// The prefix.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// The grant.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// See [`SiteRecord::renewals`].
    #[prost(uint64, tag = "3")]
    pub renewals: u64,
}

/// Grants that were not renewed for their term. Each ends, unless a renewal has come since.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LapsedGrants {
    /// The grants.
    #[prost(message, repeated, tag = "1")]
    pub grants: Vec<SilentGrant>,
}

/// All prefixes that a site should hold, and the data of them that it lacks.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SyncReply {
    /// The site's enrolment; 0 if it has none.
    #[prost(uint64, tag = "1")]
    pub nonce: u64,
    /// The reason why the site is refused and holds nothing, if it is.
    #[prost(string, tag = "2")]
    pub refusal: String,
    /// The position up to which the parent has accepted the stream.
    #[prost(message, required, tag = "3")]
    pub delivered: StreamMark,
    /// The parent's clock before this was read.
    #[prost(uint64, tag = "4")]
    pub parent_ms: u64,
    /// The bound of the backlog.
    #[prost(uint64, tag = "5")]
    pub backlog_bytes_max: u64,
    /// One for each prefix.
    #[prost(message, repeated, tag = "6")]
    pub offers: Vec<PrefixOffer>,
    /// The parent follows this site's stream, so `delivered` counts.
    #[prost(bool, tag = "7")]
    pub is_bound: bool,
    /// See [`SiteRecord::renewals`].
    #[prost(uint64, tag = "8")]
    pub renewals: u64,
    /// The parent has lost state that it had sent to this site.
    #[prost(bool, tag = "9")]
    pub is_rolled_back: bool,
    /// The parent has feature level 8, so only an operator ends a grant.
    #[prost(bool, tag = "30")]
    pub has_standing_grants: bool,
    /// See [`SiteRecord::stranded_writes`].
    #[prost(uint64, tag = "31")]
    pub stranded_writes: u64,
}

/// One prefix in a [`SyncReply`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PrefixOffer {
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
    /// The site must hand the grant over.
    #[prost(bool, tag = "6")]
    pub is_releasing: bool,
    /// The load begins with the first key.
    #[prost(bool, tag = "7")]
    pub restarts: bool,
    /// The feed behind the site's position.
    #[prost(message, repeated, tag = "8")]
    pub batches: Vec<ChangeBatch>,
    /// The position behind them.
    #[prost(uint64, tag = "9")]
    pub position: u64,
    /// The next keys of a load, at that position.
    #[prost(message, optional, tag = "10")]
    pub page: Option<LoadPage>,
    /// The most that this position may lag behind the keys' owners, if it is the newest.
    #[prost(uint64, optional, tag = "11")]
    pub behind_ms: Option<u64>,
    /// See [`PrefixGrant::is_contested`].
    #[prost(bool, tag = "12")]
    pub is_contested: bool,
    /// See [`PrefixHolding::withheld_for`].
    #[prost(string, tag = "13")]
    pub withheld_for: String,
}

/// Keys of a prefix that is being loaded.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LoadPage {
    /// All keys from the site's `load_from` up to `next`.
    #[prost(message, repeated, tag = "1")]
    pub pairs: Vec<KeyWrite>,
    /// None: to the end of the prefix, which the site then serves. The first key behind the prefix
    /// makes the site wait for one more page.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub next: Option<Bytes>,
}

/// A reply as the site commits it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Absorption {
    /// The round of the request.
    #[prost(uint64, tag = "1")]
    pub round: u64,
    /// When that was sent.
    #[prost(uint64, tag = "2")]
    pub sent_ms: u64,
    /// Whether it was a renewal.
    #[prost(bool, tag = "3")]
    pub renews: bool,
    /// The reply.
    #[prost(message, required, tag = "4")]
    pub reply: SyncReply,
}

/// A site's writes to a cached prefix. Without any, it asks for the feed's position.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Forwarded {
    /// The site.
    #[prost(string, tag = "1")]
    pub site: String,
    /// The prefix.
    #[prost(bytes = "bytes", tag = "2")]
    pub prefix: Bytes,
    /// The id of its feed.
    #[prost(uint64, tag = "3")]
    pub feed: u64,
    /// The writes are made only if the feed is still at this position.
    #[prost(uint64, optional, tag = "4")]
    pub if_position: Option<u64>,
    /// One revision.
    #[prost(message, repeated, tag = "5")]
    pub writes: Vec<KeyWrite>,
    /// The keys that the client's request names; none: the whole prefix.
    #[prost(message, repeated, tag = "6")]
    pub spans: Vec<SiteSpan>,
}

/// Requests that a member has counted since its last report.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AccessReport {
    /// By prefix.
    #[prost(message, repeated, tag = "1")]
    pub counts: Vec<AccessCount>,
}

/// A site that is added to a parent, or that joins one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SiteEnrolment {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// A random number other than 0.
    #[prost(uint64, tag = "2")]
    pub nonce: u64,
    /// See [`SiteRecord::is_insecure`]. `None`: as it was, and at first false.
    #[prost(bool, optional, tag = "3")]
    pub is_insecure: Option<bool>,
    /// 0: the default.
    #[prost(uint64, tag = "4")]
    pub backlog_bytes_max: u64,
}

/// An order to grant a prefix to a site.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GrantOrder {
    /// The prefix.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// The site.
    #[prost(string, tag = "2")]
    pub site: String,
    /// See [`PrefixGrant::term_ms`].
    #[prost(uint64, tag = "3")]
    pub term_ms: u64,
}

/// An operator's order about a site, a prefix or both.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PrefixOrder {
    /// The site.
    #[prost(string, tag = "1")]
    pub site: String,
    /// The prefix.
    #[prost(bytes = "bytes", tag = "2")]
    pub prefix: Bytes,
    /// Do not wait for the site; of a recovery, overwrite newer data.
    #[prost(bool, tag = "3")]
    pub is_forced: bool,
    /// For a share: writes are forwarded.
    #[prost(bool, tag = "4")]
    pub is_writable: bool,
    /// The position at which the previous part of a long task ended.
    #[prost(bytes = "bytes", tag = "5")]
    pub from: Bytes,
}

/// A question about stranded writes, or about a site's own backlog.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct WriteListing {
    /// The site whose stranded writes are listed; empty: this site's backlog.
    #[prost(string, tag = "1")]
    pub site: String,
    /// Only keys with this prefix.
    #[prost(bytes = "bytes", tag = "2")]
    pub prefix: Bytes,
    /// The position at which the previous part ended.
    #[prost(bytes = "bytes", tag = "3")]
    pub from: Bytes,
}

/// A part of a listing.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ListedWrites {
    /// The writes. Those of one key are in order.
    #[prost(message, repeated, tag = "1")]
    pub writes: Vec<KeyWrite>,
    /// The start of the next part.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub next: Option<Bytes>,
}

/// An operator's call. With neither field it asks for the status.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AdminRequest {
    /// An order.
    #[prost(message, optional, tag = "1")]
    pub command: Option<SiteCommand>,
    /// A question.
    #[prost(message, optional, tag = "2")]
    pub listing: Option<WriteListing>,
}

/// The answer to an [`AdminRequest`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AdminReply {
    /// The answering member's clock.
    #[prost(uint64, tag = "1")]
    pub now_ms: u64,
    /// The outcome of an order.
    #[prost(message, optional, tag = "2")]
    pub outcome: Option<SiteOutcome>,
    /// The result of a query.
    #[prost(message, optional, tag = "3")]
    pub listed: Option<ListedWrites>,
    /// A parent's sites.
    #[prost(message, repeated, tag = "4")]
    pub sites: Vec<SiteRecord>,
    /// Its grants.
    #[prost(message, repeated, tag = "5")]
    pub grants: Vec<PrefixGrant>,
    /// The requests by place and prefix.
    #[prost(message, repeated, tag = "6")]
    pub accesses: Vec<AccessCount>,
    /// A site's own record.
    #[prost(message, optional, tag = "7")]
    pub link: Option<LinkState>,
    /// The reason why the answering member of a site is not in sync with the parent; empty if it
    /// is.
    #[prost(string, tag = "8")]
    pub link_error: String,
    /// A site's keys that its parent may lack.
    #[prost(message, repeated, tag = "9")]
    pub kept: Vec<KeptSpan>,
    /// See [`crate::fleet::survey`]. Release 0.5.0 sends none.
    #[prost(message, repeated, tag = "20")]
    pub fleet: Vec<crate::fleet::SiteHealth>,
}

/// The answer to a [`LinkRequest`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LinkReply {
    /// To a sync.
    #[prost(message, optional, tag = "1")]
    pub sync: Option<SyncReply>,
    /// To forwarded writes.
    #[prost(message, optional, tag = "2")]
    pub outcome: Option<SiteOutcome>,
}

/// A site's call.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LinkRequest {
    /// The site that calls, which the parent checks against the certificate.
    #[prost(string, tag = "1")]
    pub site: String,
    /// The site's call. The parent replaces every name in it by `site`.
    #[prost(oneof = "LinkCall", tags = "2, 3, 4")]
    pub call: Option<LinkCall>,
}

/// The calls that a site may make.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
#[expect(clippy::large_enum_variant, reason = "the large variant is the common one")]
pub enum LinkCall {
    /// The exchange that its leader repeats.
    #[prost(message, tag = "2")]
    Sync(SyncRequest),
    /// A client's request for a cached prefix.
    #[prost(message, tag = "3")]
    Forward(Forwarded),
    /// Counts of requests.
    #[prost(message, tag = "4")]
    Report(AccessReport),
}

impl SyncRequest {
    /// Whether the parent must commit it before it answers.
    pub fn changes_parent(&self) -> bool {
        self.renews || !self.batches.is_empty()
    }
}

impl SyncReply {
    /// Whether the reply has urgent news for the site that sent `request`.
    pub fn has_news(&self, request: &SyncRequest) -> bool {
        let is_known = |(offer, held): (&PrefixOffer, &PrefixHolding)| {
            (offer.id, offer.position, offer.is_releasing, offer.is_writable)
                == (held.id, held.position, held.is_asked_back, held.is_writable)
                && !offer.restarts
                && offer.page.is_none()
        };
        self.nonce != request.nonce
            || self.offers.len() != request.holdings.len()
            || !self.offers.iter().zip(&request.holdings).all(is_known)
    }
}

impl Absorption {
    /// The reply to `request`.
    pub fn of(request: &SyncRequest, reply: SyncReply) -> Self {
        Self { round: request.round, sent_ms: request.sent_ms, renews: request.renews, reply }
    }
}

impl AdminRequest {
    /// Asks for the sites, grants and counts of a parent, or for a site's own record.
    pub fn status() -> Self {
        Self::default()
    }

    /// Gives an order. The member that takes it adds the time.
    pub fn order(change: SiteChange) -> Self {
        Self { command: Some(SiteCommand::new(0, change)), listing: None }
    }
}
