//! Blocked Bloom filters: all bits of a key lie in one line of 64 bytes.
//!
//! A filter with one more byte behind its lines holds the [stems](crate::keys::stem) of the keys.

const LINE_BYTES: usize = 64;
/// With six probes this lets about 1 % of absent keys pass.
const BITS_PER_KEY: usize = 10;
const PROBES: u64 = 6;

pub(crate) fn size_bytes(keys: usize) -> usize {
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
pub(crate) fn build(hashes: &[u64], out: &mut Vec<u8>) {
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

/// Marks the filter that was just appended as one of stems.
pub(crate) fn mark_stems(out: &mut Vec<u8>) {
    out.push(0);
}

#[inline]
pub(crate) fn has_stems(filter: &[u8]) -> bool {
    filter.len() % LINE_BYTES == 1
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
        let (hashes, mut filter): (Vec<_>, _) = ((0..3_000).map(|n| of(2 * n)).collect(), vec![]);
        build(&hashes, &mut filter);
        assert!(hashes.iter().all(|&hash| may_contain(&filter, hash)));
        let passed = (0..20_000).filter(|n| may_contain(&filter, of(2 * n + 1))).count();
        assert!(passed < 300, "{passed}");
    }
}
