//! The flags of both kinds of backup.

pub(crate) mod archive;
pub(crate) mod scheduled;

use quorate_daemon::flags::table::Draft;

use crate::BackupSchedule;

fn schedule(draft: &mut Draft) -> &mut BackupSchedule {
    draft.extensions.edit()
}
