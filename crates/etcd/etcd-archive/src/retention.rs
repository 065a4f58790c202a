//! Removes the objects that no moment since a given time needs.

use quorate_archive_target::Target;

use crate::{BaseName, Catalog, Error, base, catalog::listed, names};

/// Keeps the newest base that is not later than `since_ms`, with everything after it, and removes
/// the rest. That base is read first. Returns the number of removed objects.
///
/// Manifests go first, so that an interrupted call leaves no base that lacks its parts.
pub fn expire(target: &dyn Target, history: &str, since_ms: u64) -> Result<usize, Error> {
    let Catalog { bases, mut segments, .. } = Catalog::read(target, history)?;
    let Some(&kept) = bases.iter().take_while(|base| base.time_ms <= since_ms).last() else {
        return Ok(0);
    };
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
