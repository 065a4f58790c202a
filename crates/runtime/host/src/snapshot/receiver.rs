//! Receives a snapshot: one at a time, and only from the leader of the current term.
//!
//! What to do with a chunk is decided before any file is touched:
//!
//! - From an earlier term, or from a member that does not lead this one: refused, so that the
//!   deposed sender stops.
//! - From a later term, or while the leader is unknown: ignored. The sender resends it, and the
//!   leader may be known by then.
//! - From the leader, in the running transfer: written, if it is the next chunk.
//! - The first chunk of a later transfer: that transfer replaces the running one.
//! - Another chunk of a later transfer: the first chunk is requested. The sender sends no other
//!   chunk before the first is acknowledged, so the receiver has lost it, and the sender begins a
//!   new transfer.
//! - From an earlier transfer, or announcing another last entry: refused.
//! - A first chunk while another snapshot is complete and not installed: ignored. The sender
//!   resends it until the install is done; a refusal would make it restart again and again.
//!
//! A snapshot's [head](super::head()) states how many bytes of keys and values it holds. That
//! bounds the file, whatever the receiver's own quota, because any state that the leader has is
//! legal. The complete file must end at the entry that the chunks announced: the node decides by
//! that entry, and the log continues after it.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use anyhow::Context;
use bytes::Bytes;
use quorate_node::{PeerMessage, SnapshotProgress};
use quorate_raft::{Mono, NodeId, SnapshotMeta, Term};
use quorate_storage::snapshot::{Base, IncomingSnapshot, Progress, SnapshotHead};

use super::{
    GIVE_UP_AFTER, NewestState, Owner, Snapshots,
    base::{BasePart, BaseScan},
    form, read_head,
};
use crate::{
    bugs::Bug,
    env::{Activity, ActivityGuard, PeerFault, Peers, nanoseconds},
};

/// The largest ratio of a snapshot's file to its keys and values. Each pair and each chunk adds
/// some bytes.
const FILE_PER_HELD_MAX: u64 = 4;
/// The allowed size of a file whose snapshot is empty, or whose head has not arrived.
const FILE_BYTES_LEAST: u64 = 8 << 20;

/// The largest file that this head allows, in bytes.
///
/// # Errors
/// The head does not state the snapshot's size.
fn file_bytes_max(head: Option<&SnapshotHead>) -> anyhow::Result<u64> {
    let Some(head) = head else { return Ok(FILE_BYTES_LEAST) };
    let held = head.header.first_chunk().context("its head does not say how much it holds")?;
    let file = u64::from_le_bytes(*held).saturating_mul(FILE_PER_HELD_MAX);
    Ok(file.saturating_add(FILE_BYTES_LEAST))
}

/// The state of a group's incoming snapshot.
#[derive(Debug, Default)]
pub(crate) enum Receiver {
    #[default]
    Nothing,
    /// Chunks are arriving.
    Receiving {
        head: TransferId,
        file: IncomingSnapshot,
        heard_at: Mono,
        base_scan: Option<BaseScan>,
        counted: Box<ActivityGuard>,
    },
    /// The snapshot is complete, and the node decides whether to install it.
    Ready { snapshot: SnapshotMeta, arrived: ReceivedSnapshot },
    /// The apply loop is reading the file, which another transfer would overwrite.
    Installing,
}

/// A complete snapshot.
#[derive(Debug)]
pub(crate) struct ReceivedSnapshot {
    pub(crate) file: IncomingSnapshot,
    /// The state that supplies the omitted pieces.
    pub(crate) base: Option<Base>,
    pub(crate) claim: Option<RoomClaim>,
}

/// A guard that keeps other snapshots out of the room that an install needs.
#[derive(Debug)]
pub(crate) struct RoomClaim {
    all: Arc<AtomicU64>,
    bytes: u64,
}

impl Drop for RoomClaim {
    fn drop(&mut self) {
        self.all.fetch_sub(self.bytes, Relaxed);
    }
}

/// A chunk as it came from a peer.
#[derive(Debug)]
pub(crate) struct ReceivedChunk {
    pub(crate) from: NodeId,
    pub(crate) term: Term,
    pub(crate) transfer: u64,
    pub(crate) snapshot: SnapshotMeta,
    pub(crate) number: u64,
    pub(crate) data: Bytes,
}

/// A sender's query for the pieces that the receiver already has.
#[derive(Debug)]
pub(crate) struct BaseQuery {
    pub(crate) from: NodeId,
    pub(crate) transfer: u64,
    pub(crate) part: u64,
    pub(crate) piece_bytes: u32,
}

/// Identifies a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TransferId {
    from: NodeId,
    term: Term,
    transfer: u64,
    snapshot: SnapshotMeta,
}

impl TransferId {
    fn of(chunk: &ReceivedChunk) -> Self {
        let ReceivedChunk { from, term, transfer, .. } = *chunk;
        Self { from, term, transfer, snapshot: chunk.snapshot.clone() }
    }

    /// Whether this transfer began after `other`. A leader numbers its transfers upwards from a
    /// random start.
    fn is_after(&self, other: &Self) -> bool {
        let is_later = self.transfer.wrapping_sub(other.transfer).cast_signed() > 0;
        self.term > other.term || (self.term == other.term && is_later)
    }
}

/// What to do with a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    /// It belongs to the running transfer.
    Take,
    /// It begins a transfer.
    Begin,
    /// It only gets this reply.
    Answer(SnapshotProgress),
    /// It is dropped without a reply.
    Ignore,
}

impl Receiver {
    /// Drops the incoming snapshot and removes its file.
    pub(crate) fn discard(&mut self) {
        let (Self::Receiving { file, .. }
        | Self::Ready { arrived: ReceivedSnapshot { file, .. }, .. }) = std::mem::take(self)
        else {
            return;
        };
        if let Err(error) = file.discard() {
            tracing::warn!(%error, "failed to remove an unneeded snapshot; it stays until the next one");
        }
    }

    /// Counts the bytes that are arriving from the sender as a sign of life, since its next chunk
    /// is among them or behind them.
    pub(crate) fn note_link(&mut self, peers: &dyn Peers, now: Mono) {
        if let Self::Receiving { head, heard_at, .. } = self
            && peers.is_receiving(head.from)
        {
            *heard_at = now;
        }
    }

    /// Whether the sender has been silent for so long that it has given up or is gone.
    pub(crate) fn is_silent(&self, now: Mono) -> bool {
        let Self::Receiving { heard_at, .. } = self else { return false };
        now.since(*heard_at) >= nanoseconds(GIVE_UP_AFTER)
    }

    /// Whether a complete snapshot of table files waits.
    pub(crate) fn has_files(&self) -> bool {
        matches!(self, Self::Ready { arrived, .. } if arrived.file.is_files())
    }

    fn decide(&self, chunk: &ReceivedChunk, term: Term, leader: Option<NodeId>) -> Decision {
        let refused = Decision::Answer(SnapshotProgress::Refused);
        if chunk.term < term {
            return refused;
        }
        match leader {
            _ if chunk.term > term => return Decision::Ignore,
            // The sender may still lead: a silence made this member ask for an election, and may be
            // over.
            None => return Decision::Ignore,
            Some(leader) if leader != chunk.from => return refused,
            Some(_) => {}
        }
        let new = TransferId::of(chunk);
        let first = chunk.number == 0;
        match self {
            Self::Ready { .. } | Self::Installing if first => Decision::Ignore,
            Self::Ready { .. } | Self::Installing => refused,
            Self::Receiving { head, .. } if *head == new => Decision::Take,
            Self::Receiving { head, .. } if !new.is_after(head) => refused,
            Self::Receiving { .. } | Self::Nothing if first => Decision::Begin,
            Self::Receiving { .. } | Self::Nothing => Decision::Answer(SnapshotProgress::Expect(0)),
        }
    }

    /// Processes a chunk, and returns the reply, if any.
    ///
    /// # Errors
    /// The transfer failed and was dropped.
    pub(crate) fn accept(
        &mut self,
        replica: &impl Owner,
        chunk: &ReceivedChunk,
    ) -> anyhow::Result<Option<SnapshotProgress>> {
        let (term, leader) = replica.term_and_leader();
        match self.decide(chunk, term, leader) {
            Decision::Ignore => return Ok(None),
            Decision::Answer(progress) => return Ok(Some(progress)),
            Decision::Take => {}
            Decision::Begin => {
                // The file of an unfinished transfer is overwritten.
                *self = Self::Nothing;
                let head = TransferId::of(chunk);
                let file = replica.snapshots().dir()?.receive()?;
                let heard_at = replica.env().clock.now();
                let base_scan = None;
                let activity = Activity::Receiving(chunk.from);
                let env = replica.env();
                let counted = Box::new(ActivityGuard::begin(activity, &env.observer, &env.clock));
                *self = Self::Receiving { head, file, heard_at, base_scan, counted };
            }
        }
        if let Self::Receiving { heard_at, .. } = self {
            *heard_at = replica.env().clock.now();
        }
        if let Err(error) = self.check_room(replica) {
            self.discard();
            return Err(error);
        }
        let is_trusted = replica.makes(Bug::SnapshotUnchecked);
        let outcome = self.write(chunk).and_then(|progress| match self {
            Self::Ready { snapshot, arrived } if !is_trusted => {
                check_end(&arrived.file, snapshot).map(|()| progress)
            }
            Self::Nothing | Self::Receiving { .. } | Self::Ready { .. } | Self::Installing => {
                Ok(progress)
            }
        });
        let outcome = outcome.and_then(|progress| self.screen(replica).map(|()| progress));
        if outcome.is_err() {
            if let Some(screen) = replica.env().screen.get() {
                screen.refused(chunk.from, PeerFault::Snapshot);
            }
            self.discard();
        }
        self.claim_room(replica).inspect_err(|_| self.discard())?;
        outcome.map(Some)
    }

    /// Checks that the disk can take the state that the snapshot holds. A member that runs out of
    /// space while it installs one ends, and does so again after each start.
    fn check_room(&self, replica: &impl Owner) -> anyhow::Result<()> {
        let Self::Receiving { head, file, .. } = self else { return Ok(()) };
        let claimed = replica.env().claimed_bytes.load(Relaxed);
        check_fit(replica, file, &head.snapshot, claimed)
    }

    /// Claims the room for the install of a complete snapshot. Those of other groups may have
    /// become complete since the last check.
    fn claim_room(&mut self, replica: &impl Owner) -> anyhow::Result<()> {
        let Self::Ready { snapshot, arrived } = self else { return Ok(()) };
        let all = Arc::clone(&replica.env().claimed_bytes);
        let bytes = install_bytes(&arrived.file);
        let others = all.fetch_add(bytes, Relaxed);
        arrived.claim = Some(RoomClaim { all, bytes });
        if others == 0 { Ok(()) } else { check_fit(replica, &arrived.file, snapshot, others) }
    }

    /// Checks the size so far, and a complete snapshot's content, if the sender is not trusted.
    fn screen(&self, replica: &impl Owner) -> anyhow::Result<()> {
        let Some(screen) = replica.env().screen.get() else { return Ok(()) };
        match self {
            Self::Receiving { file, .. } => {
                let bytes = file.received_bytes().max(stated_bytes(file));
                let most = screen.snapshot_bytes_max();
                anyhow::ensure!(bytes <= most, "it has {bytes} bytes, and the quota allows {most}");
                Ok(())
            }
            Self::Ready { snapshot, arrived: ReceivedSnapshot { file, base, .. } } => {
                screen.check_snapshot(file.path(), base.as_ref(), snapshot.last)
            }
            Self::Nothing | Self::Installing => Ok(()),
        }
    }

    /// The reply to a query for the pieces that are here.
    pub(crate) fn answer_query(
        &mut self,
        replica: &impl Owner,
        ask: &BaseQuery,
    ) -> Option<PeerMessage> {
        let group = replica.group();
        let transfer = ask.transfer;
        let part = ask.part;
        let progress = match self {
            Self::Receiving { head, file, heard_at, base_scan, .. }
                if (head.from, head.transfer) == (ask.from, transfer) =>
            {
                *heard_at = replica.env().clock.now();
                let begin = || {
                    let own = replica.state().newest();
                    allow_files_if_cheaper(replica, &own, file);
                    BaseScan::new(own, file.salt(), ask.piece_bytes)
                };
                let base_scan = base_scan.get_or_insert_with(begin);
                match base_scan.part(part) {
                    Ok(told) => {
                        if base_scan.is_of_use() {
                            file.allow_lacks();
                        } else {
                            Snapshots::note_damage(replica);
                        }
                        let BasePart { names, is_last: last, .. } = told?;
                        let asks = part == 0 && file.allows_files();
                        let names = if asks { form::request_files(&names) } else { names };
                        return Some(PeerMessage::SnapshotHas {
                            group,
                            transfer,
                            part,
                            last,
                            names,
                        });
                    }
                    Err(error) => {
                        Snapshots::note_damage(replica);
                        tracing::warn!(%error, "the local state is damaged: restarting the snapshot transfer");
                        SnapshotProgress::Refused
                    }
                }
            }
            // The receiver has lost this transfer, so the sender must begin a new one.
            Self::Nothing => SnapshotProgress::Expect(0),
            Self::Receiving { .. } => SnapshotProgress::Refused,
            Self::Ready { .. } | Self::Installing => return None,
        };
        Some(PeerMessage::SnapshotAck { group, transfer, progress })
    }

    fn write(&mut self, chunk: &ReceivedChunk) -> anyhow::Result<SnapshotProgress> {
        let Self::Receiving { file, .. } = self else { return Ok(SnapshotProgress::Refused) };
        if chunk.number != file.next_sequence() {
            return Ok(SnapshotProgress::Expect(file.next_sequence()));
        }
        let progress = file.accept(&chunk.data)?;
        let bytes = file.received_bytes();
        let bytes_max = file_bytes_max(file.head())?;
        anyhow::ensure!(
            bytes <= bytes_max,
            "chunk {} makes it {bytes} bytes, and by its head it has {bytes_max} at most",
            chunk.number
        );
        match progress {
            Progress::Wants(next) => Ok(SnapshotProgress::Expect(next)),
            Progress::Complete => {
                if let Self::Receiving { head, file, base_scan, mut counted, .. } =
                    std::mem::take(self)
                {
                    counted.done();
                    let base = base_scan.and_then(BaseScan::into_base);
                    let arrived = ReceivedSnapshot { file, base, claim: None };
                    *self = Self::Ready { snapshot: head.snapshot, arrived };
                }
                Ok(SnapshotProgress::Done)
            }
        }
    }
}

/// The bytes that an install adds. Table files become the state as they are, and pairs are written
/// once more.
fn install_bytes(file: &IncomingSnapshot) -> u64 {
    file.missing_file_bytes().unwrap_or_else(|| stated_bytes(file))
}

/// Checks that the disk has room for the install of `file`, beside the `claimed` bytes of others.
fn check_fit(
    replica: &impl Owner,
    file: &IncomingSnapshot,
    snapshot: &SnapshotMeta,
    claimed: u64,
) -> anyhow::Result<()> {
    let kept @ 1.. = replica.env().kept_free_bytes.load(Relaxed) else { return Ok(()) };
    let needed = install_bytes(file).saturating_add(kept).saturating_add(claimed);
    let free = replica.env().vfs.free_bytes(file.path()).unwrap_or(u64::MAX);
    if free < needed {
        let why = format!("installing it needs {needed} bytes, and the disk has {free}");
        *replica.snapshots().lack_of_room.lock() = Some((snapshot.last.index, why.clone()));
        // Either form may be the smaller one, so they take turns until one fits.
        replica.snapshots().lacks_room_for_files.store(file.is_files(), Relaxed);
        anyhow::bail!("{why}: give it more space");
    }
    // Before the file's head has arrived, the size is not known.
    if file.head().is_some() {
        *replica.snapshots().lack_of_room.lock() = None;
    }
    Ok(())
}

/// Lets the sender send table files if the `own` state would save it little. An untrusted sender
/// must send pairs, which the screen can check.
fn allow_files_if_cheaper(replica: &impl Owner, own: &NewestState, file: &mut IncomingSnapshot) {
    let own_bytes = if own.view.damage().is_none() { own.held_bytes } else { 0 };
    if replica.env().screen.get().is_none()
        && !replica.snapshots().lacks_room_for_files.load(Relaxed)
        && form::prefers_files(own_bytes, stated_bytes(file))
        && let Ok(dir) = replica.snapshots().dir()
        && let Some(import) = replica.state().import_files(&dir)
    {
        file.allow_files(import);
    }
}

/// The bytes of keys and values that the file's head announces; 0 before the head.
fn stated_bytes(file: &IncomingSnapshot) -> u64 {
    let stated = file.head().and_then(|head| head.header.first_chunk());
    stated.map_or(0, |held| u64::from_le_bytes(*held))
}

/// Checks that the file has the last entry and the membership that its sender announced.
fn check_end(file: &IncomingSnapshot, told: &SnapshotMeta) -> anyhow::Result<()> {
    let found = file.head().and_then(read_head).context("its head can't be read")?;
    let last = told.last;
    let said = found.last;
    anyhow::ensure!(said == last, "it was announced for entry {last}, but its head says {said}");
    anyhow::ensure!(found == *told, "its head names other members than its sender did");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quorate_engine::{Batch, Durability, Engine, MemoryEngine, Table};
    use quorate_raft::{EntryId, Index};
    use quorate_storage::snapshot::SnapshotWriter;
    use quorate_vfs::MemoryVfs;

    use super::*;
    use crate::snapshot::head;

    fn chunk(from: u64, term: u64, transfer: u64, number: u64) -> ReceivedChunk {
        let snapshot = SnapshotMeta {
            last: EntryId { term: Term(2), index: Index(9) },
            ..SnapshotMeta::default()
        };
        let from = NodeId(from);
        let term = Term(term);
        let data = Bytes::new();
        ReceivedChunk { from, term, transfer, snapshot, number, data }
    }

    fn receiving(begun: &ReceivedChunk) -> Receiver {
        let vfs = Arc::new(MemoryVfs::new());
        let file = IncomingSnapshot::create(vfs, Path::new("incoming")).unwrap();
        let nobody = Arc::new(crate::NoObserver) as _;
        let clock = crate::Clock::start();
        let counted =
            Box::new(ActivityGuard::begin(Activity::Receiving(begun.from), &nobody, &clock));
        Receiver::Receiving {
            head: TransferId::of(begun),
            file,
            heard_at: Mono(0),
            base_scan: None,
            counted,
        }
    }

    /// Node 1 leads term 5.
    fn decide(incoming: &Receiver, chunk: &ReceivedChunk) -> Decision {
        incoming.decide(chunk, Term(5), Some(NodeId(1)))
    }

    #[test]
    fn only_the_current_leaders_chunks_are_accepted() {
        let refused = Decision::Answer(SnapshotProgress::Refused);
        for incoming in [Receiver::Nothing, receiving(&chunk(1, 5, 7, 0))] {
            assert_eq!(decide(&incoming, &chunk(2, 5, 8, 0)), refused);
            assert_eq!(decide(&incoming, &chunk(1, 4, 8, 0)), refused);
            assert_eq!(decide(&incoming, &chunk(2, 6, 8, 0)), Decision::Ignore);
            assert_eq!(decide(&incoming, &chunk(1, 5, 8, 0)), Decision::Begin);
            let expect = Decision::Answer(SnapshotProgress::Expect(0));
            assert_eq!(decide(&incoming, &chunk(1, 5, 8, 1)), expect);
        }
    }

    /// A refusal would end a transfer that may be nearly complete.
    #[test]
    fn chunk_is_ignored_while_the_leader_is_unknown() {
        let incoming = receiving(&chunk(1, 5, 7, 0));
        for (term, number) in [(5, 0), (5, 3), (6, 3)] {
            let decided = incoming.decide(&chunk(1, term, 7, number), Term(5), None);
            assert_eq!(decided, Decision::Ignore);
        }
        let deposed = incoming.decide(&chunk(1, 4, 7, 3), Term(5), None);
        assert_eq!(deposed, Decision::Answer(SnapshotProgress::Refused));
        assert_eq!(decide(&incoming, &chunk(1, 5, 7, 3)), Decision::Take, "known again");
    }

    #[test]
    fn only_a_later_transfer_replaces_the_running_one() {
        let refused = Decision::Answer(SnapshotProgress::Refused);
        let incoming = receiving(&chunk(1, 5, u64::MAX, 0));
        assert_eq!(decide(&incoming, &chunk(1, 5, u64::MAX, 3)), Decision::Take);
        assert_eq!(decide(&incoming, &chunk(1, 5, u64::MAX - 1, 0)), refused);
        assert_eq!(decide(&incoming, &chunk(1, 5, 0, 0)), Decision::Begin, "numbers wrap");
        let of_an_earlier_term = receiving(&chunk(2, 4, 99, 0));
        assert_eq!(decide(&of_an_earlier_term, &chunk(1, 5, 1, 0)), Decision::Begin);
    }

    /// After a refusal, the leader would begin a new transfer at every heartbeat until the install
    /// ends.
    #[test]
    fn first_chunk_is_ignored_during_an_install() {
        assert_eq!(decide(&Receiver::Installing, &chunk(1, 5, 8, 0)), Decision::Ignore);
        let refused = Decision::Answer(SnapshotProgress::Refused);
        assert_eq!(decide(&Receiver::Installing, &chunk(1, 5, 7, 3)), refused, "all of it is here");
        assert_eq!(decide(&Receiver::Nothing, &chunk(1, 5, 8, 0)), Decision::Begin, "it is loaded");
    }

    #[test]
    fn chunk_with_another_last_entry_is_refused() {
        let incoming = receiving(&chunk(1, 5, 7, 0));
        let mut other = chunk(1, 5, 7, 1);
        other.snapshot.last.index = Index(10);
        assert_eq!(decide(&incoming, &other), Decision::Answer(SnapshotProgress::Refused));
    }

    /// Receives a snapshot of 4,000-byte pairs in 10,000-byte chunks, whose head has the header
    /// `told`.
    fn receive(pairs: u32, told: Bytes) -> anyhow::Result<SnapshotProgress> {
        let mut engine = MemoryEngine::new();
        let mut batch = Batch::new();
        for number in 0..pairs {
            batch.put(KEYS, number.to_be_bytes(), vec![7; 3_996]);
        }
        engine.commit(batch, Durability::Relaxed)?;
        let head = SnapshotHead { header: told, ..head(&SnapshotMeta::default(), 0) };
        let mut writer = SnapshotWriter::new(engine.view()?, vec![KEYS], head, 10_000, 7);
        let mut incoming = receiving(&chunk(1, 5, 7, 0));
        let mut progress = SnapshotProgress::Expect(0);
        while let Some(next) = writer.next_chunk()? {
            let data = next.bytes;
            progress = incoming.write(&ReceivedChunk {
                number: next.sequence,
                data,
                ..chunk(1, 5, 7, 0)
            })?;
        }
        Ok(progress)
    }

    const KEYS: Table = Table("keys");

    /// Otherwise a receiver with a smaller quota would refuse it, and the leader resend it, for
    /// ever.
    #[test]
    fn snapshot_size_is_bounded_by_its_head() {
        let told = |bytes: u64| head(&SnapshotMeta::default(), bytes).header;
        assert_eq!(receive(3_000, told(4_000 * 3_000)).unwrap(), SnapshotProgress::Done);
        let error = receive(3_000, told(400)).unwrap_err().to_string();
        assert!(error.contains("by its head it has 8390208 at most"), "{error}");
        let error = receive(10, Bytes::new()).unwrap_err().to_string();
        assert!(error.contains("does not say how much it holds"), "{error}");
    }
}
