//! All transfers of one group: routes snapshot messages, runs the jobs, and reports to the node.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use anyhow::Context;
use parking_lot::Mutex;
use quorate_node::{NodeEvent, PeerMessage, SnapshotOrder, SnapshotProgress};
use quorate_raft::{Index, Mono, NodeId, SnapshotMeta};
use quorate_storage::{StateDir, snapshot::SnapshotWriter};

use super::{
    Owner,
    backoff::Backoff,
    buffered_chunk::BufferedChunk,
    form,
    receiver::{BaseQuery, ReceivedChunk, ReceivedSnapshot, Receiver},
    sender::{Outcome, Sender, TransferState},
};
use crate::{
    bugs::Bug,
    env::{LOGGED_EVERY_NS, Peers},
    queue::BlockingQueue,
};

/// The most chunks of a group that wait to be written: a sender's largest window.
const ARRIVED_MAX: usize = 16;
/// The most bytes of chunks that wait in all groups. One chunk per group is always allowed.
const ARRIVED_BYTES_MAX: u64 = 64 << 20;

/// The transfers of a group on this process, in both directions.
#[derive(Debug)]
pub(crate) struct Snapshots {
    /// The directory of the state; `None` after `close`.
    dir: Mutex<Option<Arc<StateDir>>>,
    transfers: AtomicU64,
    outgoing: Mutex<BTreeMap<u64, Sender>>,
    backoff: Mutex<Backoff>,
    /// Received chunks that are not written yet. A chunk that finds no room counts as lost in
    /// transit.
    arrived: BlockingQueue,
    incoming: Mutex<Receiver>,
    /// The local state is damaged, and the incoming snapshot replaces it.
    is_healing: AtomicBool,
    /// A complete snapshot that the node does not want. Unlike `incoming`, never locked during disk
    /// I/O.
    unwanted: Mutex<Option<SnapshotMeta>>,
    /// The last entry of a snapshot that the disk had no room for, and the figures.
    pub(crate) lack_of_room: Mutex<Option<(Index, String)>>,
    /// The last lack of room was one for table files, so the next snapshot comes as pairs.
    pub(crate) lacks_room_for_files: AtomicBool,
}

impl Snapshots {
    /// `first_transfer` must be random, so that numbers of an earlier run match nothing.
    pub(crate) fn new(dir: StateDir, first_transfer: u64) -> Self {
        Self {
            dir: Mutex::new(Some(Arc::new(dir))),
            transfers: AtomicU64::new(first_transfer),
            outgoing: Mutex::default(),
            backoff: Mutex::default(),
            arrived: BlockingQueue::new("receive", ARRIVED_MAX),
            incoming: Mutex::default(),
            is_healing: AtomicBool::new(false),
            unwanted: Mutex::default(),
            lack_of_room: Mutex::default(),
            lacks_room_for_files: AtomicBool::new(false),
        }
    }

    /// The directory of the state.
    ///
    /// # Errors
    /// The replica is closed.
    pub(crate) fn dir(&self) -> anyhow::Result<Arc<StateDir>> {
        self.dir.lock().clone().context("the process has ended")
    }

    /// Ends all transfers and releases the directory for another process.
    pub(crate) fn close(&self) {
        drop(self.dir.lock().take());
        drop(std::mem::take(&mut *self.outgoing.lock()));
        drop(std::mem::take(&mut *self.incoming.lock()));
    }

    /// How many snapshots are being sent.
    pub(crate) fn sending(&self) -> usize {
        self.outgoing.lock().len()
    }

    /// Whether one is being sent to this member.
    pub(crate) fn is_sending_to(&self, to: NodeId) -> bool {
        self.outgoing.lock().values().any(|sender| sender.order.to == to)
    }

    /// Whether no transfer needs ticks. Never waits for disk I/O.
    pub(crate) fn are_over(&self) -> bool {
        let nothing_comes =
            || self.incoming.try_lock().is_some_and(|it| matches!(&*it, Receiver::Nothing));
        let nothing_waits = || self.unwanted.lock().is_none() && !self.backoff.lock().have_orders();
        self.outgoing.lock().is_empty() && nothing_waits() && nothing_comes()
    }

    /// Whether the outgoing transfers are locked now.
    #[cfg(test)]
    pub(crate) fn are_busy(&self) -> bool {
        self.outgoing.is_locked()
    }

    /// Whether a snapshot is being received, or is received and not installed. Never blocks: a held
    /// lock means that one is being written.
    pub(crate) fn is_receiving(&self) -> bool {
        self.incoming.try_lock().is_none_or(|incoming| !matches!(&*incoming, Receiver::Nothing))
    }

    /// Sends a snapshot of the newest state, and reports the outcome to the node. During a
    /// [`Backoff`], it reports a failure when the delay ends.
    pub(crate) fn send(replica: &Arc<impl Owner>, order: SnapshotOrder) {
        let now = replica.env().clock.now();
        if !replica.snapshots().backoff.lock().pass(now, order.to) {
            return note_transfer(replica);
        }
        let behind = Arc::clone(replica);
        if let Err(error) =
            replica.env().jobs.run("snapshot", Box::new(move || begin(&behind, order)))
        {
            fail(replica, order.to, &error.into());
        }
    }

    /// Registers a transfer, and drops any earlier one to the same receiver without a report: the
    /// node has forgotten that order, and would mistake its outcome for this one's. Orders of
    /// different terms may begin in any order; returns `false` if a later term's transfer is
    /// running.
    pub(crate) fn push(&self, transfer: u64, sender: Sender) -> bool {
        let mut outgoing = self.outgoing.lock();
        let SnapshotOrder { to, term, .. } = sender.order;
        let mut others = outgoing.values().map(|other| &other.order);
        if others.any(|other| other.to == to && other.term > term) {
            return false;
        }
        outgoing.retain(|_, other| other.order.to != to);
        outgoing.insert(transfer, sender);
        true
    }

    /// Processes a receiver's acknowledgement. Never blocks.
    pub(crate) fn take_ack(
        replica: &Arc<impl Owner>,
        from: NodeId,
        transfer: u64,
        progress: SnapshotProgress,
    ) {
        Self::go_on(replica, transfer, |sender| {
            if sender.order.to == from {
                sender.take_ack(&**replica, progress)
            } else {
                Ok(TransferState::Active)
            }
        });
    }

    /// Processes a part of a receiver's list of pieces. Never blocks.
    pub(crate) fn take_names(
        replica: &Arc<impl Owner>,
        from: NodeId,
        transfer: u64,
        part: u64,
        names: &[u8],
        is_last: bool,
    ) {
        Self::go_on(replica, transfer, |sender| {
            if sender.order.to == from {
                sender.take_names(&**replica, part, names, is_last);
            }
            Ok(TransferState::Active)
        });
    }

    /// Queues a sender's query for pieces. A job answers it after the chunks that arrived before.
    pub(crate) fn take_ask(replica: &Arc<impl Owner>, ask: BaseQuery) {
        let receiver = Arc::downgrade(replica);
        let answer = move |has_room: bool| {
            if let Some(replica) = receiver.upgrade().filter(|_| has_room) {
                let answer = replica.snapshots().incoming.lock().answer_query(&*replica, &ask);
                if let Some(answer) = answer {
                    replica.env().peers.send(ask.from, answer);
                }
            }
        };
        replica.snapshots().arrived.put(&*replica.env().jobs, Box::new(answer));
    }

    /// Runs the timers of the group's transfers.
    pub(crate) fn tick(replica: &Arc<impl Owner>) {
        if replica.snapshots().unwanted.lock().is_some() {
            Self::remove_in_job(replica);
        }
        if replica.snapshots().is_silent(&*replica.env().peers, replica.env().clock.now()) {
            Self::give_up_in_job(replica);
        }
        let due = replica.snapshots().backoff.lock().take_due(replica.env().clock.now());
        for to in due {
            report_sent(replica, to, None);
        }
        let transfers: Vec<u64> = replica.snapshots().outgoing.lock().keys().copied().collect();
        for transfer in transfers {
            Self::go_on(replica, transfer, |sender| sender.tick(&**replica));
        }
    }

    /// Advances a transfer, and starts a job if it needs more chunks.
    pub(crate) fn go_on(
        replica: &Arc<impl Owner>,
        transfer: u64,
        act: impl FnOnce(&mut Sender) -> Outcome,
    ) {
        let Some(source) = Self::step(replica, transfer, act) else { return };
        if replica.makes(Bug::ChunksReadAtOnce) {
            return read_ahead(replica, transfer, source);
        }
        let behind = Arc::clone(replica);
        let job = move || read_ahead(&behind, transfer, source);
        if let Err(error) = replica.env().jobs.run("chunks", Box::new(job)) {
            Self::step(replica, transfer, |_| Err(error.into()));
        }
    }

    /// Advances a transfer, if it still exists. It holds the lock, so `act` must not block. A
    /// returned source must be read and then given back.
    fn step(
        replica: &Arc<impl Owner>,
        transfer: u64,
        act: impl FnOnce(&mut Sender) -> Outcome,
    ) -> Option<SnapshotWriter> {
        let mut outgoing = replica.snapshots().outgoing.lock();
        let sender = outgoing.get_mut(&transfer)?;
        let outcome = act(sender);
        let to = sender.order.to;
        let snapshot = sender.snapshot.clone();
        match outcome {
            Ok(TransferState::Active) => return sender.lend(replica.env().clock.now()),
            Ok(TransferState::Done) => {
                let form = form::name(sender.is_files);
                tracing::info!(to = format!("{:x}", to.0), last = %snapshot.last, form, "sent database snapshot");
                replica.snapshots().backoff.lock().sent(to);
                report_sent(replica, to, Some(snapshot));
            }
            Err(error) => fail(replica, to, &error),
        }
        let ended = outgoing.remove(&transfer);
        drop(outgoing);
        // The transfer's view of the state is released outside the lock.
        drop(ended);
        None
    }

    /// Queues a chunk for a job to write. Beyond the process's budget, only a group without queued
    /// chunks accepts one.
    pub(crate) fn take_chunk(replica: &Arc<impl Owner>, chunk: ReceivedChunk) {
        let arrived = &replica.snapshots().arrived;
        let waiting = BufferedChunk::count(&replica.env().buffered_bytes, chunk.data.len());
        if waiting.all_bytes() > ARRIVED_BYTES_MAX && arrived.len() > 0 {
            return;
        }
        // A queued chunk does not keep the group alive.
        let receiver = Arc::downgrade(replica);
        let write = move |has_room: bool| {
            let _waiting = waiting;
            if let Some(replica) = receiver.upgrade().filter(|_| has_room) {
                Self::write_chunk(&replica, &chunk);
            }
        };
        arrived.put(&*replica.env().jobs, Box::new(write));
    }

    fn write_chunk(replica: &Arc<impl Owner>, chunk: &ReceivedChunk) {
        let from = chunk.from;
        let transfer = chunk.transfer;
        let mut incoming = replica.snapshots().incoming.lock();
        let accepted = incoming.accept(&**replica, chunk);
        let form = form::name(incoming.has_files());
        drop(incoming);
        let accepted = accepted.unwrap_or_else(|error| {
            log_failure(replica, from, &error, "a snapshot can't be received");
            Some(SnapshotProgress::Refused)
        });
        let Some(progress) = accepted else { return };
        note_transfer(replica);
        if progress == SnapshotProgress::Done {
            let term = chunk.term;
            let snapshot = chunk.snapshot.clone();
            tracing::info!(from = format!("{:x}", from.0), last = %snapshot.last, form, "received a snapshot");
            let event =
                NodeEvent::SnapshotReceived { group: replica.group(), from, term, snapshot };
            replica.report(event);
        }
        replica
            .env()
            .peers
            .send(from, PeerMessage::SnapshotAck { group: replica.group(), transfer, progress });
    }

    /// Removes, in a job, a complete snapshot that the node does not want. New transfers wait until
    /// it is gone.
    pub(crate) fn discard(replica: &Arc<impl Owner>, unwanted: SnapshotMeta) {
        *replica.snapshots().unwanted.lock() = Some(unwanted);
        note_transfer(replica);
        Self::remove_in_job(replica);
    }

    fn remove_in_job(replica: &Arc<impl Owner>) {
        let behind = Arc::clone(replica);
        let remove = move || behind.snapshots().remove_unwanted(&behind);
        if let Err(error) = replica.env().jobs.run("discard", Box::new(remove)) {
            tracing::warn!(%error, "failed to remove an unneeded snapshot; it is removed later");
        }
    }

    /// Removes the unwanted snapshot, if it is still there.
    fn remove_unwanted(&self, replica: &Arc<impl Owner>) {
        let Some(unwanted) = self.unwanted.lock().take() else { return };
        let mut incoming = self.incoming.lock();
        if !matches!(&*incoming, Receiver::Ready { snapshot, .. } if *snapshot == unwanted) {
            return;
        }
        if replica.makes(Bug::UnwantedKept) {
            *incoming = Receiver::Nothing;
        }
        incoming.discard();
    }

    /// Whether the sender has been silent for so long that it has given up or is gone. It does not
    /// count as silent while a chunk is being written, however slow the disk is.
    fn is_silent(&self, peers: &dyn Peers, now: Mono) -> bool {
        self.incoming.try_lock().is_some_and(|mut incoming| {
            incoming.note_link(peers, now);
            incoming.is_silent(now)
        })
    }

    /// Discards the partial snapshot of a silent sender.
    fn give_up_in_job(replica: &Arc<impl Owner>) {
        let behind = Arc::clone(replica);
        let give_up = move || {
            let mut incoming = behind.snapshots().incoming.lock();
            if incoming.is_silent(behind.env().clock.now()) {
                incoming.discard();
                if behind.snapshots().is_healing() {
                    let why = "the state is damaged, and the snapshot to replace it did not arrive";
                    behind.fail_process(anyhow::Error::msg(why));
                }
            }
        };
        if let Err(error) = replica.env().jobs.run("discard", Box::new(give_up)) {
            tracing::warn!(%error, "failed to remove an abandoned snapshot; it is removed later");
        }
    }

    /// Takes the snapshot that the node wants installed. New transfers wait until
    /// [`Snapshots::installed`].
    ///
    /// # Errors
    /// The snapshot is not there, which is a bug.
    pub(crate) fn take_ready(&self, wanted: &SnapshotMeta) -> anyhow::Result<ReceivedSnapshot> {
        let found = std::mem::replace(&mut *self.incoming.lock(), Receiver::Installing);
        if let Receiver::Ready { snapshot, arrived } = found
            && snapshot == *wanted
        {
            return Ok(arrived);
        }
        anyhow::bail!("snapshot {} is to be installed, but it is not there", wanted.last)
    }

    /// Records that the local state is damaged. Unless its state machine survives that, the process
    /// ends if the snapshot does not arrive.
    pub(crate) fn note_damage(replica: &impl Owner) {
        replica.snapshots().is_healing.store(!replica.state().survives_damage(), Relaxed);
    }

    /// Whether the local state is damaged and about to be replaced.
    pub(crate) fn is_healing(&self) -> bool {
        self.is_healing.load(Relaxed)
    }

    /// Reports that the install is over, and its file no longer needed.
    pub(crate) fn installed(&self) {
        self.is_healing.store(false, Relaxed);
        self.lacks_room_for_files.store(false, Relaxed);
        *self.incoming.lock() = Receiver::Nothing;
    }
}

fn begin(replica: &Arc<impl Owner>, order: SnapshotOrder) {
    let transfer = replica.snapshots().transfers.fetch_add(1, Relaxed);
    let to = format!("{:x}", order.to.0);
    let sender = match Sender::new(&**replica, order, transfer) {
        Ok(sender) => sender,
        Err(error) => return fail(replica, order.to, &error),
    };
    let last = sender.snapshot.last;
    if replica.snapshots().push(transfer, sender) {
        note_transfer(replica);
        tracing::info!(to, %last, "sending a snapshot");
        if let Some(source) = Snapshots::step(replica, transfer, |_| Ok(TransferState::Active)) {
            read_ahead(replica, transfer, source);
        }
    }
}

/// Reads chunks, without a lock, while the transfer lacks some. If the transfer has ended, the
/// source is dropped, which releases the state.
fn read_ahead(replica: &Arc<impl Owner>, transfer: u64, source: SnapshotWriter) {
    let mut next = Some(source);
    while let Some(mut source) = next {
        let read = source.next_chunk();
        next =
            Snapshots::step(replica, transfer, |sender| sender.take_read(&**replica, source, read));
    }
}

/// Handles a failed outgoing transfer.
fn fail(replica: &Arc<impl Owner>, to: NodeId, error: &anyhow::Error) {
    log_failure(replica, to, error, "a snapshot was not sent");
    replica.snapshots().backoff.lock().failed(replica.env().clock.now(), to);
    report_sent(replica, to, None);
}

/// Logs at most one line a second for all groups and peers, with the number of suppressed lines.
fn log_failure(replica: &Arc<impl Owner>, peer: NodeId, error: &anyhow::Error, what: &str) {
    let now = replica.env().clock.now();
    let passed = replica.env().failed_transfers.lock().pass(now.0, LOGGED_EVERY_NS);
    let Some(more) = passed else { return };
    let group = replica.group().0;
    let peer = format!("{:x}", peer.0);
    tracing::warn!(group, peer, error = format!("{error:#}"), more, "{what}");
}

/// Registers the group for ticks.
fn note_transfer(replica: &Arc<impl Owner>) {
    replica.env().transferring.lock().insert(replica.group());
    replica.env().idleness.note_work();
}

fn report_sent(replica: &Arc<impl Owner>, to: NodeId, snapshot: Option<SnapshotMeta>) {
    let event = NodeEvent::SnapshotSent { group: replica.group(), to, snapshot };
    replica.report(event);
}

#[cfg(test)]
mod tests {
    use quorate_raft::{EntryId, Index, Term};
    use quorate_storage::snapshot::SnapshotWriter;

    use super::*;
    use crate::{
        Replica, SYSTEM_GROUP,
        snapshot::{GIVE_UP_AFTER, head},
        testing::{self, Process, TWO},
    };

    fn order(to: NodeId, term: u64) -> SnapshotOrder {
        SnapshotOrder { group: SYSTEM_GROUP, to, term: Term(term) }
    }

    fn in_flight(replica: &Replica) -> Vec<(NodeId, u64)> {
        let outgoing = replica.snapshots.outgoing.lock();
        outgoing.values().map(|sender| (sender.order.to, sender.order.term.0)).collect()
    }

    /// A re-elected leader must drop its old transfer: the node would mistake the refusal of that
    /// one for the outcome of the new one.
    #[test]
    fn new_transfer_silently_replaces_an_older_one() {
        let process = Process::new();
        let replica = &process.replica;
        begin(replica, order(TWO, 1));
        begin(replica, order(NodeId(3), 1));
        let older = *replica.snapshots.outgoing.lock().keys().next().unwrap();
        begin(replica, order(TWO, 3));
        assert_eq!(in_flight(replica), [(NodeId(3), 1), (TWO, 3)]);
        begin(replica, order(TWO, 2));
        assert_eq!(in_flight(replica), [(NodeId(3), 1), (TWO, 3)], "of an earlier term");
        let told = replica.host.raft.len();
        Snapshots::take_ack(replica, TWO, older, SnapshotProgress::Refused);
        assert_eq!(replica.host.raft.len(), told, "nobody ordered it any more");
        let newer = *replica.snapshots.outgoing.lock().keys().last().unwrap();
        Snapshots::take_ack(replica, TWO, newer, SnapshotProgress::Refused);
        assert_eq!((in_flight(replica), replica.host.raft.len()), (vec![(NodeId(3), 1)], told + 1));
    }

    /// The first chunk of a transfer from the leader, with chunks of `bytes`.
    fn first_chunk(replica: &Replica, transfer: u64, bytes: usize) -> ReceivedChunk {
        let last = EntryId { term: Term(1), index: Index(9) };
        let membership = replica.members.at(last.index).unwrap();
        let snapshot = SnapshotMeta { last, membership };
        let head = head(&snapshot, 20_000);
        let mut writer =
            SnapshotWriter::new(testing::state(), vec![testing::TABLE], head, bytes, 7);
        let change = quorate_node::RoleChange {
            group: SYSTEM_GROUP,
            role: quorate_raft::Role::Follower,
            term: Term(1),
            leader: Some(TWO),
        };
        replica.status.set_role(Mono(1), &change);
        ReceivedChunk {
            from: TWO,
            term: Term(1),
            transfer,
            snapshot,
            number: 0,
            data: writer.next_chunk().unwrap().unwrap().bytes,
        }
    }

    fn incoming_file(process: &Process) -> Option<(std::path::PathBuf, u64)> {
        let mut files = process.vfs.files().into_iter();
        files.find(|(path, _)| path.ends_with("snapshot.incoming"))
    }

    /// A new transfer must not overwrite the file that the apply loop is reading.
    #[test]
    fn file_being_installed_is_not_overwritten() {
        let process = Process::new();
        let replica = &process.replica;
        let whole = first_chunk(replica, 5, 1 << 20);
        Snapshots::write_chunk(replica, &whole);
        let before = incoming_file(&process);
        let _taken = replica.snapshots.take_ready(&whole.snapshot).unwrap();
        Snapshots::write_chunk(replica, &first_chunk(replica, 6, 16));
        assert_eq!(incoming_file(&process), before);
        replica.snapshots.installed();
        Snapshots::write_chunk(replica, &first_chunk(replica, 7, 16));
        assert_ne!(incoming_file(&process), before, "the next one is welcome");
    }

    /// The Raft loop must not wait for the disk.
    #[test]
    fn unwanted_snapshot_is_removed_by_a_job() {
        let process = Process::new();
        let replica = &process.replica;
        let whole = first_chunk(replica, 5, 1 << 20);
        Snapshots::write_chunk(replica, &whole);
        let calls = process.vfs.counts();
        Snapshots::discard(replica, whole.snapshot);
        assert_eq!(process.vfs.counts(), calls);
        let is_there = || incoming_file(&process).is_some();
        assert!(replica.receives_snapshot() && is_there(), "others wait until it is gone");
        process.env.jobs.begin();
        assert!(!replica.receives_snapshot() && !is_there());
    }

    /// The thread that delivers chunks also delivers the peer's entries.
    #[test]
    fn chunks_are_written_by_a_job_within_their_budget() {
        let process = Process::new();
        let replica = &process.replica;
        let ReceivedChunk { from, term, transfer, snapshot, number, data } =
            first_chunk(replica, 5, 1 << 20);
        let message = PeerMessage::SnapshotChunk {
            group: SYSTEM_GROUP,
            term,
            transfer,
            snapshot,
            number,
            last: true,
            data,
        };
        let calls = process.vfs.counts();
        let PeerMessage::SnapshotChunk { data, .. } = &message else { unreachable!() };
        let message_bytes = data.len();
        for _ in 0..2 * ARRIVED_MAX {
            replica.host.take_peer_message(from, message.clone());
        }
        assert_eq!((process.vfs.counts(), process.sent()), (calls, Vec::new()));
        assert_eq!(replica.snapshots.arrived.len(), ARRIVED_MAX);
        let waiting = || replica.host.snapshot_env.buffered_bytes.load(Relaxed);
        assert_eq!(waiting(), (ARRIVED_MAX * message_bytes) as u64);
        let full = BufferedChunk::count(&replica.host.snapshot_env.buffered_bytes, 64 << 20);
        process.env.jobs.begin();
        assert_eq!(waiting(), full.bytes);
        for _ in 0..3 {
            replica.host.take_peer_message(from, message.clone());
        }
        assert_eq!(replica.snapshots.arrived.len(), 1, "whatever the other groups have");
        let answers = process.sent();
        let done = PeerMessage::SnapshotAck {
            group: SYSTEM_GROUP,
            transfer,
            progress: SnapshotProgress::Done,
        };
        assert_eq!(answers, [(from, done)], "the others are the first chunk again");
    }

    #[test]
    fn partial_snapshot_is_discarded_after_silence() {
        let process = Process::new();
        let replica = &process.replica;
        Snapshots::write_chunk(replica, &first_chunk(replica, 5, 16));
        replica.host.tick();
        process.env.jobs.begin();
        process.env.wire.is_receiving.store(true, Relaxed);
        process.pass(GIVE_UP_AFTER);
        replica.host.tick();
        process.env.jobs.begin();
        assert!(replica.receives_snapshot() && incoming_file(&process).is_some());
        process.env.wire.is_receiving.store(false, Relaxed);
        process.pass(GIVE_UP_AFTER);
        replica.host.tick();
        process.env.jobs.begin();
        assert!(!replica.receives_snapshot() && incoming_file(&process).is_none());
        replica.host.tick();
        assert!(
            replica.host.snapshot_env.transferring.lock().is_empty(),
            "nobody looks after it any more"
        );
    }
}
