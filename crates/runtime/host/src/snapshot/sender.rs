//! Sends a snapshot: tracks which chunks were read, sent and acknowledged.
//!
//! | Chunk numbers | State |
//! |---|---|
//! | before `acked` | acknowledged |
//! | `acked..next` | in flight; resent from memory after a silence |
//! | `next..acked + kept` | read, and not sent yet, or not since the last silence |
//!
//! After the first chunk, the sender asks which [pieces](quorate_storage::snapshot::Pieces) of the
//! state the receiver has, and omits them from the other chunks. The answer may ask for
//! [table files](super::form) instead.
//!
//! Nothing here blocks: [`Sender::lend`] lends the source to a job, which returns it with the chunk
//! that it read. No chunk is read twice. [`WINDOW_BOUNDS`] limits a transfer's chunks in memory.

use std::{collections::VecDeque, sync::atomic::Ordering::Relaxed, time::Duration};

use anyhow::Context;
use quorate_engine::ExportLimits;
use quorate_node::{PeerMessage, SendWindow, SnapshotOrder, SnapshotProgress};
use quorate_raft::{Mono, SnapshotMeta};
use quorate_storage::snapshot::{Chunk, Known, SnapshotError, SnapshotWriter, piece_bytes};

use super::{GIVE_UP_AFTER, NewestState, Owner, form, head};
use crate::env::{Activity, ActivityGuard, nanoseconds};

/// The initial number of chunks in flight.
const WINDOW: u64 = 2;
/// The smallest and the largest window, which adapts to the link. As many chunks are kept in
/// memory.
const WINDOW_BOUNDS: (u64, u64) = (1, 16);
/// The shortest silence after which chunks in flight count as lost. It grows with the round-trip
/// time.
const RESEND_AFTER: Duration = Duration::from_secs(1);

/// The progress of learning which pieces the receiver has.
#[derive(Debug)]
enum BaseExchange {
    /// The first chunk is not acknowledged yet.
    NotAsked,
    /// The parts before this number have arrived.
    Awaiting(u64, Known),
    /// The receiver's pieces are known, and are omitted.
    Complete,
}

/// One outgoing transfer.
#[derive(Debug)]
pub(crate) struct Sender {
    pub(crate) order: SnapshotOrder,
    pub(crate) snapshot: SnapshotMeta,
    transfer: u64,
    /// The source of the next chunks; `None` while a job reads it, and after the last chunk.
    source: Option<SnapshotWriter>,
    /// The chunks that are read and not acknowledged, from number `acked` on.
    kept: VecDeque<Chunk>,
    /// All chunks before this one are acknowledged.
    acked: u64,
    base_exchange: BaseExchange,
    /// The average size of a piece of the state, in bytes.
    piece_bytes: u32,
    /// Beyond these, pairs are sent to a receiver that asks for table files.
    files_limits: ExportLimits,
    /// Whether the state goes as table files.
    pub(crate) is_files: bool,
    /// The next chunk to send.
    next: u64,
    /// All chunks before this one were sent at least once.
    furthest: u64,
    pace: SendWindow,
    /// No chunk is read before this time, because of the [rate limit](super::rate_limit).
    read_at: Mono,
    /// When the receiver last replied, or the oldest chunk in flight was sent.
    heard_at: Mono,
    /// When the transfer last made progress.
    progressed_at: Mono,
    /// When the last chunk or query was sent.
    sent_at: Mono,
    ticked_at: Mono,
    counted: ActivityGuard,
}

/// The state of a transfer after a step, or why it failed.
pub(crate) type Outcome = anyhow::Result<TransferState>;

/// Whether a transfer continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferState {
    Active,
    Done,
}

impl Sender {
    /// Begins a transfer of the newest state.
    ///
    /// # Errors
    /// The system gave no random number, the state is not sendable, or it is so old that its
    /// membership is forgotten.
    pub(crate) fn new(
        replica: &impl Owner,
        order: SnapshotOrder,
        transfer: u64,
    ) -> anyhow::Result<Self> {
        anyhow::ensure!(replica.state().is_sendable(), "the state is damaged");
        let NewestState { view, mut tables, applied, held_bytes } = replica.state().newest();
        if order.to.is_witness() {
            tables = replica.state().witness_tables();
        }
        let membership = replica.membership_at(applied.index);
        let membership = membership.context("the membership of that state is no longer known")?;
        let snapshot = SnapshotMeta { last: applied, membership };
        let head = head(&snapshot, held_bytes);
        let salt = replica.env().vfs.random()?;
        let chunk_bytes = replica.env().chunk_bytes;
        let source = SnapshotWriter::new(view, tables, head, chunk_bytes, salt);
        let now = replica.env().clock.now();
        let kept_free_bytes = replica.env().kept_free_bytes.load(Relaxed);
        Ok(Self {
            order,
            snapshot,
            transfer,
            source: Some(source),
            kept: VecDeque::new(),
            acked: 0,
            base_exchange: BaseExchange::NotAsked,
            piece_bytes: piece_bytes(chunk_bytes, held_bytes),
            files_limits: form::files_limits(held_bytes, kept_free_bytes),
            is_files: false,
            next: 0,
            furthest: 0,
            pace: SendWindow::new(WINDOW, WINDOW_BOUNDS, nanoseconds(RESEND_AFTER)),
            read_at: now,
            heard_at: now,
            progressed_at: now,
            sent_at: now,
            ticked_at: now,
            counted: ActivityGuard::begin(
                Activity::Sending(order.to),
                &replica.env().observer,
                &replica.env().clock,
            ),
        })
    }

    /// Lends the source, if the window lacks chunks, the rate allows a read, and no job is reading.
    pub(crate) fn lend(&mut self, now: Mono) -> Option<SnapshotWriter> {
        let is_lacking = (self.kept.len() as u64) < self.window();
        self.source.take_if(|_| is_lacking && self.read_at <= now)
    }

    /// Takes back the source, with the chunk that was read.
    pub(crate) fn take_read(
        &mut self,
        replica: &impl Owner,
        mut source: SnapshotWriter,
        read: Result<Option<Chunk>, SnapshotError>,
    ) -> Outcome {
        let Some(chunk) = read? else { return Ok(TransferState::Active) };
        if let Some(error) = source.take_files_failure() {
            let error = format!("{:#}", anyhow::Error::new(error));
            tracing::warn!(error, "the snapshot is sent as pairs in place of table files");
        }
        self.is_files = source.is_files();
        if !chunk.last {
            self.source = Some(source);
        }
        let env = replica.env();
        let now = env.clock.now();
        let rate = env.bytes_per_second;
        self.read_at = env.send_rate.lock().charge(now, chunk.bytes.len(), rate);
        self.kept.push_back(chunk);
        self.send_window(replica);
        Ok(TransferState::Active)
    }

    /// Processes an acknowledgement.
    pub(crate) fn take_ack(&mut self, replica: &impl Owner, progress: SnapshotProgress) -> Outcome {
        self.heard_at = replica.env().clock.now();
        match progress {
            SnapshotProgress::Done => {
                self.counted.done();
                return Ok(TransferState::Done);
            }
            SnapshotProgress::Refused => anyhow::bail!("the receiver refused it"),
            // Later chunks are sent only after the first is acknowledged, so this is no reordered
            // reply.
            SnapshotProgress::Expect(0) => {
                anyhow::bail!("the receiver has lost the chunks that it had")
            }
            // An acknowledgement of a chunk that was never sent is ignored.
            SnapshotProgress::Expect(next) if next > self.acked && next <= self.furthest => {
                (self.acked..next).for_each(|_| drop(self.kept.pop_front()));
                self.acked = next;
                self.next = self.next.max(next);
                self.pace.acked(self.heard_at, next);
                self.progressed_at = self.heard_at;
                if matches!(self.base_exchange, BaseExchange::NotAsked) {
                    self.base_exchange = BaseExchange::Awaiting(0, Known::default());
                }
            }
            SnapshotProgress::Expect(_) => {}
        }
        self.send_window(replica);
        Ok(TransferState::Active)
    }

    /// Processes one part of the receiver's list of pieces.
    pub(crate) fn take_names(
        &mut self,
        replica: &impl Owner,
        part: u64,
        names: &[u8],
        is_last: bool,
    ) {
        if let BaseExchange::Awaiting(wanted, known) = &mut self.base_exchange
            && *wanted == part
        {
            self.heard_at = replica.env().clock.now();
            self.progressed_at = self.heard_at;
            *wanted += 1;
            // A witness gets a few small tables, for which the state's count of bytes is wrong.
            let sends_files = part == 0
                && form::requests_files(names)
                && !self.order.to.is_witness()
                && self.source.as_mut().is_some_and(|it| it.send_files(self.files_limits));
            // An empty part ends the list; otherwise a receiver could pin this state for ever.
            let goes_on = known.add(names) && !is_last && !names.is_empty() && !sends_files;
            if !goes_on {
                let known = std::mem::take(known);
                self.base_exchange = BaseExchange::Complete;
                if let Some(source) = &mut self.source {
                    source.leave_out(known, self.piece_bytes);
                }
            }
            self.send_window(replica);
        }
    }

    /// Resends the chunks in flight after a silence.
    pub(crate) fn tick(&mut self, replica: &impl Owner) -> Outcome {
        let now = replica.env().clock.now();
        let passed_ns = now.since(std::mem::replace(&mut self.ticked_at, now));
        if self.waits_for_link(replica, now) {
            // The time on the link is no silence, or a chunk could be too large for a thin one.
            self.heard_at = self.heard_at.after(passed_ns).min(now);
            self.progressed_at = self.progressed_at.after(passed_ns).min(now);
        }
        let lasted = now.since(self.progressed_at);
        anyhow::ensure!(lasted < nanoseconds(GIVE_UP_AFTER), "there is no progress");
        if now.since(self.heard_at) < self.pace.wait_ns() {
            return Ok(TransferState::Active);
        }
        self.heard_at = now;
        if self.next > self.acked {
            self.pace.lost();
            self.next = self.acked;
        }
        self.send_window(replica);
        Ok(TransferState::Active)
    }

    /// Whether the last message, or the list of pieces that answers it, is still on the link.
    fn waits_for_link(&self, replica: &impl Owner, now: Mono) -> bool {
        let peers = &replica.env().peers;
        let awaits_names = matches!(self.base_exchange, BaseExchange::Awaiting(..));
        peers.is_in_transit(self.order.to, Duration::from_nanos(now.since(self.sent_at)))
            || (awaits_names && peers.is_receiving(self.order.to))
    }

    /// How many chunks may be in flight. The first goes alone, so a receiver that gets a later
    /// chunk of an unknown transfer must have restarted, and can say so at once. The others wait
    /// for the receiver's list of pieces.
    fn window(&self) -> u64 {
        match self.base_exchange {
            BaseExchange::NotAsked => 1,
            BaseExchange::Awaiting(..) => 0,
            BaseExchange::Complete => self.pace.window(),
        }
    }

    /// Sends the chunks that are read and fit the window.
    fn send_window(&mut self, replica: &impl Owner) {
        let now = replica.env().clock.now();
        if let BaseExchange::Awaiting(part, _) = self.base_exchange {
            let group = self.order.group;
            let transfer = self.transfer;
            let piece_bytes = self.piece_bytes;
            let ask = PeerMessage::SnapshotAsk { group, transfer, part, piece_bytes };
            // A lost query is resent after a silence.
            replica.env().peers.send(self.order.to, ask);
            self.sent_at = now;
        }
        while self.next < self.acked + self.window() {
            let nth = usize::try_from(self.next - self.acked).unwrap_or(usize::MAX);
            let Some(chunk) = self.kept.get(nth) else { break };
            if !replica.env().peers.send(self.order.to, self.message(chunk)) {
                break;
            }
            if self.next == self.acked {
                self.heard_at = now;
            }
            self.sent_at = now;
            self.next += 1;
            if self.next > self.furthest {
                self.furthest = self.next;
                self.pace.sent(now, self.furthest);
            }
        }
    }

    fn message(&self, chunk: &Chunk) -> PeerMessage {
        PeerMessage::SnapshotChunk {
            group: self.order.group,
            term: self.order.term,
            transfer: self.transfer,
            snapshot: self.snapshot.clone(),
            number: chunk.sequence,
            last: chunk.last,
            data: chunk.bytes.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    };

    use bytes::Bytes;
    use quorate_engine::{Direction, Error, KeyBounds, Table, View, Visitor};
    use quorate_raft::{NodeId, Term};
    use quorate_storage::snapshot::SnapshotHead;

    use super::*;
    use crate::{
        Replica,
        snapshot::Snapshots,
        testing::{self, Process, TWO},
    };

    const TRANSFER: u64 = 7;

    /// A view that counts its scans, and records whether the transfers are locked during one.
    #[derive(Debug)]
    struct Watched {
        view: Arc<dyn View>,
        replica: Arc<Replica>,
        scans: AtomicU64,
        keeps_waiting: AtomicBool,
    }

    impl View for Watched {
        fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
            self.view.get(table, key)
        }

        fn scan(
            &self,
            table: Table,
            range: KeyBounds<'_>,
            direction: Direction,
            visit: &mut Visitor<'_>,
        ) -> Result<(), Error> {
            self.scans.fetch_add(1, SeqCst);
            self.keeps_waiting.fetch_or(self.replica.snapshots.are_busy(), SeqCst);
            self.view.scan(table, range, direction, visit)
        }
    }

    fn watched(replica: &Arc<Replica>) -> Arc<Watched> {
        let view = testing::state();
        let replica = Arc::clone(replica);
        let scans = AtomicU64::new(0);
        let keeps_waiting = AtomicBool::new(false);
        Arc::new(Watched { view, replica, scans, keeps_waiting })
    }

    fn source(view: &Arc<Watched>) -> SnapshotWriter {
        SnapshotWriter::new(
            Arc::clone(view) as _,
            vec![testing::TABLE],
            SnapshotHead::default(),
            500,
            3,
        )
    }

    /// Begins a transfer to another member.
    fn begin(replica: &Arc<Replica>, to: NodeId, view: &Arc<Watched>) {
        let order = SnapshotOrder { group: replica.group, to, term: Term(1) };
        let mut sending = Sender::new(&**replica, order, TRANSFER).unwrap();
        sending.source = Some(source(view));
        assert!(replica.snapshots.push(TRANSFER, sending));
        Snapshots::go_on(replica, TRANSFER, |_| Ok(TransferState::Active));
    }

    /// The chunks that are on the wire now.
    fn arrived(process: &Process) -> Vec<(u64, Bytes)> {
        let chunk = |(_, message)| {
            let PeerMessage::SnapshotChunk { number, data, .. } = message else { return None };
            Some((number, data))
        };
        process.sent().into_iter().filter_map(chunk).collect()
    }

    #[test]
    fn transfer_waits_for_the_shared_rate_limit() {
        let process = Process::new();
        let replica = &process.replica;
        replica.host.snapshot_env.send_rate.lock().charge(replica.host.clock.now(), 1, 1);
        begin(replica, TWO, &watched(replica));
        process.env.jobs.begin();
        assert_eq!(arrived(&process).len(), 1);
        Snapshots::take_ack(replica, TWO, TRANSFER, SnapshotProgress::Expect(1));
        Snapshots::take_names(replica, TWO, TRANSFER, 0, &[], true);
        for goes_on in [false, true] {
            process.pass(Duration::from_millis(500));
            Snapshots::tick(replica);
            process.env.jobs.begin();
            assert_eq!(!arrived(&process).is_empty(), goes_on);
        }
    }

    #[test]
    fn chunk_in_transit_is_neither_resent_nor_given_up() {
        let process = Process::new();
        let replica = &process.replica;
        begin(replica, TWO, &watched(replica));
        process.env.jobs.begin();
        assert_eq!(arrived(&process).len(), 1);
        let resent_after = |time| {
            process.pass(time);
            Snapshots::tick(replica);
            arrived(&process).len()
        };
        process.env.wire.is_in_transit.store(true, SeqCst);
        assert_eq!(resent_after(GIVE_UP_AFTER), 0);
        process.env.wire.is_in_transit.store(false, SeqCst);
        assert_eq!(resent_after(RESEND_AFTER / 2), 0, "the receiver has yet to write it");
        assert_eq!(resent_after(RESEND_AFTER / 2), 1);
        assert_eq!(resent_after(GIVE_UP_AFTER), 0, "it is given up");
    }

    #[test]
    fn query_is_not_repeated_while_its_answer_arrives() {
        let process = Process::new();
        let replica = &process.replica;
        begin(replica, TWO, &watched(replica));
        process.env.jobs.begin();
        Snapshots::take_ack(replica, TWO, TRANSFER, SnapshotProgress::Expect(1));
        process.sent();
        for (is_receiving, queries) in [(true, 0), (false, 1)] {
            process.env.wire.is_receiving.store(is_receiving, SeqCst);
            process.pass(GIVE_UP_AFTER / 2);
            Snapshots::tick(replica);
            assert_eq!(process.sent().len(), queries);
        }
    }

    /// Reading with the transfers locked would delay every acknowledgement, and the votes and
    /// heartbeats behind it on the urgent lane.
    #[test]
    fn lost_chunks_are_resent_from_memory() {
        let process = Process::new();
        let replica = &process.replica;
        let to = TWO;
        let mut plain = Vec::new();
        let alone = watched(replica);
        let mut reading = source(&alone);
        while let Some(chunk) = reading.next_chunk().unwrap() {
            if plain.is_empty() {
                reading.leave_out(Known::default(), piece_bytes(500, 0));
            }
            plain.push((chunk.sequence, chunk.bytes));
        }
        let view = watched(replica);
        process.sent();
        begin(replica, to, &view);
        assert_eq!(view.scans.load(SeqCst), 0, "a job reads");
        process.env.jobs.begin();
        let mut received = Vec::new();
        let mut losses = 0;
        for _ in 0..1_000 {
            if received.len() == plain.len() {
                break;
            }
            let mut chunks = arrived(&process);
            assert!(chunks.len() as u64 <= WINDOW_BOUNDS.1);
            if losses < 5 && chunks.len() > 3 {
                // One chunk arrives, or none; then there is silence.
                losses += 1;
                chunks.truncate(losses % 2);
                process.pass(Duration::from_secs(30));
                let scans = view.scans.load(SeqCst);
                Snapshots::tick(replica);
                process.env.jobs.begin();
                assert_eq!(view.scans.load(SeqCst), scans, "what is sent again was kept");
            }
            for (number, data) in chunks.drain(..) {
                if number == received.len() as u64 {
                    received.push((number, data));
                }
                let progress = SnapshotProgress::Expect(received.len() as u64);
                Snapshots::take_ack(replica, to, TRANSFER, progress);
                // The receiver is queried after the first chunk, and has no pieces.
                Snapshots::take_names(replica, to, TRANSFER, 0, &[], true);
            }
            process.env.jobs.begin();
        }
        assert_eq!((received, losses), (plain, 5));
        assert_eq!(view.scans.load(SeqCst), alone.scans.load(SeqCst), "each chunk is read once");
        assert!(!view.keeps_waiting.load(SeqCst), "nobody waited while it was read");
    }
}
