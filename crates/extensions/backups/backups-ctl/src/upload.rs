//! Stores a whole backup as a full copy in a repository.
//!
//! The backup is first written to a temporary directory and checked there. An encrypted one is
//! encrypted there too.

use std::{
    fs::File,
    hash::{BuildHasher, RandomState},
    io,
    path::Path,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use quorate_archive_target::{Directory, Target, TargetUrl};
use quorate_cli_common::{
    go, output,
    progress::{ProgressReporter, ProgressUnit, files},
};
use quorate_ctl::print::{Answer, Lines};
use quorate_duties::BackupPart;
use quorate_etcd_archive::{
    ScheduledFile,
    copies::{self, CopyFileKind, CopyWriter, FullCopy},
    copy_expiry::usable_copies,
    lineage::{Ledger, MemberStart, Record, Standing},
};
use quorate_etcd_kv::Timeline;
use serde::Serialize;
use serde_json::json;
use tempfile::TempDir;

use crate::{fetch::Counted, manifest::WholeBackup};

/// The longest name of a kept copy.
const KEEP_NAME_BYTES_MAX: usize = 64;

/// Parses the value of `--keep`.
pub(crate) fn keep_name(text: &str) -> Result<String, String> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
    if (1..=KEEP_NAME_BYTES_MAX).contains(&text.len()) && text.chars().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err(format!("give 1 to {KEEP_NAME_BYTES_MAX} letters, digits, dots, hyphens or underscores"))
}

/// Parses the location of a repository.
pub(crate) fn location(given: &Path) -> Result<TargetUrl> {
    let text = given.to_str().context("the target's name is not UTF-8: rename it")?;
    TargetUrl::parse(text).map_err(|why| anyhow!(why))
}

/// Whether the older commands take `given` for a repository. Loose files beside other backups would
/// escape the rules on encryption and the retention, and show no time.
pub(crate) fn names_repository(given: &Path) -> bool {
    TargetUrl::local_path(given).is_err() || holds_backups(given)
}

/// A directory that cannot be read is reported when the backup is written to it.
fn holds_backups(dir: &Path) -> bool {
    copies::is_repository(&Directory::new(dir.to_owned())).unwrap_or(false)
        || ScheduledFile::all_in(dir).is_ok_and(|it| !it.is_empty())
}

/// A directory for the backup until it is stored.
pub(crate) fn staging_dir() -> Result<TempDir> {
    TempDir::with_prefix("quorate-backup-").context("make a temporary directory (set TMPDIR)")
}

/// The place of a new copy. Its methods block.
#[derive(Clone, Debug)]
pub(crate) struct CopyUpload {
    pub(crate) url: TargetUrl,
    /// The name under which the copy is kept.
    pub(crate) keep: Option<String>,
}

impl CopyUpload {
    /// Finds what would fail the upload, before a long backup is taken.
    pub(crate) fn check(&self, is_encrypted: bool) -> Result<()> {
        let url = &self.url;
        if let TargetUrl::Directory(dir) = url {
            ensure!(!dir.is_file(), "{url} is a file: give a directory or a bucket");
            ensure!(
                !WholeBackup::is_in(dir) || holds_backups(dir),
                "{url} holds a single backup, and is no repository: give another directory"
            );
            let newest =
                ScheduledFile::all_in(dir).into_iter().flatten().max_by_key(|it| it.time_ms);
            if !is_encrypted && newest.is_some_and(|it| it.is_encrypted) {
                return Err(plain_refusal(url));
            }
        }
        let target = url.open()?;
        let listing = || format!("list {url}");
        copies::is_repository(&*target).with_context(listing)?;
        if !is_encrypted && copies::is_encrypted(&*target).with_context(listing)? {
            return Err(plain_refusal(url));
        }
        let Some(keep) = &self.keep else { return Ok(()) };
        let copies = usable_copies(&*target).with_context(listing)?;
        if let Some(copy) = copies.iter().find(|copy| copy.keep == *keep) {
            bail!(
                "the full backup {} is already kept as {keep}: choose another name. If `quorate \
                 backup list` shows it as this cluster's, you may remove it with `quorate backup \
                 expire TARGET --remove {keep}`",
                copy.name
            );
        }
        Ok(())
    }

    /// Stores `backup` and reads it back. `facts` has its cluster, revision and times, and `start`
    /// asks a running member for a new start.
    pub(crate) fn store(
        self,
        backup: &WholeBackup,
        facts: FullCopy,
        start: impl FnOnce() -> Option<MemberStart>,
    ) -> Result<SavedCopy> {
        let Self { url, keep } = self;
        let target = url.open()?;
        let manifest = &backup.manifest;
        // Only the backup tells which of the repository's clusters it is of.
        let encrypted = || {
            copies::encrypted_of(&*target, facts.cluster_id, &facts.label, facts.timeline.as_ref())
        };
        if !manifest.is_encrypted && encrypted().with_context(|| format!("list {url}"))?.is_some() {
            return Err(plain_refusal(&url));
        }
        let random = u32::try_from(RandomState::new().hash_one(0) >> u32::BITS)?;
        let name = copies::new_name(facts.ended_ms, facts.cluster_id, random);
        let paths = [
            backup.file(BackupPart::Keys).map(|path| (CopyFileKind::Keys, path)),
            backup.file(BackupPart::Regions).map(|path| (CopyFileKind::Regions, path)),
            backup.settings_file().map(|path| (CopyFileKind::Settings, path)),
        ];
        let total = paths.iter().flatten().map(|(_, path)| files::size_bytes(path)).sum();
        let progress = ProgressReporter::begin("store backup", ProgressUnit::Bytes, total);
        let mut out = CopyWriter::begin(&*target, name, manifest.is_encrypted);
        let stored = paths.iter().flatten().try_for_each(|(kind, path)| {
            io::copy(&mut File::open(path)?, &mut Counted(&mut out, &progress))?;
            anyhow::Ok(out.end_file(*kind)?)
        });
        let writing = || format!("write the full backup to {url}");
        progress.end(stored).with_context(writing)?;
        let gaps = manifest.gaps.clone();
        let warnings = manifest.warnings.clone();
        let facts = FullCopy { keep: keep.unwrap_or_default(), gaps, warnings, ..facts };
        let progress = ProgressReporter::begin("read backup back", ProgressUnit::Bytes, None);
        let copy = progress.end(out.finish(facts)).with_context(writing)?;
        if let Some(timeline) =
            copy.timeline.as_ref().filter(|it| copy.knows_token() && !it.is_drill)
        {
            record_timeline(&*target, timeline, !copy.is_of_stopped, start)
                .with_context(writing)?;
        }
        Ok(SavedCopy { url, copy })
    }
}

/// Does for a cluster what its members do in their own repositories, and warns of a rival.
fn record_timeline(
    target: &dyn Target,
    timeline: &Timeline,
    is_serving: bool,
    start: impl FnOnce() -> Option<MemberStart>,
) -> Result<()> {
    let mut ledger = Ledger::read(target)?;
    ledger.put(target, Record::of(timeline.clone()))?;
    for dispute in ledger.disputes(timeline).into_iter().filter(|_| is_serving) {
        ledger.put(target, dispute)?;
    }
    ledger.put_start(target, timeline, start)?;
    if ledger.is_split(timeline.id) {
        output::complain(
            "Warning: a cluster with copies of the same disks has saved backups here too, so a \
             restore does not take this backup unless you name it. Give this cluster a new \
             repository",
        );
    } else if ledger.standing(timeline) != Standing::Production {
        output::complain(
            "Warning: another cluster with this token or this origin has backups here, so a \
             restore does not take this backup unless you name it. If this cluster is production, \
             run `quorate ctl archive claim REPOSITORY`",
        );
    }
    Ok(())
}

fn plain_refusal(url: &TargetUrl) -> anyhow::Error {
    anyhow!(
        "the backups in {url} are encrypted, and this one would not be: give their public key with \
         --encrypt-to FILE, or save to another repository"
    )
}

/// A copy that is stored and was read back.
#[derive(Debug)]
pub(crate) struct SavedCopy {
    url: TargetUrl,
    copy: FullCopy,
}

impl Answer for SavedCopy {
    fn simple(&self, out: &mut Lines) {
        let FullCopy { name, revision, keep, files, gaps, warnings, .. } = &self.copy;
        let kind = if gaps.is_empty() { "full backup" } else { "incomplete full backup" };
        let kept = if keep.is_empty() { String::new() } else { format!(", kept as {keep}") };
        out.line(format_args!(
            "Saved the {kind} {name} in {}: revision {revision}{kept}",
            self.url
        ));
        for file in files {
            out.line(format_args!("{}: {}", file.name, go::size(file.size_bytes)));
        }
        for gap in gaps {
            out.line(format_args!("gap: {gap}"));
        }
        for warning in warnings {
            out.line(format_args!("warning: {warning}"));
        }
    }

    fn fields(&self, out: &mut Lines) {
        let FullCopy { name, revision, keep, gaps, warnings, .. } = &self.copy;
        out.quoted("Copy", name.as_bytes());
        out.field("Revision", revision);
        out.quoted("Keep", keep.as_bytes());
        out.field("Size", self.copy.size_bytes());
        for gap in gaps {
            out.quoted("Gap", gap.as_bytes());
        }
        for warning in warnings {
            out.quoted("Warning", warning.as_bytes());
        }
    }

    fn json(&self) -> impl Serialize {
        let FullCopy { name, revision, keep, gaps, warnings, .. } = &self.copy;
        json!({
            "copy": name,
            "revision": revision,
            "keep": keep,
            "size_bytes": self.copy.size_bytes(),
            "gaps": gaps,
            "warnings": warnings,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_of_scheduled_files_is_a_repository_and_keeps_its_encryption() {
        let home = tempfile::tempdir().unwrap();
        let upload = CopyUpload { url: location(home.path()).unwrap(), keep: None };
        let add =
            |rest| std::fs::write(home.path().join(format!("{:016x}-{rest}", 1)), "").unwrap();
        assert!(!names_repository(home.path()));
        add("5-2.db");
        assert!(names_repository(home.path()) && upload.check(false).is_ok());
        add("6-2.db.age");
        assert!(upload.check(false).is_err() && upload.check(true).is_ok());
    }

    #[test]
    fn name_of_a_kept_copy_is_short_and_plain() {
        let longest = "a".repeat(KEEP_NAME_BYTES_MAX);
        assert!(keep_name("before-1.2_b").is_ok() && keep_name(&longest).is_ok());
        for name in ["", "a b", "a/b", "a\n", &format!("{longest}a")] {
            assert!(keep_name(name).is_err(), "{name}");
        }
    }
}
