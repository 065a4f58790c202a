//! Flags for Raft's timing, log compaction, reads and peer traffic.

use quorate_cli_common::flags::values::{self, ValueError};

use super::{Flag, Modes, OLD_NAME, Protects, duration, switch, text};
use crate::flags::settings::Draft;

pub(super) const FLAGS: &[Flag] = &[
    text(
        "heartbeat-interval",
        "MS",
        "'100'",
        Modes::ALL,
        Protects::Nothing,
        heartbeat,
        "Interval between the leader's heartbeats, in milliseconds.",
    ),
    text(
        "election-timeout",
        "MS",
        "'1000'",
        Modes::ALL,
        Protects::Nothing,
        election,
        "Election timeout, in milliseconds: at least 5 heartbeat intervals, and at most 50000.",
    ),
    switch(
        "adaptive-election-timeout",
        "'true'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        adaptive_election_timeout,
        "Start an election as soon as the leader's process exits, with followers campaigning in \
         turn. With --advice timing=act, also shorten the timeout for a silent leader.",
    )
    .own(),
    text(
        "snapshot-count",
        "N",
        "'10000'",
        Modes::MEMBERS,
        Protects::Nothing,
        snapshot_count,
        "Applied entries between compactions of the Raft log. Below the default, the log is no \
         longer kept by bytes.",
    ),
    text(
        "snapshot-catchup-entries",
        "N",
        "'5000'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        snapshot_catchup,
        "Entries kept after a log compaction, so that slow followers need no snapshot. Up to \
         512 MiB of log are kept anyway, unless this is below the default.",
    ),
    text(
        "experimental-snapshot-catchup-entries",
        "N",
        "'5000'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        snapshot_catchup,
        OLD_NAME,
    ),
    text(
        "max-snapshot-bytes-per-second",
        "BYTES",
        "'134217728'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        |draft, value| values::number(value).map(|rate| draft.snapshot_bytes_per_second = rate),
        "Rate limit for sending snapshots to other members; 0 means no limit.",
    )
    .own(),
    switch(
        "read-leases",
        "'false'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        read_leases,
        "Let the leader serve linearizable reads under a lease, without a quorum round trip. \
         Assumes clock drift below 12.5 %.",
    )
    .own(),
    duration(
        "serializable-age-max",
        "'0s'",
        Modes::MEMBERS,
        Protects::Nothing,
        serializable_age_max,
        "Maximum staleness of serializable reads; 0 means no limit, as in etcd.",
    )
    .own(),
    switch(
        "peer-compression",
        "'true'",
        Modes::ALL,
        Protects::Nothing,
        peer_compression,
        "Compress peer traffic where that reduces its size.",
    )
    .own(),
    text(
        "peer-compression-round-trip",
        "DURATION",
        "'10ms'",
        Modes::ALL,
        Protects::Nothing,
        compressed_round_trip,
        "Compress only peer connections whose round-trip time is at least this; 0s means all.",
    )
    .own(),
    switch(
        "peer-http-json",
        "'false'",
        Modes::ALL,
        Protects::Nothing,
        peer_http_json,
        "Send peer messages as HTTP requests with JSON bodies, so that people can read them.",
    )
    .own(),
];

fn heartbeat(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.heartbeat_ms = values::number(value)?;
    Ok(())
}

fn election(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.election_ms = values::number(value)?;
    Ok(())
}

fn adaptive_election_timeout(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.adaptive_timeout = values::boolean(value)?;
    Ok(())
}

fn snapshot_count(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.snapshot_count = values::number(value)?;
    Ok(())
}

fn snapshot_catchup(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.snapshot_catchup_entries = values::number(value)?;
    Ok(())
}

fn read_leases(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.read_leases = values::boolean(value)?;
    Ok(())
}

fn serializable_age_max(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.serializable_age_max = values::duration(value)?;
    Ok(())
}

fn peer_compression(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.compresses_for_peers = values::boolean(value)?;
    Ok(())
}

fn compressed_round_trip(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.compressed_round_trip_min = values::duration(value)?;
    Ok(())
}

fn peer_http_json(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.speaks_http_to_peers = values::boolean(value)?;
    Ok(())
}
