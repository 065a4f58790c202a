//! Fetching the member list from outside the cluster.
//!
//! A joining node knows some members' addresses, but neither the cluster's id nor its own. The
//! members reply with a list whose format belongs to the application. A member with damaged files
//! asks in the same way, and also gives its former identity.

use std::{collections::BTreeSet, io, net::Shutdown, time::Duration};

use quorate_node::DirectoryId;
use quorate_raft::NodeId;

use crate::{
    address::{Security, connect, host_of},
    frame::Receiver,
    handshake::{HANDSHAKE_BYTES_MAX, HandshakeResult, Hello, Welcome},
    scheme::{check_scheme, dial_by_scheme, is_hang_up},
    stream::{PeerStream, Tls},
    wire,
};

/// A member that cannot continue because its files are damaged. Its directory id serves as proof of
/// identity: only members exchange it, though an eavesdropper on their traffic can learn it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damaged {
    /// Its cluster.
    pub cluster_id: u64,
    /// Its id.
    pub member: NodeId,
    /// Its data directory.
    pub directory: DirectoryId,
}

/// The size limit of a reply, in bytes.
pub const ROSTER_BYTES_MAX: usize = 256 << 10;

/// The reason that the member list could not be fetched.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InquiryError {
    /// The connection could not be made, or broke.
    #[error("ask {address} for the member list")]
    Io {
        /// The address, as it was given.
        address: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The node at that address did not return the list.
    #[error("{address} did not return the member list: {answer}")]
    Answer {
        /// The address, as it was given.
        address: String,
        /// The reply that it gave instead.
        answer: String,
    },
}

/// Asks the member at `address` for the member list, over TLS if it uses TLS. Each step times out
/// after `patience`. A `damaged` member identifies itself, and may find itself replaced when it
/// asks again.
///
/// # Errors
/// [`InquiryError`].
pub fn inquire(
    address: &str,
    damaged: Option<Damaged>,
    tls: Option<&Tls>,
    patience: Duration,
) -> Result<Vec<u8>, InquiryError> {
    let failed = |source| InquiryError::Io { address: address.to_owned(), source };
    let (stream, mut receiver) = introduce(address, &Hello::question(damaged), tls, patience)?;
    let roster = wire::read_frame_within(&stream, &mut receiver, patience).map_err(failed)?;
    // The other side may have closed it already.
    let _ = stream.socket().shutdown(Shutdown::Both);
    Ok(roster.to_vec())
}

/// Connects, sends `hello`, and returns a stream on which the member is about to answer.
pub(crate) fn introduce(
    address: &str,
    hello: &Hello,
    tls: Option<&Tls>,
    patience: Duration,
) -> Result<(PeerStream, Receiver), InquiryError> {
    let failed = |source| InquiryError::Io { address: address.to_owned(), source };
    let attempt = |security: Security| {
        let socket = connect(address, patience)?;
        check_scheme(address, tls.is_some())?;
        PeerStream::dial(socket, host_of(address), security.apply(tls), patience)
    };
    let is_plain = |error: &io::Error, _| is_hang_up(error);
    let stream = dial_by_scheme(address, tls.is_some(), Security::Tls, attempt, is_plain);
    let stream = stream.map_err(failed)?;
    stream.authenticate(tls, None, &BTreeSet::new()).map_err(io::Error::other).map_err(failed)?;
    stream.socket().set_write_timeout(Some(patience)).map_err(failed)?;
    wire::write_plain(&mut &stream, &hello.encode()).map_err(failed)?;
    let mut receiver = Receiver::new(HANDSHAKE_BYTES_MAX);
    let frame = wire::read_frame_within(&stream, &mut receiver, patience).map_err(failed)?;
    let answer = match Welcome::decode(&frame) {
        Ok(Welcome { verdict: HandshakeResult::Told, .. }) => {
            receiver.limit(ROSTER_BYTES_MAX);
            return Ok((stream, receiver));
        }
        Ok(Welcome { verdict, .. }) => verdict.to_string(),
        Err(error) => error.to_string(),
    };
    Err(InquiryError::Answer { address: address.to_owned(), answer })
}
