//! A backup of all groups.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::{Arc, Weak},
};

use anyhow::{Context, ensure};
use quorate_host::SYSTEM_GROUP;
use quorate_raft::GroupId;
use quorate_vfs::{RealVfs, Vfs};

use super::Member;
use crate::{
    BoxError, FatalError, StateMachine,
    process::{AnyState, Process},
    replicated::Change,
    startup::backup_file,
};

impl<M: StateMachine> Member<M> {
    /// Writes a [backup](Self::backup) of every group into the new directory `dir`, for
    /// [`Start::Restore`](crate::Start::Restore). Returns each group's index. Each
    /// holds everything that was acknowledged before this call; groups have no common order, so
    /// they are not of one instant.
    ///
    /// If no member holds all groups, gather their backups in one directory as `group-ID`.
    ///
    /// # Errors
    /// Those of `backup`; `dir` exists; a group is not open here, or was created meanwhile.
    ///
    /// # Cancel safety
    /// A backup that has begun goes on. `dir` appears only when it is complete and durable.
    pub async fn backup_all(&self, dir: impl AsRef<Path>) -> Result<BTreeMap<u64, u64>, BoxError> {
        let (process, dir) = (Arc::clone(self.process()), dir.as_ref().to_owned());
        process.first.barrier().await?;
        // A restored or forced cluster lists its predecessor's groups until its first change.
        if process.records().is_none() && !process.first.records.load().groups.is_empty() {
            self.change(|| Ok(Change::Promote(self.id()))).await?;
        }
        let mut states = BTreeMap::new();
        for (id, members) in self.groups() {
            let group = process.group(GroupId(id)).filter(|_| members.contains(&self.id()));
            let state = group.as_ref().and_then(|it| it.state.get().and_then(Weak::upgrade));
            let (group, state) = group.zip(state).ok_or_else(|| {
                format!(
                    "group {id} is not open on this member: open it, or gather the groups' backups \
                     in one directory as `group-ID`"
                )
            })?;
            group.barrier().await?;
            states.insert(GroupId(id), state);
        }
        let written = self.process().beside("backup", move || write_all(&process, &states, &dir));
        Ok(written.await.map_err(FatalError::new)?)
    }
}

fn write_all(
    process: &Process,
    states: &BTreeMap<GroupId, Arc<dyn AnyState>>,
    dir: &Path,
) -> anyhow::Result<BTreeMap<u64, u64>> {
    ensure!(!dir.try_exists()?, "{} exists: name a new directory", dir.display());
    let draft = dir.with_added_extension(format!("{:016x}.partial", process.draw()?));
    ensure!(draft != dir, "{} does not name a new directory", dir.display());
    let write = || {
        RealVfs.create_dir_all(&draft)?;
        let mut indexes = BTreeMap::new();
        for (id, state) in states {
            indexes.insert(id.0, state.back_up(&backup_file(&draft, *id))?);
            if *id == SYSTEM_GROUP {
                let listed = &process.records().unwrap_or_default().groups;
                let is_whole = listed.keys().all(|id| states.contains_key(&GroupId(*id)));
                ensure!(is_whole, "a group was created meanwhile: try again");
            }
        }
        RealVfs.rename(&draft, dir)?;
        RealVfs.sync_dir(&dir.join(".."))?;
        Ok(indexes)
    };
    let written = write().inspect_err(|_| drop(fs::remove_dir_all(&draft)));
    written.with_context(|| format!("write {}", dir.display()))
}
