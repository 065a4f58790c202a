//! The finding codes of a standby, and of the source that it follows.

quorate_duties::finding_codes! {
    STANDBY_DIFFERS = "standby-differs",
        "The standby and a member of its source have different hashes for the same revision.",
        "Do not take over. `quorate ctl standby status` shows each member's hash. If the source's members differ among themselves, repair the source. Then start the standby again from empty data directories.";

    STANDBY_HALTED = "standby-halted",
        "The standby met an entry that it cannot apply as its source did, and follows no further.",
        "Remove the learner from the source. Compact the source beyond that entry, and start the standby again from empty data directories.";

    STANDBY_PROMOTED = "standby-promoted",
        "The source counts the standby as a voter. A standby votes only for an etcd of one member, so the source tolerates fewer failures than its size suggests.",
        "The standby asks the source to remove it. If this finding stays, remove it with `etcdctl member remove`. Stop whatever promotes learners before you add it again.";

    STANDBY_SOURCE_RETURNED = "standby-source-returned",
        "A member of the source runs again after the take-over. It serves old data, and accepts writes if its alarm is cleared.",
        "Stop that member, and keep it from starting: disable its unit or remove its manifest. Do not run `alarm disarm` there. Restart the clients that reached it.";

    STANDBY_ADDRESS_UNSERVED = "standby-address-unserved",
        "The cluster has taken over, and a member cannot listen at its --listen-takeover-urls. Clients there reach no server, or the old source.",
        "Stop the process that has the address, which is often the old etcd after a reboot, or correct the flag. The member then listens there by itself.";

    OUTSIDE_KUBEADM = "outside-kubeadm",
        "The member has taken the place of kubeadm's etcd, and runs in a pod of its own. kubeadm adds and removes no members for it. If its configuration has etcd as external, it renews none of etcd's certificates, and they expire within a year.",
        "Hand the member over with `install.sh --to-kubeadm`, as the book's page on the move from etcd describes. A plan of 0.3.0 lacks that step: plan again, from each host's /etc/kubernetes/etcd.yaml.stopped-by-quorate.";

    STANDBY_TAKING_OVER = "standby-taking-over",
        "A take-over, or the way back from one, has begun and not ended. Neither cluster may be accepting writes.",
        "If no command is running, repeat `quorate ctl standby take-over`, or run `quorate ctl standby go-back`.";

    STANDBY_NOT_FOLLOWING = "standby-not-following",
        "The standby receives or applies nothing, and grows stale.",
        "Remove the cause that the finding names; the standby continues by itself.";

    STANDBY_BEHIND = "standby-behind",
        "The standby is loading its source's data, or lacks many committed entries.",
        "Wait. If it does not catch up, check the standby's disk and its link to the source.";

    STANDBY_UNVERIFIED = "standby-unverified",
        "The standby's hash has not been compared lately with that of every member of its source.",
        "Run `quorate ctl standby status --compare`, which names each member's obstacle.";
}
