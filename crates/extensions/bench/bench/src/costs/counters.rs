//! Counts allocations and copied bytes with a library that is preloaded into the members, so that
//! the server itself needs no counters. `counters.c` is its source.

use std::{
    fs, io,
    path::Path,
    process::{Command, Stdio},
};

/// The folder of the library and its counts, in the members' working directory.
pub(crate) const COUNTERS_DIR: &str = "counters";

/// The size of a `struct shard` in `counters.c`, in words of 64 bits.
const SHARD_WORDS: usize = 8;

/// Builds the library under `dir`, and returns the value of `LD_PRELOAD` for a process that runs
/// there. `None` if there is no working C compiler.
pub(crate) fn preload_counters(dir: &Path) -> io::Result<Option<String>> {
    let home = dir.join(COUNTERS_DIR);
    fs::create_dir(&home)?;
    fs::write(home.join("counters.c"), include_str!("counters.c"))?;
    let built = Command::new("cc")
        .args([
            "-std=gnu23",
            "-O2",
            "-shared",
            "-fPIC",
            "-fno-builtin",
            "-o",
            "counters.so",
            "counters.c",
            "-ldl",
        ])
        .current_dir(home)
        .stderr(Stdio::null())
        .status();
    // The path is relative, since `LD_PRELOAD` cannot hold a space or a colon.
    Ok(built.is_ok_and(|it| it.success()).then(|| format!("{COUNTERS_DIR}/counters.so")))
}

/// Sums over all members. A count is `None` unless the library counts it in each of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) allocations: Option<u64>,
    pub(super) copied_bytes: Option<u64>,
}

impl Counts {
    pub(super) fn read(dir: &Path, processes: impl Iterator<Item = u32>) -> Self {
        let file = |id: u32| fs::read(dir.join(COUNTERS_DIR).join(id.to_string()));
        let files: Vec<_> = processes.map(|id| file(id).unwrap_or_default()).collect();
        let total = |field| files.iter().map(|file| sum(file, field)).sum();
        Self { allocations: total(0), copied_bytes: total(1) }
    }

    pub(super) fn since(self, before: Self) -> Self {
        let since = |now: Option<u64>, before: Option<u64>| now?.checked_sub(before?);
        Self {
            allocations: since(self.allocations, before.allocations),
            copied_bytes: since(self.copied_bytes, before.copied_bytes),
        }
    }
}

/// One field of all shards. A server cannot start without allocating and copying, so zero means
/// that its calls bypass the library.
fn sum(file: &[u8], field: usize) -> Option<u64> {
    let words = file.as_chunks().0.iter().skip(field).step_by(SHARD_WORDS);
    Some(words.copied().map(u64::from_ne_bytes).sum()).filter(|sum| *sum > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_is_unknown_unless_every_member_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join(COUNTERS_DIR);
        fs::create_dir(&home).unwrap();
        for (id, allocations) in [("1", 3), ("2", 0)] {
            let shard = [allocations, 100_u64, 0, 0, 0, 0, 0, 0].map(u64::to_ne_bytes);
            fs::write(home.join(id), shard.concat().repeat(2)).unwrap();
        }
        let read = |ids: &[u32]| Counts::read(dir.path(), ids.iter().copied());
        assert_eq!(read(&[1]), Counts { allocations: Some(6), copied_bytes: Some(200) });
        assert_eq!(read(&[1, 2]), Counts { allocations: None, copied_bytes: Some(400) });
        assert_eq!(read(&[1, 3]), Counts { allocations: None, copied_bytes: None });
    }
}
