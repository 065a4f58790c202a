//! Flight recordings as files: `flight/NNNNNNNN-REASON.flight` in the data directory, for
//! `quorate-sim replay`.
//!
//! A recording is written on request, and when the Raft loop ends through a panic, a broken
//! invariant or a failed disk. The latest [`RECORDINGS_MAX`] are kept.
//!
//! Writing one may fail, above all on a disk that has just failed. That is logged and has no other
//! effect.

use std::{io, path::Path};

use quorate_vfs::{Open, Vfs};

/// How many recordings stay in the data directory.
pub(crate) const RECORDINGS_MAX: usize = 8;

const SUFFIX: &str = ".flight";

/// Why a recording is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// It was requested.
    Asked,
    /// An invariant of the core does not hold.
    Invariant,
    /// The log failed.
    Disk,
    /// The Raft loop panicked.
    Panic,
}

impl Reason {
    fn name(self) -> &'static str {
        match self {
            Self::Asked => "asked",
            Self::Invariant => "invariant",
            Self::Disk => "disk",
            Self::Panic => "panic",
        }
    }
}

/// Writes a recording and logs the outcome.
pub(crate) fn keep(vfs: &dyn Vfs, data_dir: &Path, reason: Reason, recording: &[u8]) {
    let dir = data_dir.join("flight");
    match write(vfs, &dir, reason, recording) {
        Ok(name) => tracing::info!(file = %dir.join(name).display(), "flight recording kept"),
        Err(error) => {
            tracing::error!(reason = reason.name(), %error, "the flight recording can't be kept");
        }
    }
}

/// Durable when it returns.
fn write(vfs: &dyn Vfs, dir: &Path, reason: Reason, recording: &[u8]) -> io::Result<String> {
    vfs.create_dir_all(dir)?;
    let mut kept: Vec<(u64, String)> =
        vfs.list(dir)?.into_iter().filter_map(|name| Some((number(&name)?, name))).collect();
    kept.sort_unstable();
    let next = kept.last().map_or(1, |(number, _)| number.saturating_add(1));
    let name = format!("{next:08}-{}{SUFFIX}", reason.name());
    let file = vfs.open(&dir.join(&name), Open::CreateNew)?;
    file.write_all_at(recording, 0)?;
    file.sync_data()?;
    let surplus = (kept.len() + 1).saturating_sub(RECORDINGS_MAX);
    for (_, old) in kept.iter().take(surplus) {
        vfs.remove(&dir.join(old))?;
    }
    vfs.sync_dir(dir)?;
    Ok(name)
}

fn number(name: &str) -> Option<u64> {
    let (number, _) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    number.parse().ok()
}

#[cfg(test)]
mod tests {
    use quorate_vfs::MemoryVfs;

    use super::*;

    #[test]
    fn only_the_oldest_recordings_are_removed() {
        let vfs = MemoryVfs::new();
        let dir = Path::new("/data/flight");
        vfs.create_dir_all(dir).unwrap();
        vfs.open(&dir.join("notes.flight"), Open::CreateNew).unwrap();
        for count in 1..=20_u8 {
            let reason = if count == 20 { Reason::Panic } else { Reason::Asked };
            write(&vfs, dir, reason, &[count]).unwrap();
        }
        let names = vfs.list(dir).unwrap();
        assert_eq!(names.len(), RECORDINGS_MAX + 1);
        assert_eq!(names[0], "00000013-asked.flight");
        assert_eq!(names[RECORDINGS_MAX - 1..], ["00000020-panic.flight", "notes.flight"]);
        let mut byte = [0];
        let file = vfs.open(&dir.join("00000020-panic.flight"), Open::Read).unwrap();
        file.read_exact_at(&mut byte, 0).unwrap();
        assert_eq!(byte, [20]);
    }
}
