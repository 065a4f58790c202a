//! Blocked Bloom filters: all bits of a key lie in one line of 64 bytes.
//!
//! The bytes behind a filter's lines tell its [`FilterKind`].

use crate::keys::{self, Stem};

const LINE_BYTES: usize = 64;
/// With six probes this lets about 1 % of absent keys pass.
const BITS_PER_KEY: usize = 10;
const PROBES: u64 = 6;

fn size_bytes(keys: usize) -> usize {
    (keys * BITS_PER_KEY).div_ceil(8 * LINE_BYTES) * LINE_BYTES
}

/// Maps the upper half of `hash` to one of `count` places.
#[inline]
pub(crate) fn place(hash: u64, count: usize) -> usize {
    ((u128::from(hash >> 32) * count as u128) >> 32) as usize
}

/// The byte in its line, and the mask, of each bit of a key.
#[inline]
fn probes(hash: u64) -> impl Iterator<Item = (usize, u8)> {
    let bits = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (0..PROBES).map(move |nth| {
        let bit = bits >> (55 - 9 * nth);
        ((bit >> 3 & 63) as usize, 1 << (bit & 7))
    })
}

/// Appends a filter for the keys with these hashes.
fn build(hashes: &[u64], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + size_bytes(hashes.len()), 0);
    let lines = out.split_at_mut(start).1.as_chunks_mut::<LINE_BYTES>().0;
    for &hash in hashes {
        let line = lines.get_mut(place(hash, lines.len())).expect("a key has a line");
        for (byte, mask) in probes(hash) {
            *line.get_mut(byte).expect("a probe lies in its line") |= mask;
        }
    }
}

/// The parts of the keys that a filter holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FilterKind {
    Keys,
    /// Their [stems](keys::stem).
    Stems,
    /// The keys, and the stems of those whose length is no multiple of this unit. To a release that
    /// does not know this kind it is a filter of keys.
    KeysAndStems(u16),
}

impl FilterKind {
    #[inline]
    pub(crate) fn of(filter: &[u8]) -> Self {
        match *filter.as_chunks::<LINE_BYTES>().1 {
            [_] => Self::Stems,
            [low, high] => Self::KeysAndStems(u16::from_le_bytes([low, high])),
            _ => Self::Keys,
        }
    }

    /// Marks the filter that was just appended as one of this kind.
    fn mark(self, out: &mut Vec<u8>) {
        match self {
            Self::Keys => {}
            Self::Stems => out.push(0),
            Self::KeysAndStems(unit) => out.extend(unit.to_le_bytes()),
        }
    }

    #[inline]
    fn has_stems_of(self, key_bytes: usize) -> bool {
        match self {
            Self::Keys => false,
            Self::Stems => true,
            Self::KeysAndStems(unit) => !key_bytes.is_multiple_of(unit.into()),
        }
    }

    /// The hash under which a filter has `stem`; `None` if it has no such stems.
    #[inline]
    pub(crate) fn stem_hash(self, stem: Stem) -> Option<u64> {
        // Inverted beside keys, where a stem is often a key too.
        let hash = if self == Self::Stems { stem.hash } else { !stem.hash };
        self.has_stems_of(stem.key_bytes).then_some(hash)
    }
}

/// The hashes for one filter.
pub(crate) struct FilterBuilder {
    kind: FilterKind,
    hashes: Vec<u64>,
    last_stem: Option<u64>,
}

impl FilterBuilder {
    pub(crate) fn new(kind: FilterKind) -> Self {
        Self { kind, hashes: Vec::new(), last_stem: None }
    }

    /// Adds the next key in ascending order.
    #[inline]
    pub(crate) fn add(&mut self, key: &[u8]) {
        if self.kind != FilterKind::Stems {
            self.hashes.push(keys::hash(key));
        }
        if self.kind.has_stems_of(key.len()) {
            let stem = self.kind.stem_hash(Stem::of(key));
            if std::mem::replace(&mut self.last_stem, stem) != stem {
                self.hashes.extend(stem);
            }
        }
    }

    pub(crate) fn size_bytes(&self) -> usize {
        size_bytes(self.hashes.len())
    }

    /// Appends the filter, and begins the next.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) {
        build(&self.hashes, out);
        self.kind.mark(out);
        self.hashes.clear();
        self.last_stem = None;
    }
}

/// False only if the key is absent.
#[inline]
pub(crate) fn may_contain(filter: &[u8], hash: u64) -> bool {
    let lines = filter.as_chunks::<LINE_BYTES>().0;
    lines.get(place(hash, lines.len())).is_none_or(|line| {
        probes(hash).all(|(byte, mask)| line.get(byte).is_some_and(|byte| byte & mask != 0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::hash;

    #[test]
    fn about_one_absent_key_in_a_hundred_passes() {
        let of = |number: u64| hash(&number.to_be_bytes());
        let hashes: Vec<_> = (0..3_000).map(|n| of(2 * n)).collect();
        let mut filter = vec![];
        build(&hashes, &mut filter);
        assert!(hashes.iter().all(|&hash| may_contain(&filter, hash)));
        let passed = (0..20_000).filter(|n| may_contain(&filter, of(2 * n + 1))).count();
        assert!(passed < 300, "{passed}");
    }

    /// 0.1.4 takes a filter for one of keys unless exactly one byte follows its lines.
    #[test]
    fn filter_of_keys_and_stems_is_also_one_of_keys() {
        let keys: Vec<_> = (0..=255).map(|n: u8| vec![n; 16 + usize::from(n % 2) * 2]).collect();
        let mut builder = FilterBuilder::new(FilterKind::KeysAndStems(3));
        let mut filter = vec![];
        for key in &keys {
            builder.add(key);
        }
        builder.finish(&mut filter);
        assert_eq!(filter.len() % LINE_BYTES, 2);
        for key in &keys {
            assert!(may_contain(&filter, hash(key)));
            let stem = FilterKind::of(&filter).stem_hash(Stem::of(key));
            assert_eq!(stem.map(|it| may_contain(&filter, it)), (key.len() == 16).then_some(true));
        }
    }
}
