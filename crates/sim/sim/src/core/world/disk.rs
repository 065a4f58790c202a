//! One member's disk: its durable image, and the queue of unsynced writes, one per token.
//!
//! A sync covers the writes that were queued when it began, and makes them durable together. A
//! power cut keeps a prefix of the queue: a write is one checksummed record, so a torn one counts
//! as missing, and records are written in order. A killed process loses nothing, because the
//! operating system still completes its writes.
//!
//! This models how `quorate-storage` handles a disk's faults (`docs/formats/wal.md`,
//! `docs/formats/state.md`, `docs/formats/snapshot.md`), and how the server reacts:
//!
//! | Fault | What the real one does | Here |
//! |---|---|---|
//! | torn write, lost tail | cut off: it was never acknowledged | a power cut keeps a prefix of the queue |
//! | sync fails | final: the process ends | the core is notified, then the process dies |
//! | sync that lies | not seen before the power goes; then a witness (mark, or a later batch) shows that acknowledged batches are missing, and the member refuses to start. Without a witness it goes undetected | the cache is lost with the power; the member is gone, but for the case that the atlas knows |
//! | bit flip, misdirected write | a checksum, or a broken chain, when it is read: at the next start, or when a snapshot is sent. The process ends and says where | damage to a record, the hard state or the snapshot, found at the same moments; the member is gone |
//! | full disk | the write is refused, the process ends; it starts when there is room | the same, at whatever write comes next |
//! | slow, hung disk | the sync takes as long as it takes | the same; a hung one ends with the machine being switched off |
//! | wiped disk | a member with its old id and no log is a voter that has forgotten its votes: it must not start | gone for good |
//!
//! The [atlas](super::Atlas) decides which members these may happen to. Not modelled: damage that
//! is repaired from a peer (a damaged member stays down), and damage only to data that has since
//! been compacted.

use std::collections::VecDeque;

use quorate_raft::{EntryId, HardState, Index, IoToken, NodeId, Term};

use super::entry::{Entry, Shelf};
use super::seats::MemberBits;

/// A state machine at one position: its content is a hash over all that was applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The last entry applied.
    pub last: EntryId,
    /// The hash over everything up to it.
    pub state: u64,
    /// The membership at that entry.
    pub seats: MemberBits,
}

/// One write: an atomic record.
#[derive(Clone, Debug)]
pub struct Write {
    /// The token that `IoDone` reports.
    pub token: IoToken,
    /// Term, vote and commit hint, when they changed.
    pub hard_state: Option<HardState>,
    /// Entries that replace everything from a position on.
    pub append: Option<(Index, Vec<Entry>)>,
    /// A snapshot that becomes the state.
    pub install: Option<Snapshot>,
}

/// The durable contents of a disk.
#[derive(Clone, Debug, Default)]
pub struct Image {
    /// Term, vote and commit hint.
    pub hard_state: HardState,
    /// The log.
    pub log: Shelf,
    /// The state machine.
    pub checkpoint: Snapshot,
}

impl Image {
    /// The image of a member that never ran, in a group with the members `first`.
    fn fresh(first: MemberBits) -> Self {
        Self {
            hard_state: HardState::default(),
            log: Shelf::new(EntryId::default(), first),
            checkpoint: Snapshot { seats: first, ..Snapshot::default() },
        }
    }

    /// A summary for comparing two images.
    pub fn summary(&self) -> (HardState, EntryId, Snapshot) {
        (self.hard_state, self.log.last(), self.checkpoint)
    }

    /// Models a faulty driver that takes a damaged record for the end of the log.
    pub(crate) fn cut_in_the_middle(&mut self) {
        for _ in 0..self.log.entries().count().div_ceil(2) {
            self.log.drop_last();
        }
    }

    /// Applies a write. Returns whether it leaves no gap in the log.
    pub fn keep(&mut self, write: &Write) -> bool {
        if let Some(hard_state) = write.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(snapshot) = write.install {
            self.log = Shelf::new(snapshot.last, snapshot.seats);
            self.checkpoint = snapshot;
        }
        write.append.as_ref().is_none_or(|(first, entries)| self.log.put(*first, entries))
    }
}

/// The damaged part of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// A record of the log.
    Record,
    /// The state machine.
    Snapshot,
    /// Term, vote and commit hint.
    HardState,
}

impl Part {
    /// All parts.
    pub const ALL: [Self; 3] = [Self::Record, Self::Snapshot, Self::HardState];
}

/// The durable image, the unsynced writes, and the sync in progress.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The durable contents.
    pub image: Image,
    /// The unsynced writes, oldest first.
    pub queue: VecDeque<Write>,
    /// The number of writes that the sync in progress covers; 0 if there is none.
    pub syncing: usize,
    /// The newest durable token of this run of the process.
    pub done: IoToken,
    /// While the drive lies: the image that would remain after a power loss.
    pub platter: Option<Image>,
    /// The damaged part, until it is read.
    pub damage: Option<Part>,
    /// Whether writes fail for lack of space.
    pub is_full: bool,
    /// The images that were lost. Their contents were acknowledged, and still count as such.
    ghosts: Vec<Image>,
    /// The group's initial membership.
    pub first: MemberBits,
}

impl Disk {
    /// The disk of a member that never ran, in a group with the members `first`.
    pub fn new(first: MemberBits) -> Self {
        Self { image: Image::fresh(first), first, ..Self::default() }
    }

    /// Begins a sync of all queued writes, unless one is in progress. Returns whether it began one.
    pub fn begin_sync(&mut self) -> bool {
        let begins = self.syncing == 0 && !self.queue.is_empty();
        if begins {
            self.syncing = self.queue.len();
        }
        begins
    }

    /// Drops the queue and the tokens of a process that has ended.
    pub fn forget(&mut self) {
        self.queue.clear();
        self.syncing = 0;
        self.done = IoToken(0);
    }

    /// Cuts the power, which drops the drive's cache. Returns whether acknowledged data was lost.
    pub fn power_off(&mut self) -> bool {
        self.forget();
        let Some(platter) = self.platter.take() else { return false };
        let held = self.image.summary();
        let left = platter.summary();
        if held != left {
            self.ghosts.push(std::mem::replace(&mut self.image, platter));
        }
        held != left
    }

    /// From now on syncs reach only the drive's cache.
    pub fn lie(&mut self) {
        if self.platter.is_none() {
            self.platter = Some(self.image.clone());
        }
    }

    /// The drive flushes its cache, and stops lying about syncs.
    pub fn own_up(&mut self) {
        self.platter = None;
    }

    /// Erases the disk.
    pub fn wipe(&mut self) {
        self.forget();
        self.platter = None;
        self.ghosts.push(std::mem::replace(&mut self.image, Image::fresh(self.first)));
    }

    /// Whether this entry is durable here, or was acknowledged before the disk was lost.
    pub fn vouches_for(&self, id: EntryId) -> bool {
        self.image.log.holds(id) || self.ghosts.iter().any(|ghost| ghost.log.holds(id))
    }

    /// Whether this member voted for `leader` in `term`, or has moved on to a later term, so that
    /// its vote is no longer known.
    pub fn voted(&self, term: Term, leader: NodeId) -> bool {
        let voted = |state: HardState| {
            state.term > term || (state.term == term && state.vote == Some(leader))
        };
        voted(self.image.hard_state) || self.ghosts.iter().any(|ghost| voted(ghost.hard_state))
    }
}
