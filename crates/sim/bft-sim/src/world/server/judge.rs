//! The invariants of the server's state and of the replies that clients accept.
//!
//! The judge knows every statement that a valid key has signed. It follows the first honest member
//! that applies each block, and keeps a map of keys of its own.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quorate_bft as bft;
use quorate_etcd_bft_server::simulated::{AppliedBlock, members_after_move};
use quorate_etcd_proto::{etcdserverpb as pb, mvccpb::KeyValue};
use quorate_etcd_signed::wire::{Answers, RequestId, View};

use crate::world::checker::ensure;

/// The meaning of a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Task {
    /// Makes the cluster require signatures.
    Adopt,
    /// Adds the users, enables authentication and revokes the stolen key.
    SetUp,
    /// Gives a member this peer URL.
    Move(bft::MemberId, String),
    /// A key, and a value that no other put has.
    Put(Bytes, Bytes),
    Get(Bytes),
    /// A liar has signed it with a valid key that lacks the right. It may run, without any effect.
    Forbidden,
}

#[derive(Debug)]
struct Signed {
    task: Task,
    deadline_ms: u64,
    has_run: bool,
    /// The revision of a put or a get, and what the get must return.
    result: Option<(i64, Option<KeyValue>)>,
    /// The first reply of an honest member.
    body: Option<Bytes>,
}

#[derive(Debug, Default)]
pub(super) struct Judge {
    signed: BTreeMap<RequestId, Signed>,
    /// The clock and the revision of each run of a request for the view.
    views: BTreeMap<RequestId, Vec<(u64, i64)>>,
    /// By height, from 1.
    blocks: Vec<AppliedBlock>,
    checkpoints: BTreeMap<u64, bft::State>,
    pairs: BTreeMap<Bytes, KeyValue>,
    members: Vec<bft::Member>,
    is_signed_from_genesis: bool,
    is_adoption_confirmed: bool,
    /// The highest revision that an honest member has asked to compact.
    pub(super) compaction_asked: i64,
    /// Every deadline of a change of members has passed, and each honest member has committed a
    /// request that it made after that.
    pub(super) are_changes_over: bool,
}

impl Judge {
    pub(super) fn new(members: Vec<bft::Member>, is_signed_from_genesis: bool) -> Self {
        Self { members, is_signed_from_genesis, ..Self::default() }
    }

    pub(super) fn note_signed(&mut self, id: RequestId, task: Task, deadline_ms: u64) {
        let signed = Signed { task, deadline_ms, has_run: false, result: None, body: None };
        self.signed.entry(id).or_insert(signed);
    }

    /// The last deadline of a change of members.
    pub(super) fn changes_end_ms(&self) -> u64 {
        let moves = self.signed.values().filter(|it| matches!(it.task, Task::Move(..)));
        moves.map(|it| it.deadline_ms).max().unwrap_or(0)
    }

    /// Checks a block that an honest member has applied. Returns whether it is the first to do so.
    pub(super) fn block(
        &mut self,
        commit: &bft::Commit,
        block: &AppliedBlock,
    ) -> Result<bool, String> {
        let height = commit.height;
        if let Some(first) = usize::try_from(height - 1).ok().and_then(|at| self.blocks.get(at)) {
            ensure(first == block, || format!("state: two results at height {height}"))?;
            return Ok(false);
        }
        let sets_up = self.statements(block)?;
        self.writes(block)?;
        for id in &block.statements {
            let Some(Signed { task, result, .. }) = self.signed.get_mut(id) else { continue };
            if let Task::Get(key) = task {
                *result = Some((block.revision, self.pairs.get(key).cloned()));
            }
            let is_lost = matches!(task, Task::Put(..)) && result.is_none();
            ensure(!is_lost, || format!("state: {task:?} ran and wrote nothing"))?;
        }
        for id in &block.views {
            self.views.entry(*id).or_default().push((block.clock_ms, block.revision));
        }
        let keeps_users =
            self.blocks.last().is_none_or(|it| it.auth_revision == block.auth_revision);
        ensure(keeps_users || sets_up, || "users: they changed without an administrator".into())?;
        ensure(block.compact_revision <= self.compaction_asked, || {
            format!("compaction: no honest member asked for {}", block.compact_revision)
        })?;
        if let Some(next) = &commit.next_members {
            self.change_members(next)?;
        }
        self.blocks.push(block.clone());
        Ok(true)
    }

    /// Returns whether one of them sets up the users.
    fn statements(&mut self, block: &AppliedBlock) -> Result<bool, String> {
        let mut sets_up = false;
        for id in &block.statements {
            let Signed { task, deadline_ms, has_run, .. } = self
                .signed
                .get_mut(id)
                .ok_or("forgery: a statement ran that no valid key signed")?;
            ensure(block.clock_ms <= *deadline_ms, || format!("deadline: {task:?} ran late"))?;
            ensure(!std::mem::replace(has_run, true), || format!("replay: {task:?} ran twice"))?;
            sets_up |= *task == Task::SetUp;
        }
        Ok(sets_up)
    }

    fn writes(&mut self, block: &AppliedBlock) -> Result<(), String> {
        // Up to the block of the adoption, a member may write what it likes.
        let is_guarded =
            self.blocks.last().map_or(self.is_signed_from_genesis, |it| it.requires_signatures);
        for revision in &block.revisions {
            for pair in revision.events.iter().filter_map(|event| event.kv.clone()) {
                let task = Task::Put(pair.key.clone(), pair.value.clone());
                let id = block.statements.iter().find(|id| {
                    self.signed.get(*id).is_some_and(|it| it.task == task && it.result.is_none())
                });
                match id.and_then(|id| self.signed.get_mut(id)) {
                    Some(signed) => signed.result = Some((revision.revision, None)),
                    None => ensure(!is_guarded, || format!("forgery: no client made {task:?}"))?,
                }
                self.pairs.insert(pair.key.clone(), pair);
            }
        }
        Ok(())
    }

    fn change_members(&mut self, next: &[bft::Member]) -> Result<(), String> {
        let is_asked = self.signed.values().filter(|it| it.has_run).any(|it| {
            let Task::Move(id, url) = &it.task else { return false };
            members_after_move(&self.members, *id, url.clone()).is_ok_and(|list| list == next)
        });
        let is_guarded = self.is_signed_from_genesis || self.is_adoption_confirmed;
        ensure(is_asked || !is_guarded, || {
            "members: they changed without an administrator".into()
        })?;
        ensure(!self.are_changes_over, || "members: they changed after the deadline".into())?;
        self.members = next.to_vec();
        Ok(())
    }

    /// Checks an honest member's checkpoint.
    pub(super) fn checkpoint(&mut self, height: u64, state: bft::State) -> Result<(), String> {
        let first = self.checkpoints.entry(height).or_insert(state);
        ensure(*first == state, || format!("state: two digests at height {height}"))
    }

    /// Checks a reply that an honest member signs.
    pub(super) fn reply(&mut self, id: &RequestId, body: &Bytes) -> Result<(), String> {
        let Some(signed) = self.signed.get_mut(id) else { return Ok(()) };
        let is_same = signed.body.get_or_insert_with(|| body.clone()) == body;
        ensure(is_same, || format!("state: two replies to {:?}", signed.task))
    }

    /// Checks a view that a client has accepted.
    pub(super) fn accepted_view(&self, id: &RequestId, body: Bytes) -> Result<View, String> {
        let runs = self.views.get(id).map_or_default(Vec::as_slice);
        let view = View::decode(body).ok().filter(|it| runs.contains(&(it.clock_ms, it.revision)));
        view.ok_or_else(|| "reply: a client accepted a false view".into())
    }

    /// Checks the answer to a statement that a client has accepted.
    pub(super) fn accepted(&mut self, id: &RequestId, body: Bytes) -> Result<(), String> {
        let signed = self.signed.get(id).ok_or("reply: a client accepted another's")?;
        let answer = Answers::decode(body).unwrap_or_default().list.pop();
        let is_true = answer.filter(|_| signed.has_run).is_some_and(|answer| {
            let is_ok = answer.code == 0;
            match &signed.task {
                // A put's response has only the header, which is the first field of both.
                Task::Put(..) | Task::Get(_) => {
                    let mut response =
                        pb::RangeResponse::decode(answer.response).unwrap_or_default();
                    let revision = response.header.map(|header| header.revision);
                    is_ok && revision.map(|it| (it, response.kvs.pop())) == signed.result
                }
                Task::Move(_, url) => {
                    let response = pb::MemberUpdateResponse::decode(answer.response);
                    let members = response.unwrap_or_default().members;
                    members.iter().any(|member| member.peer_ur_ls.contains(url))
                }
                Task::Adopt | Task::SetUp => is_ok,
                Task::Forbidden => false,
            }
        });
        ensure(is_true, || format!("reply: a client accepted a false one to {:?}", signed.task))?;
        self.is_adoption_confirmed |= signed.task == Task::Adopt;
        Ok(())
    }
}
