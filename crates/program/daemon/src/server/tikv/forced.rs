//! A member that was forced into a new cluster without its store.
//!
//! An only store that is missing is never given up, since its volume may just not be mounted. The
//! file `forced-without-store` records that an operator has chosen to go on without it. The store
//! begins anew only at a start with `--tikv`, so until then its files can still be put back.

use std::{fs, io, path::PathBuf};

use anyhow::Context;
use quorate_etcd_server::ServerConfig;
use quorate_vfs::{RealVfs, Vfs};

const MARK_FILE: &str = "forced-without-store";

fn mark(config: &ServerConfig) -> PathBuf {
    config.data_dir.join(MARK_FILE)
}

/// Creates the marker if this start forces a new cluster. A leftover flag does not force one again.
pub(super) fn note_start_without_store(config: &ServerConfig) -> anyhow::Result<()> {
    // The start itself reports an identity that cannot be read.
    let is_unforced = || {
        let identity = fs::read_to_string(config.data_dir.join("identity"));
        identity.is_ok_and(|text| text.lines().all(|line| line != "forced"))
    };
    if !(config.forces_new_cluster && is_unforced()) {
        return Ok(());
    }
    let written = fs::write(mark(config), "").and_then(|()| RealVfs.sync_dir(&config.data_dir));
    written.with_context(|| format!("write {}", mark(config).display()))
}

/// Whether the cluster's only store may start empty.
pub(super) fn is_marked(config: &ServerConfig) -> bool {
    mark(config).exists()
}

/// Removes the marker, since the member has a store.
pub(super) fn forget(config: &ServerConfig) -> anyhow::Result<()> {
    match fs::remove_file(mark(config)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed
            .and_then(|()| RealVfs.sync_dir(&config.data_dir))
            .with_context(|| format!("remove {}", mark(config).display())),
    }
}
