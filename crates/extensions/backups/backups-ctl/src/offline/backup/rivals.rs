//! Tells apart clusters that have one label: an original, and its clone, a drill of its restore, or
//! a cluster that was founded anew by the same flags.
//!
//! Backups are of one cluster if a chain of common [homes](MemberHome) links them. No backup shows
//! which of two such clusters is the production, so the operator has to name one.

use quorate_etcd_archive::REVISION_STEP;
use quorate_etcd_disk::backup::MemberHome;
use quorate_sorted::{SharedSort, SortedSet};

use super::clusters::Backup;

/// The reason why the backup called `name` may be of another cluster than others in `all`.
/// `own_address` is that of the member that is to be restored from it.
pub(super) fn doubt(all: &[Backup], name: &str, own_address: Option<u32>) -> Option<String> {
    let chosen = all.iter().find(|it| it.name == name)?;
    // Names begin with their time.
    let is_older = |other: &&Backup| other.name < chosen.name;
    // A clone with its original's addresses shows only by the history that it has begun.
    let has_parent = |fork: &&Backup| all.iter().any(|it| fork.forked_from() == Some(&it.name));
    let earlier = all.iter().filter(is_older).filter(|it| it.cluster_id == chosen.cluster_id);
    if let Some(fork) = earlier.chain([chosen]).rfind(has_parent) {
        return Some(format!("the history {} is a fork, so {name} may be a clone's", fork.name));
    }
    let Line { own, homes, mut apart } = Line::of(all, name);
    apart.shared_sort_by_key(|it| it.end_ms());
    let shares = |other: &Backup, part: fn(&MemberHome) -> u64| {
        homes.iter().any(|own| other.homes.iter().any(|it| part(it) == part(own)))
    };
    // A history goes on only in the files that began it, so a later clone leaves no doubt.
    let mut suspects = apart.iter().copied().filter(|it| is_older(it) || !chosen.is_history());
    if let Some(other) = suspects.rfind(|other| shares(other, |it| it.directory)) {
        return Some(format!(
            "{} and {name} are of one data directory at different addresses, so one may be a \
             clone's",
            other.name
        ));
    }
    apart.retain(|it| is_older(it) && is_alike(chosen, it));
    let is_own = |home: &MemberHome| Some(home.address) == own_address;
    let is_at_own_address = homes.iter().any(is_own);
    if !is_at_own_address && let Some(other) = apart.iter().rfind(|it| it.homes.iter().any(is_own))
    {
        return Some(format!(
            "{} is of a cluster at this member's client address, and the later {name} is not, so \
             that may be a drill's",
            other.name
        ));
    }
    let may_be_original = |it: &&Backup| {
        it.homes.is_empty() && is_alike(chosen, it) && chosen.may_be_restored_from(it)
    };
    let is_elsewhere = own_address.is_some() && !homes.is_empty() && !is_at_own_address;
    if is_elsewhere && let Some(other) = all.iter().filter(is_older).rfind(may_be_original) {
        return Some(format!(
            "{name} is of a restored cluster at other client addresses than this member's, so it \
             may be a drill's, and {} the original's",
            other.name
        ));
    }
    let has_homes = |it: &&Backup| !it.homes.is_empty() && is_alike(chosen, it);
    if chosen.homes.is_empty()
        && let Some(other) = all.iter().filter(is_older).rfind(has_homes)
        && (chosen.is_restored() || chosen.may_be_restored_from(other))
    {
        return Some(format!(
            "{name} is of a restored cluster, and does not say where that ran, so it may be a \
             drill's, and {} the original's",
            other.name
        ));
    }
    let before = apart.last()?;
    let [_, ended] = before.span?;
    let begun = own.iter().filter_map(|it| Some(it.span?[0])).min_by_key(|it| it.time_ms)?;
    let is_restored = own.iter().any(|it| it.is_restored())
        || begun.revision >= ended.revision.saturating_add_unsigned(REVISION_STEP / 2);
    // A later cluster may be a drill itself.
    let first = Line::of(all, &apart.first()?.name).own;
    let why = if ended.time_ms > begun.time_ms {
        "ran side by side"
    } else if !is_restored {
        "no restore links, so the second may have been founded anew"
    } else if !is_at_own_address && !first.iter().any(|other| shares(other, |it| it.address.into()))
    {
        let first = &first.iter().max_by_key(|it| it.end_ms())?.name;
        return Some(format!(
            "{first} is the last backup at the first cluster's client addresses, so each later one, \
             up to {name}, may be a drill's"
        ));
    } else {
        return None;
    };
    Some(format!("{} and {name} are of two clusters that {why}", before.name))
}

/// Whether `later` may be of a clone or a drill of the cluster of `own`, or the reverse, although
/// their labels agree.
pub(super) fn may_be_rival(all: &[Backup], own: &Backup, later: &Backup) -> bool {
    let ran_beside = |other: &Backup| {
        let spans = own.span.zip(other.span).filter(|_| own.is_history() && other.is_history());
        let overlaps = spans.is_some_and(|([begun, ended], [first, last])| {
            first.time_ms < ended.time_ms && begun.time_ms < last.time_ms
        });
        overlaps && other.name != own.name && other.cluster_id == later.cluster_id
    };
    let has_directory = |it: &MemberHome| own.homes.iter().any(|own| own.directory == it.directory);
    let is_clone = || {
        !later.homes.iter().any(|it| own.homes.contains(it))
            && later.homes.iter().any(has_directory)
            && Line::of(all, &own.name).apart.iter().any(|it| it.name == later.name)
    };
    let alternates = || {
        let Line { own: theirs, apart, .. } = Line::of(all, &later.name);
        apart.iter().any(|it| it.name == own.name)
            && theirs.iter().any(|it| it.end_ms().is_some() && it.end_ms() < own.end_ms())
    };
    // A copy does not say to which of two histories it belongs.
    let is_beside = if later.is_history() { ran_beside(later) } else { all.iter().any(ran_beside) };
    is_beside || is_clone() || alternates()
}

/// Whether one configuration could mean both.
fn is_alike(one: &Backup, other: &Backup) -> bool {
    let [own, theirs] = [&one.label, &other.label];
    own.shares_peer(theirs).unwrap_or(one.cluster_id == other.cluster_id)
        && ![own.shares_token(theirs), own.shares_name(theirs)].contains(&Some(false))
}

/// One cluster's backups, and the others. Backups without homes are in neither.
pub(super) struct Line<'a> {
    own: Vec<&'a Backup>,
    homes: SortedSet<MemberHome>,
    pub(super) apart: Vec<&'a Backup>,
}

impl<'a> Line<'a> {
    /// That of the backup called `name`. It is empty if that has no homes.
    pub(super) fn of(all: &'a [Backup], name: &str) -> Self {
        let named = all.iter().filter(|it| it.name == name);
        let mut homes: SortedSet<_> = named.flat_map(|it| it.homes.clone()).collect();
        loop {
            let known = homes.len();
            let (own, apart): (Vec<_>, _) = all
                .iter()
                .filter(|it| !it.homes.is_empty() && !homes.is_empty())
                .partition(|it| it.homes.iter().any(|it| homes.contains(it)));
            homes.extend(own.iter().flat_map(|it| it.homes.clone()));
            if homes.len() == known {
                return Self { own, homes, apart };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offline::backup::clusters::{
        backups,
        tests::{fork, label, source},
    };

    const CLONE: &str = "may be a clone's";
    const ANEW: &str = "founded anew";
    const TAKEN: &str = "taken";

    /// Each row is a history or a copy, with its revision and one home; oldest first.
    fn of(rows: &[(char, i64, u64, u32)]) -> Vec<Backup> {
        let backup = |(second, &(kind, revision, directory, address))| {
            let row = (kind, 1, "prod a A", second, revision);
            let mut backup = backups(&source(&[row])).remove(0);
            backup.homes = vec![MemberHome { directory, address }];
            backup
        };
        (1..).zip(rows).map(backup).collect()
    }

    #[track_caller]
    fn check(all: &[Backup], verdicts: &[&str]) {
        for (backup, verdict) in all.iter().zip(verdicts) {
            let said = doubt(all, &backup.name, None).unwrap_or(TAKEN.into());
            assert!(said.contains(verdict), "{}: {said}", backup.name);
        }
    }

    #[test]
    fn clone_at_another_address_needs_a_choice() {
        check(&of(&[('h', 5, 1, 1), ('c', 9, 1, 2)]), &[TAKEN, CLONE]);
        check(&of(&[('c', 5, 1, 1), ('h', 9, 1, 2)]), &[CLONE, CLONE]);
        check(&of(&[('c', 5, 1, 1), ('c', 9, 1, 2)]), &[CLONE, CLONE]);
        check(&of(&[('h', 5, 1, 1), ('c', 9, 1, 1)]), &[TAKEN, TAKEN]);
    }

    #[test]
    fn history_links_the_homes_that_its_cluster_has_had() {
        let mut all = of(&[('h', 5, 1, 1), ('c', 6, 1, 1), ('c', 9, 1, 2)]);
        all[0].homes.push(MemberHome { directory: 1, address: 2 });
        check(&all, &[TAKEN; 3]);
    }

    #[test]
    fn cluster_that_was_founded_anew_needs_a_choice() {
        for (old, new) in [('c', 'c'), ('h', 'c'), ('c', 'h')] {
            check(&of(&[(old, 5, 1, 1), (new, 500_000_004, 2, 1)]), &[TAKEN, ANEW]);
            check(&of(&[(old, 5, 1, 1), (new, 500_000_005, 2, 1)]), &[TAKEN, TAKEN]);
        }
        for (id, text, verdict) in [
            (2, "prod a A", ANEW),
            (1, "- - -", ANEW),
            (2, "- - -", TAKEN),
            (1, "prod a B", TAKEN),
            (2, "prod b A", TAKEN),
            (2, "other a A", TAKEN),
        ] {
            let mut all = of(&[('c', 5, 1, 1), ('c', 9, 2, 2)]);
            all[0].cluster_id = Some(id);
            all[0].label = label(text);
            check(&all, &[TAKEN, verdict]);
        }
    }

    #[test]
    fn configured_address_tells_the_production_from_its_drills() {
        let all = of(&[('c', 5, 1, 1), ('c', 1_000_000_005, 2, 7), ('c', 2_000_000_005, 3, 7)]);
        for drill in &all[1..] {
            assert!(doubt(&all, &drill.name, Some(1)).unwrap().starts_with(&all[0].name));
            assert_eq!(doubt(&all, &drill.name, Some(7)), None, "the cluster has moved there");
            for unknown in [None, Some(9)] {
                assert!(doubt(&all, &drill.name, unknown).unwrap().starts_with(&all[0].name));
            }
        }
    }

    #[test]
    fn configured_address_shows_a_drill_of_a_backup_without_homes() {
        let is_doubted = |revision, address, text| {
            let mut all = of(&[('h', 5, 1, 1), ('h', revision, 2, 7)]);
            (all[0].homes, all[0].label) = (Vec::new(), label(text));
            doubt(&all, &all[1].name, address).is_some()
        };
        assert!(is_doubted(1_000_000_005, Some(1), "- - -"));
        assert!(!is_doubted(1_000_000_005, Some(7), "- - -"));
        assert!(!is_doubted(1_000_000_005, None, "- - -"));
        assert!(!is_doubted(1_000_000_005, Some(1), "other b B"));
        assert!(!is_doubted(9, Some(1), "- - -"), "it was only upgraded");
    }

    #[test]
    fn restored_backup_without_homes_needs_a_choice() {
        for (revision, verdict) in [(1_000_000_005, "may be a drill's"), (9, TAKEN)] {
            let mut all = of(&[('c', 5, 1, 1), ('c', revision, 2, 7)]);
            all[1].homes.clear();
            check(&all, &[TAKEN, verdict]);
            all[0].homes.clear();
            check(&all, &[TAKEN, TAKEN]);
        }
    }

    #[test]
    fn rival_has_the_same_directory_elsewhere_or_ran_at_the_same_time() {
        for (directory, address, is_rival) in [(1, 1, false), (1, 2, true), (2, 2, false)] {
            let all = of(&[('c', 5, 1, 1), ('c', 9, directory, address)]);
            assert_eq!(may_be_rival(&all, &all[0], &all[1]), is_rival);
        }
        let all = of(&[('c', 5, 1, 1), ('c', 9, 2, 2), ('c', 6, 1, 1), ('c', 10, 2, 2)]);
        assert!(may_be_rival(&all, &all[2], &all[3]) && !may_be_rival(&all, &all[1], &all[3]));
        let mut all = of(&[('h', 5, 1, 1), ('h', 9, 1, 1), ('c', 9, 1, 1)]);
        for (ended_ms, is_rival) in [(2000, false), (2001, true)] {
            all[0].span.as_mut().unwrap()[1].time_ms = ended_ms;
            assert!(all[1..].iter().all(|it| may_be_rival(&all, &all[0], it) == is_rival));
        }
    }

    #[test]
    fn drill_needs_a_choice() {
        let restored = ('c', 1_000_000_005, 2, 1);
        let interleaved = of(&[('c', 5, 1, 1), restored, ('c', 6, 1, 1), restored]);
        check(&interleaved, &[TAKEN, TAKEN, "side by side", "side by side"]);
        check(&of(&[('c', 5, 1, 7), restored]), &[TAKEN, "may be a drill"]);
        let mut at_once = of(&[('c', 5, 1, 1), restored]);
        at_once[0].span.as_mut().unwrap()[1].time_ms = 2000;
        check(&at_once, &[TAKEN, TAKEN]);
    }

    #[test]
    fn copy_after_a_fork_needs_a_choice_while_both_histories_exist() {
        let rows = [('h', 1, 1), ('h', 1, 3), ('c', 1, 2), ('c', 1, 4), ('c', 2, 5)];
        let mut source = source(&rows.map(|(kind, id, second)| (kind, id, "- - -", second, 5)));
        fork(&mut source);
        let all = backups(&source);
        check(&all, &[TAKEN, CLONE, TAKEN, CLONE, TAKEN]);
        check(&all[1..], &[TAKEN; 4]);
    }
}
