//! Recognizes a source by its content, and lists what it holds.
//!
//! Every format is reduced to two things: histories, which offer a range of restore points,
//! and [full copies](SavedCopy), which offer one.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use quorate_archive_target::{Error::Denied, Target, TargetUrl};
use quorate_cli_common::datadir::{JOINED_STORE_DIR, etcd_dir::EtcdDir, holds_member};
use quorate_ctl::{backup_file::MANIFEST, backup_keys::kind_of};
use quorate_etcd_archive::{
    Catalog, Error, HistoryRecord,
    copies::{self, FullCopy},
    histories,
    lineage::{Inventory, Ledger},
};
use quorate_etcd_bft_server::StoppedBftMember;
use quorate_sorted::SharedSort;
use quorate_text::FileKind;

use super::{copy::SavedCopy, scheduled};
use crate::{manifest::WholeBackup, offline::archive::surroundings::loose_records};

/// The entries of a directory without backups that are inspected for a hint.
const HINT_ENTRIES_MAX: usize = 64;
/// The calls that may fail for no fault of their object, before a listing is given up.
const FAILED_CALLS_MAX: usize = 8;

/// The contents of a file, a directory or a bucket.
#[derive(Default)]
pub(super) struct Source {
    /// Its location, without a bucket's settings.
    pub(super) shown: String,
    /// The repository, unless it is a single backup.
    pub(super) target: Option<Arc<dyn Target>>,
    /// Oldest first.
    pub(super) histories: Vec<Catalog>,
    /// Oldest first.
    pub(super) copies: Vec<SavedCopy>,
    /// It has a whole backup's loose files beside other backups. Those show no time.
    pub(super) has_undated: bool,
    /// The histories' records, by name. Some have none.
    pub(super) records: BTreeMap<String, HistoryRecord>,
    /// The histories and the copies that cannot be read, each with the reason.
    pub(super) unreadable: Vec<(String, String)>,
    /// Which of those are histories. Their ends are unknown.
    pub(super) unreadable_histories: Vec<String>,
    /// The facts of all backups that have a time, by which a goal chooses among them.
    pub(super) inventory: Inventory,
}

impl Source {
    /// Fails if `location` holds no backup, and names what it holds instead.
    pub(super) fn open(location: &Path) -> Result<Self> {
        let url = match location.to_str() {
            Some(text) => TargetUrl::parse(text).map_err(|why| anyhow!(why))?,
            None => TargetUrl::Directory(location.to_owned()),
        };
        let mut source = Self { shown: url.to_string(), ..Self::default() };
        let path = if let TargetUrl::Directory(path) = &url { Some(path) } else { None };
        if let Some(path) = path {
            let exists = path.try_exists().with_context(|| format!("read {url}"))?;
            ensure!(exists, "there is no file or directory {url}");
            if !path.is_dir() {
                return Ok(Self { copies: vec![SavedCopy::of_file(path)?], ..source });
            }
            if WholeBackup::is_in(path) {
                source.copies.push(SavedCopy::of_whole(path, WholeBackup::open(path)?));
            }
            let ledger = loose_records(path).with_context(|| format!("list {url}"))?;
            let files = scheduled::list(path, &ledger).with_context(|| format!("list {url}"))?;
            source.inventory =
                Inventory { backups: files.iter().map(scheduled::backup).collect(), ledger };
            source.copies.extend(files);
        }
        source.read_repository(url.open()?).with_context(|| format!("list {url}"))?;
        source.copies.shared_sort_by_key(|copy| copy.time_ms);
        source.has_undated = path.is_some_and(|it| WholeBackup::is_in(it))
            && source.copies.len() + source.histories.len() > 1;
        if source.histories.is_empty() && source.copies.is_empty() && source.unreadable.is_empty() {
            match path {
                Some(dir) => bail!("{url} {}", instead_of_backups(dir)),
                None => bail!(
                    "{url} holds no backup: give the cluster's --archive-to or the target of \
                     `quorate backup save`, or download a single file first"
                ),
            }
        }
        Ok(source)
    }

    /// Its only backup, if that was named by its path, and so has no time.
    pub(super) fn single_backup(&self) -> Option<&SavedCopy> {
        let is_alone = self.inventory.backups.is_empty() && self.unreadable.is_empty();
        self.copies.first().filter(|_| is_alone)
    }

    fn read_repository(&mut self, target: Arc<dyn Target>) -> Result<(), Error> {
        let mut failures = 0;
        let listed = histories(&*target).or_else(|error| {
            // Any other failure of the first call is the target's.
            if !matches!(error, Error::Target(Denied { .. })) || copies::names(&*target).is_err() {
                return Err(error);
            }
            self.unreadable_histories.push("histories/".to_owned());
            self.note_unreadable("histories/", error, &mut failures).map(|()| Vec::new())
        });
        let listed = listed?;
        match Ledger::read(&*target) {
            Ok(ledger) => self.inventory.ledger.extend(ledger.records().iter().cloned()),
            Err(error) => {
                // Without the records a conflict may go unseen, so a backup must then be named.
                self.unreadable_histories.push("timelines/".to_owned());
                self.note_unreadable("timelines/", error, &mut failures)?;
            }
        }
        for history in listed {
            // Without its record, a history restores all the same.
            let record = HistoryRecord::read(&*target, &history).ok().flatten();
            let read = Catalog::read(&*target, &history).and_then(|catalog| {
                self.inventory.add_history(&*target, &catalog, record.as_ref()).map(|()| catalog)
            });
            match read {
                Ok(catalog) => self.histories.push(catalog),
                Err(error) => {
                    self.note_unreadable(&history, error, &mut failures)?;
                    self.unreadable_histories.push(history.clone());
                }
            }
            self.records.extend(record.map(|record| (history, record)));
        }
        let names = copies::names(&*target);
        let unlisted =
            |error| self.note_unreadable("copies/", error, &mut failures).map(|()| Vec::new());
        for name in names.or_else(unlisted)? {
            match FullCopy::read(&*target, &name) {
                Ok(copy) => self.add_copy(&target, copy),
                // It has expired since the listing.
                Err(Error::Missing(_)) => {}
                Err(error) => self.note_unreadable(&name, error, &mut failures)?,
            }
        }
        self.target = Some(target);
        Ok(())
    }

    fn add_copy(&mut self, target: &Arc<dyn Target>, copy: FullCopy) {
        self.inventory.add_copy(&copy);
        self.copies.push(SavedCopy::of_repository(target, copy));
    }

    /// Fails once the target itself seems to, since each further call would take long.
    fn note_unreadable(
        &mut self,
        name: &str,
        error: Error,
        failures: &mut usize,
    ) -> Result<(), Error> {
        let is_denied = matches!(error, Error::Target(Denied { .. }));
        *failures += usize::from(!is_denied && !error.is_of_one_object());
        if *failures > FAILED_CALLS_MAX {
            return Err(error);
        }
        self.unreadable.push((name.to_owned(), format!("{:#}", anyhow::Error::new(error))));
        Ok(())
    }
}

/// Describes a directory without backups, as the predicate of a sentence.
fn instead_of_backups(dir: &Path) -> String {
    if EtcdDir::is_member(dir) || dir.join("snap/db").is_file() {
        return "is a data directory of etcd, not a backup: `quorate import` moves it to Quorate, \
                and `quorate export` makes a backup of it"
            .to_owned();
    }
    if holds_member(dir) || StoppedBftMember::is_in(dir) || dir.join(JOINED_STORE_DIR).is_dir() {
        return "is a data directory of Quorate, not a backup: `quorate backup save TARGET \
                --data-dir` makes one of it"
            .to_owned();
    }
    if dir.join("backupmeta").is_file() {
        return format!("holds {}", FileKind::BrMetadata);
    }
    if is_repository(&dir.join("..")) {
        return "is a part of a repository: give the directory above it".to_owned();
    }
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().take(HINT_ENTRIES_MAX);
    let mut entries: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    entries.shared_sort();
    let hint = |path: &PathBuf| {
        let shown = path.display();
        let kind = kind_of(path);
        if WholeBackup::is_in(path) || is_repository(path) {
            Some(format!("holds no backup itself: give a directory in it, such as {shown}"))
        } else if kind == Some(FileKind::EtcdLog) {
            Some(format!("holds {}", FileKind::EtcdLog))
        } else {
            kind.filter(|it| {
                [FileKind::KeysBackup, FileKind::RegionBackup, FileKind::Age].contains(it)
            })
            .map(|_| {
                format!(
                    "has no {MANIFEST}: it is not a whole backup, or saving it was \
                         interrupted. A file in it can be given alone, such as {shown}"
                )
            })
        }
    };
    entries.iter().rev().find_map(hint).unwrap_or_else(|| {
        "holds no backup: give a backup's file or directory, or the cluster's --archive-to or \
         --backup-dir"
            .to_owned()
    })
}

fn is_repository(dir: &Path) -> bool {
    let target = TargetUrl::Directory(dir.to_owned()).open();
    dir.is_dir() && target.is_ok_and(|it| copies::is_repository(&*it).unwrap_or(false))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A repository with these manifests, whose objects cannot be read.
    pub(in crate::offline::backup) fn source_of(copies: &[FullCopy]) -> Source {
        let target = Arc::new(quorate_archive_target::Directory::new("absent".into())) as _;
        let mut source = Source::default();
        for copy in copies {
            source.add_copy(&target, copy.clone());
        }
        source
    }

    #[test]
    fn unreadable_copy_or_history_hides_no_other() {
        let home = tempfile::tempdir().unwrap();
        let target = quorate_archive_target::Directory::new(home.path().into());
        let name = |second: u64| copies::new_name(second * 1000, 1, 0);
        copies::CopyWriter::begin(&target, name(1), false).finish(FullCopy::default()).unwrap();
        // No mode of a file stops root, but a link to itself does.
        let block = |path: String| {
            std::os::unix::fs::symlink(home.path().join(&path), home.path().join(&path))
        };
        (2..20).for_each(|second| block(format!("copies/{}", name(second))).unwrap());
        let add_history = |second| {
            target.put(&format!("histories/{}", name(second)), "".into()).unwrap();
            block(name(second)).unwrap();
        };
        (100..108).for_each(add_history);
        let source = Source::open(home.path()).unwrap();
        assert_eq!((source.copies.len(), source.unreadable.len()), (1, 26));
        add_history(108);
        assert!(Source::open(home.path()).is_err(), "the target itself fails");
    }
}
