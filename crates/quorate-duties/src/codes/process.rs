//! What concerns one process: its flags, clock, certificates and background work.

codes! {
    SETTING_DIFFERS = "setting-differs",
        "A flag differs from the cluster's replicated setting. Flags only seed a setting, so the flag has no effect.",
        "Correct the flag, or change the setting with `quorate ctl settings set`.";

    CLOCK_SKEW = "clock-skew",
        "The wall clocks of the processes disagree, or one has jumped.",
        "Synchronise the clocks, for example with NTP.";

    CERTIFICATE_EXPIRED = "certificate-expired",
        "A certificate has expired, so new connections that use it fail.",
        "Replace the files; they are reloaded without a restart.";

    CERTIFICATE_EXPIRING = "certificate-expiring",
        "A certificate expires soon.",
        "Replace the files; they are reloaded without a restart.";
}
