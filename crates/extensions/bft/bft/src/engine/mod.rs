//! One member's engine: its state, and the dispatch of events.
//!
//! `voting` is the steady state, `pacemaker` the change of views, `requests` the path of a request
//! to the leader, `commit` and `checkpoints` the effects of a QC, `catch_up` the help for members
//! that lag, `recovery` the log's records, and `incarnations` a log that has lost some.

mod catch_up;
mod checkpoints;
mod commit;
mod incarnations;
mod pacemaker;
mod recovery;
mod requests;
mod voting;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{
    Config, Crypto, Effect, Error, Event, Member, MemberId, Mutant, Now, Refusal, Status,
    limits::REPEATED_BYTES,
    pool::Pool,
    protocol::{
        BatchNumber, BlockSubject, CommittedLedger, Message, Proposal, QuorumCert, SignedTimeout,
        SignedVote, Signer, TimeoutCert, VotingRules, codec::Checked, first_round, view_of,
    },
    tree::Tree,
};

/// The state that is reset with each epoch.
#[derive(Debug, Clone)]
struct Epoch {
    rules: VotingRules,
    /// The QC of round 0.
    base: QuorumCert,
    /// The highest QC; its round is `rules.high_round`.
    high: QuorumCert,
    /// The highest QC that commits a block.
    commit: QuorumCert,
    /// The highest TC. `high` is as high as any round that it reports.
    tc: Option<TimeoutCert>,
    tree: Tree,
    pool: Pool,
    /// This member's proposal that has no QC yet, as it was sent, and the votes for it.
    proposed: Option<(BlockSubject, Bytes)>,
    votes: BTreeMap<MemberId, SignedVote>,
    /// When that proposal may be sent again.
    repeat_ms: u64,
    /// Each origin's batch that was last relayed, in which view, and when it may be again.
    relayed: BTreeMap<MemberId, ((BatchNumber, u64), u64)>,
    /// This member's last vote, to send again and to spare a verification.
    voted: Option<(BlockSubject, SignedVote)>,
    /// A verified proposal whose parent is being fetched.
    orphan: Option<(BlockSubject, Proposal)>,
    /// The last view of which each member has complained.
    complaints: BTreeMap<MemberId, u64>,
    /// Each member's last timeout, with its view.
    timeouts: BTreeMap<MemberId, (u64, SignedTimeout)>,
    /// This member's last timeout since its start, with its view.
    timed_out: Option<(u64, Message)>,
    /// Views that have ended since the last commit.
    failed_views: u32,
}

impl Epoch {
    fn new(base: QuorumCert, ledger: &CommittedLedger, mutant: Option<Mutant>) -> Self {
        Self {
            rules: VotingRules { mutant, ..VotingRules::default() },
            high: base.clone(),
            commit: base.clone(),
            base,
            tc: None,
            tree: Tree::new(ledger.hash),
            pool: Pool::default(),
            proposed: None,
            votes: BTreeMap::new(),
            repeat_ms: 0,
            relayed: BTreeMap::new(),
            voted: None,
            orphan: None,
            complaints: BTreeMap::new(),
            timeouts: BTreeMap::new(),
            timed_out: None,
            failed_views: 0,
        }
    }
}

/// One member of a Byzantine-safe cluster.
#[derive(Debug, Clone)]
pub struct Engine<C> {
    config: Config,
    signer: Signer<C>,
    ledger: CommittedLedger,
    epoch: Epoch,
    outbox: requests::Outbox,
    incarnations: incarnations::Incarnations,
    lost_records: u64,
    /// The members whose own messages are refused.
    revoked: BTreeSet<MemberId>,
    checkpoints: checkpoints::Checkpoints,
    catch_up: catch_up::CatchUp,
    /// The members of all epochs so far. A removed member is still notified of its removal.
    known: BTreeSet<MemberId>,
    refusals: BTreeMap<(MemberId, Refusal), u64>,
    now: Now,
    /// The last commit or change of view.
    progress_ms: u64,
    /// This member's last proposal.
    proposed_ms: u64,
    next_heartbeat_ms: u64,
    /// The effects of the current step.
    out: Vec<Effect>,
}

impl<C: Crypto> Engine<C> {
    /// Takes an event, and appends its effects to `out`.
    ///
    /// # Errors
    /// A refused [`Event::Submit`] or [`Event::Approve`] changes nothing.
    /// [`Error::Diverged`] is final. A peer's bad message is no error: see [`Self::refusals`].
    pub fn step(&mut self, now: Now, event: Event, out: &mut Vec<Effect>) -> Result<(), Error> {
        self.checkpoints.check_agreement()?;
        self.now = now;
        match event {
            Event::Tick => self.on_tick(),
            Event::Message { from, bytes } => {
                if let Err(reason) = self.on_message(from, &bytes) {
                    let peer = if self.known.contains(&from) { from } else { 0 };
                    *self.refusals.entry((peer, reason)).or_default() += 1;
                }
                self.fetch_missing(from);
            }
            Event::Submit(requests) => self.on_submit(requests)?,
            Event::Approve(members) => self.on_approve(members)?,
            Event::Withdraw => self.on_withdraw(),
            Event::Checkpointed { height, state } => self.on_checkpointed(height, state),
        }
        self.propose();
        self.forward_requests();
        out.append(&mut self.out);
        self.checkpoints.check_agreement()
    }

    /// This member's status.
    pub fn status(&self) -> Status {
        Status {
            epoch: self.ledger.epoch,
            view: self.view(),
            round: self.round(),
            leader: self.leader(),
            height: self.ledger.height,
            stable_height: self.checkpoints.stable_height(),
            time_ms: self.ledger.time_ms,
            is_member: self.is_member(),
            was_member: self.known.contains(&self.config.id),
            incarnation: self.outbox.incarnation(),
            lost_records: self.lost_records,
            queued_bytes: self.outbox.queued_bytes,
            blocks_held: self.epoch.tree.len(),
            batches_held: self.epoch.pool.len(),
        }
    }

    /// The members of the current epoch, sorted by id.
    pub fn members(&self) -> &[Member] {
        &self.ledger.members
    }

    /// The messages refused since the start, by sender and reason. Sender 0 stands for all that
    /// have never been members.
    pub fn refusals(&self) -> &BTreeMap<(MemberId, Refusal), u64> {
        &self.refusals
    }

    /// Sets the members whose keys are revoked. This member then treats them as crashed: it takes
    /// none of their proposals, votes and batches. Their signatures still count within another
    /// member's certificate or block, so members need not agree on this set.
    pub fn set_revoked(&mut self, members: BTreeSet<MemberId>) {
        self.revoked = members;
    }

    /// The member that has signed the message itself, if any.
    fn signer_of(&self, message: &Message) -> Option<MemberId> {
        match message {
            Message::Proposal { proposal } => Some(self.leader_of(proposal.block.round)),
            Message::Vote { vote, .. } => Some(vote.signer),
            Message::Complaint { signer, .. } => Some(*signer),
            Message::Timeout { timeout, .. } => Some(timeout.signer),
            Message::Batch { batch } => Some(batch.origin),
            Message::Share { share, .. } => Some(share.signer),
            Message::Certified { .. }
            | Message::Status { .. }
            | Message::Fetch { .. }
            | Message::Blocks { .. }
            | Message::Anchor { .. } => None,
        }
    }

    fn on_message(&mut self, from: MemberId, bytes: &[u8]) -> Checked {
        let message = Message::decode(self.config.genesis.cluster, bytes)?;
        // A member that is epochs behind knows none of the current members.
        let is_anchor = matches!(message, Message::Anchor { .. });
        Refusal::Stranger.unless(is_anchor || self.known.contains(&from))?;
        let is_revoked = |id| self.revoked.contains(&id);
        Refusal::Revoked
            .unless(!is_revoked(from) && !self.signer_of(&message).is_some_and(is_revoked))?;
        match message {
            Message::Proposal { proposal } => self.on_proposal(proposal),
            Message::Vote { subject, vote } => self.on_vote(subject, vote),
            Message::Certified { qc } => self.learn_qc(&qc),
            Message::Complaint { epoch, view, signer, signature } => {
                self.on_complaint(epoch, view, signer, &signature)
            }
            Message::Timeout { view, timeout, qc } => self.on_timeout(view, timeout, &qc),
            Message::Batch { batch } => self.on_batch(batch),
            Message::Status { stable_height, high, commit, tc } => {
                self.on_status(from, stable_height, [&commit, &high], tc.as_ref())
            }
            Message::Fetch { epoch, above } => self.on_fetch(from, epoch, above),
            Message::Blocks { blocks } => self.on_blocks(from, blocks),
            Message::Share { epoch, height, digest, share } => {
                self.on_share(epoch, height, digest, share)
            }
            Message::Anchor { chain } => self.on_anchor(chain),
        }
    }

    fn on_tick(&mut self) {
        let is_heartbeat = self.now.mono_ms >= self.next_heartbeat_ms;
        if is_heartbeat {
            self.next_heartbeat_ms = self.now.mono_ms.saturating_add(self.config.heartbeat_ms);
            self.send_status();
            self.repeat_shares();
            self.repeat_proposal();
            self.relay_overdue();
            self.ask_for_snapshot();
        }
        self.watch_leader(is_heartbeat);
        self.fetch_missing(0);
    }

    /// The round after the highest certificate.
    fn round(&self) -> u64 {
        let after_tc = self.epoch.tc.as_ref().map(|tc| first_round(tc.view.saturating_add(1)));
        self.epoch.high.subject.round.saturating_add(1).max(after_tc.unwrap_or(0))
    }

    fn view(&self) -> u64 {
        view_of(self.round())
    }

    fn leader(&self) -> MemberId {
        self.leader_of(self.round())
    }

    fn leader_of(&self, round: u64) -> MemberId {
        let members = &self.ledger.members;
        let place = usize::try_from(view_of(round)).unwrap_or(0).checked_rem(members.len());
        place.and_then(|place| members.get(place)).map_or(0, |member| member.id)
    }

    fn quorum(&self) -> usize {
        self.epoch.rules.quorum(self.ledger.members.len())
    }

    fn is_member(&self) -> bool {
        self.ledger.has_member(self.config.id)
    }

    /// Whether this is a member of an epoch that has not ended.
    fn takes_part(&self) -> bool {
        self.is_member() && self.ledger.next_members.is_none()
    }

    fn has_bug(&self, bug: Mutant) -> bool {
        bug.is(self.config.mutant)
    }

    fn check_epoch(&self, epoch: u64) -> Checked {
        Refusal::WrongEpoch.unless(epoch == self.ledger.epoch)
    }

    fn elapsed_ms(&self, since_ms: u64) -> u64 {
        self.now.mono_ms.saturating_sub(since_ms)
    }

    /// When so many bytes that are sent now may be sent again.
    fn repeat_at_ms(&self, bytes: usize) -> u64 {
        let pause_ms = self.config.heartbeat_ms.saturating_mul((bytes / REPEATED_BYTES) as u64);
        self.now.mono_ms.saturating_add(pause_ms)
    }

    fn encode(&self, message: &Message) -> Bytes {
        message.encode(self.config.genesis.cluster)
    }

    fn send(&mut self, to: MemberId, message: &Message) {
        if to != self.config.id {
            self.out.push(Effect::Send { to, bytes: self.encode(message), after_sync: false });
        }
    }

    /// Sends a vote or timeout. This member's own counts only once it is durable, as any other.
    fn send_promise(&mut self, to: MemberId, message: &Message) {
        self.out.push(Effect::Send { to, bytes: self.encode(message), after_sync: true });
    }

    fn broadcast(&mut self, message: &Message) {
        self.broadcast_bytes(&self.encode(message));
    }

    fn broadcast_bytes(&mut self, bytes: &Bytes) {
        for member in self.ledger.members.iter().filter(|member| member.id != self.config.id) {
            let bytes = bytes.clone();
            self.out.push(Effect::Send { to: member.id, bytes, after_sync: false });
        }
    }
}
