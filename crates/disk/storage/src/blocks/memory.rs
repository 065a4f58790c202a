//! The in-memory state of a block file: staged blocks, and the cached sums of those in the file.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    layout::{BLOCK_BYTES, place, run_blocks},
    sums::Group,
};

/// The maximum number of cached groups. Each takes 4 KiB and covers 4 MiB, so all sums of a file up
/// to 16 GiB fit.
const GROUPS_CACHED_MAX: usize = 4096;
/// The maximum number of blocks in one write: 1 MiB.
const RUN_BLOCKS_MAX: usize = 256;

/// The expected result of reading a block.
#[derive(Clone, Debug)]
pub(crate) enum Expected {
    /// These staged bytes, which are not in the file yet.
    Staged(Arc<[u8]>),
    /// Bytes in the file with this sum.
    Sum(u32),
}

/// Staged blocks and cached sums. Its lock is never held during disk I/O.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    groups: BTreeMap<u32, Group>,
    /// The clock hand: the group at which the search for an eviction resumes.
    hand: u32,
    /// The latest content of the staged blocks, by block number.
    staged: BTreeMap<u64, Arc<[u8]>>,
}

impl Memory {
    /// Stages blocks from number `first` on. Returns the total staged bytes.
    pub(crate) fn stage(&mut self, first: u64, data: &[u8]) -> usize {
        self.staged.extend((first..).zip(data.chunks(BLOCK_BYTES).map(Arc::from)));
        self.staged_bytes()
    }

    /// The total staged bytes.
    pub(crate) fn staged_bytes(&self) -> usize {
        self.staged.len() * BLOCK_BYTES
    }

    /// The first run of physically adjacent staged blocks from number `from` on.
    pub(crate) fn staged_run(&self, from: u64) -> Option<(u64, Vec<Arc<[u8]>>)> {
        let mut staged = self.staged.range(from..).peekable();
        let first = *staged.peek()?.0;
        let most = usize::try_from(run_blocks(first)).unwrap_or(1).min(RUN_BLOCKS_MAX);
        let run = (first..).zip(staged).take(most);
        let run = run.take_while(|(number, (found, _))| number == *found);
        Some((first, run.map(|(_, (_, bytes))| Arc::clone(bytes)).collect()))
    }

    /// Records that these blocks of one cached group were written with these sums. A block that was
    /// overwritten meanwhile stays staged.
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

    /// The expected content of `count` blocks of one group, from `first` on. `None` if that needs
    /// the group and it is not cached.
    pub(crate) fn expected(&self, first: u64, count: usize) -> Option<Vec<Expected>> {
        let (number, index) = place(first);
        let group = self.groups.get(&number);
        let expected = |(at, block)| match self.staged.get(&block) {
            Some(bytes) => Some(Expected::Staged(Arc::clone(bytes))),
            None => group.map(|group| Expected::Sum(group.sum(index + at))),
        };
        (0..count).zip(first..).map(expected).collect()
    }

    /// A group, if it is cached.
    pub(crate) fn group(&mut self, number: u32) -> Option<&mut Group> {
        self.groups.get_mut(&number)
    }

    /// Whether a group is cached.
    pub(crate) fn has(&self, number: u32) -> bool {
        self.groups.contains_key(&number)
    }

    /// Caches a group that was read from the file, evicting a clean one if the cache is full.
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

    /// Forgets the blocks from number `end` on, and the groups that begin there or later.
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
