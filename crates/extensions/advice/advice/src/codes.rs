//! The finding codes of the adviser.

quorate_duties::finding_codes! {
    DISK_SLOW = "disk-slow",
        "A member's log takes long to sync.",
        "Look for other users of that disk, or give the data directory a faster one.";

    LINK_SLOW = "link-slow",
        "The network to a member has become slow.",
        "Look at its interface, and at `quorate ctl endpoint network`.";

    DISK_FILLING = "disk-filling",
        "A member's disk is nearly full, or will be soon at its present rate.",
        "Find what fills it, and free space there.";

    MEMORY_HIGH = "memory-high",
        "A member takes much more memory than its peers.",
        "Spread its clients, or restart it.";

    MEMBER_BEHIND = "member-behind",
        "A member is seconds behind the others in applying.",
        "Give it more CPU, or fewer clients.";

    MEMBER_STALLED = "member-stalled",
        "A member is behind the others, and takes no more entries.",
        "Read its own findings and its log, and look at its disk and its link to the leader.";

    OVERLOAD = "overload",
        "The cluster receives more requests than it can serve, or is forecast to.",
        "Find the writers on the console's Workload page.";

    FREQUENT_ELECTIONS = "frequent-elections",
        "The leader changes often.",
        "Unless you moved the leader, look for slow disks, a lossy network or starved CPUs.";

    FAILURE_PREDICTED = "failure-predicted",
        "The adviser's model expects a member to fail soon.",
        "Move the leader and the clients away from it, and look at its machine.";

    RECOVERY_PENDING = "recovery-pending",
        "A recovery waits for approval, or has temporarily demoted a member.",
        "Read `quorate ctl recovery log`.";

    LEADER_MISPLACED = "leader-misplaced",
        "Another leader would give the clients lower latency.",
        "Hand leadership over with `quorate ctl move-leader`.";

    ADVISER_FAILING = "adviser-failing",
        "The adviser has stopped, or cannot write its files. The member keeps serving.",
        "Read the member's log, and check its disk. A restart starts the adviser again.";
}
