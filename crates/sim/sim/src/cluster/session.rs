//! Clients. Each sends one request at a time to its member, and moves on when that member is gone.

use std::sync::Arc;

use quorate_check::{
    Outcome,
    etcd::{Range, Step, Txn},
    revision::{self, Request},
};
use quorate_etcd_api::{Front, backend::ServerError};

use super::{
    call::{Alarm, Answer, Ask, Call, is_definite},
    history::History,
    network::exponential,
    plan::{MS, SECOND},
    workloads::{Heard, Who, Workload, lease_key},
};

/// The range of a client's timeout.
const PATIENCE_NS: (u64, u64) = (2 * SECOND, 9 * SECOND);
/// The interval at which a call is polled, since every call also waits for a timer.
const LOOK_NS: u64 = 50 * MS;

/// One client.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) who: Who,
    workload: Box<dyn Workload>,
    /// The number of members, and the one that it is connected to.
    members: usize,
    pub(super) member: usize,
    /// Whether it stays at that member, whatever happens there.
    is_pinned: bool,
    /// The range of its timeout.
    patience_ns: (u64, u64),
    pub(super) call: Option<Call>,
    /// The time of its next request.
    pub(super) next_at: u64,
    /// The time of its next turn. Turns queued for other times are stale.
    pub(super) planned: Option<u64>,
    /// The mean time between an answer and the next request.
    pause_ns: u64,
    /// The least time between an answer and the next request.
    pub(super) pause_least_ns: u64,
    pub(super) alarm: Arc<Alarm>,
    /// The latest request that failed: when it was sent, and how it ended.
    pub(super) failure: Option<(u64, String)>,
    /// The latest request that was refused for lack of a leader: its member, its wait, and a
    /// description.
    pub(super) refusal: Option<(usize, u64, String)>,
    /// The number of answers to linearizable requests.
    pub(super) answers: u64,
    /// The times of its last successful write and linearizable read.
    pub(super) wrote_at: u64,
    pub(super) read_at: u64,
    /// The latest error of any kind.
    pub(super) error: Option<String>,
    /// The revision in the last answer, until the checker takes it.
    pub(super) told: Option<i64>,
}

impl Session {
    pub(super) fn new(
        who: Who,
        members: usize,
        pause_ns: u64,
        workload: Box<dyn Workload>,
    ) -> Self {
        let member = usize::try_from(who.client).unwrap_or(0) % members.max(1);
        Self {
            who,
            workload,
            members,
            member,
            is_pinned: false,
            patience_ns: PATIENCE_NS,
            call: None,
            next_at: 0,
            planned: None,
            pause_ns,
            pause_least_ns: 0,
            alarm: Arc::default(),
            failure: None,
            refusal: None,
            answers: 0,
            wrote_at: 0,
            read_at: 0,
            error: None,
            told: None,
        }
    }

    /// Keeps the client at `member`, with a fixed timeout.
    pub(super) fn pin(&mut self, member: usize, patience_ns: u64) {
        self.member = member;
        self.is_pinned = true;
        self.patience_ns = (patience_ns, patience_ns);
    }

    /// Sends the next request.
    pub(super) fn begin(&mut self, front: &Arc<Front>, now: u64) {
        let ask = self.workload.ask(&mut self.who, now);
        let patience = self.who.rng.within(self.patience_ns.0, self.patience_ns.1);
        self.call = Some(Call::begin(front, ask, now, now + patience));
    }

    /// Polls for the answer, and gives up after the timeout.
    pub(super) fn poll(&mut self, now: u64, history: &mut History) {
        let Some(call) = &mut self.call else { return };
        match call.poll(&self.alarm) {
            Some(outcome) => self.finish(now, Some(outcome), history),
            None if now >= call.give_up_at => self.finish(now, None, history),
            None => {}
        }
    }

    /// Drops the connection, and with it any pending answer.
    pub(super) fn disconnect(&mut self, now: u64, history: &mut History) {
        if self.call.is_some() {
            self.finish(now, None, history);
        }
    }

    /// Switches to a random member.
    pub(super) fn move_on(&mut self, now: u64) {
        self.choose_member();
        self.next_at = now + LOOK_NS;
    }

    fn choose_member(&mut self) {
        if !self.is_pinned {
            self.member = self.who.rng.position(self.members);
        }
    }

    fn note_outcome(&mut self, now: u64, ask: &Ask, outcome: Option<&Result<Answer, ServerError>>) {
        match (outcome, ask) {
            (Some(Ok(_)), Ask::Keys(Request::Txn(_), _)) => self.wrote_at = now,
            (Some(Ok(_)), Ask::Keys(..)) if ask.is_linearizable() => self.read_at = now,
            (Some(Ok(_)), _) => {}
            (Some(Err(error)), _) => self.error = Some(error.to_string()),
            (None, _) => self.error = Some("no answer".to_owned()),
        }
    }

    /// The time of its next poll or request.
    pub(super) fn due(&self, now: u64) -> u64 {
        match &self.call {
            Some(call) => call.give_up_at.min(now + LOOK_NS),
            None => self.next_at,
        }
    }

    fn finish(
        &mut self,
        now: u64,
        outcome: Option<Result<Answer, ServerError>>,
        history: &mut History,
    ) {
        let Some(call) = self.call.take() else { return };
        self.note_failure(now, &call, outcome.as_ref());
        self.note_outcome(now, &call.ask, outcome.as_ref());
        if outcome.is_none() || matches!(call.ask, Ask::Auth(_)) {
            // This member may be cut off; and a grant made at one member should be tested at
            // another.
            self.choose_member();
        }
        // A healthy member passes on the failure of a leader whose disk was told to fail.
        let is_relayed = matches!(call.ask, Ask::Renew(_) | Ask::TimeToLive(_))
            && history.disk_fault_at >= Some(call.invoke);
        if let Some(Err(ServerError::Internal(text))) = &outcome
            && !is_relayed
        {
            history.fails(text);
        }
        self.answers += u64::from(matches!(outcome, Some(Ok(_))) && call.ask.is_linearizable());
        let outcome = match outcome {
            Some(Ok(answer)) => Outcome::Ok(answer),
            Some(Err(error)) if is_definite(&error) => Outcome::Failed,
            Some(Err(_)) | None => Outcome::Unknown,
        };
        if let Outcome::Ok(Answer::Keys(reply)) = &outcome {
            self.told = Some(reply.revision);
            history.shows(self.member, reply.revision);
        }
        let heard = Heard { now, call: &call, outcome: &outcome };
        if let Ask::Keys(request, lease) = &call.ask {
            note_keys(&mut self.who, request, *lease, &heard, history);
        }
        let next = self.workload.hear(&mut self.who, &heard, history);
        let usual = now + exponential(&mut self.who.rng, self.pause_ns) + 1;
        self.next_at = next.unwrap_or(usual).max(now + self.pause_least_ns);
    }
}

/// Records a request for keys in the history.
fn note_keys(
    who: &mut Who,
    request: &Request,
    lease: i64,
    heard: &Heard<'_>,
    history: &mut History,
) {
    let outcome = match heard.outcome {
        Outcome::Ok(Answer::Keys(reply)) => {
            who.revision = who.revision.max(reply.revision);
            Outcome::Ok(reply.clone())
        }
        Outcome::Ok(Answer::Lease(_) | Answer::Left(_) | Answer::Permitted(_) | Answer::Done)
        | Outcome::Unknown => Outcome::Unknown,
        Outcome::Failed => Outcome::Failed,
    };
    let client = who.client;
    let invoke = heard.call.invoke;
    let request = request.clone();
    let returned = Some(heard.now);
    history.requests.push(revision::Operation { client, invoke, returned, request, outcome });
    if lease != 0 {
        // Its lease may delete the key at any time, once.
        let end = vec![Step::Delete(Range::one(&lease_key(lease)))];
        let request = Request::Txn(Txn { success: end, ..Txn::default() });
        let returned = None;
        let outcome = Outcome::Unknown;
        history.requests.push(revision::Operation { client, invoke, returned, request, outcome });
    }
}
