//! Serialisation for the flight recorder. Built only with the feature `record`.
//!
//! A core is a function of its state and its events, so one state and the events after it reproduce
//! a run. Both are written as words (`u64`), which the recorder encodes as bytes:
//! - [`image`] is a core's complete state between two steps, including its random generator
//!   ([`parts`]);
//! - [`event`] is one [`Event`](crate::Event);
//! - [`digest`] is a step's output, write-only, for checking that a replay behaves the same.
//!
//! A core never sees the content of entries, so no recording contains any.
//!
//! Recordings are untrusted input: any words decode to a core whose invariants hold, or to a
//! [`RecordError`]. Left out: byte encoding, checksums, files, and the mutant switch, so a
//! recording of a core with an injected bug replays on a core without it.

pub(crate) mod digest;
pub(crate) mod event;
pub(crate) mod image;
mod parts;

use crate::{
    Broken, EntryId, Fault, HardState, Index, IoToken, Membership, Mono, NodeId, SnapshotMeta, Term,
};

/// The maximum number of log entries in an image. More would take too much time, and too much
/// memory to read.
pub const IMAGE_ENTRIES_MAX: u64 = 1 << 22;
/// The maximum number of entries, or sizes, in a recorded event.
pub const EVENT_ENTRIES_MAX: usize = 1 << 18;
/// The maximum length of a list in a record: members, pending writes, reads and so on.
pub(crate) const LIST_MAX: u64 = 1 << 20;

/// A destination for a sequence of words.
pub trait Sink {
    /// Writes one word.
    fn put(&mut self, word: u64);

    /// Writes several words.
    fn put_all<const COUNT: usize>(&mut self, words: [u64; COUNT]) {
        for word in words {
            self.put(word);
        }
    }

    /// Writes an optional word.
    fn put_option(&mut self, word: Option<u64>) {
        match word {
            None => self.put(0),
            Some(word) => self.put_all([1, word]),
        }
    }
}

impl Sink for Vec<u64> {
    fn put(&mut self, word: u64) {
        self.push(word);
    }
}

/// An error in decoding a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// The words end in the middle of a value.
    #[error("the record ends in the middle")]
    Ended,
    /// A word is invalid at its position.
    #[error("{value} is not a valid {what}")]
    Value {
        /// Name of the expected value.
        what: &'static str,
        /// The word found in its place.
        value: u64,
    },
    /// The core's settings are invalid.
    #[error("bad configuration: {0}")]
    Config(&'static str),
    /// The membership is invalid.
    #[error("bad membership: {0}")]
    Membership(&'static str),
    /// The decoded core violates an invariant: the recorded core was broken, or the words are not
    /// an image.
    #[error(transparent)]
    Broken(#[from] Broken),
}

/// Run-length encodes `items`: for each run, its length and what `put` writes for one item.
pub(crate) fn put_runs<S: Sink, T: PartialEq>(
    items: impl Iterator<Item = T>,
    out: &mut S,
    put: impl Fn(&T, &mut S),
) {
    let mut items = items.peekable();
    while let Some(item) = items.next() {
        let mut count = 1;
        while items.next_if_eq(&item).is_some() {
            count += 1;
        }
        out.put(count);
        put(&item, out);
    }
}

pub(crate) fn put_id(id: EntryId, out: &mut impl Sink) {
    out.put_all([id.term.0, id.index.0]);
}

pub(crate) fn put_membership(membership: &Membership, out: &mut impl Sink) {
    let Membership { voters, voters_outgoing, learners, lease_ms } = membership;
    for part in [voters, voters_outgoing, learners] {
        out.put(part.len() as u64);
        for node in part {
            out.put(node.0);
        }
    }
    out.put(u64::from(*lease_ms));
}

pub(crate) fn put_snapshot(snapshot: &SnapshotMeta, out: &mut impl Sink) {
    put_id(snapshot.last, out);
    put_membership(&snapshot.membership, out);
}

pub(crate) fn put_hard_state(state: HardState, out: &mut impl Sink) {
    out.put_all([state.term.0, state.commit.0]);
    out.put_option(state.vote.map(|node| node.0));
}

pub(crate) fn put_fault(fault: Fault, out: &mut impl Sink) {
    match fault {
        Fault::SyncFailed => out.put(0),
        Fault::Corrupt(range) => out.put_all([1, range.first.0, range.last.0]),
        Fault::DiskFull => out.put(2),
        Fault::SlowDisk { stalled_for_ns } => out.put_all([3, stalled_for_ns]),
    }
}

/// A decoder over a stream of words.
pub(crate) struct Reader<'a>(pub(crate) &'a mut dyn Iterator<Item = u64>);

impl Reader<'_> {
    pub(crate) fn word(&mut self) -> Result<u64, RecordError> {
        self.0.next().ok_or(RecordError::Ended)
    }

    /// A word that is at most `max`.
    pub(crate) fn up_to(&mut self, what: &'static str, max: u64) -> Result<u64, RecordError> {
        let value = self.word()?;
        if value <= max { Ok(value) } else { Err(RecordError::Value { what, value }) }
    }

    /// The length of a list.
    pub(crate) fn count(&mut self, what: &'static str) -> Result<u64, RecordError> {
        self.up_to(what, LIST_MAX)
    }

    pub(crate) fn size(&mut self, what: &'static str) -> Result<usize, RecordError> {
        let value = self.word()?;
        usize::try_from(value).map_err(|_| RecordError::Value { what, value })
    }

    pub(crate) fn bytes(&mut self) -> Result<u32, RecordError> {
        let value = self.word()?;
        u32::try_from(value).map_err(|_| RecordError::Value { what: "size of an entry", value })
    }

    pub(crate) fn flag(&mut self) -> Result<bool, RecordError> {
        Ok(self.up_to("flag", 1)? == 1)
    }

    pub(crate) fn turn(&mut self) -> Result<u8, RecordError> {
        Ok(u8::try_from(self.up_to("turn", u64::from(u8::MAX))?).unwrap_or(u8::MAX))
    }

    pub(crate) fn option(&mut self) -> Result<Option<u64>, RecordError> {
        if self.flag()? { self.word().map(Some) } else { Ok(None) }
    }

    pub(crate) fn term(&mut self) -> Result<Term, RecordError> {
        self.word().map(Term)
    }

    pub(crate) fn index(&mut self) -> Result<Index, RecordError> {
        self.word().map(Index)
    }

    pub(crate) fn node(&mut self) -> Result<NodeId, RecordError> {
        self.word().map(NodeId)
    }

    pub(crate) fn some_node(&mut self) -> Result<Option<NodeId>, RecordError> {
        Ok(self.option()?.map(NodeId))
    }

    pub(crate) fn token(&mut self) -> Result<IoToken, RecordError> {
        self.word().map(IoToken)
    }

    pub(crate) fn time(&mut self) -> Result<Mono, RecordError> {
        self.word().map(Mono)
    }

    pub(crate) fn id(&mut self) -> Result<EntryId, RecordError> {
        Ok(EntryId { term: self.term()?, index: self.index()? })
    }

    /// A list of `count` items.
    pub(crate) fn list<T, L: FromIterator<T>>(
        &mut self,
        count: u64,
        mut item: impl FnMut(&mut Self) -> Result<T, RecordError>,
    ) -> Result<L, RecordError> {
        (0..count).map(|_| item(self)).collect()
    }

    /// Decodes the output of [`put_runs`]: `total` items in all, with each run passed to `take`.
    pub(crate) fn runs(
        &mut self,
        total: u64,
        mut take: impl FnMut(&mut Self, u64) -> Result<(), RecordError>,
    ) -> Result<(), RecordError> {
        let mut rest = total;
        while rest > 0 {
            let count = self.up_to("length of a run", rest)?;
            if count == 0 {
                return Err(RecordError::Value { what: "length of a run", value: 0 });
            }
            take(self, count)?;
            rest -= count;
        }
        Ok(())
    }

    pub(crate) fn membership(&mut self) -> Result<Membership, RecordError> {
        let mut part = || {
            let count = self.count("number of members")?;
            self.list(count, Self::node)
        };
        let voters = part()?;
        let voters_outgoing = part()?;
        let learners = part()?;
        let value = self.word()?;
        let lease_ms =
            u32::try_from(value).map_err(|_| RecordError::Value { what: "lease", value })?;
        Ok(Membership { voters, voters_outgoing, learners, lease_ms })
    }

    pub(crate) fn snapshot(&mut self) -> Result<SnapshotMeta, RecordError> {
        Ok(SnapshotMeta { last: self.id()?, membership: self.membership()? })
    }

    pub(crate) fn fault(&mut self) -> Result<Fault, RecordError> {
        Ok(match self.up_to("kind of fault", 3)? {
            0 => Fault::SyncFailed,
            1 => {
                let first = self.index()?;
                let last = self.index()?;
                Fault::Corrupt(crate::EntryRange { first, last })
            }
            2 => Fault::DiskFull,
            _ => Fault::SlowDisk { stalled_for_ns: self.word()? },
        })
    }
}
