//! Flags of who may use the client port, and of what it serves beside gRPC.

use super::{
    super::values,
    Effect, Flag, Kind,
    tls::{list, turn},
};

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
