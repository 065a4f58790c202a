//! The quorum of etcd's key space, and its members.

codes! {
    NO_MAJORITY = "no-majority",
        "Fewer than a majority of the voters answer, so nothing is written.",
        "Start or reconnect the missing members. If they are lost for good, restore a backup, or start one survivor with --force-new-cluster.";

    MEMBER_DOWN = "member-down",
        "A member does not answer.",
        "Start it. If its machine is lost, replace it with `quorate ctl member replace`.";
}
