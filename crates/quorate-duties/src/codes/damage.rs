//! Damaged files and replicas.

codes! {
    FILE_DAMAGED = "file-damaged",
        "A file fails its checksum, or cannot be read.",
        "Check the disk. The finding says whether the member repairs itself.";

    REPLICA_DAMAGED = "replica-damaged",
        "A region's replica has data that cannot be read.",
        "Check the disk. The replica is replaced once a whole copy answers.";
}
