//! TLS flags for clients and peers.

use quorate_cli_common::flags::values::{self, ValueError};

use super::{Flag, Modes, OLD_NAME, Protects, switch, text};
use crate::flags::post_quantum;

/// TLS on the client ports.
// The URLs decide whether a port has TLS, and such a port does not start without a key pair. So a
// pair that is missed weakens only a port that would sign its own.
pub(super) const CLIENT_FLAGS: &[Flag] = &[
    text(
        "cert-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_text(&mut draft.client_tls.cert_file, value),
        "The server certificate for https:// client URLs. Reloaded when it changes.",
    )
    .needs(&["auto-tls"]),
    text(
        "key-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_text(&mut draft.client_tls.key_file, value),
        "The private key of --cert-file.",
    )
    .needs(&["auto-tls"]),
    text(
        "trusted-ca-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_text(&mut draft.client_tls.trusted_ca_file, value),
        "Certificate authorities (CAs) that verify client certificates. Setting it requires a \
         certificate from every client, regardless of --client-cert-auth.",
    ),
    switch(
        "client-cert-auth",
        "'false'",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_bool(&mut draft.client_tls.requires_client_cert, value),
        "Require client certificates signed by a CA in --trusted-ca-file (mTLS).",
    ),
    text(
        "client-crl-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_text(&mut draft.client_tls.crl_file, value),
        "Revocation lists for client certificates, in PEM or DER. While the file is unreadable, \
         all certificates are rejected.",
    ),
    text(
        "client-cert-allowed-cn",
        "NAMES",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_list(&mut draft.client_tls.allowed_cns, value),
        "Accept only client certificates with one of these common names.",
    )
    .own(),
    text(
        "client-cert-allowed-hostname",
        "HOSTS",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_list(&mut draft.client_tls.allowed_hostnames, value),
        "Accept only client certificates that are valid for one of these host names.",
    ),
    switch(
        "auto-tls",
        "'false'",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_bool(&mut draft.client_tls.is_self_signed, value),
        "Generate a self-signed certificate if --cert-file is not set. Clients cannot verify it.",
    )
    .needs(&[]),
    text(
        "client-cert-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set_text(&mut draft.client_tls.client_cert_file, value),
        "The certificate for region backups and restores, if it differs from --cert-file.",
    ),
    text(
        "client-key-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set_text(&mut draft.client_tls.client_key_file, value),
        "The private key of --client-cert-file.",
    ),
];

/// TLS between members.
pub(super) const PEER_FLAGS: &[Flag] = &[
    text(
        "peer-cert-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_text(&mut draft.peer_tls.cert_file, value),
        "The certificate for incoming and outgoing https:// peer connections. Reloaded when it \
         changes.",
    )
    .needs(&["peer-auto-tls"]),
    text(
        "peer-key-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_text(&mut draft.peer_tls.key_file, value),
        "The private key of --peer-cert-file.",
    )
    .needs(&["peer-auto-tls"]),
    text(
        "peer-trusted-ca-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_text(&mut draft.peer_tls.trusted_ca_file, value),
        "CAs that verify the certificates of peers, on incoming and outgoing connections.",
    ),
    switch(
        "peer-client-cert-auth",
        "'false'",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_bool(&mut draft.peer_tls.requires_client_cert, value),
        "Require peer certificates signed by a CA in --peer-trusted-ca-file (mTLS).",
    ),
    text(
        "peer-client-cert-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set_text(&mut draft.peer_tls.client_cert_file, value),
        "The certificate for outgoing peer connections, if it differs from --peer-cert-file.",
    ),
    text(
        "peer-client-key-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set_text(&mut draft.peer_tls.client_key_file, value),
        "The private key of --peer-client-cert-file.",
    ),
    text(
        "peer-crl-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_text(&mut draft.peer_tls.crl_file, value),
        "Revocation lists for peer certificates, in PEM or DER. While the file is unreadable, \
         all certificates are rejected.",
    ),
    text(
        "peer-cert-allowed-cn",
        "NAMES",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_list(&mut draft.peer_tls.allowed_cns, value),
        "Accept only peer certificates with one of these common names.",
    ),
    text(
        "peer-cert-allowed-hostname",
        "HOSTS",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_list(&mut draft.peer_tls.allowed_hostnames, value),
        "Accept only peer certificates that are valid for one of these host names.",
    ),
    switch(
        "peer-skip-client-san-verification",
        "'false'",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set_bool(&mut draft.peer_tls.skips_address, value),
        "Accept peers that connect from an address that is not in their certificate.",
    ),
    switch(
        "experimental-peer-skip-client-san-verification",
        "'false'",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set_bool(&mut draft.peer_tls.skips_address, value),
        OLD_NAME,
    ),
    switch(
        "peer-require-bound-cert",
        "'false'",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_bool(&mut draft.peer_tls.requires_binding, value),
        "Require every peer's certificate to name that peer and its cluster, as those from \
         'quorate pki' do.",
    )
    .own(),
    switch(
        "peer-auto-tls",
        "'false'",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_bool(&mut draft.peer_tls.is_self_signed, value),
        "Encrypt peer traffic with self-signed certificates if --peer-cert-file is not set. \
         Peers are not authenticated.",
    )
    .needs(&[]),
];

/// Settings for both kinds of port.
pub(super) const SHARED_FLAGS: &[Flag] = &[
    text(
        "tls-min-version",
        "VERSION",
        "'TLS1.2'",
        Modes::ALL,
        Protects::Access,
        |draft, value| version(&mut draft.tls_policy.version_min, value),
        "Minimum TLS version: TLS1.2 or TLS1.3.",
    ),
    text(
        "tls-max-version",
        "VERSION",
        "''",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| version(&mut draft.tls_policy.version_max, value),
        "Maximum TLS version: TLS1.2 or TLS1.3.",
    ),
    text(
        "cipher-suites",
        "NAMES",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| algorithms(&mut draft.tls_policy.cipher_suites, value),
        "Cipher suites to allow with TLS 1.2; by default all secure ones.",
    ),
    text(
        "tls-key-exchanges",
        "NAMES",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| algorithms(&mut draft.tls_policy.key_exchanges, value),
        "Key exchange groups to allow: X25519MLKEM768, X25519, secp256r1, secp384r1; by default \
         all.",
    )
    .own(),
    switch(
        "tls-require-post-quantum",
        "'false'",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_bool(&mut draft.tls_policy.requires_post_quantum, value),
        "Reject TLS connections that cannot use the X25519MLKEM768 key exchange.",
    )
    .own(),
    text(
        "require-post-quantum",
        "PORTS",
        "'off'",
        Modes::ALL,
        Protects::Access,
        |draft, value| {
            [draft.client_tls.post_quantum, draft.peer_tls.post_quantum] =
                post_quantum::parts(value)?;
            Ok(())
        },
        "Reject classical key exchange and certificates from 'peers', 'clients' or 'all'. Append \
         ':key-exchange' or ':certificates' to restrict only that part.",
    )
    .own(),
    text(
        "self-signed-cert-validity",
        "YEARS",
        "'1'",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| {
            draft.self_signed_years = values::number(value)?;
            let is_sensible = (1..=100).contains(&draft.self_signed_years);
            if is_sensible { Ok(()) } else { Err("not from 1 to 100".to_owned()) }
        },
        "Validity of the certificates of --auto-tls and --peer-auto-tls, from 1 to 100 years.",
    ),
];

#[allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]
pub(super) fn set_text(setting: &mut String, value: &str) -> Result<(), ValueError> {
    value.clone_into(setting);
    Ok(())
}

#[allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]
pub(super) fn set_list(setting: &mut Vec<String>, value: &str) -> Result<(), ValueError> {
    let names = value.split(',').map(str::trim).filter(|name| !name.is_empty());
    *setting = names.map(str::to_owned).collect();
    Ok(())
}

fn algorithms(setting: &mut Vec<String>, value: &str) -> Result<(), ValueError> {
    post_quantum::check_not_refused(value)?;
    set_list(setting, value)
}

/// The setter of a switch.
pub fn set_bool(setting: &mut bool, value: &str) -> Result<(), ValueError> {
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
