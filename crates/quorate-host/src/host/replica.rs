//! One group on this process: what its sides share.

use std::sync::Arc;

use quorate_node::{MembershipChange, NodeEvent, Proposal, Scope};
use quorate_raft::{GroupId, Index, Membership, NodeId, Term};
use quorate_storage::StateDir;

use super::{
    ApplyInput, Host, Inspection, RaftInput, RaftStatus, membership_history::MembershipHistory,
};
use crate::{
    Error,
    bugs::Bug,
    oneshot::WakeBatch,
    peers::{LostAcks, Rejections},
    queue::{Queue, Source},
    requests::{Open, Pending, Stopwatch, Unanswered, Waiter},
    snapshot::{self, SnapshotEnv, Snapshots, StateSource},
};

/// What a group of this process consists of, beside its log and its core.
#[derive(Debug)]
pub struct Parts {
    /// Where its state is on the disk.
    pub dir: StateDir,
    /// Who waits for its answers.
    pub unanswered: Arc<dyn Unanswered>,
    /// Where its newest state is found.
    pub state: Arc<dyn StateSource>,
    /// Its members in the beginning.
    pub membership: Membership,
}

/// One group on this process.
#[derive(Debug)]
pub struct Replica {
    /// The process.
    pub host: Arc<Host>,
    /// Which group.
    pub group: GroupId,
    /// What the Raft side last knew.
    pub status: RaftStatus,
    pub(crate) apply: Queue<ApplyInput>,
    pub(crate) snapshots: Snapshots,
    pub(crate) refusals: Rejections,
    pub(crate) losses: LostAcks,
    pub(crate) unanswered: Arc<dyn Unanswered>,
    pub(crate) state: Arc<dyn StateSource>,
    /// The members that it began with here.
    pub(crate) first_membership: Membership,
    pub(crate) members: MembershipHistory,
}

impl Replica {
    /// A group whose state has applied entries up to `applied`. `draw` gives numbers that no earlier run had.
    pub fn new(
        host: Arc<Host>,
        group: GroupId,
        applied: u64,
        parts: Parts,
        draw: impl FnOnce() -> u64,
    ) -> Self {
        let Parts { dir, unanswered, state, membership } = parts;
        Self {
            status: RaftStatus::new(host.clock.now(), applied),
            apply: Queue::default(),
            snapshots: Snapshots::new(dir, draw()),
            refusals: Rejections::default(),
            losses: LostAcks::default(),
            host,
            group,
            unanswered,
            state,
            members: MembershipHistory::new(membership.clone()),
            first_membership: membership,
        }
    }

    /// Proposes a command. Whoever waits hears the state machine's answer, or why there is none.
    pub fn propose<R: Send, H: Send>(
        &self,
        pending: &Pending<R, H>,
        command: &[u8],
        scope: Scope,
        waiter: Option<Open<R, H>>,
    ) {
        self.propose_with(pending, command, scope, waiter, |_| ());
    }

    /// The same for a command that any leader may take, and times its way. `None` if the group has ended here.
    pub fn propose_timed<R: Send, H: Send>(
        &self,
        pending: &Pending<R, H>,
        command: &[u8],
        waiter: Option<Open<R, H>>,
    ) -> Option<Stopwatch> {
        let mut stopwatch = None;
        let start = |sequence| {
            stopwatch = Some(Stopwatch::start(&self.host.stopwatches, self.group, sequence))
        };
        self.propose_with(pending, command, Scope::Anywhere, waiter, start);
        stopwatch
    }

    /// `numbered` hears the proposal's sequence before any side does.
    fn propose_with<R: Send, H: Send>(
        &self,
        pending: &Pending<R, H>,
        command: &[u8],
        scope: Scope,
        waiter: Option<Open<R, H>>,
        numbered: impl FnOnce(u64),
    ) {
        let proposal = pending.open(self.host.clock.now(), command, scope, waiter);
        let Some(proposal) = proposal else { return self.host.count_refused_proposal() };
        let sequence = proposal.sequence;
        numbered(sequence);
        if let Err(error) = self.offer(proposal) {
            pending.fail(sequence, error, &mut WakeBatch::default());
        }
    }

    fn offer(&self, proposal: Proposal) -> Result<(), Error> {
        let bytes = proposal.payload.len() as u64;
        let input = RaftInput::Event(NodeEvent::Propose { group: self.group, proposal });
        self.host.raft.offer(Source::Client, input, bytes).map_err(|_| {
            self.host.count_refused_proposal();
            self.host.refusal()
        })
    }

    /// Asks the Raft side to confirm that everything acknowledged before is visible here.
    pub fn read(&self, waiter: Waiter<()>) {
        self.host.read(self.group, waiter);
    }

    /// The same, and it is never refused for want of room: for this process's own few.
    pub fn read_surely(&self, waiter: Waiter<()>) {
        self.host.ask(RaftInput::Read(self.group, waiter));
    }

    /// Asks the Raft side what it knows.
    pub fn inspect(&self, waiter: Waiter<Inspection>) {
        self.host.inspect(self.group, waiter);
    }

    /// Changes who the members are, where this process leads, if they are still those that the change begins with. One change at a time. `waiter` hears when they are those, and that is committed.
    ///
    /// A group that gets a voter which is not there needs it for its majority at once: let it be a learner until it has the log.
    pub fn change_members(&self, change: MembershipChange, waiter: Waiter<()>) {
        self.host.ask(RaftInput::Change(self.group, Box::new(change), waiter));
    }

    /// Who the members are, as far as this process has been told to apply it.
    pub fn members(&self) -> Membership {
        self.members.newest()
    }

    /// Hands leadership over.
    pub fn transfer_leader(&self, to: NodeId) {
        let event = NodeEvent::TransferLeader { group: self.group, to };
        self.host.raft.put(RaftInput::Event(event));
    }

    /// Everything up to `index` is applied and visible: linearizable reads may go, and the node may hand over more.
    pub fn set_applied(&self, index: u64) {
        if self.status.set_applied(index) {
            self.host.raft.put(RaftInput::Applied);
        }
    }

    /// Has the apply side look at what its state machine has of its own.
    pub fn wake_machine(&self) {
        self.apply.put(ApplyInput::Look);
    }

    /// Asks the apply side to end, with a durable state.
    pub fn stop_apply(&self) {
        self.apply.put(ApplyInput::Stop);
    }

    /// What peers send that this group does not take in, for as long as it lasts, for people.
    pub fn errors(&self) -> Vec<String> {
        self.refusals.errors(self.host.clock.now())
    }

    /// Lets go of the group's directory, once all sides have ended, or the apply side of a group that was removed: another process may
    /// have it then, or it may be removed.
    pub fn close(&self) {
        self.snapshots.close();
    }

    /// Which members came back without what they had acknowledged, for people.
    pub fn losses(&self) -> Vec<String> {
        self.losses.texts()
    }

    /// How much waits for the apply side.
    pub fn inputs(&self) -> usize {
        self.apply.len()
    }

    /// How many snapshots are in flight to others.
    pub fn snapshots_sent(&self) -> usize {
        self.snapshots.sending()
    }

    /// Whether a snapshot comes in, or is here and not installed.
    pub fn receives_snapshot(&self) -> bool {
        self.snapshots.is_receiving()
    }
}

impl snapshot::Owner for Replica {
    fn group(&self) -> GroupId {
        self.group
    }

    fn snapshots(&self) -> &Snapshots {
        &self.snapshots
    }

    fn env(&self) -> &SnapshotEnv {
        &self.host.snapshot_env
    }

    fn state(&self) -> &dyn StateSource {
        &*self.state
    }

    fn term_and_leader(&self) -> (Term, Option<NodeId>) {
        let known = self.status.leadership();
        (known.term, known.leader)
    }

    fn membership_at(&self, applied: Index) -> Option<Membership> {
        self.members.at(applied)
    }

    fn report(&self, event: NodeEvent) {
        self.host.raft.put(RaftInput::Event(event));
    }

    fn fail_process(&self, error: anyhow::Error) {
        self.host.end(error);
    }

    fn makes(&self, bug: Bug) -> bool {
        self.host.makes(bug)
    }
}
