//! Checks backup files before they are read, and writes them atomically.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use quorate_cli_common::progress::files;
use quorate_etcd_disk::backup::{Database, HASH_BYTES, SECTOR_BYTES};
use quorate_text::FileKind;
use quorate_vfs::{Open, RealVfs, Vfs};
use tempfile::NamedTempFile;

/// The file that makes a directory a whole backup.
pub const MANIFEST: &str = "manifest.json";

/// The bytes of a page that show a magic number.
const SIGN_BYTES: u64 = 20;
/// The usual page size of a database.
const PAGE_BYTES: u64 = 4096;
/// The last 8 bytes of a block-based table (`kBlockBasedTableMagicNumber` in `RocksDB`).
const ROCKSDB_TABLE_MAGIC: u64 = 0x88e2_41b7_85f4_cff7;

/// The warning for a backup of etcd's keys from a cluster that also has stores.
pub(crate) const LACKS_REGIONS: &str = "this backup holds etcd's keys only, and no data of TiKV's API: \
                                        `quorate backup save` saves both";

/// Verifies the hash at the end of a backup. Returns whether the backup has one.
pub(crate) fn check_hash(disk: &dyn Vfs, file: &Path) -> anyhow::Result<bool> {
    let check = || Database::check_hash(disk, file);
    Ok(files::measure("verify checksum", files::size_bytes(file), check)?)
}

/// Rejects a directory, which could be opened and would look like a truncated backup.
pub fn refuse_directory(file: &Path) -> anyhow::Result<()> {
    let shown = file.display();
    ensure!(
        !file.join(MANIFEST).is_file(),
        "{shown} is the directory of a whole backup: `quorate backup` checks and restores it"
    );
    ensure!(!file.join("backupmeta").is_file(), "{shown} holds {}", FileKind::BrMetadata);
    ensure!(
        !["histories", "copies"].iter().any(|name| file.join(name).is_dir()),
        "{shown} is a repository of backups: `quorate backup` lists, checks and restores it"
    );
    ensure!(
        !file.is_dir(),
        "{shown} is a directory, and a backup is a file: quorate export --data-dir {shown} FILE makes one of a stopped member"
    );
    Ok(())
}

/// Rejects a file that shows no sign of ever having been a backup of etcd's keys, which would
/// otherwise be called damaged. Read errors are left for the file's reader to report.
pub fn refuse_foreign(disk: &dyn Vfs, path: &Path) -> anyhow::Result<()> {
    let Some(file) = path.is_file().then(|| disk.open(path, Open::Read).ok()).flatten() else {
        return Ok(());
    };
    let Ok(size_bytes) = file.size_bytes() else { return Ok(()) };
    let bytes_at = |offset: u64| {
        let mut bytes = vec![0; size_bytes.saturating_sub(offset).min(SIGN_BYTES) as usize];
        file.read_exact_at(&mut bytes, offset).map_or_else(|_| Vec::new(), |()| bytes)
    };
    let start = bytes_at(0);
    let shown = path.display();
    // A database begins with the number of page 0, and has its magic number on page 1 too.
    let may_be_backup = start.iter().take(8).all(|byte| *byte == 0)
        || [0, PAGE_BYTES]
            .iter()
            .any(|it| FileKind::of(&bytes_at(*it)) == Some(FileKind::KeysBackup))
        || (size_bytes > PAGE_BYTES && size_bytes % SECTOR_BYTES == HASH_BYTES);
    if may_be_backup {
        return Ok(());
    }
    ensure!(
        !bytes_at(size_bytes.saturating_sub(8)).starts_with(&ROCKSDB_TABLE_MAGIC.to_le_bytes()),
        "{shown} is a table file of RocksDB, as in TiKV's stores and the backups of its BR: copy \
         the keys of a running TiKV with `quorate import tikv://PD`"
    );
    bail!(
        "{shown} is no backup of etcd or Quorate: it does not begin as one. Give what \
         `quorate backup save`, `etcdctl snapshot save` or `quorate export` wrote"
    )
}

/// Refuses a path at which no file can be [published](publish).
pub fn check_target(path: &Path) -> anyhow::Result<()> {
    // etcdctl takes any name with a colon. A bucket's URL then fails below, for its directory.
    if !quorate_cli_common::terminal::stands_in_for_etcd() {
        quorate_text::check_local_path(&path.to_string_lossy()).map_err(anyhow::Error::msg)?;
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
pub fn draft_of(path: &Path) -> anyhow::Result<NamedTempFile> {
    check_target(path)?;
    let draft = NamedTempFile::with_suffix_in(".part", directory_of(path));
    draft.with_context(|| format!("make a file beside {}", path.display()))
}

/// Syncs a draft and renames it to `path`.
pub fn publish(draft: NamedTempFile, path: &Path) -> anyhow::Result<()> {
    let publish = || {
        draft.as_file().sync_data()?;
        draft.persist(path)?;
        RealVfs.sync_dir(directory_of(path))
    };
    publish().with_context(|| format!("write {}", path.display()))
}

/// The directory that holds `path`, which is `.` for a bare name.
pub fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.is_empty()).unwrap_or(Path::new("."))
}
