//! Removes the objects that no restore point of the retention needs.

use quorate_archive_target::Target;

use crate::{BaseName, Catalog, Error, base, catalog::listed, clock, names};

/// Keeps the newest base after which the cluster has archived for `retention_ms`, with everything
/// after it, and removes the rest. That base is read first. Returns the number of removed objects.
///
/// A pause of more than `step_ms_max` between two segments does not count as archived time.
pub fn expire(
    target: &dyn Target,
    history: &str,
    retention_ms: u64,
    step_ms_max: u64,
) -> Result<usize, Error> {
    Expiry::plan(target, history, retention_ms, step_ms_max)?.carry_out(target)
}

/// The objects of a history that have expired.
#[derive(Clone, Debug, Default)]
pub struct Expiry {
    /// Their names. Manifests go first, so that an interruption leaves no base without its parts.
    pub objects: Vec<String>,
    /// The history, and its oldest base that stays.
    kept: Option<(String, BaseName)>,
}

impl Expiry {
    /// Lists what [`expire`] would remove.
    pub fn plan(
        target: &dyn Target,
        history: &str,
        retention_ms: u64,
        step_ms_max: u64,
    ) -> Result<Self, Error> {
        let catalog = Catalog::read(target, history)?;
        Self::before(target, &catalog, oldest_needed(&catalog, retention_ms, step_ms_max, |_| true))
    }

    /// Like [`plan`](Self::plan), for a caller that does not know the writer's interval.
    pub fn plan_at_usual_pace(
        target: &dyn Target,
        history: &str,
        retention_ms: u64,
    ) -> Result<Self, Error> {
        let catalog = Catalog::read(target, history)?;
        let step_ms_max = clock::usual_step_ms_max(&catalog.segments);
        Self::before(target, &catalog, oldest_needed(&catalog, retention_ms, step_ms_max, |_| true))
    }

    pub(crate) fn before(
        target: &dyn Target,
        catalog: &Catalog,
        kept: Option<BaseName>,
    ) -> Result<Self, Error> {
        let Some(kept) = kept else { return Ok(Self::default()) };
        let history = catalog.history();
        let is_older = |part: &str| {
            let base = BaseName::parse(part.rsplit_once('-')?.0)?;
            (base < kept).then(|| format!("{}{part}", names::parts(history)))
        };
        let parts = listed(target, &names::parts(history), "", is_older)?;
        let bases = catalog.bases.iter().filter(|base| **base < kept);
        // The next leader continues from the last segment.
        let segments = catalog.segments.iter().take(catalog.segments.len().saturating_sub(1));
        let segments = segments.filter(|it| (it.last, it.until_ms) < (kept.index, kept.time_ms));
        let mut objects: Vec<_> = bases.map(|base| base.manifest(history)).chain(parts).collect();
        objects.extend(segments.map(|segment| segment.object(history)));
        objects.extend(crate::dating::expired(target, history, kept.index)?);
        Ok(Self { objects, kept: Some((history.to_owned(), kept)) })
    }

    /// The manifest of the oldest base that stays.
    pub fn kept_manifest(&self) -> Option<String> {
        self.kept.as_ref().map(|(history, base)| base.manifest(history))
    }

    /// Reads that base back, and then removes the objects. Returns their number.
    pub fn carry_out(&self, target: &dyn Target) -> Result<usize, Error> {
        if let Some((history, kept)) = self.kept.as_ref().filter(|_| !self.objects.is_empty()) {
            base::check(target, history, *kept)?;
        }
        self.objects.iter().try_for_each(|name| target.delete(name))?;
        Ok(self.objects.len())
    }
}

/// The newest intact base after which the cluster has archived for `retention_ms`.
pub(crate) fn oldest_needed(
    catalog: &Catalog,
    retention_ms: u64,
    step_ms_max: u64,
    is_intact: impl Fn(BaseName) -> bool,
) -> Option<BaseName> {
    let since = clock::archived_since(&catalog.segments, retention_ms, step_ms_max)?;
    let is_old = |base: &BaseName| (base.index, base.time_ms) <= (since.last, since.until_ms);
    catalog.bases.iter().copied().rfind(|base| is_old(base) && is_intact(*base))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_archive_target::Directory;

    use super::*;
    use crate::names::SegmentName;

    #[test]
    fn history_with_a_long_interval_ages_but_not_by_an_outage() {
        let home = tempfile::tempdir().unwrap();
        let target = Directory::new(home.path().into());
        for (index, minute) in (1..).zip([5, 10, 15, 20, 9000]) {
            let time_ms = minute * 60_000;
            let revision = 1;
            let segment =
                SegmentName { last: index, after: index - 1, until_ms: time_ms, revision };
            for name in [segment.object("h"), BaseName { index, time_ms, revision }.manifest("h")] {
                target.put(&name, Bytes::new()).unwrap();
            }
        }
        let expiry = Expiry::plan_at_usual_pace(&target, "h", 10 * 60_000).unwrap();
        assert_eq!(expiry.kept.map(|(_, base)| base.index), Some(2));
    }

    #[test]
    fn only_what_precedes_the_kept_base_expires() {
        let target = crate::tests::MemoryTarget::default();
        let base = |index| BaseName { index, time_ms: index * 1000, revision: 1 };
        let segment =
            |last| SegmentName { last, after: last - 1, until_ms: last * 1000, revision: 1 };
        let objects = |at| [base(at).manifest("h"), base(at).part("h", 0), segment(at).object("h")];
        for name in (1..=4).flat_map(objects) {
            target.put(&name, Bytes::new()).unwrap();
        }
        let plan = |retention_ms| Expiry::plan(&target, "h", retention_ms, 1000).unwrap();
        assert_eq!(plan(2000).objects, objects(1));
        assert_eq!(plan(2000).kept_manifest(), Some(base(2).manifest("h")));
        assert!(plan(3001).objects.is_empty());
        assert_eq!(plan(3001).kept_manifest(), None);
    }
}
