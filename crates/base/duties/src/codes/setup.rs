//! The codes of the checklist for production. Only `doctor --production` reports them, except
//! [`SYNCS_OFF`].

crate::finding_codes! {
    SYNCS_OFF = "syncs-off",
        "The process does not sync its files, so a power cut or a crash of its host loses acknowledged writes.",
        "Restart it without --unsafe-no-fsync.";

    DISK_VOLATILE = "disk-volatile",
        "The data directory is in memory, so a restart of the host loses it.",
        "Stop the process, move the directory to a local disk, and name it in --data-dir.";

    DEBUG_BUILD = "debug-build",
        "The program was built without optimisation, and is many times slower than a release.",
        "Install a release build.";

    TOO_FEW_MEMBERS = "too-few-members",
        "Fewer than three members vote and hold the data, so one failure can stop the cluster.",
        "Add members with `quorate ctl member add`, each on a host of its own.";

    HOST_SHARED = "host-shared",
        "Members share a host, so they fail together.",
        "Add a member on another host, and remove one of these.";

    COMPACTION_OFF = "compaction-off",
        "Nothing compacts the history, so it grows until the quota stops writes.",
        "Set --auto-compaction-retention, or run `quorate ctl settings set auto-compaction-retention 1h`, unless a client compacts, as kube-apiserver does.";

    OPEN_FILES_LOW = "open-files-low",
        "The limit of open files is low, and bounds the number of clients.",
        "Raise the hard limit, for example with LimitNOFILE in the unit, and restart the process.";

    TLS_OFF = "tls-off",
        "A port is served without TLS, so the network can read and change its traffic.",
        "Make certificates with `quorate pki init`, and use https:// URLs.";

    PEERS_UNVERIFIED = "peers-unverified",
        "The peer port does not check which member a caller is.",
        "Use mTLS between the members: give them certificates from `quorate pki`, and set \
         --peer-trusted-ca-file and --peer-client-cert-auth.";

    AUTHENTICATION_OFF = "authentication-off",
        "Any client that reaches the client port may read and change everything.",
        "Add the user root and run `quorate ctl auth enable` (RBAC), or require client \
         certificates with --client-cert-auth (mTLS).";

    ORIGINS_OPEN = "origins-open",
        "Any website may call the client port through a browser that can reach that port.",
        "Remove `*` from --cors, and name the origins that need access.";

    BACKUPS_OFF = "backups-off",
        "No member takes backups, so a mistaken deletion or the loss of all disks is final.",
        "Schedule full backups, or a continuous backup for point-in-time recovery, and try a \
         restore.";
}
