//! Stores that are not members: their node ids, and their questions to members.
//!
//! Such a store has connections like a member's, for [packets](crate::StorePacket) only. It learns
//! neither a member's directory id, with which it could pose as that member, nor a dictionary
//! trained on the members' messages.

use std::{io, net::Shutdown, time::Duration};

use quorate_raft::NodeId;

use crate::{
    InquiryError, ROSTER_BYTES_MAX,
    frame::Receiver,
    handshake::Hello,
    inquiry::introduce,
    shared::Shared,
    stream::{PeerStream, Tls},
    wire::{read_frame_within, write_limited},
};

/// The longest question of a store, in bytes.
pub const STORE_QUESTION_BYTES_MAX: usize = 4 << 10;

/// The upper half of a joined store's node id: `stor` in ASCII.
const PREFIX: u64 = 0x7374_6f72;
/// Store ids are below this. The range is small so that no member's random id falls into it.
const STORE_IDS: u64 = 1 << 20;

/// The node id of a store that is not a member.
pub fn store_node(store: u32) -> NodeId {
    NodeId(PREFIX << 32 | u64::from(store))
}

/// Whether `node` is a [`store_node`].
pub fn is_store_node(node: NodeId) -> bool {
    node.0 ^ (PREFIX << 32) < STORE_IDS
}

/// Asks the member at `address` on a connection of its own. Each step takes `patience` at most.
///
/// # Errors
/// [`InquiryError`].
pub fn ask_member(
    address: &str,
    question: &[u8],
    tls: Option<&Tls>,
    patience: Duration,
) -> Result<Vec<u8>, InquiryError> {
    let failed = |source| InquiryError::Io { address: address.to_owned(), source };
    let (stream, mut receiver) = introduce(address, &Hello::store_question(), tls, patience)?;
    write_limited(&mut &stream, question, STORE_QUESTION_BYTES_MAX).map_err(failed)?;
    let answer = read_frame_within(&stream, &mut receiver, patience).map_err(failed)?;
    // The other side may have closed it already.
    let _ = stream.socket().shutdown(Shutdown::Both);
    Ok(answer.to_vec())
}

/// The member's side of [`ask_member`], after the handshake.
pub(crate) fn answer(
    shared: &Shared,
    mut stream: &PeerStream,
    receiver: &mut Receiver,
) -> io::Result<()> {
    let Some(answers) = shared.store_answers.get() else { return Ok(()) };
    receiver.limit(STORE_QUESTION_BYTES_MAX);
    let question = read_frame_within(stream, receiver, shared.config.limits.handshake_wait)?;
    write_limited(&mut stream, &answers(&question), ROSTER_BYTES_MAX)
}
