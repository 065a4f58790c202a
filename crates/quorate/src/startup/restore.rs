//! Creates a founder's directory from a backup.

use std::{io, path::Path, sync::Arc};

use anyhow::{Context, ensure};
use quorate_host::{Bootstrap, SYSTEM_GROUP};
use quorate_vfs::{Open, RealVfs, Vfs};

use super::LocalFile;
use crate::{
    Config, command,
    snapshot::{self, Draft, Head, Pace, SnapshotFile},
};

/// The cluster's id derives from the backup, so its members refuse those of the old cluster, and
/// those that were restored from another backup.
pub(crate) fn restore(config: &Config, backup: &Path) -> anyhow::Result<()> {
    ensure!(config.seeds.is_none(), "only a founder is restored: use `Config::new`");
    let mut identity = config.identity()?;
    config.check(&identity)?;
    let (vfs, dir): (Arc<dyn Vfs>, _) = (Arc::new(RealVfs), &config.data_dir);
    let file =
        vfs.open(backup, Open::Read).with_context(|| format!("open {}", backup.display()))?;
    let file = SnapshotFile::open(file, backup)?;
    ensure!(file.has_state, "{} is not a backup: it holds no state", backup.display());
    let (sum, last) = (file.verify()?, file.head.applied);
    identity.cluster_id =
        config.cluster_id([identity.cluster_id, last.term.0, last.index.0, sum.into()]);
    let (bootstrap, engine) = Bootstrap::begin(&vfs, dir)?;
    drop(engine);
    let path = snapshot::path(dir, identity.me, SYSTEM_GROUP);
    vfs.create_dir_all(path.parent().unwrap_or(dir))?;
    let mut draft = Draft::create(&vfs, &path, Pace::Full, Arc::default())?;
    file.read_state(|from| Ok(io::copy(from, &mut draft).map(drop)?))?;
    let (mut copy, name) = draft.finish(Head { installed: None, ..file.head }, true)?;
    name.rename(&mut copy, &path)?;
    let local = LocalFile {
        id: config.me,
        name_hash: config.name_hash(),
        oldest_version: command::VERSION,
        cluster_id: identity.cluster_id,
        ..LocalFile::default()
    };
    local.write(&*vfs, dir)?;
    Ok(bootstrap.finish(&identity, last)?)
}
