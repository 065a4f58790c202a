//! Quorate's own flags for what clients and snapshots may take; `docs/limits.md` says what happens at each.

use std::{num::ParseIntError, str::FromStr, time::Duration};

use quorate_cli_common::flags::values::{self, ValueError};

use super::{Flag, used::text};

pub(in super::super) const FLAGS: &[Flag] = &[
    text(
        "max-watchers",
        "'2097152'",
        |draft, value| set(&mut draft.limits.watchers_max, value),
        "Watchers of all clients of this member (Quorate's own flag).",
    ),
    text(
        "max-partial-request-bytes",
        "'1073741824'",
        |draft, value| set(&mut draft.limits.partial_bytes_max, value),
        "Requests that have come in part; half of it of one connection (Quorate's own flag).",
    ),
    text(
        "max-waiting-proposal-bytes",
        "'268435456'",
        |draft, value| set(&mut draft.limits.proposal_bytes_waiting_max, value),
        "Writes that wait for their turn; more are refused (Quorate's own flag).",
    ),
    text(
        "max-answer-bytes",
        "'67108864'",
        |draft, value| set(&mut draft.limits.answer_bytes_max, value),
        "Large answers that clients have not taken yet; more wait (Quorate's own flag).",
    ),
    text(
        "max-snapshot-bytes-per-second",
        "'134217728'",
        |draft, value| values::number(value).map(|rate| draft.snapshot_bytes_per_second = rate),
        "How fast snapshots are sent to other members; 0 is no limit (Quorate's own flag).",
    ),
    text(
        "disk-reserve-bytes",
        "by the disk's size",
        |draft, value| values::number(value).map(|bytes| draft.disk_reserve_bytes = Some(bytes)),
        "Growth is refused when less of the disk is free; 0 is never (Quorate's own flag).",
    ),
    text(
        "max-txn-keys",
        "'1000000'",
        |draft, value| set(&mut draft.limits.txn_keys_max, value),
        "Keys that a transaction which writes may look at (Quorate's own flag).",
    ),
    text(
        "max-password-threads",
        "half of the cores",
        |draft, value| set(&mut draft.limits.passwords_max, value),
        "Passwords that are hashed at once (Quorate's own flag).",
    ),
    text(
        "max-failed-logins",
        "no limit",
        |draft, value| set(&mut draft.limits.failed_logins_max, value),
        "Wrong passwords a minute, from one address for one user (Quorate's own flag).",
    ),
    text(
        "max-client-bytes",
        "'2147483648'",
        |draft, value| set(&mut draft.limits.client_bytes_max, value),
        "What all connections hold; beyond it the largest is closed (Quorate's own flag).",
    ),
    text(
        "max-connections",
        "'100000'",
        |draft, value| set(&mut draft.limits.connections_max, value),
        "Connections of clients; more wait (Quorate's own flag).",
    ),
    text(
        "max-pending-resets",
        "'4'",
        |draft, value| set(&mut draft.limits.pending_resets_max, value),
        "Resets read from a connection before others have their turn (Quorate's own flag).",
    ),
    text(
        "max-watchers-per-stream",
        "'1048576'",
        |draft, value| set(&mut draft.limits.stream_watchers_max, value),
        "Watchers of one watch stream (Quorate's own flag).",
    ),
    text(
        "max-leases",
        "'4194304'",
        |draft, value| set(&mut draft.limits.leases_max, value),
        "Leases of the cluster; this member grants no more (Quorate's own flag).",
    ),
    text(
        "max-leases-per-connection",
        "'1048576'",
        |draft, value| set(&mut draft.limits.leases_of_client_max, value),
        "Living leases granted over one connection (Quorate's own flag).",
    ),
    text(
        "max-txn-depth",
        "'40'",
        |draft, value| set(&mut draft.limits.txn_depth_max, value),
        "Levels of a transaction, 40 at most; 1 forbids nesting (Quorate's own flag).",
    ),
    text(
        "max-range-buffer-bytes",
        "'4194304'",
        |draft, value| set(&mut draft.limits.range_kept_bytes_max, value),
        "What is in memory of one range in key order (Quorate's own flag).",
    ),
    text(
        "max-read-bytes",
        "'1073741824'",
        |draft, value| set(&mut draft.limits.read_bytes_max, value),
        "Memory for one sorted range or read-only transaction (Quorate's own flag).",
    ),
    text(
        "max-apply-lag",
        "'5000'",
        |draft, value| set(&mut draft.limits.apply_lag_max, value),
        "Committed entries not yet applied; then writes are refused (Quorate's own flag).",
    ),
    text(
        "client-handshake-timeout",
        "'5s'",
        |draft, value| set_time(&mut draft.limits.handshake_wait, value),
        "Time for a client's TLS handshake (Quorate's own flag).",
    ),
    text(
        "client-header-timeout",
        "'10s'",
        |draft, value| set_time(&mut draft.limits.header_wait, value),
        "Time for a preface, or the headers of a request (Quorate's own flag).",
    ),
    text(
        "client-idle-timeout",
        "'5m'",
        |draft, value| set_time(&mut draft.limits.idle_wait, value),
        "Time between requests on an HTTP/1.1 connection (Quorate's own flag).",
    ),
    text(
        "client-stall-timeout",
        "'30s'",
        |draft, value| set_time(&mut draft.limits.stall_max, value),
        "Time to send a JSON request, or take more of a large answer (Quorate's own flag).",
    ),
];

fn set_time(limit: &mut Duration, value: &str) -> Result<(), ValueError> {
    *limit = values::duration(value)?;
    let is_sane = (Duration::from_millis(1)..=Duration::from_hours(24)).contains(limit);
    if is_sane { Ok(()) } else { Err("must be from 1ms to 24h".to_owned()) }
}

fn set<N: FromStr<Err = ParseIntError> + Default + PartialEq>(
    limit: &mut N,
    value: &str,
) -> Result<(), ValueError> {
    *limit = values::number(value)?;
    if *limit == N::default() { Err("must be at least 1".to_owned()) } else { Ok(()) }
}
