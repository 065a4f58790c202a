//! Recognizes the directories of `--consensus bft`, which only an extension reads and writes.

use std::path::Path;

use anyhow::{Result, ensure};
use quorate_cli_common::datadir::BFT_DIR;
use quorate_engine::Engine;
use quorate_etcd_disk::backup::Provenance;
use quorate_etcd_kv::Store;

use crate::slot::Slot;

pub(crate) static DIRECTORIES: Slot<BftDirectories> = Slot::new();

/// Loads a backup into an empty engine.
pub type LoadStore<'a> = Box<dyn FnOnce(Box<dyn Engine>) -> Result<Store> + 'a>;

/// Writes a backup from a member's state, its provenance and its height.
pub type WriteState<'a> = &'a dyn Fn(&Store, Provenance, u64) -> Result<()>;

/// The reader and writer of such directories.
#[derive(Clone, Copy, Debug)]
pub struct BftDirectories {
    /// Makes an initial member's directory, and advances the revision by the given amount. Returns
    /// the revision.
    pub restore: fn(&Path, u64, LoadStore<'_>) -> Result<i64>,
    /// Reads a stopped member without changing its directory.
    pub export: fn(&Path, WriteState<'_>) -> Result<()>,
}

pub(super) fn directories() -> Result<&'static BftDirectories> {
    DIRECTORIES.require("--consensus bft")
}

pub(super) fn is_in(data_dir: &Path) -> bool {
    data_dir.join(BFT_DIR).exists()
}

/// Refuses the directory of such a member, as the target for a member of another mode.
pub(super) fn refuse_member(data_dir: &Path) -> Result<()> {
    ensure!(
        !is_in(data_dir),
        "data-dir \"{}\" not empty: it holds a member of --consensus bft",
        data_dir.display()
    );
    Ok(())
}
