//! Adds, rewinds and removes groups while the process runs.

use std::sync::Arc;

use quorate_node::{GroupLog, GroupStart, NodeIo, ProposeError};
use quorate_raft::{GroupId, HardState, Index, IoToken, Mono, SnapshotMeta};

use super::RaftLoop;
use crate::{
    Error,
    datadir::{SYSTEM_GROUP, group_files},
    host::{ApplyInput, NewGroup, RaftInput},
    oneshot::WakeBatch,
    requests::Waiter,
};

impl RaftLoop {
    /// The payload bytes in the log of `group`, up to the index `upto`.
    pub fn log_bytes(&self, group: GroupId, upto: Index) -> u64 {
        self.node.core(group).map_or(0, |core| {
            let view = core.view();
            core.log_bytes(view.compacted.index, upto.clamp(view.compacted.index, view.last.index))
        })
    }

    /// Adds a group. If that fails, its pending proposals fail too.
    pub(super) fn add_group(&mut self, now: Mono, new: NewGroup) -> Result<(), Error> {
        let replica = Arc::clone(&new.replica);
        let added = self.try_add(now, new);
        let is_here =
            self.replicas.get(&replica.group).is_some_and(|one| Arc::ptr_eq(one, &replica));
        if !is_here {
            replica.unanswered.stop(ProposeError::NoGroup.into());
        }
        added
    }

    /// A group's first record in the log is its membership.
    fn try_add(&mut self, now: Mono, new: NewGroup) -> Result<(), Error> {
        let NewGroup { replica, config, applied } = new;
        let group = replica.group;
        let membership = replica.first_membership.clone();
        self.host.replicas.check_free(group)?;
        let base = SnapshotMeta { last: applied, membership: membership.clone() };
        let hard_state = HardState { term: applied.term, vote: None, commit: applied.index };
        let has_state = applied.index.0 > 0;
        let start = GroupStart {
            group,
            log: GroupLog { hard_state, base: has_state.then(|| base.clone()), entries: vec![] },
            memberships: Vec::new(),
            applied,
            installed: None,
            first_membership: membership,
            config,
        };
        self.node.add_member(start, replica.id, now, self.seed).map_err(|_| Error::Exists)?;
        if has_state {
            // The core's own tokens begin at 1, and the state is in place already.
            let install = NodeIo::Install { group, token: IoToken(0), hard_state, snapshot: base };
            self.log.stage(&mut vec![install]);
            self.log.installed(group);
        } else {
            self.effects.io.push(NodeIo::Compacted { group, base });
        }
        self.host.replicas.insert(&replica);
        self.active.note(&replica, &self.node);
        self.replicas.insert(group, replica);
        tracing::info!(group = group.0, "a group is started");
        Ok(())
    }

    /// Drops the input of a group's earlier apply loop, except a snapshot that waits for its
    /// install, and has the node hand over the entries after `applied`.
    pub(super) fn rewind(
        &mut self,
        now: Mono,
        group: GroupId,
        applied: Index,
    ) -> Result<(), Error> {
        let replica = self.replicas.get(&group).ok_or(ProposeError::NoGroup)?;
        let mut inputs = Vec::new();
        replica.apply.take(&mut inputs);
        for install in inputs.into_iter().filter(|it| matches!(it, ApplyInput::Install(_))) {
            replica.apply.put(install);
        }
        replica.status.set_applied(applied.0);
        self.node.rewind(now, group, applied, &mut self.log, &mut self.effects);
        self.active.forget(group);
        self.active.note(replica, &self.node);
        Ok(())
    }

    /// Begins to remove a group. A job first writes its tombstone, since a new group with this id
    /// would vote again in this one's terms. The group runs until then, and stays if the disk is
    /// full.
    pub(super) fn remove_group(&mut self, group: GroupId, waiter: Waiter<()>) {
        if let Some(waiting) = self.removing.get_mut(&group) {
            return waiting.push(waiter);
        }
        if group == SYSTEM_GROUP || !self.replicas.contains_key(&group) {
            let is_first = group == SYSTEM_GROUP;
            let refused = if is_first { Error::First } else { ProposeError::NoGroup.into() };
            return waiter.give(Err(refused), &mut WakeBatch::default());
        }
        self.removing.insert(group, vec![waiter]);
        let host = Arc::clone(&self.host);
        let retire = move || {
            let retired = group_files::retire(&*host.vfs, &host.config.data_dir, group);
            host.raft.put(RaftInput::Retired(group, retired.map_err(Into::into)));
        };
        if let Err(error) = self.host.jobs.run("retire", Box::new(retire)) {
            self.host.raft.put(RaftInput::Retired(group, Err(error.into())));
        }
    }

    /// Continues a removal once the tombstone is durable: the log forgets the group, and its apply
    /// loop ends. If the tombstone failed, the group stays.
    pub(super) fn retired(&mut self, group: GroupId, outcome: anyhow::Result<()>) {
        if let Err(error) = outcome {
            tracing::error!(
                group = group.0,
                error = format!("{error:#}"),
                "failed to remove a group"
            );
            return self.end_removal(group, Err(Error::Disk));
        }
        let Some(replica) = self.replicas.remove(&group) else { return };
        self.node.remove_group(group, &mut self.effects);
        self.host.replicas.remove(group);
        self.active.forget(group);
        replica.unanswered.stop(ProposeError::GroupRemoved.into());
        replica.status.end(self.host.clock.now());
        replica.stop_apply();
        tracing::info!(group = group.0, "a group is removed");
    }

    /// Answers the waiters of a group's removal.
    pub(super) fn end_removal(&mut self, group: GroupId, outcome: Result<(), Error>) {
        for waiter in self.removing.remove(&group).into_iter().flatten() {
            waiter.give(outcome, &mut WakeBatch::default());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, path::Path, time::Duration};

    use quorate_node::GroupConfig;
    use quorate_vfs::{CrashStyle, Faults, MemoryVfs};

    use super::*;
    use crate::testing::{SteppedProcess, TWO, TestGroup};

    const SEVEN: GroupId = GroupId(7);

    /// Why this group cannot be created.
    fn refusal(process: &SteppedProcess, group: GroupId) -> Option<Error> {
        process.host.make_state(group).unwrap_err().downcast_ref().copied()
    }

    /// Why its files cannot be removed.
    fn keeps(process: &SteppedProcess, group: GroupId) -> Option<Error> {
        process.host.remove_state(group).unwrap_err().downcast_ref().copied()
    }

    fn has_state(vfs: &MemoryVfs, dir: &str) -> bool {
        vfs.content(&Path::new("data").join(dir).join("state")).is_some()
    }

    /// A process with group 7 besides the first.
    fn with_seven(vfs: &MemoryVfs) -> SteppedProcess {
        let mut process = SteppedProcess::start(vfs);
        process.add(SEVEN);
        process.turn();
        process
    }

    #[test]
    fn group_being_created_keeps_its_files() {
        let vfs = MemoryVfs::new();
        let mut process = SteppedProcess::start(&vfs);
        let heard = process.add(SEVEN);
        let in_use = Some(Error::InUse);
        assert_eq!((refusal(&process, SEVEN), keeps(&process, SEVEN)), (in_use, in_use));
        process.turn();
        assert_eq!((*heard.lock(), refusal(&process, SEVEN)), (Some(Ok(())), Some(Error::Exists)));
        assert!(has_state(&vfs, "groups/7"));
    }

    #[test]
    fn id_of_a_removed_group_is_never_reused() {
        let vfs = MemoryVfs::new();
        let mut process = with_seven(&vfs);
        let heard = process.remove(SEVEN);
        let here = Some(Error::Exists);
        for _ in 0..2 {
            process.raft.round().unwrap();
            assert_eq!((*heard.lock(), refusal(&process, SEVEN)), (None, here));
            assert_eq!(keeps(&process, SEVEN), here, "the log has not forgotten it");
            process.env.jobs.begin();
        }
        process.turn();
        assert_eq!((*heard.lock(), refusal(&process, SEVEN)), (Some(Ok(())), Some(Error::Removed)));

        let old = process.groups.pop().unwrap();
        let (again, waiter) = crate::testing::listen();
        process.host.add_group(Arc::clone(&old.replica), GroupConfig::default(), waiter);
        process.turn();
        assert_eq!(*again.lock(), Some(Err(Error::Removed)));
        assert_eq!(keeps(&process, SEVEN), Some(Error::InUse), "its apply side has not ended");
        assert!(has_state(&vfs, "groups/7"));
        drop(old);
        process.host.remove_state(SEVEN).unwrap();
        assert!(!has_state(&vfs, "groups/7"));
        assert_eq!(refusal(&process, SEVEN), Some(Error::Removed));
        for style in CrashStyle::ALL {
            let process = SteppedProcess::start(&vfs.crashed_copy(style, 1));
            assert_eq!(refusal(&process, SEVEN), Some(Error::Removed), "{style:?}");
        }
    }

    #[test]
    fn closed_replica_does_not_pin_its_files() {
        let vfs = MemoryVfs::new();
        let mut process = with_seven(&vfs);
        process.remove(SEVEN);
        process.turn();
        let TestGroup { replica: of_a_job, engine, .. } = process.groups.pop().unwrap();
        drop(engine);
        assert_eq!(keeps(&process, SEVEN), Some(Error::InUse));
        of_a_job.close();
        process.host.remove_state(SEVEN).unwrap();
        assert!(!has_state(&vfs, "groups/7"));
    }

    /// After a crash at any point, the group either runs as before or has a tombstone.
    #[test]
    fn a_crash_in_a_removal_frees_no_id() {
        let mut kept = 0;
        let mut spent = 0;
        for call in 0..12 {
            let vfs = MemoryVfs::new();
            let mut process = with_seven(&vfs);
            process.remove(SEVEN);
            process.raft.round().unwrap();
            vfs.set_faults(Faults { power_off_at_call: Some(call), ..Faults::default() });
            process.env.jobs.begin();
            process.raft.round().unwrap();
            process.log.round();
            for style in CrashStyle::ALL {
                let process = SteppedProcess::start(&vfs.crashed_copy(style, call));
                match refusal(&process, SEVEN) {
                    Some(Error::Exists) => kept += 1,
                    Some(Error::Removed) => spent += 1,
                    other => panic!("{call} {style:?}: {other:?}"),
                }
            }
        }
        assert!(kept > 0 && spent > 0, "{kept} {spent}");
    }

    /// A removal that was meant to free space must not end the process.
    #[test]
    fn group_stays_if_its_tombstone_cannot_be_written() {
        let vfs = MemoryVfs::new();
        let mut process = with_seven(&vfs);
        vfs.set_faults(Faults { no_new_files: true, ..Faults::default() });
        let heard = [process.remove(SEVEN), process.remove(SEVEN)];
        process.turn();
        assert_eq!(heard.map(|heard| *heard.lock()), [Some(Err(Error::Disk)); 2]);
        assert_eq!(refusal(&process, SEVEN), Some(Error::Exists));
        vfs.set_faults(Faults::default());
        let heard = process.remove(SEVEN);
        process.turn();
        assert_eq!(*heard.lock(), Some(Ok(())));
    }

    #[test]
    fn proposal_to_a_removed_group_fails() {
        let mut process = with_seven(&MemoryVfs::new());
        let before = process.groups.last().unwrap().propose();
        process.remove(SEVEN);
        process.turn();
        let after = process.groups.last().unwrap().propose();
        assert_eq!(*before.lock(), Some(Err(ProposeError::GroupRemoved.into())));
        assert_eq!(*after.lock(), Some(Err(ProposeError::NoGroup.into())));
    }

    #[test]
    fn unsent_message_is_reported_to_its_own_group() {
        let mut process = with_seven(&MemoryVfs::new());
        *process.env.wire.refuses.lock() = Some(SEVEN);
        // Both groups ask for votes.
        process.env.pass(Duration::from_mins(1));
        process.raft.round().unwrap();
        assert_eq!(process.raft.unsent, BTreeSet::from([(SEVEN, TWO)]));
    }

    #[test]
    fn unlogged_group_can_be_created_again_after_a_crash() {
        let vfs = MemoryVfs::new();
        let mut process = SteppedProcess::start(&vfs);
        process.add(SEVEN);
        for style in CrashStyle::ALL {
            let mut process = SteppedProcess::start(&vfs.crashed_copy(style, 1));
            let heard = process.add(SEVEN);
            process.turn();
            assert_eq!(*heard.lock(), Some(Ok(())), "{style:?}");
        }
    }

    #[test]
    fn first_group_cannot_be_removed() {
        let vfs = MemoryVfs::new();
        let mut process = SteppedProcess::start(&vfs);
        let heard = process.remove(SYSTEM_GROUP);
        process.turn();
        assert_eq!(*heard.lock(), Some(Err(Error::First)));
        assert!(process.host.remove_state(SYSTEM_GROUP).is_err());
        assert_eq!(refusal(&process, SYSTEM_GROUP), Some(Error::Exists));
        assert!(has_state(&vfs, "state"));
        drop(process);
        SteppedProcess::start(&vfs);
    }
}
