//! The directories of members with `--consensus bft`, for backups and restores.

use std::{path::Path, sync::Arc};

use anyhow::{Context, Result, ensure};
use quorate_cli_common::{
    datadir::{JOINED_STORE_DIR, holds_member, member_dir::MEMBER},
    progress::files::{self, Metered},
};
use quorate_ctl::{
    backup_scratch::Reserve,
    offline::{LoadStore, WriteState, disk, scratch},
};
use quorate_etcd_bft_server::{BftDirectory, StoppedBftMember};
use quorate_vfs::RealVfs;

/// Opens a stopped member without changing its directory, which reads all of its log.
pub fn open(data_dir: &Path) -> Result<StoppedBftMember> {
    let log_bytes = files::directory_bytes(&data_dir.join(BftDirectory::FOLDER).join("wal"));
    let open = || StoppedBftMember::open(Arc::new(Metered(RealVfs)), data_dir);
    files::measure("read log", log_bytes, open)
}

/// Opens the last certified state of a stopped member whose log cannot be used.
pub fn salvage(data_dir: &Path) -> Result<StoppedBftMember> {
    StoppedBftMember::salvage(disk(), data_dir)
}

/// Makes `data_dir` an initial member's directory, with the data that `load` puts into an empty
/// engine. Returns its revision.
pub(crate) fn restore(data_dir: &Path, bump_revisions: u64, load: LoadStore<'_>) -> Result<i64> {
    let has_files = [MEMBER, JOINED_STORE_DIR].iter().any(|name| data_dir.join(name).exists());
    ensure!(
        !holds_member(data_dir) && !has_files,
        "data-dir \"{}\" not empty: it holds a member that runs Raft",
        data_dir.display()
    );
    let mut directory = BftDirectory::open(Reserve::of_restore(data_dir).disk(), data_dir)?;
    let (_home, engine) = scratch(data_dir)?;
    directory.restore(bump_revisions, || load(engine)).context("restore the backup")
}

/// Passes the state of a stopped member to `write`.
pub(crate) fn export(data_dir: &Path, write: WriteState<'_>) -> Result<()> {
    let member = open(data_dir)?;
    let mut warnings = Vec::new();
    let provenance = member.provenance(&[], &mut warnings)?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    write(member.store(), provenance, member.height())
}

#[cfg(test)]
mod tests {
    use quorate_cli_common::datadir::BFT_DIR;

    use super::*;

    #[test]
    fn core_recognizes_the_folder() {
        assert_eq!(BftDirectory::FOLDER, BFT_DIR);
    }
}
