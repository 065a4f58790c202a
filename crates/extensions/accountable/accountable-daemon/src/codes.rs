//! The finding codes of accountable mode.

quorate_duties::finding_codes! {
    SIGNING_KEY_REVOKED = "signing-key-revoked",
        "A member's signing key was revoked or replaced, so the others refuse its statements and votes.",
        "Issue a new key with `quorate pki issue`, and restart the member with it.";

    MODE_NOT_FIXED = "mode-not-fixed",
        "The members run --consensus accountable, but the cluster has not recorded that mode, so writes are not attested.",
        "Start every member, or remove the absent ones: the mode is recorded once all have connected. It also needs feature level 4: see `quorate ctl upgrade status`, and run `quorate ctl upgrade finalize LEVEL`.";
}
