//! The finding codes of a member's store that stays closed.

quorate_duties::finding_codes! {
    STORE_MISSING = "store-missing",
        "A member's store is missing, an old copy or unreadable, and cannot be retired. The member serves only etcd's keys.",
        "Mount or put back the directory, and restart the member. If it is lost for good, start the other stores, or run `quorate ctl store recover`.";
}
