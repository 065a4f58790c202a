//! The port through which a program that does not trust its peers checks what they send.

use std::{fmt, path::Path};

use quorate_node::PeerMessage;
use quorate_raft::{Core, EntryId, Index, Mono, NodeId, View};
use quorate_storage::snapshot::Base;

/// What the host has refused of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerFault {
    /// A Raft message that contradicts itself or this member's log.
    Message,
    /// Entries or proposals that are no commands.
    Command,
    /// A snapshot.
    Snapshot,
}

/// Checks the messages and snapshots of peers before a group takes them.
pub trait PeerScreen: fmt::Debug + Send + Sync {
    /// What a `group`, which is its core and its applied index, is given in place of `message`.
    /// Runs on the Raft loop.
    fn admit(
        &self,
        now: Mono,
        group: (&Core, Index),
        from: NodeId,
        message: PeerMessage,
    ) -> Option<PeerMessage>;

    /// The core has taken a message.
    fn stepped(&self, view: &View<'_>);

    /// The host has refused something itself.
    fn refused(&self, from: NodeId, fault: PeerFault);

    /// The largest file of a snapshot.
    fn snapshot_bytes_max(&self) -> u64;

    /// Checks a complete snapshot that ends at `last`, before the core hears of it. Runs in a job.
    ///
    /// # Errors
    /// The state machine could not install or use it.
    fn check_snapshot(&self, file: &Path, base: Option<&Base>, last: EntryId)
    -> anyhow::Result<()>;
}
