//! The flight recordings of a store's last failure, as `flight/REGION.flight`.

use std::{io, path::Path};

use quorate_tikv_region::RegionId;
use quorate_vfs::{Open, Vfs};

const SUFFIX: &str = ".flight";

/// Replaces the earlier recordings, if there are new ones, and logs the outcome.
pub(crate) fn keep(vfs: &dyn Vfs, store_dir: &Path, recordings: &[(RegionId, Vec<u8>)]) {
    if recordings.is_empty() {
        return;
    }
    let dir = store_dir.join("flight");
    match write(vfs, &dir, recordings) {
        Ok(()) => tracing::info!(dir = %dir.display(), "flight recordings kept"),
        Err(error) => tracing::error!(%error, "the store's flight recordings can't be kept"),
    }
}

fn write(vfs: &dyn Vfs, dir: &Path, recordings: &[(RegionId, Vec<u8>)]) -> io::Result<()> {
    vfs.create_dir_all(dir)?;
    for name in vfs.list(dir)?.iter().filter(|name| name.ends_with(SUFFIX)) {
        vfs.remove(&dir.join(name))?;
    }
    for (region, recording) in recordings {
        let file = vfs.open(&dir.join(format!("{region}{SUFFIX}")), Open::CreateNew)?;
        file.write_all_at(recording, 0)?;
        file.sync_data()?;
    }
    vfs.sync_dir(dir)
}
