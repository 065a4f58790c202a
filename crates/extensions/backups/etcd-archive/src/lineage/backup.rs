//! A history or a full copy, reduced to the facts by which a restore chooses.

use std::fmt;

use quorate_archive_target::Target;
use quorate_etcd_kv::{Timeline, TimelineId};

use super::{Ledger, Record, Standing, legacy, timeline_of};
use crate::{
    Catalog, ClusterLabel, Error, HistoryRecord, Parent, Point, ScheduledFile, copies::FullCopy,
    copy_expiry::usable_copies, histories, names, object::Object,
};

/// A history or a full copy.
#[derive(Clone, Debug, Default)]
pub struct Backup {
    /// The name by which an operator chooses it.
    pub name: String,
    /// Whether it is a history.
    pub is_history: bool,
    /// `None` if an earlier release wrote it, or a cluster below feature level 6.
    pub timeline: Option<TimelineId>,
    /// Its cluster's id, if that is known.
    pub cluster_id: Option<u64>,
    /// Its cluster's token and members, as far as they are known.
    pub label: ClusterLabel,
    /// The ids of its cluster's data directories, and the number of the schedule that wrote it, as
    /// far as they are known. They are random, so only that cluster and its clones have them.
    pub writers: Vec<u64>,
    /// Whether `writers` has the data directories, and not just a schedule.
    pub names_directories: bool,
    /// The first and the last state of each range that it restores, ascending.
    pub ranges: Vec<[Point; 2]>,
    /// Its newest state, even if that cannot be restored. The index is 0 if it is unknown.
    pub end: Point,
    /// It has every write that was acknowledged by this time, in Unix milliseconds.
    pub complete_until_ms: u64,
    /// It was read from stopped members, whose data may be much older than its times.
    pub is_of_stopped: bool,
    /// It is known to lack data.
    pub has_gaps: bool,
    /// The backup from which a history began.
    pub parent: Option<Parent>,
}

/// The backups of a source, and its timelines.
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// In any order.
    pub backups: Vec<Backup>,
    /// It has the timeline of each backup.
    pub ledger: Ledger,
}

impl Backup {
    /// A history that is not known to have a timeline.
    pub fn of_history(catalog: &Catalog, record: Option<&HistoryRecord>) -> Self {
        let stretches = catalog.stretches();
        let ranges = stretches.iter().filter(|it| it.is_restorable).map(|it| [it.from, it.to]);
        let end = stretches.last().map(|it| it.to).or_else(|| Some(catalog.spans().pop()?.end));
        let end = end.unwrap_or_default();
        Self {
            name: catalog.history().to_owned(),
            is_history: true,
            cluster_id: catalog.cluster_id(),
            label: record.map_or_default(HistoryRecord::label),
            ranges: ranges.collect(),
            end,
            complete_until_ms: end.time_ms,
            parent: record.and_then(|it| it.parent.clone()),
            ..Self::default()
        }
    }

    /// The lineage of its timeline; 0 if it has none.
    pub fn lineage(&self) -> u64 {
        self.timeline.map_or(0, |id| id.lineage)
    }

    /// A copy in a repository.
    pub fn of_copy(copy: &FullCopy) -> Self {
        let end = Point { index: copy.index, revision: copy.revision, time_ms: copy.time_ms() };
        let schedule = copy.name.rsplit_once('-').filter(|_| copy.is_scheduled);
        let schedule = schedule.and_then(|(_, writer)| u64::from_str_radix(writer, 16).ok());
        Self {
            name: copy.name.clone(),
            timeline: copy.timeline.as_ref().map(|it| it.id),
            cluster_id: Some(copy.cluster_id).filter(|id| *id != 0),
            label: copy.label.clone(),
            writers: copy.locations.iter().map(|it| it.directory).chain(schedule).collect(),
            names_directories: !copy.locations.is_empty(),
            ranges: vec![[end; 2]],
            end,
            complete_until_ms: copy.keys_ms,
            is_of_stopped: copy.is_of_stopped,
            has_gaps: !copy.gaps.is_empty(),
            ..Self::default()
        }
    }
}

impl fmt::Display for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, end, label, .. } = self;
        let kind = if self.is_history { "archive" } else { "full backup" };
        write!(f, "the {kind} {name} (revision {}{label})", end.revision)
    }
}

impl Inventory {
    /// Reads a repository. Of each history it lists only the end, so the ranges are incomplete.
    pub fn read(target: &dyn Target) -> Result<Self, Error> {
        let mut inventory = Self { ledger: Ledger::read(target)?, ..Self::default() };
        for history in histories(target)? {
            let record = HistoryRecord::read(target, &history)?;
            inventory.add_history(
                target,
                &Catalog::read_end(target, &history)?,
                record.as_ref(),
            )?;
        }
        usable_copies(target)?.iter().for_each(|copy| inventory.add_copy(copy));
        Ok(inventory)
    }

    /// Records in a repository that `own` is production, and describes the result.
    pub fn claim(target: &dyn Target, own: &Timeline) -> Result<String, Error> {
        Ledger::read(target)?.put(target, Record::of(own.clone()))?;
        Self::read(target)?.put_claim(target, own)
    }

    /// As [`claim`](Self::claim), with this inventory, whose records are in `target`.
    pub fn put_claim(mut self, target: &dyn Target, own: &Timeline) -> Result<String, Error> {
        if self.ledger.is_split(own.id) {
            return Err(Error::Origin(format!(
                "a cluster with copies of the same disks has written on the timeline {} too, and \
                 no claim can tell their backups apart: give this cluster a new repository",
                own.id
            )));
        }
        self.ledger.put(target, Record::of(own.clone()))?;
        if let Some(claim) = self.claim_of(own) {
            self.ledger.put(target, claim)?;
        }
        Ok(format!("the timeline {} is production", own.id))
    }

    /// The record that makes `own` production, unless its earlier claim still holds.
    pub(crate) fn claim_of(&self, own: &Timeline) -> Option<Record> {
        let legacy = legacy::of_token(self, &self.owner_of(own.id, &own.token));
        let is_held = self.ledger.standing(own) == Standing::Production
            && self.ledger.has_claimed(own)
            && legacy.iter().all(|it| self.is_claimed(it, &own.token));
        let revision = legacy.iter().map(|it| it.end.revision).max().unwrap_or(0);
        (!is_held).then(|| self.ledger.claim(own, revision))
    }

    /// Adds a loose file, without its times. The directory's records must have been added before.
    pub fn add_file(&mut self, file: ScheduledFile) {
        self.backups.push(Backup {
            name: file.name,
            timeline: self.ledger.timeline_of_file(file.series, file.time_ms / 1000),
            writers: vec![file.series],
            end: Point { revision: file.revision.unwrap_or(0), ..Point::default() },
            ..Backup::default()
        });
    }

    /// Adds a history, and reads its timeline.
    pub fn add_history(
        &mut self,
        target: &dyn Target,
        catalog: &Catalog,
        record: Option<&HistoryRecord>,
    ) -> Result<(), Error> {
        let timeline = timeline_of(target, catalog.history())?;
        let history = catalog.history();
        let ends = catalog.segments.last().map(|it| it.object(history));
        // An object that cannot be read links the history to nothing, which may only refuse more.
        let ends = ends.into_iter().chain([names::marker(history)]);
        let objects = ends.filter_map(|name| Object::get(target, &name).ok());
        let writers: Vec<_> = objects.flat_map(|it| it.head.directories).collect();
        let names_directories = !writers.is_empty();
        let backup = Backup { writers, names_directories, ..Backup::of_history(catalog, record) };
        self.backups.push(Backup { timeline: timeline.as_ref().map(|it| it.id), ..backup });
        if let Some(timeline) = timeline {
            self.ledger.learn(timeline);
        }
        Ok(())
    }

    /// Adds a copy. The repository's records must have been added before.
    pub fn add_copy(&mut self, copy: &FullCopy) {
        let is_known = |id| self.ledger.timeline(id).is_some();
        let timeline = copy.timeline.clone().filter(|it| copy.knows_token() || is_known(it.id));
        self.backups
            .push(Backup { timeline: timeline.as_ref().map(|it| it.id), ..Backup::of_copy(copy) });
        if let Some(timeline) = timeline {
            self.ledger.learn(timeline);
        }
    }

    /// The backup of this name.
    pub fn get(&self, name: &str) -> Option<&Backup> {
        self.backups.iter().find(|it| it.name == name)
    }

    pub(super) fn of_timeline(&self, id: TimelineId) -> Vec<&Backup> {
        self.backups.iter().filter(|it| it.timeline == Some(id)).collect()
    }
}
