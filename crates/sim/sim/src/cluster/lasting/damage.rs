//! Flips bits in the members' logs and states.

use std::path::PathBuf;

use quorate_check::{
    Outcome,
    etcd::{Range, Step, Txn},
    revision::Request,
};
use quorate_vfs::{CrashStyle, MemoryVfs};

use super::illnesses::Patient;
use crate::{
    cluster::{
        call::Ask,
        history::History,
        plan::{MS, SECOND},
        step_for,
        workloads::{Heard, Who, Workload},
        world::World,
    },
    core::world::Violation,
    rng::mix,
};

/// The number of ballast keys. Member `n` loses the block of key `2n`, so the bad blocks of two
/// members have no key in common. The last keys push the others out of the memtable.
const BALLAST_KEYS: u64 = 20;
/// The length of a ballast value, in words of 16 characters. It is longer than a block.
const BALLAST_WORDS: u64 = 12;
/// The time in which the ballast is written and flushed.
const BALLAST_NS: u64 = 2 * SECOND;

/// Writes keys whose values can be found in the files, and then keeps reading them.
#[derive(Debug, Default)]
struct Ballast {
    written: u64,
}

/// The words of a ballast value. They are random, so compression leaves most of them as they are.
fn words(key: u64) -> impl Iterator<Item = String> {
    (0..BALLAST_WORDS).map(move |word| format!("{:016x}", mix((key + 1) << 8 | word)))
}

impl Workload for Ballast {
    fn ask(&mut self, who: &mut Who, _: u64) -> Ask {
        let name = |key: u64| format!("ballast{key:02}");
        let request = if self.written < BALLAST_KEYS {
            let value = words(self.written).chain([who.value()]).collect();
            let success = vec![Step::Put { key: name(self.written), value }];
            Request::Txn(Txn { success, ..Txn::default() })
        } else {
            let range = Range::one(&name(who.rng.below(BALLAST_KEYS / 2)));
            Request::Read { range, at: None, serializable: who.rng.chance(500_000) }
        };
        Ask::Keys(request, 0)
    }

    fn hear(&mut self, _: &mut Who, heard: &Heard<'_>, _: &mut History) -> Option<u64> {
        self.written += u64::from(matches!(heard.outcome, Outcome::Ok(_)));
        (self.written < BALLAST_KEYS).then_some(heard.now + MS)
    }
}

/// The files below `folder` that have content, with that content.
fn files_in(disk: &MemoryVfs, folder: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = disk.files().into_iter().map(|(path, _)| path);
    let paths = paths.filter(|path| path.iter().any(|part| part == folder));
    let files = paths.filter_map(|path| disk.content(&path).map(|content| (path, content)));
    files.filter(|(_, content)| content.iter().any(|byte| *byte != 0)).collect()
}

impl World {
    pub(super) fn write_ballast(&mut self) -> Result<(), Violation> {
        self.add_session(Box::new(Ballast::default()));
        step_for(self, BALLAST_NS)
    }

    /// Flips a bit in the log of a member that is killed for it. Its machine keeps its power, since
    /// after a power loss damage to the last batch looks like a torn write.
    pub(super) fn damage_log(&mut self, member: usize) -> Patient {
        self.kill(member);
        self.flip_any(member, "wal");
        Patient::ChangedFiles
    }

    /// Flips a bit in a value of a member's state, or anywhere in its files.
    pub(super) fn damage_state(&mut self, member: usize) -> Patient {
        self.maybe_kill(member);
        if self.lasting.rng.chance(500_000) {
            self.flip_value(member);
        } else {
            self.flip_any(member, "state");
        }
        Patient::ChangedFiles
    }

    /// Gives every member a bad block under another key.
    pub(super) fn damage_every_state(&mut self) {
        for member in self.present() {
            self.maybe_kill(member);
            self.flip_value(member);
        }
    }

    /// A restart empties the caches, which would otherwise hide the damage from reads.
    fn maybe_kill(&mut self, member: usize) {
        if self.lasting.rng.chance(500_000) {
            self.kill(member);
        }
    }

    fn kill(&mut self, member: usize) {
        if self.members.get(member).is_some_and(|one| one.running.is_some()) {
            self.crash_with(member, CrashStyle::KeepAll);
        }
    }

    /// Flips a bit of a byte in use, which the zeroes of preallocated space are not.
    fn flip_any(&mut self, member: usize, folder: &str) {
        let Some(one) = self.members.get(member) else { return };
        let files = files_in(&one.disk, folder);
        let Some((path, content)) = self.lasting.rng.pick(&files) else { return };
        let used = (0..).zip(content).filter(|(_, byte)| **byte != 0);
        let offsets: Vec<u64> = used.map(|(offset, _)| offset).collect();
        if let Some(offset) = self.lasting.rng.pick(&offsets) {
            self.flip(member, path, *offset);
        }
    }

    /// Flips a bit of the member's own ballast value, in each file of the state that has it.
    fn flip_value(&mut self, member: usize) {
        let Some(one) = self.members.get(member) else { return };
        for (path, content) in files_in(&one.disk, "state") {
            let find =
                |word: String| content.windows(word.len()).position(|it| it == word.as_bytes());
            if let Some(offset) = words(2 * member as u64).find_map(find) {
                self.flip(member, &path, offset as u64);
            }
        }
    }

    fn flip(&mut self, member: usize, path: &std::path::Path, offset: u64) {
        let bit = self.lasting.rng.below(8);
        if let Some(one) = self.members.get(member) {
            one.disk.flip(path, offset, 1 << bit);
        }
        let text = format!("a bit flips in {} at {offset}", path.display());
        self.chronicle.fault(self.now, Some(member), text, None);
        self.lasting.count("flipped_bits");
        self.harm(member);
    }
}
