//! Flags for quantum key distribution and an entropy source.

use std::{str::FromStr, time::Duration};

use quorate_cli_common::flags::values::{self, ValueError};
use quorate_qkd::SaeId;

use quorate_daemon::flags::table::{Draft, Flag, Modes, Protects, duration, text};

use crate::draft::QuantumDraft;

/// Pings carry the rekeying steps, and are sent once a second.
const REKEY_INTERVAL_MIN: Duration = Duration::from_secs(1);

pub(crate) const FLAGS: &[Flag] = &[
    text(
        "qkd-kme-url",
        "URL",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, text| optional(text).map(|it| quantum(draft).kme_url = it),
        "This member's key manager (KME, ETSI GS QKD 014), whose keys are mixed into peer links. \
         Needs https peer URLs and --peer-trusted-ca-file.",
    )
    .own(),
    text(
        "qkd-kme-id",
        "ID",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, text| optional(text).map(|it| quantum(draft).kme_id = it),
        "The key manager's id, which its certificate must name; by default the certificate must \
         name the URL's host.",
    )
    .own(),
    text(
        "qkd-sae-id",
        "ID",
        "''",
        Modes::ALL,
        Protects::Nothing,
        |draft, text| optional(text).map(|it| quantum(draft).sae_id = it),
        "This member's SAE id at its key manager; by default --name.",
    )
    .own(),
    text(
        "qkd-peers",
        "IDS",
        "''",
        Modes::ALL,
        Protects::Access,
        peers,
        "The SAE ids of all members and joined stores; it may include this member's own.",
    )
    .own(),
    text(
        "qkd-policy",
        "POLICY",
        "'degrade'",
        Modes::ALL,
        Protects::Access,
        |draft, text| text.parse().map(|it| quantum(draft).policy = it),
        "If a link has no fresh quantum key, 'degrade' keeps it open with an alarm, and 'refuse' \
         closes it.",
    )
    .own(),
    duration(
        "qkd-rekey-interval",
        "'1m'",
        Modes::ALL,
        Protects::Access,
        rekey_interval,
        "Interval at which each peer link takes a new quantum key. At least 1s; use the same on \
         all members.",
    )
    .own(),
    text(
        "qkd-cert-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Nothing,
        |draft, text| optional(text).map(|it| quantum(draft).cert_file = it),
        "The client certificate for the key manager.",
    )
    .own(),
    text(
        "qkd-key-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Nothing,
        |draft, text| optional(text).map(|it| quantum(draft).key_file = it),
        "The private key of --qkd-cert-file.",
    )
    .own(),
    text(
        "qkd-trusted-ca-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, text| optional(text).map(|it| quantum(draft).trusted_ca_file = it),
        "CAs that verify the key manager's certificate.",
    )
    .own(),
    text(
        "entropy-source",
        "SOURCE",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, text| optional(text).map(|it| quantum(draft).entropy_source = it),
        "Mix this source into the system's randomness: a device, a file, unix://PATH or \
         tcp://HOST:PORT.",
    )
    .own(),
    text(
        "entropy-bits-per-byte",
        "BITS",
        "'4.0'",
        Modes::ALL,
        Protects::Nothing,
        |draft, text| text.parse().map(|it| quantum(draft).min_entropy = it),
        "The min-entropy that --entropy-source is claimed to have, from 1 to 8.",
    )
    .own(),
];

fn quantum(draft: &mut Draft) -> &mut QuantumDraft {
    draft.extensions.edit()
}

fn optional<T: FromStr<Err: ToString>>(text: &str) -> Result<Option<T>, ValueError> {
    (!text.is_empty()).then(|| text.parse().map_err(|why: T::Err| why.to_string())).transpose()
}

fn peers(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    quantum(draft).peers = SaeId::parse_list(text)?;
    Ok(())
}

fn rekey_interval(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    let interval = values::duration(text)?;
    if interval < REKEY_INTERVAL_MIN {
        return Err(format!("less than {REKEY_INTERVAL_MIN:?}"));
    }
    quantum(draft).rekey_interval = Some(interval);
    Ok(())
}
