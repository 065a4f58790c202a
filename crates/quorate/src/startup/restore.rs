//! Creates an initial member's directory from a backup.
//!
//! Indexes serve as fencing tokens, so a restored cluster must begin above all that were given out:
//! by the backup's cluster, and by earlier restores. No backup knows those, so the logs go on from
//! the time of the restore, in microseconds since 1970. A group that commits fewer than a million
//! entries a second on average never overtakes that clock.

use std::{
    collections::BTreeMap,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, ensure};
use quorate_host::{Bootstrap, Clock, Host, SYSTEM_GROUP};
use quorate_raft::{EntryId, GroupId, Index, Term};
use quorate_vfs::{Open, RealVfs, Vfs};

use super::LocalFile;
use crate::{
    Config, FatalKind, command,
    replicated::{Records, library_state},
    reserve::Reserve,
    snapshot::{self, Draft, Head, Pace, SnapshotFile, Stamp},
};

/// The times that can be a base index: from the year 2005 to 2255. An earlier one is of a clock
/// that was never set, and a later one is not exact as an `f64`.
pub(crate) const PLAUSIBLE_MICROS: Range<u64> = 1 << 50..1 << 53;
/// A restore's time that is older than this is taken for that of an earlier restore.
const RESTORE_AGE_MAX: Duration = Duration::from_hours(24);
/// A restore's time may be this far ahead of an initial member's clock.
const RESTORE_SKEW_MAX: Duration = Duration::from_mins(1);
/// Without a usable clock, a recovered log goes on from a multiple of this.
pub(super) const UNTIMED_STEP: u64 = 1 << 40;
/// The name of a group's file in the directory of a backup, before its id.
pub(super) const FILE_PREFIX: &str = "group-";

/// The options of a [restore](crate::Start::Restore), which must be the same on every initial
/// member.
#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreOptions {
    began: Option<SystemTime>,
    allows_missing_groups: bool,
    allows_mixed_files: bool,
}

impl RestoreOptions {
    /// The time at which this restore began. Read a clock once, give that time to every initial
    /// member within a day, and never use it for another restore. A sole initial member reads its
    /// own clock.
    ///
    /// The cluster's id depends on it, and the groups' indexes go on from it, in microseconds since
    /// 1970.
    #[must_use]
    pub fn began_at(self, time: SystemTime) -> Self {
        Self { began: Some(time), ..self }
    }

    /// Accepts a backup that lacks some of its cluster's groups. They begin empty when opened. The
    /// lone file of a further group becomes group 0.
    #[must_use]
    pub fn allow_missing_groups(self) -> Self {
        Self { allows_missing_groups: true, ..self }
    }

    /// Accepts a directory whose files do not belong together: one is of another cluster, is from
    /// before its group's last restore, or was left by an earlier call of
    /// [`backup_each`](crate::Member::backup_each).
    #[must_use]
    pub fn allow_mixed_files(self) -> Self {
        Self { allows_mixed_files: true, ..self }
    }
}

/// The file of `group` in the directory of a backup.
pub(crate) fn backup_file(dir: &Path, group: GroupId) -> PathBuf {
    dir.join(format!("{FILE_PREFIX}{}", group.0))
}

/// The group whose file has this name.
pub(crate) fn group_of_file(name: &str) -> Option<GroupId> {
    name.strip_prefix(FILE_PREFIX)?.parse().ok().map(GroupId)
}

fn open(path: &Path) -> anyhow::Result<SnapshotFile> {
    open_on(&RealVfs, path)
}

pub(super) fn open_on(vfs: &dyn Vfs, path: &Path) -> anyhow::Result<SnapshotFile> {
    let file = vfs.open(path, Open::Read).with_context(|| format!("open {}", path.display()))?;
    ensure!(
        file.size_bytes()? > 0,
        "{} is empty: take a backup, or another member's file",
        path.display()
    );
    let file = SnapshotFile::open(file, path)?;
    ensure!(file.replaces_state(), "{} is not a backup: it holds no state", path.display());
    Ok(file)
}

/// The file of each group. The records in the first group's say which there must be.
fn find_files(
    backup: &Path,
    options: RestoreOptions,
) -> anyhow::Result<BTreeMap<GroupId, PathBuf>> {
    let (first, names) = if backup.is_dir() {
        let names = RealVfs.list(backup).with_context(|| format!("list {}", backup.display()))?;
        (backup_file(backup, SYSTEM_GROUP), names)
    } else {
        (backup.to_owned(), Vec::new())
    };
    let records = library_state::records(&open(&first)?.head.library)?;
    let ids = names.iter().filter_map(|name| group_of_file(name));
    let ids = ids.filter(|id| !records.removed_groups.contains(&id.0));
    let mut files: BTreeMap<_, _> = ids.map(|id| (id, backup_file(backup, id))).collect();
    files.insert(SYSTEM_GROUP, first);
    let may_renumber = !backup.is_dir() && options.allows_missing_groups;
    let mut stamps = Vec::new();
    for (group, path) in &files {
        let head = open(path)?.head;
        stamps.extend(head.stamp.map(|stamp| (group.0, stamp)));
        // The backups of release 0.1.4 name no group.
        let held = head.backup_of.unwrap_or(*group);
        ensure!(
            held == *group || may_renumber,
            FatalKind::Mismatch.error(format!(
                "{} is a backup of group {}, not of group {}: restore a directory in which its \
                 name is `{FILE_PREFIX}{1}`",
                path.display(),
                held.0,
                group.0
            ))
        );
    }
    if let Some(why) = mixture(&stamps, &records).filter(|_| !options.allows_mixed_files) {
        return Err(FatalKind::Mismatch.error(format!(
            "in {}, {why}. Gather the newest file of each group, or start with `Start::Restore` \
             and `RestoreOptions::allow_mixed_files`",
            backup.display()
        )));
    }
    let missing: Vec<_> =
        records.groups.keys().filter(|id| !files.contains_key(&GroupId(**id))).collect();
    ensure!(
        missing.is_empty() || options.allows_missing_groups,
        FatalKind::Mismatch.error(format!(
            "{} lacks the groups {missing:?}. Gather each group's backup in one directory, as \
             `{FILE_PREFIX}0` and `{FILE_PREFIX}ID`, and restore that. Or give them up: start with \
             `Start::Restore` and `RestoreOptions::allow_missing_groups`",
            backup.display()
        ))
    );
    Ok(files)
}

/// Why the files with these stamps do not belong together.
fn mixture(stamps: &[(u64, Stamp)], records: &Records) -> Option<String> {
    let (first, cluster) = stamps.first()?;
    let mut calls = BTreeMap::new();
    stamps.iter().find_map(|(id, stamp)| {
        if stamp.cluster_id != cluster.cluster_id {
            return Some(format!("the files of groups {first} and {id} are of different clusters"));
        }
        if records.are_of(stamp.cluster_id) && stamp.incarnation < records.lineage(*id).timeline {
            return Some(format!("the file of group {id} is from before its last restore"));
        }
        let own = (stamp.call != 0).then_some((id, stamp.call))?;
        let (other, call) = *calls.entry(stamp.node).or_insert(own);
        (call != stamp.call).then(|| {
            format!("one member wrote the files of groups {other} and {id} in different backups")
        })
    })
}

/// The time of day at `host`. A simulated clock begins at the first plausible time.
pub(crate) fn wall_time(host: &Host) -> SystemTime {
    if matches!(host.clock, Clock::System { .. }) {
        return SystemTime::now();
    }
    UNIX_EPOCH + Duration::from_micros(PLAUSIBLE_MICROS.start + host.clock.now().0 / 1000)
}

pub(crate) fn micros(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros().try_into().unwrap_or(u64::MAX)
}

/// The times that can be the base index of a log that has reached `highest`.
fn usable_micros(highest: u64) -> Range<u64> {
    PLAUSIBLE_MICROS.start.max(highest.saturating_add(1))..PLAUSIBLE_MICROS.end
}

/// The index after which a log goes on in a recovery, which a wrong clock must not prevent.
pub(super) fn recovery_base_index(highest: u64, now: SystemTime) -> anyhow::Result<u64> {
    if usable_micros(highest).contains(&micros(now)) {
        return Ok(micros(now));
    }
    tracing::warn!(
        "the clock is behind the backup or not set: another recovery may repeat indexes"
    );
    let base = highest.saturating_add(UNTIMED_STEP / 2).checked_next_multiple_of(UNTIMED_STEP);
    base.context("the backup's index is too high")
}

/// The index after which the logs go on. `highest` is that of the backup.
pub(super) fn base_index(
    highest: u64,
    options: RestoreOptions,
    is_sole_initial_member: bool,
    now: SystemTime,
) -> anyhow::Result<u64> {
    let usable = usable_micros(highest);
    let is_clock_usable = usable.contains(&micros(now));
    let began = options.began.or(is_sole_initial_member.then_some(now)).context(
        "several initial members need a common time, or two restores would give out the same \
         indexes: pass one to all with `RestoreOptions::began_at`, or restore one member and add \
         the others",
    )?;
    let seconds = |micros: u64| micros.div_ceil(1_000_000);
    ensure!(
        usable.contains(&micros(began)),
        "the restore's time must be from {} to {} s after 1970 for this backup, and is {}: set the \
         clock right, or pass such a time to `RestoreOptions::began_at`",
        seconds(usable.start),
        seconds(usable.end) - 1,
        seconds(micros(began))
    );
    ensure!(
        !is_clock_usable || (now - RESTORE_AGE_MAX..=now + RESTORE_SKEW_MAX).contains(&began),
        "the restore's time is {} s after 1970, and this clock says {}: check the clocks, and \
         restore every initial member with the present time",
        seconds(micros(began)),
        seconds(micros(now))
    );
    Ok(micros(began))
}

/// Copies a backup to `path`, as a snapshot at `index`. A running member has a `reserve`.
pub(super) fn copy(
    vfs: &Arc<dyn Vfs>,
    reserve: Option<&Arc<Reserve>>,
    (file, source): (&SnapshotFile, &Path),
    path: &Path,
    index: Index,
) -> anyhow::Result<SnapshotFile> {
    if let Some(parent) = path.parent() {
        vfs.create_dir_all(parent).with_context(|| format!("create {}", parent.display()))?;
    }
    let mut draft = Draft::create(vfs, path, Pace::Full, Arc::default())?;
    if let Some(reserve) = reserve {
        draft = draft.within(reserve.limit(path, None));
    }
    file.read_state(|from| Ok(io::copy(from, &mut draft).map(drop)?))
        .with_context(|| format!("copy {} to {}", source.display(), path.display()))?;
    // A state that had applied nothing has term 0, which no entry can have.
    let applied = EntryId { index, term: file.head.applied.term.max(Term(1)) };
    let (mut copy, name) = draft.finish(
        Head { applied, installed: None, backup_of: None, stamp: None, ..file.head.clone() },
        file.has_state,
    )?;
    name.rename(&mut copy, path)?;
    Ok(copy)
}

/// The cluster's id derives from the backup and the base index, so its members refuse those of the
/// old cluster and of other restores.
pub(crate) fn restore(
    config: &Config,
    backup: &Path,
    options: RestoreOptions,
) -> anyhow::Result<()> {
    ensure!(config.seeds.is_none(), "only an initial member is restored: use `Config::founder`");
    let mut identity = super::checked_identity(config)?;
    let vfs: Arc<dyn Vfs> = Arc::new(RealVfs);
    let dir = &config.data_dir;
    let files = find_files(backup, options)?;
    let mut origin = vec![identity.cluster_id];
    let mut highest = 0;
    for (group, path) in &files {
        let file = open(path)?;
        let EntryId { term, index } = file.head.applied;
        origin.extend([group.0, term.0, index.0, file.verify()?.into()]);
        let tail = library_state::tail_summary(&file.head.library)?;
        origin.extend(tail.iter().flatten());
        highest = highest.max(tail.map_or(index.0, |[last, _]| last));
    }
    let is_sole_initial_member = identity.members.len() == 1;
    let index = base_index(highest, options, is_sole_initial_member, SystemTime::now());
    let index = Index(index.map_err(|error| FatalKind::Config.or(error))?);
    origin.push(index.0);
    // A sole initial member has no other to agree with.
    if is_sole_initial_member {
        origin.push(vfs.random()?);
    }
    identity.cluster_id = config.cluster_id(origin);
    let bootstrap = Bootstrap::begin_bare(&vfs, dir)?;
    let mut groups = Vec::new();
    for (&group, source) in &files {
        let mut file = open(source)?;
        let path = snapshot::path(dir, identity.me, group);
        let keeps = |id| files.contains_key(&GroupId(id));
        file.head.library = library_state::for_restore(&file.head.library, keeps)?.into();
        groups.push((group, copy(&vfs, None, (&file, source), &path, index)?.head.applied));
    }
    let local = LocalFile {
        id: config.me,
        name_hash: config.name_hash(),
        oldest_version: command::VERSION,
        cluster_id: identity.cluster_id,
        ..LocalFile::default()
    };
    local.write(&*vfs, dir)?;
    Ok(bootstrap.finish_groups(&identity, &groups)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000_000;

    fn at(micros: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_micros(micros)
    }

    #[test]
    fn copy_gets_a_term_and_loses_its_old_members() {
        let vfs: Arc<dyn Vfs> = Arc::new(RealVfs);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("snapshot");
        let draft = Draft::create(&vfs, &path, Pace::Full, Arc::default()).unwrap();
        let installed = Some(quorate_raft::Membership::of_voters([quorate_raft::NodeId(1)]));
        let (file, _name) = draft.finish(Head { installed, ..Head::default() }, true).unwrap();
        assert_eq!(copy(&vfs, None, (&file, &path), &path, Index(9)).unwrap().last().term, Term(1));
        assert_eq!(open(&path).unwrap().head.installed, None);
    }

    #[test]
    fn restore_time_is_recent_and_after_the_backup() {
        let base = |highest, began, now| {
            base_index(highest, RestoreOptions::default().began_at(at(began)), false, at(now)).ok()
        };
        let oldest = micros(at(NOW) - RESTORE_AGE_MAX);
        let newest = micros(at(NOW) + RESTORE_SKEW_MAX);
        for began in [oldest, NOW, newest] {
            assert_eq!(base(9, began, NOW), Some(began));
        }
        for began in [0, oldest - 1, newest + 1, PLAUSIBLE_MICROS.end] {
            assert_eq!(base(9, began, NOW), None, "{began}");
        }
        assert_eq!(base(NOW - 1, NOW - 1, NOW), None);
        // A clock that was never set, or is behind the backup, cannot judge the time.
        assert_eq!(base(9, NOW, 1_000), Some(NOW));
        assert_eq!(base(2 * NOW, 3 * NOW, NOW), Some(3 * NOW));
    }

    #[test]
    fn only_a_recovery_goes_on_without_a_usable_time() {
        let restored = |highest, is_sole, now| {
            base_index(highest, RestoreOptions::default(), is_sole, at(now))
        };
        assert!(restored(9, false, NOW).unwrap_err().to_string().contains("began_at"));
        for (highest, now) in [(9, 1_000), (2 * NOW, NOW)] {
            assert!(restored(highest, true, now).unwrap_err().to_string().contains("began_at"));
            assert!(recovery_base_index(highest, at(now)).unwrap() >= highest + UNTIMED_STEP / 2);
        }
        assert_eq!(restored(9, true, NOW).unwrap(), NOW);
        assert_eq!(recovery_base_index(9, at(NOW)).unwrap(), NOW);
    }
}
