//! A signing client. It follows the protocol of `quorate-etcd-signed` on simulated time, with that
//! crate's messages, signatures and count of confirmations.
//!
//! Its deadlines are seconds away, so that a run sees statements and sessions expire.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_bft as bft;
use quorate_etcd_kv::auth::{AuthChange, ROOT};
use quorate_etcd_proto::{authpb::User, etcdserverpb as pb};
use quorate_etcd_signed::{
    Tally,
    wire::{Action, Ask, Confirmation, Envelope, RequestId, Statement, view_id},
};
use quorate_keys::signing::UserKeys;
use quorate_random::SplitMix64;

use super::{
    judge::{Judge, Task},
    keys::{Keys, action, member_update, put, seal, statement},
};

/// The time that a member has to get a request executed, before the next one is asked.
const PATIENCE_MS: u64 = 400;
/// The time after which a request's outcome is unknown.
const TIMEOUT_MS: u64 = 1_600;
/// The age at which the view is asked for again.
const VIEW_AGE_MS: u64 = 800;
/// The distance of a deadline from the view's clock.
const DEADLINE_MS: u64 = 2_000;

/// A thing to do. It is signed anew until it is confirmed.
#[derive(Debug, Clone)]
pub(super) enum Job {
    Adopt,
    SetUp,
    Move,
    /// A move that reaches only these members, and is not repeated.
    FailedMove(Vec<bft::MemberId>),
    Put,
    Get,
}

#[derive(Debug)]
struct Pending {
    id: RequestId,
    order: Ask,
    endpoints: Vec<bft::MemberId>,
    tally: Tally,
    /// `None` before the first member is asked.
    turn_ends_ms: Option<u64>,
    ends_ms: u64,
}

#[derive(Debug)]
pub(super) struct Client {
    signer: UserKeys,
    endpoints: Vec<bft::MemberId>,
    pub(super) jobs: VecDeque<Job>,
    /// It does nothing before this time.
    starts_ms: u64,
    /// The clock of the last view, and the time of its confirmation.
    view: Option<(u64, u64)>,
    /// The session and its last sequence number.
    session: (u64, u64),
    /// Counts the turns; the member that is asked to order follows from it.
    orderer: usize,
    pending: Option<Pending>,
}

impl Client {
    pub(super) fn new(
        signer: &UserKeys,
        endpoints: &[bft::MemberId],
        rng: &mut SplitMix64,
    ) -> Self {
        Self {
            signer: signer.clone(),
            endpoints: endpoints.to_vec(),
            jobs: VecDeque::new(),
            starts_ms: rng.below(1_500),
            view: None,
            session: (rng.draw(), 0),
            orderer: rng.index(endpoints.len()),
            pending: None,
        }
    }

    /// Gives up a late request, and begins the next. Returns a statement that it has signed.
    pub(super) fn advance(
        &mut self,
        now_ms: u64,
        keys: &Keys,
        rng: &mut SplitMix64,
    ) -> Result<Option<(Envelope, Task, u64)>, String> {
        if let Some(late) = self.pending.take_if(|pending| now_ms >= pending.ends_ms) {
            let was_signed = matches!(late.order, Ask::Order(_));
            self.jobs.pop_front_if(|job| was_signed && matches!(job, Job::FailedMove(_)));
            self.orderer += 1;
        }
        let is_free = self.pending.is_none() && now_ms >= self.starts_ms;
        let Some(job) = self.jobs.front().filter(|_| is_free).cloned() else { return Ok(None) };
        let Some((clock_ms, _)) = self.view.filter(|(_, at_ms)| now_ms < at_ms + VIEW_AGE_MS)
        else {
            let nonce = Bytes::from(rng.draw().to_be_bytes().repeat(4));
            self.begin(view_id(&nonce), Ask::OrderView(nonce), self.endpoints.clone(), now_ms);
            return Ok(None);
        };
        self.session =
            if rng.one_in(3) { (rng.draw(), 1) } else { (self.session.0, self.session.1 + 1) };
        let (task, actions) = self.plan(&job, keys, rng);
        let (session, sequence) = self.session;
        let deadline_ms = clock_ms + DEADLINE_MS;
        let first = statement(&self.signer, session, deadline_ms, actions);
        let envelope = seal(&Statement { sequence, ..first }, &self.signer)?;
        let endpoints = if let Job::FailedMove(few) = job { few } else { self.endpoints.clone() };
        self.begin(envelope.id(), Ask::Order(envelope.clone()), endpoints, now_ms);
        Ok(Some((envelope, task, deadline_ms)))
    }

    fn begin(&mut self, id: RequestId, order: Ask, endpoints: Vec<bft::MemberId>, now_ms: u64) {
        let tally = Tally::default();
        let ends_ms = now_ms + TIMEOUT_MS;
        self.pending = Some(Pending { id, order, endpoints, tally, turn_ends_ms: None, ends_ms });
    }

    fn plan(&self, job: &Job, keys: &Keys, rng: &mut SplitMix64) -> (Task, Vec<Action>) {
        let key = Bytes::from(format!("key{}", rng.below(3)));
        let unique = rng.draw();
        match job {
            Job::Adopt => (Task::Adopt, vec![Action::RequireSignatures(())]),
            Job::SetUp => (Task::SetUp, set_up(keys)),
            Job::Move | Job::FailedMove(_) => {
                let id = rng.choose(&self.endpoints).copied().unwrap_or_default();
                let url = format!("http://moved{unique:x}:1");
                (Task::Move(id, url.clone()), vec![member_update(id, url)])
            }
            Job::Put => {
                let value = Bytes::from(format!("{unique:x}"));
                (Task::Put(key.clone(), value.clone()), vec![action(put(key, value))])
            }
            Job::Get => {
                let range = pb::RangeRequest { key: key.clone(), ..pb::RangeRequest::default() };
                (Task::Get(key), vec![Action::Range(range)])
            }
        }
    }

    /// The calls of a new turn: one member is to order the request, and the others to confirm it.
    pub(super) fn calls(&mut self, now_ms: u64) -> Vec<(bft::MemberId, Ask)> {
        let is_due = |it: &&mut Pending| it.turn_ends_ms.is_none_or(|ends_ms| now_ms >= ends_ms);
        let Some(pending) = self.pending.as_mut().filter(is_due) else { return Vec::new() };
        self.orderer += usize::from(pending.turn_ends_ms.replace(now_ms + PATIENCE_MS).is_some());
        let ask = |at| {
            if at == self.orderer % pending.endpoints.len() {
                pending.order.clone()
            } else {
                Ask::Await(Bytes::copy_from_slice(&pending.id))
            }
        };
        pending.endpoints.iter().enumerate().map(|(at, member)| (*member, ask(at))).collect()
    }

    /// The request that waits for confirmations.
    pub(super) fn awaited(&self) -> Option<RequestId> {
        self.pending.as_ref().map(|pending| pending.id)
    }

    /// Counts a valid confirmation. Returns whether a statement is confirmed.
    pub(super) fn count(
        &mut self,
        endpoint: usize,
        reply: Confirmation,
        needed: usize,
        now_ms: u64,
        judge: &mut Judge,
    ) -> Result<bool, String> {
        let body = reply.body.clone();
        let is_confirmed = |it: &mut Pending| it.tally.add(endpoint, reply, needed).is_some();
        let Some(Pending { id, order, .. }) = self.pending.take_if(is_confirmed) else {
            return Ok(false);
        };
        if matches!(order, Ask::OrderView(_)) {
            self.view = Some((judge.accepted_view(&id, body)?.clock_ms, now_ms));
            return Ok(false);
        }
        judge.accepted(&id, body)?;
        self.jobs.pop_front();
        Ok(true)
    }
}

fn set_up(keys: &Keys) -> Vec<Action> {
    let mut actions = vec![action(AuthChange::RoleAdd(ROOT.into()))];
    let names = [&keys.user, &keys.privileged, &keys.stolen].map(|it| it.claims().user.clone());
    for name in names.into_iter().chain([ROOT.to_owned()]) {
        let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: ROOT.into() };
        actions.push(action(AuthChange::UserAdd(User { name: name.into(), ..User::default() })));
        actions.push(action(AuthChange::UserGrantRole(grant)));
    }
    actions.push(action(AuthChange::Enable(true)));
    actions.push(Action::RevokeKey(keys.stolen.claims().key.fingerprint().to_vec().into()));
    actions
}
