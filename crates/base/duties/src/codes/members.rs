//! The quorum of etcd's key space, and its members.

crate::finding_codes! {
    NO_MAJORITY = "no-majority",
        "A member reaches fewer than a majority of the voters, so it cannot write.",
        "Start or reconnect the missing members. If they are lost for good, restore a backup, or start one survivor with --force-new-cluster. With --consensus accountable or bft, restore what `quorate export` saves of a survivor.";

    MEMBER_DOWN = "member-down",
        "A member does not answer.",
        "Start it. If its machine is lost, replace it with `quorate ctl member replace`.";

    NO_LEADER = "no-leader",
        "A member reaches a majority of the voters, but knows no leader, so it cannot write.",
        "If it lasts, look at `quorate ctl endpoint network --cluster`, and at the members' logs.";

    EVEN_VOTERS = "even-voters",
        "An even number of voters survives no more failures than one fewer would.",
        "Add a voter or a witness, or remove one.";

    NO_REDUNDANCY = "no-redundancy",
        "The loss of one member, store or zone would stop or lose some data, although the cluster has others.",
        "Keep three replicas, each in a place of its own. The finding names what prevents that.";

    CATCHING_UP = "catching-up",
        "A member has not caught up since its start, and serves no clients.",
        "Wait for it. If it knows no leader, start or reconnect a majority of the members.";

    QUOTA_LOW = "quota-low",
        "The keys take most of their quota; at 100 % writes stop.",
        "`quorate ctl du` shows what takes it. Compact or delete keys, or raise the quota with `quorate ctl settings set quota-backend-bytes SIZE`.";

    QUOTA_ALARM = "quota-alarm",
        "The alarm NOSPACE is raised. Puts are refused; reads and deletions continue.",
        "If disks are full, give them space. Otherwise see what takes the space with `quorate ctl du`, delete keys, and run `quorate ctl compaction REVISION`; or raise the quota with `quorate ctl settings set quota-backend-bytes SIZE`. The alarm clears automatically at 90 % of the quota. One that was raised by hand, or whose member restarted meanwhile, needs `quorate ctl alarm disarm`.";

    CORRUPT_ALARM = "corrupt-alarm",
        "The alarm CORRUPT is raised: the members' histories differ, and every change is refused.",
        "Compare them with `quorate ctl endpoint hashkv --cluster`, replace the member that differs, and run `quorate ctl alarm disarm`. If no majority agrees, restore a backup.";

    DISK_HANGS = "disk-hangs",
        "A write or a read of a member's log hangs, so the member makes nothing durable.",
        "Send clients to the other members. If the disk does not come back, kill the member.";

    LOG_CONFLICT = "log-conflict",
        "A member refuses another's messages, since their logs disagree. If its committed entries conflict with the leader's, it answers no reads, and may hold the only copy of lost writes.",
        "Run `quorate ctl endpoint invariants --cluster`, and read the logs of both. Before you replace the member with the conflict, stop it, and save its data with `quorate backup save DIR --data-dir DATA`.";

    DATA_DIFFERS = "data-differs",
        "Members hold different data for the same part of the log, so acknowledged writes may be lost on some of them.",
        "`quorate ctl endpoint hashkv --cluster` shows which member differs. It may hold the only copy of lost writes: stop it, save its data with `quorate backup save DIR --data-dir DATA`, and replace it with `quorate ctl member replace`.";

    ENTRIES_LOST = "entries-lost",
        "A member came back without entries or votes that it had acknowledged.",
        "Its disk loses synced writes, or an older copy of its directory was put back. Start all members: it then catches up, or has itself replaced. If it still does neither, run `quorate ctl member replace`.";

    MEMBER_WIPED = "member-wiped",
        "A member came back with a different data directory, and its peers refuse it.",
        "Mount or put back its directory. If that is lost, run `quorate ctl member replace`.";

    PEER_REFUSED = "peer-refused",
        "A member's connections are refused.",
        "The logs of both sides name the cause. Check its peer URL, its certificate and --initial-cluster-token.";

    RESTORE_UNFINISHED = "restore-unfinished",
        "The cluster was made by `quorate backup restore`, and refuses clients until a majority of its members has the data and its regions are loaded and verified.",
        "Start all members, with `--tikv` if the backup has regions, and wait. If the finding names a refusal, run `quorate ctl region backup restore FILE` on the file that it names, and then delete that file.";

    UPGRADE_UNFINISHED = "upgrade-unfinished",
        "The cluster's feature level is below this release's, so newer features are off and a rollback is still possible.",
        "When all members run this release and you will not go back, run `quorate ctl upgrade finalize LEVEL`.";

    COMPACTION_FAILING = "compaction-failing",
        "Automatic compaction has no effect, so the history grows.",
        "Remove the cause that the other findings name, or run `quorate ctl compaction REVISION` to see the error.";

    RETENTION_CUT = "retention-cut",
        "The history is shorter than auto-compaction-retention, so `history`, `undo` and watches do not reach as far back. Any client may compact it, as kube-apiserver does every five minutes.",
        "Stop the client's compactions (kube-apiserver: --etcd-compaction-interval=0), or keep an archive with --archive-to, from which `history` and `undo` read with --from. If the short history is intended, set the retention to 0.";
}
