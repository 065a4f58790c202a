//! The absurd adviser: sets every knob of a member to a random value at every tick.
//!
//! It calls the member's hooks directly, bypassing the envelope of `quorate-advice`, so only the
//! clamps of the host, the node and the core protect the cluster.

use std::time::Duration;

use quorate_etcd_server::Handle;
use quorate_host::HostTuning;

use crate::rng::Rng;

/// Draws no value, an extreme, or a number of any magnitude.
fn value(rng: &mut Rng) -> Option<u64> {
    match rng.below(8) {
        0 => None,
        1 => Some(0),
        2 => Some(u64::MAX),
        3 => Some(rng.draw()),
        _ => Some(rng.draw() >> rng.within(34, 63)),
    }
}

/// Applies one round of advice. It has its own random stream, so the seed's other choices stay.
pub(super) fn advise_absurdly(handle: &Handle, seed: u64, now: u64) {
    let rng = &mut Rng::fork(seed, now);
    let mut tuning = HostTuning::default();
    let raft = &mut tuning.node.raft;
    for knob in [
        &mut raft.heartbeat_interval_ns,
        &mut raft.timeout_margin_percent,
        &mut raft.append_bytes_max,
        &mut raft.inflight_appends_max,
        &mut raft.inflight_bytes_max,
        &mut tuning.node.batch_entries_max,
        &mut tuning.node.snapshot_count,
    ] {
        *knob = value(rng);
    }
    tuning.log_sync_interval = value(rng).map(Duration::from_nanos);
    tuning.checkpoint_interval = value(rng).map(Duration::from_millis);
    handle.host().tune(tuning);
    handle.set_trough_in(Duration::from_secs(value(rng).unwrap_or(0)));
}
