//! The handshake: the first frame in each direction, which identifies both sides.
//!
//! The dialling side sends [`Hello`]. The accepting side replies with [`Welcome`], which holds its
//! own ids and a verdict, so that on a mismatch both logs name both sides. Numbers are little
//! endian.
//!
//! ```text
//! Hello    magic "QUORATEp" | version u16 | cluster u64 | from u64 | info | to u64 | lane u8 | address
//! Welcome  magic "QUORATEp" | version u16 | cluster u64 | from u64 | info | verdict u8
//! info     directory u64 | newest version of commands u8
//! address  length u16 | `host:port`
//! ```
//!
//! The fields before `peer_info` are the same in every version, so that a version mismatch can be
//! reported.
//!
//! The handshake does not authenticate a peer. Its TLS certificate does.

use std::fmt;

use quorate_node::{Admission, DirectoryId, PeerInfo};
use quorate_raft::NodeId;
#[cfg(feature = "http")]
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::Damaged;

/// The version of the handshake and messages. A member talks only to peers of the same version.
pub const PROTOCOL_VERSION: u16 = 9;

/// The size limit of a handshake frame, which bounds allocation for unauthenticated callers.
pub const HANDSHAKE_BYTES_MAX: usize = 64 + ADDRESS_BYTES_MAX;

/// The longest address, in bytes; a host name has at most 253 (RFC 1035, 2.3.4). A longer address
/// is not sent.
pub const ADDRESS_BYTES_MAX: usize = 260;

const MAGIC: [u8; 8] = *b"QUORATEp";

/// One of the two connections to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "http", derive(Serialize, Deserialize))]
pub enum Lane {
    /// Votes, heartbeats, reads: small, and never queued behind bulk data.
    Urgent,
    /// Appends, forwarded proposals, snapshots.
    Bulk,
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Urgent => "urgent",
            Self::Bulk => "bulk",
        })
    }
}

/// The dialling side's handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "http", derive(Serialize, Deserialize))]
pub struct Hello {
    /// Version of the peer protocol; both sides must speak the same.
    pub version: u16,
    /// Id of its cluster; members of another one are refused.
    pub cluster_id: u64,
    /// The sender's id.
    pub from: NodeId,
    /// The sender's peer info.
    #[cfg_attr(feature = "http", serde(rename = "card"))]
    pub peer_info: PeerInfo,
    /// The intended receiver.
    pub to: NodeId,
    /// The connection's lane.
    pub lane: Lane,
    /// The sender's `host:port`, in case the receiver was offline when it changed. Empty if not
    /// given.
    pub address: String,
}

/// The accepting side's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "http", derive(Serialize, Deserialize))]
pub struct Welcome {
    /// Version of the peer protocol; both sides must speak the same.
    pub version: u16,
    /// Id of its cluster; members of another one are refused.
    pub cluster_id: u64,
    /// The sender's id.
    pub from: NodeId,
    /// The sender's peer info.
    #[cfg_attr(feature = "http", serde(rename = "card"))]
    pub peer_info: PeerInfo,
    /// Whether the connection is accepted.
    pub verdict: HandshakeResult,
}

/// Whether a connection is accepted, and if not, why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "http", derive(Serialize, Deserialize))]
pub enum HandshakeResult {
    /// Messages may follow.
    Accepted,
    /// The sides belong to different clusters.
    WrongCluster,
    /// The dialled address belongs to another member.
    WrongTarget,
    /// The caller is not a known member.
    UnknownSender,
    /// The sides speak different versions.
    WrongVersion,
    /// The caller's data directory is not the one recorded for its member id.
    OtherDirectory,
    /// This member cannot persist its peers' identities, and so accepts none for now.
    Unavailable,
    /// The caller is not a member and sent only an inquiry. The reply follows in one more frame.
    Told,
    /// The caller was removed from the cluster.
    Removed,
    /// The caller's certificate is not valid for the member id that it claims.
    WrongCertificate,
}

impl fmt::Display for HandshakeResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Accepted => "accepted",
            Self::WrongCluster => "another cluster",
            Self::WrongTarget => "another member has that address",
            Self::UnknownSender => "the caller is not a known member",
            Self::WrongVersion => "another version of the protocol",
            Self::OtherDirectory => "the caller is known with another data directory",
            Self::Unavailable => "the member can't persist its peers' identities",
            Self::Told => "only the members were asked for",
            Self::Removed => "the caller was removed",
            Self::WrongCertificate => "the caller has no certificate that is bound to it",
        })
    }
}

/// A handshake frame that cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// Too short or too long.
    #[error("a handshake of {0} bytes")]
    Length(usize),
    /// The magic bytes are wrong, so the other side does not speak this protocol.
    #[error("the handshake does not begin with this protocol's magic bytes")]
    Magic,
    /// The other side speaks another version, so only the common prefix can be read.
    #[error(
        "member {from:x} of cluster {cluster_id:x} speaks version {version}, this one {PROTOCOL_VERSION}"
    )]
    Version {
        /// The version that the other side speaks.
        version: u16,
        /// The cluster id that it claims.
        cluster_id: u64,
        /// The member id that it claims.
        from: u64,
    },
    /// A field has an invalid value.
    #[error("handshake field {field} is {value}")]
    Value {
        /// Name of the field.
        field: &'static str,
        /// The value found in it.
        value: u8,
    },
    /// JSON that is not a valid handshake.
    #[error("an invalid JSON handshake")]
    Json,
    /// The address is not UTF-8.
    #[error("the handshake's address is not UTF-8")]
    Address,
}

impl Hello {
    /// The hello that asks for the member list, from a node that is not a member yet or any more.
    /// It uses id 0, which no member, directory or cluster has.
    pub(crate) fn question(damaged: Option<Damaged>) -> Self {
        let (cluster_id, from, directory) = match damaged {
            Some(Damaged { cluster_id, member, directory }) => (cluster_id, member, directory),
            None => (0, NodeId(0), DirectoryId(0)),
        };
        Self {
            version: PROTOCOL_VERSION,
            cluster_id,
            from,
            peer_info: PeerInfo { directory, command_version: 0 },
            to: NodeId(0),
            lane: Lane::Urgent,
            address: String::new(),
        }
    }

    /// The hello that precedes the question of a store that is not a member.
    pub(crate) fn store_question() -> Self {
        Self { lane: Lane::Bulk, ..Self::question(None) }
    }

    /// Whether it is a [question](Self::question).
    pub(crate) fn is_question(&self) -> bool {
        *self == Self::question(self.damaged())
    }

    /// The identity of the inquirer; `None` if it has never been a member.
    pub(crate) fn damaged(&self) -> Option<Damaged> {
        let cluster_id = self.cluster_id;
        let member = self.from;
        let directory = self.peer_info.directory;
        (member != NodeId(0)).then_some(Damaged { cluster_id, member, directory })
    }

    /// The body of a frame; `docs/formats/peers.md` has the layout.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = opening(self.version, self.cluster_id, self.from, self.peer_info);
        bytes.extend_from_slice(&self.to.0.to_le_bytes());
        bytes.push(match self.lane {
            Lane::Urgent => 1,
            Lane::Bulk => 2,
        });
        let length = u16::try_from(self.address.len()).unwrap_or(u16::MAX);
        let fits = usize::from(length) <= ADDRESS_BYTES_MAX;
        let (length, address) = if fits { (length, self.address.as_bytes()) } else { (0, &[][..]) };
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(address);
        bytes
    }

    /// Decodes the body of a frame.
    ///
    /// # Errors
    /// Every input that [`Hello::encode`] does not write in this version is an error.
    pub fn decode(bytes: &[u8]) -> Result<Self, HandshakeError> {
        #[cfg(feature = "http")]
        if bytes.starts_with(b"{") {
            return of_json(bytes);
        }
        let mut fields = Fields::open(bytes)?;
        let (version, cluster_id, from) = fields.opening()?;
        let peer_info = fields.peer_info()?;
        let to = NodeId(u64::from_le_bytes(fields.take()?));
        let lane = match fields.take()? {
            [1] => Lane::Urgent,
            [2] => Lane::Bulk,
            [value] => return Err(HandshakeError::Value { field: "lane", value }),
        };
        let address = fields.text()?;
        fields.close()?;
        Ok(Self { version, cluster_id, from, peer_info, to, lane, address })
    }
}

impl Welcome {
    /// The body of a frame; `docs/formats/peers.md` has the layout.
    pub fn encode(self) -> Vec<u8> {
        let mut bytes = opening(self.version, self.cluster_id, self.from, self.peer_info);
        bytes.push(match self.verdict {
            HandshakeResult::Accepted => 0,
            HandshakeResult::WrongCluster => 1,
            HandshakeResult::WrongTarget => 2,
            HandshakeResult::UnknownSender => 3,
            HandshakeResult::WrongVersion => 4,
            HandshakeResult::OtherDirectory => 5,
            HandshakeResult::Unavailable => 6,
            HandshakeResult::Told => 7,
            HandshakeResult::Removed => 8,
            HandshakeResult::WrongCertificate => 9,
        });
        bytes
    }

    /// Decodes the body of a frame.
    ///
    /// # Errors
    /// Every input that [`Welcome::encode`] does not write in this version is an error.
    pub fn decode(bytes: &[u8]) -> Result<Self, HandshakeError> {
        #[cfg(feature = "http")]
        if bytes.starts_with(b"{") {
            return of_json(bytes);
        }
        let mut fields = Fields::open(bytes)?;
        let (version, cluster_id, from) = fields.opening()?;
        let peer_info = fields.peer_info()?;
        let verdict = match fields.take()? {
            [0] => HandshakeResult::Accepted,
            [1] => HandshakeResult::WrongCluster,
            [2] => HandshakeResult::WrongTarget,
            [3] => HandshakeResult::UnknownSender,
            [4] => HandshakeResult::WrongVersion,
            [5] => HandshakeResult::OtherDirectory,
            [6] => HandshakeResult::Unavailable,
            [7] => HandshakeResult::Told,
            [8] => HandshakeResult::Removed,
            [9] => HandshakeResult::WrongCertificate,
            [value] => return Err(HandshakeError::Value { field: "verdict", value }),
        };
        fields.close()?;
        Ok(Self { version, cluster_id, from, peer_info, verdict })
    }
}

/// The caller's membership status, as known to this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallerStanding {
    /// A current member.
    Member,
    /// A removed member.
    Removed,
    /// Not a known member.
    Unknown,
}

/// Decides on `hello` for member `me` of `cluster_id`, given the caller's `standing`. `admits` is
/// called only for current members, since it may persist the caller's identity.
pub fn judge(
    hello: &Hello,
    me: NodeId,
    cluster_id: u64,
    standing: CallerStanding,
    admits: impl FnOnce(NodeId, PeerInfo) -> Admission,
) -> HandshakeResult {
    if hello.cluster_id != cluster_id {
        HandshakeResult::WrongCluster
    } else if hello.to != me {
        HandshakeResult::WrongTarget
    } else {
        match standing {
            CallerStanding::Unknown => HandshakeResult::UnknownSender,
            CallerStanding::Removed => HandshakeResult::Removed,
            CallerStanding::Member => match admits(hello.from, hello.peer_info) {
                Admission::Admitted => HandshakeResult::Accepted,
                Admission::OtherDirectory => HandshakeResult::OtherDirectory,
                Admission::Unavailable => HandshakeResult::Unavailable,
            },
        }
    }
}

/// Decodes a JSON handshake of this version.
#[cfg(feature = "http")]
fn of_json<T: DeserializeOwned>(json: &[u8]) -> Result<T, HandshakeError> {
    #[derive(Deserialize)]
    struct Opening {
        version: u16,
        cluster_id: u64,
        from: u64,
    }
    let Opening { version, cluster_id, from } =
        serde_json::from_slice(json).map_err(|_| HandshakeError::Json)?;
    if version != PROTOCOL_VERSION {
        return Err(HandshakeError::Version { version, cluster_id, from });
    }
    serde_json::from_slice(json).map_err(|_| HandshakeError::Json)
}

fn opening(version: u16, cluster_id: u64, from: NodeId, peer_info: PeerInfo) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&version.to_le_bytes());
    bytes.extend_from_slice(&cluster_id.to_le_bytes());
    bytes.extend_from_slice(&from.0.to_le_bytes());
    bytes.extend_from_slice(&peer_info.directory.0.to_le_bytes());
    bytes.push(peer_info.command_version);
    bytes
}

/// The rest of a handshake, and its whole length for errors.
struct Fields<'a> {
    rest: &'a [u8],
    length: usize,
}

impl<'a> Fields<'a> {
    fn open(bytes: &'a [u8]) -> Result<Self, HandshakeError> {
        let rest = bytes.strip_prefix(&MAGIC).ok_or(HandshakeError::Magic)?;
        Ok(Self { rest, length: bytes.len() })
    }

    /// Reads the prefix that is the same in every version.
    fn opening(&mut self) -> Result<(u16, u64, NodeId), HandshakeError> {
        let version = u16::from_le_bytes(self.take()?);
        let cluster_id = u64::from_le_bytes(self.take()?);
        let from = u64::from_le_bytes(self.take()?);
        if version == PROTOCOL_VERSION {
            Ok((version, cluster_id, NodeId(from)))
        } else {
            Err(HandshakeError::Version { version, cluster_id, from })
        }
    }

    fn peer_info(&mut self) -> Result<PeerInfo, HandshakeError> {
        let directory = DirectoryId(u64::from_le_bytes(self.take()?));
        let [command_version] = self.take()?;
        Ok(PeerInfo { directory, command_version })
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], HandshakeError> {
        let (field, rest) =
            self.rest.split_first_chunk().ok_or(HandshakeError::Length(self.length))?;
        self.rest = rest;
        Ok(*field)
    }

    /// Reads a string with a two-byte length.
    fn text(&mut self) -> Result<String, HandshakeError> {
        let length = usize::from(u16::from_le_bytes(self.take()?));
        let (text, rest) =
            self.rest.split_at_checked(length).ok_or(HandshakeError::Length(self.length))?;
        self.rest = rest;
        String::from_utf8(text.to_vec()).map_err(|_| HandshakeError::Address)
    }

    fn close(self) -> Result<(), HandshakeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(HandshakeError::Length(self.length)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER_INFO: PeerInfo = PeerInfo { directory: DirectoryId(0xd1), command_version: 3 };

    fn hello() -> Hello {
        Hello {
            version: PROTOCOL_VERSION,
            cluster_id: 0xfeed,
            from: NodeId(1),
            peer_info: PEER_INFO,
            to: NodeId(2),
            lane: Lane::Bulk,
            address: "two:2380".into(),
        }
    }

    #[test]
    fn both_sides_read_what_the_other_wrote() {
        for lane in [Lane::Urgent, Lane::Bulk] {
            let hello = Hello { lane, ..hello() };
            assert_eq!(Hello::decode(&hello.encode()), Ok(hello));
        }
        for verdict in [
            HandshakeResult::Accepted,
            HandshakeResult::WrongCluster,
            HandshakeResult::WrongTarget,
            HandshakeResult::UnknownSender,
            HandshakeResult::WrongVersion,
            HandshakeResult::OtherDirectory,
            HandshakeResult::Unavailable,
            HandshakeResult::Told,
            HandshakeResult::WrongCertificate,
            HandshakeResult::Removed,
        ] {
            let version = PROTOCOL_VERSION;
            let cluster_id = 1;
            let from = NodeId(2);
            let peer_info = PEER_INFO;
            let welcome = Welcome { version, cluster_id, from, peer_info, verdict };
            assert_eq!(Welcome::decode(&welcome.encode()), Ok(welcome));
        }
    }

    #[test]
    fn a_question_says_who_asks() {
        let damaged = Damaged { cluster_id: 3, member: NodeId(4), directory: DirectoryId(5) };
        for asks in [None, Some(damaged)] {
            let question = Hello::decode(&Hello::question(asks).encode()).unwrap();
            assert!(question.is_question());
            assert_eq!(question.damaged(), asks);
        }
        assert!(!hello().is_question());
    }

    #[test]
    fn every_other_length_is_refused() {
        let good = hello().encode();
        for length in 0..good.len() {
            assert!(Hello::decode(&good[..length]).is_err());
        }
        let longer = [good, vec![0]].concat();
        assert_eq!(Hello::decode(&longer), Err(HandshakeError::Length(longer.len())));
    }

    #[test]
    fn each_thing_that_does_not_fit_has_its_verdict() {
        let admits = |_, peer_info: PeerInfo| match peer_info.directory {
            DirectoryId(0xd1) => Admission::Admitted,
            DirectoryId(0) => Admission::Unavailable,
            DirectoryId(_) => Admission::OtherDirectory,
        };
        let judge = |hello: Hello| {
            let standing = match hello.from {
                NodeId(1) => CallerStanding::Member,
                NodeId(8) => CallerStanding::Removed,
                NodeId(_) => CallerStanding::Unknown,
            };
            judge(&hello, NodeId(2), 0xfeed, standing, admits)
        };
        assert_eq!(judge(hello()), HandshakeResult::Accepted);
        assert_eq!(judge(Hello { cluster_id: 1, ..hello() }), HandshakeResult::WrongCluster);
        assert_eq!(judge(Hello { to: NodeId(3), ..hello() }), HandshakeResult::WrongTarget);
        assert_eq!(judge(Hello { from: NodeId(7), ..hello() }), HandshakeResult::UnknownSender);
        assert_eq!(judge(Hello { from: NodeId(8), ..hello() }), HandshakeResult::Removed);
        let peer_info = PeerInfo { directory: DirectoryId(0xd2), ..PEER_INFO };
        assert_eq!(judge(Hello { peer_info, ..hello() }), HandshakeResult::OtherDirectory);
        let peer_info = PeerInfo { directory: DirectoryId(0), ..PEER_INFO };
        assert_eq!(judge(Hello { peer_info, ..hello() }), HandshakeResult::Unavailable);
    }

    #[test]
    fn another_version_is_told_whatever_stands_behind_its_opening() {
        let version = PROTOCOL_VERSION + 1;
        let mut bytes = Hello { version, ..hello() }.encode();
        for length in [26, bytes.len(), bytes.len() + 9] {
            bytes.resize(length, 0);
            let expected = HandshakeError::Version { version, cluster_id: 0xfeed, from: 1 };
            assert_eq!(Hello::decode(&bytes), Err(expected));
            assert_eq!(Welcome::decode(&bytes), Err(expected));
        }
    }
}
