//! Chooses the restored member that loads the regions, and tells the others of it.

use std::{
    fs::File,
    io::{self, Read},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use anyhow::{Context, Result};
use quorate_cli_common::datadir::{PENDING_REGIONS, awaited_regions};
use quorate_ctl::backup_scratch::Reserve;
use quorate_etcd_disk::backup::NewMember;
use quorate_vfs::{RealVfs, Vfs};

/// The only restored member, or else the one with the lowest id that is no witness.
pub(crate) struct Loader {
    pub(crate) name: String,
    id: u64,
    /// It is the member that is being restored.
    is_own: bool,
    /// That member saves backups, and no replicated fact tells it that the regions are missing.
    needs_note: bool,
}

impl Loader {
    /// Chooses the loader, and records it in `member`.
    pub(crate) fn appoint(member: &mut NewMember) -> Result<Self> {
        let own = member.identity.me;
        let mut with_data = member.identity.members.values().filter(|it| !it.id.is_witness());
        let first = with_data.find(|it| it.id == own || !member.others_join);
        let first = first.context("--initial-cluster has no member with data")?;
        let name = first.name.clone();
        let id = first.id;
        member.loader = Some(id);
        let needs_note = !own.is_witness() && !member.has_gate();
        Ok(Self { name, id: id.0, is_own: id == own, needs_note })
    }

    /// Calls `write` for the loader's directory, and leaves a note in another member's that needs one.
    pub(crate) fn prepare(
        &self,
        data_dir: &Path,
        write: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        if self.is_own {
            return write();
        }
        if !self.needs_note {
            return Ok(());
        }
        leave_file(&mut awaited_regions::note(self.id).as_bytes(), data_dir, PENDING_REGIONS)
    }
}

/// Gives a member that leaves the regions out another cluster id, so that no member which awaits
/// them takes it for a loader that has finished. The replicated fact gives another id by itself.
pub(crate) fn skip_regions(member: &mut NewMember) {
    if member.identity.members.len() > 1 && !member.has_gate() {
        member.identity.cluster_id ^= u64::from_be_bytes(*b"regions-");
    }
}

/// It need not be atomic: no server starts on a directory with an unfinished restore.
pub(crate) fn leave_file(from: &mut dyn Read, data_dir: &Path, name: &str) -> Result<()> {
    let path = data_dir.join(name);
    let mut write = || {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        io::copy(from, &mut Reserve::of_restore(data_dir).guard(&mut file))?;
        file.sync_all()?;
        RealVfs.sync_dir(data_dir)
    };
    write().with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use quorate_etcd_disk::identity::initial_identity;

    use super::*;

    #[test]
    fn member_without_regions_leaves_only_a_cluster_that_has_no_gate() {
        let leaves = |names: &[&str], feature_level| {
            let members = names.iter().map(|it| ((*it).to_owned(), vec![format!("http://{it}:1")]));
            let identity = initial_identity("a", &members.collect(), "token").unwrap();
            let id = identity.cluster_id;
            let mut member = NewMember { feature_level, ..NewMember::new(identity) };
            skip_regions(&mut member);
            member.identity.cluster_id != id
        };
        assert!(leaves(&["a", "b"], 7) && !leaves(&["a", "b"], 8) && !leaves(&["a"], 7));
    }
}
