//! The finding codes of quantum keys and the entropy source.

quorate_duties::finding_codes! {
    QUANTUM_KEYS_LACKING = "quantum-keys-lacking",
        "Peer links have no fresh quantum key. They continue under TLS and their last key, or are refused, as --qkd-policy says.",
        "Read the member's log, and check its key manager and the peer's with `quorate qkd status`.";

    ENTROPY_FAILING = "entropy-failing",
        "The entropy source was dropped or is silent, so secrets come from the system's generator alone.",
        "Read the log, and repair the source. One that was dropped is tried again at the next start.";
}
