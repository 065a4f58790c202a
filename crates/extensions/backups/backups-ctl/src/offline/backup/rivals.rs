//! Tells apart clusters that have one id and one label: a clone, or one founded anew by the same
//! flags, and its original.
//!
//! Backups are of one cluster if a chain of common [homes](MemberHome) links them. No backup shows
//! which of two such clusters is the production, so the operator has to name one.

use quorate_etcd_archive::REVISION_STEP;
use quorate_etcd_disk::backup::MemberHome;
use quorate_sorted::SortedSet;

use super::clusters::Backup;

/// The reason why the backup called `name` may be of another cluster than others in `all`.
pub(super) fn doubt(all: &[Backup], name: &str) -> Option<String> {
    let chosen = all.iter().find(|it| it.name == name)?;
    let is_alike = |other: &&Backup| other.cluster_id == chosen.cluster_id;
    // A clone with its original's addresses shows only by the history that it has begun.
    let has_parent = |fork: &&Backup| all.iter().any(|it| fork.forked_from() == Some(&it.name));
    let fork = all.iter().filter(is_alike).filter(|it| it.name < chosen.name).rfind(has_parent);
    if let Some(fork) = fork {
        return Some(format!(
            "the history {} was begun from copied files, so {name} may be a clone's",
            fork.name
        ));
    }
    for other in unlinked(all, name).into_iter().rev().filter(is_alike) {
        // Names begin with their time.
        let is_older = other.name < chosen.name;
        // A history goes on only in the files that began it, so a later clone leaves no doubt.
        if shares(chosen, other, |it| it.directory) && (is_older || !chosen.is_history()) {
            return Some(format!(
                "{} and {name} are of one data directory at different addresses, so one may be a \
                 clone's",
                other.name
            ));
        }
        let is_restored = chosen.span.zip(other.span).is_some_and(|([first, _], [_, last])| {
            first.revision >= last.revision.saturating_add_unsigned(REVISION_STEP / 2)
        });
        let has_outlived_hosts = other.is_kept && !shares(chosen, other, |it| it.address.into());
        if is_older && !is_restored && !has_outlived_hosts {
            return Some(format!(
                "{} and {name} have no data directory in common, so the cluster may have been \
                 founded anew between them",
                other.name
            ));
        }
    }
    None
}

/// The backups that no chain of homes links to the one called `name`, of those that have homes.
pub(super) fn unlinked<'a>(all: &'a [Backup], name: &str) -> Vec<&'a Backup> {
    let own = all.iter().filter(|it| it.name == name).flat_map(|it| &it.homes);
    let mut homes: SortedSet<MemberHome> = own.copied().collect();
    let mut apart: Vec<_> =
        all.iter().filter(|it| !it.homes.is_empty() && !homes.is_empty()).collect();
    loop {
        let known = homes.len();
        apart.retain(|backup| {
            let is_linked = backup.homes.iter().any(|it| homes.contains(it));
            if is_linked {
                homes.extend(&backup.homes);
            }
            !is_linked
        });
        if homes.len() == known {
            return apart;
        }
    }
}

fn shares(one: &Backup, other: &Backup, part: fn(&MemberHome) -> u64) -> bool {
    one.homes.iter().any(|own| other.homes.iter().any(|it| part(it) == part(own)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offline::backup::clusters::{
        backups,
        tests::{fork, source},
    };

    const CLONE: &str = "may be a clone's";
    const ANEW: &str = "founded anew";
    const TAKEN: &str = "taken";

    /// Each row is a history, a copy or a kept copy, with its revision and one home; oldest first.
    fn of(rows: &[(char, i64, u64, u32)]) -> Vec<Backup> {
        let backup = |(second, &(kind, revision, directory, address))| {
            let row = (if kind == 'k' { 'c' } else { kind }, 1, "prod a A", second, revision);
            let mut backup = backups(&source(&[row])).remove(0);
            backup.homes = vec![MemberHome { directory, address }];
            backup.is_kept = kind == 'k';
            backup
        };
        (1..).zip(rows).map(backup).collect()
    }

    #[track_caller]
    fn check(all: &[Backup], verdicts: &[&str]) {
        for (backup, verdict) in all.iter().zip(verdicts) {
            let said = doubt(all, &backup.name).unwrap_or(TAKEN.into());
            assert!(said.contains(verdict), "{}: {said}", backup.name);
        }
    }

    #[test]
    fn clone_at_another_address_needs_a_choice() {
        check(&of(&[('h', 5, 1, 1), ('c', 9, 1, 2)]), &[TAKEN, CLONE]);
        check(&of(&[('c', 5, 1, 1), ('h', 9, 1, 2)]), &[CLONE, CLONE]);
        check(&of(&[('k', 5, 1, 1), ('c', 9, 1, 2)]), &[CLONE, CLONE]);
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
        for (old, new) in [('c', 'c'), ('h', 'c'), ('c', 'h'), ('k', 'c')] {
            check(&of(&[(old, 5, 1, 1), (new, 500_000_004, 2, 1)]), &[TAKEN, ANEW]);
            check(&of(&[(old, 5, 1, 1), (new, 500_000_005, 2, 1)]), &[TAKEN, TAKEN]);
        }
        check(&of(&[('k', 5, 1, 1), ('c', 9, 2, 2)]), &[TAKEN, TAKEN]);
        let mut all = of(&[('c', 5, 1, 1), ('c', 9, 2, 2)]);
        check(&all, &[TAKEN, ANEW]);
        all[0].cluster_id = Some(2);
        check(&all, &[TAKEN, TAKEN]);
    }

    #[test]
    fn copy_after_a_fork_needs_a_choice_while_both_histories_exist() {
        let rows = [('h', 1, 1), ('h', 1, 3), ('c', 1, 2), ('c', 1, 4), ('c', 2, 5)];
        let mut source = source(&rows.map(|(kind, id, second)| (kind, id, "- - -", second, 5)));
        fork(&mut source);
        let all = backups(&source);
        check(&all, &[TAKEN, TAKEN, TAKEN, CLONE, TAKEN]);
        check(&all[1..], &[TAKEN; 4]);
    }
}
