//! Damaged files, and the proof of a member's misdeed, which both the accountable and the
//! Byzantine-safe mode report.

crate::finding_codes! {
    FILE_DAMAGED = "file-damaged",
        "A file fails its checksum, or cannot be read.",
        "Check the disk. The finding says whether the member repairs itself.";

    MISDEED_PROVED = "misdeed-proved",
        "A member has signed two statements that contradict each other, so it is faulty or in an attacker's hands.",
        "Confirm its removal with `quorate ctl audit confirm`, and add a member with a new key.";
}
