//! Makes the results of an applied run visible, in a fixed order.
//!
//! The state machine commits a run at once. Then come the new state, the events for watches, the
//! leases, the replies to this node's clients, and last the applied index for the Raft side, which
//! releases linearizable reads. So a client that has its reply can read its own write, a released
//! read sees everything before it, and a watch never reports a revision that its client cannot read
//! yet. Under certified commits, the results for clients then wait for their
//! [certificate](crate::shared::certified).
//!
//! Other threads may run between any two of these steps. A simulator reproduces that through
//! [`Turns`](quorate_host::Turns): the apply side's round may end after each publication, and the
//! next round continues there.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use quorate_engine::SizeBytes;
use quorate_etcd_kv::{ApplyOutput, LeaseChange, LeaseRecord, Reader, RevisionEvents};
use quorate_etcd_member::Bug;
use quorate_host::nanoseconds;
use quorate_raft::Term;

use crate::metrics::count_leases;
use crate::shared::certified::{ClientResult, offer};
use crate::shared::{Answered, Shared};

/// One result that becomes visible atomically.
#[derive(Debug)]
pub(crate) enum Publication {
    /// The state that reads see, and its size.
    State(Arc<Reader>, SizeBytes),
    /// Revisions for watches.
    Events(Vec<Arc<RevisionEvents>>),
    /// Watches continue in a state that was installed from a snapshot at this revision.
    Restored(i64),
    /// Leases that were granted, checkpointed or revoked.
    Leases(Vec<LeaseChange>),
    /// All leases, after a snapshot was installed.
    AllLeases(Vec<(i64, LeaseRecord)>),
    /// This node leads this term and has applied all earlier ones, so its lessor starts to keep
    /// time.
    Promotion(Term),
    /// Replies to this node's clients.
    Answers(Vec<(u64, Answered)>),
    /// The applied index, for the Raft side.
    Applied(u64),
}

/// The results that are applied and not yet visible, in order.
#[derive(Debug, Default)]
pub(crate) struct Publications(VecDeque<Publication>);

impl Publications {
    /// Whether everything is visible.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Queues a result after the others.
    pub(crate) fn push(&mut self, publication: Publication) {
        self.0.push_back(publication);
    }

    /// Queues the results of a run, except its new state. `mine` has, for each reply, the sequence
    /// number of the local proposal that waits for it. `index` is the run's last entry.
    pub(crate) fn push_run(
        &mut self,
        output: ApplyOutput,
        mine: Vec<Option<u64>>,
        promotion: Option<Term>,
        index: u64,
    ) {
        let ApplyOutput { replies, revisions, leases, .. } = output;
        let is_mine = |(sequence, reply): (Option<u64>, Answered)| Some((sequence?, reply));
        let mut answers = Vec::with_capacity(mine.iter().flatten().count());
        answers.extend(mine.into_iter().zip(replies).filter_map(is_mine));
        if !revisions.is_empty() {
            self.push(Publication::Events(revisions));
        }
        if !leases.is_empty() {
            self.push(Publication::Leases(leases));
        }
        if let Some(term) = promotion {
            self.push(Publication::Promotion(term));
        }
        if !answers.is_empty() {
            self.push(Publication::Answers(answers));
        }
        self.push(Publication::Applied(index));
    }

    /// Publishes the queue, or as much as a simulator's turn allows. Returns whether the queue is
    /// empty.
    pub(crate) fn publish(&mut self, shared: &Shared) -> bool {
        while let Some(publication) = self.0.pop_front() {
            publication.publish(shared);
            if !self.0.is_empty() && shared.host.turns.ends_round() {
                return false;
            }
        }
        true
    }
}

impl Publication {
    fn publish(self, shared: &Shared) {
        match self {
            Self::State(reader, size) => {
                let quota_bytes = shared.config.quota_in_force(reader.storage_settings());
                shared.state.quota_bytes.store(quota_bytes, Relaxed);
                let has_rates = reader.auth().tenants().paces().next().is_some();
                shared.state.has_rates.store(has_rates, Relaxed);
                shared.state.reader.store(Arc::clone(&reader));
                offer(shared, ClientResult::State(reader));
                shared.state.sizes.total.store(size.total, Relaxed);
                shared.state.sizes.live.store(size.in_use, Relaxed);
                shared.state.sizes.pinned.store(size.pinned, Relaxed);
            }
            Self::Events(revisions) => offer(shared, ClientResult::Events(told(shared, revisions))),
            Self::Restored(revision) => offer(shared, ClientResult::Restored(revision)),
            Self::Leases(changes) => {
                let now = shared.host.clock.now();
                let mut lessor = shared.lessor.lock();
                for change in &changes {
                    lessor.apply(now.0, change);
                }
                count_leases(&shared.metrics, lessor.len());
            }
            Self::AllLeases(leases) => {
                count_leases(&shared.metrics, leases.len());
                shared.lessor.lock().load(leases);
            }
            // A standby's leases end when its source revokes them.
            Self::Promotion(_) if shared.state.reader.load().standby_refusal().is_some() => {}
            Self::Promotion(term) => {
                let extend_ns = nanoseconds(shared.config.election_timeout);
                shared.lessor.lock().promote(shared.host.clock.now().0, extend_ns, term.0);
            }
            Self::Answers(answers) => offer(shared, ClientResult::Answers(answers)),
            Self::Applied(index) => shared.replica.set_applied(index),
        }
    }
}

/// The revisions that watches receive: all of them, unless a bug is injected.
fn told(shared: &Shared, mut revisions: Vec<Arc<RevisionEvents>>) -> Vec<Arc<RevisionEvents>> {
    revisions.pop_if(|_| shared.makes(Bug::EventsForgotten));
    revisions
}
