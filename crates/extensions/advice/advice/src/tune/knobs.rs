//! The knobs of this module's families, and their bounds.

use std::time::Duration;

use crate::KnobSpec;

/// The leader's heartbeat interval, in milliseconds.
pub const HEARTBEAT_INTERVAL: &str = "heartbeat-interval";
/// A follower's timeout, in percent of the leader's longest recent silence.
pub const TIMEOUT_MARGIN: &str = "timeout-margin";
/// The most proposals that a leader appends at once.
pub const BATCH_ENTRIES: &str = "batch-entries";
/// The largest payload of one append to a peer, in KiB.
pub const APPEND_SIZE: &str = "append-size";
/// The most unanswered appends to a peer.
pub const INFLIGHT_APPENDS: &str = "inflight-appends";
/// The most unacknowledged payload in flight to a peer, in KiB.
pub const INFLIGHT_SIZE: &str = "inflight-size";
/// The shortest time between two writes of the log, in milliseconds.
pub const LOG_SYNC_INTERVAL: &str = "log-sync-interval";
/// The longest time between two checkpoints of the state, in seconds.
pub const CHECKPOINT_INTERVAL: &str = "checkpoint-interval";
/// The entries that accumulate before the log is compacted, in percent of `--snapshot-count`.
pub const SNAPSHOT_COUNT: &str = "snapshot-count";
/// The time until the next trough of the load, in seconds.
pub const TROUGH_IN: &str = "trough-in";

/// All knobs of a member with this `--heartbeat-interval`. A knob at its default overrides nothing.
pub fn specs(heartbeat_interval: Duration) -> Vec<KnobSpec> {
    let spec = |name, unit, min, max, default| KnobSpec {
        name,
        unit,
        min,
        max,
        default,
        interval_ms: 0,
        ratio_max: f64::INFINITY,
    };
    let gradual = |spec| KnobSpec { interval_ms: 5_000, ratio_max: 2.0, ..spec };
    let heartbeat_ms = heartbeat_interval.as_secs_f64() * 1e3;
    vec![
        gradual(spec(HEARTBEAT_INTERVAL, "ms", heartbeat_ms / 10.0, heartbeat_ms, heartbeat_ms)),
        gradual(spec(TIMEOUT_MARGIN, "%", 110.0, 400.0, 400.0)),
        spec(BATCH_ENTRIES, "entries", 16.0, 4_096.0, 4_096.0),
        spec(APPEND_SIZE, "KiB", 16.0, 1_024.0, 1_024.0),
        spec(INFLIGHT_APPENDS, "appends", 1.0, 256.0, 256.0),
        spec(INFLIGHT_SIZE, "KiB", 256.0, 16_384.0, 16_384.0),
        spec(LOG_SYNC_INTERVAL, "ms", 0.0, 10.0, 0.0),
        spec(CHECKPOINT_INTERVAL, "s", 1.0, 30.0, 5.0),
        spec(SNAPSHOT_COUNT, "%", 12.5, 800.0, 100.0),
        spec(TROUGH_IN, "s", 0.0, 86_400.0, 0.0),
    ]
}
