//! The directory of a whole backup: a file for each part, and a manifest, which is written last.
//!
//! The format is in `docs/formats/whole-backup.md`.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, BufRead, BufReader, Read, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};
use quorate_cli_common::{
    go,
    progress::{ProgressReporter, ProgressUnit, files},
};
use quorate_ctl::{
    backup_file::{MANIFEST, directory_of, draft_of, publish},
    print::{Answer, Lines},
};
use quorate_duties::BackupPart;
use quorate_etcd_archive::copies::CopyFileKind;
use quorate_vfs::{RealVfs, Vfs};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

const FORMAT: u64 = 1;
const PARTS: [BackupPart; 2] = [BackupPart::Keys, BackupPart::Regions];
/// The size limit of a manifest.
const MANIFEST_BYTES_MAX: u64 = 4 << 20;
/// The most gaps, and the most warnings, that a manifest lists. The rest are counted.
const LISTED_NOTES_MAX: usize = 32;

/// The contents of a whole backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackupManifest {
    /// The format's version.
    quorate_backup: u64,
    pub(crate) is_encrypted: bool,
    parts: Vec<PartFile>,
    /// Data that the backup is known to lack.
    pub(crate) gaps: Vec<String>,
    /// Other facts that an operator should know before relying on the backup.
    pub(crate) warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PartFile {
    part: BackupPart,
    size_bytes: u64,
    sha256: String,
}

/// Adds the content of `file` to `hash`, and returns its size.
fn hash_all(file: File, hash: &mut Sha256) -> io::Result<u64> {
    let mut reader = BufReader::new(file);
    let mut size_bytes = 0;
    loop {
        let piece = reader.fill_buf()?;
        let length = piece.len();
        if length == 0 {
            return Ok(size_bytes);
        }
        hash.update(piece);
        size_bytes += length as u64;
        reader.consume(length);
    }
}

impl PartFile {
    fn of(part: BackupPart, path: &Path) -> Result<Self> {
        let progress =
            ProgressReporter::begin("hash backup", ProgressUnit::Bytes, files::size_bytes(path));
        let mut hash = Sha256::new();
        let size_bytes = File::open(path).and_then(|file| hash_all(file, &mut hash));
        let size_bytes =
            progress.end(size_bytes).with_context(|| format!("read {}", path.display()))?;
        let sha256 = format!("{:x}", bytes::Bytes::from_owner(hash.finalize()));
        Ok(Self { part, size_bytes, sha256 })
    }
}

fn file_name(part: BackupPart, is_encrypted: bool) -> String {
    let kind = match part {
        BackupPart::Keys => CopyFileKind::Keys,
        BackupPart::Regions => CopyFileKind::Regions,
    };
    kind.file_name(is_encrypted)
}

/// The name of the file with the regions' settings, which the manifest does not list.
fn settings_name(is_encrypted: bool) -> String {
    CopyFileKind::Settings.file_name(is_encrypted)
}

/// Truncates `notes`, and appends the number left out.
pub(crate) fn shortened(mut notes: Vec<String>) -> Vec<String> {
    if let Some(more @ 1..) = notes.len().checked_sub(LISTED_NOTES_MAX) {
        notes.truncate(LISTED_NOTES_MAX);
        notes.push(format!("and {more} more"));
    }
    notes
}

/// A whole backup that is being written. It leaves no file unless it is published.
#[derive(Debug)]
pub(crate) struct WholeBackupDraft {
    dir: PathBuf,
    scratch: TempDir,
    pub(crate) manifest: BackupManifest,
}

impl WholeBackupDraft {
    /// Creates `dir` if it is missing. Fails if it holds a backup or part of one.
    pub(crate) fn begin(dir: &Path, is_encrypted: bool) -> Result<Self> {
        let shown = dir.display();
        ensure!(
            dir.is_dir() || !dir.exists(),
            "{shown} is a file, and a whole backup is a directory"
        );
        refuse_taken(dir)?;
        let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        let scratch = made.and_then(|()| TempDir::with_suffix_in(".part", dir));
        let scratch = scratch.with_context(|| format!("write to the directory {shown}"))?;
        let manifest =
            BackupManifest { quorate_backup: FORMAT, is_encrypted, ..Default::default() };
        Ok(Self { dir: dir.to_owned(), scratch, manifest })
    }

    /// The path to write a part to. The backup consists of the parts whose files exist.
    pub(crate) fn path_of(&self, part: BackupPart) -> PathBuf {
        self.scratch.path().join(file_name(part, self.manifest.is_encrypted))
    }

    /// The path to write the regions' settings to.
    pub(crate) fn settings_path(&self) -> PathBuf {
        self.scratch.path().join(settings_name(self.manifest.is_encrypted))
    }

    /// Moves the parts, which are already synced, into place, and then writes the manifest.
    pub(crate) fn publish(self) -> Result<WholeBackup> {
        let parts: Vec<_> = PARTS.into_iter().filter(|part| self.path_of(*part).exists()).collect();
        let settings = Some(self.settings_path()).filter(|path| path.exists());
        let Self { dir, scratch, mut manifest } = self;
        let is_encrypted = manifest.is_encrypted;
        let path = |dir: &Path, part| dir.join(file_name(part, is_encrypted));
        let hashed = parts.iter().map(|part| PartFile::of(*part, &path(scratch.path(), *part)));
        manifest.parts = hashed.collect::<Result<_>>()?;
        (manifest.gaps, manifest.warnings) =
            (shortened(manifest.gaps), shortened(manifest.warnings));
        refuse_taken(&dir)?;
        let renamed =
            parts.iter().try_for_each(|it| fs::rename(path(scratch.path(), *it), path(&dir, *it)));
        let move_settings = |from| fs::rename(from, dir.join(settings_name(is_encrypted)));
        renamed
            .and_then(|()| settings.map_or(Ok(()), move_settings))
            .and_then(|()| RealVfs.sync_dir(&dir))
            .and_then(|()| RealVfs.sync_dir(directory_of(&dir)))
            .with_context(|| format!("write to the directory {}", dir.display()))?;
        let mut draft = draft_of(&dir.join(MANIFEST))?;
        writeln!(draft, "{}", serde_json::to_string_pretty(&manifest)?)?;
        publish(draft, &dir.join(MANIFEST))?;
        Ok(WholeBackup { dir, manifest })
    }
}

fn refuse_taken(dir: &Path) -> Result<()> {
    let parts = PARTS.into_iter();
    let names =
        parts.flat_map(|part| [false, true].map(|is_encrypted| file_name(part, is_encrypted)));
    let others = [settings_name(false), settings_name(true), MANIFEST.to_owned()];
    match names.chain(others).find(|name| dir.join(name).symlink_metadata().is_ok()) {
        Some(name) => bail!(
            "{} already has {name}, and no backup is overwritten: give a new directory, or a \
             repository's URL such as file:///PATH",
            dir.display()
        ),
        None => Ok(()),
    }
}

/// A whole backup whose files match its manifest.
#[derive(Debug)]
pub(crate) struct WholeBackup {
    dir: PathBuf,
    pub(crate) manifest: BackupManifest,
}

impl WholeBackup {
    /// Whether `dir` has a manifest.
    pub(crate) fn is_in(dir: &Path) -> bool {
        dir.join(MANIFEST).is_file()
    }

    /// Reads the manifest, and checks every file against it.
    pub(crate) fn open(dir: &Path) -> Result<Self> {
        let shown = dir.display();
        let path = dir.join(MANIFEST);
        if let Some(kind) = quorate_ctl::backup_keys::kind_of(dir) {
            bail!("{shown} is no directory of a whole backup, but {kind}");
        }
        ensure!(dir.is_dir(), "there is no directory {shown}");
        ensure!(
            Self::is_in(dir),
            "{shown} has no {MANIFEST}: it is not a whole backup, or saving it was interrupted"
        );
        let manifest = read_manifest(&path).with_context(|| {
            format!(
                "{} cannot be used (`quorate backup restore` and `quorate ctl region backup \
                 restore` take the parts' files without it)",
                path.display()
            )
        })?;
        for listed in &manifest.parts {
            let path = dir.join(file_name(listed.part, manifest.is_encrypted));
            ensure!(
                PartFile::of(listed.part, &path)? == *listed,
                "{} does not match {MANIFEST}: it is damaged, or belongs to another backup",
                path.display()
            );
        }
        Ok(Self { dir: dir.to_owned(), manifest })
    }

    /// The file with the regions' settings, if the backup has it.
    pub(crate) fn settings_file(&self) -> Option<PathBuf> {
        Some(self.dir.join(settings_name(self.manifest.is_encrypted))).filter(|path| path.exists())
    }

    /// The file of a part, if the backup has it.
    pub(crate) fn file(&self, part: BackupPart) -> Option<PathBuf> {
        let has_it = self.manifest.parts.iter().any(|listed| listed.part == part);
        has_it.then(|| self.dir.join(file_name(part, self.manifest.is_encrypted)))
    }
}

fn read_manifest(path: &Path) -> Result<BackupManifest> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MANIFEST_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() as u64 <= MANIFEST_BYTES_MAX, "it has over {MANIFEST_BYTES_MAX} bytes");
    let json: serde_json::Value = serde_json::from_str(&quorate_text::decode(&bytes)?)?;
    let format = json.get("quorate_backup").and_then(serde_json::Value::as_u64);
    let format = format.context("it is not a Quorate manifest")?;
    ensure!(format == FORMAT, "a later version wrote it: its format is {format}");
    let manifest: BackupManifest = serde_json::from_value(json)?;
    ensure!(!manifest.parts.is_empty(), "it lists no part");
    Ok(manifest)
}

impl Answer for WholeBackup {
    fn simple(&self, out: &mut Lines) {
        let BackupManifest { is_encrypted, parts, gaps, warnings, .. } = &self.manifest;
        let kind = if gaps.is_empty() { "a whole" } else { "an incomplete" };
        out.line(format_args!("{} holds {kind} backup", self.dir.display()));
        for PartFile { part, size_bytes, .. } in parts {
            out.line(format_args!(
                "{}: {}",
                file_name(*part, *is_encrypted),
                go::size(*size_bytes)
            ));
        }
        if self.settings_file().is_some() {
            out.line(format_args!("{}: settings and zone rules", settings_name(*is_encrypted)));
        }
        for gap in gaps {
            out.line(format_args!("gap: {gap}"));
        }
        for warning in warnings {
            out.line(format_args!("warning: {warning}"));
        }
    }

    fn fields(&self, out: &mut Lines) {
        let BackupManifest { is_encrypted, parts, gaps, warnings, .. } = &self.manifest;
        for PartFile { part, size_bytes, .. } in parts {
            out.quoted("File", file_name(*part, *is_encrypted).as_bytes());
            out.field("Size", size_bytes);
        }
        for gap in gaps {
            out.quoted("Gap", gap.as_bytes());
        }
        for warning in warnings {
            out.quoted("Warning", warning.as_bytes());
        }
    }

    fn json(&self) -> impl Serialize {
        &self.manifest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn save(dir: &Path, gaps: usize) -> Result<WholeBackup> {
        let mut draft = WholeBackupDraft::begin(dir, false)?;
        fs::write(draft.path_of(BackupPart::Keys), "keys")?;
        draft.manifest.gaps = vec!["gap".to_owned(); gaps];
        draft.publish()
    }

    #[test]
    fn whole_backup_is_checked_and_never_overwritten() {
        let home = tempfile::tempdir().unwrap();
        let dir = &home.path().join("new");
        let refusal = |result: Result<WholeBackup>| format!("{:#}", result.unwrap_err());
        drop(WholeBackupDraft::begin(dir, false).unwrap());
        assert!(refusal(WholeBackup::open(dir)).contains("interrupted"));
        let saved = save(dir, 0).unwrap();
        assert_eq!(WholeBackup::open(dir).unwrap().manifest, saved.manifest);
        assert_eq!(
            (fs::read_dir(dir).unwrap().count(), saved.file(BackupPart::Regions)),
            (2, None)
        );
        assert!(refusal(save(dir, 0)).contains("give a new directory"));
        fs::write(dir.join("keys.db"), "kees").unwrap();
        assert!(refusal(WholeBackup::open(dir)).contains("keys.db does not match"));
        fs::write(dir.join(MANIFEST), r#"{"quorate_backup":2,"new":1}"#).unwrap();
        assert!(refusal(WholeBackup::open(dir)).contains("a later version"));
    }

    #[test]
    fn manifest_is_bounded() {
        let home = tempfile::tempdir().unwrap();
        let gaps = save(home.path(), LISTED_NOTES_MAX + 2).unwrap().manifest.gaps;
        assert_eq!(gaps[LISTED_NOTES_MAX..], ["and 2 more"]);
        let file = File::create(home.path().join(MANIFEST)).unwrap();
        file.set_len(MANIFEST_BYTES_MAX + 1).unwrap();
        assert!(
            format!("{:#}", WholeBackup::open(home.path()).unwrap_err()).contains("it has over")
        );
    }
}
