//! Writes that a site acknowledged and delivered only after its grant had ended.
//!
//! They are kept apart from the keys until an operator recovers or discards them. A key's writes
//! lie together, so that a recovery can apply the last one.

use bytes::Bytes;
use quorate_probe::rare;

use super::{deletions, feeds, grants_in, kept_keys, known_site, opening, save_site};
use crate::{
    KeyWrite, ListedWrites, PrefixOrder, SiteBug, SiteOutcome, SiteRecord, SiteSpace, SiteSpan,
    SiteView, WriteListing,
    record::STRANDED,
    space::{decode, load_from, row_key, save},
};

/// A site that is silent for so long holds up no recovery.
const DELIVERY_SILENCE_MS: u64 = 30_000;

/// The beginning of the rows for keys with this prefix. Zero bytes are escaped as `00 FF`, and
/// `00 00` ends a key.
fn rows_of(site: &str, prefix: &[u8]) -> Vec<u8> {
    let mut row = row_key(STRANDED, &[site.as_bytes(), &[0]]);
    for &byte in prefix {
        row.push(byte);
        row.extend((byte == 0).then_some(u8::MAX));
    }
    row
}

fn rows_of_key(site: &str, key: &[u8]) -> Vec<u8> {
    [&rows_of(site, key)[..], &[0, 0]].concat()
}

pub(super) fn keep(space: &mut dyn SiteSpace, site: &mut SiteRecord, seq: u64, write: &KeyWrite) {
    save(space, &[&rows_of_key(&site.name, &write.key)[..], &seq.to_be_bytes()].concat(), write);
    site.stranded_writes += 1;
    site.stranded_bytes += write.bytes() as u64;
}

/// Whether the last stranded write of the key has the same effect.
pub(super) fn is_repeated(view: &dyn SiteView, site: &str, write: &KeyWrite) -> bool {
    let rows = rows_of_key(site, &write.key);
    let mut last = None::<KeyWrite>;
    view.rows(&[&rows[..], &u64::MAX.to_be_bytes()].concat(), true, &mut |row, value| {
        last = row.starts_with(&rows).then(|| decode(view, row, value));
        false
    });
    last.is_some_and(|last| (last.is_delete, &last.value) == (write.is_delete, &write.value))
}

pub(super) fn has_any(view: &dyn SiteView, site: &str) -> bool {
    super::site(view, site).is_some_and(|site| site.stranded_writes > 0)
}

/// The first row from `from` on that begins with `prefix`.
fn first_row(view: &dyn SiteView, prefix: &[u8], from: &[u8]) -> Option<Vec<u8>> {
    let mut first = None;
    view.rows(from, false, &mut |row, _| {
        first = row.starts_with(prefix).then(|| row.to_vec());
        false
    });
    first
}

/// Whether a site has stranded writes under `prefix`.
pub(super) fn has_under(view: &dyn SiteView, site: &str, prefix: &[u8]) -> bool {
    let rows = rows_of(site, prefix);
    first_row(view, &rows, &rows).is_some() && !SiteBug::OpensOverStranded.is_in(view)
}

/// The first site that has stranded writes under `prefix`. It reads two rows for each site that has
/// any.
pub(super) fn first_site_under(view: &dyn SiteView, prefix: &[u8]) -> Option<String> {
    let mut from = vec![STRANDED];
    loop {
        let row = first_row(view, &[STRANDED], &from)?;
        let name = row.get(1..)?.split(|byte| *byte == 0).next()?;
        let site = String::from_utf8_lossy(name);
        if has_under(view, &site, prefix) {
            return Some(site.into_owned());
        }
        from = row_key(STRANDED, &[name, &[1]]);
    }
}

fn part(
    view: &dyn SiteView,
    site: &str,
    prefix: &[u8],
    from: &[u8],
) -> (Vec<(Vec<u8>, KeyWrite)>, bool) {
    let rows = rows_of(site, prefix);
    load_from(view, &rows, from.max(&rows), view.limits().batch_bytes)
}

/// A part of a site's stranded writes, by key and then in the order in which they were made.
///
/// # Errors
/// There is no such site.
pub fn stranded_writes(
    view: &dyn SiteView,
    listing: &WriteListing,
) -> Result<ListedWrites, String> {
    known_site(view, &listing.site)?;
    let (rows, has_more) = part(view, &listing.site, &listing.prefix, &listing.from);
    let next = rows.last().filter(|_| has_more).map(|(row, _)| [row, &[0][..]].concat().into());
    Ok(ListedWrites { writes: rows.into_iter().map(|(_, write)| write).collect(), next })
}

/// Recovers or discards the stranded writes of some keys.
pub(crate) fn resolve(
    space: &mut dyn SiteSpace,
    order: &PrefixOrder,
    recovers: bool,
    now_ms: u64,
) -> Result<SiteOutcome, String> {
    let mut site = known_site(space, &order.site)?;
    // A key's later writes would find it changed by the recovery of its earlier ones.
    let is_delivering = site.backlog_writes > 0
        && site.stranded_bytes < site.backlog_bytes_max
        && now_ms.saturating_sub(site.renewed_ms) < DELIVERY_SILENCE_MS;
    if recovers && is_delivering {
        rare!("recovery meets a delivery");
        return Err(format!("site {} is still delivering its backlog: try again", site.name));
    }
    if recovers && space.is_full() {
        return Err("the parent is out of space: compact it, or raise its quota".to_owned());
    }
    if !recovers {
        kept_keys::give_up(space, &site.name, &order.prefix);
    }
    let (rows, has_more) = part(space, &site.name, &order.prefix, &order.from);
    rare!("recovery takes several parts", has_more);
    let mut keys: Vec<Bytes> = rows.into_iter().map(|(_, write)| write.key).collect();
    keys.dedup();
    let mut outcome = SiteOutcome::default();
    let mut recovered = Vec::new();
    let behind = |key: &Bytes| [&rows_of(&site.name, key)[..], &[0, 1]].concat().into();
    outcome.next = keys.last().filter(|_| has_more).map(behind);
    for key in keys {
        let first = rows_of_key(&site.name, &key);
        let (writes, _) = load_from::<KeyWrite>(space, &first, &first, usize::MAX);
        let Some((_, last)) = writes.last() else { continue };
        if recovers && !may_recover(space, &site, last, order.is_forced) {
            rare!("recovery spares a key");
            outcome.kept += 1;
            continue;
        }
        outcome.done += 1;
        recovered.extend(recovers.then(|| last.clone()));
        for (row, write) in writes {
            space.delete_row(&row);
            site.stranded_writes = site.stranded_writes.saturating_sub(1);
            site.stranded_bytes = site.stranded_bytes.saturating_sub(write.bytes() as u64);
        }
    }
    opening::restart_loads(space, &recovered);
    feeds::write(space, recovered);
    save_site(space, &site);
    Ok(outcome)
}

/// Whether no site serves the key, and it has not changed since the write's grant ended.
fn may_recover(
    space: &dyn SiteSpace,
    site: &SiteRecord,
    write: &KeyWrite,
    overwrites: bool,
) -> bool {
    let ended = site.ended.iter().find(|ended| ended.epoch == write.epoch);
    let revision = ended.map_or(0, |it| it.revision);
    grants_in(space, &SiteSpan::key(&write.key)).iter().all(|grant| grant.is_closed)
        && (overwrites
            || !space.may_have_changed(&write.key, revision)
            || deletions::is_absent_since(space, &write.key, revision))
}
