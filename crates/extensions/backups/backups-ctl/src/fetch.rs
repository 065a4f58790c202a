//! Fetches a full copy from a repository, as the directory of a whole backup.

use std::{
    io::{self, Write},
    path::Path,
};

use anyhow::{Context, Result};
use quorate_archive_target::Target;
use quorate_cli_common::progress::{ProgressReporter, ProgressUnit};
use quorate_ctl::backup_file::{draft_of, publish};
use quorate_etcd_archive::copies::FullCopy;
use tempfile::TempDir;

use crate::manifest::WholeBackupDraft;

/// Downloads and checks a copy into a temporary directory below `scratch`. Encrypted files stay
/// encrypted.
pub(crate) fn fetch(target: &dyn Target, copy: &FullCopy, scratch: &Path) -> Result<TempDir> {
    let home = TempDir::with_prefix_in(".quorate-", scratch)
        .with_context(|| format!("make a temporary directory in {}", scratch.display()))?;
    let mut backup = WholeBackupDraft::begin(home.path(), copy.is_encrypted)?;
    backup.manifest.gaps.clone_from(&copy.gaps);
    backup.manifest.warnings.clone_from(&copy.warnings);
    let progress =
        ProgressReporter::begin("fetch backup", ProgressUnit::Bytes, Some(copy.size_bytes()));
    let fetched = copy.files.iter().try_for_each(|file| {
        let path = backup.settings_path().with_file_name(&file.name);
        let draft = draft_of(&path)?;
        copy.fetch(target, file, &mut Counted(draft.as_file(), &progress))?;
        publish(draft, &path)
    });
    progress.end(fetched).with_context(|| format!("fetch the full backup {}", copy.name))?;
    backup.publish()?;
    Ok(home)
}

/// A writer that reports its bytes as progress.
pub(crate) struct Counted<'p, W>(pub(crate) W, pub(crate) &'p ProgressReporter);

impl<W: Write> Write for Counted<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).inspect(|written| self.1.add(*written as u64))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
