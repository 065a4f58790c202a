//! Finds a restore point in a history, and replays the changes up to it onto a base.

mod verify;

use std::{
    fmt,
    fs::File,
    io::{self, Seek, Write},
    ops::RangeInclusive,
};

use prost::Message;
use quorate_age::BackupIdentities;
use quorate_archive_target::Target;
use quorate_etcd_kv::{
    Applied, Command, Committed, Reader, Store,
    feed::{FeedBatch, FeedEntry, FeedPosition},
};

pub use self::verify::Leg;
use crate::{
    BaseName, Catalog, Error, Point, RestorableTimes, base,
    catalog::Step,
    names::SegmentName,
    object::{Head, Object},
};

/// The commands that are replayed between two checkpoints of the new state, in bytes.
const CHECKPOINT_BYTES: usize = 16 << 20;
/// The compacted changes that one commit removes.
const PURGED_CHANGES: usize = 10_000;

/// The restore point that an operator asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The last restore point at which the cluster had this revision.
    Revision(i64),
    /// This time, in Unix milliseconds.
    Time(u64),
    /// The history's end.
    Latest,
}

/// The restore point that a restore leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePoint {
    /// The history's name.
    pub history: String,
    /// The last log index that is restored.
    pub index: u64,
    /// The revision at that index.
    pub revision: i64,
    /// The goal's time, or else the last known time with this state, in Unix milliseconds.
    pub time_ms: u64,
}

/// One restore: [`plan`](Self::plan), [`download`](Self::download), [`replay`](Self::replay).
pub struct Restore<'a> {
    archive: Segments<'a>,
    /// The bases that lead to the restore point, oldest first.
    bases: Vec<BaseName>,
    /// That of the downloaded base.
    manifest: Head,
    point: RestorePoint,
    undated: Option<RangeInclusive<u64>>,
}

/// The reader of a history's segments.
struct Segments<'a> {
    target: &'a dyn Target,
    identities: Option<&'a BackupIdentities>,
    catalog: &'a Catalog,
}

impl Goal {
    fn is_before(self, revision: i64, time_ms: u64) -> bool {
        match self {
            Self::Revision(goal) => goal < revision,
            Self::Time(goal) => goal < time_ms,
            Self::Latest => false,
        }
    }
}

impl<'a> Restore<'a> {
    /// Finds the restore point of a goal.
    pub fn plan(
        target: &'a dyn Target,
        identities: Option<&'a BackupIdentities>,
        catalog: &'a Catalog,
        goal: Goal,
    ) -> Result<Self, Error> {
        let mut ranges = catalog.stretches();
        if goal == Goal::Latest && ranges.last().is_some_and(|last| !last.is_restorable) {
            return Err(Error::EndsInGap);
        }
        ranges.retain(|it| it.is_restorable);
        let archive = Segments { target, identities, catalog };
        let timeline = RestorableTimes::read(target, catalog)?;
        let point = match goal {
            Goal::Latest => ranges.last().ok_or(Error::NotCovered)?.to,
            Goal::Revision(revision) => {
                let has_it = ranges.iter().rfind(|it| it.from.revision <= revision);
                let range = has_it.filter(|it| revision <= it.to.revision);
                let range = range.ok_or(Error::NotCovered)?;
                let step = catalog.steps(range.from).find(|step| step.to.revision > revision);
                step.map_or(Ok(range.to), |step| archive.last_point(step, goal))?
            }
            Goal::Time(time_ms) => {
                Point { time_ms, ..archive.last_point(timeline.step_at(time_ms)?, goal)? }
            }
        };
        let bounds = timeline.bounds_of(point).filter(|_| goal != Goal::Time(point.time_ms));
        let Point { index, revision, .. } = point;
        let time_ms = bounds.as_ref().map_or(point.time_ms, |it| *it.start());
        let undated = bounds.filter(|it| it.start() < it.end());
        let range = ranges.iter().rfind(|it| it.from.index <= index).ok_or(Error::NotCovered)?;
        let mut bases = catalog.bases.clone();
        bases.retain(|base| (range.from.index..=index).contains(&base.index));
        let point = RestorePoint { history: catalog.history.clone(), index, revision, time_ms };
        Ok(Self { archive, bases, manifest: Head::default(), point, undated })
    }

    /// Begins at an earlier base, so that every change after `since` is replayed, or every change
    /// of the restore point's whole range.
    pub fn begin_before(&mut self, since: Option<Goal>) {
        let is_early =
            |base: &&BaseName| since.is_some_and(|it| !it.is_before(base.revision, base.time_ms));
        self.bases.truncate(self.bases.iter().take_while(is_early).count().max(1));
    }

    /// The base that [`Self::download`] tries first.
    pub fn base(&self) -> Option<BaseName> {
        self.bases.last().copied()
    }

    /// The restore point that it leads to.
    pub fn restore_point(&self) -> &RestorePoint {
        &self.point
    }

    /// The times between which the restore point lies, if its own is unknown. It then has the
    /// first.
    pub fn undated(&self) -> Option<RangeInclusive<u64>> {
        self.undated.clone()
    }

    /// Whether the cluster had regions at the restore point. `None` if the archive does not say: a
    /// release up to 0.5.0 wrote that part, or it is damaged, which the restore reports.
    pub fn had_regions(&self) -> Result<Option<bool>, Error> {
        let RestorePoint { history, index, .. } = &self.point;
        let Some(base) = self.base() else { return Ok(None) };
        let mut chain = self.archive.catalog.chain(base.index);
        let segment = chain.find(|it| it.last >= *index).filter(|_| *index > base.index);
        let name = segment.map_or_else(|| base.manifest(history), |it| it.object(history));
        match Object::get(self.archive.target, &name) {
            Err(error) if error.is_damage() => Ok(None),
            object => Ok(object?.head.regions_from.map(|first| first <= *index)),
        }
    }

    /// Fills `file` with the newest intact base before the restore point, as a plain backup.
    pub fn download(&mut self, mut file: &File) -> Result<BaseName, Error> {
        self.download_into(&mut file, |file| file.set_len(0).and_then(|()| file.rewind()))
    }

    /// The same for any writer, which `clear` empties before each attempt.
    pub fn download_into<W: Write>(
        &mut self,
        out: &mut W,
        clear: impl Fn(&mut W) -> io::Result<()>,
    ) -> Result<BaseName, Error> {
        loop {
            let base = self.bases.pop().ok_or(Error::NotCovered)?;
            clear(out).map_err(Error::Copy)?;
            let Segments { target, identities, catalog } = self.archive;
            match base::download((target, catalog.history()), identities, base, out) {
                Err(error) if error.is_damage() && !self.bases.is_empty() => {
                    tracing::warn!(%error, "a full backup is unusable; replaying from the one before");
                }
                manifest => {
                    self.manifest = manifest?;
                    return Ok(base);
                }
            }
        }
    }

    /// Brings `store`, which was loaded from the downloaded base, to the restore point. Every
    /// command must succeed and lead to its recorded revision. `tell` receives the revisions that
    /// are reached.
    pub fn replay(&self, store: &mut Store, tell: &mut dyn FnMut(i64)) -> Result<(), Error> {
        self.replay_observed(store, tell, &mut |_| Ok(()))
    }

    /// Like [`Self::replay`], and shows the state before each compaction. Those states and the last
    /// one together have every replayed change.
    pub fn replay_observed<E: From<Error>>(
        &self,
        store: &mut Store,
        tell: &mut dyn FnMut(i64),
        before_compaction: &mut dyn FnMut(&Reader) -> Result<(), E>,
    ) -> Result<(), E> {
        let Head { name, last, hash, .. } = &self.manifest;
        let reader = store.reader();
        if !FeedPosition::of(&reader).agrees_with(last)
            || reader.hash_kv(0).map_err(Error::from)?.hash != *hash
        {
            return Err(Error::damaged(name, "it does not restore to its recorded hash").into());
        }
        drop(reader);
        let mut position = *last;
        let mut unsynced_bytes = 0;
        let chain = self.archive.catalog.chain(position.index);
        let needed = chain.filter(|segment| segment.after < self.point.index);
        let names = needed.map(|segment| segment.object(&self.point.history)).collect();
        let _ahead = self.archive.target.read_ahead(names);
        for segment in self.archive.catalog.chain(position.index) {
            if position.index >= self.point.index {
                break;
            }
            let name = segment.object(&self.point.history);
            let batch = self.archive.batch(segment, position.revision)?;
            let mismatch = |revision, what| Error::Mismatch { name: name.clone(), revision, what };
            let (own, mut entries) = split(&batch, position);
            if !own.agrees_with(&position) {
                return Err(
                    mismatch(position.revision, "another cluster wrote it".to_owned()).into()
                );
            }
            entries.retain(|entry| entry.index <= self.point.index);
            for run in entries.chunk_by(|_, next| !is_compaction(next)) {
                if run.first().is_some_and(|it| is_compaction(it)) {
                    before_compaction(&store.reader())?;
                }
                unsynced_bytes += run.iter().map(|entry| entry.command.len()).sum::<usize>();
                apply(store, run.to_vec(), &mismatch)?;
                while store.purge(PURGED_CHANGES).map_err(Error::from)? {}
                if unsynced_bytes >= CHECKPOINT_BYTES {
                    store.checkpoint().map_err(Error::from)?;
                    unsynced_bytes = 0;
                }
            }
            position = batch.last;
            tell(store.revision());
        }
        if store.revision() != self.point.revision {
            return Err(
                Error::damaged(name, "its changes do not lead to the recorded revision").into()
            );
        }
        Ok(())
    }
}

impl Segments<'_> {
    /// The point just before the first change of `step` that is beyond the goal.
    fn last_point(&self, Step { from, to, segment }: Step, goal: Goal) -> Result<Point, Error> {
        let Some(segment) = segment.filter(|_| from.index < to.index) else { return Ok(to) };
        let batch = match self.batch(segment, from.revision) {
            Err(Error::Unreadable { source, .. }) if goal == Goal::Revision(from.revision) => {
                tracing::warn!(error = %source, "restoring up to an unusable segment");
                return Ok(from);
            }
            batch => batch?,
        };
        let mut revision = from.revision;
        for entry in batch.entries.iter().filter(|entry| entry.index > from.index) {
            if goal.is_before(entry.revision, entry.time_ms) {
                let time_ms = entry.time_ms.saturating_sub(1);
                return Ok(Point { index: entry.index - 1, revision, time_ms });
            }
            revision = entry.revision;
        }
        Ok(to)
    }

    /// Reads the segment that continues `revision`.
    fn batch(&self, segment: SegmentName, revision: i64) -> Result<FeedBatch, Error> {
        let name = segment.object(self.catalog.history());
        let read = || {
            let object = Object::get(self.target, &name)?;
            let batch = FeedBatch::decode(object.plaintext(self.identities)?);
            let batch = batch.map_err(|_| Error::damaged(&name, "its changes are malformed"))?;
            Ok(FeedBatch { after: object.head.after, last: object.head.last, ..batch })
        };
        read().map_err(|error: Error| {
            if error.is_damage() {
                Error::Unreadable { revision, source: error.into() }
            } else {
                error
            }
        })
    }
}

/// A batch's own position at the index of `position`, and its entries after that.
fn split(batch: &FeedBatch, position: FeedPosition) -> (FeedPosition, Vec<&FeedEntry>) {
    let (before, after): (Vec<_>, _) =
        batch.entries.iter().partition(|entry| entry.index <= position.index);
    let FeedPosition { revision, mark, .. } = batch.after;
    let (revision, mark) = before.last().map_or((revision, mark), |it| (it.revision, it.mark));
    let is_first = position.index == batch.after.index;
    let term = if is_first { batch.after.term } else { position.term };
    (FeedPosition { index: position.index, term, revision, mark }, after)
}

fn is_compaction(entry: &FeedEntry) -> bool {
    match Command::decode(&entry.command) {
        Ok(Command::By(_, command)) => matches!(*command, Command::Compaction(_)),
        command => matches!(command, Ok(Command::Compaction(_))),
    }
}

/// The encoded command that has the effect of an entry.
fn command_of(entry: &FeedEntry) -> bytes::Bytes {
    entry.setting.clone().map_or_else(|| entry.command.clone(), |it| Command::Setting(it).encode())
}

/// Applies entries under the store's own indexes. Checkpoints of leases are left out, so that each
/// lease has its whole time to live, as after any restore.
fn apply(
    store: &mut Store,
    mut entries: Vec<&FeedEntry>,
    mismatch: &dyn Fn(i64, String) -> Error,
) -> Result<(), Error> {
    entries.retain(|it| !matches!(Command::decode(&it.command), Ok(Command::LeaseCheckpoint(_))));
    while !entries.is_empty() {
        let Applied { index, term } = store.applied();
        let mut revision = store.revision();
        let commands: Vec<_> = entries.iter().copied().map(command_of).collect();
        let run: Vec<_> = (index + 1..)
            .zip(&commands)
            .map(|(index, it)| Committed { index, term, command: Some(it), reply_bytes_max: 0 })
            .collect();
        let output = store.replay(&run)?;
        let results = output.replies.iter().zip(&output.reached);
        for (entry, (reply, &reached)) in entries.drain(..output.reached.len()).zip(results) {
            let what = match reply {
                Ok(_) if reached == entry.revision => {
                    revision = reached;
                    continue;
                }
                Ok(_) => format!("a change leads to revision {reached}, not {}", entry.revision),
                Err(error) => format!("a change fails with \"{error}\""),
            };
            return Err(mismatch(revision, what));
        }
    }
    Ok(())
}

impl fmt::Debug for Restore<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Restore").field("point", &self.point).finish_non_exhaustive()
    }
}
