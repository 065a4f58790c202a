//! Keeps a member without `--backup-encrypt-to` from adding to a directory of encrypted backups.

use std::{
    fs, io,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use anyhow::{Context, Result, ensure};

/// A `--backup-dir` that is a path, and gets unencrypted files.
pub(super) struct PlainDirectory {
    dir: PathBuf,
    series: u64,
    /// The directory is not listed again, since its share may hang.
    is_checked: AtomicBool,
}

impl PlainDirectory {
    pub(super) fn new(dir: PathBuf, series: u64) -> Self {
        Self { dir, series, is_checked: false.into() }
    }

    pub(super) fn check(&self) -> Result<()> {
        if self.is_checked.load(Relaxed) {
            return Ok(());
        }
        let shown = self.dir.display();
        let names = match self.names() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names.with_context(|| format!("open the directory {shown}"))?,
        };
        ensure!(
            !are_encrypted(&names, self.series),
            "the backups in {shown} are encrypted, and this one would not be: give this member \
             --backup-encrypt-to, or another --backup-dir"
        );
        self.is_checked.store(true, Relaxed);
        Ok(())
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().display().to_string());
        fs::read_dir(&self.dir)?.map(name).collect()
    }
}

/// Whether the newest backup of `series` is encrypted. Without one, whether any other is: a restored
/// member begins a new series. Names begin with the series and the time.
fn are_encrypted(names: &[String], series: u64) -> bool {
    let is_encrypted = |name: &String| name.strip_suffix(".db.age").is_some();
    let is_backup = |name: &&String| is_encrypted(name) || name.strip_suffix(".db").is_some();
    let backups = || names.iter().filter(is_backup);
    let prefix = format!("{series:016x}-");
    match backups().filter(|name| name.starts_with(&prefix)).max() {
        Some(newest) => is_encrypted(newest),
        None => backups().any(is_encrypted),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_newest_backup_decides_and_else_any_other() {
        for (files, is_refused) in [
            ("", false),
            ("1-5-2.db 1-6-2.db.age 2-7-2.db", true),
            ("1-5-2.db.age 1-6-2.db 2-7-2.db.age", false),
            ("2-5-2.db.age notes", true),
            ("2-5-2.db.age 2-4-2.db", true),
            ("2-5-2.db", false),
        ] {
            let home = tempfile::tempdir().unwrap();
            for name in files.split_whitespace() {
                fs::write(home.path().join(format!("000000000000000{name}")), "").unwrap();
            }
            let outcome = PlainDirectory::new(home.path().to_owned(), 1).check();
            assert_eq!(outcome.is_err(), is_refused, "{files}");
        }
    }
}
