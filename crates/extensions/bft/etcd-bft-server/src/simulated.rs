//! A member's state machine, replies and approvals without threads, files or a clock, for
//! `quorate-bft-sim`. The simulator owns the engine, and takes the place of the loop.

use std::{
    collections::BTreeMap,
    future::pending,
    pin::pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, Waker},
};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use quorate_bft as bft;
use quorate_engine::{Durability, Engine, MemoryEngine};
use quorate_etcd_api::backend::{MembersChange, ServerError};
use quorate_etcd_kv::RevisionEvents;
use quorate_etcd_signed::wire::{REPLY_BYTES_MAX, RequestId};
use quorate_keys::signing::MemberKeys;

use crate::{
    approvals::Approvals,
    backend::members_after,
    members::Listing,
    outcomes::{BlockState, Kept},
    shared::Approval,
    signed::{answers, port::ReplyPort},
    state::{Certificates, Layers, Machine, StateDigest, Trust},
};
pub use crate::{
    mutant::SignedBug,
    request::{Announcement, Request},
};

/// The settings of all members of a run.
#[derive(Clone, Debug)]
pub struct SimulatedBootstrap {
    /// The hash of the genesis, which clients sign.
    pub genesis: [u8; 32],
    /// Any member's keys, for their root.
    pub keys: MemberKeys,
    /// The cluster takes only signed changes from its first block on.
    pub requires_signatures: bool,
    /// The injected bug.
    pub bug: Option<SignedBug>,
}

/// The state at a checkpoint. The default is the empty state.
#[derive(Clone, Debug, Default)]
pub struct SimulatedSnapshot {
    files: MemoryEngine,
    digest: StateDigest,
}

/// The effects of a block, and the state after it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AppliedBlock {
    /// The statements that ran.
    pub statements: Vec<RequestId>,
    /// The requests for the view.
    pub views: Vec<RequestId>,
    /// The changes of keys.
    pub revisions: Vec<Arc<RevisionEvents>>,
    /// The lease clock.
    pub clock_ms: u64,
    /// The revision of the key space.
    pub revision: i64,
    /// The revision of the last compaction.
    pub compact_revision: i64,
    /// The revision of users and roles.
    pub auth_revision: u64,
    /// Whether authentication is on.
    pub is_auth_enabled: bool,
    /// Whether the cluster takes only signed changes.
    pub requires_signatures: bool,
}

/// The progress of a call that asks for a confirmation.
#[derive(Debug)]
pub enum ReplyProgress {
    /// The request has not run here, or its reply waits.
    Waiting,
    /// The member is to [approve](SimulatedMember::approve) these members, with this deadline, once
    /// for the call. The reply waits for the change.
    Approving(Vec<bft::Member>, Option<u64>),
    /// The member confirms nothing.
    Failed,
    /// The body to sign.
    Body(Bytes),
}

/// One start of a member.
#[derive(Debug)]
pub struct SimulatedMember {
    genesis: [u8; 32],
    machine: Machine,
    stored: SimulatedSnapshot,
    members: Vec<bft::Member>,
    approvals: Approvals,
    kept: BTreeMap<RequestId, Kept>,
    is_ready: bool,
    unsigned_approvals_are_void: bool,
}

impl SimulatedMember {
    /// Opens the state of a checkpoint.
    pub fn start(bootstrap: &SimulatedBootstrap, stored: SimulatedSnapshot) -> Result<Self> {
        let layers = Layers::new(stored.files.view()?, stored.digest.clone());
        let mut machine = Machine::open(layers, Arc::default())?;
        let genesis = bootstrap.genesis;
        let trust = Trust { genesis, certificates: Certificates::new(&bootstrap.keys) };
        machine.trust(trust, bootstrap.requires_signatures);
        machine.inject(bootstrap.bug);
        Ok(Self {
            genesis,
            machine,
            stored,
            members: Vec::new(),
            approvals: Approvals::default(),
            kept: BTreeMap::new(),
            is_ready: false,
            unsigned_approvals_are_void: false,
        })
    }

    /// The first request of a start.
    pub fn announcement() -> Request {
        Request::Announce(Announcement { client_urls: Vec::new(), quota_bytes: u64::MAX })
    }

    /// Whether its announcement has run.
    pub fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// Carries out [`bft::Effect::Members`].
    pub fn change_members(&mut self, members: Vec<bft::Member>) {
        self.machine.enter_epoch(&members);
        (self.members, self.approvals) = (members, Approvals::default());
    }

    /// Carries out [`bft::Effect::Commit`].
    pub fn apply(&mut self, block: &bft::Commit) -> Result<AppliedBlock> {
        let output = self.machine.apply(block, self.members.len(), |_| usize::MAX)?;
        let mut own = block.batches.iter().filter(|it| it.own).flat_map(|it| &it.requests);
        self.is_ready |=
            own.any(|it| matches!(Request::decode(it.clone()).1, Some(Request::Announce(_))));
        let reader = self.machine.reader()?;
        let clock_ms = self.machine.leases().1;
        let members = self.members.clone();
        let requires_signatures = self.machine.requires_signatures();
        let mut applied = AppliedBlock {
            statements: Vec::new(),
            views: Vec::new(),
            revisions: output.revisions,
            clock_ms,
            revision: reader.revision(),
            compact_revision: reader.compact_revision(),
            auth_revision: reader.auth().revision(),
            is_auth_enabled: reader.auth().is_enabled(),
            requires_signatures,
        };
        let state = Arc::new(BlockState { reader, clock_ms, members, requires_signatures });
        for executed in output.executed {
            match executed.statement {
                Some(_) => applied.statements.push(executed.id),
                None => applied.views.push(executed.id),
            }
            self.kept.entry(executed.id).or_insert(Arc::new((executed, Arc::clone(&state))));
        }
        Ok(applied)
    }

    /// Carries out [`bft::Effect::Checkpoint`]. Returns what members sign, and the snapshot.
    pub fn checkpoint(&mut self, height: u64) -> Result<(bft::State, SimulatedSnapshot)> {
        let state = self.machine.checkpoint(height)?;
        let (changes, digest) = self.machine.layers.changes_up_to(height).context("no changes")?;
        self.stored.files.commit(changes, Durability::Relaxed)?;
        self.stored.digest = digest;
        self.machine.layers.rebase(height, self.stored.files.view()?);
        Ok((state, self.stored.clone()))
    }

    /// The event by which the member approves `next`, unless it refuses. `deadline_ms` is `None`
    /// for an unsigned request.
    pub fn approve(
        &mut self,
        next: Vec<bft::Member>,
        deadline_ms: Option<u64>,
    ) -> Option<bft::Event> {
        Approvals::check(&self.machine, deadline_ms).ok().filter(|()| self.is_ready)?;
        self.approvals.note(deadline_ms);
        Some(bft::Event::Approve(next))
    }

    /// Notes the others' withdrawals. Returns whether this member's own is due.
    pub fn tend_approvals(&mut self, engine: &bft::Engine<impl bft::Crypto>) -> bool {
        self.unsigned_approvals_are_void |= Approvals::unsigned_are_void(&self.machine, engine);
        self.approvals.must_withdraw(&self.machine, engine, self.is_ready)
    }

    /// Computes the reply to the request `id` as far as it can be now.
    pub fn reply(&self, id: &RequestId) -> ReplyProgress {
        let Some(kept) = self.kept.get(id).filter(|_| self.is_ready) else {
            return ReplyProgress::Waiting;
        };
        let port = Port {
            genesis: self.genesis,
            members: &self.members,
            unsigned_approvals_are_void: self.unsigned_approvals_are_void,
            asked: OnceLock::new(),
        };
        let body = pin!(answers::body(&port, kept, REPLY_BYTES_MAX));
        match (body.poll(&mut Context::from_waker(Waker::noop())), port.asked.get()) {
            (Poll::Ready(Ok(Some(body))), _) => ReplyProgress::Body(body),
            (Poll::Ready(Ok(None) | Err(_)), _) => ReplyProgress::Failed,
            (Poll::Pending, Some(it)) => ReplyProgress::Approving(it.next.clone(), it.deadline_ms),
            (Poll::Pending, None) => ReplyProgress::Waiting,
        }
    }
}

/// The member with a name, which the server needs to change its URLs.
pub fn named(member: &bft::Member) -> bft::Member {
    let listing = Listing { name: format!("member{}", member.id), ..Listing::default() };
    listing.into_member(member.id, &member.key)
}

/// The members after an update of one's peer URL.
pub fn members_after_move(
    before: &[bft::Member],
    id: bft::MemberId,
    peer_url: String,
) -> Result<Vec<bft::Member>> {
    Ok(members_after(before, MembersChange::Update { id, peer_urls: vec![peer_url] }, None)?.1)
}

/// A member at one instant. What would wait never resolves.
struct Port<'a> {
    genesis: [u8; 32],
    members: &'a [bft::Member],
    unsigned_approvals_are_void: bool,
    asked: OnceLock<Approval>,
}

impl ReplyPort for Port<'_> {
    fn cluster_id(&self) -> u64 {
        1
    }

    fn genesis_hash(&self) -> [u8; 32] {
        self.genesis
    }

    fn is_revoked(&self, _: &bft::Member) -> bool {
        false
    }

    fn listed(&self) -> Vec<bft::Member> {
        self.members.to_vec()
    }

    async fn next_members(
        &self,
        before: &[bft::Member],
        change: MembersChange,
    ) -> Result<(u64, Vec<bft::Member>), ServerError> {
        members_after(before, change, None)
    }

    async fn check_builds(&self, _: &[bft::Member]) -> Result<(), ServerError> {
        Ok(())
    }

    async fn approve_and_wait(
        &self,
        approval: Approval,
        _: &[bft::Member],
    ) -> Result<(), ServerError> {
        self.asked.get_or_init(|| approval);
        pending().await
    }

    async fn unsigned_approvals_voided(&self) -> Result<(), ServerError> {
        if self.unsigned_approvals_are_void { Ok(()) } else { pending().await }
    }
}
