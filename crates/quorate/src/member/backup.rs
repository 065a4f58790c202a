//! Backups of many groups, and of a group without a majority.

use std::{collections::BTreeMap, fs, path::Path, sync::Arc};

use anyhow::{Context, ensure};
use quorate_host::SYSTEM_GROUP;
use quorate_raft::{GroupId, Index};
use quorate_vfs::{RealVfs, Vfs};

use super::Member;
use crate::{
    BoxError, Error, FatalError, StateMachine,
    process::{AnyState, Process, ReplicaPhase},
    replicated::Change,
    startup::backup_file,
};

impl<M: StateMachine> Member<M> {
    /// Writes a [backup](Self::backup) of every group into the new directory `dir`, for
    /// [`Start::Restore`](crate::Start::Restore). Returns each group's index. Each
    /// holds everything that was acknowledged before this call; groups have no common order, so
    /// they are not of one instant.
    ///
    /// It waits for groups that [the factory](crate::Config::groups) is about to open.
    /// It writes all or nothing. [`backup_each`](Self::backup_each) writes what it can.
    ///
    /// # Errors
    /// Those of `backup`; `dir` exists; a group is not open here, or was created meanwhile.
    ///
    /// # Cancel safety
    /// A backup that has begun goes on. `dir` appears only when it is complete and durable.
    pub async fn backup_all(&self, dir: impl AsRef<Path>) -> Result<BTreeMap<u64, u64>, BoxError> {
        let process = Arc::clone(self.process());
        let dir = dir.as_ref().to_owned();
        process.first.barrier().await?;
        // A restored or forced cluster lists its predecessor's groups until its first change.
        if process.records().is_none() && !process.first.records.load().groups.is_empty() {
            self.change(|| Ok(Change::Promote(self.id()))).await?;
        }
        process.until_confirmed().await;
        let mut states = BTreeMap::new();
        for (id, state) in self.current_states().await {
            let state = state.map_err(|error| {
                FatalError::new(anyhow::Error::new(error).context(format!(
                    "group {id} cannot be backed up here (`Member::backup_each` writes the others, \
                     and the files of several members can be gathered in one directory)"
                )))
            })?;
            states.insert(GroupId(id), state);
        }
        let written = self.process().beside("backup", move || write_all(&process, &states, &dir));
        Ok(written.await.map_err(FatalError::new)?)
    }

    /// Writes a [backup](Self::backup) of each group into `dir`, as `group-ID`, and returns each
    /// one's index or error. A group that is elsewhere, has failed or has no majority keeps no
    /// other from being written. The files of several members may be gathered for a restore.
    ///
    /// # Errors
    /// The directory cannot be created.
    ///
    /// # Cancel safety
    /// As [`backup`](Self::backup), for each file.
    pub async fn backup_each(
        &self,
        dir: impl AsRef<Path>,
    ) -> Result<BTreeMap<u64, Result<u64, BoxError>>, BoxError> {
        // Group 0 may have no majority either, and its error is then among the results.
        if self.process().first.barrier().await.is_ok() {
            self.process().until_confirmed().await;
        }
        let states = self.current_states().await;
        let dir = dir.as_ref().to_owned();
        let call = self.process().draw()?;
        let write = move || {
            RealVfs.create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
            let write = |id, state: Result<Arc<dyn AnyState>, Error>| -> Result<u64, BoxError> {
                Ok(state?
                    .back_up(Index(0), &backup_file(&dir, GroupId(id)), call)
                    .map_err(FatalError::new)?)
            };
            Ok(states.into_iter().map(|(id, state)| (id, write(id, state))).collect())
        };
        Ok(self.process().beside("backup", write).await.map_err(FatalError::new)?)
    }

    /// As [`backup`](Self::backup), without a majority: of the state here, and the commands that
    /// follow it in this member's log. It lacks those that never reached this member, and may have
    /// some that were never committed. It is for [`Recovery::LostMajority`](crate::Recovery).
    /// It waits, without a timeout, for a state machine that is stalled.
    ///
    /// # Errors
    /// This replica is empty, has left its group, or is still to be filled; the state machine
    /// fails, or the file cannot be written.
    pub async fn backup_stale(&self, path: impl AsRef<Path>) -> Result<u64, BoxError> {
        let process = self.process();
        let group = &self.0.state.group;
        self.replay_records().await?;
        let seen = group.inspect().await?;
        let is_in = seen.voters.contains(&group.replica.id()) || group.is_member();
        let records = process.records_or_seed();
        let is_outdated = records.was_outside(self.group(), self.id())
            || process.is_superseded(&records, group)
            || seen.last < records.lineage(self.group()).floor;
        if !is_in || is_outdated || group.store.past_base(seen.last.index.0) == 0 {
            return Err(format!(
                "the replica of group {} here may be empty or outdated: take the backup at a \
                 member that had the group when it last ran. If none is left, call \
                 `Member::backup_outdated`",
                self.group()
            )
            .into());
        }
        self.backup_outdated(path).await
    }

    /// Waits until the records are as new as this member can make them, with or without a majority.
    async fn replay_records(&self) -> Result<(), Error> {
        let process = self.process();
        let seen = self.process().first.inspect().await?;
        let has = |index: u64| (process.first.replica.status.applied() >= index).then_some(());
        process.until(process.config.call_timeout(), || has(seen.commit.0)).await?;
        let election = process.config.election_timeout.saturating_mul(3);
        let _ = process.until(election, || has(seen.last.index.0)).await;
        Ok(())
    }

    /// As [`backup_stale`](Self::backup_stale), of a replica that may be empty or long outdated.
    /// A restore of it gives up all later commands.
    ///
    /// # Errors
    /// The state machine fails, or the file cannot be written.
    pub async fn backup_outdated(&self, path: impl AsRef<Path>) -> Result<u64, BoxError> {
        let state = Arc::clone(&self.0.state);
        let path = path.as_ref().to_owned();
        let last = state.group.inspect().await?.durable;
        let write = move || state.back_up(last, &path, 0);
        Ok(self.process().beside("backup", write).await.map_err(FatalError::new)?)
    }

    /// Waits until the factory has opened each group that is placed here, or has failed to, for the
    /// request timeout at most.
    async fn until_groups_are_opened(&self) {
        let process = self.process();
        let look = || {
            let records = process.records_or_seed();
            let is_due = |&id: &u64| {
                let is_opening = match process.living(id) {
                    Some(group) => {
                        !group.is_open() && !matches!(group.phase(), ReplicaPhase::Failed { .. })
                    }
                    None => process.creation_failure(id).is_none(),
                };
                is_opening && records.places(id, self.id()) && process.needs_replica(&records, id)
            };
            (!records.groups.keys().any(is_due)).then_some(())
        };
        if self.check_factory().is_ok() {
            // A group that is still closed gets an error of its own.
            let _ = process.until(process.config.call_timeout(), look).await;
        }
    }

    /// Each group's state, once it has all that was acknowledged. The groups wait side by side.
    async fn current_states(&self) -> BTreeMap<u64, Result<Arc<dyn AnyState>, Error>> {
        self.until_groups_are_opened().await;
        let process = self.process();
        let records = self.process().records_or_seed();
        let find = |&id: &u64| {
            let group = process.living(id).filter(|_| records.places(id, self.id()));
            (
                id,
                if records.is_lost(id) {
                    Err(Error::GroupLost)
                } else {
                    group.ok_or(Error::NotHere)
                },
            )
        };
        let groups: Vec<_> = records.groups.keys().chain(&[0]).map(find).collect();
        let mut barriers = Vec::new();
        let mut states = BTreeMap::new();
        for (id, group) in &groups {
            match group {
                // A later state machine might not have caught up when the barrier ends.
                Ok(group) => barriers.push((*id, group.open_state(), group.begin_barrier())),
                Err(error) => drop(states.insert(*id, Err(*error))),
            }
        }
        for (id, state, barrier) in barriers {
            states.insert(id, barrier.await.and_then(|()| state.ok_or(Error::NotHere)));
        }
        states
    }
}

fn write_all(
    process: &Process,
    states: &BTreeMap<GroupId, Arc<dyn AnyState>>,
    dir: &Path,
) -> anyhow::Result<BTreeMap<u64, u64>> {
    ensure!(!dir.try_exists()?, "{} exists: name a new directory", dir.display());
    let call = process.draw()?;
    let draft = dir.with_added_extension(format!("{call:016x}.partial"));
    ensure!(draft != dir, "{} does not name a new directory", dir.display());
    let write = || {
        RealVfs.create_dir_all(&draft)?;
        let mut indexes = BTreeMap::new();
        for (id, state) in states {
            indexes.insert(id.0, state.back_up(Index(0), &backup_file(&draft, *id), call)?);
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
