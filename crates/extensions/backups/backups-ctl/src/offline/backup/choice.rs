//! Decides which history or full copy of a source a goal means.
//!
//! A full copy stands only for its own moment. An older one is never taken in place of the moment
//! that was asked for; the refusal names it.

use std::{cmp::Ordering, sync::Arc};

use anyhow::{Result, anyhow, bail, ensure};
use quorate_archive_target::Target;
use quorate_duties::BackupPart;
use quorate_etcd_archive::{Catalog, Goal, Point, REVISION_STEP};

use super::{clusters::backups, copy::SavedCopy, rivals, source::Source};
use crate::offline::archive::shown_time;

/// Members that save at about the same time finish in any order, and some lag behind.
const SAME_ROUND_MS: u64 = 60_000;
/// The end of each refusal of `--to-latest`.
pub(super) const WAY_OUT: &str =
    "choose one with --copy or --history; `quorate backup list` shows them";

/// The flags that select a moment.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub(super) goal: Option<Goal>,
    pub(super) history: Option<&'a str>,
    pub(super) copy: Option<&'a str>,
}

pub(super) enum Choice<'s> {
    /// A moment in one of this repository's histories.
    History(&'s Arc<dyn Target>, Goal),
    Copy(&'s SavedCopy),
}

impl<'s> Choice<'s> {
    /// The name of its backup, unless that is one of several histories.
    pub(super) fn name(&self, source: &'s Source) -> Option<&'s str> {
        match (self, source.histories.as_slice()) {
            (Self::Copy(copy), _) => Some(&copy.name),
            (Self::History(..), [only]) => Some(only.history()),
            (Self::History(..), _) => None,
        }
    }
}

pub(super) fn choose<'s>(source: &'s Source, wanted: Wanted<'_>) -> Result<Choice<'s>> {
    let choice = find(source, wanted)?;
    if let (Some(name), None) = (choice.name(source), wanted.history.or(wanted.copy))
        && let Some(doubt) = rivals::doubt(
            source.lives.as_ref().unwrap_or(&backups(source)),
            name,
            source.own_address,
        )
    {
        bail!("{doubt}: {WAY_OUT}");
    }
    Ok(choice)
}

fn find<'s>(source: &'s Source, wanted: Wanted<'_>) -> Result<Choice<'s>> {
    let Source { shown, histories, copies, unreadable, .. } = source;
    if let Some(name) = wanted.copy {
        return named(source, name).map(Choice::Copy);
    }
    if let Some((_, why)) = unreadable.iter().find(|(name, _)| Some(&**name) == wanted.history) {
        bail!("{why}");
    }
    ensure!(
        wanted.history.is_none() || !histories.is_empty(),
        "{shown} has no history: leave out --history"
    );
    if let Some(name) = source.unreadable_histories.last().filter(|_| wanted.history.is_none()) {
        bail!("the history {name} cannot be read, and may have that moment: {WAY_OUT}");
    }
    let Some(goal) = wanted.goal else {
        return match (copies.as_slice(), histories.len() + unreadable.len()) {
            ([only], 0) => Ok(Choice::Copy(only)),
            _ => bail!(
                "{shown} offers several moments: choose one with --to-latest, --to-revision, \
                 --to-time or --copy; `quorate backup list` shows them"
            ),
        };
    };
    ensure!(
        !source.has_undated || goal != Goal::Latest || wanted.history.is_some(),
        "{shown} also has a whole backup's loose files, which show no time and may be the newest: \
         move them into a directory of their own, or {WAY_OUT}"
    );
    let archive = source.target.as_ref().filter(|_| !histories.is_empty());
    if let Some(target) =
        archive.filter(|_| wanted.history.is_some() || is_in_histories(source, goal))
    {
        if let ([only], None, Goal::Latest) = (histories.as_slice(), wanted.history, goal) {
            refuse_newer_copy(source, only)?;
        }
        return Ok(Choice::History(target, goal));
    }
    if goal == Goal::Latest {
        return newest(source).map(Choice::Copy);
    }
    // The sign of a copy's distance from the goal.
    let order = |copy: &SavedCopy| match goal {
        Goal::Revision(revision) => copy.revision.map(|own| own.cmp(&revision)),
        Goal::Time(time_ms) => copy.time_ms.map(|own| own.cmp(&time_ms)),
        Goal::Latest => None,
    };
    if let Some(exact) = copies.iter().rfind(|it| order(it).is_some_and(Ordering::is_eq)) {
        refuse_several_clusters(source)?;
        if let Goal::Revision(revision) = goal {
            refuse_doubtful_state(source, exact, revision)?;
        }
        return Ok(Choice::Copy(exact));
    }
    if let Some(target) = archive {
        // Its refusal lists the ranges.
        return Ok(Choice::History(target, goal));
    }
    let before = copies.iter().filter(|it| order(it).is_some_and(Ordering::is_lt));
    // A stopped member may have lagged.
    let may_lag = |copy: &SavedCopy, behind: &SavedCopy| {
        copy.is_of_stopped && copy.revision <= behind.revision
    };
    match before.reduce(|best, next| if may_lag(next, best) { best } else { next }) {
        Some(older) => bail!(
            "{shown} has no backup of exactly that moment. The newest before it is {}: choose it \
             with --copy {}",
            described(older),
            older.name
        ),
        None if copies.iter().all(|it| it.time_ms.is_none()) && unreadable.is_empty() => {
            bail!("{shown} holds one moment: leave out --to-revision and --to-time")
        }
        None => bail!("{shown} has no backup that old; `quorate backup list` shows the copies"),
    }
}

/// Whether a history has the goal, and no copy has a later state that meets it.
fn is_in_histories(source: &Source, goal: Goal) -> bool {
    let stretches = || source.histories.iter().flat_map(Catalog::stretches);
    let mut ranges = stretches().filter(|it| it.is_restorable);
    match goal {
        Goal::Revision(at) => {
            // Users and leases change without the revision, also after a history's end.
            let copy = source.copies.iter().rfind(|it| it.revision == Some(at));
            let copied = (at, copy.and_then(|it| it.keys_ms.or(it.time_ms)).unwrap_or(0));
            ranges.any(|it| it.from.revision <= at && (it.to.revision, it.to.time_ms) >= copied)
        }
        Goal::Time(at) => ranges.any(|it| (it.from.time_ms..=it.to.time_ms).contains(&at)),
        Goal::Latest => {
            let (end, copy) = (stretches().map(|it| it.to.time_ms).max(), source.copies.last());
            // A history without a range may be the newest.
            let is_unknown = source.histories.iter().any(|it| it.stretches().is_empty());
            is_unknown || (end.is_some() && end >= copy.and_then(|it| it.keys_ms.or(it.time_ms)))
        }
    }
}

/// Refuses `copy` as the last state with `revision`, if another backup may have a later one.
fn refuse_doubtful_state(source: &Source, copy: &SavedCopy, revision: i64) -> Result<()> {
    let ends_there =
        |history: &&Catalog| history.stretches().iter().any(|it| it.to.revision == revision);
    let histories: Vec<_> = source.histories.iter().filter(ends_there).collect();
    let copies = source.copies.iter().filter(|it| it.revision == Some(revision));
    let own = copy.cluster_id.map(|id| format!("-{id:016x}-")).unwrap_or_default();
    let is_foreign = histories.iter().any(|it| !it.history().contains(&own));
    ensure!(
        histories.len() + copies.count() == 1 || !(copy.is_of_stopped || is_foreign),
        "several backups have revision {revision}, and the newest, {}, is of {}: {WAY_OUT}",
        copy.name,
        if is_foreign { "another cluster" } else { "stopped members, whose users may be older" }
    );
    Ok(())
}

/// Refuses the end of a history as the latest moment, if a copy may have newer data.
fn refuse_newer_copy(source: &Source, history: &Catalog) -> Result<()> {
    // The restore itself refuses a history without a range.
    let Some(end) = history.stretches().pop().map(|last| last.to) else { return Ok(()) };
    // A copy's name begins with its time in seconds.
    let may_be_newer = |(name, _): &&(String, String)| {
        let seconds = name.split('-').next().and_then(|it| it.parse::<u64>().ok());
        seconds.is_none_or(|seconds| seconds >= end.time_ms / 1000)
    };
    if let Some((_, why)) = source.unreadable.iter().rfind(may_be_newer) {
        bail!("a copy from after the history's end cannot be used, since {why}: {WAY_OUT}");
    }
    // A copy is dated by the clock of the host that has saved it.
    if let Some(copy) = source.copies.iter().rfind(|it| it.revision > Some(end.revision)) {
        bail!(
            "the history ends at revision {}, but the copy {} is {}: {WAY_OUT}",
            end.revision,
            copy.name,
            described(copy)
        );
    }
    Ok(())
}

fn named<'s>(source: &'s Source, name: &str) -> Result<&'s SavedCopy> {
    let has_name = |copy: &&SavedCopy| copy.name == name || copy.keep.as_deref() == Some(name);
    match source.copies.iter().filter(has_name).collect::<Vec<_>>().as_slice() {
        [only] => Ok(only),
        [] => match source.unreadable.iter().find(|(own, _)| own == name) {
            Some((_, why)) => bail!("{why}"),
            None => {
                bail!("{} has no copy {name:?}; `quorate backup list` shows them", source.shown)
            }
        },
        several => {
            let ids: Vec<_> = several.iter().map(|copy| copy.name.as_str()).collect();
            bail!("several copies are kept as {name:?}: give --copy one of {}", ids.join(", "))
        }
    }
}

/// The newest copy, unless there is a reason to doubt that it has the newest data.
fn newest(source: &Source) -> Result<&SavedCopy> {
    let has_keys = |copy: &&SavedCopy| copy.parts.contains(&BackupPart::Keys);
    let newest = source.copies.iter().rfind(has_keys).or(source.copies.last());
    // The names of a repository's copies sort by time.
    let may_be_newer = |(name, _): &&(String, String)| newest.is_none_or(|it| *name > it.name);
    if let Some((_, why)) = source.unreadable.iter().rfind(may_be_newer) {
        bail!("the newest copy cannot be used, since {why}: {WAY_OUT}");
    }
    let newest = newest.ok_or_else(|| anyhow!("{} has no full copy", source.shown))?;
    refuse_several_clusters(source)?;
    let all = backups(source);
    let apart = rivals::Line::of(&all, &newest.name).apart;
    // A lone member cannot lag, so only its saves that overlap are one round.
    let lone_since = newest.keys_ms.filter(|_| newest.homes.len() == 1);
    let since = lone_since.or(newest.time_ms.map(|it| it.saturating_sub(SAME_ROUND_MS)));
    let is_of_round =
        |it: &&SavedCopy| it.time_ms >= since && apart.iter().all(|other| other.name != it.name);
    let round = source.copies.iter().filter(has_keys).filter(is_of_round);
    let newest = round.max_by_key(|it| it.revision).unwrap_or(newest);
    if let Some(gap) =
        newest.gaps.first().filter(|_| source.copies.len() + source.histories.len() > 1)
    {
        bail!("the newest copy, {}, is incomplete ({gap}): {WAY_OUT}", newest.name);
    }
    let ends = source.histories.iter().flat_map(Catalog::stretches).map(|it| it.to);
    let others = || source.copies.iter().filter(|it| it.name != newest.name);
    let revisions = others().filter_map(|it| it.revision);
    let highest = revisions.chain(ends.map(|Point { revision, .. }| revision)).max();
    // A member that has lost its data goes on to save an empty state.
    if let Some((own, highest)) =
        newest.revision.zip(highest).filter(|(own, highest)| own < highest)
    {
        bail!(
            "the newest copy, {}, has revision {own}, but an older backup has revision {highest}: \
             {WAY_OUT}",
            newest.name
        );
    }
    let is_source = |it: &&SavedCopy| {
        let raised =
            newest.revision.zip(it.revision).map(|(own, theirs)| own.saturating_sub(theirs));
        it.homes.is_empty() && raised >= Some((REVISION_STEP / 2).cast_signed())
    };
    if let Some(other) = others().rfind(is_source).filter(|_| newest.homes.is_empty()) {
        bail!(
            "the newest copy, {}, is of a restored cluster, and may be a drill's: neither it nor \
             the earlier {} shows where it ran: {WAY_OUT}",
            newest.name,
            other.name
        );
    }
    // Regions, users and leases change without the revision, so an equal one proves nothing.
    let is_alone = source.histories.is_empty() && others().next().is_none();
    ensure!(
        !newest.is_of_stopped || is_alone || newest.revision > highest,
        "the newest copy, {}, was read from stopped members, whose data may be older than another \
         backup's: {WAY_OUT}",
        newest.name
    );
    let own = newest.cluster_id.map(|id| format!("-{id:016x}-"));
    if let Some((own, last)) = own.zip(source.histories.last()) {
        ensure!(
            last.history().contains(&own),
            "the newest copy, {}, is of another cluster than the history {}: {WAY_OUT}",
            newest.name,
            last.history()
        );
    }
    Ok(newest)
}

fn refuse_several_clusters(source: &Source) -> Result<()> {
    let mut ids = source.copies.iter().filter_map(|copy| copy.cluster_id);
    let first = ids.next();
    ensure!(
        ids.all(|id| Some(id) == first),
        "{} has copies of several clusters: choose one with --copy; `quorate backup list` shows them",
        source.shown
    );
    Ok(())
}

fn described(copy: &SavedCopy) -> String {
    let time = copy.time_ms.map(|it| format!("of {}", shown_time(it)));
    let revision = copy.revision.map(|it| format!("at revision {it}"));
    time.into_iter().chain(revision).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Copies `c0`, `c1` and so on, 100 seconds apart, with these revisions.
    fn source(revisions: &[i64]) -> Source {
        let copy = |(number, revision): (u64, &i64)| SavedCopy {
            name: format!("c{number}"),
            time_ms: Some(number * 100_000),
            revision: Some(*revision),
            parts: vec![BackupPart::Keys],
            ..SavedCopy::default()
        };
        Source { copies: (0..).zip(revisions).map(copy).collect(), ..Source::default() }
    }

    fn chosen(source: &Source, goal: Option<Goal>, copy: Option<&str>) -> String {
        match choose(source, Wanted { goal, history: None, copy }) {
            Ok(Choice::Copy(copy)) => copy.name.clone(),
            Ok(Choice::History(..)) => "history".to_owned(),
            Err(error) => error.to_string(),
        }
    }

    /// Adds a history of cluster 1 that ends at revision 7, after 150 seconds.
    fn add_history(source: &mut Source, home: &std::path::Path) {
        let target = Arc::new(quorate_archive_target::Directory::new(home.to_owned()));
        let history = "0000000000-0000000000000001-00000000";
        target.put(&format!("{history}/bases/{:020}-{:013}-7", 9, 150_000), "base".into()).unwrap();
        source.histories.push(Catalog::read(&*target, history).unwrap());
        source.target = Some(target);
    }

    #[test]
    fn end_of_a_history_is_not_latest_if_a_copy_may_be_newer() {
        let latest = |source: &Source| chosen(source, Some(Goal::Latest), None);
        let (mut source, home) = (source(&[5, 7]), tempfile::tempdir().unwrap());
        add_history(&mut source, home.path());
        source.unreadable.push(("0000000149-a".to_owned(), "it is damaged".to_owned()));
        assert_eq!(latest(&source), "history");
        source.unreadable[0].0 = "0000000151-a".to_owned();
        assert!(latest(&source).contains("since it is damaged"));
        source.unreadable.clear();
        source.copies[1].revision = Some(8);
        assert!(latest(&source).contains("ends at revision 7, but the copy c1"));
        let wanted = Wanted { goal: Some(Goal::Latest), history: Some("any"), copy: None };
        assert!(matches!(choose(&source, wanted), Ok(Choice::History(..))));
    }

    #[test]
    fn time_of_saving_does_not_make_old_or_foreign_data_the_latest() {
        let latest = |source: &Source| chosen(source, Some(Goal::Latest), None);
        let mut alone = source(&[7]);
        alone.copies[0].is_of_stopped = true;
        assert_eq!(latest(&alone), "c0");
        let (mut source, home) = (source(&[3, 5, 7]), tempfile::tempdir().unwrap());
        add_history(&mut source, home.path());
        source.copies[2].cluster_id = Some(1);
        assert_eq!(latest(&source), "c2");
        source.copies[2].is_of_stopped = true;
        assert!(latest(&source).contains("read from stopped members"));
        source.copies[2].revision = Some(8);
        assert_eq!(latest(&source), "c2");
        source.copies[2].cluster_id = Some(2);
        assert!(latest(&source).contains("of another cluster"));
    }

    #[test]
    fn revision_means_the_last_state_that_had_it() {
        let of = |source: &Source| chosen(source, Some(Goal::Revision(7)), None);
        let mut copies = source(&[7, 7]);
        copies.copies[1].is_of_stopped = true;
        assert!(of(&copies).contains("c1, is of stopped members"));
        copies.copies[0].revision = Some(6);
        copies.copies.insert(0, SavedCopy { revision: Some(5), ..SavedCopy::default() });
        assert_eq!(of(&copies), "c1");

        let (mut source, home) = (source(&[3, 5, 7]), tempfile::tempdir().unwrap());
        add_history(&mut source, home.path());
        assert_eq!(of(&source), "c2");
        source.copies[2].is_of_stopped = true;
        assert!(of(&source).contains("c2, is of stopped members"));
        (source.copies[2].is_of_stopped, source.copies[2].cluster_id) = (false, Some(2));
        assert!(of(&source).contains("c2, is of another cluster"));
        source.copies[2].keys_ms = Some(149_000);
        assert_eq!(of(&source), "history");
    }

    #[test]
    fn older_copy_is_named_but_not_taken_for_a_goal() {
        let source = source(&[3, 5, 9]);
        let of = |goal| chosen(&source, Some(goal), None);
        assert_eq!([Goal::Latest, Goal::Revision(5), Goal::Time(0)].map(of), ["c2", "c1", "c0"]);
        assert!(of(Goal::Revision(8)).ends_with("with --copy c1"));
        assert!(of(Goal::Time(200_001)).ends_with("with --copy c2"));
        assert!(of(Goal::Revision(2)).contains("no backup that old"));
        assert!(chosen(&source, None, None).contains("offers several moments"));
    }

    #[test]
    fn copy_of_a_clone_or_of_an_ended_life_is_never_taken_for_the_latest() {
        let latest = |revisions: &[i64], homes: &[&[(u64, u32)]]| {
            let mut source = source(revisions);
            for (copy, homes) in source.copies.iter_mut().zip(homes) {
                let home = |&(directory, address): &(u64, u32)| {
                    quorate_etcd_disk::backup::MemberHome { directory, address }
                };
                (copy.homes, copy.time_ms) = (homes.iter().map(home).collect(), Some(1));
            }
            assert_eq!(chosen(&source, None, Some("c1")), "c1");
            chosen(&source, Some(Goal::Latest), None)
        };
        assert!(latest(&[5, 9], &[&[(1, 1)], &[(1, 2)]]).contains("c0 and c1 are of one data"));
        assert!(latest(&[9, 5], &[&[(1, 1)], &[(2, 1)]]).contains("older backup has revision 9"));
        assert!(latest(&[5, 9], &[&[(1, 1)], &[(2, 1)]]).contains("founded anew"));
        assert_eq!(latest(&[5, 1_000_000_005], &[&[(1, 1)], &[(2, 1)]]), "c1", "it was restored");
        let moved: [&[_]; 3] = [&[(1, 1), (2, 2)], &[(1, 3), (2, 2)], &[(1, 3), (2, 4)]];
        assert_eq!(latest(&[5, 7, 9], &moved), "c2", "its members moved one by one");
        for homes in [[&[][..], &[(1, 1)]], [&[(1, 1)], &[]], [&[(1, 1)], &[(1, 1)]]] {
            assert_eq!(latest(&[9, 5], &homes), "c0", "the other may be of a member that lags");
        }
    }

    #[test]
    fn lone_member_that_went_back_is_not_taken_to_lag() {
        for (members, keys_ms, lags) in [(1, 1, false), (1, 0, true), (2, 1, true)] {
            let mut source = source(&[9, 5]);
            let home = |directory| quorate_etcd_disk::backup::MemberHome { directory, address: 1 };
            let newest = &mut source.copies[1];
            (newest.keys_ms, newest.time_ms) = (Some(keys_ms), Some(2));
            newest.homes = (0..members).map(home).collect();
            assert_eq!(
                chosen(&source, Some(Goal::Latest), None) == "c0",
                lags,
                "{members} {keys_ms}"
            );
        }
    }

    #[test]
    fn latest_copy_is_refused_if_it_may_not_have_the_latest_data() {
        let latest = |source: &Source| chosen(source, Some(Goal::Latest), None);
        let mut source = source(&[5, 9, 1]);
        assert!(latest(&source).contains("an older backup has revision 9"));
        source.copies[2].time_ms = Some(101_000);
        assert_eq!(latest(&source), "c1", "the other is of a member that lags");
        source.copies[1].gaps.push("no regions".to_owned());
        assert!(latest(&source).contains("is incomplete (no regions)"));
        source.copies[1].gaps.clear();
        source.copies.pop();
        source.unreadable.push(("c2".to_owned(), "it is damaged".to_owned()));
        assert!(latest(&source).contains("since it is damaged"));
        source.unreadable[0].0 = "c".to_owned();
        assert_eq!(latest(&source), "c1");
        (source.copies[0].cluster_id, source.copies[1].cluster_id) = (Some(1), Some(2));
        assert!(latest(&source).contains("several clusters"));
        source.copies[0].keep = Some("kept".to_owned());
        assert_eq!(chosen(&source, None, Some("kept")), "c0");
    }

    #[test]
    fn restored_copy_is_named_if_no_backup_shows_where_it_ran() {
        let latest = |revisions: &[i64]| chosen(&source(revisions), Some(Goal::Latest), None);
        assert_eq!(latest(&[5, 500_000_004]), "c1");
        assert!(latest(&[5, 500_000_005, 500_000_006]).contains("may be a drill's"));
        assert_eq!(latest(&[500_000_005, 500_000_006]), "c1");
    }

    #[test]
    fn only_a_copy_that_is_alone_needs_no_goal() {
        let mut source = source(&[5]);
        assert_eq!(chosen(&source, None, None), "c0");
        source.unreadable.push(("c1".to_owned(), "it is damaged".to_owned()));
        assert!(chosen(&source, None, None).contains("offers several moments"));
        source.unreadable.clear();
        let home = tempfile::tempdir().unwrap();
        add_history(&mut source, home.path());
        assert!(chosen(&source, None, None).contains("offers several moments"));
    }

    #[test]
    fn refusal_tells_what_the_source_has_instead() {
        let mut source = source(&[5]);
        let of = |source: &Source| chosen(source, Some(Goal::Revision(6)), None);
        assert!(of(&source).contains("is of 1970-01-01T00:00:00.000Z, at revision 5:"));
        source.copies[0].time_ms = None;
        source.copies[0].revision = None;
        assert!(of(&source).contains("holds one moment"));
        source.unreadable.push(("c1".to_owned(), "it is damaged".to_owned()));
        assert_eq!(chosen(&source, None, Some("c1")), "it is damaged");
        assert!(chosen(&source, None, Some("c2")).contains("has no copy"));
    }

    #[test]
    fn incomplete_copy_is_the_latest_only_if_it_is_alone() {
        let latest = |source: &Source| chosen(source, Some(Goal::Latest), None);
        let mut source = source(&[9]);
        source.copies[0].time_ms = Some(200_000);
        source.copies[0].gaps.push("no regions".to_owned());
        assert_eq!(latest(&source), "c0");
        let home = tempfile::tempdir().unwrap();
        add_history(&mut source, home.path());
        assert!(latest(&source).contains("is incomplete"));
    }

    #[test]
    fn copy_of_stopped_members_is_not_later_than_a_copy_of_the_same_revision() {
        let mut source = source(&[7, 7]);
        source.copies[1].is_of_stopped = true;
        assert!(chosen(&source, Some(Goal::Latest), None).contains("read from stopped members"));
        assert!(chosen(&source, Some(Goal::Time(200_000)), None).ends_with("--copy c0"));
        source.copies[1].revision = Some(8);
        assert!(chosen(&source, Some(Goal::Time(200_000)), None).ends_with("--copy c1"));
    }
}
