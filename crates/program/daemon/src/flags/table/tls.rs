//! Flags of TLS, for clients and for peers.

use quorate_cli_common::flags::values::{self, ValueError};

use super::{Effect, Flag, Kind, upkeep::OLD_NAME};
use crate::flags::{post_quantum, settings::Draft};

type Set = fn(&mut Draft, &str) -> Result<(), ValueError>;

const fn text(name: &'static str, set: Set, help: &'static str) -> Flag {
    Flag { name, default: "''", kind: Kind::Text, effect: Effect::Set(set, help) }
}

const fn switch(name: &'static str, set: Set, help: &'static str) -> Flag {
    Flag { name, default: "'false'", kind: Kind::Bool, effect: Effect::Set(set, help) }
}

/// In the order of `etcd --help`.
pub(in super::super) const FLAGS: &[Flag] = &[
    text(
        "cert-file",
        |draft, value| keep(&mut draft.client_tls.cert_file, value),
        "The certificate shown to clients at https:// URLs. Read again when it changes.",
    ),
    text("key-file", |draft, value| keep(&mut draft.client_tls.key_file, value), "Its key."),
    switch(
        "client-cert-auth",
        |draft, value| turn(&mut draft.client_tls.requires_client_cert, value),
        "Clients need a certificate of --trusted-ca-file.",
    ),
    text(
        "client-cert-file",
        |draft, value| keep(&mut draft.client_tls.client_cert_file, value),
        "Not needed: this server is nobody's client.",
    ),
    text(
        "client-key-file",
        |draft, value| keep(&mut draft.client_tls.client_key_file, value),
        "Not needed: this server is nobody's client.",
    ),
    text(
        "client-crl-file",
        |draft, value| keep(&mut draft.client_tls.crl_file, value),
        "Revocation lists for clients' certificates, PEM or DER. While it can't be read, all are refused.",
    ),
    text(
        "client-cert-allowed-hostname",
        |draft, value| list(&mut draft.client_tls.allowed_hostnames, value),
        "Only clients whose certificate is good for one of these are served.",
    ),
    text(
        "trusted-ca-file",
        |draft, value| keep(&mut draft.client_tls.trusted_ca_file, value),
        "Whose certificates clients need; given, they need one whatever --client-cert-auth says.",
    ),
    switch(
        "auto-tls",
        |draft, value| turn(&mut draft.client_tls.makes_own, value),
        "Without --cert-file a certificate is made, which nobody vouches for.",
    ),
    text(
        "peer-cert-file",
        |draft, value| keep(&mut draft.peer_tls.cert_file, value),
        "The certificate shown to other members, both ways, at https:// URLs. Read again when it changes.",
    ),
    text("peer-key-file", |draft, value| keep(&mut draft.peer_tls.key_file, value), "Its key."),
    switch(
        "peer-client-cert-auth",
        |draft, value| turn(&mut draft.peer_tls.requires_client_cert, value),
        "Members need a certificate of --peer-trusted-ca-file.",
    ),
    text(
        "peer-client-cert-file",
        |draft, value| keep(&mut draft.peer_tls.client_cert_file, value),
        "What is shown to members that are dialled, if it is another one.",
    ),
    text(
        "peer-client-key-file",
        |draft, value| keep(&mut draft.peer_tls.client_key_file, value),
        "Its key.",
    ),
    text(
        "peer-trusted-ca-file",
        |draft, value| keep(&mut draft.peer_tls.trusted_ca_file, value),
        "Whose certificates members need, both ways.",
    ),
    text(
        "peer-cert-allowed-cn",
        |draft, value| list(&mut draft.peer_tls.allowed_cns, value),
        "Only members whose certificate has one of these common names are let in.",
    ),
    text(
        "peer-cert-allowed-hostname",
        |draft, value| list(&mut draft.peer_tls.allowed_hostnames, value),
        "Only members whose certificate is good for one of these are let in.",
    ),
    switch(
        "peer-skip-client-san-verification",
        |draft, value| turn(&mut draft.peer_tls.skips_address, value),
        "Members may call from addresses that are not in their certificates.",
    ),
    switch(
        "experimental-peer-skip-client-san-verification",
        |draft, value| turn(&mut draft.peer_tls.skips_address, value),
        OLD_NAME,
    ),
    switch(
        "peer-auto-tls",
        |draft, value| turn(&mut draft.peer_tls.makes_own, value),
        "Without --peer-cert-file certificates are made. Nobody can read along, but whoever stands between members from the start.",
    ),
    text(
        "peer-crl-file",
        |draft, value| keep(&mut draft.peer_tls.crl_file, value),
        "Revocation lists for members' certificates, PEM or DER. While it can't be read, all are refused.",
    ),
    Flag {
        name: "self-signed-cert-validity",
        default: "'1'",
        kind: Kind::Text,
        effect: Effect::Set(
            |draft, value| {
                draft.self_signed_years = values::number(value)?;
                let is_sensible = (1..=100).contains(&draft.self_signed_years);
                if is_sensible { Ok(()) } else { Err("not from 1 to 100".to_owned()) }
            },
            "How many years certificates are good for that are made here.",
        ),
    },
    text(
        "cipher-suites",
        |draft, value| algorithms(&mut draft.tls_policy.cipher_suites, value),
        "Only these are used with TLS 1.2, separated by commas; none: all that are safe.",
    ),
    Flag {
        name: "tls-min-version",
        default: "'TLS1.2'",
        kind: Kind::Text,
        effect: Effect::Set(
            |draft, value| version(&mut draft.tls_policy.version_min, value),
            "No older version is spoken: TLS1.2 or TLS1.3.",
        ),
    },
    text(
        "tls-max-version",
        |draft, value| version(&mut draft.tls_policy.version_max, value),
        "No newer version is spoken.",
    ),
    switch(
        "tls-require-post-quantum",
        |draft, value| turn(&mut draft.tls_policy.requires_post_quantum, value),
        "Whoever can't exchange keys by X25519MLKEM768 is turned away (Quorate's own flag).",
    ),
    Flag {
        name: "require-post-quantum",
        default: "'off'",
        kind: Kind::Text,
        effect: Effect::Set(
            |draft, value| {
                [draft.client_tls.post_quantum, draft.peer_tls.post_quantum] =
                    post_quantum::parts(value)?;
                Ok(())
            },
            "Refuse classical key exchange and certificates of 'peers', 'clients' or 'all'; with ':key-exchange' or ':certificates' behind it, only that (Quorate's own flag).",
        ),
    },
    text(
        "tls-key-exchanges",
        |draft, value| algorithms(&mut draft.tls_policy.key_exchanges, value),
        "Only these groups exchange keys: X25519MLKEM768, X25519, secp256r1, secp384r1; none: all (Quorate's own flag).",
    ),
    switch(
        "peer-require-bound-cert",
        |draft, value| turn(&mut draft.peer_tls.requires_binding, value),
        "Every peer needs a certificate that names it and its cluster, as those of `quorate pki` do (Quorate's own flag).",
    ),
];

#[allow(clippy::unnecessary_wraps, reason = "all setters have the type of those that can fail")]
pub(super) fn keep(setting: &mut String, value: &str) -> Result<(), ValueError> {
    value.clone_into(setting);
    Ok(())
}

#[allow(clippy::unnecessary_wraps, reason = "all setters have the type of those that can fail")]
pub(super) fn list(setting: &mut Vec<String>, value: &str) -> Result<(), ValueError> {
    let names = value.split(',').map(str::trim).filter(|name| !name.is_empty());
    *setting = names.map(str::to_owned).collect();
    Ok(())
}

fn algorithms(setting: &mut Vec<String>, value: &str) -> Result<(), ValueError> {
    post_quantum::check_not_refused(value)?;
    list(setting, value)
}

pub(super) fn turn(setting: &mut bool, value: &str) -> Result<(), ValueError> {
    *setting = values::boolean(value)?;
    Ok(())
}

fn version(setting: &mut Option<quorate_tls::TlsVersion>, value: &str) -> Result<(), ValueError> {
    *setting = match value {
        "" => None,
        _ => Some(value.parse().map_err(|error: quorate_tls::TlsError| error.to_string())?),
    };
    Ok(())
}
