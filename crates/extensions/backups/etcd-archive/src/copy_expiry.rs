//! Removes old [full copies](crate::copies): by a schedule's count, or by age.
//!
//! A copy goes only if a newer one of its timeline replaces it, and was just read back. A kept copy
//! never goes, and neither does one whose manifest has a later format.

use std::{collections::BTreeMap, num::NonZeroUsize};

use quorate_archive_target::Target;
use quorate_etcd_kv::TimelineId;
use quorate_sorted::SharedSort;

use crate::{
    Error,
    copies::{self, FullCopy, seconds_of},
};

/// An unfinished copy counts as abandoned this long after it was begun.
pub(crate) const ABANDONED_AFTER_MS: u64 = 24 * 3_600_000;
/// One of the [`Jumps`] is longer than this many times any usual pause, and than this time.
const JUMP_PAUSES: u64 = 10;
const JUMP_MS_MIN: u64 = 24 * 3_600_000;
/// More long pauses than this, or than a quarter of all if that is more, are the schedule itself.
const JUMPS_MAX: usize = 3;

/// Whether `newer` makes `older` of the same cluster needless. The revision guards against a later
/// copy of older data, such as one of a stale directory. Regions have no revision, so those of
/// stopped stores never replace those of a running cluster.
fn replaces(newer: &FullCopy, older: &FullCopy) -> bool {
    let has_regions = newer.has_regions() && (older.is_of_stopped || !newer.is_of_stopped);
    older.keep.is_empty()
        && older.cluster_id != 0
        && newer.cluster_id == older.cluster_id
        && (older.timeline.is_none() || timeline_id(newer) == timeline_id(older))
        && newer.revision >= older.revision
        && (newer.index == 0 || newer.index >= older.index)
        && (has_regions || !older.has_regions())
        && (newer.gaps.is_empty() || !older.gaps.is_empty())
}

fn timeline_id(copy: &FullCopy) -> Option<TimelineId> {
    copy.timeline.as_ref().map(|it| it.id)
}

/// A manifest, or `None` if it is missing, unreadable, damaged or of a later format.
pub(crate) fn read_usable(target: &dyn Target, name: &str) -> Result<Option<FullCopy>, Error> {
    match FullCopy::read(target, name) {
        Err(error) if error.is_of_one_object() => Ok(None),
        copy => copy.map(Some),
    }
}

/// The manifests that can be read, by ascending name.
pub fn usable_copies(target: &dyn Target) -> Result<Vec<FullCopy>, Error> {
    let names = copies::names(target)?;
    names.iter().filter_map(|name| read_usable(target, name).transpose()).collect()
}

/// Groups copies by their timeline. Several clusters may have one id, so a copy without a timeline
/// goes only with those that have exactly its members: by their locations, or else their peer URLs.
pub(crate) fn by_timeline(copies: &[FullCopy]) -> Vec<Vec<&FullCopy>> {
    let members = |copy: &FullCopy| {
        let urls =
            if copy.locations.is_empty() { copy.label.peer_urls.clone() } else { Vec::new() };
        (copy.cluster_id, copy.locations.clone(), urls)
    };
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for copy in copies {
        let mut alike = copies.iter().filter(|it| members(it) == members(copy));
        let timeline = timeline_id(copy).or_else(|| alike.find_map(timeline_id));
        groups.entry(timeline.ok_or_else(|| members(copy))).or_default().push(copy);
    }
    groups.into_values().collect()
}

/// Turns the outcome of reading objects back into whether they are intact.
pub(crate) fn is_intact(checked: Result<(), Error>) -> Result<bool, Error> {
    match checked {
        Err(error) if error.is_damage() => Ok(false),
        checked => checked.map(|()| true),
    }
}

/// The copies that one member writes on its schedule.
#[derive(Clone, Copy, Debug)]
pub struct CopySeries {
    /// The member's cluster.
    pub cluster_id: u64,
    /// Tells this member's copies from all others.
    pub writer: u32,
    /// The number of copies to keep.
    pub keep: NonZeroUsize,
}

impl CopySeries {
    fn own(&self, mut names: Vec<String>) -> Vec<String> {
        names.retain(|name| *name == self.name_at(seconds_of(name).saturating_mul(1000)));
        names
    }

    fn name_at(&self, time_ms: u64) -> String {
        copies::new_name(time_ms, self.cluster_id, self.writer)
    }

    /// Its newest copy, if that can be read.
    pub fn newest(&self, target: &dyn Target) -> Result<Option<FullCopy>, Error> {
        self.names(target)?.last().map_or(Ok(None), |name| read_usable(target, name))
    }

    /// A name above all earlier ones, so that names sort in the order of writing whatever the clock
    /// does.
    pub fn next_name(&self, target: &dyn Target, now_ms: u64) -> Result<String, Error> {
        let used = self.own([copies::unfinished(target)?, copies::names(target)?].concat());
        let next_ms = used.iter().map(|it| seconds_of(it).saturating_add(1).saturating_mul(1000));
        Ok(self.name_at(next_ms.fold(now_ms, u64::max)))
    }

    /// The names of its finished copies, ascending.
    pub fn names(&self, target: &dyn Target) -> Result<Vec<String>, Error> {
        Ok(self.own(copies::names(target)?))
    }

    /// Removes the copies that `keep` newer ones replace, and the parts of abandoned ones. `newest`
    /// was just written and read back.
    ///
    /// It works from the newest back, so that a target that denies deletes costs few reads however
    /// many copies it has.
    pub fn prune(&self, target: &dyn Target, newest: &FullCopy) -> Result<(), Error> {
        let mut newer = vec![newest.clone()];
        for name in self.names(target)?.iter().rev().filter(|it| **it < newest.name) {
            let Some(copy) = read_usable(target, name)? else { continue };
            let replacements = newer.iter().filter(|it| replaces(it, &copy)).count();
            if copy.is_scheduled && replaces(newest, &copy) && replacements >= self.keep.get() {
                copies::remove(target, name)?;
            } else {
                newer.push(copy);
            }
        }
        let abandoned = self.own(copies::unfinished(target)?);
        abandoned
            .iter()
            .filter(|it| **it < newest.name)
            .try_for_each(|it| copies::remove(target, it))
    }
}

/// The pauses between copies that are far longer than the usual ones: outages, or a writer whose
/// clock was set ahead. Were they counted, the next copy would expire all but one of the earlier
/// ones. Each has its beginning, and its length beyond the longest usual pause.
struct Jumps(Vec<(u64, u64)>);

impl Jumps {
    /// The jumps among ascending times.
    fn among(times: &[u64]) -> Self {
        let pauses = times.iter().zip(times.iter().skip(1)).map(|(from, to)| (to - from, *from));
        let mut pauses: Vec<_> = pauses.collect();
        pauses.shared_sort();
        let usual_min = pauses.len().saturating_sub(JUMPS_MAX.max(pauses.len() / 4)).max(1);
        let splits = (usual_min..pauses.len()).map(|count| pauses.split_at(count));
        let mut splits = splits.filter_map(|(usual, long)| Some((usual.last()?.0, long)));
        let split = splits.find(|(usual_ms, long)| {
            long.iter().all(|it| it.0 > usual_ms.saturating_mul(JUMP_PAUSES).max(JUMP_MS_MIN))
        });
        let (usual_ms, long) = split.unwrap_or_default();
        Self(long.iter().map(|(pause_ms, from_ms)| (*from_ms, pause_ms - usual_ms)).collect())
    }

    /// The time as if each later jump had been a usual pause.
    fn shifted(&self, time_ms: u64) -> u64 {
        let later = self.0.iter().filter(|(from_ms, _)| time_ms <= *from_ms);
        later.map(|(_, excess_ms)| *excess_ms).fold(time_ms, u64::saturating_add)
    }
}

/// The copies that no restore point of the retention needs. Each timeline keeps its copies of the
/// last `retention_ms`, and the newest intact one before them.
///
/// The retention is counted back from the timeline's newest complete copy, or from `now_ms` if that
/// is earlier. So a clock that is ahead removes nothing, and neither does the end of backups. A few
/// unusually long pauses between copies count as usual ones.
pub fn expired_copies(
    target: &dyn Target,
    retention_ms: u64,
    now_ms: u64,
) -> Result<Vec<String>, Error> {
    let is_intact = |copy: &FullCopy| is_intact(copy.check(target));
    expired_among(&usable_copies(target)?, retention_ms, now_ms, is_intact)
}

/// The decision of [`expired_copies`].
pub(crate) fn expired_among(
    copies: &[FullCopy],
    retention_ms: u64,
    now_ms: u64,
    is_intact: impl Fn(&FullCopy) -> Result<bool, Error>,
) -> Result<Vec<String>, Error> {
    let mut expired = Vec::new();
    for mut copies in by_timeline(copies) {
        copies.shared_sort_by_key(|copy| copy.time_ms());
        let complete = || copies.iter().copied().rev().filter(|copy| copy.gaps.is_empty());
        let end_ms = complete().next().map_or(0, FullCopy::time_ms).min(now_ms);
        let times: Vec<_> = complete().rev().map(|copy| copy.time_ms().min(end_ms)).collect();
        let jumps = Jumps::among(&times);
        let is_old =
            |copy: &&FullCopy| jumps.shifted(copy.time_ms()).saturating_add(retention_ms) <= end_ms;
        for kept in complete().filter(is_old) {
            let older = copies.iter().filter(|it| it.time_ms() < kept.time_ms());
            let older: Vec<_> = older.filter(|it| replaces(kept, it)).collect();
            if !older.is_empty() && is_intact(kept)? {
                expired.extend(older.into_iter().map(|copy| copy.name.clone()));
                break;
            }
        }
    }
    Ok(expired)
}

/// The unfinished copies: those that are abandoned, and those that may still be written. As a
/// guard against a clock that is ahead, the time is at most that of the newest finished copy.
pub fn abandoned_copies(
    target: &dyn Target,
    now_ms: u64,
) -> Result<(Vec<String>, Vec<String>), Error> {
    let newest = copies::names(target)?.last().map_or(0, |name| seconds_of(name));
    let now_ms = now_ms.min(newest.saturating_mul(1000));
    let is_abandoned =
        |name: &String| seconds_of(name) < now_ms.saturating_sub(ABANDONED_AFTER_MS) / 1000;
    Ok(copies::unfinished(target)?.into_iter().partition(is_abandoned))
}

#[cfg(test)]
mod tests {
    use quorate_archive_target::Directory;

    use super::*;
    use crate::copies::CopyWriter;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn host_whose_clock_jumps_ahead_saves_and_expires_as_on_any_day() {
        let home = tempfile::tempdir().unwrap();
        let target = &Directory::new(home.path().into());
        let save = |day: u64| {
            let facts = FullCopy { cluster_id: 1, ended_ms: day * DAY_MS, ..FullCopy::default() };
            let name = copies::new_name(facts.ended_ms, 1, 0);
            CopyWriter::begin(target, name, false).finish(facts).unwrap().name
        };
        let expired = |day: u64| expired_copies(target, 3 * DAY_MS, day * DAY_MS).unwrap();
        let names = [1, 2, 3, 4, 5, 400].map(save);
        assert_eq!(expired(5), names[..1]);
        assert_eq!(expired(400), names[..2]);
        for day in 401..=403 {
            save(day);
        }
        assert_eq!(expired(403), names[..5]);
    }

    #[test]
    fn newest_whole_copy_survives_any_later_copies_with_gaps() {
        for has_gaps in 0..8 {
            let home = tempfile::tempdir().unwrap();
            let target = &Directory::new(home.path().into());
            let series = CopySeries { cluster_id: 1, writer: 0, keep: NonZeroUsize::MIN };
            let mut whole = None;
            for day in 1..=3 {
                let gaps =
                    vec!["a region".to_owned(); usize::from((has_gaps >> (day - 1)) % 2 == 1)];
                let facts =
                    FullCopy { cluster_id: 1, is_scheduled: true, gaps, ..FullCopy::default() };
                let name = series.next_name(target, day * DAY_MS).unwrap();
                let copy = CopyWriter::begin(target, name, false).finish(facts).unwrap();
                series.prune(target, &copy).unwrap();
                if copy.gaps.is_empty() {
                    whole = Some(copy.name.clone());
                }
                let mut kept: Vec<_> = whole.iter().cloned().chain([copy.name]).collect();
                kept.dedup();
                assert_eq!(series.names(target).unwrap(), kept, "{has_gaps:03b}");
            }
        }
    }

    #[test]
    fn a_few_long_pauses_are_jumps_and_many_are_the_schedule() {
        let first = |days: &[u64]| {
            let times: Vec<_> = days.iter().map(|day| day * DAY_MS).collect();
            Jumps::among(&times).shifted(times[0]) / DAY_MS
        };
        assert_eq!(first(&[1, 2, 400, 800]), 797);
        assert_eq!(first(&[1, 2, 3, 40, 41, 9000, 9001]), 8995);
        assert_eq!(first(&[1, 2, 100, 200, 300]), 296);
        assert_eq!(first(&[1, 2, 100, 200, 300, 400]), 1);
        assert_eq!([first(&[1, 2, 12]), first(&[1, 2, 13]), first(&[1, 400])], [1, 11, 1]);
    }

    #[test]
    fn copies_without_locations_are_told_apart_by_their_peers() {
        let copy = |urls: &[&str]| {
            let peer_urls = urls.iter().map(|&it| it.to_owned()).collect();
            let label = crate::ClusterLabel { peer_urls, ..Default::default() };
            FullCopy { cluster_id: 1, label, ..FullCopy::default() }
        };
        let copies = [&["a", "b"][..], &["b"], &["a", "b"], &[]].map(copy);
        assert_eq!(by_timeline(&copies).iter().map(Vec::len).collect::<Vec<_>>(), [1, 2, 1]);
    }

    #[test]
    fn pause_of_up_to_a_day_is_no_jump() {
        let first = |pause_ms: u64| Jumps::among(&[0, 1000, 1000 + pause_ms]).shifted(0);
        assert_eq!([DAY_MS, DAY_MS + 1].map(first), [0, DAY_MS + 1 - 1000]);
    }

    #[test]
    fn a_quarter_of_many_pauses_may_be_jumps() {
        let jumps = |long: u64| {
            let times: Vec<_> = (0..=20_u64).map(|it| (it + 100 * it.min(long)) * DAY_MS).collect();
            Jumps::among(&times).0.len()
        };
        assert_eq!([5, 6].map(jumps), [5, 0]);
    }
}
