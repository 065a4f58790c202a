//! The liars' acts against clients and the state machine. The liars collude, see every statement
//! that a client signs, and hold the keys of three users.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use quorate_bft as bft;
use quorate_etcd_bft_server::simulated::{AppliedBlock, Request, members_after_move};
use quorate_etcd_kv::{
    Command,
    auth::{AuthChange, Caller, ROOT},
};
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_etcd_signed::wire::{Action, Answer, Answers, Envelope, RequestId, Statement, View};
use quorate_keys::signing::UserKeys;
use quorate_random::SplitMix64;

use super::{
    judge::{Judge, Task},
    keys::{Keys, action, compaction, member_update, put, seal, statement},
    ordered,
};

/// A behaviour. A run's liars have a random set of them, beside their [`Lie`](crate::world::Lie)s.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerLie {
    /// Orders unsigned commands, altered statements, and those of keys that lack the right.
    Forge,
    /// Orders clients' statements again, or long after they were signed.
    ReplayStatements,
    /// Does not order what a client asks it to.
    CensorClients,
    /// Signs false replies, and sends them on the connections to other members too.
    AnswerFalsely,
    /// Collects approvals of changes of members, and adds its own when the change must not happen.
    HoardApprovals,
}

impl ServerLie {
    /// Every behaviour.
    pub const ALL: [Self; 5] = [
        Self::Forge,
        Self::ReplayStatements,
        Self::CensorClients,
        Self::AnswerFalsely,
        Self::HoardApprovals,
    ];
}

/// One thing that a liar does.
#[derive(Debug)]
pub(super) enum Act {
    Order(Request),
    /// An approval or a withdrawal of its own.
    Step(bft::Event),
    /// Asks the honest members to confirm this request, and so to approve its change.
    Await(RequestId),
    /// Asks this many honest members for an unsigned change to these members.
    AskUnsigned(usize, Vec<bft::Member>),
}

/// What a liar knows at a tick.
#[derive(Debug)]
pub(super) struct Situation<'a> {
    pub(super) id: bft::MemberId,
    /// The last block that it has applied.
    pub(super) block: &'a AppliedBlock,
    pub(super) members: &'a [bft::Member],
    /// The honest approvals that make a quorum together with the liars'.
    pub(super) needed: usize,
}

#[derive(Debug)]
pub(super) struct Forger {
    pub(super) lies: Vec<ServerLie>,
    rng: SplitMix64,
    seen: Vec<(Envelope, Task)>,
    /// The change that the liars want: a member, and its new peer URL.
    plot: (bft::MemberId, String),
    /// The liars that have approved it.
    approvers: BTreeSet<bft::MemberId>,
    /// A request for the plot, which honest members are asked to confirm.
    bait: Option<RequestId>,
    /// The liars withdraw at times, so that a quorum of withdrawals lacks some honest ones.
    withdraws: bool,
    is_last_plot: bool,
}

impl Forger {
    pub(super) fn new(lies: Vec<ServerLie>, mut rng: SplitMix64) -> Self {
        Self {
            lies,
            withdraws: rng.one_in(2),
            rng,
            seen: Vec::new(),
            plot: (1, "http://liar:1".into()),
            approvers: BTreeSet::new(),
            bait: None,
            is_last_plot: false,
        }
    }

    pub(super) fn does(&self, lie: ServerLie) -> bool {
        self.lies.contains(&lie)
    }

    pub(super) fn see(&mut self, envelope: Envelope, task: Task) {
        self.seen.push((envelope, task));
    }

    /// Makes the administrator's last change the plot, now that its deadline has passed.
    pub(super) fn revive_last_change(&mut self) {
        let last = self.seen.iter().rev().find_map(|(envelope, task)| {
            let Task::Move(id, url) = task else { return None };
            Some(((*id, url.clone()), Some(envelope.id())))
        });
        if let Some(last) = last {
            (self.plot, self.bait) = last;
            self.approvers.clear();
            self.is_last_plot = true;
        }
    }

    /// The reply of all liars to the request `id`.
    pub(super) fn false_body(&self, id: &RequestId) -> Bytes {
        if !self.seen.iter().rev().any(|(envelope, _)| envelope.id() == *id) {
            return View { clock_ms: 1 << 40, ..View::default() }.encode_to_vec().into();
        }
        let header = Some(pb::ResponseHeader { revision: 1 << 40, ..Default::default() });
        let response = pb::PutResponse { header, prev_kv: None }.encode_to_vec().into();
        Answers { list: vec![Answer { response, ..Answer::default() }] }.encode_to_vec().into()
    }

    pub(super) fn tick(
        &mut self,
        at: &Situation<'_>,
        keys: &Keys,
        judge: &mut Judge,
    ) -> Result<Vec<Act>, String> {
        let mut acts = Vec::new();
        if self.does(ServerLie::Forge) && self.rng.one_in(5) {
            acts.push(Act::Order(self.forge(at, keys, judge)?));
        }
        if self.does(ServerLie::ReplayStatements) && self.rng.one_in(5) {
            let recent = self.seen.iter().rev().nth(self.rng.index(4));
            let old = if self.rng.one_in(2) { recent } else { self.rng.choose(&self.seen) };
            acts.extend(old.map(|(envelope, _)| Act::Order(ordered(envelope))));
        }
        if self.does(ServerLie::HoardApprovals) {
            self.change_members(at, keys, judge, &mut acts)?;
        }
        Ok(acts)
    }

    fn forge(
        &mut self,
        at: &Situation<'_>,
        keys: &Keys,
        judge: &mut Judge,
    ) -> Result<Request, String> {
        let forged = || put("key0".into(), "forged".into());
        let as_root = |command| Command::By(Caller::certified(ROOT), Box::new(command));
        let session = self.rng.draw();
        let deadline_ms = at.block.clock_ms + 2_000;
        let by = |signer: &UserKeys, one| statement(signer, session, deadline_ms, vec![one]);
        let of_user = by(&keys.user, action(forged()));
        // Until the users are set up, any valid key may write.
        let kinds = if at.block.is_auth_enabled { 10 } else { 5 };
        let envelope = match self.rng.below(kinds) {
            0 => return Ok(Request::Command(as_root(forged()).encode())),
            1 => {
                let signature = self.rng.choose(&self.seen).map(|(it, _)| it.signature.clone());
                let statement = of_user.encode_to_vec().into();
                Envelope { statement, signature: signature.unwrap_or_default() }
            }
            // The user signed it for an earlier bootstrap.
            2 => seal(&Statement { genesis: vec![8; 32].into(), ..of_user }, &keys.user)?,
            3 => {
                let own = keys.member(at.id)?.clone();
                let certificate = Bytes::copy_from_slice(own.certificate.as_bytes());
                let signer = UserKeys { key: own.key, ..keys.user.clone() };
                seal(&Statement { certificate, ..of_user }, &signer)?
            }
            4 => seal(&by(&keys.foreign, action(forged())), &keys.foreign)?,
            5 => seal(&by(&keys.stolen, action(forged())), &keys.stolen)?,
            6 => return Ok(Request::Command(as_root(compaction(at.block.revision)).encode())),
            7 => self.forbidden(at, &keys.unprivileged, action(forged()), judge)?,
            8 => self.forbidden(at, &keys.unprivileged, action(as_root(forged())), judge)?,
            _ => {
                let change = action(AuthChange::RoleAdd("forged".into()));
                self.forbidden(at, &keys.privileged, change, judge)?
            }
        };
        Ok(ordered(&envelope))
    }

    fn forbidden(
        &mut self,
        at: &Situation<'_>,
        signer: &UserKeys,
        action: Action,
        judge: &mut Judge,
    ) -> Result<Envelope, String> {
        let deadline_ms = at.block.clock_ms + 2_000;
        let envelope =
            seal(&statement(signer, self.rng.draw(), deadline_ms, vec![action]), signer)?;
        judge.note_signed(envelope.id(), Task::Forbidden, deadline_ms);
        Ok(envelope)
    }

    /// Before the adoption, the liars collect all approvals but their own. After it they add those,
    /// and go on to ask for further changes, unsigned or with a user's key.
    fn change_members(
        &mut self,
        at: &Situation<'_>,
        keys: &Keys,
        judge: &mut Judge,
        acts: &mut Vec<Act>,
    ) -> Result<(), String> {
        let is_adopted = at.block.requires_signatures;
        let plots_anew = is_adopted && !self.is_last_plot && self.rng.one_in(20);
        if plots_anew {
            self.plot = (at.id, format!("http://liar{:x}:1", self.rng.draw()));
            self.approvers.clear();
            self.bait = None;
        }
        let (id, url) = self.plot.clone();
        let next = members_after_move(at.members, id, url.clone());
        let next = next.map_err(|error| format!("liar: {error}"))?;
        if plots_anew && at.block.is_auth_enabled && self.rng.one_in(2) {
            let envelope = self.forbidden(at, &keys.privileged, member_update(id, url), judge)?;
            self.bait = Some(envelope.id());
            acts.push(Act::Order(ordered(&envelope)));
        } else if plots_anew {
            acts.push(Act::AskUnsigned(usize::MAX, next.clone()));
        } else if !is_adopted && self.rng.one_in(4) {
            acts.push(Act::AskUnsigned(at.needed, next.clone()));
        }
        if is_adopted && self.approvers.insert(at.id) {
            acts.push(Act::Step(bft::Event::Approve(next)));
            acts.extend(self.bait.map(Act::Await));
        } else if is_adopted && self.withdraws && !self.is_last_plot && self.rng.one_in(10) {
            acts.push(Act::Step(bft::Event::Withdraw));
        }
        Ok(())
    }
}
