//! A restriction that etcd has in its configuration file only.

use super::{Flag, Kind, tls::list, upkeep::flag};

/// `allowed-cn` of `client-transport-security`.
pub(super) const FLAGS: &[Flag] = &[flag(
    "client-cert-allowed-cn",
    Kind::Text,
    "''",
    |draft, value| list(&mut draft.client_tls.allowed_cns, value),
    "Only clients whose certificate has one of these common names are served (Quorate's own flag).",
)];
