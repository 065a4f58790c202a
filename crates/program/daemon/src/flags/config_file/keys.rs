//! The keys of etcd's configuration file that are not the names of flags.
//!
//! Source: the JSON names of `Config`, `configJSON` and `securityConfig` in etcd 3.7
//! `server/embed/config.go`, and of the types that they hold.

use crate::flags::table::{self, Flag, Protects};

const CLIENT_TLS: &str = "client-transport-security";
const PEER_TLS: &str = "peer-transport-security";

const GO_TLS: &str = "it is a field of etcd's Go library; the TLS settings, crl-file among them, \
                      go into client-transport-security and peer-transport-security";
const GO_FIELD: &str =
    "it is a field of etcd's Go library; use the key that is named like the flag";
const OVERWRITTEN: &str = "etcd overwrites it after reading the file";

/// The meaning of a key.
#[derive(Clone, Copy, Debug)]
pub(super) enum Meaning {
    /// The flag of this name.
    Flag(&'static str),
    /// A nested block of keys, with this name.
    Block(&'static str),
    /// No effect, for this reason.
    NoEffect(&'static str),
    /// Unsupported, for this reason.
    Refused(&'static str),
}

/// The block (empty: the top level), the key in lower case, and its meaning.
const KEYS: &[(&str, &str, Meaning)] = &[
    ("", CLIENT_TLS, Meaning::Block(CLIENT_TLS)),
    (CLIENT_TLS, "cert-file", Meaning::Flag("cert-file")),
    (CLIENT_TLS, "key-file", Meaning::Flag("key-file")),
    (CLIENT_TLS, "client-cert-file", Meaning::Flag("client-cert-file")),
    (CLIENT_TLS, "client-key-file", Meaning::Flag("client-key-file")),
    (CLIENT_TLS, "client-cert-auth", Meaning::Flag("client-cert-auth")),
    (CLIENT_TLS, "trusted-ca-file", Meaning::Flag("trusted-ca-file")),
    (CLIENT_TLS, "auto-tls", Meaning::Flag("auto-tls")),
    (CLIENT_TLS, "allowed-cn", Meaning::Flag("client-cert-allowed-cn")),
    (CLIENT_TLS, "allowed-hostname", Meaning::Flag("client-cert-allowed-hostname")),
    (
        CLIENT_TLS,
        "skip-client-san-verification",
        Meaning::NoEffect("the addresses of clients are never checked"),
    ),
    ("", PEER_TLS, Meaning::Block(PEER_TLS)),
    (PEER_TLS, "cert-file", Meaning::Flag("peer-cert-file")),
    (PEER_TLS, "key-file", Meaning::Flag("peer-key-file")),
    (PEER_TLS, "client-cert-file", Meaning::Flag("peer-client-cert-file")),
    (PEER_TLS, "client-key-file", Meaning::Flag("peer-client-key-file")),
    (PEER_TLS, "client-cert-auth", Meaning::Flag("peer-client-cert-auth")),
    (PEER_TLS, "trusted-ca-file", Meaning::Flag("peer-trusted-ca-file")),
    (PEER_TLS, "auto-tls", Meaning::Flag("peer-auto-tls")),
    (PEER_TLS, "allowed-cn", Meaning::Flag("peer-cert-allowed-cn")),
    (PEER_TLS, "allowed-hostname", Meaning::Flag("peer-cert-allowed-hostname")),
    (PEER_TLS, "skip-client-san-verification", Meaning::Flag("peer-skip-client-san-verification")),
    ("", "socket-options", Meaning::Block("socket-options")),
    ("socket-options", "reuse-port", Meaning::Flag("socket-reuse-port")),
    ("socket-options", "reuse-address", Meaning::Flag("socket-reuse-address")),
    ("", "discovery-config", Meaning::Block("discovery-config")),
    ("discovery-config", "token", Meaning::Flag("discovery-token")),
    ("discovery-config", "client", Meaning::Block("client")),
    ("client", "endpoints", Meaning::Flag("discovery-endpoints")),
    ("client", "request-timeout", Meaning::Flag("discovery-request-timeout")),
    ("client", "dial-timeout", Meaning::Flag("discovery-dial-timeout")),
    ("client", "keepalive-time", Meaning::Flag("discovery-keepalive-time")),
    ("client", "keepalive-timeout", Meaning::Flag("discovery-keepalive-timeout")),
    ("client", "max-request-bytes", Meaning::Flag("discovery-max-request-bytes")),
    ("client", "max-recv-bytes", Meaning::Flag("discovery-max-recv-bytes")),
    ("client", "secure", Meaning::Block("secure")),
    ("secure", "cert", Meaning::Flag("discovery-cert")),
    ("secure", "key", Meaning::Flag("discovery-key")),
    ("secure", "cacert", Meaning::Flag("discovery-cacert")),
    ("secure", "server-name", Meaning::Refused("a certificate must name the host of its endpoint")),
    ("secure", "insecure-transport", Meaning::Flag("discovery-insecure-transport")),
    ("secure", "insecure-skip-tls-verify", Meaning::Flag("discovery-insecure-skip-tls-verify")),
    ("client", "auth", Meaning::Block("auth")),
    ("auth", "username", Meaning::Flag("discovery-user")),
    ("auth", "password", Meaning::Flag("discovery-password")),
    ("auth", "token", Meaning::Flag("discovery-auth-jwt-token")),
    // Go's JSON decoder reads an untagged field under its Go name.
    ("", "clienttlsinfo", Meaning::Refused(GO_TLS)),
    ("", "peertlsinfo", Meaning::Refused(GO_TLS)),
    ("", "listenpeerurls", Meaning::Refused(GO_FIELD)),
    ("", "listenclienturls", Meaning::Refused(GO_FIELD)),
    ("", "listenclienthttpurls", Meaning::Refused(GO_FIELD)),
    ("", "listenmetricsurls", Meaning::Refused(GO_FIELD)),
    ("", "advertisepeerurls", Meaning::Refused(GO_FIELD)),
    ("", "advertiseclienturls", Meaning::Refused(GO_FIELD)),
    ("", "hostwhitelist", Meaning::Refused(GO_FIELD)),
    ("", "grpc-additional-server-options", Meaning::Refused("it holds values of Go's gRPC")),
    ("", "zaploggerbuilder", Meaning::Refused("it holds a Go function")),
    ("", "serverfeaturegate", Meaning::NoEffect("the key for this is feature-gates")),
    ("", "clientautotls", Meaning::NoEffect(OVERWRITTEN)),
    ("", "peerautotls", Meaning::NoEffect(OVERWRITTEN)),
    ("", "flagsexplicitlyset", Meaning::NoEffect(OVERWRITTEN)),
];

/// The meaning of etcd's `key` in `block`, unless it is a top-level flag name.
pub(super) fn meaning(block: &str, key: &str) -> Option<Meaning> {
    KEYS.iter().find(|row| (row.0, row.1) == (block, key)).map(|row| row.2)
}

/// The flag that `key` names in `block`: any flag at the top level, and in a TLS block a flag with
/// or without the port's prefix. etcd ignores many of these.
pub(super) fn flag_by_name(block: &str, key: &str) -> Option<&'static Flag> {
    match block {
        "" => table::find(key),
        CLIENT_TLS if key == "crl-file" => table::find("client-crl-file"),
        CLIENT_TLS => table::find(key),
        PEER_TLS => table::find(&format!("peer-{}", key.strip_prefix("peer-").unwrap_or(key))),
        _ => None,
    }
}

/// Whether etcd's file has the setting of `flag` only inside a block, or not at all.
pub(super) fn is_nested(flag: &str) -> bool {
    flag.ends_with("crl-file")
        || KEYS.iter().any(|row| matches!(row.2, Meaning::Flag(name) if name == flag))
}

/// The keys of `block`, for a suggestion.
pub(super) fn of_block(block: &str) -> impl Iterator<Item = String> {
    let own = KEYS.iter().filter(move |row| row.0 == block).map(|row| row.1);
    let flags = table::flags().filter(move |_| block.is_empty()).map(|flag| flag.name);
    own.chain(flags).map(str::to_owned)
}

/// The stakes of the top-level blocks and of the keys in the TLS blocks: those of their flags.
pub(in crate::flags) fn protecting() -> impl Iterator<Item = (&'static str, Protects)> {
    let of_flag = |meaning| {
        let Meaning::Flag(name) = meaning else { return None };
        table::find(name).map(|flag| flag.protects)
    };
    let rows = KEYS.iter().filter(|row| row.0.is_empty() || is_tls(row.0));
    let keys = rows.filter_map(move |&(_, key, meaning)| {
        let within = KEYS.iter().filter(|row| row.0 == key).filter_map(|row| of_flag(row.2));
        Some((key, within.chain(of_flag(meaning)).max()?))
    });
    keys.chain(flag_by_name(CLIENT_TLS, "crl-file").map(|flag| ("crl-file", flag.protects)))
}

/// Whether `block` holds TLS settings.
pub(super) fn is_tls(block: &str) -> bool {
    [CLIENT_TLS, PEER_TLS].contains(&block)
}
