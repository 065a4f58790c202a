//! What all groups of a process share: its disk and log, its clock, its way to the others, and the queue of its Raft side.

mod config;
mod inputs;
mod inspection;
mod membership_history;
mod peers;
mod registry;
mod replica;
mod status;
mod waker;

use std::{
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use anyhow::Context;
use parking_lot::Mutex;
use quorate_node::{GroupConfig, ProposeError};
use quorate_raft::GroupId;
use quorate_storage::vfs::Vfs;

pub use self::{
    config::HostConfig,
    inspection::Inspection,
    replica::{Parts, Replica},
    status::{Leadership, RaftStatus},
    waker::RaftWaker,
};
pub(crate) use self::{
    inputs::{ApplyInput, NewGroup, RaftInput},
    registry::Replicas,
    waker::InlineDriver,
};
use crate::{
    Error,
    bugs::Bug,
    datadir::{DataDirError, Identity, OpenState, group_files, open_state},
    env::{Clock, Jobs, Observed, Observer, Peers, Turns},
    log::LogQueue,
    oneshot::WakeBatch,
    peers::PeerAdmission,
    queue::{BlockingQueue, Queue, Source},
    requests::{Stopwatches, Waiter},
    snapshot::{SnapshotEnv, Snapshots},
};

/// What all groups of a process share.
#[derive(Debug)]
pub struct Host {
    /// The settings.
    pub config: HostConfig,
    /// Who this process is, and who the others are.
    pub identity: Identity,
    /// Its disk.
    pub vfs: Arc<dyn Vfs>,
    /// Its clock.
    pub clock: Clock,
    /// Where to work beside.
    pub jobs: Arc<dyn Jobs>,
    /// Where others get a turn.
    pub turns: Arc<dyn Turns>,
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) admission: PeerAdmission,
    pub(crate) raft: Queue<RaftInput>,
    /// Who drives the Raft side, if threads do.
    pub(crate) threads: OnceLock<Weak<dyn InlineDriver>>,
    pub(crate) log: Arc<LogQueue>,
    pub(crate) stopwatches: Arc<Stopwatches>,
    pub(crate) blocking: BlockingQueue,
    pub(crate) replicas: Replicas,
    /// One at a time makes or removes the state of a group.
    pub(crate) making: Mutex<()>,
    pub(crate) snapshot_env: SnapshotEnv,
}

impl Host {
    /// One of its groups.
    pub fn replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.replicas.get(group)
    }

    /// Opens the state of a group that is to be [added](Self::add_group): empty, whatever a crash has left of an earlier attempt.
    ///
    /// An id names one group for ever. One that was removed from this process, in this run or an earlier one, may have voted and
    /// acknowledged here; under its id this process would vote again, and what was acknowledged could be lost.
    ///
    /// # Errors
    /// [`Error::Exists`]: the group is here, as the first always is, or the log has not forgotten it yet. [`Error::Removed`]: it was
    /// removed. The state is in use: somebody else is making the group. The disk failed.
    pub fn make_state(&self, group: GroupId) -> anyhow::Result<OpenState> {
        self.create_state(group).map_err(DataDirError::into_anyhow)
    }

    pub(crate) fn create_state(&self, group: GroupId) -> Result<OpenState, DataDirError> {
        let _alone = self.making.lock();
        self.replicas.check_free(group).map_err(|source| DataDirError::Group {
            action: format!("make group {group}"),
            source,
        })?;
        group_files::make(&*self.vfs, &self.config.data_dir, group)?;
        open_state(&self.vfs, &group_files::state(&self.config.data_dir, group), self.config.engine)
    }

    /// Puts a group of `replica`'s members on this process, which has none with its id, and whose state is empty. The same is to be
    /// done on every other member. It is in the log before it promises anybody anything: after a restart the log
    /// [knows](crate::Opening::groups) it, unless it had done nothing yet.
    ///
    /// `waiter` hears when it is there, or that there is or was one of its id.
    pub fn add_group(&self, replica: Arc<Replica>, config: GroupConfig, waiter: Waiter<()>) {
        self.ask(RaftInput::Add(Box::new(NewGroup { replica, config }), waiter));
    }

    /// Takes a group from this process, for good: no other gets its id here. Whoever waits for it is answered, its apply side ends,
    /// and other members are left alone. The [first](crate::SYSTEM_GROUP) stays.
    ///
    /// `waiter` hears when the log has forgotten it durably, or that the disk can't note it: then the group stays. Its files may
    /// [go](Self::remove_state) afterwards, once the apply side has ended.
    pub fn remove_group(&self, group: GroupId, waiter: Waiter<()>) {
        self.ask(RaftInput::Remove(group, waiter));
    }

    /// Removes the files of a group that was [removed](Self::remove_group), whose apply side has ended and is dropped, and whose
    /// replica is [closed](Replica::close): a job may still hold that.
    ///
    /// # Errors
    /// [`Error::Exists`]: the group is here, or the log has not forgotten it yet. [`Error::InUse`]: its apply side is not dropped, its
    /// replica not closed, or a job uses the directory at this moment; trying again a little later helps. The disk failed. But for the
    /// last, nothing has changed.
    pub fn remove_state(&self, group: GroupId) -> anyhow::Result<()> {
        let _alone = self.making.lock();
        if self.replicas.check_free(group) == Err(Error::Exists) {
            return Err(Error::Exists)
                .with_context(|| format!("remove the state of group {group}"));
        }
        group_files::remove(&*self.vfs, &self.config.data_dir, group)
            .map_err(DataDirError::into_anyhow)
    }

    /// Asks the Raft side to keep a flight recording of each group that has one: `flight/NNNNNNNN-asked.flight` in the data
    /// directory, soon.
    pub fn keep_recording(&self) {
        self.raft.put(RaftInput::KeepRecording);
    }

    /// Hands the flight recording of a group to `waiter`, and writes no file. `None`: it has no recorder.
    pub fn recording(&self, group: GroupId, waiter: Waiter<Option<Vec<u8>>>) {
        let refused = self.raft.offer(Source::Client, RaftInput::Recording(group, waiter), 0).err();
        if let Some(RaftInput::Recording(_, waiter)) = refused {
            waiter.give(Err(self.refusal()), &mut WakeBatch::default());
        }
    }

    /// Asks the Raft side to end, after handing leadership over if that is quick.
    pub fn stop_raft(&self) {
        self.raft.put(RaftInput::Stop);
    }

    /// The process can't go on, for a reason that is not the log's.
    pub fn end(&self, error: anyhow::Error) {
        self.raft.put(RaftInput::Failed(error));
    }

    /// Looks after the snapshots in flight. To be called now and then: every 200 ms.
    pub fn tick(&self) {
        let groups = self.snapshot_env.transferring.lock().clone();
        for group in groups {
            let replica = self.replica(group);
            if let Some(replica) = &replica {
                Snapshots::tick(replica);
            }
            // Whoever begins a transfer notes its group afterwards.
            let mut transferring = self.snapshot_env.transferring.lock();
            if replica.is_none_or(|replica| replica.snapshots.are_over()) {
                transferring.remove(&group);
            }
        }
    }

    /// How long what the log side does now has taken; `None`: nothing.
    pub fn log_busy_for(&self) -> Option<Duration> {
        self.log.busy_for(self.clock.now().0)
    }

    /// How much waits for the Raft side.
    pub fn inputs(&self) -> usize {
        self.raft.len()
    }

    /// How much waits to be done beside.
    pub fn waiting_beside(&self) -> usize {
        self.blocking.len()
    }

    /// Has something short done that may have to wait, for the disk or for a lock that somebody keeps, behind what waits already. It
    /// is told whether there was room for it: if not, it gives its answer without waiting for anything.
    pub fn beside(&self, act: Box<dyn FnOnce(bool) + Send>) {
        self.blocking.put(&*self.jobs, act);
    }

    /// Whether this injected bug is switched on.
    pub(crate) fn makes(&self, bug: Bug) -> bool {
        self.config.makes(bug)
    }

    pub(crate) fn read(&self, group: GroupId, waiter: Waiter<()>) {
        let refused = self.raft.offer(Source::Client, RaftInput::Read(group, waiter), 0).err();
        if let Some(RaftInput::Read(_, waiter)) = refused {
            self.observer.observe(Observed::ReadFailed);
            waiter.give(Err(self.refusal()), &mut WakeBatch::default());
        }
    }

    pub(crate) fn inspect(&self, group: GroupId, waiter: Waiter<Inspection>) {
        let refused = self.raft.offer(Source::Client, RaftInput::Inspect(group, waiter), 0).err();
        if let Some(RaftInput::Inspect(_, waiter)) = refused {
            waiter.give(Err(self.refusal()), &mut WakeBatch::default());
        }
    }

    /// Asks the Raft side for something that is never refused for want of room. Whoever waits hears if there is no other round.
    pub(crate) fn ask(&self, input: RaftInput) {
        if let Err(
            RaftInput::Add(_, waiter)
            | RaftInput::Remove(_, waiter)
            | RaftInput::Read(_, waiter)
            | RaftInput::Change(_, _, waiter),
        ) = self.raft.put_awaited(input)
        {
            waiter.give(Err(Error::Stopped), &mut WakeBatch::default());
        }
    }

    /// Why the Raft side takes nothing from clients now.
    pub(crate) fn refusal(&self) -> Error {
        if self.raft.is_open() { ProposeError::Overloaded.into() } else { Error::Stopped }
    }

    pub(crate) fn count_refused_proposal(&self) {
        self.observer.observe(Observed::ProposalFailed);
    }
}
