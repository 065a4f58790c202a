//! Decides which history or full copy of a source the flags mean.
//!
//! A name decides by itself. Otherwise the recorded timelines do, in [`Inventory::choose`], and
//! this module only refuses what that cannot see: objects that are unreadable or have no time.
//!
//! [`Inventory::choose`]: quorate_etcd_archive::lineage::Inventory::choose

use std::sync::Arc;

use anyhow::{Result, anyhow, bail, ensure};
use quorate_archive_target::Target;
use quorate_etcd_archive::{
    Catalog, Goal, cluster_of,
    lineage::{Backup, Owner, Refusal},
};

use super::{copy::SavedCopy, source::Source};
use crate::offline::archive::{restore as archive, shown_time};

/// The end of each refusal that a name ends.
pub(super) const WAY_OUT: &str =
    "choose one with --copy or --history; `quorate backup list` shows them";

/// The flags that select a restore point.
#[derive(Clone, Copy, Default)]
pub(super) struct Wanted<'a> {
    pub(super) goal: Option<Goal>,
    pub(super) history: Option<&'a str>,
    pub(super) copy: Option<&'a str>,
    /// The cluster that is restored, if the flags describe one.
    pub(super) owner: Option<&'a Owner>,
}

pub(super) enum Choice<'s> {
    History(&'s Arc<dyn Target>, &'s Catalog, Goal),
    Copy(&'s SavedCopy),
}

impl Choice<'_> {
    pub(super) fn name(&self) -> &str {
        match self {
            Self::History(_, catalog, _) => catalog.history(),
            Self::Copy(copy) => &copy.name,
        }
    }
}

pub(super) fn choose<'s>(source: &'s Source, wanted: Wanted<'_>) -> Result<Choice<'s>> {
    let Source { shown, inventory, .. } = source;
    if let Some(name) = wanted.copy {
        return named_copy(source, name, wanted.owner).map(Choice::Copy);
    }
    let several = || {
        anyhow!(
            "{shown} offers several restore points: choose one with --to-latest, --to-revision, \
             --to-time or --copy; `quorate backup list` shows them"
        )
    };
    if let Some(name) = wanted.history {
        return named_history(source, name, wanted.goal.ok_or_else(several)?);
    }
    if let Some(only) = source.single_backup() {
        ensure!(
            wanted.goal.is_none_or(|goal| goal == Goal::Latest),
            "{shown} holds one restore point: leave out --to-revision and --to-time"
        );
        return Ok(Choice::Copy(only));
    }
    let unreadable = unreadable_of(source, wanted.owner);
    refuse_unreadable_archive(source, &unreadable)?;
    let own = inventory.of_cluster(wanted.owner);
    let is_alone = own.len() + unreadable.len() + usize::from(source.has_undated) <= 1;
    let goal =
        wanted.goal.or((is_alone && own.iter().all(|it| !it.is_history)).then_some(Goal::Latest));
    let goal = goal.ok_or_else(several)?;
    let chosen = inventory.choose(wanted.owner, goal);
    if goal == Goal::Latest {
        refuse_unseen(source, &unreadable, chosen.as_ref().ok().copied())?;
    }
    let chosen = chosen.map_err(|refusal| explain(source, wanted.owner, &refusal))?;
    if chosen.is_history {
        refuse_empty_archive(&own, chosen)?;
        return named_history(source, &chosen.name, goal);
    }
    let copy = named_copy(source, &chosen.name, None)?;
    if let Some(gap) = copy.gaps.first().filter(|_| goal == Goal::Latest && !is_alone) {
        bail!("the newest full backup, {}, is incomplete ({gap}): {WAY_OUT}", copy.name);
    }
    Ok(Choice::Copy(copy))
}

/// The archive that a restore of `goal` would take if the source had no full backups. `None` if
/// the cluster has no archive there.
pub(super) fn choose_archive<'s>(
    source: &'s Source,
    owner: Option<&Owner>,
    goal: Goal,
) -> Result<Option<&'s str>> {
    if let [only] = source.histories.as_slice()
        && owner.is_none()
    {
        return Ok(Some(only.history()));
    }
    let mut archives = source.inventory.clone();
    archives.backups.retain(|it| it.is_history);
    if archives.of_cluster(owner).is_empty() {
        return Ok(None);
    }
    refuse_unreadable_archive(source, &unreadable_of(source, owner))?;
    match archives.choose(owner, goal) {
        Ok(chosen) => Ok(source.inventory.get(&chosen.name).map(|it| it.name.as_str())),
        // The restored cluster may save only full backups.
        Err(Refusal::Unsaved(_)) => Ok(None),
        Err(refusal) => Err(explain(source, owner, &refusal)),
    }
}

fn refuse_unreadable_archive(source: &Source, unreadable: &[&(String, String)]) -> Result<()> {
    match unreadable.iter().rfind(|it| source.unreadable_histories.contains(&it.0)) {
        Some((name, why)) => bail!(
            "the archive {name} cannot be read, and may have that restore point ({why}): {WAY_OUT}"
        ),
        None => Ok(()),
    }
}

/// Names the newest full backup of the same timeline if the archive restores nothing. That backup
/// is not taken unasked, since the archive shows that the cluster went on after it.
fn refuse_empty_archive(own: &[&Backup], archive: &Backup) -> Result<()> {
    let is_beside = |it: &&&Backup| !it.is_history && it.timeline == archive.timeline;
    let newest = own.iter().filter(is_beside).max_by_key(|it| (it.end.revision, it.end.time_ms));
    match newest.filter(|_| archive.ranges.is_empty() && archive.timeline.is_some()) {
        Some(Backup { name, end, .. }) => bail!(
            "{archive} restores nothing, since its first full backup is not complete. The newest \
             other backup is of {}, at revision {}: choose it with --copy {name}",
            shown_time(end.time_ms),
            end.revision
        ),
        None => Ok(()),
    }
}

/// The unreadable backups, without those whose names show another cluster's id.
fn unreadable_of<'s>(source: &'s Source, owner: Option<&Owner>) -> Vec<&'s (String, String)> {
    let own = source.inventory.of_cluster(owner);
    let is_foreign = |name: &str| {
        let has_id = |it: &Backup| it.cluster_id.is_some() && it.cluster_id == cluster_of(name);
        source.inventory.backups.iter().any(has_id) && !own.iter().copied().any(has_id)
    };
    source.unreadable.iter().filter(|(name, _)| !is_foreign(name)).collect()
}

/// Refuses `newest` as the latest state if a backup whose facts are unknown may be newer.
fn refuse_unseen(
    source: &Source,
    unreadable: &[&(String, String)],
    newest: Option<&Backup>,
) -> Result<()> {
    ensure!(
        !source.has_undated,
        "{} also has a whole backup's loose files, which show no time and may be the newest: move \
         them into a directory of their own, or {WAY_OUT}",
        source.shown
    );
    // All that is known of an unreadable copy is the time in its name.
    let may_be_newer = |(name, _): &&&(String, String)| {
        let seconds = name.split('-').next().and_then(|it| it.parse::<u64>().ok());
        seconds.zip(newest).is_none_or(|(seconds, newest)| seconds >= newest.end.time_ms / 1000)
    };
    match unreadable.iter().rfind(may_be_newer) {
        Some((_, why)) => bail!("the newest full backup cannot be used, since {why}: {WAY_OUT}"),
        None => Ok(()),
    }
}

fn explain(source: &Source, owner: Option<&Owner>, refusal: &Refusal) -> anyhow::Error {
    let shown = &source.shown;
    match refusal {
        Refusal::NoBackup => {
            let token = owner.map(|it| it.label.token.as_str()).filter(|it| !it.is_empty());
            let token = token
                .map_or_else(|| "the default token".to_owned(), |it| format!("the token {it:?}"));
            anyhow!(
                "{shown} has no backup of the cluster with {token}. If another cluster's is meant, \
                 {WAY_OUT}"
            )
        }
        // A claim holds for one token, so it cannot help a command that knows none.
        Refusal::Rivals(_) if owner.is_none() && source.inventory.has_several_tokens() => {
            anyhow!("in {shown}, {refusal}. The backups have several tokens: {WAY_OUT}")
        }
        Refusal::Rivals(_) => anyhow!(
            "in {shown}, {refusal}. Run `quorate ctl archive claim` on the one that is, or {WAY_OUT}"
        ),
        Refusal::Split(_) | Refusal::Unsaved(_) | Refusal::Unordered(..) => {
            anyhow!("{refusal}: {WAY_OUT}")
        }
        Refusal::NoSuchPoint(before) => {
            match source.inventory.get(before.as_deref().unwrap_or_default()) {
                Some(Backup { name, end, .. }) => anyhow!(
                    "{shown} has no backup of exactly that restore point. The newest before it is \
                     of {}, at revision {}: choose it with --copy {name}",
                    shown_time(end.time_ms),
                    end.revision
                ),
                None => anyhow!(
                    "{shown} has no backup that old; `quorate backup list` shows the full backups"
                ),
            }
        }
    }
}

fn named_history<'s>(source: &'s Source, name: &str, goal: Goal) -> Result<Choice<'s>> {
    if let Some((_, why)) = source.unreadable.iter().find(|(own, _)| own == name) {
        bail!("{why}");
    }
    match source.target.as_ref().filter(|_| !source.histories.is_empty()) {
        Some(target) => {
            Ok(Choice::History(target, archive::choose(&source.histories, Some(name))?, goal))
        }
        None => bail!("{} has no archive: leave out --history", source.shown),
    }
}

fn named_copy<'s>(source: &'s Source, name: &str, owner: Option<&Owner>) -> Result<&'s SavedCopy> {
    let has_name = |copy: &&SavedCopy| copy.name == name || copy.keep.as_deref() == Some(name);
    match source.copies.iter().filter(has_name).collect::<Vec<_>>().as_slice() {
        [only] => {
            // Clusters that share a repository are apt to keep copies under the same name.
            let own = owner.map_or_default(|it| source.inventory.of_cluster(Some(it)));
            ensure!(
                only.name == name || own.is_empty() || own.iter().any(|it| it.name == only.name),
                "the full backup of that name is another cluster's. If you mean that backup, give \
                 --copy {}",
                only.name
            );
            Ok(only)
        }
        [] => match source.unreadable.iter().find(|(own, _)| own == name) {
            Some((_, why)) => bail!("{why}"),
            None => {
                bail!(
                    "{} has no full backup {name:?}; `quorate backup list` shows them",
                    source.shown
                )
            }
        },
        several => {
            let ids: Vec<_> = several.iter().map(|copy| copy.name.as_str()).collect();
            bail!(
                "several full backups are kept as {name:?}: give --copy one of {}",
                ids.join(", ")
            )
        }
    }
}

#[cfg(test)]
mod tests;
