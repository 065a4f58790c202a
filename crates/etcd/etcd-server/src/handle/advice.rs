//! What a member's adviser reads and sets.

use std::{
    collections::BTreeSet,
    sync::{Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use quorate_etcd_member::Respondent;
use quorate_raft::NodeId;

use super::Handle;
use crate::members;

impl Handle {
    /// Sets the handler of the [questions](Self::question) that begin with a zero byte. Only the
    /// first call has an effect.
    pub fn set_adviser(&self, adviser: Weak<dyn Respondent>) {
        self.0.advice.respondent.get_or_init(|| adviser);
    }

    /// Has this member wait the whole election timeout for a silent leader, unless advice shortens
    /// it. No past silence foretells a rare long pause, and each would cost an election.
    pub fn wait_out_pauses(&self) {
        let mut tuning = self.0.host.tuning();
        tuning.node.raft.waits_full_timeout = true;
        self.0.host.tune(tuning);
    }

    /// Holds each write of this member's clients back by `delay`, from now on.
    pub fn throttle_writes(&self, delay: Duration) {
        self.0.advice.throttle_ms.store(delay.as_millis().try_into().unwrap_or(0), Relaxed);
    }

    /// Names the learners that were demoted on purpose: they get no vote just for catching up.
    pub fn keep_demoted(&self, members: BTreeSet<NodeId>) {
        *self.0.advice.demoted.lock() = members;
    }

    /// The learners that were added as voters.
    pub fn awaiting_vote(&self) -> BTreeSet<NodeId> {
        members::awaiting_vote(&self.0)
    }

    /// Whether a file of this member is known to be damaged, or an alarm says that its state is.
    pub fn is_damaged(&self) -> bool {
        self.0.config.known_damage.is_some()
            || self.0.damage.is_stuck.load(Relaxed)
            || self.0.has_corruption_alarm()
    }
}
