//! Removes a whole history, or a [full copy](crate::copies), by its name.

use quorate_archive_target::{Target, list_all};
use quorate_sorted::SharedSort;

use crate::{
    Catalog, Error, base,
    catalog::{histories, listed},
    copies::{self, FullCopy, seconds_of},
    copy_expiry::{ABANDONED_AFTER_MS, by_cluster, is_intact, usable_copies},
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
    #[error("no history or copy is named {0}: `quorate backup list` shows the names")]
    Unknown(String),
    /// Several copies are kept under that name.
    #[error("several copies are kept under that name: give one of {}", .0.join(", "))]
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
    let contents =
        Contents { target, histories: histories(target)?, copies: usable_copies(target)? };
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

    /// The clock may be ahead, so another history or a copy must also show that time has passed.
    fn require_ended(&self, history: &str, now_ms: u64) -> Result<(), RemovalError> {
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

    /// Finds a complete and intact backup of the same cluster.
    fn require_other(&self, name: &str, needs_regions: bool) -> Result<(), RemovalError> {
        let Self { target, histories, copies } = self;
        let is_other = |it: &str| it != name && names::cluster_of(it) == names::cluster_of(name);
        let is_named = |copy: &FullCopy| copy.name == name;
        let own = by_cluster(copies.clone()).into_iter().find(|all| all.iter().any(is_named));
        let known = match &own {
            Some(own) => own.iter().flat_map(directories_of_copy).collect(),
            None => directories_of_history(*target, name)?,
        };
        // Another cluster may have the same id. Without the directories, only the id can tell.
        let is_kin = |other: Vec<u64>| {
            known.is_empty() || other.is_empty() || other.iter().any(|it| known.contains(it))
        };
        let copies = own.as_ref().filter(|_| !known.is_empty()).unwrap_or(copies).iter().rev();
        let copies = copies.filter(|it| is_kin(directories_of_copy(it)));
        for copy in copies.filter(|it| is_other(&it.name) && it.gaps.is_empty()) {
            if (copy.has_regions() || !needs_regions) && is_intact(copy.check(*target))? {
                return Ok(());
            }
        }
        for history in histories.iter().rev().filter(|it| is_other(it)) {
            if let Some(&newest) = Catalog::read(*target, history)?.bases.last()
                && is_kin(directories_of_history(*target, history)?)
                && (has_regions(*target, history)? || !needs_regions)
                && is_intact(base::check(*target, history, newest))?
            {
                return Ok(());
            }
        }
        Err(RemovalError::Last(name.to_owned()))
    }
}

fn directories_of_copy(copy: &FullCopy) -> Vec<u64> {
    copy.homes.iter().map(|home| home.directory).collect()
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
