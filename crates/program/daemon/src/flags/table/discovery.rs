//! The flags for finding the first members.

use quorate_cli_common::flags::values::{self, ValueError};

use super::{Flag, Kind, upkeep::flag};
use crate::flags::settings::Draft;

/// A flag that is handed to the client of the discovery service, under the name that `quorate ctl` has for it.
macro_rules! of_client {
    ($name:literal, $kind:ident, $default:literal, $as_ctl:literal) => {
        flag(
            $name,
            Kind::$kind,
            $default,
            |draft, value| hand_on(draft, Kind::$kind, $as_ctl, value),
            concat!("For --discovery-endpoints, what --", $as_ctl, " is for etcdctl."),
        )
    };
}

/// In DNS, then in another cluster.
pub(super) const FLAGS: &[Flag] = &[
    flag(
        "discovery-srv",
        Kind::Text,
        "''",
        |draft, value| set(&mut draft.discovery.domain, value),
        "The domain whose SRV records name the first members.",
    ),
    flag(
        "discovery-srv-name",
        Kind::Text,
        "''",
        |draft, value| set(&mut draft.discovery.service_suffix, value),
        "A suffix of the service in these records.",
    ),
    flag(
        "discovery-endpoints",
        Kind::Text,
        "''",
        |draft, value| set(&mut draft.discovery.endpoints, value),
        "Endpoints of another cluster, in which the first members register.",
    ),
    flag(
        "discovery-token",
        Kind::Text,
        "''",
        |draft, value| set(&mut draft.discovery.token, value),
        "The name of this cluster there.",
    ),
    of_client!("discovery-dial-timeout", Duration, "'2s'", "dial-timeout"),
    of_client!("discovery-request-timeout", Duration, "'5s'", "command-timeout"),
    of_client!("discovery-keepalive-time", Duration, "'2s'", "keepalive-time"),
    of_client!("discovery-keepalive-timeout", Duration, "'6s'", "keepalive-timeout"),
    of_client!("discovery-insecure-transport", Bool, "'true'", "insecure-transport"),
    of_client!("discovery-insecure-skip-tls-verify", Bool, "'false'", "insecure-skip-tls-verify"),
    of_client!("discovery-cert", Text, "''", "cert"),
    of_client!("discovery-key", Text, "''", "key"),
    of_client!("discovery-cacert", Text, "''", "cacert"),
    of_client!("discovery-user", Text, "''", "user"),
    of_client!("discovery-password", Text, "''", "password"),
    of_client!("discovery-auth-jwt-token", Text, "''", "auth-jwt-token"),
    of_client!("discovery-max-request-bytes", Text, "'0'", "max-request-bytes"),
    of_client!("discovery-max-recv-bytes", Text, "'0'", "max-recv-bytes"),
];

fn set(setting: &mut String, value: &str) -> Result<(), ValueError> {
    values::printable("value", value)?;
    value.clone_into(setting);
    Ok(())
}

fn hand_on(draft: &mut Draft, kind: Kind, name: &str, value: &str) -> Result<(), ValueError> {
    match kind {
        Kind::Text => {}
        Kind::Bool => _ = values::boolean(value)?,
        Kind::Duration => _ = values::duration(value)?,
    }
    draft.discovery.client_flags.push(format!("--{name}={value}"));
    Ok(())
}
