//! The sums of data blocks: one sum block for 1016 of them, kept in two slots.
//!
//! A sum block also covers blocks that are not being written, so a torn write of it must not
//! invalidate them. Each sync therefore writes the slot that does not hold the newest sums, with a
//! higher generation. The older slot has the sums as of the previous sync. Blocks written since
//! then do not match it, which is correct: after a crash they are not needed (redb never overwrites
//! what its last durable commit needs), and after a flipped bit in the newer slot they are refused,
//! never served unchecked.
//!
//! | Bytes | Content |
//! |---|---|
//! | 0..4 | magic `QSM2` |
//! | 4..8 | group number |
//! | 8..12 | CRC32C of the file's salt and the block without these four bytes |
//! | 12..16 | zero |
//! | 16..24 | generation: the header's at the sync that wrote it |
//! | 24..32 | zero |
//! | 32..4096 | 1016 sums; 0 means the block was never written |
//!
//! A data block's sum is CRC32C of the file's salt and its number (eight bytes each, little-endian)
//! followed by its bytes, so that a block found in another's place, or left by another file, does
//! not pass, and no value that a client stores looks like a sum block; a sum that comes out as 0 is
//! stored as `0xffff_ffff`.
//!
//! In a file of version 1 the magic is `QSM1`, and no sum covers a salt.

use super::{
    header::{u32_at, u64_at},
    layout::{BLOCK_BYTES, SUMS_PER_GROUP},
};

/// The salt of a file's sums; `None` in version 1.
pub(crate) type Salt = Option<u64>;

const FIELDS_BYTES: usize = 32;
/// The sum of a block that was never written.
pub(crate) const NEVER_WRITTEN: u32 = 0;

/// The sums of one group, in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    /// The generation at which they were last written; 0 for never.
    pub(crate) generation: u64,
    /// The slot that holds them.
    pub(crate) slot: u8,
    /// Whether they changed since.
    pub(crate) dirty: bool,
    /// The other slot, if it is neither valid nor blank: torn by a crash, which is harmless, or
    /// corrupt.
    pub(crate) damaged: Option<u8>,
    sums: Vec<u32>,
}

impl Group {
    /// A group that was never written.
    pub(crate) fn empty() -> Self {
        // The first write goes to the other slot, 0.
        Self {
            generation: 0,
            slot: 1,
            dirty: false,
            damaged: None,
            sums: vec![NEVER_WRITTEN; usize::try_from(SUMS_PER_GROUP).unwrap_or(0)],
        }
    }

    /// The sum of data block `index`.
    pub(crate) fn sum(&self, index: usize) -> u32 {
        self.sums.get(index).copied().unwrap_or(NEVER_WRITTEN)
    }

    /// Sets the sum of data block `index`.
    pub(crate) fn set(&mut self, index: usize, sum: u32) {
        if let Some(entry) = self.sums.get_mut(index) {
            self.dirty |= *entry != sum;
            *entry = sum;
        }
    }

    /// Forgets the blocks from `index` on.
    pub(crate) fn forget_from(&mut self, index: usize) {
        for at in index..self.sums.len() {
            self.set(at, NEVER_WRITTEN);
        }
    }

    /// The bytes of a sum block of `group` at `generation`.
    pub(crate) fn encode(&self, salt: Salt, group: u32, generation: u64) -> Vec<u8> {
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        block.extend_from_slice(&magic(salt));
        block.extend_from_slice(&group.to_le_bytes());
        block.extend_from_slice(&[0; 8]);
        block.extend_from_slice(&generation.to_le_bytes());
        block.resize(FIELDS_BYTES, 0);
        for sum in &self.sums {
            block.extend_from_slice(&sum.to_le_bytes());
        }
        let sum = checksum(salt, &block).to_le_bytes();
        if let Some(field) = block.get_mut(8..12) {
            field.copy_from_slice(&sum);
        }
        block
    }

    /// The newest sums in the two slots of `group`, or the slot at fault when there are none.
    pub(crate) fn newest(salt: Salt, slots: &[u8], group: u32) -> Result<Self, u8> {
        let (first, second) = slots.split_at_checked(BLOCK_BYTES).ok_or(0_u8)?;
        let is_zero = |block: &[u8]| block.iter().all(|byte| *byte == 0);
        match (decode(salt, first, group, 0), decode(salt, second, group, 1)) {
            (Some(one), Some(other)) if one.generation < other.generation => Ok(other),
            (Some(one), Some(_)) => Ok(one),
            (Some(one), None) => Ok(Self { damaged: (!is_zero(second)).then_some(1), ..one }),
            (None, Some(other)) => Ok(Self { damaged: (!is_zero(first)).then_some(0), ..other }),
            // Nothing was ever synced here: at most the first write to slot 0 was torn.
            (None, None) if is_zero(second) => {
                Ok(Self { damaged: (!is_zero(first)).then_some(0), ..Self::empty() })
            }
            (None, None) => Err(u8::from(is_zero(first))),
        }
    }
}

fn decode(salt: Salt, block: &[u8], group: u32, slot: u8) -> Option<Group> {
    let whole = block.len() == BLOCK_BYTES
        && block.starts_with(&magic(salt))
        && u32_at(block, 4)? == group
        && u32_at(block, 8)? == checksum(salt, block);
    let generation = u64_at(block, 16)?;
    let (sums, _) = block.get(FIELDS_BYTES..)?.as_chunks::<4>();
    let sums = sums.iter().map(|bytes| u32::from_le_bytes(*bytes)).collect();
    whole.then_some(Group { generation, slot, dirty: false, damaged: None, sums })
}

/// CRC32C of the salt and a block whose own sum is in bytes 8..12.
fn checksum(salt: Salt, block: &[u8]) -> u32 {
    let front = block.get(..8);
    let back = block.get(12..);
    let salted = crc32c::crc32c_append(seed(salt), front.unwrap_or_default());
    crc32c::crc32c_append(salted, back.unwrap_or_default())
}

/// The initial CRC value of every sum in a file.
fn seed(salt: Salt) -> u32 {
    salt.map_or(0, |salt| crc32c::crc32c(&salt.to_le_bytes()))
}

fn magic(salt: Salt) -> [u8; 4] {
    salt.map_or(*b"QSM1", |_| *b"QSM2")
}

/// The sum of the bytes of logical block `number`; never [`NEVER_WRITTEN`].
pub(crate) fn block_sum(salt: Salt, number: u64, bytes: &[u8]) -> u32 {
    let placed = crc32c::crc32c_append(seed(salt), &number.to_le_bytes());
    match crc32c::crc32c_append(placed, bytes) {
        NEVER_WRITTEN => u32::MAX,
        sum => sum,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: Salt = Some(0x5a17);

    fn group(seed: u32) -> Group {
        let mut group = Group::empty();
        for index in 0..1016 {
            group.set(index as usize, seed + index);
        }
        group
    }

    fn slots(first: &[u8], second: &[u8]) -> Vec<u8> {
        [first, second].concat()
    }

    #[test]
    fn the_newer_slot_wins_and_a_torn_one_leaves_the_older() {
        let older = group(1).encode(SALT, 3, 5);
        let newer = group(1000).encode(SALT, 3, 6);
        let found = Group::newest(SALT, &slots(&older, &newer), 3).unwrap();
        assert_eq!((found.slot, found.generation, found.sum(1)), (1, 6, 1001));
        let mut torn = newer;
        torn[2048..].fill(0);
        let found = Group::newest(SALT, &slots(&older, &torn), 3).unwrap();
        assert_eq!((found.slot, found.generation, found.sum(1)), (0, 5, 2));
        assert_eq!(found.damaged, Some(1));
    }

    #[test]
    fn every_flipped_bit_is_seen() {
        let whole = group(77).encode(SALT, 0, 2);
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(SALT, &flipped, 0, 0), None, "bit {bit}");
        }
    }

    #[test]
    fn an_unwritten_group_is_empty_but_two_bad_slots_are_not() {
        let zero = vec![0; BLOCK_BYTES];
        let bad = vec![9; BLOCK_BYTES];
        assert_eq!(Group::newest(SALT, &slots(&zero, &zero), 0), Ok(Group::empty()));
        let torn = Group { damaged: Some(0), ..Group::empty() };
        assert_eq!(Group::newest(SALT, &slots(&bad, &zero), 0), Ok(torn));
        assert_eq!(Group::newest(SALT, &slots(&bad, &bad), 0), Err(0));
        assert_eq!(Group::newest(SALT, &slots(&zero, &bad), 0), Err(1));
        let of_another_file = group(1).encode(Some(1), 0, 9);
        assert_eq!(Group::newest(SALT, &slots(&of_another_file, &bad), 0), Err(0));
        let elsewhere = group(1).encode(SALT, 4, 9);
        assert_eq!(Group::newest(SALT, &slots(&elsewhere, &bad), 0), Err(0));
    }

    #[test]
    fn a_sum_depends_on_the_place_and_the_file() {
        let bytes = [3; BLOCK_BYTES];
        assert_ne!(block_sum(SALT, 1, &bytes), block_sum(SALT, 2, &bytes));
        assert_ne!(block_sum(SALT, 1, &bytes), block_sum(Some(1), 1, &bytes));
    }
}
