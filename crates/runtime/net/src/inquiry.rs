//! Asking who the members are, from outside.
//!
//! Whoever is to join a cluster knows where some members listen, and neither the cluster's id nor its own: they say it in the words of
//! whoever runs them, which mean nothing here. A member whose files are damaged asks in the same way, and says who it was.

use std::{collections::BTreeSet, io, net::Shutdown, time::Duration};

use quorate_node::DirectoryId;
use quorate_raft::NodeId;

use crate::{
    address::{Security, connect, host_of},
    frame::Receiver,
    handshake::{HANDSHAKE_BYTES_MAX, HandshakeResult, Hello, Welcome},
    scheme::{dial_by_scheme, is_hang_up},
    stream::{PeerStream, Tls},
    wire,
};

/// A member that can't go on, since its files are damaged. That it is that one, its directory's number says,
/// which only members tell each other; whoever reads what passes between them can have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damaged {
    /// Its cluster.
    pub cluster_id: u64,
    /// Its id.
    pub member: NodeId,
    /// Its data directory.
    pub directory: DirectoryId,
}

/// No answer is longer, in bytes.
pub const ROSTER_BYTES_MAX: usize = 256 << 10;

/// Why nobody told who the members are.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InquiryError {
    /// There is nobody at that address, or the connection broke.
    #[error("ask {address} who the members are")]
    Io {
        /// The address, as it was given.
        address: String,
        /// What the system says.
        #[source]
        source: io::Error,
    },
    /// Somebody is there who does not tell.
    #[error("{address} does not tell who the members are: {answer}")]
    Answer {
        /// The address, as it was given.
        address: String,
        /// What it says instead.
        answer: String,
    },
}

/// Asks the member that listens at `address` for its roster, under TLS if it speaks so. Each step takes `patience` at most. A `damaged` member says
/// who it is: it may find itself replaced when it asks again.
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

/// Connects, says `hello`, and returns a stream on which the member is about to answer.
pub(crate) fn introduce(
    address: &str,
    hello: &Hello,
    tls: Option<&Tls>,
    patience: Duration,
) -> Result<(PeerStream, Receiver), InquiryError> {
    let failed = |source| InquiryError::Io { address: address.to_owned(), source };
    let attempt = |security: Security| {
        let socket = connect(address, patience)?;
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
