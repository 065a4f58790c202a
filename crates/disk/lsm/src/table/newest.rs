//! A second copy of each stem's first entry, in the files of a versioned table.
//!
//! A stem's first entry is its newest version. Where stems have many entries, an index block gets a
//! sibling that covers the same keys, and leads to data blocks with only those first entries. A
//! scan of the newest versions follows the sibling, and so reads none of the history.
//!
//! The copy is made when a file is written, so a commit pays nothing for it. Releases up to 0.4.0
//! ignore it, and their files get one when they are compacted.

use std::ops::Range;

use quorate_engine::{VERSION_BYTES, Write};

use super::{BlockPointer, block::Block, file::child};
use crate::{codec::put_bytes, keys::stem};

/// The copy is written if a stem has this many entries on average, so it adds a quarter at most.
const ENTRIES_PER_STEM_MIN: usize = 4;

/// The end of a key in a versioned table. A lower one is newer.
pub(crate) type KeyVersion = [u8; VERSION_BYTES];

/// Whether `key` ends in a version below `version`.
#[inline]
pub(crate) fn is_newer(key: &[u8], version: KeyVersion) -> bool {
    key.last_chunk().is_some_and(|its| u64::from_be_bytes(*its) < u64::from_be_bytes(version))
}

/// Collects the first entries of the stems under one index block.
pub(super) struct NewestBuilder {
    /// With a longer key nothing is copied, since the bounds would be long too.
    key_bytes_max: usize,
    is_abandoned: bool,
    /// All entries so far.
    entries: usize,
    bytes: Vec<u8>,
    /// The places of each collected key and value in `bytes`.
    firsts: Vec<(Range<usize>, Option<Range<usize>>)>,
}

impl NewestBuilder {
    pub(super) fn new(key_bytes_max: usize) -> Self {
        Self {
            key_bytes_max,
            is_abandoned: false,
            entries: 0,
            bytes: Vec::new(),
            firsts: Vec::new(),
        }
    }

    /// Takes the next entry, whose key has `shared` bytes in common with the one before.
    #[inline]
    pub(super) fn add(&mut self, key: &[u8], shared: usize, value: Option<&[u8]>) {
        if self.is_abandoned {
            return;
        }
        self.is_abandoned = !(VERSION_BYTES..=self.key_bytes_max).contains(&key.len());
        self.entries += 1;
        let is_as_long = self.firsts.last().is_some_and(|(first, _)| first.len() == key.len());
        if !(self.is_abandoned || (is_as_long && shared >= stem(key).len())) {
            let mut keep = |part: &[u8]| {
                self.bytes.extend_from_slice(part);
                self.bytes.len() - part.len()..self.bytes.len()
            };
            let entry = (keep(key), value.map(keep));
            self.firsts.push(entry);
        }
    }

    /// Ends a data block. It stops collecting if stems have hardly had a history so far.
    pub(super) fn end_block(&mut self) {
        self.is_abandoned |= self.entries < 2 * self.firsts.len();
    }

    /// The collected entries, if they are worth a copy.
    pub(super) fn entries(&self) -> impl Iterator<Item = Write<'_>> + Clone {
        let pays = !self.is_abandoned && self.entries >= ENTRIES_PER_STEM_MIN * self.firsts.len();
        let part = |place: &Range<usize>| self.bytes.get(place.clone()).unwrap_or_default();
        let firsts = if pays { self.firsts.as_slice() } else { &[] };
        firsts.iter().map(move |(key, value)| (part(key), value.as_ref().map(part)))
    }

    /// Begins the next index block.
    pub(super) fn clear(&mut self) {
        self.is_abandoned = false;
        self.entries = 0;
        self.bytes.clear();
        self.firsts.clear();
    }
}

/// The end of a root entry that has a copy.
pub(super) struct NewestIndex<'a> {
    pub(super) pointer: BlockPointer,
    /// The lowest version of all its keys.
    version: &'a [u8],
    first_key: &'a [u8],
}

impl<'a> NewestIndex<'a> {
    /// Describes the index at `pointer`, which leads to `keys`; `None` if there are none.
    pub(super) fn of(
        pointer: BlockPointer,
        mut keys: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Option<Self> {
        let version = keys.clone().map(|key| key.split_at(stem(key).len()).1).min()?;
        Some(Self { pointer, version, first_key: keys.next()? })
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.pointer.encode(out);
        put_bytes(out, self.version);
        put_bytes(out, self.first_key);
    }

    /// The one in an entry of `root`, if it has one.
    pub(super) fn in_root(root: &'a Block, part: usize) -> Option<Self> {
        let (_, _, mut rest) = child(root, part)?;
        let _filter = BlockPointer::decode(&mut rest)?;
        let pointer = BlockPointer::decode(&mut rest)?;
        Some(Self { pointer, version: rest.bytes()?, first_key: rest.bytes()? })
    }

    /// Whether a scan may follow it. A first entry stands for its stem only if it is neither too
    /// new for the scan nor cut out of the segment.
    pub(super) fn serves(&self, scan: NewestScan<'_>) -> bool {
        self.version >= scan.version.as_slice() && self.is_whole_in(scan)
    }

    /// Whether the segment has cut off none of the first keys that it covers.
    pub(super) fn is_whole_in(&self, scan: NewestScan<'_>) -> bool {
        self.first_key >= scan.segment_start
    }
}

/// A scan of one segment that wants only the first entry of each stem from a version on.
#[derive(Clone, Copy)]
pub(crate) struct NewestScan<'a> {
    pub(crate) version: KeyVersion,
    pub(crate) segment_start: &'a [u8],
}
