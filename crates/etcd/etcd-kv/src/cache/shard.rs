//! One shard of the cache: a set-associative index over a list with second-chance eviction.

use bytes::Bytes;

use super::CacheBounds;
use crate::schema::{KeyMeta, Rev};

/// The entries that one set of the index can name. A set is as large as a cache line.
const WAYS: usize = 8;
/// The index doubles at this many entries per set, so that a set rarely overflows.
const SET_ENTRIES_MAX: usize = 3;
/// A key up to this length needs no allocation. Most of Kubernetes' keys are that short.
const INLINE_KEY_BYTES: usize = 70;
/// The memory of an entry with its share of the index and of the list's spare capacity.
const ENTRY_BYTES: usize = size_of::<Entry>() + 56;
/// The memory of a value beyond its bytes: the reference count, and the allocator's rounding.
const VALUE_OVERHEAD_BYTES: usize = 48;
/// A full shard takes one of this many offers, so that reads spread over much more data cost
/// little, and evict little.
const OFFERS_PER_ADMISSION: u32 = 8;

pub(super) struct Entry {
    key: Key,
    hash: u32,
    pub(super) meta: KeyMeta,
    /// The put that `meta` has replaced, if it is known.
    pub(super) previous: Option<Rev>,
    pub(super) value: Option<Bytes>,
    /// Whether the value of this version was read.
    pub(super) was_read: bool,
    /// Whether it was looked up since the hand passed it.
    was_used: bool,
}

/// A copy, because a slice of a command would keep a whole message alive.
enum Key {
    Inline(u8, [u8; INLINE_KEY_BYTES]),
    Boxed(Box<[u8]>),
}

impl Key {
    fn new(key: &[u8]) -> Self {
        let mut inline = [0; INLINE_KEY_BYTES];
        let Some((room, length)) = inline.get_mut(..key.len()).zip(key.len().try_into().ok())
        else {
            return Self::Boxed(key.into());
        };
        room.copy_from_slice(key);
        Self::Inline(length, inline)
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::Inline(length, bytes) => bytes.split_at(usize::from(*length)).0,
            Self::Boxed(bytes) => bytes,
        }
    }
}

fn entry_bytes(key: &[u8]) -> usize {
    ENTRY_BYTES + if key.len() > INLINE_KEY_BYTES { key.len() } else { 0 }
}

fn value_bytes(value: Option<&[u8]>) -> usize {
    value.map_or(0, |value| value.len() + VALUE_OVERHEAD_BYTES)
}

/// An entry's hash and position.
#[derive(Clone, Copy, PartialEq)]
struct Way {
    hash: u32,
    nth: u32,
}

impl Way {
    const FREE: Self = Self { hash: 0, nth: u32::MAX };

    fn new(hash: u32, nth: usize) -> Self {
        Self { hash, nth: u32::try_from(nth).expect("no shard has four billion entries") }
    }
}

/// Invariant: each entry has exactly one way, in the set of its hash.
#[repr(align(64))]
pub(super) struct Shard {
    /// Their number is 0 or a power of two.
    sets: Vec<[Way; WAYS]>,
    entries: Vec<Entry>,
    /// The next candidate for eviction.
    hand: usize,
    /// The same for dropping only a value.
    value_hand: usize,
    /// The memory of the entries, without their values.
    pub(super) bytes: usize,
    pub(super) value_bytes: usize,
    /// No key without an entry has changed after this revision.
    forgotten: i64,
    /// The offers since it first was full.
    offers: u32,
}

impl Shard {
    pub(super) fn new(forgotten: i64) -> Self {
        Self {
            sets: Vec::new(),
            entries: Vec::new(),
            hand: 0,
            value_hand: 0,
            bytes: 0,
            value_bytes: 0,
            forgotten,
            offers: 0,
        }
    }

    /// The entry of `key`, which now counts as used.
    pub(super) fn touch(&mut self, key: &[u8], hash: u32) -> Option<&mut Entry> {
        let entry = self.find(key, hash)?;
        entry.was_used = true;
        Some(entry)
    }

    /// Returns the value of `previous`, if the entry had it.
    pub(super) fn set(
        &mut self,
        key: &[u8],
        hash: u32,
        meta: KeyMeta,
        previous: Option<Rev>,
        bytes_max: usize,
    ) -> Option<Bytes> {
        if let Some(entry) = self.find(key, hash) {
            let was_previous = previous == Some(entry.meta.rev);
            (entry.meta, entry.previous, entry.was_read) = (meta, previous, false);
            let old = entry.value.take();
            self.value_bytes -= value_bytes(old.as_deref());
            return old.filter(|_| was_previous);
        }
        let key = Key::new(key);
        let value = None;
        let entry = Entry { key, hash, meta, previous, value, was_read: false, was_used: false };
        self.insert(entry, bytes_max);
        None
    }

    pub(super) fn offer(
        &mut self,
        key: &[u8],
        hash: u32,
        meta: KeyMeta,
        revision: i64,
        bytes_max: usize,
    ) {
        let is_newest = self.forgotten <= revision && self.find(key, hash).is_none();
        if is_newest && self.admits(self.bytes + entry_bytes(key), bytes_max) {
            let key = Key::new(key);
            let previous = None;
            let value = None;
            let entry = Entry { key, hash, meta, previous, value, was_read: true, was_used: false };
            self.insert(entry, bytes_max);
        }
    }

    pub(super) fn offer_value(
        &mut self,
        key: &[u8],
        hash: u32,
        rev: Rev,
        value: &[u8],
        bytes_max: usize,
    ) {
        let bytes = value_bytes(Some(value));
        if bytes <= bytes_max / 4
            && self.admits(self.value_bytes + bytes, bytes_max)
            && let Some(entry) = self.find(key, hash)
            && entry.meta.rev == rev
            && entry.value.is_none()
        {
            entry.value = Some(Bytes::copy_from_slice(value));
            self.value_bytes += bytes;
            self.drop_values(bytes_max);
        }
    }

    pub(super) fn forget(&mut self, key: &[u8], hash: u32, revision: i64) {
        self.forgotten = self.forgotten.max(revision);
        if let Some(nth) = self.position(key, hash) {
            self.evict(nth);
        }
    }

    /// Passes each entry once if the shard is above `kept`, and drops unused keys and values down
    /// to that.
    pub(super) fn sweep(&mut self, kept: CacheBounds) {
        if self.bytes <= kept.keys && self.value_bytes <= kept.values {
            return;
        }
        // Backwards, since an eviction moves the last entry into the free position.
        for nth in (0..self.entries.len()).rev() {
            let Some(entry) = self.entries.get_mut(nth) else { break };
            if std::mem::take(&mut entry.was_used) {
                continue;
            }
            if self.bytes > kept.keys {
                self.evict(nth);
            } else if self.value_bytes > kept.values {
                self.value_bytes -= value_bytes(entry.value.take().as_deref());
            }
        }
        self.entries.shrink_to(self.entries.len() * 5 / 4);
        if self.entries.is_empty() {
            self.sets = Vec::new();
        }
    }

    /// Whether to take an offer with which it would hold `bytes`.
    fn admits(&mut self, bytes: usize, bytes_max: usize) -> bool {
        if bytes <= bytes_max {
            return true;
        }
        self.offers = self.offers.wrapping_add(1);
        self.offers.is_multiple_of(OFFERS_PER_ADMISSION)
    }

    fn find(&mut self, key: &[u8], hash: u32) -> Option<&mut Entry> {
        let nth = self.position(key, hash)?;
        self.entries.get_mut(nth)
    }

    fn position(&self, key: &[u8], hash: u32) -> Option<usize> {
        let has_key = |way: &&Way| {
            way.hash == hash
                && self.entries.get(way.nth as usize).is_some_and(|it| it.key.bytes() == key)
        };
        Some(self.sets.get(self.set_of(hash))?.iter().find(has_key)?.nth as usize)
    }

    fn set_of(&self, hash: u32) -> usize {
        hash as usize & self.sets.len().wrapping_sub(1)
    }

    /// Changes the first way that equals `old` in the set of `hash`. Returns whether there was one.
    fn change_way(&mut self, hash: u32, old: Way, new: Way) -> bool {
        let set = self.set_of(hash);
        let way = self.sets.get_mut(set).and_then(|set| set.iter_mut().find(|way| **way == old));
        way.map(|way| *way = new).is_some()
    }

    /// Adds the entry of a key that has none.
    fn insert(&mut self, entry: Entry, bytes_max: usize) {
        let hash = entry.hash;
        let bytes = entry_bytes(entry.key.bytes());
        let Some(room) = bytes_max.checked_sub(bytes) else {
            self.forgotten = self.forgotten.max(entry.meta.rev.main);
            return self.shrink_to(bytes_max);
        };
        self.shrink_to(room);
        if self.entries.len() >= SET_ENTRIES_MAX * self.sets.len() {
            self.grow_index();
        }
        while !self.change_way(hash, Way::FREE, Way::new(hash, self.entries.len())) {
            // The high bits of the hash have not chosen the set.
            let victim =
                self.sets.get(self.set_of(hash)).and_then(|it| it.get(hash as usize >> 29));
            self.evict(victim.expect("a set has eight ways").nth as usize);
        }
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(self.entries.len() / 4 + 2);
        }
        self.entries.push(entry);
        self.bytes += bytes;
    }

    /// Splits each set in two, so none overflows.
    fn grow_index(&mut self) {
        let sets = vec![[Way::FREE; WAYS]; (2 * self.sets.len()).max(1)];
        let ways = std::mem::replace(&mut self.sets, sets).into_iter().flatten();
        for way in ways.filter(|way| *way != Way::FREE) {
            self.change_way(way.hash, Way::FREE, way);
        }
    }

    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes {
            let nth = if self.hand < self.entries.len() { self.hand } else { 0 };
            let Some(entry) = self.entries.get_mut(nth) else { break };
            if !std::mem::take(&mut entry.was_used) {
                self.evict(nth);
            }
            // After an eviction, this passes the newest entry, which has taken the free position.
            self.hand = nth + 1;
        }
        // The bound may have fallen.
        if self.entries.capacity() > self.entries.len() * 3 / 2 + 4 {
            self.entries.shrink_to(self.entries.len() + 2);
        }
    }

    /// Drops values in turn, down to `bytes`. Their keys stay.
    fn drop_values(&mut self, bytes: usize) {
        while self.value_bytes > bytes {
            let nth = if self.value_hand < self.entries.len() { self.value_hand } else { 0 };
            let Some(entry) = self.entries.get_mut(nth) else { break };
            if entry.value.is_some() && !std::mem::take(&mut entry.was_used) {
                self.value_bytes -= value_bytes(entry.value.take().as_deref());
            }
            self.value_hand = nth + 1;
        }
    }

    fn evict(&mut self, nth: usize) {
        let Entry { key, hash, meta, value, .. } = self.entries.swap_remove(nth);
        self.forgotten = self.forgotten.max(meta.rev.main);
        self.bytes -= entry_bytes(key.bytes());
        self.value_bytes -= value_bytes(value.as_deref());
        self.change_way(hash, Way::new(hash, nth), Way::FREE);
        if let Some(moved) = self.entries.get(nth).map(|moved| moved.hash) {
            self.change_way(moved, Way::new(moved, self.entries.len()), Way::new(moved, nth));
        }
    }
}
