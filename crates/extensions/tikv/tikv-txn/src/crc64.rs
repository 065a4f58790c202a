//! CRC-64/XZ, the checksum of `RawChecksum`.

/// ECMA-182's polynomial, reflected.
const POLYNOMIAL: u64 = 0xC96C_5795_D787_0F42;

#[expect(clippy::indexing_slicing, reason = "evaluated by the compiler")]
const TABLE: [u64; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = byte as u64;
        let mut bit = 0;
        while bit < 8 {
            crc = (crc >> 1) ^ ((crc & 1) * POLYNOMIAL);
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};

/// The checksum of the concatenated `parts`.
#[expect(clippy::indexing_slicing, reason = "the table has an entry for each byte")]
pub(crate) fn crc64(parts: &[&[u8]]) -> u64 {
    let step = |crc: u64, byte: &u8| TABLE[usize::from(crc.to_le_bytes()[0] ^ byte)] ^ (crc >> 8);
    !parts.iter().copied().flatten().fold(u64::MAX, step)
}
