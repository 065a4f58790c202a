//! What a member's adviser has set. Without an adviser it stays empty.

use std::{
    collections::BTreeSet,
    sync::{
        OnceLock, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use quorate_etcd_member::Respondent;
use quorate_raft::NodeId;

#[derive(Debug, Default)]
pub(crate) struct AdviceHooks {
    /// Answers the questions that begin with a zero byte.
    pub(crate) respondent: OnceLock<Weak<dyn Respondent>>,
    pub(crate) throttle_ms: AtomicU64,
    /// Learners that the leader does not promote by itself.
    pub(crate) demoted: Mutex<BTreeSet<NodeId>>,
}

impl AdviceHooks {
    /// How long a client's write waits before it is proposed.
    pub(crate) fn write_delay(&self) -> Option<Duration> {
        Some(self.throttle_ms.load(Relaxed)).filter(|ms| *ms > 0).map(Duration::from_millis)
    }
}
