//! A cache of recent results about secrets, keyed by their digest.

use std::collections::HashMap;

/// At least this many of the most recently used entries are kept, and never more than twice as
/// many.
const GENERATION_ENTRIES_MAX: usize = 65_536;

/// SHA-256, keyed or not.
pub(crate) type Digest = [u8; 32];

/// Two generations: when the young one is full, the old one is dropped.
#[derive(Debug)]
pub(super) struct Recent<T> {
    young: HashMap<Digest, T>,
    old: HashMap<Digest, T>,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self { young: HashMap::new(), old: HashMap::new() }
    }
}

impl<T> Recent<T> {
    /// Looks an entry up, which makes it young.
    pub(super) fn get(&mut self, digest: &Digest) -> Option<&mut T> {
        if let Some(found) = self.old.remove(digest) {
            self.insert(*digest, found);
        }
        self.young.get_mut(digest)
    }

    pub(super) fn insert(&mut self, digest: Digest, value: T) {
        if self.young.len() >= GENERATION_ENTRIES_MAX {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(digest, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_used_outlives_a_flood_of_tokens() {
        let mut recent = Recent::default();
        recent.insert([0xff; 32], ());
        for number in 0..3 * GENERATION_ENTRIES_MAX as u64 {
            let mut digest = [0; 32];
            digest[..8].copy_from_slice(&number.to_be_bytes());
            recent.insert(digest, ());
            assert!(number % 1000 != 0 || recent.get(&[0xff; 32]).is_some());
        }
        assert!(recent.young.len() + recent.old.len() <= 2 * GENERATION_ENTRIES_MAX);
    }
}
