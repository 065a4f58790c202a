//! A cache of the newest metadata of recently written keys, so that writing a hot key needs no
//! read.

use std::{
    fmt,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

use crate::schema::KeyMeta;

/// The capacity in keys. A power of two.
const SLOTS: usize = 1 << 14;
/// Longer keys are not cached, so that the cache stays below `SLOTS` times this.
const KEY_BYTES_MAX: usize = 256;

/// The associativity: slots per set.
const WAYS: usize = 4;

/// A set-associative cache that evicts the oldest key of a set. Its contents never affect a result,
/// only whether the index is read.
pub(crate) struct StampCache {
    /// Each set is ordered newest first.
    sets: Vec<[Option<Slot>; WAYS]>,
}

struct Slot {
    hash: u64,
    /// A copy, because a slice of a command would keep its buffer, perhaps a whole message, alive
    /// as long as the slot.
    key: Box<[u8]>,
    meta: KeyMeta,
}

impl Slot {
    fn has(&self, hash: u64, key: &[u8]) -> bool {
        self.hash == hash && *self.key == *key
    }
}

impl StampCache {
    pub(crate) fn new() -> Self {
        Self { sets: std::iter::repeat_with(Default::default).take(SLOTS / WAYS).collect() }
    }

    /// The newest change of `key`, [`KeyMeta::ABSENT`] if it is known to have none; `None` if
    /// nothing is known.
    pub(crate) fn get(&self, key: &[u8]) -> Option<KeyMeta> {
        let (set, hash) = place(key)?;
        self.sets.get(set)?.iter().flatten().find(|slot| slot.has(hash, key)).map(|slot| slot.meta)
    }

    pub(crate) fn clear(&mut self) {
        self.sets.fill_with(Default::default);
    }

    pub(crate) fn set(&mut self, key: &[u8], meta: KeyMeta) {
        let Some((set, hash)) = place(key) else { return };
        let Some(set) = self.sets.get_mut(set) else { return };
        if let Some(slot) = set.iter_mut().flatten().find(|slot| slot.has(hash, key)) {
            slot.meta = meta;
        } else {
            set.rotate_right(1);
            set[0] = Some(Slot { hash, key: key.into(), meta });
        }
    }
}

impl fmt::Debug for StampCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StampCache").field("slots", &SLOTS).finish()
    }
}

/// The set and the hash of a cacheable key. The hash is not randomized: its distribution affects
/// only speed.
fn place(key: &[u8]) -> Option<(usize, u64)> {
    let hash = (key.len() <= KEY_BYTES_MAX)
        .then(|| BuildHasherDefault::<DefaultHasher>::new().hash_one(key))?;
    Some((usize::try_from(hash % (SLOTS / WAYS) as u64).ok()?, hash))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::schema::Rev;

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
