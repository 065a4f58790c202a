//! Starting, joining, retiring and replacing members and their stores.

codes! {
    STORE_MISSING = "store-missing",
        "A member's store is missing, an old copy or unreadable, and is not given up. The member serves etcd's keys alone.",
        "Mount or put back the directory, and restart the member. If it is lost for good, start the other stores, or run `quorate ctl store recover`.";

    DATA_SET_ASIDE = "data-set-aside",
        "Data that was retired or replaced is kept in a directory beside its successor.",
        "Delete that directory when you no longer need it.";
}
