//! Members compare the hashes of their histories.
//!
//! Checksums detect disk corruption; this detects members that have applied the same log
//! differently. A leader raises the alarm CORRUPT for those that differ from a majority, or for
//! member 0 when no majority agrees. A member that differs from a majority in the check after its
//! start stops. Hashes are compared only if they cover the same revision and the same compaction,
//! and a member that does not answer is left out.
//!
//! Source: etcd `server/etcdserver/corrupt.go`.

use std::{
    collections::BTreeMap,
    fmt,
    future::poll_fn,
    pin::Pin,
    sync::{Arc, atomic::Ordering::SeqCst},
    task::{Context, Poll, Waker},
    time::Duration,
};

use quorate_etcd_kv::{Command, HashKv};
use quorate_etcd_proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use quorate_host::{
    nanoseconds,
    oneshot::{Slot, Wait, WakeBatch},
};
use quorate_node::Scope;
use quorate_raft::{Mono, NodeId};

use crate::messages::{Answer, Call};
use crate::metrics::label;
use crate::shared::{CallGuard, Shared};

/// The most hashes that a member computes at once for comparisons.
const COMPARED_MAX: u64 = 4;
/// How long one comparison waits for the hashes.
const HASH_TIMEOUT: Duration = Duration::from_mins(2);
/// The same for a member whose connection was not open all the time since it was asked.
const HASH_TIMEOUT_UNCONNECTED: Duration = Duration::from_secs(5);

/// Why members are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Occasion {
    Start,
    History,
    Compaction,
}

/// Begins comparisons when they are due, one at a time, and drives them.
#[derive(Default)]
pub(crate) struct CorruptionMonitor {
    has_checked_start: bool,
    history_checked_at: Mono,
    compaction_checked_at: Mono,
    /// Polled at each tick: it needs no waker.
    under_way: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl fmt::Debug for CorruptionMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CorruptionMonitor").finish_non_exhaustive()
    }
}

impl CorruptionMonitor {
    /// To be called at each tick.
    pub(crate) fn tick(&mut self, shared: &Arc<Shared>) {
        if self.under_way.is_none()
            && let Some((occasion, revision)) = self.due(shared)
        {
            self.under_way = Some(Box::pin(compare(Arc::clone(shared), occasion, revision)));
        }
        let mut cx = Context::from_waker(Waker::noop());
        self.under_way.take_if(|check| check.as_mut().poll(&mut cx).is_ready());
    }

    pub(crate) fn is_comparing(&self) -> bool {
        self.under_way.is_some()
    }

    fn due(&mut self, shared: &Shared) -> Option<(Occasion, i64)> {
        if !shared.readiness.has_caught_up() || shared.host.identity.me.is_witness() {
            return None;
        }
        let checks = shared.config.corruption_checks;
        let now = shared.host.clock.now();
        let newest = shared.state.reader.load().revision();
        if checks.at_start && !std::mem::replace(&mut self.has_checked_start, true) {
            return Some((Occasion::Start, newest));
        }
        shared.replica.status.leads()?;
        let is_due = |last, interval: Duration| {
            !interval.is_zero() && now.since(last) >= nanoseconds(interval)
        };
        if is_due(self.history_checked_at, checks.history_interval) {
            self.history_checked_at = now;
            return Some((Occasion::History, newest));
        }
        if is_due(self.compaction_checked_at, checks.compaction_interval) {
            self.compaction_checked_at = now;
            return Some((Occasion::Compaction, shared.hashes.newest()?));
        }
        None
    }
}

/// Passes this member's hash up to `revision` to `done`: a stored compaction hash, or one that a
/// job computes.
pub(crate) fn hash(
    shared: &Arc<Shared>,
    revision: i64,
    done: impl FnOnce(Answer) + Send + 'static,
) {
    let reader = shared.state.reader.load();
    if revision <= reader.compact_revision() {
        shared.hashes.request();
    }
    if let Some(kept) = shared.hashes.at(revision) {
        return done(Answer::Hash(kept));
    }
    let others = shared.hashes_compared.fetch_add(1, SeqCst);
    let counted = Hashing(Arc::clone(shared));
    if others >= COMPARED_MAX || revision <= reader.compact_revision() {
        return done(Answer::TryAgain);
    }
    if revision > reader.revision() {
        // The member has passed a read barrier, so it has lost a revision. Answer with a hash that
        // matches no other.
        return done(Answer::Hash(HashKv {
            hash: 0,
            compact_revision: reader.compact_revision(),
            hash_revision: revision,
        }));
    }
    let job = move || {
        done(reader.hash_kv(revision).map_or(Answer::TryAgain, Answer::Hash));
        drop(counted);
    };
    if let Err(error) = shared.host.jobs.run("hash", Box::new(job)) {
        tracing::warn!(%error, "this member's hash is not compared");
    }
}

/// Counts a hash in progress until dropped.
struct Hashing(Arc<Shared>);

impl Drop for Hashing {
    fn drop(&mut self) {
        self.0.hashes_compared.fetch_sub(1, SeqCst);
    }
}

async fn compare(shared: Arc<Shared>, occasion: Occasion, revision: i64) {
    let me = shared.host.identity.me;
    let membership = shared.replica.members();
    let members = membership.voters.union(&membership.learners).copied();
    let members: Vec<_> = members.filter(|member| !member.is_witness()).collect();
    let mut hashes = gather(&shared, &members, revision).await;
    let Some(own) = hashes.get(&me).copied() else { return };
    hashes.retain(|_, other| HashKv { hash: own.hash, ..*other } == own);
    for member in differing(&hashes, members.len()) {
        let each = hashes.iter().map(|(of, found)| format!("{:x}={}", of.0, found.hash));
        tracing::error!(
            member = label(member),
            revision,
            hashes = each.collect::<Vec<_>>().join(","),
            "found different hashes of the same history"
        );
        if occasion != Occasion::Start {
            let action = AlarmAction::Activate.into();
            let alarm = AlarmType::Corrupt.into();
            let request = AlarmRequest { action, member_id: member.0, alarm };
            shared.propose(&Command::Alarm(request), Scope::Anywhere, None);
        } else if member == me {
            shared.host.end(anyhow::anyhow!("{:x} found data inconsistency with peers", me.0));
        }
    }
    let what = match occasion {
        Occasion::Start => "initial corruption",
        Occasion::History => "peer corruption",
        Occasion::Compaction => "compaction hash",
    };
    tracing::info!(revision, compared = hashes.len(), "finished {what} check");
}

/// The hashes of the members that answer in time.
async fn gather(
    shared: &Arc<Shared>,
    members: &[NodeId],
    revision: i64,
) -> BTreeMap<NodeId, HashKv> {
    let mut asked = CallGuard::new(shared);
    let mut answers = Vec::new();
    for member in members.iter().copied() {
        let slot = Slot::anywhere();
        answers.push((member, Wait(Arc::clone(&slot))));
        if member == shared.host.identity.me {
            hash(shared, revision, move |answer| slot.fill(answer, &mut WakeBatch::default()));
        } else {
            shared.calls.ask(shared, member, &Call::Hash { revision }, &slot, &mut asked);
        }
    }
    let begun = shared.host.clock.now();
    let mut hashes = BTreeMap::new();
    for (member, mut answer) in answers {
        let in_time = poll_fn(|cx| {
            let polled = Pin::new(&mut answer).poll(cx);
            // A question that was lost with its connection must not hold up the next comparisons.
            let will_answer = member == shared.host.identity.me
                || shared.connections.is_open_since(member, begun);
            let timeout = if will_answer { HASH_TIMEOUT } else { HASH_TIMEOUT_UNCONNECTED };
            let is_late = polled.is_pending() && shared.host.clock.elapsed(begun) >= timeout;
            if is_late { Poll::Ready(Answer::TryAgain) } else { polled }
        });
        if let Answer::Hash(hashed) = in_time.await {
            hashes.insert(member, hashed);
        }
    }
    hashes
}

/// The members that differ from a majority of `members`; member 0 if some differ and no majority
/// agrees.
fn differing(hashes: &BTreeMap<NodeId, HashKv>, members: usize) -> Vec<NodeId> {
    let agreeing = |hash: &HashKv| hashes.values().filter(|other| *other == hash).count();
    let Some(most) = hashes.values().max_by_key(|hash| agreeing(hash)) else { return Vec::new() };
    let others: Vec<_> =
        hashes.iter().filter(|(_, hash)| *hash != most).map(|(id, _)| *id).collect();
    if others.is_empty() || 2 * agreeing(most) > members { others } else { vec![NodeId(0)] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_identifies_a_corrupt_member() {
        let of_three = |hashes: &[u32]| {
            let whole = |hash: &u32| HashKv { hash: *hash, compact_revision: -1, hash_revision: 9 };
            differing(&(1..).map(NodeId).zip(hashes.iter().map(whole)).collect(), 3)
        };
        assert_eq!(of_three(&[7]), []);
        assert_eq!(of_three(&[7, 7, 7]), []);
        assert_eq!(of_three(&[8, 7, 7]), [NodeId(1)]);
        assert_eq!(of_three(&[8, 7]), [NodeId(0)]);
    }
}
