//! Backups on a schedule, and restores.

codes! {
    BACKUP_FAILED = "backup-failed",
        "The last scheduled backup failed.",
        "Remove the cause that the finding names; the next backup is tried automatically.";
    BACKUP_OVERDUE = "backup-overdue",
        "No scheduled backup has succeeded for more than twice `--backup-interval`.",
        "Take one now with `quorate ctl backup save DIR`. Then check the disk of `--backup-dir`, and the member's log.";
    ARCHIVE_FAILING = "archive-failing",
        "The leader cannot write to `--archive-to`, so the newest changes cannot be restored. They wait in `--feed-buffer-bytes`; once that is full, the archive gets a gap.",
        "Remove the cause that the finding names; archiving resumes automatically.";
    ARCHIVE_GAP = "archive-gap",
        "Some changes are missing from the archive, and the full copy that makes later ones restorable is not complete yet.",
        "Wait for the copy; `quorate backup list` shows the gap. If gaps recur, raise `--feed-buffer-bytes` or use a faster target.";
    RESTORE_UNFINISHED = "restore-unfinished",
        "The cluster was made by `quorate backup restore`, and its regions are not all loaded and verified. Clients of TiKV's API would see only a part of the data.",
        "Start all members with `--tikv`, keep clients away, and wait. If the finding names a refusal, run `quorate ctl region backup restore FILE` on the file that it names, and then delete that file.";
}
