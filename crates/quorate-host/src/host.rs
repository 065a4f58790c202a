//! What all groups of a process share: its disk and log, its clock, its way to the others, and the queue of its Raft side.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, OnceLock, Weak, atomic::AtomicU64},
    time::Duration,
};

use anyhow::Context;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::{GroupConfig, MembershipChange, NodeEvent, PeerMessage, ProposeError, Throttle};
use quorate_raft::{GroupId, NodeId};
use quorate_storage::vfs::Vfs;

use crate::{
    Error, Identity, Inspection, RaftThreads,
    beside::Beside,
    bugs::Bug,
    clock::Clock,
    door::Door,
    env::{Jobs, Observed, Observer, Peers, Turns},
    group_files,
    log_loop::{LogQueue, Written},
    oneshot::WakeBatch,
    opening::{OpenState, open_state},
    queue::{Queue, Source},
    receiving::Ask,
    replica::{Replica, Replicas},
    send_rate::SendRate,
    snapshots::{ReceivedChunk, Snapshots},
    stopwatch::Stopwatches,
    waiter::Waiter,
};

/// The settings of a process that are no group's own.
#[derive(Clone, Debug)]
pub struct HostConfig {
    /// What the engine of each state may use.
    pub engine: quorate_storage::EngineConfig,
    /// Where everything durable lives; made if it is missing.
    pub data_dir: PathBuf,
    /// How long a follower waits for a leader, at least. A disk that hangs for so long is told of.
    pub election_timeout: Duration,
    /// How long a request may take.
    pub request_timeout: Duration,
    /// The size of a chunk of a snapshot between members, in bytes.
    pub snapshot_chunk_bytes: usize,
    /// How fast snapshots are sent, all together, before compression; zero: as fast as links carry them.
    pub snapshot_bytes_per_second: u64,
    /// The oldest and the newest version of commands that this build can apply.
    pub command_versions: (u8, u8),
    /// A majority is lost for good: make a new cluster of this process alone of what the directory holds. Has no effect if the last start had
    /// it too.
    pub forces_new_cluster: bool,
    /// Promises broken on purpose. Only in builds that judge the judges.
    #[cfg(feature = "mutants")]
    pub breaks: crate::Breaks,
}

/// What the Raft side is given.
#[derive(Debug)]
pub(crate) enum RaftInput {
    /// For the node.
    Event(NodeEvent),
    /// A linearizable read.
    Read(GroupId, Waiter<()>),
    /// Somebody asks what this side knows.
    Inspect(GroupId, Waiter<Inspection>),
    /// These are to be a group's members, if this process leads it.
    Change(GroupId, Box<MembershipChange>, Waiter<()>),
    /// A group is to be on this process from now on.
    Add(Box<NewGroup>, Waiter<()>),
    /// A group is to be on this process no more.
    Remove(GroupId, Waiter<()>),
    /// It is noted durably that a group is removed, or could not be.
    Retired(GroupId, anyhow::Result<()>),
    /// Something was applied that this side waits for.
    Applied,
    /// To be sent with the messages of the next round.
    Send(NodeId, PeerMessage),
    /// A batch was written to the log, or could not be.
    Written(Box<Written>),
    /// The state machine is the snapshot that it was told to install.
    Installed(GroupId),
    /// Keep the flight recordings.
    KeepRecording,
    /// Somebody wants the flight recording of a group.
    Recording(GroupId, Waiter<Option<Vec<u8>>>),
    /// Something beside the log failed: end at once, with this error.
    Failed(anyhow::Error),
    /// End, after handing leadership over if that is quick.
    Stop,
}

/// A group that is made while the process runs.
#[derive(Debug)]
pub(crate) struct NewGroup {
    pub(crate) replica: Arc<Replica>,
    pub(crate) config: GroupConfig,
}

/// What all groups of a process share.
#[derive(Debug)]
pub struct Host {
    /// The settings.
    pub config: HostConfig,
    /// Who this process is, and who the others are.
    pub identity: Identity,
    /// Its disk.
    pub vfs: Arc<dyn Vfs>,
    /// Its clock.
    pub clock: Clock,
    /// Where to work beside.
    pub jobs: Arc<dyn Jobs>,
    /// Where others get a turn.
    pub turns: Arc<dyn Turns>,
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) door: Door,
    pub(crate) raft: Queue<RaftInput>,
    /// Who drives the Raft side, if threads do.
    pub(crate) threads: OnceLock<Weak<RaftThreads>>,
    pub(crate) log: LogQueue,
    pub(crate) stopwatches: Stopwatches,
    pub(crate) beside: Beside,
    pub(crate) replicas: Replicas,
    /// One at a time makes or removes the state of a group.
    pub(crate) making: Mutex<()>,
    /// The groups with snapshots in flight, in either direction.
    pub(crate) transferring: Mutex<BTreeSet<GroupId>>,
    /// How much of snapshots came and is not written yet, in bytes.
    pub(crate) chunk_bytes: Arc<AtomicU64>,
    pub(crate) send_rate: Mutex<SendRate>,
    /// The pace of lines about snapshots that failed.
    pub(crate) failed_transfers: Mutex<Throttle>,
}

impl Host {
    /// One of its groups.
    pub fn replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.replicas.get(group)
    }

    /// Opens the state of a group that is to be [added](Self::add_group): empty, whatever a crash has left of an earlier attempt.
    ///
    /// An id names one group for ever. One that was removed from this process, in this run or an earlier one, may have voted and
    /// acknowledged here; under its id this process would vote again, and what was acknowledged could be lost.
    ///
    /// # Errors
    /// [`Error::Exists`]: the group is here, as the first always is, or the log has not forgotten it yet. [`Error::Removed`]: it was
    /// removed. The state is in use: somebody else is making the group. The disk failed.
    pub fn make_state(&self, group: GroupId) -> anyhow::Result<OpenState> {
        let _alone = self.making.lock();
        self.replicas.check_free(group).with_context(|| format!("make group {group}"))?;
        group_files::make(&*self.vfs, &self.config.data_dir, group)?;
        open_state(&self.vfs, &group_files::state(&self.config.data_dir, group), self.config.engine)
    }

    /// Puts a group of `replica`'s members on this process, which has none with its id, and whose state is empty. The same is to be
    /// done on every other member. It is in the log before it promises anybody anything: after a restart the log
    /// [knows](crate::Opening::groups) it, unless it had done nothing yet.
    ///
    /// `waiter` hears when it is there, or that there is or was one of its id.
    pub fn add_group(&self, replica: Arc<Replica>, config: GroupConfig, waiter: Waiter<()>) {
        self.ask(RaftInput::Add(Box::new(NewGroup { replica, config }), waiter));
    }

    /// Takes a group from this process, for good: no other gets its id here. Whoever waits for it is answered, its apply side ends,
    /// and other members are left alone. The [first](crate::SYSTEM_GROUP) stays.
    ///
    /// `waiter` hears when the log has forgotten it durably, or that the disk can't note it: then the group stays. Its files may
    /// [go](Self::remove_state) afterwards, once the apply side has ended.
    pub fn remove_group(&self, group: GroupId, waiter: Waiter<()>) {
        self.ask(RaftInput::Remove(group, waiter));
    }

    /// Removes the files of a group that was [removed](Self::remove_group), whose apply side has ended and is dropped, and whose
    /// replica is [closed](Replica::close): a job may still hold that.
    ///
    /// # Errors
    /// [`Error::Exists`]: the group is here, or the log has not forgotten it yet. [`Error::InUse`]: its apply side is not dropped, its
    /// replica not closed, or a job uses the directory at this moment; trying again a little later helps. The disk failed. But for the
    /// last, nothing has changed.
    pub fn remove_state(&self, group: GroupId) -> anyhow::Result<()> {
        let _alone = self.making.lock();
        if self.replicas.check_free(group) == Err(Error::Exists) {
            return Err(Error::Exists)
                .with_context(|| format!("remove the state of group {group}"));
        }
        group_files::remove(&*self.vfs, &self.config.data_dir, group)
    }

    /// Sends to a peer. A message that can't be sent is lost; says whether it was taken.
    pub fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        self.peers.send(to, message)
    }

    /// The same with the Raft side's next round, in one write with all else for that peer. A loss after that is told to nobody.
    pub fn send_soon(&self, to: NodeId, message: PeerMessage) -> bool {
        let bytes = message.content_bytes();
        self.raft.offer(Source::Peer, RaftInput::Send(to, message), bytes).is_ok()
    }

    /// Sends to peers all that a round wants said. Answers whose messages could not be sent, and to whom.
    pub(crate) fn send_all(
        &self,
        messages: &mut Vec<(NodeId, PeerMessage)>,
    ) -> Vec<(GroupId, NodeId)> {
        self.peers.send_all(messages)
    }

    /// These are the members from now on, this one among them, and where they listen (`host:port`). Says whether everybody was told who has
    /// to know.
    pub fn meet(&self, known: &KnownMembers) -> bool {
        let KnownMembers { members, leaving, removed } = known;
        let mut peers = leaving.clone();
        peers.extend(members.iter().map(|(node, address)| (*node, address.clone())));
        self.door.expect(members.keys().copied(), removed);
        self.tell_command_version();
        self.peers.meet(&peers, removed)
    }

    /// A member said something that is for the node or about a snapshot. Waits for nothing. What it answers is a service's, and not for
    /// the groups.
    pub fn take_peer_message(&self, from: NodeId, message: PeerMessage) -> Option<ServiceMessage> {
        match message {
            PeerMessage::Alive
            | PeerMessage::Raft { .. }
            | PeerMessage::Forward { .. }
            | PeerMessage::ForwardAck { .. }
            | PeerMessage::ForwardRefused { .. } => {
                let bytes = message.content_bytes();
                let input = RaftInput::Event(NodeEvent::Peer { from, message });
                // Lost, as on the way: the peer sends again what matters.
                let _ = self.raft.offer(Source::Peer, input, bytes);
            }
            PeerMessage::SnapshotChunk {
                group, term, transfer, snapshot, number, data, ..
            } => {
                let chunk = ReceivedChunk { from, term, transfer, snapshot, number, data };
                if let Some(replica) = self.replica(group) {
                    Snapshots::take_chunk(&replica, chunk);
                }
            }
            PeerMessage::SnapshotAsk { group, transfer, part, piece_bytes } => {
                if let Some(replica) = self.replica(group) {
                    Snapshots::take_ask(&replica, Ask { from, transfer, part, piece_bytes });
                }
            }
            PeerMessage::SnapshotHas { group, transfer, part, last, names } => {
                if let Some(replica) = self.replica(group) {
                    Snapshots::take_names(&replica, (from, transfer), part, (&names, last));
                }
            }
            PeerMessage::SnapshotAck { group, transfer, progress } => {
                if let Some(replica) = self.replica(group) {
                    Snapshots::take_ack(&replica, from, transfer, progress);
                }
            }
            PeerMessage::ServiceRequest { id, body } => {
                return Some(ServiceMessage::Request { id, body });
            }
            PeerMessage::ServiceReply { id, body } => {
                return Some(ServiceMessage::Reply { id, body });
            }
        }
        None
    }

    /// A member can be talked to (again).
    pub fn peer_connected(&self, peer: NodeId) {
        self.raft.put(RaftInput::Event(NodeEvent::PeerUp { node: peer }));
    }

    /// A connection to a member was lost.
    pub fn peer_disconnected(&self, peer: NodeId) {
        self.raft.put(RaftInput::Event(NodeEvent::PeerDown { node: peer }));
    }

    /// A member's process has ended, it seems: if it led a group, its successor is looked for at once.
    pub fn peer_gone(&self, peer: NodeId) {
        self.raft.put(RaftInput::Event(NodeEvent::PeerGone { node: peer }));
    }

    /// Asks the Raft side to keep a flight recording of each group that has one: `flight/NNNNNNNN-asked.flight` in the data
    /// directory, soon.
    pub fn keep_recording(&self) {
        self.raft.put(RaftInput::KeepRecording);
    }

    /// Hands the flight recording of a group to `waiter`, and writes no file. `None`: it has no recorder.
    pub fn recording(&self, group: GroupId, waiter: Waiter<Option<Vec<u8>>>) {
        let refused = self.raft.offer(Source::Client, RaftInput::Recording(group, waiter), 0).err();
        if let Some(RaftInput::Recording(_, waiter)) = refused {
            waiter.give(Err(self.refusal()), &mut WakeBatch::default());
        }
    }

    /// Asks the Raft side to end, after handing leadership over if that is quick.
    pub fn stop_raft(&self) {
        self.raft.put(RaftInput::Stop);
    }

    /// The process can't go on, for a reason that is not the log's.
    pub fn end(&self, error: anyhow::Error) {
        self.raft.put(RaftInput::Failed(error));
    }

    /// Looks after the snapshots in flight. To be called now and then: every 200 ms.
    pub fn tick(&self) {
        let groups = self.transferring.lock().clone();
        for group in groups {
            let replica = self.replica(group);
            if let Some(replica) = &replica {
                Snapshots::tick(replica);
            }
            // Whoever begins a transfer notes its group afterwards.
            let mut transferring = self.transferring.lock();
            if replica.is_none_or(|replica| replica.snapshots.are_over()) {
                transferring.remove(&group);
            }
        }
    }

    /// How long what the log side does now has taken; `None`: nothing.
    pub fn log_busy_for(&self) -> Option<Duration> {
        self.log.busy_for(self.clock.now().0)
    }

    /// How much waits for the Raft side.
    pub fn inputs(&self) -> usize {
        self.raft.len()
    }

    /// How much waits to be done beside.
    pub fn waiting_beside(&self) -> usize {
        self.beside.len()
    }

    /// Has something short done that may have to wait, for the disk or for a lock that somebody keeps, behind what waits already. It
    /// is told whether there was room for it: if not, it gives its answer without waiting for anything.
    pub fn beside(&self, act: Box<dyn FnOnce(bool) + Send>) {
        self.beside.put(&*self.jobs, act);
    }

    /// Whether this mistake is made: never, but in a build that judges the judges.
    #[cfg(not(feature = "mutants"))]
    #[allow(clippy::unused_self, reason = "the same call as in a build that makes mistakes")]
    pub(crate) const fn makes(&self, _: Bug) -> bool {
        false
    }

    /// Whether this mistake is made.
    #[cfg(feature = "mutants")]
    pub(crate) fn makes(&self, bug: Bug) -> bool {
        self.config.breaks.bug == Some(bug)
    }

    pub(crate) fn read(&self, group: GroupId, waiter: Waiter<()>) {
        let refused = self.raft.offer(Source::Client, RaftInput::Read(group, waiter), 0).err();
        if let Some(RaftInput::Read(_, waiter)) = refused {
            self.observer.observe(Observed::ReadFailed);
            waiter.give(Err(self.refusal()), &mut WakeBatch::default());
        }
    }

    pub(crate) fn inspect(&self, group: GroupId, waiter: Waiter<Inspection>) {
        let refused = self.raft.offer(Source::Client, RaftInput::Inspect(group, waiter), 0).err();
        if let Some(RaftInput::Inspect(_, waiter)) = refused {
            waiter.give(Err(self.refusal()), &mut WakeBatch::default());
        }
    }

    /// Asks the Raft side for something that is never refused for want of room. Whoever waits hears if there is no other round.
    pub(crate) fn ask(&self, input: RaftInput) {
        if let Err(
            RaftInput::Add(_, waiter)
            | RaftInput::Remove(_, waiter)
            | RaftInput::Read(_, waiter)
            | RaftInput::Change(_, _, waiter),
        ) = self.raft.put_awaited(input)
        {
            waiter.give(Err(Error::Stopped), &mut WakeBatch::default());
        }
    }

    /// Why the Raft side takes nothing from clients now.
    pub(crate) fn refusal(&self) -> Error {
        if self.raft.is_open() { ProposeError::Overloaded.into() } else { Error::Stopped }
    }

    pub(crate) fn count_refused_proposal(&self) {
        self.observer.observe(Observed::ProposalFailed);
    }
}

/// The members of a cluster, as this process knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownMembers {
    /// Who they are, and where they listen.
    pub members: BTreeMap<NodeId, String>,
    /// Who left a moment ago, and listens there: they are talked to as well.
    pub leaving: BTreeMap<NodeId, String>,
    /// Who was one and is none any more.
    pub removed: BTreeSet<NodeId>,
}

/// What one member asks another beside Raft, and its answer. What the bodies mean is the service's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceMessage {
    /// A question.
    Request {
        /// The caller's number for it.
        id: u64,
        /// What.
        body: Bytes,
    },
    /// An answer.
    Reply {
        /// The number of its question.
        id: u64,
        /// What.
        body: Bytes,
    },
}
