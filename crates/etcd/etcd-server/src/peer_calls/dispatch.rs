//! Serves a call on this member, whether it comes from a peer or from one of its own clients.
//!
//! For a call that needs the leader, the member first confirms its leadership as for a linearizable
//! read: a deposed leader must not acknowledge a renewal that its successor does not know.
//!
//! The Raft thread renews leases at the moment of that confirmation, and heartbeats wait meanwhile.
//! So it renews only if the lessor is unlocked; a promotion can hold the lock for seconds.
//! Otherwise a blocking job waits for the lock and leadership is confirmed again. Calls that read
//! the state also run as blocking jobs.

use std::{
    sync::Weak,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use quorate_etcd_member::account::ACCOUNT_PACKET_TAG;
use quorate_host::{
    Waiter, nanoseconds,
    oneshot::{Slot, Wait, WakeBatch},
};
use quorate_node::PeerMessage;
use quorate_raft::{NodeId, Term};

use super::{consultation, inspection};
use crate::leases::{renew, time_to_live, with_free_lessor};
use crate::maintenance::corruption;
use crate::messages::{Answer, Call, Consultation, RoomReport};
use crate::redirect;
use crate::repair;
use crate::room;
use crate::shared::{CallGuard, Shared, send, standby_seen};

/// The question for the certificates that are connected to a member's TiKV API, and name no user.
pub(crate) const TIKV_STRANGERS: &[u8] = b"\x02tikv-strangers";

/// The most times that a call waits for the lessor. After that the caller retries.
const WAITS_MAX: u32 = 4;

/// The memory of all calls that this member is serving, local and remote. Beyond it, the caller
/// retries.
const SERVED_BYTES_MAX: usize = 64 << 20;
/// The bytes counted for a call, apart from its lists.
const CALL_BYTES: usize = 512;

/// A call's part of [`SERVED_BYTES_MAX`], until it is dropped.
struct Served {
    all: Arc<AtomicUsize>,
    bytes: usize,
}

impl Served {
    fn admit(all: &Arc<AtomicUsize>, bytes: usize) -> Option<Self> {
        let served = Self { all: Arc::clone(all), bytes };
        (all.fetch_add(bytes, Relaxed) + bytes <= SERVED_BYTES_MAX).then_some(served)
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        self.all.fetch_sub(self.bytes, Relaxed);
    }
}

impl Call {
    /// Serves the call on this member and passes the answer to `done`, now or later on another
    /// thread.
    pub(crate) fn serve(self, shared: &Arc<Shared>, done: impl FnOnce(Answer) + Send + 'static) {
        if self == Self::Inspect {
            return inspection::tell(shared, done);
        }
        if let Self::Question(question) = &self {
            return respond(shared, question, done);
        }
        let Some(served) =
            Served::admit(&shared.calls.served_bytes, CALL_BYTES + self.list_bytes())
        else {
            return done(Answer::TryAgain);
        };
        let done = move |answer| {
            drop(served);
            done(answer);
        };
        if let Self::Rows(cluster_id, request) = self {
            return repair::serve::rows(shared, cluster_id, *request, done);
        }
        self.serve_after(shared, 0, done);
    }

    /// Confirms leadership and serves the call, which has waited `waits` times for the lessor.
    fn serve_after(
        self,
        shared: &Arc<Shared>,
        waits: u32,
        done: impl FnOnce(Answer) + Send + 'static,
    ) {
        let server = Arc::clone(shared);
        let then = move |confirmed: Result<(), _>| match (confirmed, server.replica.status.leads())
        {
            (Ok(()), Some(term)) => self.perform(&server, term, waits, done),
            (Ok(()), None) => match self {
                Self::Hash { revision } => corruption::hash(&server, revision, done),
                Self::Consult(asked) => consult(&server, asked, done),
                Self::Renew { .. }
                | Self::Question(_)
                | Self::TimeToLive { .. }
                | Self::Members(..)
                | Self::Rows(..)
                | Self::Snapshot
                | Self::Inspect => {
                    done(Answer::TryAgain);
                }
            },
            (Err(_), _) => done(Answer::TryAgain),
        };
        shared.replica.read(Waiter::Call(Box::new(then)));
    }

    /// Serves the call as the leader of `term`.
    fn perform(
        self,
        shared: &Arc<Shared>,
        term: Term,
        waits: u32,
        done: impl FnOnce(Answer) + Send + 'static,
    ) {
        match self {
            Self::Renew { ids } => match with_free_lessor(shared, term, &ids) {
                Some(renewed) => renew(shared, term, 0, ids, renewed, done),
                None if waits < WAITS_MAX => {
                    run_blocking(shared, done, move |server, done| {
                        drop(server.lessor.lock());
                        Self::Renew { ids }.serve_after(server, waits + 1, done);
                    });
                }
                None => done(Answer::TryAgain),
            },
            Self::Inspect => inspection::tell(shared, done),
            Self::Hash { revision } => corruption::hash(shared, revision, done),
            Self::Consult(asked) => consult(shared, asked, done),
            Self::Question(question) => respond(shared, &question, done),
            Self::TimeToLive { id } => {
                run_blocking(shared, done, move |server, done| {
                    done(time_to_live(server, term, id));
                });
            }
            Self::Members(change) => change.perform(shared, done),
            Self::Rows(..) | Self::Snapshot => done(Answer::TryAgain),
        }
    }
}

fn consult(shared: &Arc<Shared>, asked: Consultation, done: impl FnOnce(Answer) + Send + 'static) {
    run_blocking(shared, done, move |server, done| done(consultation::answer(server, asked)));
}

/// Runs `act`, which may wait for the lessor or the disk, on the blocking queue. Answers `TryAgain`
/// if that is full.
fn run_blocking<D: FnOnce(Answer) + Send + 'static>(
    shared: &Arc<Shared>,
    done: D,
    act: impl FnOnce(&Arc<Shared>, D) + Send + 'static,
) {
    let server = Arc::clone(shared);
    let act = move |has_room| if has_room { act(&server, done) } else { done(Answer::TryAgain) };
    shared.host.beside(Box::new(act));
}

/// Serves a peer's call.
pub(crate) fn take_request(shared: &Arc<Shared>, from: NodeId, id: u64, body: &[u8]) {
    // An accountant takes its packets before they get here. The answer says that there is none.
    if body.first() == Some(&ACCOUNT_PACKET_TAG) {
        let body = Bytes::from_static(&[ACCOUNT_PACKET_TAG]);
        shared.host.send(from, PeerMessage::ServiceReply { id, body });
        return;
    }
    let Some(call) = Call::decode(from, body) else {
        tracing::warn!(from = format!("{:x}", from.0), id, "unknown peer call");
        return;
    };
    if let Call::Question(question) = &call
        && let Some(report) = RoomReport::decode(question)
    {
        return room::take_report(shared, from, report);
    }
    if call == Call::Snapshot {
        return shared.replica.send_snapshot(from);
    }
    let server = Arc::clone(shared);
    let is_frequent = call.is_frequent();
    let reply = move |answer: Answer| {
        // If the reply is lost, the caller retries.
        send(&server, from, PeerMessage::ServiceReply { id, body: answer.encode() }, is_frequent);
    };
    if call.is_for_client() && !shared.old_copy.may_lead(from) {
        return reply(Answer::TryAgain);
    }
    call.serve(shared, reply);
}

/// Takes a peer's answer.
pub(crate) fn take_reply(shared: &Arc<Shared>, from: NodeId, id: u64, body: Bytes) {
    if id == redirect::CALL_ID {
        return redirect::take_reply(shared, from, body);
    }
    if room::take_reply(shared, from, id, &body) {
        return;
    }
    if let Some(account) = &shared.account
        && shared.calls.callee(id) != Some(from)
    {
        if shared.calls.callee(id).is_some() {
            account.note_false_reply(from);
        }
        return;
    }
    shared.calls.answer(id, Answer::decode(body).unwrap_or(Answer::TryAgain));
}

fn respond(shared: &Arc<Shared>, question: &[u8], done: impl FnOnce(Answer) + Send + 'static) {
    if question == standby_seen::NOTICE {
        standby_seen::note(shared);
        return done(Answer::Inspected(Bytes::new()));
    }
    if question == TIKV_STRANGERS {
        return run_blocking(shared, done, |server, done| done(inspection::tikv_strangers(server)));
    }
    let respondent = match question.first() {
        Some(0) => &shared.advice.respondent,
        Some(1) => &shared.health,
        _ => &shared.respondent,
    };
    match respondent.get().and_then(Weak::upgrade) {
        Some(respondent) => {
            respondent.respond(question, Box::new(|answer| done(Answer::Inspected(answer))));
        }
        None => done(Answer::TryAgain),
    }
}

/// Calls a member, which may be this one, and does not try again.
pub(crate) async fn call_once(
    shared: &Arc<Shared>,
    member: NodeId,
    call: Call,
    timeout: Duration,
) -> Option<Answer> {
    let slot = Slot::here();
    let mut asked = CallGuard::new(shared);
    if member == shared.host.identity.me {
        let slot = Arc::clone(&slot);
        call.serve(shared, move |answer| slot.fill(answer, &mut WakeBatch::default()));
    } else {
        shared.calls.ask(shared, member, &call, &slot, &mut asked);
    }
    let clock = &shared.host.clock;
    clock.before(clock.now().after(nanoseconds(timeout)), Wait(slot)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use quorate_etcd_member::ServerConfig;

    #[test]
    fn calls_that_wait_to_be_served_take_bounded_room() {
        let mut cluster = testing::Cluster::new(1, &ServerConfig::default());
        cluster.leader();
        let handle = cluster.handle(0);
        let (answer, answers) = std::sync::mpsc::channel();
        let call = Call::Renew { ids: vec![0; SERVED_BYTES_MAX / 8 / 2].into() };
        cluster.wait(quorate_etcd_api::backend::Backend::lease_time_to_live(&handle, 1)).unwrap();
        assert_eq!(handle.0.calls.served_bytes.load(Relaxed), 0);
        for refused in [None, Some(Answer::TryAgain)] {
            let answer = answer.clone();
            call.clone().serve(&handle.0, move |it| drop(answer.send(it)));
            assert_eq!(answers.try_recv().ok(), refused);
        }
    }
}
