//! Flags that limit clients. `docs/limits.md` describes what happens at each limit.

use std::{num::ParseIntError, str::FromStr, time::Duration};

use quorate_cli_common::flags::values::{self, ValueError};
use quorate_etcd_api::Limits;

use super::{Flag, Modes, Protects, duration, text};
use crate::flags::settings::Draft;

/// Limits on requests, watches and leases.
pub(super) const REQUEST_FLAGS: &[Flag] = &[
    text(
        "max-request-bytes",
        "BYTES",
        "'1572864'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| values::number(value).map(|bytes| draft.max_request_bytes = bytes),
        "Maximum size of a client request.",
    ),
    text(
        "max-txn-ops",
        "N",
        "'128'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| values::number(value).map(|count| draft.max_txn_ops = count),
        "Maximum number of operations in a transaction.",
    ),
    text(
        "max-txn-depth",
        "N",
        "'40'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.txn_depth_max, value),
        "Maximum nesting depth of a transaction, up to 40; 1 forbids nesting.",
    )
    .own(),
    text(
        "max-txn-keys",
        "N",
        "'1000000'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.txn_keys_max, value),
        "Maximum number of keys that a writing transaction may scan.",
    )
    .own(),
    text(
        "max-read-bytes",
        "BYTES",
        "'1073741824'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.read_bytes_max, value),
        "Maximum memory for one sorted range or read-only transaction.",
    )
    .own(),
    text(
        "max-range-buffer-bytes",
        "BYTES",
        "'4194304'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.range_kept_bytes_max, value),
        "Buffer for one range in key order; the rest is read as the client receives it.",
    )
    .own(),
    text(
        "max-answer-bytes",
        "BYTES",
        "'67108864'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.answer_bytes_max, value),
        "Maximum total size of unsent large responses from memory, and of those from disk.",
    )
    .own(),
    text(
        "max-waiting-proposal-bytes",
        "BYTES",
        "'268435456'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.proposal_bytes_waiting_max, value),
        "Maximum total size of queued writes; further ones are refused.",
    )
    .own(),
    text(
        "max-apply-lag",
        "N",
        "'5000'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.apply_lag_max, value),
        "Refuse writes when this many committed entries are not applied yet.",
    )
    .own(),
    text(
        "max-watchers",
        "N",
        "'2097152'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.watchers_max, value),
        "Maximum number of watchers on this member.",
    )
    .own(),
    text(
        "max-watchers-per-stream",
        "N",
        "'1048576'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.stream_watchers_max, value),
        "Maximum number of watchers on one watch stream.",
    )
    .own(),
    text(
        "max-leases",
        "N",
        "'4194304'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.leases_max, value),
        "This member grants no lease once the cluster has this many.",
    )
    .own(),
    text(
        "max-leases-per-connection",
        "N",
        "'1048576'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.leases_of_client_max, value),
        "Maximum number of live leases granted over one connection.",
    )
    .own(),
];

/// Limits on client connections.
pub(super) const CONNECTION_FLAGS: &[Flag] = &[
    text(
        "max-connections",
        "N",
        "'100000'",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.connections_max, value),
        "Maximum number of client connections; further ones wait, or replace those of the user or \
         address that has the most.",
    )
    .own(),
    text(
        "max-connections-per-address",
        "N",
        "'16384'",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| {
            values::number(value).map(|count| draft.limits.connections_of_address_max = count)
        },
        "Maximum client connections from one IP address; beyond it, one is closed for each new \
         one. 0 means no limit.",
    )
    .own(),
    text(
        "max-concurrent-streams",
        "N",
        "'1048576'",
        Modes::ALL,
        Protects::Nothing,
        streams,
        "Maximum concurrent calls per connection, and in the whole JSON gateway; further ones \
         wait.",
    ),
    text(
        "max-client-bytes",
        "BYTES",
        "'2147483648'",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.client_bytes_max, value),
        "Memory budget of all client connections; beyond it, the largest connection is closed.",
    )
    .own(),
    text(
        "max-partial-request-bytes",
        "BYTES",
        "'1073741824'",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.partial_bytes_max, value),
        "Maximum total size of partly received requests; one connection may use half.",
    )
    .own(),
    text(
        "max-pending-resets",
        "N",
        "'4'",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set(&mut draft.limits.pending_resets_max, value),
        "HTTP/2 stream resets that are read from one connection before others get their turn.",
    )
    .own(),
    text(
        "client-handshake-timeout",
        "DURATION",
        "'5s'",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set_time(&mut draft.limits.handshake_wait, value),
        "Timeout for a client's TLS handshake.",
    )
    .own(),
    text(
        "client-header-timeout",
        "DURATION",
        "'10s'",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set_time(&mut draft.limits.header_wait, value),
        "Timeout for the HTTP/2 connection preface, and for the headers of a request.",
    )
    .own(),
    text(
        "client-idle-timeout",
        "DURATION",
        "'5m'",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set_time(&mut draft.limits.idle_wait, value),
        "Close an HTTP/1.1 connection that is idle for this long.",
    )
    .own(),
    duration(
        "grpc-keepalive-interval",
        "'2h'",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set_keepalive(&mut draft.limits.keepalive_interval, value),
        "Interval between pings to an HTTP/2 client, at least 1s.",
    ),
    duration(
        "grpc-keepalive-timeout",
        "'20s'",
        Modes::ALL,
        Protects::Nothing,
        |draft, value| set_keepalive(&mut draft.limits.keepalive_timeout, value),
        "Close a connection that sends nothing for this long after a ping. If this or the \
         interval is 0, both have their defaults.",
    ),
    text(
        "client-stall-timeout",
        "DURATION",
        "'30s'",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| set_time(&mut draft.limits.stall_max, value),
        "Timeout for a client to send a JSON request, or to read more of a large response.",
    )
    .own(),
];

fn set_time(limit: &mut Duration, value: &str) -> Result<(), ValueError> {
    *limit = values::duration(value)?;
    let is_sane = (Duration::from_millis(1)..=Duration::from_hours(24)).contains(limit);
    if is_sane { Ok(()) } else { Err("must be from 1ms to 24h".to_owned()) }
}

/// etcd takes a negative duration for 0.
fn set_keepalive(limit: &mut Duration, value: &str) -> Result<(), ValueError> {
    *limit = match value.strip_prefix('-') {
        Some(amount) => values::duration(amount).map(|_| Duration::ZERO)?,
        None => values::duration(value)?,
    };
    Ok(())
}

pub(super) fn set<N: FromStr<Err = ParseIntError> + Default + PartialEq>(
    limit: &mut N,
    value: &str,
) -> Result<(), ValueError> {
    *limit = values::number(value)?;
    if *limit == N::default() { Err("must be at least 1".to_owned()) } else { Ok(()) }
}

/// 0 and etcd's default, 4294967295, both mean the maximum.
fn streams(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    let most = Limits::default().concurrent_streams_max;
    draft.limits.concurrent_streams_max = match values::number(value)? {
        0 => most,
        count => most.min(count),
    };
    Ok(())
}
