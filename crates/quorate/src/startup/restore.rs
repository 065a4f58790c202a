//! Creates a founder's directory from a backup.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, ensure};
use quorate_host::{Bootstrap, SYSTEM_GROUP};
use quorate_raft::{EntryId, GroupId, Index};
use quorate_vfs::{Open, RealVfs, Vfs};

use super::LocalFile;
use crate::{
    Config, command,
    replicated::library_state,
    snapshot::{self, Draft, Head, Pace, SnapshotFile},
};

/// The indexes of one generation: a million commands a second use them up in twelve days.
const GENERATION_INDEXES: u64 = 1 << 40;
/// The name of a group's file in the directory of a backup, before its id.
const FILE_PREFIX: &str = "group-";

/// The options of [`Config::restore_backup_with`].
#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreOptions {
    generation: Option<u16>,
    allows_missing_groups: bool,
}

impl RestoreOptions {
    /// The restored groups' indexes go on from `generation` times 2<sup>40</sup>, and the cluster's
    /// id depends on it. A founded cluster is of generation 0, and the default is the first that
    /// begins at least half a generation after the backup.
    ///
    /// The founders restore without contact, and a backup does not know of earlier restores. So if
    /// a restored cluster is given up, name a later generation than it had: then no index is given
    /// out twice, and its members are refused.
    #[must_use]
    pub fn generation(self, generation: u16) -> Self {
        Self { generation: Some(generation), ..self }
    }

    /// Accepts a backup that lacks some of its cluster's groups. They begin empty when opened.
    #[must_use]
    pub fn allow_missing_groups(self) -> Self {
        Self { allows_missing_groups: true, ..self }
    }
}

/// The file of `group` in the directory of a backup.
pub(crate) fn backup_file(dir: &Path, group: GroupId) -> PathBuf {
    dir.join(format!("{FILE_PREFIX}{}", group.0))
}

fn open(path: &Path) -> anyhow::Result<SnapshotFile> {
    let file =
        RealVfs.open(path, Open::Read).with_context(|| format!("open {}", path.display()))?;
    let file = SnapshotFile::open(file, path)?;
    ensure!(file.has_state, "{} is not a backup: it holds no state", path.display());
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
    let ids = names.iter().filter_map(|name| name.strip_prefix(FILE_PREFIX)?.parse().ok());
    let ids = ids.filter(|id| !records.removed_groups.contains(id)).map(GroupId);
    let mut files: BTreeMap<_, _> = ids.map(|id| (id, backup_file(backup, id))).collect();
    files.insert(SYSTEM_GROUP, first);
    let missing: Vec<_> =
        records.groups.keys().filter(|id| !files.contains_key(&GroupId(**id))).collect();
    ensure!(
        missing.is_empty() || options.allows_missing_groups,
        "{} lacks the groups {missing:?}: restore a directory with a file `{FILE_PREFIX}ID` for \
         each group, as `Member::backup_all` writes it, or give them up with \
         `RestoreOptions::allow_missing_groups`",
        backup.display()
    );
    Ok(files)
}

/// The index after which the logs go on. `highest` is that of the backup.
fn base_index(highest: u64, options: RestoreOptions) -> anyhow::Result<Index> {
    let least = highest.saturating_add(GENERATION_INDEXES / 2).div_ceil(GENERATION_INDEXES);
    let least = u16::try_from(least).context("the backup is of the last generation")?;
    let generation = options.generation.unwrap_or(least);
    ensure!(
        generation >= least,
        "generation {generation} would repeat indexes: this backup needs {least} or more"
    );
    Ok(Index(u64::from(generation) * GENERATION_INDEXES))
}

/// The cluster's id derives from the backup and the generation, so its members refuse those of the
/// old cluster and of other restores.
pub(crate) fn restore(
    config: &Config,
    backup: &Path,
    options: RestoreOptions,
) -> anyhow::Result<()> {
    ensure!(config.seeds.is_none(), "only a founder is restored: use `Config::founder`");
    let mut identity = super::checked_identity(config)?;
    let (vfs, dir): (Arc<dyn Vfs>, _) = (Arc::new(RealVfs), &config.data_dir);
    let files = find_files(backup, options)?;
    let (mut origin, mut highest) = (vec![identity.cluster_id], 0);
    for (group, path) in &files {
        let file = open(path)?;
        let EntryId { term, index } = file.head.applied;
        origin.extend([group.0, term.0, index.0, file.verify()?.into()]);
        highest = highest.max(index.0);
    }
    let index = base_index(highest, options)?;
    origin.push(index.0);
    // A sole founder has no other to agree with.
    if identity.members.len() == 1 {
        origin.push(vfs.random()?);
    }
    identity.cluster_id = config.cluster_id(origin);
    let (bootstrap, engine) = Bootstrap::begin(&vfs, dir)?;
    drop(engine);
    let mut groups = Vec::new();
    for (group, source) in files {
        let (file, path) = (open(&source)?, snapshot::path(dir, identity.me, group));
        vfs.create_dir_all(path.parent().unwrap_or(dir))?;
        let mut draft = Draft::create(&vfs, &path, Pace::Full, Arc::default())?;
        file.read_state(|from| Ok(io::copy(from, &mut draft).map(drop)?))?;
        let applied = EntryId { index, ..file.head.applied };
        let (mut copy, name) =
            draft.finish(Head { applied, installed: None, ..file.head }, true)?;
        name.rename(&mut copy, &path)?;
        groups.push((group, applied));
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
