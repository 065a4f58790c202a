//! The flags of quantum key distribution, and of an entropy source.

use std::{str::FromStr, time::Duration};

use quorate_cli_common::flags::values::{self, ValueError};

use super::{Effect, Flag, Kind, used::text};
use crate::flags::settings::Draft;

/// Pings carry the steps to a new key, and come once a second.
const REKEY_INTERVAL_MIN: Duration = Duration::from_secs(1);

pub(super) const FLAGS: &[Flag] = &[
    text(
        "qkd-kme-url",
        "''",
        |draft, text| optional(text).map(|it| draft.quantum.kme_url = it),
        "This member's key manager (ETSI GS QKD 014), whose keys are mixed into peer links.",
    ),
    text(
        "qkd-sae-id",
        "''",
        |draft, text| optional(text).map(|it| draft.quantum.sae_id = it),
        "This member's SAE id at its key manager; --name without it.",
    ),
    text("qkd-peers", "''", peers, "The SAE ids of all members and stores, separated by commas."),
    text(
        "qkd-policy",
        "'degrade'",
        |draft, text| text.parse().map(|it| draft.quantum.policy = it),
        "For a link without a fresh quantum key: 'degrade' goes on with an alarm, 'refuse' closes it.",
    ),
    Flag {
        name: "qkd-rekey-interval",
        default: "'1m'",
        kind: Kind::Duration,
        effect: Effect::Set(rekey_interval, "How often each peer link takes a new quantum key."),
    },
    text(
        "qkd-cert-file",
        "''",
        |draft, text| optional(text).map(|it| draft.quantum.cert_file = it),
        "The certificate that is shown to the key manager.",
    ),
    text(
        "qkd-key-file",
        "''",
        |draft, text| optional(text).map(|it| draft.quantum.key_file = it),
        "The private key of --qkd-cert-file.",
    ),
    text(
        "qkd-trusted-ca-file",
        "''",
        |draft, text| optional(text).map(|it| draft.quantum.trusted_ca_file = it),
        "The authority of the key manager's certificate.",
    ),
    text(
        "entropy-source",
        "''",
        |draft, text| optional(text).map(|it| draft.quantum.entropy_source = it),
        "Mixed into the system's randomness: a device, a file, unix://PATH or tcp://HOST:PORT.",
    ),
    text(
        "entropy-bits-per-byte",
        "'4.0'",
        |draft, text| text.parse().map(|it| draft.quantum.min_entropy = it),
        "The min-entropy that --entropy-source is claimed to have, from 1 to 8.",
    ),
];

fn optional<T: FromStr<Err: ToString>>(text: &str) -> Result<Option<T>, ValueError> {
    (!text.is_empty()).then(|| text.parse().map_err(|why: T::Err| why.to_string())).transpose()
}

fn peers(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    let ids = text.split(',').map(str::trim).filter(|id| !id.is_empty());
    draft.quantum.peers = ids.map(str::parse).collect::<Result<_, _>>()?;
    Ok(())
}

fn rekey_interval(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    let interval = values::duration(text)?;
    if interval < REKEY_INTERVAL_MIN {
        return Err(format!("less than {REKEY_INTERVAL_MIN:?}"));
    }
    draft.quantum.rekey_interval = Some(interval);
    Ok(())
}
