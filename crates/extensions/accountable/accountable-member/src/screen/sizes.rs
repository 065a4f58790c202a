//! Refuses messages that are larger than any that an honest member sends.

use quorate_accountable::PeerAnomaly;
use quorate_host::wall_clock;
use quorate_node::PeerMessage;
use quorate_raft::{Membership, Message, SnapshotMeta};

/// The most entries or proposals in one message; honest members send half as many.
pub(crate) const MESSAGE_ITEMS_MAX: usize = 1 << 14;
/// The largest call between members.
pub(crate) const PEER_CALL_BYTES_MAX: usize = 4 << 20;
/// The most members, learners included.
pub(crate) const ACCOUNTABLE_MEMBERS_MAX: usize = 128;
/// A snapshot may end at this index whatever the clock says.
const SNAPSHOT_INDEX_LEAST: u64 = 1 << 48;

/// # Errors
/// The kind of the refusal.
pub(crate) fn check(message: &PeerMessage) -> Result<(), PeerAnomaly> {
    let fits = match message {
        PeerMessage::Raft { message: Message::AppendEntries { entries, .. }, .. } => {
            entries.len() <= MESSAGE_ITEMS_MAX
        }
        PeerMessage::Raft { message: Message::InstallSnapshot { snapshot, .. }, .. }
        | PeerMessage::SnapshotChunk { snapshot, .. } => return check_snapshot(snapshot),
        PeerMessage::Forward { proposals, .. } => proposals.len() <= MESSAGE_ITEMS_MAX,
        PeerMessage::ForwardRefused { numbers, .. } => numbers.len() <= MESSAGE_ITEMS_MAX,
        PeerMessage::ServiceRequest { body, .. } => body.len() <= PEER_CALL_BYTES_MAX,
        PeerMessage::Alive
        | PeerMessage::Raft { .. }
        | PeerMessage::ForwardAck { .. }
        | PeerMessage::ServiceReply { .. }
        | PeerMessage::SnapshotAsk { .. }
        | PeerMessage::SnapshotHas { .. }
        | PeerMessage::SnapshotAck { .. } => true,
    };
    if fits { Ok(()) } else { Err(PeerAnomaly::Oversized) }
}

pub(crate) fn is_small(membership: &Membership) -> bool {
    let Membership { voters, voters_outgoing, learners, .. } = membership;
    voters.len().max(voters_outgoing.len()) + learners.len() <= ACCOUNTABLE_MEMBERS_MAX
}

/// A snapshot at the last possible index would leave no room for another entry. A constant bound
/// would not help, since the log goes on behind it and honest snapshots would pass it. So the
/// bound rises faster than any log: it is the microseconds since 1970.
fn check_snapshot(snapshot: &SnapshotMeta) -> Result<(), PeerAnomaly> {
    let index = snapshot.last.index.0;
    let micros = || wall_clock().as_micros();
    let is_near = index <= SNAPSHOT_INDEX_LEAST || u128::from(index) <= micros();
    if is_near && is_small(&snapshot.membership) { Ok(()) } else { Err(PeerAnomaly::BadSnapshot) }
}
