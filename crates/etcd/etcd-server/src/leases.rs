//! The leader's work on leases: renewal, remaining time, expiry and checkpoints.
//!
//! Only the leader's lessor keeps time, and only for the term in which it was promoted. The keys of
//! a lease are not the leader's concern: the member that is asked for them reads its own state.

use std::sync::Arc;

use quorate_etcd_kv::{
    Budget, Command, LeaseChange, Lessor, Reader,
    lessor::{LeaseStep, REVOKING_KEYS_MAX, Renewal},
};
use quorate_etcd_member::Bug;
use quorate_etcd_proto::etcdserverpb::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest,
};
use quorate_host::Waiter;
use quorate_node::Scope;
use quorate_raft::Term;

use crate::messages::{Answer, TimeLeft};
use crate::shared::Shared;

/// The result of [`renew_all`].
pub(crate) type Renewed = Option<(Vec<Option<i64>>, Vec<LeaseCheckpoint>)>;

/// Renews the leases; `None` if the lessor is locked.
pub(crate) fn with_free_lessor(shared: &Shared, term: Term, ids: &[i64]) -> Option<Renewed> {
    let mut lessor = shared.lessor.try_lock()?;
    Some(for_term(shared, term, &mut lessor, |lessor| renew_all(shared, lessor, ids)).flatten())
}

/// The most checkpoint resets for one call. New checkpoints are due an interval later at the
/// earliest.
const RESETS_MAX: u32 = 4;

/// Completes a renewal after leadership of `term` was confirmed. Checkpointed leases first get
/// their full TTL back through the log; then the apply side renews all leases again. The commit of
/// an entry of this term confirms the leadership again, unless it was lost since, which the lessor
/// may not know yet.
pub(crate) fn renew(
    shared: &Arc<Shared>,
    term: Term,
    resets: u32,
    ids: Arc<[i64]>,
    renewed: Renewed,
    done: impl FnOnce(Answer) + Send + 'static,
) {
    let Some((ttls, checkpointed)) = renewed else { return done(Answer::TryAgain) };
    if checkpointed.is_empty() {
        let renewed = ttls.iter().filter(|ttl| ttl.is_some()).count();
        shared.metrics.leases_renewed.add(renewed as u64);
        return done(Answer::Renewed(ttls));
    }
    let command = Command::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints: checkpointed });
    let server = Arc::clone(shared);
    let then = move |outcome: Result<_, _>| match outcome {
        Ok(_) if resets < RESETS_MAX && server.replica.status.leads() == Some(term) => {
            let mut lessor = server.lessor.lock();
            let act = |lessor: &mut Lessor| renew_all(&server, lessor, &ids);
            let renewed = for_term(&server, term, &mut lessor, act).flatten();
            drop(lessor);
            renew(&server, term, resets + 1, ids, renewed, done);
        }
        Ok(_) | Err(_) => done(Answer::TryAgain),
    };
    shared.propose(&command, Scope::LeaderOf(term), Some(Waiter::Call(Box::new(then))));
}

pub(crate) fn time_to_live(shared: &Shared, term: Term, id: i64) -> Answer {
    // An unreadable state must not be reported as a missing lease.
    let granted_ttl = match shared.state.reader.load().lease(id) {
        Ok(Some(record)) => record.ttl,
        Ok(None) => return Answer::TimeToLive(None),
        Err(error) => return Answer::Failed(error.to_string()),
    };
    let now = shared.host.clock.now().0;
    let mut lessor = shared.lessor.lock();
    let remaining = for_term(shared, term, &mut lessor, |lessor| lessor.remaining(now, id));
    drop(lessor);
    let Some(remaining_ttl) = remaining.flatten() else { return Answer::TryAgain };
    Answer::TimeToLive(Some(TimeLeft { remaining_ttl, granted_ttl }))
}

/// Runs `act` if the lessor keeps time for the leadership of `term`. The clock of another
/// leadership has missed the renewals in between.
fn for_term<T>(
    shared: &Shared,
    term: Term,
    lessor: &mut Lessor,
    act: impl FnOnce(&mut Lessor) -> T,
) -> Option<T> {
    let is_current = lessor.primary_term() == Some(term.0);
    (is_current || shared.makes(Bug::LessorOfAnyTerm)).then(|| act(lessor))
}

/// Renews the leases. Returns their TTLs and the checkpoints that must be reset first, or `None` if
/// this node keeps no time.
fn renew_all(shared: &Shared, lessor: &mut Lessor, ids: &[i64]) -> Renewed {
    let mut ttls = Vec::with_capacity(ids.len());
    let mut checkpointed = Vec::new();
    let now = shared.host.clock.now().0;
    for id in ids {
        if shared.makes(Bug::CheckpointNotTakenBack) {
            lessor.apply(now, &LeaseChange::Checkpointed { id: *id, remaining_ttl: 0 });
        }
        let renewal = if shared.makes(Bug::RenewalsShort) && !ttls.is_empty() {
            unrenewed(shared, *id)
        } else {
            lessor.renew(now, *id)
        };
        match renewal {
            Renewal::Renewed { ttl } => ttls.push(Some(ttl)),
            Renewal::Expiring | Renewal::Unknown => ttls.push(None),
            Renewal::NotPrimary => return None,
            Renewal::ResetCheckpointFirst => {
                checkpointed.push(LeaseCheckpoint { id: *id, remaining_ttl: 0 });
            }
        }
    }
    Some((ttls, checkpointed))
}

/// The reply for a lease as if it had been renewed, for an injected bug.
fn unrenewed(shared: &Shared, id: i64) -> Renewal {
    let granted = shared.state.reader.load().lease(id).ok().flatten();
    granted.map_or(Renewal::Unknown, |lease| Renewal::Renewed { ttl: lease.ttl })
}

/// Does one step of expiring leases and checkpointing the others, for the leadership of `term`.
/// Returns whether more is due. Does nothing while the lessor still belongs to another leadership,
/// which means that the apply side lags.
pub(crate) fn expire_and_checkpoint(shared: &Shared, term: Term) -> bool {
    let now = shared.host.clock.now().0;
    // Held until everything is proposed: a renewal must not overtake a checkpoint of the time
    // before it.
    let mut lessor = shared.lessor.lock();
    let is_current = lessor.primary_term() == Some(term.0);
    if !is_current && !shared.makes(Bug::LessorOfAnyTerm) {
        return false;
    }
    let unbound = shared.makes(Bug::RevocationUnbound);
    let scope = if unbound { Scope::Anywhere } else { Scope::LeaderOf(term) };
    let LeaseStep { expired, checkpoints: due } =
        lessor.step(now, |id| key_count(&shared.state.reader.load(), id));
    for id in expired {
        shared.metrics.leases_expired.increment();
        shared.propose(&Command::LeaseRevoke(LeaseRevokeRequest { id }), scope, None);
    }
    if !due.is_empty() {
        let checkpoint = |(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl };
        let checkpoints = due.into_iter().map(checkpoint).collect();
        let request = LeaseCheckpointRequest { checkpoints };
        shared.propose(&Command::LeaseCheckpoint(request), scope, None);
    }
    lessor.has_backlog()
}

/// The number of a lease's keys, up to the limit. Keys that are long or unreadable count as many.
fn key_count(reader: &Reader, id: i64) -> usize {
    let mut keys = Vec::new();
    let is_whole = reader.more_lease_keys(id, &mut keys, &mut Budget::new(REVOKING_KEYS_MAX));
    if is_whole.unwrap_or(false) { keys.len() } else { REVOKING_KEYS_MAX }
}
