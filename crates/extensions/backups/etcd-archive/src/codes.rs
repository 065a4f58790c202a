//! The finding codes of scheduled backups, the archive and restores.

quorate_duties::finding_codes! {
    BACKUP_FAILED = "backup-failed",
        "The last scheduled backup failed, or an earlier backup cannot be read back.",
        "Remove the cause that the finding names; the next backup is tried automatically.";

    BACKUP_OVERDUE = "backup-overdue",
        "No scheduled backup has succeeded for more than twice `--backup-interval`.",
        "Take one now with `quorate backup save DIR`. Then check the disk of `--backup-dir`, and the member's log.";

    BACKUP_KEY_CHANGED = "backup-key-changed",
        "The file of `--backup-encrypt-to` has changed since the member read it. Backups are still encrypted to the former keys.",
        "Restart the members one at a time, or put the former file back. Keep the former private key for the earlier backups.";

    BACKUP_RIVAL = "backup-rival",
        "Another cluster with this token or this origin has written to the same repository: an old cluster that has returned, a clone, or one that was bootstrapped anew. A restore cannot tell which of them is production.",
        "Find out which cluster has the data that you want. Run `quorate ctl archive claim` on that one, and stop the other or give it another repository. If it is lost, restore it by name.";

    ARCHIVE_FAILING = "archive-failing",
        "The leader cannot write to `--archive-to`, so the newest changes cannot be restored. They wait in `--feed-buffer-bytes`; once that is full, the archive gets a gap.",
        "Remove the cause that the finding names; archiving resumes automatically.";

    ARCHIVE_GAP = "archive-gap",
        "Some changes are missing from the archive, and the full backup that makes later ones \
         restorable is not complete yet.",
        "Wait for the full backup; `quorate backup list` shows the gap. If gaps recur, raise \
         `--feed-buffer-bytes` or use a faster target.";

    ARCHIVE_LOST = "archive-lost",
        "Some restore points within `--archive-retention` are lost: they cannot be restored from \
         `--archive-to` any more.",
        "Mount the target, or put its objects back. If they are gone for good, find out what removed them, and run `quorate ctl archive accept-loss`.";

    ARCHIVE_DAMAGED = "archive-damaged",
        "The leader has read an object of the archive back, and it is damaged or incomplete. If \
         the newest state depends on it, a new full backup is written.",
        "Check the storage of `--archive-to`. Put an intact copy of the object back, or run `quorate ctl archive accept-loss`.";

    ARCHIVE_FLAGS_DIFFER = "archive-flags-differ",
        "A member's `--archive-to`, `--archive-retention` or `--backup-encrypt-to` differs from \
         the cluster's retention record. One member alone neither shortens the retention nor ends \
         the encryption.",
        "Give every member the same three flags; the retention record changes once all have been \
         restarted with them. `quorate ctl archive status` shows each member's flags.";

    BACKUPS_EXPOSED = "backups-exposed",
        "Backups are not encrypted, are on the disk of the data, or are kept for less than an hour.",
        "Encrypt them to a key of `quorate backup keygen`, and write them to another disk.";
}
