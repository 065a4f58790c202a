//! Removes a whole history, or a [full copy](crate::copies), by its name.

use quorate_archive_target::{Target, list_all};
use quorate_sorted::SharedSort;

use crate::{
    Catalog, Error, base,
    catalog::{histories, listed},
    copies::{self, FullCopy, seconds_of},
    copy_expiry::{ABANDONED_AFTER_MS, by_timeline, is_intact, usable_copies},
    lineage::{Backup, Inventory},
    names::{self, SegmentName},
    object::Object,
};

/// A history counts as ended once it has had no segment for this long.
const ENDED_AFTER_MS: u64 = 15 * 60_000;
/// It is also silent for this many times the pause before its last segment: an idle cluster writes
/// one in every fifth interval.
const ENDED_AFTER_PAUSES: u64 = 6;

/// Why a history or a copy is not removed.
#[derive(Debug, thiserror::Error)]
pub enum RemovalError {
    /// Nothing has that name.
    #[error("no archive or full backup is named {0}: `quorate backup list` shows the names")]
    Unknown(String),
    /// Several copies are kept under that name.
    #[error("several full backups are kept under that name: give one of {}", .0.join(", "))]
    Ambiguous(Vec<String>),
    /// Its writer may be running.
    #[error(
        "{0} may still be being written: stop its writer and try again after a later backup, or add --force"
    )]
    InUse(String),
    /// Nothing else in the target can stand in for it.
    #[error(
        "{0} may be the last good backup of its cluster here: save another with `quorate backup save`, or add --force"
    )]
    Last(String),
    /// The target cannot be read or changed.
    #[error(transparent)]
    Archive(#[from] Error),
}

/// Removes the history or the copy of that name, or the copy that is kept under it, and returns
/// its own name. Unless `is_forced`, it must have ended, and its cluster must have another backup
/// in the target, which is read back first.
pub fn remove_named(
    target: &dyn Target,
    name: &str,
    now_ms: u64,
    is_forced: bool,
) -> Result<String, RemovalError> {
    let contents = Contents {
        target,
        histories: histories(target)?,
        copies: usable_copies(target)?,
        inventory: if is_forced { Inventory::default() } else { Inventory::read(target)? },
    };
    let has = |names: &[String]| names.iter().any(|it| it == name);
    if has(&contents.histories) {
        if !is_forced {
            contents.require_ended(name, now_ms)?;
            contents.require_other(name, has_regions(target, name)?)?;
        }
        remove_history(target, name)?;
        return Ok(name.to_owned());
    }
    let name = if has(&copies::unfinished(target)?) {
        if !is_forced && seconds_of(name) >= now_ms.saturating_sub(ABANDONED_AFTER_MS) / 1000 {
            return Err(RemovalError::InUse(name.to_owned()));
        }
        name
    } else {
        let name = if has(&copies::names(target)?) { name } else { contents.kept_as(name)? };
        if !is_forced {
            let has_regions = contents.copies.iter().any(|it| it.name == name && it.has_regions());
            contents.require_other(name, has_regions)?;
        }
        name
    };
    copies::remove(target, name)?;
    Ok(name.to_owned())
}

struct Contents<'t> {
    target: &'t dyn Target,
    histories: Vec<String>,
    copies: Vec<FullCopy>,
    inventory: Inventory,
}

impl Contents<'_> {
    fn kept_as(&self, keep: &str) -> Result<&str, RemovalError> {
        let kept = self.copies.iter().filter(|copy| !keep.is_empty() && copy.keep == keep);
        match *kept.map(|copy| copy.name.as_str()).collect::<Vec<_>>() {
            [] => Err(RemovalError::Unknown(keep.to_owned())),
            [name] => Ok(name),
            ref names => Err(RemovalError::Ambiguous(names.iter().map(|&it| it.into()).collect())),
        }
    }

    /// A history has ended once another timeline is production, or once it is silent. The clock may
    /// be ahead, so another history or a copy must also show that time has passed.
    fn require_ended(&self, history: &str, now_ms: u64) -> Result<(), RemovalError> {
        let own = self.inventory.get(history).filter(|it| it.timeline.is_some());
        if own.is_some_and(|it| {
            self.inventory.production_of(it).is_some_and(|id| Some(id) != it.timeline)
        }) {
            return Ok(());
        }
        let mut others_ms = self.copies.iter().map(FullCopy::time_ms).max().unwrap_or(0);
        for other in self.histories.iter().filter(|other| *other != history) {
            others_ms = others_ms.max(last_write(self.target, other)?.0);
        }
        let (last_ms, pause_ms) = last_write(self.target, history)?;
        let silence_ms = now_ms.min(others_ms).saturating_sub(last_ms);
        if silence_ms < pause_ms.saturating_mul(ENDED_AFTER_PAUSES).max(ENDED_AFTER_MS) {
            return Err(RemovalError::InUse(history.to_owned()));
        }
        Ok(())
    }

    /// Finds a complete and intact backup that stands in for the one called `name`.
    fn require_other(&self, name: &str, needs_regions: bool) -> Result<(), RemovalError> {
        let Self { target, copies, inventory, .. } = self;
        let unreadable = Backup { cluster_id: names::cluster_of(name), ..Backup::default() };
        let own = inventory.get(name).unwrap_or(&unreadable);
        let production = inventory.get(name).and_then(|it| inventory.production_of(it));
        for other in inventory.backups.iter().rev().filter(|it| it.name != name && !it.has_gaps) {
            let stands_in = match (own.timeline, other.timeline) {
                (_, Some(theirs)) if [own.timeline, production].contains(&Some(theirs)) => true,
                (None, _) => self.is_same_cluster(name, &other.name)?,
                (Some(_), _) => false,
            };
            if !stands_in {
                continue;
            }
            let is_usable = if let Some(copy) = copies.iter().find(|it| it.name == other.name) {
                (copy.has_regions() || !needs_regions) && is_intact(copy.check(*target))?
            } else if let Some(&newest) = Catalog::read(*target, &other.name)?.bases.last() {
                (has_regions(*target, &other.name)? || !needs_regions)
                    && is_intact(base::check(*target, &other.name, newest))?
            } else {
                false
            };
            if is_usable {
                return Ok(());
            }
        }
        Err(RemovalError::Last(name.to_owned()))
    }

    /// For a backup without a timeline. Another cluster may have the same id, so the two must also
    /// have a data directory in common, if both record any.
    fn is_same_cluster(&self, name: &str, other: &str) -> Result<bool, Error> {
        let copy = |name: &str| self.copies.iter().find(|it| it.name == name);
        if copy(name).zip(copy(other)).is_some() {
            let has = |group: &[&FullCopy], name| group.iter().any(|it| it.name == name);
            return Ok(by_timeline(&self.copies).iter().any(|it| has(it, name) && has(it, other)));
        }
        let directories = |name: &str| match copy(name) {
            Some(copy) => Ok(copy.locations.iter().map(|it| it.directory).collect()),
            None => directories_of_history(self.target, name),
        };
        let own = directories(name)?;
        let theirs = directories(other)?;
        Ok(names::cluster_of(name) == names::cluster_of(other)
            && (own.is_empty() || theirs.is_empty() || own.iter().any(|it| theirs.contains(it))))
    }
}

/// The data directories that a history's marker and its last segment name, if they can be read.
fn directories_of_history(target: &dyn Target, history: &str) -> Result<Vec<u64>, Error> {
    let folder = names::changes(history);
    let last =
        listed(target, &folder, "", |it| SegmentName::parse(it).map(|_| it.to_owned()))?.pop();
    let mut directories = Vec::new();
    for name in [names::marker(history)].into_iter().chain(last.map(|it| format!("{folder}{it}"))) {
        match Object::get(target, &name) {
            Err(Error::Missing(_) | Error::Damaged { .. } | Error::Version { .. }) => {}
            object => directories.extend(object?.head.directories),
        }
    }
    Ok(directories)
}

/// The latest time in a history's names, and the pause before it.
fn last_write(target: &dyn Target, history: &str) -> Result<(u64, u64), Error> {
    let until = |name: &str| SegmentName::parse(name).map(|segment| segment.until_ms);
    Ok(match *listed(target, &names::changes(history), "", until)? {
        [] => (seconds_of(history).saturating_mul(1000), 0),
        [only] => (only, 0),
        [.., before, last] => (last, last - before),
    })
}

/// Whether a history has a full copy of the regions.
fn has_regions(target: &dyn Target, history: &str) -> Result<bool, Error> {
    Ok(!target.list(&format!("{history}/regions/bases/"), "")?.names.is_empty())
}

/// The bases go first and the marker last, so that an interrupted call leaves nothing that looks
/// restorable, and can be repeated.
fn remove_history(target: &dyn Target, history: &str) -> Result<(), Error> {
    let mut objects = list_all(target, &format!("{history}/"), "")?;
    objects.shared_sort_by_key(|name| !name.contains("/bases/"));
    objects.iter().try_for_each(|name| target.delete(name))?;
    Ok(target.delete(&names::marker(history))?)
}
