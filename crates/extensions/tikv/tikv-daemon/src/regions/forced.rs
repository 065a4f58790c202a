//! A member that was forced into a new cluster without its store, or whose store `store recover`
//! has given up.
//!
//! An only store that is missing is never given up, since its volume may just not be mounted. The
//! file `forced-without-store` records that an operator has chosen to go on without it. The store
//! begins anew only at a start with `--tikv`, so until then its files can still be put back.

use std::{io, path::PathBuf};

use anyhow::Context;
use quorate_etcd_server::ServerConfig;

use quorate_assembly::{
    Volumes,
    volumes::{create_marker, read_small},
};

const MARK_FILE: &str = "forced-without-store";

fn mark(config: &ServerConfig) -> PathBuf {
    config.data_dir.join(MARK_FILE)
}

/// Creates the marker if this start forces a new cluster. A leftover flag does not force one again.
pub(super) fn note_start_without_store(
    volumes: &dyn Volumes,
    config: &ServerConfig,
) -> anyhow::Result<()> {
    // The start itself reports an identity that cannot be read.
    let is_unforced = || {
        let identity = read_small(volumes, &config.data_dir.join("identity"));
        identity
            .is_ok_and(|text| String::from_utf8_lossy(&text).lines().all(|line| line != "forced"))
    };
    if !(config.forces_new_cluster && is_unforced()) {
        return Ok(());
    }
    set_mark(volumes, config)
}

/// Durably records that the cluster's only store may start empty.
pub(super) fn set_mark(volumes: &dyn Volumes, config: &ServerConfig) -> anyhow::Result<()> {
    if is_marked(volumes, config) {
        return Ok(());
    }
    let written = create_marker(volumes, &mark(config));
    written.with_context(|| format!("write {}", mark(config).display()))
}

/// Whether the cluster's only store may start empty.
pub(super) fn is_marked(volumes: &dyn Volumes, config: &ServerConfig) -> bool {
    volumes.exists(&mark(config))
}

/// Removes the marker, since the member has a store.
pub(super) fn forget(volumes: &dyn Volumes, config: &ServerConfig) -> anyhow::Result<()> {
    match volumes.remove(&mark(config)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed
            .and_then(|()| volumes.sync_dir(&config.data_dir))
            .with_context(|| format!("remove {}", mark(config).display())),
    }
}
