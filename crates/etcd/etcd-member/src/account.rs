//! The port of accountable mode, in which peers may lie.
//!
//! The extension `accountable` implements it. The member stores the mode's commands and records
//! without reading them, and asks the [`Account`] before it acts on anything that a peer says.

use std::{any::Any, fmt::Debug, sync::Arc};

use bytes::Bytes;
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{AccountRecords, Applied, ApplyOutput, Command, Reader, Store};
use quorate_host::{PeerScreen, Replica, Run};
use quorate_node::{Admission, PeerInfo, PeerMessage};
use quorate_raft::NodeId;

/// The first byte of an accountant's packet. A member without an accountant answers with this byte
/// alone, so that the sender can report it.
pub const ACCOUNT_PACKET_TAG: u8 = 0xAC;

/// The implementation of accountable mode, which a program has whether or not a member uses it.
#[derive(Debug)]
pub struct AccountMode {
    /// Replaces [`Command::version_of`] in an accountable member.
    pub version_of: fn(&Bytes) -> Option<u8>,
    /// Whether the content of a [`Command::Accountable`] puts a cluster into the mode.
    pub fixes_mode: fn(&[u8]) -> bool,
    /// Opens the mode for one member, on its recovered state. It fails if the records are damaged.
    pub open: fn(AccountedMember) -> anyhow::Result<OpenAccount>,
}

/// The parts of a member that the mode reads.
#[derive(Debug)]
pub struct AccountedMember {
    /// The group whose state is the key space.
    pub replica: Arc<Replica>,
    /// Its newest applied state.
    pub state: Arc<dyn AppliedState>,
    /// The quota that this member's flag gives.
    pub quota_flag_bytes: u64,
}

/// A member's newest applied state, which may be ahead of what clients see.
pub trait AppliedState: Debug + Send + Sync {
    /// A view of it.
    fn reader(&self) -> Arc<Reader>;

    /// The bytes that the quota counts.
    fn live_bytes(&self) -> u64;

    /// The quota in force.
    fn quota_bytes(&self) -> u64;
}

/// The mode in one member, by the threads that use each part.
#[derive(Debug)]
pub struct OpenAccount {
    /// For all threads.
    pub account: Arc<dyn Account>,
    /// For the Raft loop, and the jobs that receive snapshots.
    pub screen: Arc<dyn PeerScreen>,
    /// For the apply loop.
    pub chain: Box<dyn HashChain>,
}

/// The checks of an accountable member outside its Raft and apply loops.
pub trait Account: Any + Debug + Send + Sync {
    /// Whether a peer's message may enter the queues. Runs on the transport's thread.
    fn admits_message(&self, from: NodeId, message: &PeerMessage) -> bool;

    /// The refusal of a peer's handshake; `None` leaves the decision to the host.
    fn refuse_peer(&self, peer: NodeId, peer_info: PeerInfo) -> Option<Admission>;

    /// Notes that a peer has accepted this member.
    fn peer_connected(&self, peer: NodeId);

    /// Whether to believe `by`, which says that this member was removed or has lost its directory.
    fn believes_rejection(&self, by: NodeId) -> bool;

    /// Notes that `from` has answered a call that went to another member.
    fn note_false_reply(&self, from: NodeId);

    /// The most members, learners included, that the peers accept.
    fn members_max(&self) -> usize;

    /// Refuses by name a client's command that is too large for the log of this mode.
    fn check_command(&self, command: &Command) -> Result<(), ServerError>;

    /// Refuses by name a client's command that would rewrite too much of the state as it is now.
    fn check_rewrite(&self, command: &Command) -> Result<(), ServerError>;

    /// Whether the newest state would apply a record of further members' directories.
    fn takes_directories(&self) -> bool;

    /// Whether the backup that the cluster was restored from had certified commits.
    fn inherits_certified_commits(&self) -> bool;

    /// The alarms for the member's status.
    fn alarms(&self) -> Vec<String>;
}

/// The replicated state of the mode: the hash chain over applied entries, and the signing keys.
pub trait HashChain: Debug + Send {
    /// How many entries of `run` may be applied together, and the command to apply in place of the
    /// first one's, if that is refused.
    fn screen(&self, store: &Store, run: &Run) -> anyhow::Result<(usize, Option<&'static [u8]>)>;

    /// Extends the chain by the applied part of `run`. Returns the records to commit with it.
    fn extend(&mut self, run: &Run, applied: Applied, output: &ApplyOutput) -> AccountRecords;

    /// Precedes the installation of a snapshot, which an error forbids.
    fn before_snapshot(&self) -> anyhow::Result<()>;

    /// Starts over from the state that a snapshot has installed.
    fn reload(&mut self, reader: &Reader) -> anyhow::Result<()>;

    /// Whether clients may see only what a majority has signed.
    fn certifies(&self) -> bool;

    /// Passes what has been committed to the accountant.
    fn publish(&mut self);
}
