//! Disks and quotas.

codes! {
    DISK_FULL = "disk-full",
        "A disk is down to its reserve. Writes that need space are refused; reads and deletions continue.",
        "Give the disk more space, or delete data: etcd's keys with `quorate ctl del` and then `quorate ctl compaction`, regions' keys through TiKV's API. Writes resume automatically. --disk-reserve-bytes sets a smaller reserve.";

    DISK_LOW = "disk-low",
        "A disk is close to its reserve.",
        "Delete data, or give the disk more space.";
}
