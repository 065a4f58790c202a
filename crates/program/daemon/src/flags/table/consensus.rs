//! Flags for the consensus mode and its signing keys.

use clap::ValueEnum;

use super::{
    Flag, Modes, Protects, switch, text,
    tls::{set_bool, set_text},
};
use crate::consensus::ConsensusMode;

pub(super) const FLAGS: &[Flag] = &[
    text(
        "consensus",
        "MODE",
        "'raft'",
        Modes::ALL,
        Protects::Access,
        |draft, value| {
            let mode = ConsensusMode::from_str(value, false);
            draft.consensus.mode = mode.map_err(|_| "not raft, accountable or bft".to_owned())?;
            Ok(())
        },
        "'raft' tolerates crashes; 'accountable' also identifies lying members by their \
         signatures; 'bft' stays safe while fewer than a third lie.",
    )
    .own(),
    text(
        "signing-key-file",
        "FILE",
        "''",
        Modes::SIGNING,
        Protects::Nothing,
        |draft, value| set_text(&mut draft.consensus.key_file, value),
        "This member's signing key for the accountable and bft modes: signing.key from 'quorate \
         pki'.",
    )
    .own(),
    text(
        "signing-cert-file",
        "FILE",
        "''",
        Modes::SIGNING,
        Protects::Nothing,
        |draft, value| set_text(&mut draft.consensus.cert_file, value),
        "The root's certificate for the signing key: signing.crt.",
    )
    .own(),
    text(
        "trusted-root-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_text(&mut draft.consensus.root_file, value),
        "The root public key that certifies signing keys: root.pub. An SLH-DSA root must also \
         endorse every trusted ML-DSA CA.",
    )
    .own(),
    switch(
        "require-post-quantum-evidence",
        "'false'",
        Modes::SIGNING,
        Protects::Access,
        |draft, value| set_bool(&mut draft.consensus.requires_post_quantum, value),
        "Require every member to sign with both Ed25519 and ML-DSA-65.",
    )
    .own(),
];
