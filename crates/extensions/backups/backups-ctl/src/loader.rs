//! Chooses the restored member that loads the regions, and tells the others of it.

use std::{
    fs::File,
    io::{self, Read},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use anyhow::{Context, Result};
use quorate_cli_common::datadir::{PENDING_REGIONS, awaited_regions};
use quorate_etcd_disk::backup::NewMember;
use quorate_vfs::{RealVfs, Vfs};

/// The member with the lowest id that is no witness.
pub(crate) struct Loader {
    pub(crate) name: String,
    id: u64,
    /// It is the member that is being restored.
    is_own: bool,
    /// That member is a witness, which saves no backups.
    is_own_witness: bool,
}

impl Loader {
    pub(crate) fn of(member: &NewMember) -> Result<Self> {
        let first = member.identity.members.values().find(|it| !it.id.is_witness());
        let first = first.context("--initial-cluster has no member with data")?;
        let name = first.name.clone();
        let id = first.id;
        let own = member.identity.me;
        Ok(Self { name, id: id.0, is_own: id == own, is_own_witness: own.is_witness() })
    }

    /// Calls `write` for the loader's directory, and leaves a note in another member's.
    pub(crate) fn prepare(
        &self,
        data_dir: &Path,
        write: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        if self.is_own {
            return write();
        }
        if self.is_own_witness {
            return Ok(());
        }
        leave_file(&mut awaited_regions::note(self.id).as_bytes(), data_dir, PENDING_REGIONS)
    }
}

/// Gives a member that leaves the regions out another cluster id, so that no member which awaits
/// them takes it for a loader that has finished.
pub(crate) fn skip_regions(member: &mut NewMember) {
    if member.identity.members.len() > 1 {
        member.identity.cluster_id ^= u64::from_be_bytes(*b"regions-");
    }
}

/// It need not be atomic: no server starts on a directory with an unfinished restore.
pub(crate) fn leave_file(from: &mut dyn Read, data_dir: &Path, name: &str) -> Result<()> {
    let path = data_dir.join(name);
    let mut write = || {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        io::copy(from, &mut file)?;
        file.sync_all()?;
        RealVfs.sync_dir(data_dir)
    };
    write().with_context(|| format!("write {}", path.display()))
}
