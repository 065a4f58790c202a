//! Damaged files and replicas, and the evidence of the accountable mode.

codes! {
    FILE_DAMAGED = "file-damaged",
        "A file fails its checksum, or cannot be read.",
        "Check the disk. The finding says whether the member repairs itself.";

    REPLICA_DAMAGED = "replica-damaged",
        "A region's replica has data that cannot be read.",
        "Check the disk. The replica is replaced once a whole copy answers.";

    MISDEED_PROVED = "misdeed-proved",
        "A member has signed two statements that contradict each other, so it is faulty or in an attacker's hands.",
        "Confirm its removal with `quorate ctl audit confirm`, and add a member with a new key.";

    SIGNING_KEY_REVOKED = "signing-key-revoked",
        "A member's signing key was revoked or replaced, so the others refuse its statements and votes.",
        "Issue a new key with `quorate pki issue`, and restart the member with it.";

    MODE_NOT_FIXED = "mode-not-fixed",
        "The members run --consensus accountable, but the cluster has not recorded that mode, so writes are not attested.",
        "Start every member, or remove the absent ones: the mode is recorded once all have connected. It also needs feature level 4: see `quorate ctl upgrade status`, and run `quorate ctl upgrade finalize`.";
}
