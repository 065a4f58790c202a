//! `site`: administers a parent's sites, and queries a parent or a site. `device` is the command on
//! top of `quorate-sites-device`.

pub(crate) mod device;
mod listing;

use std::{ffi::OsString, time::Duration};

use bytes::Bytes;
use clap::Subcommand;
use quorate_cli_common::{CliError, flags, output};
use quorate_ctl::{
    args::{bytes, coded},
    client::{rpc::Call, session::Session},
};
use quorate_sites::{
    ADMIN_PATH, AdminReply, AdminRequest, GrantOrder, PrefixGrant, PrefixOrder, SiteChange,
    SiteEnrolment, WriteListing, health, shown,
};
use quorate_sorted::SharedSort;

/// The interval between polls of a pending handover.
const HANDOVER_POLL: Duration = Duration::from_millis(50);

/// `site`
#[derive(Debug, Subcommand)]
pub(crate) enum SiteVerb {
    /// Add a site to this parent, or change its settings
    Add {
        /// The site's name, and the common name of its certificate
        name: String,
        /// Accept any caller as this site while authentication is off (for tests only). Stays set
        /// until --insecure=false
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
        #[arg(default_missing_value = "true")]
        insecure: Option<bool>,
        /// Limit of the site's undelivered writes; initially 64 MiB
        #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1..))]
        backlog_bytes: Option<u64>,
    },
    /// Remove a site
    Remove {
        /// The site
        name: String,
        /// End its grants without a handover
        #[arg(long)]
        force: bool,
    },
    /// Make a site the owner of a prefix, after a handover if another site owns it
    Grant {
        /// The key prefix
        prefix: OsString,
        /// The site
        name: String,
        /// How long the site may serve the prefix without its parent; 0 means no limit
        #[arg(long, default_value = "24h", value_parser = flags::duration)]
        term: Duration,
        /// Do not wait until the site serves the prefix
        #[arg(long)]
        no_wait: bool,
    },
    /// Return a prefix to the parent
    Revoke {
        /// The granted prefix
        prefix: OsString,
        /// End the grant at once; the site's undelivered and later writes are stranded
        #[arg(long)]
        force: bool,
        /// Do not wait until the parent owns the prefix
        #[arg(long)]
        no_wait: bool,
    },
    /// Let a site cache a prefix and forward writes to it
    Share {
        /// The key prefix
        prefix: OsString,
        /// The site
        name: String,
        /// Reject the site's writes
        #[arg(long)]
        read_only: bool,
    },
    /// Stop sharing a prefix with a site
    Unshare {
        /// The shared prefix
        prefix: OsString,
        /// The site
        name: String,
    },
    /// Show a parent's sites, their prefixes and their backlogs
    List,
    /// Show how many requests each place has made for each prefix
    Accesses,
    /// Show a site's writes that arrived after their grant had ended
    Stranded {
        /// The site
        name: String,
        /// Only keys with this prefix
        prefix: Option<OsString>,
    },
    /// Apply stranded writes to the keys that have not changed since
    Recover {
        /// The site
        name: String,
        /// Only keys with this prefix
        prefix: Option<OsString>,
        /// Also overwrite newer data
        #[arg(long)]
        overwrite: bool,
        /// If the site serves the prefix, revoke it first and grant it again afterwards
        #[arg(long)]
        regrant: bool,
    },
    /// Delete stranded writes
    Discard {
        /// The site
        name: String,
        /// Only keys with this prefix
        prefix: Option<OsString>,
    },
    /// At a site: show its prefixes, its last contact with the parent, and any link error
    Status,
    /// At a site: show the writes that its parent has not confirmed
    Backlog {
        /// Only keys with this prefix
        prefix: Option<OsString>,
    },
}

/// Runs a verb of `site`.
pub(crate) async fn run(session: &Session, verb: SiteVerb) -> Result<(), CliError> {
    let about = |site, prefix: Option<OsString>| PrefixOrder {
        site,
        prefix: prefix.map_or_default(bytes),
        ..PrefixOrder::default()
    };
    let status = || admin(session, AdminRequest::status());
    let change = match verb {
        SiteVerb::Add { name, insecure: is_insecure, backlog_bytes } => {
            let backlog_bytes_max = backlog_bytes.unwrap_or(0);
            SiteChange::Add(SiteEnrolment { name, nonce: 0, is_insecure, backlog_bytes_max })
        }
        SiteVerb::Remove { name, force } => {
            SiteChange::Remove(PrefixOrder { is_forced: force, ..about(name, None) })
        }
        SiteVerb::Share { prefix, name, read_only } => {
            let order = PrefixOrder { is_writable: !read_only, ..about(name, Some(prefix)) };
            let ends = |it: &PrefixGrant| it.site == order.site && it.yields_to(&order.prefix);
            order_and_warn(session, SiteChange::Share(order.clone()), &ends).await?;
            return Ok(output::line("OK")?);
        }
        SiteVerb::Unshare { prefix, name } => SiteChange::Unshare(about(name, Some(prefix))),
        SiteVerb::Grant { prefix, name, term, no_wait } => {
            grant(session, bytes(prefix), &name, term, !no_wait).await?;
            if let Some(warning) = health::warn_of_unheard_sites(&status().await?.sites, &name) {
                output::complain(format_args!("{warning}"));
            }
            return Ok(output::line("OK")?);
        }
        SiteVerb::Revoke { prefix, force, no_wait } => {
            revoke(session, bytes(prefix), force, !no_wait).await?;
            return Ok(output::line("OK")?);
        }
        SiteVerb::List => return session.show(&listing::sites(&status().await?)?),
        SiteVerb::Accesses => return session.show(&listing::accesses(&status().await?)),
        SiteVerb::Status => return session.show(&listing::own_status(&status().await?)?),
        SiteVerb::Stranded { name, prefix } => {
            quorate_sites::check_site_name(&name).map_err(|text| coded(1, text))?;
            return list_writes(session, about(name, prefix)).await;
        }
        SiteVerb::Backlog { prefix } => {
            return list_writes(session, about(String::new(), prefix)).await;
        }
        SiteVerb::Recover { name, prefix, overwrite, regrant } => {
            let order = PrefixOrder { is_forced: overwrite, ..about(name, prefix) };
            let (done, kept) = if regrant {
                recover_between_grants(session, order).await?
            } else {
                resolve(session, order, SiteChange::Recover).await?
            };
            if kept > 0 {
                output::complain(format_args!(
                    "--overwrite recovers keys that have changed, and --regrant those that this site serves"
                ));
            }
            let text = "kept, since they have changed or a site owns them";
            return Ok(output::line(format_args!("keys recovered: {done}; {text}: {kept}"))?);
        }
        SiteVerb::Discard { name, prefix } => {
            let (done, _) = resolve(session, about(name, prefix), SiteChange::Discard).await?;
            return Ok(output::line(format_args!("keys discarded: {done}"))?);
        }
    };
    admin(session, AdminRequest::order(change)).await?;
    Ok(output::line("OK")?)
}

/// Makes one administrative call.
pub async fn admin(session: &Session, request: AdminRequest) -> Result<AdminReply, CliError> {
    Ok(session.start(Call::new(ADMIN_PATH, &request).bulk()).await?)
}

/// Gives an order, and warns of the lapsed grants that it `ends`.
async fn order_and_warn(
    session: &Session,
    change: SiteChange,
    ends: &(dyn Fn(&PrefixGrant) -> bool + Sync),
) -> Result<(), CliError> {
    let before = admin(session, AdminRequest::status()).await?.grants;
    admin(session, AdminRequest::order(change)).await?;
    for PrefixGrant { prefix, site, .. } in before.iter().filter(|grant| ends(grant)) {
        output::complain(format_args!(
            "Warning: this ends the lapsed grant of {} to site {site}. Its undelivered writes \
             will be stranded: see `quorate ctl site stranded {site}`",
            shown(prefix)
        ));
    }
    Ok(())
}

/// Grants a prefix. With `waits`, returns when the site serves it, or when only stranded writes
/// keep it from that.
pub async fn grant(
    session: &Session,
    prefix: Bytes,
    site: &str,
    term: Duration,
    waits: bool,
) -> Result<(), CliError> {
    // Rounded up, since 0 means no term.
    let term_ms = u64::try_from(term.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
    let order = GrantOrder { prefix: prefix.clone(), site: site.to_owned(), term_ms };
    order_and_warn(session, SiteChange::Grant(order), &|it| it.yields_to(&prefix)).await?;
    if !waits {
        return Ok(());
    }
    let is_ready = |grant: &PrefixGrant| {
        let is_running = grant.site == site && !grant.is_releasing && !grant.is_lapsed;
        is_running && (grant.is_loaded || !grant.withheld_for.is_empty())
    };
    let grant = wait(session, &prefix, |grant| grant.is_some_and(is_ready)).await?;
    if let Some(other) = grant.map(|it| it.withheld_for).filter(|it| !it.is_empty()) {
        output::complain(format_args!(
            "site {site} does not serve {} until the values that site {other} has set aside are \
             recovered or discarded: `quorate ctl doctor` has the commands",
            shown(&prefix)
        ));
    }
    Ok(())
}

/// Revokes a prefix. With `waits`, returns when the parent owns it.
pub async fn revoke(
    session: &Session,
    prefix: Bytes,
    is_forced: bool,
    waits: bool,
) -> Result<(), CliError> {
    let order = PrefixOrder { prefix: prefix.clone(), is_forced, ..PrefixOrder::default() };
    admin(session, AdminRequest::order(SiteChange::Revoke(order))).await?;
    if waits { wait(session, &prefix, |grant| grant.is_none()).await.map(drop) } else { Ok(()) }
}

async fn wait(
    session: &Session,
    prefix: &Bytes,
    is_done: impl Fn(Option<&PrefixGrant>) -> bool,
) -> Result<Option<PrefixGrant>, CliError> {
    let deadline = tokio::time::Instant::now() + session.global.command_timeout;
    loop {
        let grants = admin(session, AdminRequest::status()).await?.grants;
        let grant = grants.iter().find(|grant| grant.prefix == prefix);
        if is_done(grant) {
            return Ok(grant.cloned());
        }
        if tokio::time::Instant::now() >= deadline {
            let prefix = shown(prefix);
            let site = grant.map_or("", |grant| &grant.site);
            return Err(coded(
                1,
                format!(
                    "the change is recorded, but {prefix} still waits for site {site}: it may be \
                     cut off, loading, out of room, or have keys with leases there. See \
                     `quorate ctl site list`"
                ),
            ));
        }
        tokio::time::sleep(HANDOVER_POLL).await;
    }
}

async fn list_writes(session: &Session, about: PrefixOrder) -> Result<(), CliError> {
    let mut writes = Vec::new();
    let mut next = Some(Bytes::new());
    while let Some(from) = next {
        let listing =
            Some(WriteListing { site: about.site.clone(), prefix: about.prefix.clone(), from });
        let part = admin(session, AdminRequest { command: None, listing })
            .await?
            .listed
            .unwrap_or_default();
        writes.extend(part.writes);
        next = part.next;
    }
    session.show(&listing::writes(&writes))
}

/// Revokes the prefixes that the site serves and that have stranded writes, and recovers those.
/// Then it grants them again, and the contested ones too.
async fn recover_between_grants(
    session: &Session,
    order: PrefixOrder,
) -> Result<(u64, u64), CliError> {
    let mut taken = Vec::new();
    let site = order.site.clone();
    let recovery = async {
        let grants = admin(session, AdminRequest::status()).await?.grants;
        for grant in grants.into_iter().filter(|it| it.site == site && !it.is_releasing) {
            let mut both = [grant.prefix.clone(), order.prefix.clone()];
            both.shared_sort_by_key(Bytes::len);
            let [shorter, prefix] = both;
            if !prefix.starts_with(&shorter) {
                continue;
            }
            let listing = Some(WriteListing { site: site.clone(), prefix, from: Bytes::new() });
            let listed = admin(session, AdminRequest { command: None, listing }).await?.listed;
            if listed.is_none_or(|listed| listed.writes.is_empty()) {
                continue;
            }
            taken.push(grant.clone());
            // A recovery writes these itself, and the parent's clients do not get in between.
            if !grant.is_closed && !grant.is_lapsed {
                revoke(session, grant.prefix, false, true).await?;
            }
        }
        resolve(session, order, SiteChange::Recover).await
    };
    let mut counts = recovery.await;
    // Also after a failure, so that the site gets back what it had.
    let waits = counts.is_ok();
    for PrefixGrant { prefix, term_ms, .. } in taken {
        let granted = grant(session, prefix, &site, Duration::from_millis(term_ms), waits).await;
        counts = counts.and_then(|counts| granted.map(|()| counts));
    }
    counts
}

/// Recovers or discards stranded writes in batches. Returns the numbers of keys processed and kept.
async fn resolve(
    session: &Session,
    order: PrefixOrder,
    change: fn(PrefixOrder) -> SiteChange,
) -> Result<(u64, u64), CliError> {
    let mut counts = (0, 0);
    let mut next = Some(Bytes::new());
    while let Some(from) = next {
        let request = AdminRequest::order(change(PrefixOrder { from, ..order.clone() }));
        let outcome = admin(session, request).await?.outcome.unwrap_or_default();
        (counts, next) = ((counts.0 + outcome.done, counts.1 + outcome.kept), outcome.next);
    }
    Ok(counts)
}
