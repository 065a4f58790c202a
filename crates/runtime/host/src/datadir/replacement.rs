//! Replaces a member whose log or state is damaged, using its intact `identity` and `members`
//! files.
//!
//! Such a member cannot continue, since it may have forgotten votes and acknowledgements. The group
//! can replace it with a new member at the same address; the request proves its origin with the
//! directory's id. The directory is then given to the new member, whose next start removes all
//! other files. A later start completes an interrupted one.

use std::{io, path::Path, sync::Arc};

use quorate_node::{DirectoryId, LogError};
use quorate_raft::NodeId;
use quorate_storage::StateDir;
use quorate_vfs::{Vfs, VfsLock};

use super::{DataDir, DataDirError, Identity, members_file};

/// The member that owns `data_dir`, written by any release; `None` if there is no `identity`.
///
/// # Errors
/// `identity` or `members` is damaged, lost, or of an unknown version.
pub fn owner(vfs: &Arc<dyn Vfs>, data_dir: &Path) -> Result<Option<NodeId>, DataDirError> {
    let found = DataDir::look(vfs, data_dir)?;
    if let Some(identity) = found.remembered() {
        members_file::own_directory(&**vfs, data_dir, identity.me)?;
    }
    Ok(found.owner())
}

/// Whether `data_dir` belongs to a successor that has not started yet, so that every other file in
/// it is the replaced member's.
pub fn awaits_successor(vfs: &Arc<dyn Vfs>, data_dir: &Path) -> bool {
    DataDir::look(vfs, data_dir).is_ok_and(|found| found.is_given())
}

/// The identity of a data directory, read without opening its log or state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredIdentity {
    /// The member, and the members at the time it joined.
    pub identity: Identity,
    /// The id by which peers know the directory.
    pub directory: DirectoryId,
}

impl RecoveredIdentity {
    /// Reads it from `data_dir`. `None` if the directory is unused, or `identity` or `members` is
    /// damaged.
    pub fn find(vfs: &Arc<dyn Vfs>, data_dir: &Path) -> Option<Self> {
        let identity = DataDir::look(vfs, data_dir).ok()?.remembered()?.clone();
        let directory = members_file::own_directory(&**vfs, data_dir, identity.me).ok()?;
        Some(Self { identity, directory })
    }

    /// Durably gives `data_dir` to `successor`, with which the group has replaced this member.
    ///
    /// # Errors
    /// Another process has locked the directory or changed its owner, or the disk failed. The
    /// directory is then either unchanged or the successor's.
    pub fn leave_to(
        &self,
        successor: Identity,
        vfs: &Arc<dyn Vfs>,
        data_dir: &Path,
    ) -> Result<(), DataDirError> {
        let held = lock(&**vfs, data_dir)?;
        let found = DataDir::look(vfs, data_dir)?;
        let is_own = found.remembered() == Some(&self.identity);
        if !is_own {
            return Err(DataDirError::OwnerChanged(data_dir.to_owned()));
        }
        found.give(successor)?;
        drop(held);
        Ok(())
    }
}

/// Removes a member's files, except `identity` and files kept for diagnosis, if `is_due` confirms
/// that while the log is locked.
pub(crate) fn clear(
    vfs: &dyn Vfs,
    dir: &Path,
    is_due: impl FnOnce() -> Result<bool, DataDirError>,
) -> Result<(), DataDirError> {
    let wal = dir.join("wal");
    let state = dir.join("state");
    let held = lock(vfs, dir)?;
    if !is_due()? {
        return Ok(());
    }
    let names = vfs.list(&wal).map_err(DataDirError::io("list", &wal))?;
    let rest = names.iter().filter(|name| *name != LOCK_FILE).map(|name| wal.join(name));
    for path in rest.chain([dir.join(members_file::FILE)]) {
        match vfs.remove(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(DataDirError::io("remove", &path)(error));
            }
            Ok(()) | Err(_) => {}
        }
    }
    StateDir::remove_all(vfs, &state).map_err(|source| DataDirError::State {
        action: format!("remove {}", state.display()),
        source,
    })?;
    for dir in [&wal, &state, dir] {
        match vfs.sync_dir(dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(DataDirError::io("sync", dir)(error));
            }
            Ok(()) | Err(_) => {}
        }
    }
    drop(held);
    Ok(())
}

/// Locked by the process that has the log open.
pub(crate) const LOCK_FILE: &str = "LOCK";

/// Keeps every other process from opening the log in the data directory `dir`.
pub(crate) fn lock(vfs: &dyn Vfs, dir: &Path) -> Result<Box<dyn VfsLock>, DataDirError> {
    let wal = dir.join("wal");
    vfs.create_dir_all(&wal).map_err(DataDirError::io("make", &wal))?;
    let lock = wal.join(LOCK_FILE);
    match vfs.lock(&lock) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(DataDirError::InUse(dir.to_owned()))
        }
        locked => locked.map_err(DataDirError::io("lock", &lock)),
    }
}

/// Turns a failure to open the log in `data_dir` into an error for the operator.
pub fn log_unopened(error: LogError, data_dir: &Path) -> DataDirError {
    if matches!(&error, LogError::Io { source, .. } if source.kind() == io::ErrorKind::WouldBlock) {
        return DataDirError::InUse(data_dir.to_owned());
    }
    DataDirError::log("open the log")(error)
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use quorate_node::PeerInfo;
    use quorate_raft::Term;
    use quorate_storage::{Wal, WalConfig};
    use quorate_test_support::sweep;
    use quorate_vfs::{BadSectorVfs, CrashStyle, Faults, MemoryVfs};

    use super::*;
    use crate::{Damage, is_damage};
    use crate::{
        SYSTEM_GROUP,
        testing::{ME, SteppedProcess, TWO},
    };

    const NEW: NodeId = NodeId(99);

    /// The directory of a member that has admitted a peer and has been leader.
    fn used() -> (MemoryVfs, Arc<dyn Vfs>) {
        let vfs = MemoryVfs::new();
        drop(SteppedProcess::start(&vfs));
        let process = SteppedProcess::start_with(&vfs, true);
        let peer_info = PeerInfo { directory: DirectoryId(5), command_version: 2 };
        process.host.admits(TWO, peer_info);
        drop(process);
        let disk = Arc::new(vfs.clone());
        (vfs, disk)
    }

    fn successor(recovered: &RecoveredIdentity) -> Identity {
        let mut identity = recovered.identity.clone();
        identity.members.remove(&ME);
        Identity { me: NEW, ..identity }
    }

    #[test]
    fn identity_is_recovered_without_opening_the_log() {
        let (vfs, disk) = used();
        let data = Path::new("data");
        let recovered = RecoveredIdentity::find(&disk, data).unwrap();
        let running = SteppedProcess::start(&vfs);
        let refused =
            recovered.leave_to(successor(&recovered), &disk, data).unwrap_err().to_string();
        assert!(refused.contains("in use"), "{refused}");
        drop(running);
        let stale = RecoveredIdentity { identity: successor(&recovered), ..recovered.clone() };
        let refused = stale.leave_to(successor(&recovered), &disk, data).unwrap_err().to_string();
        assert!(refused.contains("now belongs to another member"), "{refused}");
        assert_eq!(recovered.identity.me, ME);
        for gone in ["identity", "members"] {
            let copy = vfs.crashed_copy(CrashStyle::KeepAll, 0);
            copy.remove(&data.join(gone)).unwrap();
            let copy: Arc<dyn Vfs> = Arc::new(copy);
            assert_eq!(RecoveredIdentity::find(&copy, data), None, "{gone}");
        }
    }

    #[test]
    fn damage_is_recognized_through_typed_errors() {
        let is_damaged = |error: DataDirError| is_damage(&crate::StartError::from(error).into());
        let corrupt =
            LogError::Corrupt { location: "wal".into(), offset: 8, what: "checksum".into() };
        assert!(is_damaged(log_unopened(corrupt, Path::new("data"))));
        assert!(!is_damaged(DataDirError::InUse("data".into())));
    }

    #[test]
    fn unreadable_sector_in_any_file_is_damage() {
        let (vfs, _) = used();
        let data = Path::new("data");
        let spoilt = |path: &Path| -> Arc<dyn Vfs> {
            let copy = vfs.crashed_copy(CrashStyle::KeepAll, 0);
            Arc::new(BadSectorVfs::new(Arc::new(copy), path, 1))
        };
        for name in ["identity", "members"] {
            let error = owner(&spoilt(&data.join(name)), data).unwrap_err();
            assert!(error.to_string().contains("corrupt at offset"), "{error}");
        }
        let wal = data.join("wal");
        let names = vfs.list(&wal).unwrap();
        let first = names.iter().find(|name| name.contains(".wal")).unwrap();
        for name in [first.as_str(), "marks"] {
            let opened = Wal::open(spoilt(&wal.join(name)), &wal, WalConfig::default());
            let damage = Damage::of(&opened.map(drop).unwrap_err().into());
            assert_eq!(damage, Some(Damage::Unreadable(wal.join(name))));
        }
    }

    /// The new member inherits no vote or peer from the old one, and an interrupted start is
    /// completed.
    #[test]
    fn a_power_cut_leaves_the_old_member_or_the_new_one() {
        let data = Path::new("data");
        for cut in sweep(0.., 7) {
            let (vfs, disk) = used();
            let recovered = RecoveredIdentity::find(&disk, data).unwrap();
            vfs.crash(CrashStyle::KeepAll, 0);
            vfs.set_faults(Faults { power_off_at_call: Some(cut), ..Faults::default() });
            let begun = catch_unwind(AssertUnwindSafe(|| {
                recovered.leave_to(successor(&recovered), &disk, data).unwrap();
                drop(SteppedProcess::start(&vfs));
            }));
            vfs.crash(CrashStyle::LoseAll, cut);
            let process = SteppedProcess::start(&vfs);
            let me = process.host.identity.me;
            let term = process.raft.view(SYSTEM_GROUP).unwrap().term;
            let remembers = (process.host.admission.has_met(), term > Term(0));
            assert_eq!(remembers, (me == ME, me == ME), "cut at call {cut}: {me}");
            if begun.is_ok() {
                assert_eq!(me, NEW);
                return;
            }
        }
    }
}
