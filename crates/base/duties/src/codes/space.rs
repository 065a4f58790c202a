//! Disks and quotas.

crate::finding_codes! {
    DISK_FULL = "disk-full",
        "A disk is down to its reserve. Its process adds no more data. If the members with room are no majority, the cluster refuses writes that need space; reads and deletions continue.",
        "Give the disk more space, or delete data: etcd's keys with `quorate ctl del` and then `quorate ctl compaction`, regions' keys through TiKV's API. Writes resume automatically. --disk-reserve-bytes sets a smaller reserve.";

    MEMBER_PAUSED = "member-paused",
        "A member's disk is full, so it takes no entries, does not vote, and refuses writes and linearizable reads. The cluster survives one failure less.",
        "Free space on that disk, or enlarge it: the member then catches up by itself. If the cluster's own data fills the disk and it cannot grow, delete keys and run `quorate ctl compaction` at another member. If the member still does not resume, replace it with `quorate ctl member replace`.";

    DISK_LOW = "disk-low",
        "A disk is close to its reserve.",
        "Delete data, or give the disk more space.";

    TENANT_QUOTA_LOW = "tenant-quota-low",
        "A prefix takes most of its quota. At 100 % its puts are refused; its reads and deletions, and all other prefixes, continue.",
        "`quorate ctl quota list` shows live data and history. Deleting keys makes room for live data at once. With its deleted and overwritten versions, a prefix may take twice its quota, or the quota itself below feature level 8. To free those, run `quorate ctl compaction REVISION` or shorten the retention. `quorate ctl quota set PREFIX` raises the quota.";

    SNAPSHOT_NO_ROOM = "snapshot-no-room",
        "A member needs a snapshot to catch up, and its disk has no room for it. It stays behind, and does not help to commit writes.",
        "Give the disk more space, or make the snapshot smaller with `quorate ctl del` and then `quorate ctl compaction`. The leader offers it again by itself.";
}
