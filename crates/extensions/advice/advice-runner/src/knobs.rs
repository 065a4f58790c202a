//! The settings of a member that advice may change, and how each is put in force.

use std::time::Duration;

use quorate_advice::KnobSpec;
use quorate_advice::tune::knobs;
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_host::HostTuning;

/// The knobs, with the configured values as their defaults.
pub(crate) fn specs(config: &ServerConfig) -> Vec<KnobSpec> {
    knobs::specs(config.heartbeat_interval)
}

/// Translates the knobs' values for a member.
#[derive(Debug)]
pub(crate) struct MemberKnobs {
    specs: Vec<KnobSpec>,
    snapshot_count: f64,
}

#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    clippy::cast_precision_loss,
    reason = "the values are within their knobs' bounds, and a cast from a float saturates"
)]
impl MemberKnobs {
    pub(crate) fn new(config: &ServerConfig) -> Self {
        Self { specs: specs(config), snapshot_count: config.snapshot_count as f64 }
    }

    /// Puts a value in force. It is within the knob's bounds.
    pub(crate) fn set(&self, handle: &Handle, knob: &str, value: f64) {
        tracing::debug!(knob, value, "a knob is set");
        if knob == knobs::TROUGH_IN {
            handle.set_trough_in(Duration::from_secs(value as u64));
        } else {
            handle.host().tune(self.with(handle.host().tuning(), knob, value));
        }
    }

    /// A knob at its default overrides nothing.
    fn with(&self, mut tuning: HostTuning, knob: &str, value: f64) -> HostTuning {
        let is_default = |it: &KnobSpec| it.name == knob && it.default.to_bits() == value.to_bits();
        let value = (!self.specs.iter().any(is_default)).then_some(value);
        let times = |unit: f64| value.map(|value| (value * unit).round() as u64);
        let node = &mut tuning.node;
        match knob {
            knobs::HEARTBEAT_INTERVAL => node.raft.heartbeat_interval_ns = times(1e6),
            knobs::TIMEOUT_MARGIN => node.raft.timeout_margin_percent = times(1.0),
            knobs::APPEND_SIZE => node.raft.append_bytes_max = times(1_024.0),
            knobs::INFLIGHT_APPENDS => node.raft.inflight_appends_max = times(1.0),
            knobs::INFLIGHT_SIZE => node.raft.inflight_bytes_max = times(1_024.0),
            knobs::BATCH_ENTRIES => node.batch_entries_max = times(1.0),
            knobs::SNAPSHOT_COUNT => node.snapshot_count = times(self.snapshot_count / 100.0),
            knobs::LOG_SYNC_INTERVAL => {
                tuning.log_sync_interval = times(1e6).map(Duration::from_nanos);
            }
            knobs::CHECKPOINT_INTERVAL => {
                tuning.checkpoint_interval = times(1e3).map(Duration::from_millis);
            }
            _ => {}
        }
        tuning
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_knob_overrides_something_until_it_is_back_at_its_default() {
        let member = MemberKnobs::new(&ServerConfig::default());
        for spec in member.specs.iter().filter(|spec| spec.name != knobs::TROUGH_IN) {
            let tuned = member.with(HostTuning::default(), spec.name, spec.min.midpoint(spec.max));
            assert_ne!(tuned, HostTuning::default(), "{}", spec.name);
            assert_eq!(member.with(tuned, spec.name, spec.default), HostTuning::default());
        }
    }
}
