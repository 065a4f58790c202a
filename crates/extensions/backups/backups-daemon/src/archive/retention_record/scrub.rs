//! Reads every full copy, segment and increment back, at a bounded rate, pass after pass.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use quorate_archive_target::{self as target, Page, Target};
use quorate_etcd_archive::{
    Error,
    retention_record::{RetentionRecord, read_back},
};
use quorate_sorted::SharedSort;
use quorate_tasks::{Moment, Runtime};
use quorate_tikv_backup::{Error as RegionError, RegionArchive};

/// The most objects or parts that are read in a second, or in an interval if that is shorter.
const SCRUB_OBJECTS_MAX: usize = 4;
/// The most bytes that are read in a second, on average.
const SCRUB_BYTES_PER_SECOND: u64 = 1 << 20;
/// The scrub waits while this many verdicts are not recorded yet.
const SCRUB_VERDICTS_MAX: usize = 64;
/// The pause between two passes is this many intervals, or this time if that is less.
const PASS_INTERVALS: u32 = 300;
const PASS_PAUSE_MAX: Duration = Duration::from_hours(1);
/// An object counts as damaged after this many failed reads, with a working listing between them.
const READ_ATTEMPTS: u32 = 3;
/// A history's folders, ascending. Their objects' names begin with a position of 20 digits.
const FOLDERS: [&str; 4] = ["bases/", "changes/", "regions/bases/", "regions/changes/"];

pub(super) struct Scrub {
    target: Arc<Metered>,
    interval: Duration,
    not_before: Moment,
    /// The last object that was read. `None` until the retention record has told where to go on.
    place: Option<String>,
    /// The positions of the keys and of the regions at which this pass ends.
    ends: Option<[u64; 2]>,
    /// The rest of one page of a listing.
    names: VecDeque<String>,
    /// The next part of the first of them.
    piece: u32,
    failed_reads: u32,
    /// A call has failed, and no scan has succeeded since.
    is_halted: bool,
    verdicts: BTreeMap<String, bool>,
}

/// Why an object was not read.
enum Unread {
    Damaged(String),
    Target(target::Error),
    /// It has a later format.
    Unknown,
}

impl Scrub {
    pub(super) fn new(inner: Arc<dyn Target>, interval: Duration) -> Self {
        Self {
            target: Arc::new(Metered { inner, bytes: AtomicU64::new(0) }),
            interval,
            not_before: Moment::default(),
            place: None,
            ends: None,
            names: VecDeque::new(),
            piece: 0,
            failed_reads: 0,
            is_halted: true,
            verdicts: BTreeMap::new(),
        }
    }

    pub(super) fn place(&self) -> &str {
        self.place.as_deref().unwrap_or_default()
    }

    /// The objects that are not as the retention record has them: `true` if they are intact.
    pub(super) fn verdicts(&self) -> &BTreeMap<String, bool> {
        &self.verdicts
    }

    /// Goes on after a scan, which has recorded the verdicts.
    pub(super) fn resume(&mut self) {
        self.verdicts.clear();
        self.is_halted = false;
    }

    /// An object that has expired meanwhile is noted too. The scan does not find it listed.
    pub(super) fn note_damage(&mut self, object: String, why: &dyn Display) {
        tracing::warn!(object, %why, "an object of the archive cannot be read back");
        self.verdicts.insert(object, false);
    }

    /// When the next step is due; `None` while it waits for a scan.
    pub(super) fn next_step(&self) -> Option<Moment> {
        (!self.is_halted && self.verdicts.len() < SCRUB_VERDICTS_MAX).then_some(self.not_before)
    }

    /// Reads a few objects, if that is due.
    pub(super) fn step(&mut self, retention_record: &RetentionRecord, runtime: &Runtime) {
        if self.next_step().is_none_or(|due| runtime.now() < due) {
            return;
        }
        let mut pause = self.interval.min(Duration::from_secs(1));
        for _ in 0..SCRUB_OBJECTS_MAX {
            if self.is_halted || self.target.bytes.load(Relaxed) >= SCRUB_BYTES_PER_SECOND {
                break;
            }
            match self.next(retention_record) {
                Ok(Some(name)) => self.read(name, retention_record),
                Ok(None) => {
                    (self.place, self.ends) = (Some(String::new()), None);
                    pause = self.interval.saturating_mul(PASS_INTERVALS).min(PASS_PAUSE_MAX);
                    break;
                }
                // The scan reports a target that cannot be listed.
                Err(_) => self.is_halted = true,
            }
        }
        let bytes = self.target.bytes.swap(0, Relaxed);
        let paid = Duration::from_millis(bytes.saturating_mul(1000) / SCRUB_BYTES_PER_SECOND);
        self.not_before = runtime.now() + pause.max(paid);
    }

    /// The object to read; `None` at the end of a pass.
    fn next(
        &mut self,
        retention_record: &RetentionRecord,
    ) -> Result<Option<String>, target::Error> {
        if let Some(name) = self.names.front() {
            return Ok(Some(name.clone()));
        }
        let place = self.place.get_or_insert_with(|| retention_record.read_back.clone());
        // A busy cluster writes faster than this reads.
        let [keys_end, regions_end] = *self.ends.get_or_insert([
            retention_record.keys.known_until,
            retention_record.regions.known_until,
        ]);
        let keys = (retention_record.keys.oldest().map_or(0, |it| it.position), keys_end);
        let mut histories: Vec<_> = retention_record.histories.iter().map(|it| &it.name).collect();
        histories.shared_sort();
        for (history, folder) in histories.iter().flat_map(|it| FOLDERS.map(|own| (it, own))) {
            let (first, last) =
                if folder.starts_with("regions/") { (0, regions_end) } else { keys };
            let folder = format!("{history}/{folder}");
            let after = format!("{folder}{first:020}").max(place.clone());
            let end = format!("{folder}{:020}", last.saturating_add(1));
            if last > 0 && after < end {
                let names = self.target.list(&folder, &after)?.names.into_iter();
                self.names = names.take_while(|name| *name < end).collect();
            }
            if !self.names.is_empty() {
                break;
            }
        }
        Ok(self.names.front().cloned())
    }

    fn read(&mut self, name: String, retention_record: &RetentionRecord) {
        let is_known = retention_record.damaged.iter().any(|it| it.object == name);
        let damage = match self.read_piece(&name) {
            Ok(true) => {
                (self.piece, self.failed_reads) = (self.piece + 1, 0);
                return;
            }
            Ok(false) => {
                self.verdicts.extend(is_known.then(|| (name.clone(), true)));
                None
            }
            Err(Unread::Unknown) => None,
            Err(Unread::Damaged(why)) => Some(why),
            Err(Unread::Target(_)) if self.failed_reads + 1 < READ_ATTEMPTS => {
                (self.failed_reads, self.is_halted) = (self.failed_reads + 1, true);
                return;
            }
            Err(Unread::Target(error)) => Some(format!("{:#}", anyhow::Error::new(error))),
        };
        if let Some(why) = damage.filter(|_| !is_known) {
            self.note_damage(name.clone(), &why);
        }
        self.names.pop_front();
        (self.place, self.piece, self.failed_reads) = (Some(name), 0, 0);
    }

    /// Returns whether a further part follows.
    fn read_piece(&self, name: &str) -> Result<bool, Unread> {
        let Some((history, object)) = name.split_once("/regions/") else {
            return match read_back(&*self.target, name, self.piece) {
                Err(Error::Target(error)) => Err(Unread::Target(error)),
                Err(Error::Version { .. }) => Err(Unread::Unknown),
                outcome => outcome.map_err(|error| Unread::Damaged(error.to_string())),
            };
        };
        let archive = RegionArchive::new(Arc::clone(&self.target) as _, history, None);
        match archive.read_back(object, self.piece) {
            Err(RegionError::Target(error)) => Err(Unread::Target(error)),
            outcome => outcome.map_err(|error| Unread::Damaged(error.to_string())),
        }
    }
}

/// A target that counts the bytes that are read.
#[derive(Debug)]
struct Metered {
    inner: Arc<dyn Target>,
    bytes: AtomicU64,
}

impl Target for Metered {
    fn put(&self, name: &str, content: Bytes) -> Result<(), target::Error> {
        self.inner.put(name, content)
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, target::Error> {
        let object = self.inner.get(name)?;
        self.bytes.fetch_add(object.as_ref().map_or(0, |it| it.len() as u64), Relaxed);
        Ok(object)
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Page, target::Error> {
        self.inner.list(prefix, after)
    }

    fn delete(&self, name: &str) -> Result<(), target::Error> {
        self.inner.delete(name)
    }
}

#[cfg(test)]
mod tests {
    use quorate_archive_target::Directory;
    use quorate_etcd_archive::retention_record::Mark;
    use quorate_tasks::SteppedTasks;

    use super::*;

    #[test]
    fn scrub_keeps_to_its_rate_and_waits_for_its_verdicts_to_be_recorded() {
        let clock = Arc::new(AtomicU64::new(0));
        let runtime = SteppedTasks::default().runtime(Arc::clone(&clock), 0, 0);
        let home = tempfile::tempdir().unwrap();
        let target: Arc<dyn Target> = Arc::new(Directory::new(home.path().into()));
        let mut retention_record = RetentionRecord::default();
        retention_record.enter("h", Mark::default());
        retention_record.keys.known_until = 100;
        for index in 0..200 {
            let size = if index == 4 { 3 << 20 } else { 1 };
            target.put(&format!("h/changes/{index:020}-"), vec![0; size].into()).unwrap();
        }
        let mut scrub = Scrub::new(target, Duration::from_secs(2));
        let at = |scrub: &mut Scrub, second: u64| {
            clock.store(second * 1_000_000_000, Relaxed);
            scrub.step(&retention_record, &runtime);
            scrub.verdicts().len()
        };
        scrub.resume();
        assert_eq!([0, 0, 1, 3, 4].map(|second| at(&mut scrub, second)), [4, 4, 5, 5, 9]);
        assert_eq!(
            (5..50).map(|second| at(&mut scrub, second)).max(),
            Some(SCRUB_VERDICTS_MAX + 1)
        );
        scrub.resume();
        assert_eq!((50..99).map(|second| at(&mut scrub, second)).max(), Some(36), "it ends at 100");
    }
}
