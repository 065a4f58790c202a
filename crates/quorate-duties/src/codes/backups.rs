//! Backups on a schedule.

codes! {
    BACKUP_FAILED = "backup-failed",
        "The last scheduled backup failed.",
        "Remove the cause that the finding names; the next backup is tried by itself.";
}
