//! The backups that record no timeline: those of releases up to 0.4.0, and of clusters below
//! feature level 6.
//!
//! A restore takes them only if they form a single chain: one cluster and its restores, whose
//! revisions rise with their times. Everything else is refused, so no rule here chooses by a guess.

use super::{Backup, Inventory, Owner, Refusal, ancestry::has, choice::newest};
use crate::names::cluster_of;

/// Those that may be of the cluster of `owner`.
pub(super) fn of_cluster<'b>(inventory: &'b Inventory, owner: Option<&Owner>) -> Vec<&'b Backup> {
    let Inventory { backups, ledger } = inventory;
    let is_own = |backup: &&Backup| {
        let Some(owner) = owner else { return true };
        let id = backup.cluster_id;
        // `backup save` knew no token. A cluster's id follows from its token, so others tell it.
        let alike = backups.iter().filter(|it| id.is_some() && it.cluster_id == id);
        let timelines = || ledger.timelines().filter(|it| Some(it.cluster_id) == id);
        let tokens = [*backup].into_iter().chain(alike).map(|it| &it.label.token);
        match tokens.chain(timelines().map(|it| &it.token)).find(|token| !token.is_empty()) {
            Some(token) => *token == owner.label.token,
            None => {
                id == Some(owner.cluster_id)
                    || timelines().any(|it| it.token == owner.label.token)
                    || backup.label.shares_peer(&owner.label) != Some(false)
            }
        }
    };
    backups.iter().filter(|it| it.timeline.is_none()).filter(is_own).collect()
}

/// Those that may have the token of `owner`. A timeline is selected by its token alone, so other
/// addresses rule nothing out: only another recorded token does.
pub(super) fn of_token<'b>(inventory: &'b Inventory, owner: &Owner) -> Vec<&'b Backup> {
    let own = of_cluster(inventory, Some(owner));
    let mut all = of_cluster(inventory, None);
    let with_token = all.iter().filter(|it| !it.label.token.is_empty());
    let with_token: Vec<_> = with_token.filter_map(|it| it.cluster_id).collect();
    let may_have_any = |it: &Backup| {
        it.label.token.is_empty() && it.cluster_id.is_none_or(|id| !with_token.contains(&id))
    };
    all.retain(|it| has(&own, it) || may_have_any(it));
    all
}

/// The end of the chain.
pub(super) fn latest<'b>(backups: &[&'b Backup]) -> Result<&'b Backup, Refusal> {
    require_one_cluster(backups)?;
    let newest = newest(backups)?.ok_or(Refusal::NoBackup)?;
    match backups.iter().find(|it| is_later_and_lower(it, newest)) {
        Some(later) => Err(Refusal::Unordered(later.to_string(), newest.to_string())),
        None => Ok(newest),
    }
}

/// That is so for a cluster that was bootstrapped anew, or that went on beside a drill.
fn is_later_and_lower(one: &Backup, other: &Backup) -> bool {
    !one.is_of_stopped
        && one.end.revision < other.end.revision
        && one.complete_until_ms > other.end.time_ms
}

/// Refuses backups that are not known to be of one cluster and its restores.
///
/// A cluster that is bootstrapped anew has the same id and token, but other data directories. Where
/// a backup does not name those, only the order of the revisions can show a new beginning.
pub(super) fn require_one_cluster(backups: &[&Backup]) -> Result<(), Refusal> {
    let is_restored = |it: &Backup| it.parent.as_ref().is_some_and(|it| it.is_restore);
    let roots = backups.iter().filter(|it| it.is_history && !is_restored(it));
    let (located, unlocated) = backups.iter().partition::<Vec<_>, _>(|it| it.names_directories);
    let shares_past = |one: &Backup, other: &Backup| {
        one.writers.iter().any(|id| other.writers.contains(id))
            || one.parent.as_ref().is_some_and(|it| it.history == other.name)
    };
    for rivals in [
        by_cluster(backups.to_vec()),
        roots.map(|it| vec![*it]).collect(),
        grouped(located, |one, other| shares_past(one, other) || shares_past(other, one)),
    ] {
        if rivals.len() > 1 {
            let newest =
                rivals.iter().filter_map(|all| all.iter().max_by_key(|it| it.end.revision));
            return Err(Refusal::Rivals(newest.map(ToString::to_string).collect()));
        }
    }
    let copies: Vec<_> = unlocated.into_iter().filter(|it: &&Backup| !it.is_history).collect();
    for later in &copies {
        if let Some(earlier) = copies.iter().find(|it| is_later_and_lower(later, it)) {
            return Err(Refusal::Unordered(later.to_string(), earlier.to_string()));
        }
    }
    Ok(())
}

/// Groups the backups that an id, a token or a recorded restore links.
pub(super) fn by_cluster(backups: Vec<&Backup>) -> Vec<Vec<&Backup>> {
    let parent_id = |it: &Backup| cluster_of(&it.parent.as_ref()?.history);
    let is_linked = |one: &Backup, other: &Backup| {
        let is_child = |child: &Backup, parent: &Backup| {
            parent.cluster_id.is_some() && parent_id(child) == parent.cluster_id
        };
        one.label.shares_token(&other.label).unwrap_or_else(|| {
            one.cluster_id == other.cluster_id || is_child(one, other) || is_child(other, one)
        })
    };
    grouped(backups, is_linked)
}

/// Groups the backups that a chain of links connects.
fn grouped(
    backups: Vec<&Backup>,
    is_linked: impl Fn(&Backup, &Backup) -> bool,
) -> Vec<Vec<&Backup>> {
    let mut clusters: Vec<Vec<&Backup>> = Vec::new();
    for backup in backups {
        let linked = clusters.extract_if(.., |all| all.iter().any(|it| is_linked(it, backup)));
        let merged = linked.flatten().chain([backup]).collect();
        clusters.push(merged);
    }
    clusters
}
