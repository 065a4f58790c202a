//! A member's part in [recoveries](crate::replicated::RestoreChange), its own and those of peers.
//!
//! The caller asks every running member to copy its replica, tries the backup in a state machine,
//! and stores it. What follows the switch needs no caller: it is carried out from the records.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use anyhow::{Context, ensure};
use quorate_host::nanoseconds;
use quorate_node::Scope;
use quorate_raft::{GroupId, Mono, NodeId};
use quorate_vfs::{Open, write_durably};

use super::{
    Process, ReplicaPhase,
    retirement::{Copying, Purpose},
    spare::Cover,
};
use crate::{
    FatalError,
    codec::{Decoder, Encoder},
    command::Command,
    replicated::{Change, OVERTAKEN, Origin, Provenance, Records, RestoreChange, loading},
    snapshot::{self, SnapshotFile, set_aside},
    startup::GroupBackup,
};

/// A question whose work has not ended is answered after this time, so that its caller asks again.
const ANSWER_WITHIN_NS: u64 = 200_000_000;

/// How far a member has come with its part in a recovery or a removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Done,
    /// Its records do not have the call. It has applied group 0 up to this index.
    Behind(u64),
    Busy,
    Failed(String),
}

impl Progress {
    fn encode(&self) -> Vec<u8> {
        Encoder::collect(|to| match self {
            Self::Done => to.u8(0),
            Self::Behind(applied) => to.u8(1).u64(*applied),
            Self::Busy => to.u8(2),
            Self::Failed(why) => to.u8(3).bytes(why),
        })
    }

    pub(crate) fn decode(reply: &[u8]) -> Option<Self> {
        Decoder::whole(reply, |from| {
            Some(match from.u8()? {
                0 => Self::Done,
                1 => Self::Behind(from.u64()?),
                2 => Self::Busy,
                3 => Self::Failed(from.text()?),
                _ => return None,
            })
        })
    }

    fn of<T>(outcome: Option<Result<T, FatalError>>) -> Self {
        outcome.map_or(Self::Busy, |it| {
            it.map_or_else(|e| Self::Failed(e.to_string()), |_| Self::Done)
        })
    }
}

/// A peer's question that waits for its answer.
pub(super) struct Asked {
    pub(super) purpose: Purpose,
    pub(super) since: Mono,
    pub(super) reply: Box<dyn FnOnce(Vec<u8>) + Send>,
}

/// The recoveries that are under way here.
#[derive(Default)]
pub(super) struct Restores {
    /// The numbers of this member's calls that have not ended.
    calls: BTreeSet<u64>,
    /// The groups for which a job tries a backup. No other state machine is made meanwhile.
    trying: BTreeSet<GroupId>,
    /// The groups and calls of the staged snapshots.
    staged: BTreeSet<(GroupId, u64)>,
    /// The last question of each node about each group.
    asked: BTreeMap<(NodeId, GroupId), Asked>,
    /// When holds without a caller may next be released.
    release_at: Mono,
}

impl std::fmt::Debug for Restores {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Restores").field("calls", &self.calls).finish_non_exhaustive()
    }
}

/// A guard that keeps this member from releasing the hold of a call.
#[derive(Debug)]
pub(crate) struct LiveCall<'p> {
    process: &'p Process,
    pub(crate) number: u64,
}

impl Drop for LiveCall<'_> {
    fn drop(&mut self) {
        self.process.restores.lock().calls.remove(&self.number);
        self.process.news.wake_ticker();
    }
}

/// A guard that lasts as long as a trial.
struct Trying<'p>(&'p Process, GroupId);

impl Drop for Trying<'_> {
    fn drop(&mut self) {
        self.0.restores.lock().trying.remove(&self.1);
        self.0.news.wake_ticker();
    }
}

impl Process {
    pub(crate) fn begin_call(&self, number: u64) -> LiveCall<'_> {
        self.restores.lock().calls.insert(number);
        LiveCall { process: self, number }
    }

    pub(super) fn is_trying(&self, group: GroupId) -> bool {
        self.restores.lock().trying.contains(&group)
    }

    pub(super) fn has_staged(&self) -> bool {
        !self.restores.lock().staged.is_empty()
    }

    /// Lists the snapshots that earlier runs have staged.
    pub(crate) fn find_staged(&self) -> anyhow::Result<()> {
        self.restores.lock().staged = snapshot::find_staged(&self.host)?;
        Ok(())
    }

    /// Keeps a question for the next tick.
    pub(super) fn take_question(&self, from: NodeId, group: GroupId, asked: Asked) {
        self.restores.lock().asked.insert((from, group), asked);
        self.news.wake_ticker();
    }

    /// One tick's work on recoveries. The fence has seen `records`.
    pub(super) fn tend_restores(self: &Arc<Self>, records: &Records) {
        let now = self.host.clock.now();
        let all = std::mem::take(&mut self.restores.lock().asked);
        for ((from, id), asked) in all {
            let progress = self.progress(records, id, asked.purpose);
            let is_final = matches!(progress, Progress::Done | Progress::Failed(_));
            if is_final || now.since(asked.since) >= ANSWER_WITHIN_NS {
                (asked.reply)(progress.encode());
            } else {
                self.restores.lock().asked.entry((from, id)).or_insert(asked);
            }
        }
        self.release_orphans(records, now);
        self.drop_staged();
    }

    pub(super) fn progress(
        self: &Arc<Self>,
        records: &Records,
        id: GroupId,
        purpose: Purpose,
    ) -> Progress {
        if let Purpose::Recovery(call) = purpose {
            if let Some(origin) = records.restored_by(id.0, call) {
                return self.progress_after_switch(records, id, origin);
            } else if !records.is_held_by(id.0, call) {
                return Progress::Behind(self.first.replica.status.applied());
            }
        }
        if self.is_trying(id) || self.is_creating(id.0) {
            return Progress::Busy;
        }
        let Some(group) = self.group(id) else { return Progress::Done };
        // Records from a peer may be keeping the fence open for another tick.
        if records.holds.contains_key(&id.0) && !group.is_fenced() {
            return Progress::Busy;
        }
        let purpose = self.end_of(records, &group).map_or(purpose, Purpose::End);
        Progress::of(self.copy_for(&group, purpose))
    }

    /// The node that has the backup is done when the group serves, and any other when its old
    /// replica is set aside.
    fn progress_after_switch(&self, records: &Records, id: GroupId, origin: &Origin) -> Progress {
        let is_first = origin.node == self.host.identity.me && records.places(id.0, self.config.me);
        let has_old = self.group(id).is_some_and(|it| self.is_superseded(records, &it));
        if !is_first && !has_old {
            return Progress::Done;
        }
        if let Some(error) = self.creation_failure(id.0) {
            return Progress::Failed(error.to_string());
        }
        let Some(group) = self.group(id) else {
            return if is_first { Progress::Busy } else { Progress::Done };
        };
        let is_done = if self.is_superseded(records, &group) {
            !is_first && matches!(*group.copying.lock(), Copying::Done(Purpose::End(_), _))
        } else if let ReplicaPhase::Failed { error, .. } = group.phase() {
            return Progress::Failed(error.to_string());
        } else if self.config.groups.factory.is_some() {
            group.is_open() && group.replica.status.applied() > origin.base && !group.is_fenced()
        } else {
            // The program opens the group itself.
            group.replica.status.commit() > origin.base
        };
        if is_done { Progress::Done } else { Progress::Busy }
    }

    /// Lets the old replicas of a group go on, if the call that holds it was cancelled, or its
    /// member has restarted or is down.
    fn release_orphans(&self, records: &Records, now: Mono) {
        let mut restores = self.restores.lock();
        if records.holds.is_empty() || now < restores.release_at {
            return;
        }
        let calls = restores.calls.clone();
        let leads = self.first.replica.status.leads().is_some();
        let mut orphans = records.holds.clone();
        orphans.retain(|_, hold| {
            if hold.node == self.host.identity.me {
                return !calls.contains(&hold.call);
            }
            leads && self.is_down(hold.node)
        });
        if !orphans.is_empty() {
            restores.release_at = now.after(nanoseconds(self.config.heartbeat_interval));
        }
        drop(restores);
        for (id, hold) in orphans {
            let release = Change::Restore(id, RestoreChange::Release { call: hold.call });
            self.first.propose(
                &Command::Change(self.seed().into(), release),
                Scope::Anywhere,
                None,
            );
        }
    }

    /// Removes the staged snapshots that no replica can come to need. A file is staged only after
    /// its hold was applied here, so records that were read since the start have that hold.
    fn drop_staged(self: &Arc<Self>) {
        if !self.has_staged() || !self.has_read_records() {
            return;
        }
        let mut restores = self.restores.lock();
        let records = self.records().unwrap_or_default();
        let is_needed = |(id, call): &(GroupId, u64)| {
            let origin = records.origin_on(id.0, self.host.identity.me);
            let is_awaited = origin.is_some_and(|origin| {
                let group = self.group(*id).filter(|group| self.is_current(&records, group));
                origin.call == *call
                    && group.is_none_or(|it| it.replica.status.commit() <= origin.base)
            });
            is_awaited || records.is_held_by(id.0, *call) || restores.trying.contains(id)
        };
        let spare: Vec<_> = restores.staged.iter().copied().filter(|it| !is_needed(it)).collect();
        restores.staged.retain(|staged| !spare.contains(staged));
        drop(restores);
        for (id, call) in spare {
            self.in_job("delete-group", move |this| {
                // The next start finds a file that stays.
                let _ = this.host.vfs.remove(&snapshot::staged_path(&this.host, id, call));
            });
        }
    }

    /// Stores `backup` for the recovery `call`, and checks that a state machine takes it. Returns
    /// the index with which the next timeline begins. It blocks.
    pub(crate) fn stage(
        &self,
        id: GroupId,
        call: u64,
        backup: &GroupBackup,
    ) -> anyhow::Result<u64> {
        let _running = self.hold()?;
        let mut restores = self.restores.lock();
        ensure!(self.records_or_seed().is_held_by(id.0, call), OVERTAKEN);
        ensure!(restores.trying.insert(id), OVERTAKEN);
        restores.staged.insert((id, call));
        drop(restores);
        let _trying = Trying(self, id);
        let file = backup.stage(self, &snapshot::staged_path(&self.host, id, call))?;
        if self.config.groups.factory.is_some() {
            let continues = backup.continues(id.0, &self.records_or_seed());
            self.try_backup(id, &file, continues).context("the trial of the backup has failed")?;
        }
        Ok(file.head.applied.index.0)
    }

    /// A state machine on disk has one place for each group, so the trial displaces the old state.
    /// [`Self::make_machine`] puts that back, unless the switch has ended its replica by then.
    /// `continues` says that the file has the log from which that state was made.
    fn try_backup(&self, id: GroupId, file: &SnapshotFile, continues: bool) -> anyhow::Result<()> {
        // An expiry that has begun may have a state machine open.
        drop(self.deleting.lock());
        let owner = Provenance::owner(self, id);
        let displaced = snapshot::displaced_path(&self.host, id);
        let marker = self.host.vfs.open(&displaced, Open::Read);
        let is_of_trial = marker.and_then(|it| it.size_bytes()).is_ok_and(|size| size == 0);
        let group = self.group(id);
        let copy = group.as_ref().and_then(|it| {
            let Copying::Done(_, path) = &*it.copying.lock() else { return None };
            path.clone()
        });
        let copy = copy.map(|path| set_aside::open(&self.host, &path)).transpose()?;
        let cover = |owner| match (&group, copy.as_ref().and_then(SnapshotFile::reach)) {
            _ if is_of_trial => Cover::Leftover,
            (Some(group), Some(last)) => self.cover(group, owner, last),
            (Some(_), None) => Cover::Nothing,
            (None, _) => self.cover_without_replica(id),
        };
        let mut machine = self.make_machine(id)?;
        let Some(index) = self.check_spare(id, &mut *machine, cover)? else {
            return machine.try_file(id, file);
        };
        let own = group.as_ref().and_then(|it| it.store.later_file());
        let kept = match copy.filter(|it| it.has_state) {
            _ if own.is_some_and(|own| own.has_state) => None,
            Some(copy) => Some(copy.path),
            None if index > 0 => None,
            None => Some(self.keep_overwritten(id, machine.freeze(id, 0, 0)?)?),
        };
        match kept {
            Some(path) => snapshot::link(&self.host, &path, &displaced)?,
            // The replica's snapshot and log can make it again, or there is no replica.
            None => write_durably(&*self.host.vfs, &displaced, &[])?,
        }
        if index > 0 && !file.has_state {
            drop(machine);
            self.delete_state(id.0)?;
            machine = self.call_factory(id)?;
            // The commands would be added to a state that they have not made.
            let index = machine.position(owner).map_or(0, |(index, _)| index);
            let is_start = continues && group.is_some() && !is_of_trial;
            ensure!(index == 0 || is_start, loading::not_empty(id, index));
        }
        machine.try_file(id, file)
    }

    /// Makes the staged snapshot that of the replica which is to begin from it.
    pub(super) fn place_staged(&self, records: &Records, id: GroupId) -> anyhow::Result<()> {
        let me = self.host.identity.me;
        let Some(origin) = records.origin_on(id.0, me) else { return Ok(()) };
        let staged = snapshot::staged_path(&self.host, id, origin.call);
        let placed =
            snapshot::link(&self.host, &staged, &snapshot::path(&self.config.data_dir, me, id));
        placed.context("the group's backup is missing: repeat the call with `Recovery::RollBack`")
    }
}
