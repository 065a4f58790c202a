//! Starting, joining, retiring and replacing members and their stores.

codes! {
    STORE_MISSING = "store-missing",
        "A store's directory is missing, and its regions cannot do without it.",
        "Mount or put back the directory, and restart the member.";

    DATA_SET_ASIDE = "data-set-aside",
        "Data that was retired or replaced is kept in a directory beside its successor.",
        "Delete that directory when you no longer need it.";
}
