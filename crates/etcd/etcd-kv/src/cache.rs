//! A cache of the newest metadata of recently written keys, so that writing a hot key needs no
//! read.

use std::fmt;

use crate::schema::KeyMeta;

/// The capacity in keys.
const SLOTS: u16 = 1 << 15;
/// Longer keys are not cached, so that the cache stays below `SLOTS` times this.
const KEY_BYTES_MAX: usize = 256;

/// The hints of one set. There are as many sets as slots, so a set rarely overflows.
const WAYS: usize = 4;

/// A cache that evicts its oldest key. Its contents never affect a result, only whether the index
/// is read.
///
/// A miss reads one small set and writes the next slot of a ring, so it touches little memory. A
/// hint is added only together with its slot's content, so a slot that has lost its hint is never
/// found again.
pub(crate) struct StampCache {
    /// Hints, newest first: a part of a key's hash, and the slot that the key was given.
    sets: Vec<[[u16; 2]; WAYS]>,
    slots: Vec<Slot>,
    /// The slot that is written next.
    next: u16,
}

struct Slot {
    /// A copy, because a slice of a command would keep its buffer, perhaps a whole message, alive
    /// as long as the slot.
    key: Vec<u8>,
    meta: KeyMeta,
}

impl StampCache {
    pub(crate) fn new() -> Self {
        Self { sets: vec![[[0; 2]; WAYS]; SLOTS.into()], slots: Vec::new(), next: 0 }
    }

    /// The newest change of `key`, [`KeyMeta::ABSENT`] if it is known to have none; `None` if
    /// nothing is known.
    pub(crate) fn get(&self, key: &[u8]) -> Option<KeyMeta> {
        let (set, tag) = place(key)?;
        Some(self.slots.get(self.find(key, set, tag)?)?.meta)
    }

    pub(crate) fn clear(&mut self) {
        self.slots.clear();
        self.next = 0;
    }

    pub(crate) fn set(&mut self, key: &[u8], meta: KeyMeta) {
        let Some((set, tag)) = place(key) else { return };
        if let Some(slot) = self.find(key, set, tag).and_then(|nth| self.slots.get_mut(nth)) {
            slot.meta = meta;
            return;
        }
        let Some(set) = self.sets.get_mut(set) else { return };
        set.copy_within(..WAYS - 1, 1);
        set[0] = [tag, self.next];
        if let Some(oldest) = self.slots.get_mut(usize::from(self.next)) {
            oldest.key.clear();
            oldest.key.reserve_exact(key.len());
            oldest.key.extend_from_slice(key);
            oldest.meta = meta;
        } else {
            self.slots.push(Slot { key: key.to_vec(), meta });
        }
        self.next = (self.next + 1) % SLOTS;
    }

    fn find(&self, key: &[u8], set: usize, tag: u16) -> Option<usize> {
        let hinted = self.sets.get(set)?.iter().filter(|[other, _]| *other == tag);
        let mut hinted = hinted.map(|[_, nth]| usize::from(*nth));
        hinted.find(|nth| self.slots.get(*nth).is_some_and(|slot| slot.key == key))
    }
}

impl fmt::Debug for StampCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StampCache").field("slots", &SLOTS).finish()
    }
}

/// The set and the tag of a cacheable key. The hash is not randomized: its distribution affects
/// only speed.
fn place(key: &[u8]) -> Option<(usize, u16)> {
    let hash = (key.len() <= KEY_BYTES_MAX).then(|| crc32c::crc32c(key))?.wrapping_mul(0x9e37_79b1);
    Some(((hash >> 16) as usize % usize::from(SLOTS), (hash & 0xffff) as u16))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::schema::Rev;

    #[test]
    fn evictions_never_bring_an_older_stamp_back() {
        let (mut cache, mut model, mut hits) = (StampCache::new(), vec![None; 50_000], 0);
        for main in 0..200_000_i64 {
            let number = crc32c::crc32c(&(main * main).to_be_bytes()) as usize % model.len();
            let (key, meta) = (number.to_be_bytes(), KeyMeta::deletion(Rev { main, sub: 0 }));
            let (found, newest) = (cache.get(&key), model[number].replace(meta));
            assert!(found.is_none() || found == newest, "{main}");
            hits += usize::from(found.is_some());
            cache.set(&key, meta);
            if main == 20_000 {
                cache.clear();
                model.fill(None);
            }
        }
        assert!(hits > 90_000 && cache.slots.len() == SLOTS.into(), "{hits}");
    }

    #[test]
    fn it_holds_what_was_set_last_and_no_long_keys() {
        let meta = KeyMeta::deletion(Rev { main: 2, sub: 0 });
        let (key, long) = (Bytes::from("k"), Bytes::from(vec![b'k'; KEY_BYTES_MAX + 1]));
        let mut cache = StampCache::new();
        assert_eq!(cache.get(b"k"), None);
        cache.set(&key, KeyMeta::ABSENT);
        assert_eq!(cache.get(b"k"), Some(KeyMeta::ABSENT));
        cache.set(&key, meta);
        cache.set(&long, meta);
        assert_eq!(cache.get(b"k"), Some(meta));
        assert_eq!(cache.get(&long), None);
    }
}
