//! Disks and quotas.

codes! {
    DISK_FULL = "disk-full",
        "A disk is down to its reserve. Writes that need space are refused; reads and deletions go on.",
        "Delete data, or give the disk more space.";

    DISK_LOW = "disk-low",
        "A disk is close to its reserve.",
        "Delete data, or give the disk more space.";
}
