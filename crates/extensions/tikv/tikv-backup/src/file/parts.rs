//! Reads a checked file at several places in turn, so that a restore fills several regions at once.
//!
//! A frame's checksum covers all bytes before it, so reading can begin only where the first pass
//! has kept its state. A part must end in the state that the next one begins with.

use std::{collections::VecDeque, io::SeekFrom};

use quorate_age::AgeInput;

use super::{
    BackupFileInfo, FileReader,
    frame::{Chain, FrameReader},
};
use crate::{
    Error,
    error::{Result, during},
    record::{Placed, Record, Tally},
};

/// The most checkpoints of a file. Beyond that, every other one is dropped.
const CHECKPOINTS_MAX: usize = 256;
/// The frames between two checkpoints of a small file.
const FIRST_STRIDE: u64 = 8;

/// A reader's state between two frames.
#[derive(Clone)]
struct Checkpoint {
    chain: Chain,
    tally: Tally,
}

/// Evenly spaced places at which reading can begin. The first precedes all records, and the others
/// follow pairs, so the first part has all boundaries and the last one all keyspaces.
pub(crate) struct Checkpoints {
    all: Vec<Checkpoint>,
    stride: u64,
}

impl Checkpoints {
    pub(super) fn new(reader: &FileReader<'_>) -> Self {
        let first = Checkpoint { chain: reader.frames.chain.clone(), tally: reader.tally.clone() };
        Self { all: vec![first], stride: FIRST_STRIDE }
    }

    /// Keeps the reader's state if one is due.
    pub(super) fn offer(&mut self, reader: &FileReader<'_>) {
        if self.all.len() == CHECKPOINTS_MAX {
            self.all = std::mem::take(&mut self.all).into_iter().step_by(2).collect();
            self.stride *= 2;
        }
        let chain = &reader.frames.chain;
        if self.all.last().is_some_and(|last| chain.frames >= last.chain.frames + self.stride)
            && let Some(tally) = reader.tally.after_pairs()
        {
            self.all.push(Checkpoint { chain: chain.clone(), tally });
        }
    }
}

/// The rest of one part.
struct Part<'f> {
    at: Checkpoint,
    /// `None`: the part ends with the file.
    end: Option<&'f Chain>,
}

/// Yields the boundaries, and then one record of each part in turn. It holds no record back.
pub(crate) struct PartReader<'f> {
    input: &'f mut dyn AgeInput,
    info: &'f BackupFileInfo,
    parts: VecDeque<Part<'f>>,
}

impl<'f> PartReader<'f> {
    /// Cuts the file into up to `count` parts of about as many frames.
    pub(crate) fn new(
        input: &'f mut dyn AgeInput,
        info: &'f BackupFileInfo,
        Checkpoints { all, .. }: &'f Checkpoints,
        count: usize,
    ) -> Self {
        let count = count.clamp(1, all.len());
        let start = |number: usize| all.get(number * all.len() / count);
        let part = |number| {
            Some(Part { at: start(number)?.clone(), end: start(number + 1).map(|it| &it.chain) })
        };
        Self { input, info, parts: (0..count).filter_map(part).collect() }
    }

    /// The next record; `None` once all parts have proved to be those that were checked.
    pub(crate) fn next(&mut self) -> Result<Option<Placed>> {
        while let Some(Part { at: Checkpoint { chain, tally }, end }) = self.parts.pop_front() {
            if let Some(end) = end.filter(|end| chain.offset >= end.offset) {
                if chain.last_digest != end.last_digest {
                    return Err(Error::Changed);
                }
                continue;
            }
            let start = SeekFrom::Start(chain.offset);
            self.input.seek(start).map_err(during("read the file again"))?;
            let mut reader = FileReader { frames: FrameReader::resume(self.input, chain), tally };
            let Some(placed) = reader.next()? else {
                if reader.info() != *self.info {
                    return Err(Error::Changed);
                }
                continue;
            };
            let rest =
                Part { at: Checkpoint { chain: reader.frames.chain, tally: reader.tally }, end };
            if matches!(placed.0, Record::Boundaries(_)) {
                self.parts.push_front(rest);
            } else {
                self.parts.push_back(rest);
            }
            return Ok(Some(placed));
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use quorate_tikv_proto::keyspacepb::KeyspaceMeta;
    use quorate_tikv_txn::memcomparable;

    use super::*;
    use crate::{
        DataSpace,
        file::{FileWriter, check},
        record::Pair,
    };

    const BOUNDARIES: usize = 20;

    /// A file with so many records of one pair in each of two spaces. The first has `value`.
    fn file(pairs: u16, mut value: &'static str) -> Vec<u8> {
        let mut file = Vec::new();
        let mut writer = FileWriter::begin(&mut file, 7, 9).unwrap();
        for number in 0..BOUNDARIES {
            let boundary = memcomparable::encode(&number.to_be_bytes());
            writer.push(&Record::Boundaries(vec![boundary.into()])).unwrap();
        }
        for space in [DataSpace::Txn, DataSpace::RawV1] {
            for number in 0..pairs {
                let key = number.to_be_bytes().to_vec();
                let value = std::mem::take(&mut value);
                let pair = Pair { key: key.into(), value: value.into(), expiry_ms: 0 };
                writer.push(&Record::Pairs(space, vec![pair])).unwrap();
            }
        }
        for id in 0..20 {
            writer.push(&Record::Keyspace(KeyspaceMeta { id, ..Default::default() })).unwrap();
        }
        writer.finish().unwrap();
        file
    }

    /// Reads `later` by the checkpoints of `checked`.
    fn read(checked: &[u8], later: &[u8], count: usize) -> Result<Vec<Placed>> {
        let (info, checkpoints) = check(&mut &*checked, &|_| {})?;
        let mut input = Cursor::new(later);
        assert!(checkpoints.all.len() <= CHECKPOINTS_MAX);
        let mut reader = PartReader::new(&mut input, &info, &checkpoints, count);
        std::iter::from_fn(|| reader.next().transpose()).collect()
    }

    fn position((record, _): &Placed) -> (u8, u32) {
        match record {
            Record::Boundaries(_) => (0, 0),
            Record::Pairs(space, pairs) => {
                (1 + *space as u8, u16::from_be_bytes([pairs[0].key[0], pairs[0].key[1]]).into())
            }
            Record::Keyspace(_) => (9, 0),
        }
    }

    #[test]
    fn parts_yield_every_record_once_with_the_key_before_it() {
        for (pairs, count) in [(0, 4), (3, 4), (50, 3), (50, 1_000), (1_200, 4)] {
            let file = file(pairs, "v");
            let mut found = read(&file, &file, count).unwrap();
            assert!(found[..BOUNDARIES].iter().all(|it| position(it) == (0, 0)));
            found.sort_by_key(position);
            assert_eq!(found.len(), BOUNDARIES + 2 * usize::from(pairs) + 20);
            assert_eq!(found, read(&file, &file, 1).unwrap());
            for placed in found.iter().filter(|it| matches!(it.0, Record::Pairs(..))) {
                let before = position(placed).1.checked_sub(1).map(u32::to_be_bytes);
                assert_eq!(placed.1.as_deref(), before.as_ref().map(|bytes| &bytes[2..]));
            }
        }
    }

    #[test]
    fn consecutive_records_of_a_restore_are_far_apart() {
        let file = file(1_200, "v");
        let found = read(&file, &file, 4).unwrap();
        let place = |it| u32::from(position(it).0) * 1_200 + position(it).1;
        let mut places: Vec<_> = found[1_000..1_004].iter().map(place).collect();
        places.sort_unstable();
        assert!(places.is_sorted_by(|one, next| next - one > 500), "{places:?}");
    }

    #[test]
    fn part_that_was_replaced_after_the_check_is_noticed() {
        let checked = file(50, "v");
        let other = file(50, "w");
        let (_, Checkpoints { all, .. }) = check(&mut &*checked, &|_| {}).unwrap();
        // Each frame of the first of two parts has a valid checksum.
        let middle = usize::try_from(all[all.len() / 2].chain.offset).unwrap();
        let mixed = [&other[..middle], &checked[middle..]].concat();
        assert!(matches!(read(&checked, &mixed, 2), Err(Error::Changed)));
        assert!(matches!(read(&checked, &other, 1), Err(Error::Changed)));
    }
}
