//! The way into a store from any thread.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use quorate_duties::{DiskLevel, DiskRoom};
use quorate_engine::{Batch, Table, View};
use quorate_raft::Index;
use quorate_tikv_region::{
    PLACEMENT_REGION, RecoveryStep, RegionDescriptor, RegionEpoch, RegionId, StoreId,
    SurvivingReplica,
};

use super::{
    Inbox, Input, MachineReply, RegionError, RegionOrder, RegionRoute, RegionView, Request,
    Responder, StoreWaker,
};
use crate::{
    RegionStore, StoreError, WriteJournal,
    wire::{
        Packet,
        entry::{self, RangeClear},
    },
};

/// The largest command: an entry of TiKV's 8 MiB, and room for the leader's additions.
pub const COMMAND_BYTES_MAX: usize = 9 << 20;

/// The feature level from which all stores apply [`StoreHandle::clear`].
pub const CLEAR_FEATURE_LEVEL: u8 = 5;

/// Placement's writes up to this size, such as the bound of timestamps, are admitted even when
/// clients' writes have taken all the room.
const RESERVED_COMMAND_BYTES: usize = 256;

/// A transport event about another store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// It is connected.
    Up,
    /// The connection is lost, with the packets on it.
    Down,
    /// Its process has ended. Its regions elect new leaders without waiting for a timeout.
    Gone,
}

/// A store's gauges, refreshed about once an election timeout, and its counters since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Replicas on the store.
    pub replicas: u64,
    /// The replicas that lead.
    pub leaders: u64,
    /// The replicas with damaged data.
    pub damaged_replicas: u64,
    /// Bytes of the engine's files.
    pub engine_bytes: u64,
    /// Bytes of the entries in the log.
    pub log_bytes: u64,
    /// The backlog of flushes and compactions, from 0 to 1,000.
    pub write_pressure: u16,
    /// Batches written to the log, with votes or entries.
    pub log_writes: u64,
    /// Commands applied.
    pub commands_applied: u64,
    /// Rounds whose Raft steps were spread over the workers.
    pub parallel_rounds: u64,
    /// Regions made by splits.
    pub splits: u64,
    /// Merges committed.
    pub merges: u64,
    /// Merges aborted.
    pub merges_aborted: u64,
    /// Snapshots that another store took.
    pub snapshots_sent: u64,
    /// Snapshots installed.
    pub snapshots_installed: u64,
    /// Replicas removed, other than by a merge's commit.
    pub replicas_removed: u64,
    /// Unreadable ranges taken from another replica.
    pub ranges_patched: u64,
    /// Checksums compared with another replica's.
    pub checksums_compared: u64,
    /// The checksums that differed.
    pub checksums_differed: u64,
    /// Packets and messages that were malformed.
    pub packets_refused: u64,
}

/// Makes requests of a store. No call waits.
///
/// Each callback runs exactly once, usually inside a round of the store, so it must be short. It
/// may also run before the call returns. A request that meets an election, a split or a merge waits
/// for [`StoreConfig::hold_time`](crate::StoreConfig::hold_time) before it is refused.
#[derive(Clone, Debug)]
pub struct StoreHandle {
    inbox: Arc<Inbox>,
}

impl StoreHandle {
    pub(crate) fn new(inbox: Arc<Inbox>) -> Self {
        Self { inbox }
    }

    /// This store.
    pub fn store(&self) -> StoreId {
        self.inbox.store
    }

    /// The store's journal of written keys.
    pub fn journal(&self) -> Arc<WriteJournal> {
        Arc::clone(&self.inbox.journal)
    }

    /// The cluster's feature level. A command or message that an earlier release cannot read waits
    /// for its level. A store that was given no level has no earlier release beside it.
    pub fn feature_level(&self) -> u8 {
        self.inbox.feature_level()
    }

    /// Sets the cluster's feature level. Call it before the store's first round, and when the level
    /// rises.
    pub fn set_feature_level(&self, level: u8) {
        self.inbox.feature_level.store(level, Relaxed);
    }

    /// Gives the store the room on its disk, once. The caller keeps that measured. A full store
    /// hands its regions over, takes no new replica, and promptly reclaims the space of deleted
    /// rows and of its log.
    pub fn follow_disk(&self, room: Arc<DiskRoom>) {
        self.inbox.disk.get_or_init(|| room);
    }

    /// The fill level of the store's disk.
    pub fn disk_level(&self) -> DiskLevel {
        self.inbox.disk.get().map_or(DiskLevel::Ok, |room| room.level())
    }

    /// Takes another store's notice of its disk's level. A full store must repeat it within
    /// [`StoreConfig::disk_notice_life`](crate::StoreConfig::disk_notice_life).
    pub fn note_disk_level(&self, other: StoreId, level: DiskLevel) {
        self.inbox.push(Input::Completed(Box::new(move |store| {
            store.note_disk_level(other, level);
            Ok(())
        })));
    }

    /// Replaces [`StoreConfig::split_bytes`](crate::StoreConfig::split_bytes) from the next sweep
    /// on.
    pub fn set_split_bytes(&self, bytes: u64) {
        self.inbox.split_bytes.store(bytes, Relaxed);
    }

    /// Limits the bytes per second of all snapshots that this store sends; 0 means no limit.
    pub fn set_snapshot_rate(&self, bytes: u64) {
        self.inbox.snapshot_rate.store(bytes, Relaxed);
    }

    /// Replicates `command` and applies it, if the region then still has the route's version.
    ///
    /// While this store leads in the term of the proposal, there is no timeout and `done` is called
    /// only once the outcome is visible to reads. A lock that is held until `done` therefore covers
    /// every read of that term that could miss the write.
    pub fn write(
        &self,
        route: RegionRoute,
        command: &[u8],
        done: impl FnOnce(Result<MachineReply, RegionError>) + Send + 'static,
    ) {
        self.write_if_room(route, command, None, done);
    }

    /// As [`Self::write`], for a command that adds data. If the region can't do without its full
    /// replicas, the command is refused from the level `refused_from` of their disks on.
    pub fn write_if_room(
        &self,
        route: RegionRoute,
        command: &[u8],
        refused_from: Option<DiskLevel>,
        done: impl FnOnce(Result<MachineReply, RegionError>) + Send + 'static,
    ) {
        if command.len() > COMMAND_BYTES_MAX {
            return done(Err(RegionError::TooLarge(command.len())));
        }
        let is_reserved =
            route.region == PLACEMENT_REGION && command.len() <= RESERVED_COMMAND_BYTES;
        self.request(if is_reserved { 0 } else { command.len() }, done, |responder| {
            let sequence = self.inbox.next_sequence();
            let entry = entry::seal_write(self.store(), sequence, route.version, command);
            Request::Write { route, sequence, entry, refused_from, responder }
        });
    }

    /// Deletes the region's keys from `start` up to `end`, which is empty for no bound, in `tables`.
    /// It is replicated like a [write](Self::write). It reads no row and costs each replica a flush,
    /// so it suits large ranges.
    pub fn clear(
        &self,
        route: RegionRoute,
        tables: &[Table],
        start: Bytes,
        end: Bytes,
        done: impl FnOnce(Result<(), RegionError>) + Send + 'static,
    ) {
        if self.feature_level() < CLEAR_FEATURE_LEVEL {
            return done(Err(RegionError::Invalid("clearing a range needs feature level 5")));
        }
        let tables = tables.iter().map(|it| it.0.into()).collect();
        let sequence = self.inbox.next_sequence();
        let clear = RangeClear { version: route.version, tables, start, end };
        let entry = entry::seal_clear(self.store(), sequence, &clear);
        if entry.len() > COMMAND_BYTES_MAX {
            return done(Err(RegionError::TooLarge(entry.len())));
        }
        let done = move |result: Result<MachineReply, _>| done(result.map(drop));
        self.request(entry.len(), done, |responder| Request::Write {
            route,
            sequence,
            entry,
            refused_from: None,
            responder,
        });
    }

    /// Gets a view for a linearizable read. Nothing is written.
    pub fn read(
        &self,
        route: RegionRoute,
        done: impl FnOnce(Result<RegionView, RegionError>) + Send + 'static,
    ) {
        self.request(0, done, |responder| Request::Read {
            route,
            is_for_follower: false,
            responder,
        });
    }

    /// As [`Self::read`], for a follower that will wait for the view's index. For a while the
    /// leader announces commits to its followers at once.
    pub fn read_for_follower(
        &self,
        route: RegionRoute,
        done: impl FnOnce(Result<RegionView, RegionError>) + Send + 'static,
    ) {
        self.request(0, done, |responder| Request::Read {
            route,
            is_for_follower: true,
            responder,
        });
    }

    /// Gets a view of this store's replica, in any role, once it has applied `index`. No other
    /// store is asked. A replica that lags for the hold time answers `NotLeader`.
    pub fn read_applied(
        &self,
        route: RegionRoute,
        index: Index,
        done: impl FnOnce(Result<RegionView, RegionError>) + Send + 'static,
    ) {
        self.request(0, done, |responder| Request::ReadApplied { route, index, responder });
    }

    /// Changes a region that this store leads, if it has exactly this epoch.
    pub fn order(
        &self,
        region: RegionId,
        epoch: RegionEpoch,
        order: RegionOrder,
        done: impl FnOnce(Result<Vec<RegionDescriptor>, RegionError>) + Send + 'static,
    ) {
        self.request(0, done, |responder| Request::Order { region, epoch, order, responder });
    }

    /// Lists the next replicas behind the region `after`, for a recovery. An empty page is the
    /// last.
    pub fn survey(
        &self,
        after: RegionId,
        done: impl FnOnce(Result<Vec<SurvivingReplica>, RegionError>) + Send + 'static,
    ) {
        self.in_round(done, move |store| store.survey(after).map(Ok));
    }

    /// Gets the engine as it is now, and the [bounds](quorate_tikv_region::RangeIndex::bounds) of
    /// the store's regions. It needs no leader, and wakes no region.
    pub fn view_with_bounds(
        &self,
        done: impl FnOnce(Result<(Arc<dyn View>, Vec<Bytes>), RegionError>) + Send + 'static,
    ) {
        self.in_round(done, |store| {
            Ok(Ok((Arc::clone(&store.engine.view), store.replicas.ranges.bounds())))
        });
    }

    /// Runs `read` on the engine as it is now, outside the store's rounds. It needs no leader.
    pub fn inspect<T: Send + 'static>(
        &self,
        read: impl FnOnce(Arc<dyn View>) -> T + Send + 'static,
        done: impl FnOnce(Result<T, RegionError>) + Send + 'static,
    ) {
        let Some(permit) = self.inbox.permit(0) else { return done(Err(RegionError::Overloaded)) };
        let responder = Responder::new(Box::new(done), permit);
        self.inbox.push(Input::Completed(Box::new(move |store| {
            let view = Arc::clone(&store.engine.view);
            let job = move || responder.respond(Ok(read(view)));
            store.spawn(super::JobKind::Snapshot, job, |_, ()| Ok(()));
            Ok(())
        })));
    }

    /// Takes a step of a recovery, which overrules Raft: every store that the plan counts as lost
    /// must be cut off for good. `rows` sees the engine, and its writes are durable together with
    /// the region's new members. A step that no longer fits is refused as `Changing`.
    pub fn recover(
        &self,
        step: RecoveryStep,
        rows: impl FnOnce(Arc<dyn View>) -> Result<Batch, quorate_engine::Error> + Send + 'static,
        done: impl FnOnce(Result<(), RegionError>) + Send + 'static,
    ) {
        self.in_round(done, move |store| store.recover(step, Box::new(rows)));
    }

    /// Runs `put`, whose requests and packets for this store wake no thread. Waking one costs more
    /// than a small round, so the caller can [run the round itself](StoreWaker::run_inline). There
    /// is no waker if `put` queued nothing, or if a round is already on its way.
    pub fn without_wake<T>(&self, put: impl FnOnce() -> T) -> (T, Option<StoreWaker>) {
        self.inbox.without_wake(put)
    }

    /// Receives a packet from another store's [`StoreNetwork`](crate::StoreNetwork).
    /// It is decoded on the caller's thread, outside the store's rounds.
    #[expect(clippy::needless_pass_by_value, reason = "the transport is done with it")]
    pub fn receive(&self, from: StoreId, packet: Bytes) {
        self.inbox.push(Input::Packet(from, Packet::decode(&packet)));
    }

    /// Processes an event of the connection to another store. Stores count as up until reported
    /// down.
    pub fn link(&self, store: StoreId, event: LinkEvent) {
        self.inbox.push(Input::Link(store, event));
    }

    /// Sends a message of the program to the observer of a store, which may be this one. It may be
    /// lost or repeated.
    pub fn send(&self, to: StoreId, message: Bytes) {
        self.inbox.push(Input::Send(to, message));
    }

    /// Shows the store a committed descriptor. It removes its replica if the descriptor excludes
    /// it.
    pub fn learn(&self, region: RegionDescriptor) {
        self.inbox.push(Input::Learn(region));
    }

    /// Lets a region that a client is asking for elect a leader ahead of idle ones.
    pub fn hurry(&self, region: RegionId) {
        self.inbox.push(Input::Hurry(region));
    }

    /// The regions whose replica was damaged at the last sweep.
    pub fn damaged_regions(&self) -> Vec<RegionId> {
        self.inbox.damaged.lock().iter().copied().collect()
    }

    /// The store's gauges and counters.
    pub fn stats(&self) -> StoreStats {
        *self.inbox.stats.lock()
    }

    /// Runs `work` in a full round. Its outer error stops the store.
    fn in_round<T: 'static>(
        &self,
        done: impl FnOnce(Result<T, RegionError>) + Send + 'static,
        work: impl FnOnce(&mut RegionStore) -> Result<Result<T, RegionError>, StoreError>
        + Send
        + 'static,
    ) {
        let Some(permit) = self.inbox.permit(0) else { return done(Err(RegionError::Overloaded)) };
        let responder = Responder::new(Box::new(done), permit);
        let run = move |store: &mut RegionStore| work(store).map(|it| responder.respond(it));
        self.inbox.push(Input::Completed(Box::new(run)));
    }

    fn request<T>(
        &self,
        bytes: usize,
        done: impl FnOnce(Result<T, RegionError>) + Send + 'static,
        make: impl FnOnce(Responder<T>) -> Request,
    ) {
        match self.inbox.permit(bytes) {
            Some(permit) => {
                self.inbox.push(Input::Request(make(Responder::new(Box::new(done), permit))));
            }
            None => done(Err(RegionError::Overloaded)),
        }
    }
}
