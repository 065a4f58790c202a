//! What a block file has in memory: blocks that were written and are not in the file yet, and the sums of those that are.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    layout::{BLOCK_BYTES, place, run_blocks},
    sums::Group,
};

/// Groups kept in memory: 4 KiB each, for 4 MiB of the file. Sums of a file up to 16 GiB stay there whole.
const GROUPS_CACHED_MAX: usize = 4096;
/// Blocks that go to the file in one write: 1 MiB.
const RUN_BLOCKS_MAX: usize = 256;

/// What a read of a block has to find.
#[derive(Clone, Debug)]
pub(crate) enum Expected {
    /// These bytes, which the file does not have yet.
    Staged(Arc<[u8]>),
    /// In the file, bytes with this sum.
    Sum(u32),
}

/// Nothing here waits for the disk, and nobody who does holds its lock.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    groups: BTreeMap<u32, Group>,
    /// Where the search for a group to give up goes on.
    hand: u32,
    /// By their numbers, whole blocks as they were last written.
    staged: BTreeMap<u64, Arc<[u8]>>,
}

impl Memory {
    /// Takes blocks that are written, from number `first` on. How many bytes wait for the file now.
    pub(crate) fn stage(&mut self, first: u64, data: &[u8]) -> usize {
        self.staged.extend((first..).zip(data.chunks(BLOCK_BYTES).map(Arc::from)));
        self.staged_bytes()
    }

    /// How many bytes wait for the file.
    pub(crate) fn staged_bytes(&self) -> usize {
        self.staged.len() * BLOCK_BYTES
    }

    /// The first blocks from number `from` on that wait for the file and lie next to each other there.
    pub(crate) fn staged_run(&self, from: u64) -> Option<(u64, Vec<Arc<[u8]>>)> {
        let mut staged = self.staged.range(from..).peekable();
        let first = *staged.peek()?.0;
        let most = usize::try_from(run_blocks(first)).unwrap_or(1).min(RUN_BLOCKS_MAX);
        let run = (first..).zip(staged).take(most);
        let run = run.take_while(|(number, (found, _))| number == *found);
        Some((first, run.map(|(_, (_, bytes))| Arc::clone(bytes)).collect()))
    }

    /// The file has these blocks of one group, which is here, with these sums. One that was written again meanwhile still waits.
    pub(crate) fn wrote(&mut self, first: u64, blocks: &[Arc<[u8]>], sums: &[u32]) {
        let (number, index) = place(first);
        let Some(group) = self.groups.get_mut(&number) else { return };
        for (at, (bytes, sum)) in blocks.iter().zip(sums).enumerate() {
            group.set(index + at, *sum);
            let block = first + at as u64;
            if self.staged.get(&block).is_some_and(|newest| Arc::ptr_eq(newest, bytes)) {
                self.staged.remove(&block);
            }
        }
    }

    /// What `count` blocks of one group are to be, from `first` on. `None`: their group is needed for that, and not here.
    pub(crate) fn expected(&self, first: u64, count: usize) -> Option<Vec<Expected>> {
        let (number, index) = place(first);
        let group = self.groups.get(&number);
        let expected = |(at, block)| match self.staged.get(&block) {
            Some(bytes) => Some(Expected::Staged(Arc::clone(bytes))),
            None => group.map(|group| Expected::Sum(group.sum(index + at))),
        };
        (0..count).zip(first..).map(expected).collect()
    }

    /// A group, if it is here.
    pub(crate) fn group(&mut self, number: u32) -> Option<&mut Group> {
        self.groups.get_mut(&number)
    }

    /// Whether a group is here.
    pub(crate) fn has(&self, number: u32) -> bool {
        self.groups.contains_key(&number)
    }

    /// Takes a group as the file has it. One that is in the file as it is here is given up for it, when there are too many.
    pub(crate) fn insert(&mut self, number: u32, group: Group) {
        if self.groups.len() >= GROUPS_CACHED_MAX {
            let clean = |(number, group): (&u32, &Group)| (!group.dirty).then_some(*number);
            let behind = self.groups.range(self.hand..).find_map(clean);
            if let Some(number) = behind.or_else(|| self.groups.iter().find_map(clean)) {
                self.groups.remove(&number);
                self.hand = number;
            }
        }
        self.groups.insert(number, group);
    }

    /// The first group from number `from` on whose sums changed since they were written.
    pub(crate) fn next_dirty(&self, from: u32) -> Option<(u32, &Group)> {
        let mut groups = self.groups.range(from..);
        groups.find(|(_, group)| group.dirty).map(|(number, group)| (*number, group))
    }

    /// Forgets the blocks from number `end` on, and the groups that begin there or behind.
    pub(crate) fn forget_from(&mut self, end: u64) {
        drop(self.staged.split_off(&end));
        let (number, index) = place(end);
        let gone = if index == 0 { number } else { number.saturating_add(1) };
        drop(self.groups.split_off(&gone));
        if let Some(group) = self.groups.get_mut(&number) {
            group.forget_from(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clean_sums_make_room_and_unwritten_ones_stay() {
        let mut memory = Memory::default();
        memory.insert(0, Group::empty());
        memory.group(0).unwrap().set(0, 7);
        (1..5_000).for_each(|number| memory.insert(number, Group::empty()));
        assert_eq!(memory.groups.len(), GROUPS_CACHED_MAX);
        assert!(memory.has(0) && !memory.has(1) && memory.has(4_999));
    }
}
