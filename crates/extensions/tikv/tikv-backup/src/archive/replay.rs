//! Turns a base and its increments into one backup of regions.
//!
//! Increments are gathered in memory. Whenever that is full, and at the end, they are merged with
//! the backup so far into a new file.

use std::{
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read, Write},
    mem::take,
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use quorate_age::BackupIdentities;

use super::{
    RegionArchive, RegionRestorePoint,
    catalog::{BASES, CHANGES},
    increment::ItemReader,
    overlay::Overlay,
};
use crate::{
    BackupFileInfo, Error,
    error::{Result, during},
    file::FileReader,
};

/// The memory for changes that are not merged yet.
const OVERLAY_BYTES_MAX: usize = 256 << 20;

/// Fails if the disk has no room for a write of so many bytes.
type Admit<'a> = &'a dyn Fn(u64) -> io::Result<()>;

/// A file whose writes are admitted first.
struct Admitted<'a>(&'a File, Admit<'a>);

impl Write for Admitted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1(bytes.len() as u64)?;
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl RegionArchive {
    /// Writes the regions of `restore_point` as a plain backup to `path`, and syncs that file.
    /// Meanwhile it needs room for a second one beside it, and `admit` may refuse each write.
    /// `progress` is called after each increment. A damaged base is replaced by the one before.
    ///
    /// # Errors
    /// An object is missing, damaged or encrypted to other keys; or the disk fails.
    pub fn restore(
        &self,
        restore_point: &RegionRestorePoint,
        identities: Option<&BackupIdentities>,
        path: &Path,
        admit: Admit<'_>,
        progress: &dyn Fn(),
    ) -> Result<BackupFileInfo> {
        let mut restore_point = restore_point.clone();
        loop {
            let restored = self.restore_within(
                OVERLAY_BYTES_MAX,
                &restore_point,
                identities,
                path,
                admit,
                progress,
            );
            let Err(failure) = restored else { return restored };
            // The failure may be an increment's, the key's or the disk's, which no base avoids.
            let Some(earlier) = restore_point.others.restore_point(restore_point.timestamp) else {
                return Err(failure);
            };
            let Err(error @ Error::Object { .. }) = self.verify(&restore_point.base.name(BASES))
            else {
                return Err(failure);
            };
            tracing::warn!(%error, "a full backup of the regions is unusable; replaying from the one before");
            restore_point = RegionRestorePoint { sealed_max: restore_point.sealed_max, ..earlier };
        }
    }

    pub(super) fn restore_within(
        &self,
        overlay_bytes_max: usize,
        restore_point: &RegionRestorePoint,
        identities: Option<&BackupIdentities>,
        path: &Path,
        admit: Admit<'_>,
        progress: &dyn Fn(),
    ) -> Result<BackupFileInfo> {
        let mut base = Some(self.manifest(&restore_point.base.name(BASES))?);
        let mut merge = |overlay| {
            let input = match base.take() {
                Some(base) => self.stream(base, identities)?,
                None => Box::new(File::open(path).map_err(failed("read", path))?),
            };
            merge_into(path, admit, overlay, input, restore_point.timestamp)
        };
        let mut overlay = Overlay::default();
        let names =
            restore_point.increments.iter().map(|increment| self.name(&increment.name(CHANGES)));
        let _ahead = self.target.read_ahead(names.collect());
        for increment in &restore_point.increments {
            let manifest = self.manifest(&increment.name(CHANGES))?;
            let is_sealed = manifest.sealed <= restore_point.sealed_max;
            let mut input = self.stream(manifest, identities)?;
            let mut items = ItemReader::begin(&mut input, *increment)?;
            while let Some(item) = items.next()? {
                overlay.apply(item, restore_point.timestamp, is_sealed)?;
                if overlay.bytes > overlay_bytes_max {
                    merge(take(&mut overlay))?;
                }
            }
            progress();
        }
        merge(overlay)
    }
}

impl RegionRestorePoint {
    /// The number of increments that a restore reads.
    pub fn increments(&self) -> u64 {
        self.increments.len() as u64
    }
}

fn merge_into(
    path: &Path,
    admit: Admit<'_>,
    overlay: Overlay,
    input: Box<dyn Read>,
    timestamp: u64,
) -> Result<BackupFileInfo> {
    let draft = path.with_extension("part");
    let mut input = BufReader::new(input);
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft);
    let file = file.map_err(failed("create", &draft))?;
    let info = FileReader::begin(&mut input)
        .and_then(|reader| {
            overlay.merge(reader, &mut BufWriter::new(Admitted(&file, admit)), timestamp)
        })
        .inspect_err(|_| _ = fs::remove_file(&draft))?;
    file.sync_all().and_then(|()| fs::rename(&draft, path)).map_err(failed("write", path))?;
    Ok(info)
}

fn failed(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> Error + use<> {
    during(format!("{verb} {}", path.display()))
}
