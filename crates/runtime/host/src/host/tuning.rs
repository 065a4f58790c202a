//! Settings that may change while the process runs.
//!
//! None of them decides what is durable before what. Each is clamped, so any value is safe.

use std::time::Duration;

use quorate_node::NodeTuning;

use super::{Host, RaftInput};

/// The longest time between two writes of the log that a tuning can ask for. A twentieth of the
/// election timeout bounds it too.
const LOG_SYNC_INTERVAL_LONGEST: Duration = Duration::from_millis(10);
/// The range of a tuned checkpoint interval.
const CHECKPOINT_INTERVALS: (Duration, Duration) =
    (Duration::from_secs(1), Duration::from_secs(30));

/// Overrides of a process's settings. `None` keeps the configured behaviour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostTuning {
    /// Those of the node and its cores.
    pub node: NodeTuning,
    /// The shortest time from one write of the log to the next: up to 10 ms. Fewer, larger writes
    /// suit a disk that limits operations per second.
    pub log_sync_interval: Option<Duration>,
    /// The longest time that applied entries stay without a checkpoint: 1 to 30 s.
    pub checkpoint_interval: Option<Duration>,
}

impl Host {
    /// Replaces the tuning. The Raft loop takes it in its next round, and an apply loop when it
    /// next runs. It is not stored: a restart returns to the configured values.
    pub fn tune(&self, tuning: HostTuning) {
        let longest = LOG_SYNC_INTERVAL_LONGEST.min(self.config.election_timeout / 20);
        let (least, most) = CHECKPOINT_INTERVALS;
        let tuning = HostTuning {
            log_sync_interval: tuning.log_sync_interval.map(|interval| interval.min(longest)),
            checkpoint_interval: tuning.checkpoint_interval.map(|every| every.clamp(least, most)),
            ..tuning
        };
        if std::mem::replace(&mut *self.tuning.lock(), tuning) != tuning {
            self.raft.put(RaftInput::Tune);
        }
    }

    /// Refuses snapshots that would leave less than `bytes` of the disk free once they are
    /// installed. Their leader offers them again later.
    /// A sender writes temporary files for one only if twice as much stays free.
    pub fn keep_free_of_snapshots(&self, bytes: u64) {
        self.snapshot_env.kept_free_bytes.store(bytes, std::sync::atomic::Ordering::Relaxed);
    }

    /// The bytes that a snapshot must [leave free](Self::keep_free_of_snapshots).
    pub fn bytes_kept_free(&self) -> u64 {
        self.snapshot_env.kept_free_bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// The bytes of the disk that complete snapshots still need for their installs.
    pub fn snapshot_bytes_claimed(&self) -> u64 {
        self.snapshot_env.claimed_bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// The newest tuning's [`HostTuning::checkpoint_interval`].
    pub(crate) fn tuned_checkpoint_interval(&self) -> Option<Duration> {
        self.tuning.lock().checkpoint_interval
    }

    /// The newest tuning. The node and its cores clamp their part further.
    pub fn tuning(&self) -> HostTuning {
        *self.tuning.lock()
    }
}
