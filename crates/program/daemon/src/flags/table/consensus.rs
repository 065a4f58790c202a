//! Flags of the consensus mode and of the keys that it signs with.

use clap::ValueEnum;

use super::{
    Flag, Kind,
    tls::{keep, turn},
    upkeep::flag,
};
use crate::consensus::ConsensusMode;

/// The mode, then its keys.
pub(super) const FLAGS: &[Flag] = &[
    flag(
        "consensus",
        Kind::Text,
        "'raft'",
        |draft, value| {
            let mode = ConsensusMode::from_str(value, false);
            draft.consensus.mode = mode.map_err(|_| "not raft, accountable or bft".to_owned())?;
            Ok(())
        },
        "'raft'; 'accountable', which proves who lied; or 'bft', which is safe although some do (Quorate's own flag).",
    ),
    flag(
        "signing-key-file",
        Kind::Text,
        "''",
        |draft, value| keep(&mut draft.consensus.key_file, value),
        "What this member signs with under --consensus accountable or bft: signing.key of `quorate pki init` (Quorate's own flag).",
    ),
    flag(
        "signing-cert-file",
        Kind::Text,
        "''",
        |draft, value| keep(&mut draft.consensus.cert_file, value),
        "The root's certificate of that key: signing.crt (Quorate's own flag).",
    ),
    flag(
        "trusted-root-file",
        Kind::Text,
        "''",
        |draft, value| keep(&mut draft.consensus.root_file, value),
        "The root that certifies signing keys: root.pub. An SLH-DSA root must also endorse every trusted ML-DSA authority (Quorate's own flag).",
    ),
    flag(
        "require-post-quantum-evidence",
        Kind::Bool,
        "'false'",
        |draft, value| turn(&mut draft.consensus.requires_post_quantum, value),
        "Every member must sign with both Ed25519 and ML-DSA-65 (Quorate's own flag).",
    ),
];
