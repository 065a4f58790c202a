//! Checks backup files before they are read, and writes them atomically.

use std::path::Path;

use anyhow::{Context, ensure};
use quorate_archive_target::TargetUrl;
use quorate_cli_common::progress::files;
use quorate_etcd_disk::backup::Database;
use quorate_vfs::{RealVfs, Vfs};
use tempfile::NamedTempFile;

/// The file that makes a directory a whole backup.
pub(crate) const MANIFEST: &str = "manifest.json";

/// The warning for a backup of etcd's keys from a cluster that also has stores.
pub(crate) const LACKS_REGIONS: &str = "this backup holds etcd's keys only, and no data of TiKV's API: \
                                        `quorate backup save` saves both";

/// Verifies the hash at the end of a backup. Returns whether the backup has one.
pub(crate) fn check_hash(disk: &dyn Vfs, file: &Path) -> anyhow::Result<bool> {
    let check = || Database::check_hash(disk, file);
    Ok(files::measure("verify checksum", files::size_bytes(file), check)?)
}

/// Rejects a directory, which could be opened and would look like a truncated backup.
pub(crate) fn refuse_directory(file: &Path) -> anyhow::Result<()> {
    let shown = file.display();
    ensure!(
        !file.join(MANIFEST).is_file(),
        "{shown} is the directory of a whole backup: `quorate backup` checks and restores it"
    );
    ensure!(
        !file.is_dir(),
        "{shown} is a directory, and a backup is a file: quorate export --data-dir {shown} FILE makes one of a stopped member"
    );
    Ok(())
}

/// Refuses a path at which no file can be [published](publish).
pub(crate) fn check_target(path: &Path) -> anyhow::Result<()> {
    // etcdctl takes any name with a colon. A bucket's URL then fails below, for its directory.
    if !quorate_cli_common::terminal::stands_in_for_etcd() {
        TargetUrl::local_path(path).map_err(anyhow::Error::msg)?;
    }
    // The rename would replace a device, such as /dev/null.
    ensure!(path.is_file() || !path.exists(), "{} is not a regular file", path.display());
    let directory = directory_of(path);
    ensure!(
        directory.is_dir(),
        "write {}: there is no directory {}",
        path.display(),
        directory.display()
    );
    Ok(())
}

/// Creates an owner-only temporary file next to `path`. It is deleted unless it is
/// [published](publish).
pub(crate) fn draft_of(path: &Path) -> anyhow::Result<NamedTempFile> {
    check_target(path)?;
    let draft = NamedTempFile::with_suffix_in(".part", directory_of(path));
    draft.with_context(|| format!("make a file beside {}", path.display()))
}

/// Syncs a draft and renames it to `path`.
pub(crate) fn publish(draft: NamedTempFile, path: &Path) -> anyhow::Result<()> {
    let publish = || {
        draft.as_file().sync_data()?;
        draft.persist(path)?;
        RealVfs.sync_dir(directory_of(path))
    };
    publish().with_context(|| format!("write {}", path.display()))
}

pub(crate) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| *dir != "").unwrap_or(Path::new("."))
}
