//! The directories of members with `--consensus bft`, for backups and restores.

use std::{path::Path, sync::Arc};

use anyhow::{Context, Result, ensure};
use quorate_cli_common::{
    datadir::{JOINED_STORE_DIR, holds_member, member_dir::MEMBER},
    progress::files::{self, Metered},
};
use quorate_engine::Engine;
use quorate_etcd_bft_server::{BftDirectory, StoppedBftMember};
use quorate_etcd_kv::Store;
use quorate_vfs::RealVfs;

/// Opens a stopped member without changing its directory, which reads all of its log.
pub(super) fn open(data_dir: &Path) -> Result<StoppedBftMember> {
    let log_bytes = files::directory_bytes(&data_dir.join(BftDirectory::FOLDER).join("wal"));
    let open = || StoppedBftMember::open(Arc::new(Metered(RealVfs)), data_dir);
    files::measure("read log", log_bytes, open)
}

/// Refuses the directory of such a member, as the target for a member of another mode.
pub(super) fn refuse_member(data_dir: &Path) -> Result<()> {
    ensure!(
        !StoppedBftMember::is_in(data_dir),
        "data-dir \"{}\" not empty: it holds a member of --consensus bft",
        data_dir.display()
    );
    Ok(())
}

/// Makes `data_dir` a founder's directory, with the data that `load` puts into an empty engine.
/// Returns its revision.
pub(super) fn restore(
    data_dir: &Path,
    bump_revisions: u64,
    load: impl FnOnce(Box<dyn Engine>) -> Result<Store>,
) -> Result<i64> {
    let has_files = [MEMBER, JOINED_STORE_DIR].iter().any(|name| data_dir.join(name).exists());
    ensure!(
        !holds_member(data_dir) && !has_files,
        "data-dir \"{}\" not empty: it holds a member that runs Raft",
        data_dir.display()
    );
    let mut directory = BftDirectory::open(super::disk(), data_dir)?;
    let (_home, engine) = super::scratch(data_dir)?;
    directory.restore(bump_revisions, || load(engine)).context("restore the backup")
}
