//! Estimates the bytes of each segment that newer deletions and puts hide.
//!
//! A file is sampled evenly by bytes, so a large value is as likely to be chosen as its size
//! warrants. A *survey* reads the keys of a segment's samples once, and looks them up in the newer
//! runs. From then on each flush looks them up in its memtables. Nothing is stored on disk.

use std::{
    ops::Range,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use quorate_engine::{Error, Table};

use crate::{
    keys::{hash, mix},
    memtable::{Memtable, filter_hash},
    segment::{Segment, containing, overlapping},
    table::file::{Lookup, TableFile},
    tree::{QUARANTINE, RunPosition, Tree},
};

/// The samples of a file. They give its share of garbage to within about a tenth.
const SAMPLES: u64 = 32;
/// A small file has one sample for this many blocks, and no file has more than entries.
const BLOCKS_PER_SAMPLE: u64 = 4;

/// The samples of one file.
#[derive(Default)]
pub(crate) struct Samples {
    keys: OnceLock<Box<[OnceLock<Sample>]>>,
    /// One bit for each sample that is known to be hidden.
    hidden: AtomicU64,
}

struct Sample {
    /// `None` for a long key, which is read again when it is needed.
    key: Option<Box<[u8]>>,
    /// The key's hash in a memtable's filter.
    hash: u64,
}

impl TableFile {
    /// The number of samples, and the bytes that each stands for.
    fn sampling(&self) -> (u64, u64) {
        let least = BLOCKS_PER_SAMPLE * self.directory.config.block_bytes as u64;
        let count = (self.tally.bytes / least).min(self.tally.entries).min(SAMPLES);
        (count, (self.tally.bytes / count.max(1)).max(1))
    }

    /// The byte of keys and values that a sample stands at. The jitter avoids periods in the data.
    fn sample_position(&self, nth: u64) -> u64 {
        let (_, stride) = self.sampling();
        nth * stride + mix(mix(self.number) ^ nth) % stride
    }

    fn samples_below(&self, bytes: u64) -> u64 {
        let (count, stride) = self.sampling();
        let nth = bytes / stride;
        if nth >= count { count } else { nth + u64::from(self.sample_position(nth) < bytes) }
    }

    fn hide_sample(&self, nth: u64) {
        self.samples.hidden.fetch_or(1 << nth, Relaxed);
    }
}

impl Segment {
    fn samples(&self) -> Range<u64> {
        let end = self.before.plus(self.tally).bytes;
        self.file.samples_below(self.before.bytes)..self.file.samples_below(end)
    }

    fn visible_samples(&self) -> impl Iterator<Item = (u64, &OnceLock<Sample>)> {
        let Samples { keys, hidden } = &self.file.samples;
        let unread = || (0..self.file.sampling().0).map(|_| OnceLock::new()).collect();
        let own = self.samples();
        let hidden = hidden.load(Relaxed);
        let all = (0..).zip(keys.get_or_init(unread));
        all.filter(move |(nth, _)| own.contains(nth) && hidden >> nth & 1 == 0)
    }

    /// The estimated bytes of its keys and values that newer entries hide.
    pub(crate) fn garbage_bytes(&self) -> u64 {
        let hidden = self.file.samples.hidden.load(Relaxed);
        if hidden == 0 {
            return 0;
        }
        let Range { start, end } = self.samples();
        let count = ((hidden & ((1 << end) - 1)) >> start).count_ones();
        (u64::from(count) * self.file.sampling().1).min(self.tally.bytes)
    }

    /// Whether a survey of this segment, at `place` in `tree`, could find garbage.
    pub(crate) fn needs_survey(&self, tree: &Tree, place: RunPosition) -> bool {
        !self.is_surveyed.load(Relaxed)
            && place.level < QUARANTINE
            && tree.above(place).any(|(_, run)| !overlapping(run, self.span()).is_empty())
            && !self.samples().is_empty()
    }

    /// The first half of a survey: reads the keys, so that later flushes look for them.
    pub(crate) fn read_samples(&self, table: &str) -> Result<(), Error> {
        let config = &self.file.directory.config;
        for (nth, sample) in self.visible_samples().filter(|(_, sample)| sample.get().is_none()) {
            let key = self.file.key_at(self.file.sample_position(nth))?;
            sample.get_or_init(|| Sample {
                hash: filter_hash(&key, config.is_versioned(table)),
                key: (key.len() <= config.bound_bytes()).then(|| key.into()),
            });
        }
        Ok(())
    }

    /// The second half: looks the keys up in `tree`, which has all earlier flushes.
    pub(crate) fn look_up_samples(&self, tree: &Tree) -> Result<(), Error> {
        for (nth, sample) in self.visible_samples() {
            let key = match sample.get().map(|sample| &sample.key) {
                Some(Some(key)) => key.to_vec(),
                Some(None) => self.file.key_at(self.file.sample_position(nth))?,
                None => continue,
            };
            let holders = tree.runs.values().filter_map(|run| containing(run, &key));
            for newer in holders.take_while(|it| it.file.number != self.file.number) {
                if !matches!(newer.file.get(&key, hash(&key), false)?, Lookup::Absent) {
                    self.file.hide_sample(nth);
                    break;
                }
            }
        }
        Ok(())
    }

    /// Notes the samples that the flush of `memtable` hides. Reads no file.
    pub(crate) fn note_flush(&self, table: Table, memtable: &Memtable) {
        if self.file.samples.keys.get().is_none() {
            return;
        }
        for (nth, sample) in self.visible_samples() {
            let Some(sample) = sample.get().filter(|it| memtable.may_have(it.hash)) else {
                continue;
            };
            match &sample.key {
                Some(key) if memtable.find(table, key, sample.hash).is_some() => {
                    self.file.hide_sample(nth);
                }
                Some(_) => {}
                None => self.is_surveyed.store(false, Relaxed),
            }
        }
    }
}
