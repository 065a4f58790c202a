//! Opens the write-ahead log of a data directory.

use std::{path::Path, sync::Arc};

use quorate_storage::{Wal, WalConfig};
use quorate_vfs::Vfs;

use super::{DataDirError, directory, log_unopened};
use crate::log::{EXTERNAL_LOG_MARKER, OpenLog};

/// Opens the write-ahead log in `data_dir`, or creates it.
///
/// # Errors
/// The log is damaged or in use, or the directory's log is kept elsewhere.
pub fn open_wal(
    vfs: &Arc<dyn Vfs>,
    data_dir: &Path,
    config: WalConfig,
) -> Result<OpenLog, DataDirError> {
    let dir = data_dir.join("wal");
    if directory::list(&**vfs, &dir)?.iter().any(|name| name.starts_with(EXTERNAL_LOG_MARKER)) {
        return Err(DataDirError::ExternalLog(data_dir.to_owned()));
    }
    let (log, groups) =
        Wal::open(Arc::clone(vfs), &dir, config).map_err(|error| log_unopened(error, data_dir))?;
    Ok((Box::new(log), groups))
}
