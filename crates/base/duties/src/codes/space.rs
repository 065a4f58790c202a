//! Disks and quotas.

codes! {
    DISK_FULL = "disk-full",
        "A disk is down to its reserve. Writes that need space are refused; reads and deletions continue.",
        "Give the disk more space, or delete data: etcd's keys with `quorate ctl del` and then `quorate ctl compaction`, regions' keys through TiKV's API. Writes resume automatically. --disk-reserve-bytes sets a smaller reserve.";

    DISK_LOW = "disk-low",
        "A disk is close to its reserve.",
        "Delete data, or give the disk more space.";

    SNAPSHOT_NO_ROOM = "snapshot-no-room",
        "A member needs a snapshot to catch up, and its disk has no room for it. It stays behind, and does not help to commit writes.",
        "Give the disk more space, or make the snapshot smaller with `quorate ctl del` and then `quorate ctl compaction`. The leader offers it again by itself.";
}
