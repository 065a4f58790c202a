//! The handles that the loops and the rest of a program share.
//!
//! A [`Host`] holds what all groups have in common: disk, clock, transport and the Raft loop's
//! queue. A [`Replica`] holds one group's part. Their methods put `inputs` into the loops' queues
//! and read the `status` that the loops publish; the loops themselves are in `raft`, `log` and
//! `apply`. `peers` has the methods that the transport calls, and `old_copy` takes the vote
//! from a member that runs on an old copy of its directory.

mod config;
mod inputs;
mod inspection;
mod membership_history;
mod old_copy;
mod peers;
mod registry;
mod replica;
mod status;
mod tuning;
mod waker;

use std::{
    path::Path,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Context;
use parking_lot::Mutex;
use quorate_node::{GroupConfig, ProposeError};
use quorate_raft::{EntryId, GroupId};
use quorate_vfs::Vfs;

pub use self::{
    config::HostConfig,
    inspection::Inspection,
    old_copy::{GuardSettings, GuardedProgram, OldCopy, OldCopyGuard},
    replica::{Parts, Replica},
    status::{Leadership, RaftStatus},
    tuning::HostTuning,
    waker::{InlineWork, RaftWaker},
};
pub(crate) use self::{
    inputs::{ApplyInput, NewGroup, RaftInput},
    old_copy::{Floors, GuardState, LogSummary, Logs, Statement},
    registry::Replicas,
    waker::InlineDriver,
};
use crate::{
    Error,
    bugs::Bug,
    datadir::{DataDirError, Identity, OpenState, group_files, open_bare_state, open_state},
    env::{Clock, Idleness, Jobs, Observed, Observer, Peers, Turns},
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
    /// The identity of this member and of its first peers.
    pub identity: Identity,
    /// Its disk.
    pub vfs: Arc<dyn Vfs>,
    /// Its clock.
    pub clock: Clock,
    pub(crate) entry_clock: OnceLock<Box<dyn crate::env::EntryClock>>,
    /// Runs background jobs.
    pub jobs: Arc<dyn Jobs>,
    /// The yield points.
    pub turns: Arc<dyn Turns>,
    /// Ended by each job of the log, apply, change of role, transfer and change of a connection.
    pub idleness: Arc<Idleness>,
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) admission: PeerAdmission,
    pub(crate) old_copy: GuardState,
    pub(crate) tuning: Mutex<HostTuning>,
    pub(crate) raft: Queue<RaftInput>,
    /// The driver of the Raft loop, if it runs on threads.
    pub(crate) threads: OnceLock<Weak<dyn InlineDriver>>,
    pub(crate) log: Arc<LogQueue>,
    pub(crate) stopwatches: Arc<Stopwatches>,
    pub(crate) blocking: BlockingQueue,
    pub(crate) replicas: Replicas,
    /// Serializes the creation and removal of groups' states.
    pub(crate) making: Mutex<()>,
    pub(crate) snapshot_env: SnapshotEnv,
    pub(crate) cached_entry_bytes: AtomicU64,
}

impl Host {
    /// The size of the log entries in memory, as of the Raft loop's last round.
    pub fn cached_entry_bytes(&self) -> u64 {
        self.cached_entry_bytes.load(Relaxed)
    }

    /// The replica of `group`, if it is on this process.
    pub fn replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.replicas.get(group)
    }

    /// From now on, puts the time of `clock` into each command that this process appends as the
    /// leader of the system group. Every member must be able to read such entries. The first clock
    /// stays.
    pub fn date_entries(&self, clock: Box<dyn crate::env::EntryClock>) {
        self.entry_clock.get_or_init(|| clock);
    }

    /// Whether this directory has the tombstone of `group`.
    pub fn has_removed(&self, group: GroupId) -> bool {
        self.replicas.check_free(group) == Err(Error::Removed)
    }

    /// Drops the tombstone of `group`, if it has one. Its next replica here must have an
    /// [id](Replica::with_id) that has never voted, also after a crash.
    ///
    /// # Errors
    /// The disk failed.
    pub fn free_group(&self, group: GroupId) -> anyhow::Result<()> {
        let _alone = self.making.lock();
        if self.has_removed(group) {
            group_files::drop_tombstones(&*self.vfs, &self.config.data_dir, &[group])
                .map_err(DataDirError::into_anyhow)?;
            self.replicas.free(group);
        }
        Ok(())
    }

    /// Creates the empty state of a group that is to be [added](Self::add_group), and removes what
    /// a crash left of an earlier attempt.
    ///
    /// An id is reused only once it is [freed](Self::free_group). A group that was removed from
    /// this process, in any run, may have voted and acknowledged here. Under its id this process
    /// would vote again, and acknowledged entries could be lost.
    ///
    /// # Errors
    /// [`Error::Exists`]: the group is here, as the first always is, or the log has not forgotten
    /// it yet. [`Error::Removed`]: it was removed. [`Error::InUse`]: another caller is creating it.
    /// Or the disk failed.
    pub fn make_state(&self, group: GroupId) -> anyhow::Result<OpenState> {
        self.create_state(group).map_err(DataDirError::into_anyhow)
    }

    /// As [`Host::make_state`], for a program that keeps the state itself: no engine is created,
    /// and no lock is held, so the caller must not create one group twice at a time.
    ///
    /// # Errors
    /// As [`Host::make_state`].
    pub fn make_bare_state(&self, group: GroupId) -> anyhow::Result<OpenState> {
        let open = |path: &Path| open_bare_state(&self.vfs, path, self.config.engine);
        self.create_with(group, open).map_err(DataDirError::into_anyhow)
    }

    pub(crate) fn create_state(&self, group: GroupId) -> Result<OpenState, DataDirError> {
        self.create_with(group, |path| open_state(&self.vfs, path, self.config.engine))
    }

    fn create_with(
        &self,
        group: GroupId,
        open: impl FnOnce(&Path) -> Result<OpenState, DataDirError>,
    ) -> Result<OpenState, DataDirError> {
        let _alone = self.making.lock();
        self.replicas.check_free(group).map_err(|source| DataDirError::Group {
            action: format!("make group {group}"),
            source,
        })?;
        group_files::make(&*self.vfs, &self.config.data_dir, group)?;
        open(&group_files::state(&self.config.data_dir, group))
    }

    /// Adds the group of `replica`, whose id must be unused here and whose state must be empty.
    /// Every other member must do the same. The group is in the log before it votes or
    /// acknowledges, so after a restart the log [knows](crate::HostBuilder::groups) it unless it
    /// had done neither.
    ///
    /// `waiter` is answered when the group runs, or with the error that its id is or was in use.
    pub fn add_group(&self, replica: Arc<Replica>, config: GroupConfig, waiter: Waiter<()>) {
        self.add_group_at(replica, EntryId::default(), config, waiter);
    }

    /// As [`Host::add_group`], for a group whose durable state has the entries up to `applied`. Its
    /// log begins there, so every other member gets the state by a snapshot.
    pub fn add_group_at(
        &self,
        replica: Arc<Replica>,
        applied: EntryId,
        config: GroupConfig,
        waiter: Waiter<()>,
    ) {
        self.ask(RaftInput::Add(Box::new(NewGroup { replica, config, applied }), waiter));
    }

    /// Removes a group from this process for good, and leaves a tombstone. Its pending
    /// requests fail and its apply loop ends. Other members are not affected. The
    /// [first](crate::SYSTEM_GROUP) group cannot be removed.
    ///
    /// `waiter` is answered when the log has durably forgotten the group. If the tombstone cannot
    /// be written, it gets an error and the group stays. The files may be
    /// [removed](Self::remove_state) once the apply loop has ended.
    pub fn remove_group(&self, group: GroupId, waiter: Waiter<()>) {
        self.ask(RaftInput::Remove(group, waiter));
    }

    /// Deletes the files of a [removed](Self::remove_group) group. Its apply loop must be dropped,
    /// and its replica [closed](Replica::close), since a job may still hold the replica.
    ///
    /// # Errors
    /// [`Error::Exists`]: the group is here, or the log has not forgotten it yet. [`Error::InUse`]:
    /// the apply loop is not dropped, the replica is not closed, or a job is using the directory;
    /// try again shortly. Nothing has changed in these cases. Or the disk failed.
    pub fn remove_state(&self, group: GroupId) -> anyhow::Result<()> {
        let _alone = self.making.lock();
        if self.replicas.check_free(group) == Err(Error::Exists) {
            return Err(Error::Exists)
                .with_context(|| format!("remove the state of group {group}"));
        }
        group_files::remove(&*self.vfs, &self.config.data_dir, group)
            .map_err(DataDirError::into_anyhow)
    }

    /// Asks the Raft loop to write the flight recording of each group that has one, to
    /// `flight/NNNNNNNN-asked.flight` in the data directory.
    pub fn keep_recording(&self) {
        self.raft.put(RaftInput::KeepRecording);
    }

    /// Passes a group's flight recording to `waiter` without writing a file; `None` if the group
    /// has no recorder.
    pub fn recording(&self, group: GroupId, waiter: Waiter<Option<Vec<u8>>>) {
        let refused = self.raft.offer(Source::Client, RaftInput::Recording(group, waiter), 0).err();
        if let Some(RaftInput::Recording(_, waiter)) = refused {
            waiter.give(Err(self.refusal()), &mut WakeBatch::default());
        }
    }

    /// Asks the Raft loop to stop, after transferring leadership if that is quick.
    pub fn stop_raft(&self) {
        // The stop must not overtake proposals that wait for a write.
        self.raft.release();
        self.raft.put(RaftInput::Stop);
    }

    /// Ends the Raft loop with a fatal error that arose outside the log.
    pub fn end(&self, error: anyhow::Error) {
        self.raft.put(RaftInput::Failed(error));
    }

    /// Runs the timers of snapshot transfers. Call it every 200 ms, unless the process is idle.
    pub fn tick(&self) {
        let groups = self.snapshot_env.transferring.lock().clone();
        for group in groups {
            self.idleness.note_work();
            let replica = self.replica(group);
            if let Some(replica) = &replica {
                Snapshots::tick(replica);
            }
            // A transfer registers its group after it has begun, so checking under the lock misses
            // none.
            let mut transferring = self.snapshot_env.transferring.lock();
            if replica.is_none_or(|replica| replica.snapshots.are_over()) {
                transferring.remove(&group);
            }
        }
    }

    /// How long the log loop's current job has taken; `None` if it is idle.
    pub fn log_busy_for(&self) -> Option<Duration> {
        self.log.busy_for(self.clock.now().0)
    }

    /// The length of the Raft loop's queue.
    pub fn inputs(&self) -> usize {
        self.raft.len()
    }

    /// How many callbacks of [`Host::beside`] are queued.
    pub fn waiting_beside(&self) -> usize {
        self.blocking.len()
    }

    /// Queues a short callback that may block on the disk or a lock. Callbacks run in order in a
    /// background job, with `true`. If there is no room, the callback is called with `false` and
    /// must answer without blocking.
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

    /// Drops the first group's entries up to `upto` once a checkpoint covers them, and replaces the
    /// log's files, so that none holds a dropped entry. A leader first waits for the followers that
    /// are taking those entries. The work goes on if `waiter` is abandoned.
    pub fn erase_log(&self, upto: quorate_raft::Index, waiter: Waiter<()>) {
        self.ask(RaftInput::EraseLog(upto, waiter));
    }

    /// Queues a request that is never refused for lack of room. Its waiter gets an error if the
    /// loop has stopped.
    pub(crate) fn ask(&self, input: RaftInput) {
        if let Err(
            RaftInput::Add(_, waiter)
            | RaftInput::Remove(_, waiter)
            | RaftInput::Rewind(_, _, waiter)
            | RaftInput::EraseLog(_, waiter)
            | RaftInput::Read(_, waiter)
            | RaftInput::Change(_, _, waiter),
        ) = self.raft.put_awaited(input)
        {
            waiter.give(Err(Error::Stopped), &mut WakeBatch::default());
        }
    }

    /// The error for a client whose request the Raft loop's queue refused.
    pub(crate) fn refusal(&self) -> Error {
        if self.raft.is_open() { ProposeError::Overloaded.into() } else { Error::Stopped }
    }

    pub(crate) fn count_refused_proposal(&self) {
        self.observer.observe(Observed::ProposalFailed);
    }
}
