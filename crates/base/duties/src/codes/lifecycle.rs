//! Starting, joining, retiring and replacing members and their stores.

crate::finding_codes! {
    MEMBER_REPLACED = "member-replaced",
        "A member has replaced itself, because its files were damaged or a recovery rebuilt it.",
        "Check its disk; the file member/quorate/replaced has the cause. Delete that file to end this finding.";

    STORE_REPLACED = "store-replaced",
        "A member started without its store. The regions did not depend on it, so a new store gets their replicas.",
        "Nothing is lost. If a volume was not mounted, stop the member, move the new member/quorate/store away, mount the volume, and start the member: it gets its replicas once more. A start that finds the same store again ends this finding.";

    DATA_SET_ASIDE = "data-set-aside",
        "Data that was retired or replaced is kept in a directory beside its successor.",
        "Delete that directory when you no longer need it.";
}
