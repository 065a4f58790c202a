//! HPACK's Huffman code. It is canonical, so the lengths of the codes define it.
//!
//! Source: RFC 7541, 5.2 and appendix B.

use std::sync::LazyLock;

/// The length of each byte's code. The end of string, which no string may hold, has the last code.
const CODE_BITS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5,
    5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6,
    6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22,
    23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22,
    21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20,
    22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19,
    21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22,
    22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];

/// The codes of one length.
struct Level {
    bits: u32,
    /// The first code, and the one after the last; both in the high bits of 32.
    first: u32,
    end: u32,
    symbols: Vec<u8>,
}

/// Shortest first: the letters of paths and timeouts are found in the first three.
static LEVELS: LazyLock<Vec<Level>> = LazyLock::new(|| {
    let mut levels = Vec::new();
    let mut end = 0;
    for bits in 1..=30 {
        let of_length = (0..=u8::MAX).zip(CODE_BITS).filter(|(_, it)| u32::from(*it) == bits);
        let symbols: Vec<u8> = of_length.map(|(symbol, _)| symbol).collect();
        let first = end;
        end += symbols.iter().map(|_| 1 << (32 - bits)).sum::<u32>();
        if !symbols.is_empty() {
            levels.push(Level { bits, first, end, symbols });
        }
    }
    levels
});

/// Appends the decoded string to `out`. `None` if it is malformed.
pub(super) fn decode(mut coded: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let levels = &*LEVELS;
    // The unread bits, from the top.
    let mut window = 0_u64;
    let mut bits = 0;
    loop {
        while bits <= 56
            && let Some((byte, rest)) = coded.split_first()
        {
            window |= u64::from(*byte) << (56 - bits);
            bits += 8;
            coded = rest;
        }
        // Padding is fewer than eight ones, and no code that short has only ones.
        if bits < 8 && window.leading_ones() == bits {
            return Some(());
        }
        let next = u32::try_from(window >> 32).ok()?;
        let level = levels.iter().find(|level| next < level.end)?;
        bits = bits.checked_sub(level.bits)?;
        window <<= level.bits;
        out.push(*level.symbols.get(((next - level.first) >> (32 - level.bits)) as usize)?);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(coded: &[u8]) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        decode(coded, &mut out).map(|()| out)
    }

    #[test]
    fn examples_of_the_rfc_are_decoded() {
        let coded = [0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff];
        assert_eq!(decoded(&coded).unwrap(), b"www.example.com");
        assert_eq!(decoded(&[0xa8, 0xeb, 0x10, 0x64, 0x9c, 0xbf]).unwrap(), b"no-cache");
        assert_eq!(decoded(&[]).unwrap(), b"");
    }

    #[test]
    fn bad_padding_and_the_end_of_string_are_refused() {
        assert_eq!(decoded(&[0x1f]).unwrap(), b"a");
        for coded in [&[0x18][..], &[0x1f, 0xff], &[0xff; 4], &[0xff, 0xfe]] {
            assert_eq!(decoded(coded), None, "{coded:x?}");
        }
    }
}
