//! The codes for one process: its flags, clock, certificates and background work.

crate::finding_codes! {
    SETTING_DIFFERS = "setting-differs",
        "A flag differs from the cluster's replicated setting, so the flag has no effect; or that setting can't be read.",
        "Correct the flag, or change the setting with `quorate ctl settings set`.";

    MEMBERS_DIFFER = "members-differ",
        "The members have different values of a setting, or of a flag that protects data or \
         access. So the cluster's behaviour depends on which member leads or is asked.",
        "Give all members the same value: run `quorate ctl settings set`, or change the flag and \
         restart one member at a time.";

    PROTECTION_OFF = "protection-off",
        "A protection that a flag or the restored backup asks for does not hold: authentication, certified commits, required signatures or revoked keys.",
        "The finding names the protection, and the step that turns it on.";

    CLOCK_SKEW = "clock-skew",
        "The wall clocks of the processes disagree, or one has jumped.",
        "Synchronise the clocks, for example with NTP.";

    CERTIFICATE_EXPIRED = "certificate-expired",
        "A certificate has expired, so new connections that use it fail.",
        "Replace the files; they are reloaded without a restart. If `quorate pki` made them, \
         `quorate pki renew DIR` renews the CA, and `quorate pki issue DIR --member NAME --renew` \
         the certificate of a member.";

    CERTIFICATE_EXPIRING = "certificate-expiring",
        "A certificate expires soon.",
        "Replace the files; they are reloaded without a restart. If `quorate pki` made them, \
         `quorate pki renew DIR` renews the CA, and `quorate pki issue DIR --member NAME --renew` \
         the certificate of a member.";

    CERTIFICATE_UNUSABLE = "certificate-unusable",
        "A changed certificate, key or trusted file cannot be used, so the old one stays in use; or a certificate is not valid yet.",
        "Correct the file, or the clock; files are reloaded without a restart.";

    REVOCATIONS_UNUSABLE = "revocations-unusable",
        "The revocation list cannot be used, so every certificate is refused.",
        "Put a complete, signed list in its place; it is reloaded without a restart.";

    REVOCATIONS_OUTDATED = "revocations-outdated",
        "A revocation list is past its next update. It is still enforced, but may lack newer revocations.",
        "Fetch the CA's current revocation list (CRL); it is reloaded without a restart.";

    TRACES_DROPPED = "traces-dropped",
        "Spans cannot be exported, and are dropped.",
        "Start an OTLP/gRPC collector at --distributed-tracing-address, or correct the address.";

    NOT_EXAMINED = "not-examined",
        "A process gave no report, or only its codes, so there may be trouble that is not listed.",
        "Start or reconnect it, or read its log, which has its findings.";

    OLDER_RELEASE = "older-release",
        "The finding comes from an earlier release, which gives its findings no codes.",
        "Follow the finding's own remedy.";
}
