//! The replicated commands of a parent and of a site.

use bytes::Bytes;

use crate::{
    Absorption, AccessReport, Forwarded, GrantOrder, LapsedGrants, PrefixOrder, SiteEnrolment,
    SiteSpace, SyncRequest,
    parent::{feeds, grants, roster, stranded, stream},
    site,
};

/// One command.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SiteCommand {
    /// The proposing member's clock, in milliseconds.
    #[prost(uint64, tag = "1")]
    pub now_ms: u64,
    /// The change to apply.
    #[prost(oneof = "SiteChange", tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16")]
    pub change: Option<SiteChange>,
}

/// A command's change. All but `Join` and `Absorb` are applied at a parent.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
#[expect(clippy::large_enum_variant, reason = "the large variant is the common one")]
pub enum SiteChange {
    /// Adds a site, or changes its settings.
    #[prost(message, tag = "2")]
    Add(SiteEnrolment),
    /// Removes a site.
    #[prost(message, tag = "3")]
    Remove(PrefixOrder),
    /// Grants a prefix, after a handover if a site owns it.
    #[prost(message, tag = "4")]
    Grant(GrantOrder),
    /// Takes a prefix back.
    #[prost(message, tag = "5")]
    Revoke(PrefixOrder),
    /// Has a site cache a prefix.
    #[prost(message, tag = "6")]
    Share(PrefixOrder),
    /// Ends that.
    #[prost(message, tag = "7")]
    Unshare(PrefixOrder),
    /// Applies stranded writes.
    #[prost(message, tag = "8")]
    Recover(PrefixOrder),
    /// Deletes stranded writes.
    #[prost(message, tag = "9")]
    Discard(PrefixOrder),
    /// Ends the grants whose term is over by the command's time. Used below feature level 5.
    #[prost(message, tag = "10")]
    Expire(()),
    /// Takes a site's writes, releases and renewal.
    #[prost(message, tag = "11")]
    Sync(SyncRequest),
    /// Makes a site's writes to a shared prefix.
    #[prost(message, tag = "12")]
    Forward(Forwarded),
    /// Adds to the counts of requests.
    #[prost(message, tag = "13")]
    Count(AccessReport),
    /// Makes this cluster a site.
    #[prost(message, tag = "14")]
    Join(SiteEnrolment),
    /// Takes the parent's reply.
    #[prost(message, tag = "15")]
    Absorb(Absorption),
    /// Ends grants whose term a member has measured. Needs feature level 5.
    #[prost(message, tag = "16")]
    Lapse(LapsedGrants),
}

/// The outcome of a command.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SiteOutcome {
    /// The reason for a refusal; empty on success.
    #[prost(string, tag = "1")]
    pub refusal: String,
    /// For forwarded writes: the feed's position afterwards.
    #[prost(uint64, tag = "2")]
    pub position: u64,
    /// For forwarded writes: the feed had moved on, so they were not made.
    #[prost(bool, tag = "3")]
    pub is_overtaken: bool,
    /// The number of keys recovered or discarded.
    #[prost(uint64, tag = "4")]
    pub done: u64,
    /// The number of keys that stay stranded.
    #[prost(uint64, tag = "5")]
    pub kept: u64,
    /// The start of the next part of a recovery or discard.
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub next: Option<Bytes>,
    /// For forwarded writes: the refusal is for want of space.
    #[prost(bool, tag = "7")]
    pub is_out_of_space: bool,
}

impl SiteOutcome {
    /// The refusal of forwarded writes that a prefix's quota has no room for.
    pub fn over_quota() -> Self {
        Self::out_of_space(
            "the prefix's quota at the parent is used up: see `quorate ctl quota list`",
        )
    }

    /// The refusal of forwarded writes that the parent has no room for.
    pub fn parent_is_full() -> Self {
        Self::out_of_space("the parent has no room for sites: compact it, or raise its quota")
    }

    fn out_of_space(why: &str) -> Self {
        // Clients of etcd look for the first words.
        let refusal = format!("mvcc: database space exceeded: {why}");
        Self { refusal, is_out_of_space: true, ..Self::default() }
    }
}

impl SiteCommand {
    /// `change` at this time.
    pub fn new(now_ms: u64, change: SiteChange) -> Self {
        Self { now_ms, change: Some(change) }
    }
}

impl SiteChange {
    /// Whether an operator may give it. Members make the others.
    pub fn is_order(&self) -> bool {
        !matches!(
            self,
            Self::Expire(())
                | Self::Lapse(_)
                | Self::Sync(_)
                | Self::Forward(_)
                | Self::Count(_)
                | Self::Join(_)
                | Self::Absorb(_)
        )
    }
}

/// Applies a command. One that is refused changes nothing.
pub fn apply(space: &mut dyn SiteSpace, command: &SiteCommand) -> SiteOutcome {
    change(space, command).unwrap_or_else(|refusal| SiteOutcome { refusal, ..Default::default() })
}

fn change(space: &mut dyn SiteSpace, command: &SiteCommand) -> Result<SiteOutcome, String> {
    let now_ms = command.now_ms;
    let change = command.change.as_ref().ok_or("an empty command")?;
    if !matches!(change, SiteChange::Join(_) | SiteChange::Absorb(_)) && site::link(space).is_some()
    {
        return Err("this cluster is a site: give the order to its parent".to_owned());
    }
    match change {
        SiteChange::Add(enrolment) => roster::add(space, enrolment)?,
        SiteChange::Remove(order) => roster::remove(space, order, now_ms)?,
        SiteChange::Grant(order) => grants::grant(space, order, now_ms)?,
        SiteChange::Revoke(order) => grants::revoke(space, order, now_ms)?,
        SiteChange::Share(order) => feeds::share(space, order, now_ms)?,
        SiteChange::Unshare(order) => feeds::unshare(space, &order.site, &order.prefix)?,
        SiteChange::Recover(order) => return stranded::resolve(space, order, true, now_ms),
        SiteChange::Discard(order) => return stranded::resolve(space, order, false, now_ms),
        SiteChange::Expire(()) => grants::expire(space, now_ms),
        SiteChange::Lapse(lapsed) => grants::lapse(space, lapsed, now_ms),
        SiteChange::Sync(request) => stream::take(space, request, now_ms),
        SiteChange::Forward(forwarded) => return feeds::forward(space, forwarded),
        SiteChange::Count(report) => roster::count(space, report),
        SiteChange::Join(enrolment) => site::join(space, enrolment)?,
        SiteChange::Absorb(absorption) => site::absorb(space, absorption)?,
    }
    Ok(SiteOutcome::default())
}
