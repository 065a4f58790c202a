//! The settings and limits of a node and of its groups.

use quorate_raft::{GroupId, NodeId};

use crate::command::CommandPort;

/// The settings of one node; the same for all of its groups.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The Raft core's settings, with this node's id.
    pub raft: quorate_raft::Config,
    /// Identifies this run of the process. Drawn at random at each start; forwarded proposals are
    /// numbered within it.
    pub incarnation: u64,
    /// How long a proposal or a read may wait before it is answered with an error, in nanoseconds.
    pub request_timeout_ns: u64,
    /// The most proposals that are queued or in flight.
    pub proposals_max: usize,
    /// The most payload of those proposals, in bytes.
    pub proposal_bytes_max: u64,
    /// How many committed entries may wait for the state machine before new proposals are refused
    /// (etcd: `maxGapBetweenApplyAndCommitIndex`).
    pub apply_lag_max: u64,
    /// How many reads may wait.
    pub reads_max: usize,
    /// The most proposals of one round.
    pub batch_entries_max: usize,
    /// The most content of one round's proposals, or of one message of forwarded ones, in bytes.
    pub batch_bytes_max: u64,
    /// The longest time, in nanoseconds, from one of a leader's batches to the next for which it
    /// holds that back while several clients write. 0: it never does.
    pub batch_spacing_ns_max: u64,
    /// How many forwarded proposals a leader holds for the next rounds before it takes no more.
    pub inbox_max: usize,
    /// The most payload of those forwarded proposals, in bytes. An empty queue accepts one of any
    /// size.
    pub inbox_bytes_max: u64,
    /// How long to wait for an answer to forwarded proposals or to a `ReadIndex` request before
    /// resending, in nanoseconds.
    pub resend_ns: u64,
    /// The most bytes of durable, applied entries that stay cached in memory.
    pub cache_bytes_max: u64,
    /// The most committed payload that the state machine holds unapplied, in bytes. The rest waits
    /// in the log.
    pub apply_bytes_max: u64,
    /// The most payload that waits to be durable, in bytes, plus one entry of any size. Beyond it
    /// proposals wait, and a leader's entries are dropped.
    pub unwritten_bytes_max: u64,
    /// The most log retained for members that are receiving a snapshot: bytes of payload, plus 64
    /// for each entry. A large state asks for more at each checkpoint.
    pub log_hold_bytes_max: u64,
    /// The node that a member is on. Events without a group, and `Alive`, name nodes; all others
    /// name members. The two differ only for groups added by `Node::add_member`.
    pub node_of: fn(NodeId) -> NodeId,
    /// How many hibernated groups wake in a heartbeat interval when a node fails or returns. With a
    /// limit, a leader that keeps its quorum does not wake at all. `None`: all wake at once.
    pub wakes_per_heartbeat: Option<usize>,
    /// The bound on the elections that run at a time. `None`: every group campaigns when its timer
    /// expires.
    pub elections: Option<ElectionLimit>,
    /// The memory, in bytes, of the few flight recorders that active groups without one of their
    /// own take turns with. A borrowed recorder does not keep its group from hibernating. 0: none.
    pub shared_flight_bytes_max: usize,
}

/// The bound on the elections that a node with many groups runs at a time.
#[derive(Clone, Copy, Debug)]
pub struct ElectionLimit {
    /// The largest window. It begins at 8, and grows while elections are quick. Groups that a
    /// client waits for have this many further slots.
    pub window_max: usize,
    /// The group that the others depend on. It never waits.
    pub exempt: GroupId,
}

/// The settings of one group, which depend on its state machine.
#[derive(Clone, Copy, Debug)]
pub struct GroupConfig {
    /// Validates the group's commands.
    pub commands: CommandPort,
    /// How many entries accumulate before the log is compacted.
    pub snapshot_count: u64,
    /// How many entries stay before the state machine's durable index, for followers that lag a
    /// little.
    pub snapshot_catchup_entries: u64,
    /// The flight recorder's memory, in bytes. 0 disables the recorder and its checks of the core's
    /// invariants.
    pub flight_bytes_max: usize,
}

/// Overrides of a node's settings, for [`Node::tune`](crate::Node::tune). `None` keeps the
/// configured value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeTuning {
    /// Those of the cores.
    pub raft: quorate_raft::Tuning,
    /// Lowers [`NodeConfig::batch_entries_max`], to 16 at least.
    pub batch_entries_max: Option<u64>,
    /// Replaces [`GroupConfig::snapshot_count`], from an eighth of it to eight times as much.
    pub snapshot_count: Option<u64>,
}

impl Default for GroupConfig {
    /// A state machine that applies whatever it is given, and etcd's intervals between snapshots.
    fn default() -> Self {
        Self {
            commands: CommandPort::default(),
            snapshot_count: 10_000,
            snapshot_catchup_entries: 5_000,
            flight_bytes_max: quorate_flight::RING_BYTES_DEFAULT,
        }
    }
}

impl NodeConfig {
    /// The default limits for these Raft settings. The request timeout is etcd's: five seconds plus
    /// two election timeouts.
    pub fn new(raft: quorate_raft::Config, incarnation: u64) -> Self {
        Self {
            request_timeout_ns: 5_000_000_000 + 2 * raft.election_timeout_ns,
            resend_ns: 2 * raft.heartbeat_interval_ns,
            raft,
            incarnation,
            proposals_max: 1 << 16,
            proposal_bytes_max: 256 << 20,
            apply_lag_max: 5_000,
            reads_max: 1 << 16,
            batch_entries_max: 4_096,
            batch_bytes_max: 4 << 20,
            batch_spacing_ns_max: 0,
            inbox_max: 1 << 14,
            inbox_bytes_max: 64 << 20,
            cache_bytes_max: 4 << 20,
            apply_bytes_max: 64 << 20,
            unwritten_bytes_max: 128 << 20,
            log_hold_bytes_max: 128 << 20,
            node_of: |member| member,
            wakes_per_heartbeat: None,
            elections: None,
            shared_flight_bytes_max: 0,
        }
    }

    /// How long reads back off after the core dropped their `ReadIndex` request.
    pub(crate) fn refused_read_pause_ns(&self) -> u64 {
        (self.raft.heartbeat_interval_ns / 8).max(1)
    }
}
