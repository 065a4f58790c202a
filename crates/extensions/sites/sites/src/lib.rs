//! Sites and their parent, as two replicated state machines and the messages between them.
//!
//! A *site* is a cluster that dials a *parent* cluster. The parent *grants* key prefixes to sites
//! and *shares* others, which sites cache. The site's leader repeats one exchange:
//!
//! 1. [`site::request`] reads the backlog and the holdings into a [`SyncRequest`];
//! 2. the parent commits it if it [changes anything](SyncRequest::changes_parent), and answers with
//!    [`parent::answer`] from a linearizable view;
//! 3. the site commits the [`SyncReply`], unless it has committed another one since step 1.
//!
//! Any message may be lost, repeated or late. These rules keep a prefix to one owner:
//!
//! - a grant is issued only when the one before has ended, and has a new epoch;
//! - the parent writes nothing under a granted prefix, and the site nothing before it has loaded
//!   it;
//! - a site counts a term from when it *sent* a renewal, less a [margin](term::margin_ms), and the
//!   parent from when it received it;
//! - a site that releases a grant never writes under it again, and the parent takes the release
//!   only when it has every write;
//! - a write of an ended epoch is stranded, never applied;
//! - a grant whose term ran out resumes only if the parent has not written its prefix since;
//! - a load ends only when no values of its prefix are stranded or on their way.
//!
//! A site never overwrites a key that its parent may lack without stranding it first (`kept`).
//! Rules that release 0.1.4 lacks ask [`SiteView::has_recovery_rules`], and those that 0.5.0 lacks
//! [`SiteView::has_standing_grants`].
//!
//! This crate knows no Raft, clock, socket or revision history. Its state lies behind
//! [`SiteSpace`], which [`RULES`] connects to etcd's key space. Format: `docs/formats/sites.md`.

mod backlog_shares;
mod cache_room;
pub mod codes;
mod command;
mod consistency;
pub mod fleet;
pub mod health;
mod kept;
mod key_space;
mod message;
mod outages;
mod ownership;
pub mod parent;
mod record;
pub mod report;
pub mod room;
pub mod site;
mod space;
mod span;
pub mod term;

pub use backlog_shares::BacklogShares;
pub use cache_room::CacheRoom;
pub use command::{SiteChange, SiteCommand, SiteOutcome, apply};
pub use consistency::{
    Consistency, ConsistencyError, LEVEL_HEADER, ReadGate, ReadStep, Receipt, SESSION_HEADER,
    SESSION_PLACES_MAX, STALENESS_HEADER, SessionToken,
};
pub use key_space::{RULES, ReadSites, command_spans, fits_quotas, txn_spans};
pub use message::{
    ADMIN_PATH, Absorption, AccessReport, AdminReply, AdminRequest, BacklogEffect, Forwarded,
    GrantOrder, LINK_PATH, LapsedGrants, LinkCall, LinkReply, LinkRequest, ListedWrites, LoadPage,
    PrefixOffer, PrefixOrder, SilentGrant, SiteEnrolment, SyncReply, SyncRequest, WriteListing,
};
pub use ownership::{KeyLocation, capture, check_write, has_sites, locate};
pub use quorate_etcd_kv::sites::SiteRefusal;
pub use record::{
    AccessCount, ChangeBatch, EndedGrant, KeptSpan, KeyWrite, LinkState, PrefixGrant,
    PrefixHolding, PrefixShare, RenewalMark, SiteRecord, StreamMark,
};
pub use space::{RowVisitor, SiteBug, SiteLimits, SiteSpace, SiteView};
pub use span::{SiteSpan, prefix_end, shown};

/// The most sites of one parent.
pub const SITES_MAX: u64 = 10_000;
/// The most prefixes that are granted to one site or shared with it.
pub const SITE_PREFIXES_MAX: usize = 64;
/// The longest prefix.
pub const PREFIX_BYTES_MAX: usize = 256;
/// The bound on a site's undelivered writes, unless the site was added with another one.
pub const BACKLOG_BYTES_DEFAULT: u64 = 64 << 20;
/// A shared prefix keeps this many bytes of changes. A cache that lags more is loaded again.
pub const FEED_BYTES_MAX: u64 = 4 << 20;
/// The payload limit of one message, not counting its last value. A larger revision travels in
/// parts.
pub const LINK_BATCH_BYTES: usize = 512 << 10;
/// A parent remembers this many deleted keys under a prefix whose grant ended without a handover.
pub const TRACKED_DELETIONS_MAX: u64 = 4096;

/// Checks a site's name.
///
/// # Errors
/// A description of the problem.
pub fn check_site_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || b"-_.".contains(&c);
    if (1..=63).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!("{name:?} is not a valid site name: use 1 to 63 of a-z, 0-9, '-', '_' and '.'"))
}
