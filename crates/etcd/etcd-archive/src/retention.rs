//! Removes the objects that no moment of the retention needs.

use quorate_archive_target::Target;

use crate::{BaseName, Catalog, Error, base, catalog::listed, clock, names};

/// Keeps the newest base after which the cluster has archived for `retention_ms`, with everything
/// after it, and removes the rest. That base is read first. Returns the number of removed objects.
///
/// A pause of more than `step_ms_max` between two segments does not count as archived time.
/// Manifests go first, so that an interrupted call leaves no base that lacks its parts.
pub fn expire(
    target: &dyn Target,
    history: &str,
    retention_ms: u64,
    step_ms_max: u64,
) -> Result<usize, Error> {
    let Catalog { bases, mut segments, .. } = Catalog::read(target, history)?;
    let since = clock::archived_since(&segments, retention_ms, step_ms_max);
    let is_old = |base: &&BaseName| {
        since.is_some_and(|it| (base.index, base.time_ms) <= (it.last, it.until_ms))
    };
    let Some(&kept) = bases.iter().rfind(is_old) else { return Ok(0) };
    // The next leader continues from the last segment.
    segments.pop();
    segments.retain(|it| (it.last, it.until_ms) < (kept.index, kept.time_ms));
    let is_older = |part: &str| {
        let base = BaseName::parse(part.rsplit_once('-')?.0)?;
        (base < kept).then(|| format!("{}{part}", names::parts(history)))
    };
    let parts = listed(target, &names::parts(history), "", is_older)?;
    let manifests = bases.iter().filter(|base| **base < kept).map(|base| base.manifest(history));
    let segments = segments.iter().map(|segment| segment.object(history));
    let expired: Vec<String> = manifests.chain(parts).chain(segments).collect();
    if !expired.is_empty() {
        base::check(target, history, kept)?;
    }
    expired.iter().try_for_each(|name| target.delete(name))?;
    Ok(expired.len())
}
