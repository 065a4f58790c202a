//! Flags of who may use the client port, and of what it serves beside gRPC.

use quorate_cli_common::flags::values::{self, ValueError};
use quorate_etcd_api::Limits;

use super::{
    Effect, Flag, Kind,
    tls::{list, turn},
};
use crate::flags::settings::Draft;

/// etcd's first, then ours.
pub(super) const FLAGS: &[Flag] = &[
    Flag {
        name: "enable-grpc-gateway",
        default: "'true'",
        kind: Kind::Bool,
        effect: Effect::Set(
            |draft, value| turn(&mut draft.http.has_gateway, value),
            "Serve the API as JSON under /v3/.",
        ),
    },
    Flag {
        name: "cors",
        default: "'*'",
        kind: Kind::Text,
        effect: Effect::Set(
            |draft, value| list(&mut draft.http.origins, value),
            "Origins whose web pages may use the HTTP endpoints, separated by commas.",
        ),
    },
    Flag {
        name: "host-whitelist",
        default: "'*'",
        kind: Kind::Text,
        effect: Effect::Set(
            |draft, value| list(&mut draft.http.hosts, value),
            "Host names under which HTTP requests without TLS are answered, separated by commas.",
        ),
    },
    Flag {
        name: "max-concurrent-streams",
        default: "'1048576'",
        kind: Kind::Text,
        effect: Effect::Set(
            streams,
            "Calls at a time on one connection, and through the JSON gateway in all; more wait.",
        ),
    },
    Flag {
        name: "enable-console",
        default: "'true'",
        kind: Kind::Bool,
        effect: Effect::Set(
            |draft, value| turn(&mut draft.has_console, value),
            "Serve the web console under /ui, wherever the JSON gateway is served.",
        ),
    },
    Flag {
        name: "max-connections-per-address",
        default: "'16384'",
        kind: Kind::Text,
        effect: Effect::Set(
            |draft, value| {
                values::number(value).map(|count| draft.limits.connections_of_address_max = count)
            },
            "Client connections from one IP address; more are closed. 0: no limit.",
        ),
    },
];

/// 0 and etcd's default, 4294967295, mean as many as can be.
fn streams(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    let most = Limits::default().concurrent_streams_max;
    draft.limits.concurrent_streams_max = match values::number(value)? {
        0 => most,
        count => most.min(count),
    };
    Ok(())
}
