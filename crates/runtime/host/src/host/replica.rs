//! One group on this process: the handle through which other threads reach its loops.
//!
//! This is step 2 of "One write" in `ARCHITECTURE.md`. A serving thread calls
//! [`Replica::propose_in_place`] with an admitted command. [`Pending`] registers its waiter, and
//! the proposal goes into the queue of the [`RaftLoop`](crate::RaftLoop), whose next round takes
//! it.
//!
//! The one decision here is whether that queue has room. A request from a client is refused at once
//! if it has none: waiting would block a thread that serves other connections, and an unbounded
//! queue would turn overload into a lack of memory. The loops' own input is never refused for
//! lack of room, since their progress depends on it.
//!
//! Any thread may call these methods. Requests do not wait for a loop; their results go to a
//! [`Waiter`]. This member need not be the leader, because the node forwards proposals (Raft
//! thesis, section 6.2).

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use bytes::BytesMut;
use quorate_node::{MembershipChange, NodeEvent, Proposal, Scope, SnapshotOrder};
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

/// The parts of a replica that its creator supplies.
#[derive(Debug)]
pub struct Parts {
    /// The directory of its state.
    pub dir: StateDir,
    /// Its pending proposals.
    pub unanswered: Arc<dyn Unanswered>,
    /// The source of its snapshots.
    pub state: Arc<dyn StateSource>,
    /// Its first membership.
    pub membership: Membership,
}

/// One group on this process.
#[derive(Debug)]
pub struct Replica {
    /// The process.
    pub host: Arc<Host>,
    /// The group's id.
    pub group: GroupId,
    /// The status that the Raft loop last published.
    pub status: RaftStatus,
    pub(crate) id: NodeId,
    /// The queue of the group's apply loop.
    pub(crate) apply: Queue<ApplyInput>,
    pub(crate) snapshots: Snapshots,
    pub(crate) refusals: Rejections,
    pub(crate) losses: LostAcks,
    /// The process started with entries of this replica in its log.
    pub(crate) had_entries: AtomicBool,
    pub(crate) unanswered: Arc<dyn Unanswered>,
    pub(crate) state: Arc<dyn StateSource>,
    /// The membership with which the group began here.
    pub(crate) first_membership: Membership,
    pub(crate) members: MembershipHistory,
    is_paused: AtomicBool,
    holds_checkpoints: AtomicBool,
}

impl Replica {
    /// Creates a replica whose state has applied entries up to `applied`. `draw` returns a number
    /// that no earlier run used.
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
            had_entries: AtomicBool::new(false),
            id: host.identity.me,
            host,
            group,
            unanswered,
            state,
            members: MembershipHistory::new(membership.clone()),
            first_membership: membership,
            is_paused: AtomicBool::new(false),
            holds_checkpoints: AtomicBool::new(false),
        }
    }

    /// Sets the id by which the group knows this replica, in place of its process's id. The
    /// transport must keep it from getting the messages for any other replica.
    #[must_use]
    pub fn with_id(self, id: NodeId) -> Self {
        Self { id, ..self }
    }

    /// The id by which its group knows it.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Proposes a command. The waiter gets the state machine's answer or an error. `scope` says
    /// whether any leader may append it, or only this member in one term.
    pub fn propose<R: Send, H: Send>(
        &self,
        pending: &Pending<R, H>,
        command: &[u8],
        scope: Scope,
        waiter: Option<Open<R, H>>,
    ) {
        self.submit(pending, pending.open(self.host.clock.now(), command, scope, waiter));
    }

    /// Proposes a command that any leader may accept. `write` appends its `command_bytes` to the
    /// log entry, so it needs no buffer of its own.
    pub fn propose_in_place<R: Send, H: Send>(
        &self,
        pending: &Pending<R, H>,
        command_bytes: usize,
        write: impl FnOnce(&mut BytesMut),
        waiter: Option<Open<R, H>>,
    ) {
        let now = self.host.clock.now();
        self.submit(pending, pending.open_with(now, command_bytes, write, Scope::Anywhere, waiter));
    }

    /// Proposes a command that any leader may accept, and times it. Returns `None` if the group has
    /// ended here.
    pub fn propose_timed<R: Send, H: Send>(
        &self,
        pending: &Pending<R, H>,
        command: &[u8],
        waiter: Option<Open<R, H>>,
    ) -> Option<Stopwatch> {
        let proposal = pending.open(self.host.clock.now(), command, Scope::Anywhere, waiter);
        // The stopwatch starts before the proposal is queued, or it could miss a milestone.
        let start =
            |it: &Proposal| Stopwatch::start(&self.host.stopwatches, self.group, it.sequence);
        let stopwatch = proposal.as_ref().map(start);
        self.submit(pending, proposal);
        stopwatch
    }

    /// Queues a proposal, or fails its waiter. `None` stands for one that `pending` has refused and
    /// answered. The waiter is registered before this call, so even the quickest commit finds it.
    fn submit<R: Send, H: Send>(&self, pending: &Pending<R, H>, proposal: Option<Proposal>) {
        let Some(proposal) = proposal else { return self.host.count_refused_proposal() };
        let sequence = proposal.sequence;
        if let Err(error) = self.enqueue(proposal) {
            // No loop has seen the proposal, so nothing else would answer the waiter in time.
            pending.fail(sequence, error, &mut WakeBatch::default());
        }
    }

    /// Puts a proposal into the Raft loop's queue, unless that is full or closed. Clients may fill
    /// only half of it, so that their load cannot crowd out the peers' messages.
    fn enqueue(&self, proposal: Proposal) -> Result<(), Error> {
        let bytes = proposal.payload.len() as u64;
        let input = RaftInput::Event(NodeEvent::Propose { group: self.group, proposal });
        self.host.raft.offer(Source::Client, input, bytes).map_err(|_| {
            self.host.count_refused_proposal();
            self.host.refusal()
        })
    }

    /// Requests a linearizable read: `waiter` is answered when all writes acknowledged before this
    /// call are visible here (Raft thesis, section 6.4).
    pub fn read(&self, waiter: Waiter<()>) {
        self.host.read(self.group, waiter);
    }

    /// As [`Replica::read`], but never refused for lack of room. Meant for the few reads of the
    /// process itself.
    pub fn read_surely(&self, waiter: Waiter<()>) {
        self.host.ask(RaftInput::Read(self.group, waiter));
    }

    /// Requests the group's Raft state.
    pub fn inspect(&self, waiter: Waiter<Inspection>) {
        self.host.inspect(self.group, waiter);
    }

    /// Changes the membership, if this process leads and the membership is still the one that the
    /// change starts from. One change runs at a time. `waiter` is answered when the new membership
    /// is committed.
    ///
    /// A new voter counts for the quorum at once, even if it is not running. Add it as a learner
    /// until it has caught up.
    pub fn change_members(&self, change: MembershipChange, waiter: Waiter<()>) {
        self.host.ask(RaftInput::Change(self.group, Box::new(change), waiter));
    }

    /// The newest membership that the apply loop has received.
    pub fn members(&self) -> Membership {
        self.members.newest()
    }

    /// Transfers leadership to `to`.
    pub fn transfer_leader(&self, to: NodeId) {
        let event = NodeEvent::TransferLeader { group: self.group, to };
        self.host.raft.put(RaftInput::Event(event));
    }

    /// Takes the replica out of its group's work, because its disk is full: it neither votes, leads
    /// nor takes entries. Each call fails the proposals and reads that wait.
    ///
    /// The caller should drop the group's messages meanwhile. A leader resends entries and
    /// snapshots to a follower that answers its heartbeats.
    pub fn pause(&self) {
        self.is_paused.store(true, Relaxed);
        self.host.raft.put(RaftInput::Pause(self.group));
    }

    /// Ends a [pause](Self::pause).
    pub fn resume(&self) {
        if self.is_paused.swap(false, Relaxed) {
            self.host.raft.put(RaftInput::Event(NodeEvent::Repaired { group: self.group }));
        }
    }

    /// Whether the replica is [paused](Self::pause).
    pub fn is_paused(&self) -> bool {
        self.is_paused.load(Relaxed)
    }

    /// Sets whether the apply loop puts off its periodic checkpoints.
    pub fn hold_checkpoints(&self, holds: bool) {
        if self.holds_checkpoints.swap(holds, Relaxed) && !holds {
            self.wake_machine();
        }
    }

    /// Whether checkpoints are [put off](Self::hold_checkpoints).
    pub fn holds_checkpoints(&self) -> bool {
        self.holds_checkpoints.load(Relaxed)
    }

    /// Reports that everything up to `index` is applied and visible. That releases linearizable
    /// reads, and lets the node hand over more entries.
    pub fn set_applied(&self, index: u64) {
        // The Raft loop reads the index in each round. It is woken only if it has asked for that,
        // which saves most writes a round.
        if self.status.set_applied(index) {
            self.host.raft.put(RaftInput::Applied);
        }
        self.host.idleness.note_work();
    }

    /// Makes the apply loop call [`StateMachine::look`](crate::StateMachine::look).
    pub fn wake_machine(&self) {
        self.apply.put(ApplyInput::Look);
    }

    /// Registers `wake`, which is called whenever input enters the apply loop's empty queue. It is
    /// for a driver that runs many loops on few threads, and must be quick. Only the first call has
    /// an effect.
    pub fn on_apply_input(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.apply.listen(Box::new(wake));
    }

    /// Prepares the group for a new apply loop, whose state machine has applied the entries up to
    /// `applied`: at least the last checkpoint. The loop may run once `waiter` is answered, and an
    /// earlier one must have been [abandoned](crate::ApplyLoop::abandon).
    pub fn rewind(&self, applied: Index, waiter: Waiter<()>) {
        self.host.ask(RaftInput::Rewind(self.group, applied, waiter));
    }

    /// Asks the apply loop to make a checkpoint and stop.
    pub fn stop_apply(&self) {
        self.apply.put(ApplyInput::Stop);
    }

    /// Describes, for operators, the peers' messages that this group currently rejects.
    pub fn errors(&self) -> Vec<String> {
        self.refusals.errors(self.host.clock.now())
    }

    /// Whether a leader's log has contradicted what is committed here. The replica then confirms no
    /// read, since its state is not the group's.
    pub fn has_conflict(&self) -> bool {
        self.refusals.has_conflict()
    }

    /// Describes, for operators, why the disk had no room for the snapshot that this replica still
    /// needs.
    pub fn snapshot_without_room(&self) -> Option<String> {
        let (last, why) = self.snapshots.lack_of_room.lock().clone()?;
        (self.status.applied() < last.0).then_some(why)
    }

    /// Releases the group's directory, so that another process can open it or it can be removed.
    /// Call it when all loops have ended, or the apply loop of a removed group.
    pub fn close(&self) {
        self.snapshots.close();
    }

    /// Describes, for operators, the members that came back without entries that they had
    /// acknowledged.
    pub fn losses(&self) -> Vec<String> {
        self.losses_of(|_| true)
    }

    /// The [`losses`](Self::losses) of the members for which `counts` is true.
    pub fn losses_of(&self, counts: impl Fn(NodeId) -> bool) -> Vec<String> {
        self.losses.texts(counts)
    }

    /// The length of the apply loop's queue.
    pub fn inputs(&self) -> usize {
        self.apply.len()
    }

    /// Sends a snapshot to a member whose state machine is
    /// [stalled](crate::StateMachine::is_stalled), if this one leads and sends it none yet.
    pub fn send_snapshot(self: &Arc<Self>, to: NodeId) {
        if let Some(term) = self.status.leads()
            && self.members().contains(to)
            && !self.snapshots.is_sending_to(to)
        {
            Snapshots::send(self, SnapshotOrder { group: self.group, to, term });
        }
    }

    /// The number of snapshots that are being sent.
    pub fn snapshots_sent(&self) -> usize {
        self.snapshots.sending()
    }

    /// Whether a snapshot is being received, or is received and not installed.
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
