//! The names of objects. They sort by log index, and hold all that a catalog needs.

use std::fmt;

/// The folder with one marker for each history.
pub(crate) const HISTORIES: &str = "histories/";

pub(crate) fn marker(history: &str) -> String {
    format!("{HISTORIES}{history}")
}

pub(crate) fn new_history(now_ms: u64, cluster_id: u64, random: u32) -> String {
    format!("{:010}-{cluster_id:016x}-{random:08x}", now_ms / 1000)
}

/// The id of the cluster that wrote a history or a copy; `None` if the text is no such name.
pub fn cluster_of(history: &str) -> Option<u64> {
    let [seconds, cluster, random] = *history.split('-').collect::<Vec<_>>() else { return None };
    seconds.parse::<u64>().ok().zip(u32::from_str_radix(random, 16).ok())?;
    u64::from_str_radix(cluster, 16).ok()
}

/// The earliest time that gives a history a later name than this one's.
pub(crate) fn first_ms_after(history: &str) -> u64 {
    let seconds = history.split('-').next().and_then(|it| it.parse::<u64>().ok());
    seconds.map_or(0, |seconds| seconds.saturating_add(1).saturating_mul(1000))
}

pub(crate) fn bases(history: &str) -> String {
    format!("{history}/bases/")
}

pub(crate) fn parts(history: &str) -> String {
    format!("{history}/parts/")
}

pub(crate) fn changes(history: &str) -> String {
    format!("{history}/changes/")
}

/// A full copy of the key space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BaseName {
    /// The last log index that it holds.
    pub index: u64,
    /// When it was taken, in Unix milliseconds.
    pub time_ms: u64,
    /// Its revision.
    pub revision: i64,
}

impl BaseName {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let [index, time_ms, revision] = numbers(text)?;
        let name = Self { index, time_ms, revision: revision.try_into().ok()? };
        (name.to_string() == text).then_some(name)
    }

    pub(crate) fn manifest(self, history: &str) -> String {
        format!("{}{self}", bases(history))
    }

    pub(crate) fn part(self, history: &str, number: u32) -> String {
        format!("{}{self}-{number:06}", parts(history))
    }
}

impl fmt::Display for BaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:013}-{}", self.index, self.time_ms, self.revision)
    }
}

/// The changes of the log indexes above `after`, up to `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentName {
    pub(crate) last: u64,
    /// Compared before the time, so that changes precede the empty segments at their last index.
    pub(crate) after: u64,
    /// Every change up to this time is in this segment or before it.
    pub(crate) until_ms: u64,
    /// The revision at `last`.
    pub(crate) revision: i64,
}

impl SegmentName {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let [last, until_ms, after, revision] = numbers(text)?;
        let name = Self { last, after, until_ms, revision: revision.try_into().ok()? };
        (after <= last && name.to_string() == text).then_some(name)
    }

    pub(crate) fn object(self, history: &str) -> String {
        format!("{}{self}", changes(history))
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:013}-{}-{}", self.last, self.until_ms, self.after, self.revision)
    }
}

fn numbers<const N: usize>(text: &str) -> Option<[u64; N]> {
    let numbers: Option<Vec<u64>> = text.split('-').map(|it| it.parse().ok()).collect();
    numbers?.try_into().ok()
}
