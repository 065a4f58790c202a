//! Hashing by a random Toeplitz matrix over GF(2), a universal family.

use crate::bb84::chance::Chance;

/// Hashes both sides, which are of one length, by the same fresh matrix.
pub(crate) fn hash_both(sides: &[Vec<bool>; 2], bytes: usize, chance: &mut Chance) -> [Vec<u8>; 2] {
    let words = sides[0].len().div_ceil(64) + bytes.div_ceil(8) + 1;
    let diagonals: Vec<_> = (0..words).map(|_| chance.word()).collect();
    sides.each_ref().map(|bits| hash(&diagonals, bits, bytes))
}

/// The matrix has bit `row + columns - 1 - column` of `diagonals` at each place. With the input
/// reversed, a row is a window of `diagonals`.
pub(crate) fn hash(diagonals: &[u64], bits: &[bool], bytes: usize) -> Vec<u8> {
    let word = |bits: &[bool]| bits.iter().fold(0, |word, bit| word << 1 | u64::from(*bit));
    let reversed: Vec<_> = bits.rchunks(64).map(word).collect();
    let mut out = vec![0; bytes];
    for shift in 0..64 {
        let pairs = diagonals.iter().zip(diagonals.iter().skip(1));
        let shifted: Vec<_> = pairs
            .map(|(low, high)| ((u128::from(*high) << 64 | u128::from(*low)) >> shift) as u64)
            .collect();
        for (byte, window) in
            out.iter_mut().skip(shift / 8).step_by(8).zip(shifted.windows(reversed.len()))
        {
            *byte |= u8::from(inner_product(window, &reversed)) << (shift % 8);
        }
    }
    out
}

/// The inner product over GF(2) of two vectors of one length. The loop calls no function, since
/// an unoptimised build would spend most of a key's time in the calls of an iterator.
#[expect(clippy::indexing_slicing, reason = "a window is as long as the input")]
fn inner_product(row: &[u64], bits: &[u64]) -> bool {
    let words = bits.len();
    let row = &row[..words];
    let mut sum = 0;
    let mut at = 0;
    while at < words {
        sum ^= row[at] & bits[at];
        at += 1;
    }
    sum.count_ones() % 2 == 1
}
