//! The restore points of etcd's keys that a target offers, by its listing and the known damage.

use std::collections::BTreeSet;

use quorate_archive_target::Target;

use super::{Mark, PromisedHistory, Range};
use crate::{
    BaseName, Catalog, Error, Expiry, Point, histories,
    names::{self, SegmentName},
    object::Object,
    retention,
};

/// The state of one API's objects in the target.
#[derive(Clone, Debug, Default)]
pub struct Scan {
    /// The restorable ranges of all the cluster's histories.
    pub offered: Vec<Range>,
    /// The oldest restore point that the retention needs; `None` if it needs all.
    pub cut: Option<Mark>,
    /// Those of the damaged objects that still matter.
    pub damaged: Vec<String>,
    /// The newest intact full copy of the present history.
    pub newest_copy: Option<Mark>,
    /// The last damaged object after that copy.
    pub damaged_end: Option<Mark>,
    /// The number of listed objects.
    pub objects: usize,
}

impl From<BaseName> for Mark {
    fn from(BaseName { index, time_ms, revision }: BaseName) -> Self {
        Self { position: index, time_ms, revision }
    }
}

impl From<Point> for Mark {
    fn from(Point { index, time_ms, revision }: Point) -> Self {
        Self { position: index, time_ms, revision }
    }
}

impl Scan {
    /// Lists the `present` history and the `former` ones. With `plans_expiry` it also returns the
    /// objects before the cut. The retention's arguments are those of [`expire`](crate::expire).
    pub fn of_keys(
        target: &dyn Target,
        (present, former): (&str, &[PromisedHistory]),
        damaged: &[String],
        (retention_ms, step_ms_max): (u64, u64),
        plans_expiry: bool,
    ) -> Result<(Self, Option<Expiry>), Error> {
        let mut scan = Self::default();
        // A retention counts the time between single segments.
        let mut catalog = scan.list(target, present, retention_ms == u64::MAX, damaged)?;
        let is_intact = |base: BaseName| !damaged.contains(&base.manifest(present));
        let kept = retention::oldest_needed(&catalog, retention_ms, step_ms_max, is_intact);
        let expiry = plans_expiry.then(|| Expiry::before(target, &catalog, kept)).transpose()?;
        scan.cut = kept.map(Mark::from);
        let last_damaged = scan.add(&mut catalog, damaged);
        scan.newest_copy = catalog.bases.last().map(|base| Mark::from(*base));
        scan.damaged_end = last_damaged.filter(|it| Some(*it) > scan.newest_copy);
        // No restore finds a history without its marker. The leader replaces only its own.
        let listed = if former.is_empty() { Vec::new() } else { histories(target)? };
        for history in former.iter().filter(|it| listed.contains(&it.name)) {
            let known = scan.offered.len();
            let mut catalog = scan.list(target, &history.name, true, damaged)?;
            scan.add(&mut catalog, damaged);
            let added = scan.offered.split_off(known);
            scan.offered.extend(added.iter().filter_map(|it| it.until(history.keys_end)));
        }
        Ok((scan, expiry))
    }

    fn list(
        &mut self,
        target: &dyn Target,
        history: &str,
        merges: bool,
        damaged: &[String],
    ) -> Result<Catalog, Error> {
        let folder = names::changes(history);
        let apart = damaged.iter().filter_map(|it| SegmentName::parse(it.strip_prefix(&folder)?));
        let (catalog, segments) =
            Catalog::scan_catalog(target, history, merges, &apart.collect::<Vec<_>>())?;
        self.objects += catalog.bases.len() + segments;
        Ok(catalog)
    }

    /// Takes the damaged objects out of `catalog`, and adds what is left. Returns the last of them.
    fn add(&mut self, catalog: &mut Catalog, damaged: &[String]) -> Option<Mark> {
        let history = catalog.history().to_owned();
        let within = |folder: String| damaged.iter().filter_map(move |it| it.strip_prefix(&folder));
        let mut found = Vec::new();
        for base in within(names::bases(&history)).filter_map(BaseName::parse) {
            if let Ok(at) = catalog.bases.binary_search(&base) {
                catalog.bases.remove(at);
                found.push((Mark::from(base), base.manifest(&history)));
            }
        }
        let segments = within(names::changes(&history)).filter_map(SegmentName::parse);
        let segments: BTreeSet<_> =
            segments.filter(|it| catalog.segments.binary_search(it).is_ok()).collect();
        // The first damaged segment after a base stands for all up to the next base.
        let mut stretches = BTreeSet::new();
        for segment in &segments {
            let SegmentName { last, after, until_ms, revision } = *segment;
            let mark = Mark { position: last, time_ms: until_ms, revision };
            let bases_before = catalog.bases.partition_point(|base| Mark::from(*base) < mark);
            if stretches.insert((bases_before, after == last)) {
                found.push((mark, segment.object(&history)));
            }
        }
        // A restore does not turn to a second writer's copy of the same changes.
        let overlaps = |it: &SegmentName, bad: &SegmentName| {
            it == bad || it.after.max(bad.after) < it.last.min(bad.last)
        };
        catalog.segments.retain(|it| !segments.iter().any(|bad| overlaps(it, bad)));
        let restorable = catalog.stretches().into_iter().filter(|it| it.is_restorable);
        self.offered.extend(restorable.map(|it| Range { from: it.from.into(), to: it.to.into() }));
        found.retain(|(mark, _)| Some(*mark) >= self.cut);
        let last = found.iter().map(|(mark, _)| *mark).max();
        self.damaged.extend(found.into_iter().map(|(_, name)| name));
        last
    }
}

/// Reads a segment back, or the part `piece` of the base whose manifest is `name`, and returns
/// whether a further part follows. It needs no private key.
///
/// # Errors
/// [`Error::Missing`] and [`Error::Damaged`] for the object, and those of the target.
pub fn read_back(target: &dyn Target, name: &str, piece: u32) -> Result<bool, Error> {
    let parts = Object::get(target, name)?.head.parts;
    let base = name.split_once("/bases/");
    let base = base.and_then(|(history, base)| Some((history, BaseName::parse(base)?)));
    let Some((history, base)) = base.filter(|_| piece < parts) else { return Ok(false) };
    Object::get(target, &base.part(history, piece))?;
    Ok(piece + 1 < parts)
}
