//! Sites and their parent.

codes! {
    SITE_CUT_OFF = "site-cut-off",
        "A site cannot reach its parent.",
        "Restore the uplink; `quorate ctl site status` names the error.";

    WRITES_STRANDED = "writes-stranded",
        "Writes that a site acknowledged were not applied at the parent.",
        "Look at them with `quorate ctl site stranded`, and apply them with `quorate ctl site recover`.";
}
