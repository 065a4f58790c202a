//! Decides the order in which the results of an applied run become visible.
//!
//! This is step 8, the last, of "One write" in `ARCHITECTURE.md`. The state machine has committed a
//! run to the engine and queued its results here. The apply loop publishes them on its thread
//! before it does anything else, and a reply wakes the handler that waits on a serving thread.
//!
//! Other threads may run between any two publications, so the order matters:
//!
//! 1. The new state. A client that has a reply or an event can then read that revision.
//! 2. The events for watches.
//! 3. The changes of leases, so that a client can renew a lease as soon as it is granted, and then
//!    the promotion of the lessor on a new leader.
//! 4. The replies to this node's clients.
//! 5. The applied index. It releases linearizable reads, which must see everything up to their read
//!    index (Raft thesis, section 6.4).
//!
//! Under certified commits, the results for clients also wait for their
//! [certificate](crate::shared::certified), in the same order.
//!
//! A simulator reproduces the interleavings through [`Turns`](quorate_host::Turns): the apply
//! loop's round may end after each publication, and the next round continues there.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use quorate_engine::SizeBytes;
use quorate_etcd_kv::{ApplyOutput, LeaseChange, LeaseRecord, Reader, RevisionEvents};
use quorate_host::nanoseconds;
use quorate_raft::Term;

use super::bugs;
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
    /// Replies to this node's clients, by the sequence numbers of their proposals.
    Answers(Vec<(u64, Answered)>),
    /// The applied index, for the Raft loop.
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

    /// Queues the results of a run; the caller has queued its new state. `local_sequences` has, for
    /// each reply, the sequence number of its proposal if this node made it. `index` is that of the
    /// run's last entry.
    pub(crate) fn push_run(
        &mut self,
        output: ApplyOutput,
        local_sequences: Vec<Option<u64>>,
        promotion: Option<Term>,
        index: u64,
    ) {
        let ApplyOutput { replies, revisions, leases, .. } = output;
        let if_local = |(sequence, reply): (Option<u64>, Answered)| Some((sequence?, reply));
        let mut answers = Vec::with_capacity(local_sequences.iter().flatten().count());
        answers.extend(local_sequences.into_iter().zip(replies).filter_map(if_local));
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
                shared.state.division.set(reader.auth().tenants().divides_resources());
                shared.state.reader.store(Arc::clone(&reader));
                offer(shared, ClientResult::State(reader));
                shared.state.sizes.total.store(size.total, Relaxed);
                shared.state.sizes.live.store(size.in_use, Relaxed);
                shared.state.sizes.pinned.store(size.pinned, Relaxed);
            }
            Self::Events(mut revisions) => {
                bugs::forget_events(shared, &mut revisions);
                offer(shared, ClientResult::Events(revisions));
            }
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
            // A standby cluster never expires leases itself: they end when its source revokes them.
            Self::Promotion(_) if shared.state.reader.load().standby_refusal().is_some() => {}
            Self::Promotion(term) => {
                // Clients could not renew their leases during the election, so each lease gets an
                // election timeout more.
                let extend_ns = nanoseconds(shared.config.election_timeout);
                shared.lessor.lock().promote(shared.host.clock.now().0, extend_ns, term.0);
            }
            Self::Answers(answers) => offer(shared, ClientResult::Answers(answers)),
            Self::Applied(index) => shared.replica.set_applied(index),
        }
    }
}
