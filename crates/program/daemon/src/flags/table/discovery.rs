//! Flags for discovering the initial members, through DNS or through another cluster.

use quorate_cli_common::flags::values::{self, ValueError};

use super::{Effect, Flag, Kind, Modes, Protects, text};
use crate::flags::settings::Draft;

/// A flag that is forwarded to the discovery client under its `quorate ctl` name.
macro_rules! of_client {
    ($name:literal, $kind:ident, $value_name:literal, $default:literal, $protects:ident, $as_ctl:literal) => {
        Flag::new(
            $name,
            Kind::$kind,
            $value_name,
            $default,
            Modes::MEMBERS,
            Protects::$protects,
            Effect::Set(
                |draft, value| forward(draft, Kind::$kind, $as_ctl, value),
                concat!("Like etcdctl's --", $as_ctl, ", for --discovery-endpoints."),
            ),
        )
    };
}

pub(super) const FLAGS: &[Flag] = &[
    text(
        "discovery-srv",
        "DOMAIN",
        "''",
        Modes::MEMBERS,
        Protects::Cluster,
        |draft, value| set(&mut draft.discovery.domain, value),
        "Discover the initial members from the SRV records of this DNS domain.",
    ),
    text(
        "discovery-srv-name",
        "SUFFIX",
        "''",
        Modes::MEMBERS,
        Protects::Cluster,
        |draft, value| set(&mut draft.discovery.service_suffix, value),
        "A suffix for the service name in the SRV records.",
    ),
    text(
        "discovery-endpoints",
        "URLS",
        "''",
        Modes::MEMBERS,
        Protects::Cluster,
        |draft, value| set(&mut draft.discovery.endpoints, value),
        "Discover the initial members by registering with the cluster at these endpoints.",
    ),
    text(
        "discovery-token",
        "TOKEN",
        "''",
        Modes::MEMBERS,
        Protects::Cluster,
        |draft, value| set(&mut draft.discovery.token, value),
        "The name under which this cluster's members register at --discovery-endpoints.",
    ),
    of_client!("discovery-dial-timeout", Duration, "DURATION", "'2s'", Nothing, "dial-timeout"),
    of_client!(
        "discovery-request-timeout",
        Duration,
        "DURATION",
        "'5s'",
        Nothing,
        "command-timeout"
    ),
    of_client!("discovery-keepalive-time", Duration, "DURATION", "'2s'", Nothing, "keepalive-time"),
    of_client!(
        "discovery-keepalive-timeout",
        Duration,
        "DURATION",
        "'6s'",
        Nothing,
        "keepalive-timeout"
    ),
    of_client!(
        "discovery-insecure-transport",
        Bool,
        "BOOL",
        "'true'",
        Access,
        "insecure-transport"
    )
    .needs(&["discovery-endpoints"]),
    of_client!(
        "discovery-insecure-skip-tls-verify",
        Bool,
        "BOOL",
        "'false'",
        Nothing,
        "insecure-skip-tls-verify"
    ),
    of_client!("discovery-cert", Text, "FILE", "''", Nothing, "cert"),
    of_client!("discovery-key", Text, "FILE", "''", Nothing, "key"),
    of_client!("discovery-cacert", Text, "FILE", "''", Access, "cacert")
        .needs(&["discovery-endpoints"]),
    of_client!("discovery-user", Text, "USER", "''", Nothing, "user"),
    of_client!("discovery-password", Text, "PASSWORD", "''", Nothing, "password"),
    of_client!("discovery-auth-jwt-token", Text, "TOKEN", "''", Nothing, "auth-jwt-token"),
    of_client!("discovery-max-request-bytes", Text, "BYTES", "'0'", Nothing, "max-request-bytes"),
    of_client!("discovery-max-recv-bytes", Text, "BYTES", "'0'", Nothing, "max-recv-bytes"),
];

fn set(setting: &mut String, value: &str) -> Result<(), ValueError> {
    values::printable("value", value)?;
    value.clone_into(setting);
    Ok(())
}

fn forward(draft: &mut Draft, kind: Kind, name: &str, value: &str) -> Result<(), ValueError> {
    match kind {
        Kind::Text => {}
        Kind::Bool => _ = values::boolean(value)?,
        Kind::Duration => _ = values::duration(value)?,
    }
    draft.discovery.client_flags.push(format!("--{name}={value}"));
    Ok(())
}
