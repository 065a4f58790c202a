//! The first frame each way: who is who, before anything else is believed.
//!
//! The dialling side says [`Hello`]; the accepting side answers [`Welcome`] with its own numbers and a verdict, so that
//! both logs name both sides when they do not fit. Numbers are little endian.
//!
//! ```text
//! Hello    magic "QUORATEp" | version u16 | cluster u64 | from u64 | info | to u64 | lane u8 | address
//! Welcome  magic "QUORATEp" | version u16 | cluster u64 | from u64 | info | verdict u8
//! info     directory u64 | newest version of commands u8
//! address  length u16 | `host:port`
//! ```
//!
//! What stands before the info is the same in every version, so that sides of different versions can tell each other so.
//!
//! It proves nothing about who a peer is: that is the part of its certificate, under TLS.

use std::fmt;

use quorate_node::{Admission, DirectoryId, PeerInfo};
use quorate_raft::NodeId;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::Damaged;

/// The version of handshake and messages that this code speaks. A member speaks with its own version only.
pub const PROTOCOL_VERSION: u16 = 9;

/// Limit for a handshake frame: nobody unknown makes us allocate more.
pub const HANDSHAKE_BYTES_MAX: usize = 64 + ADDRESS_BYTES_MAX;

/// No address is longer, in bytes: a host name has 253 at most (RFC 1035, 2.3.4). A longer one is not told.
pub const ADDRESS_BYTES_MAX: usize = 260;

const MAGIC: [u8; 8] = *b"QUORATEp";

/// Which of the two connections between a pair this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Lane {
    /// Votes, heartbeats, reads: small, and never behind bulk.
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

/// What the dialling side says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Version of the peer protocol; both sides must speak the same.
    pub version: u16,
    /// Id of its cluster; members of another one are refused.
    pub cluster_id: u64,
    /// The sender's id.
    pub from: NodeId,
    /// What it says of itself.
    #[serde(rename = "card")]
    pub peer_info: PeerInfo,
    /// Whom it means to reach.
    pub to: NodeId,
    /// What the connection is for.
    pub lane: Lane,
    /// Where the sender listens, `host:port`: the other side may have been away when that changed. Empty: it does not say.
    pub address: String,
}

/// What the accepting side answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// Version of the peer protocol; both sides must speak the same.
    pub version: u16,
    /// Id of its cluster; members of another one are refused.
    pub cluster_id: u64,
    /// The sender's id.
    pub from: NodeId,
    /// What it says of itself.
    #[serde(rename = "card")]
    pub peer_info: PeerInfo,
    /// Whether it takes the connection.
    pub verdict: HandshakeResult,
}

/// Whether a connection is taken, and if not, why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HandshakeResult {
    /// Messages may follow.
    Accepted,
    /// The sides belong to different clusters.
    WrongCluster,
    /// The dialled address belongs to another member.
    WrongTarget,
    /// The caller is no member that is known here.
    UnknownSender,
    /// The sides speak different versions.
    WrongVersion,
    /// The caller's data directory is another one than that of the member whose id it says.
    OtherDirectory,
    /// Nobody is taken now: this member can't remember whom it meets.
    Unavailable,
    /// The caller is no member, and asked only who they are: one more frame tells.
    Told,
    /// The caller was a member, and is none any more.
    Removed,
    /// The caller's certificate does not let it speak as the member that it says to be.
    WrongCertificate,
}

impl fmt::Display for HandshakeResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Accepted => "accepted",
            Self::WrongCluster => "another cluster",
            Self::WrongTarget => "another member has that address",
            Self::UnknownSender => "the caller is no known member",
            Self::WrongVersion => "another version of the protocol",
            Self::OtherDirectory => "the caller is known with another data directory",
            Self::Unavailable => "the member can't write down whom it meets",
            Self::Told => "only the members were asked for",
            Self::Removed => "the caller was removed",
            Self::WrongCertificate => "the caller has no certificate that is bound to it",
        })
    }
}

/// A handshake frame that says nothing we understand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// Too short or too long.
    #[error("a handshake of {0} bytes")]
    Length(usize),
    /// It is no member of ours that speaks here.
    #[error("the handshake does not begin with this protocol's magic bytes")]
    Magic,
    /// It speaks another version; nothing behind its opening can be read.
    #[error(
        "member {from:x} of cluster {cluster_id:x} speaks version {version}, this one {PROTOCOL_VERSION}"
    )]
    Version {
        /// The version that the other side speaks.
        version: u16,
        /// The cluster that it says.
        cluster_id: u64,
        /// The id that it says.
        from: u64,
    },
    /// A number that stands for nothing.
    #[error("handshake field {field} is {value}")]
    Value {
        /// Name of the field.
        field: &'static str,
        /// The value found in it.
        value: u8,
    },
    /// JSON that is no handshake.
    #[error("a JSON handshake that says nothing we understand")]
    Json,
    /// An address that is no text.
    #[error("the handshake's address is no text")]
    Address,
}

impl Hello {
    /// What somebody says who is no member, yet or any more, and wants to know who they are. No member, directory or cluster has the number 0.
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

    /// What a store that is no member says before its question.
    pub(crate) fn store_question() -> Self {
        Self { lane: Lane::Bulk, ..Self::question(None) }
    }

    /// Whether it is a [question](Self::question).
    pub(crate) fn is_question(&self) -> bool {
        *self == Self::question(self.damaged())
    }

    /// Who asks, unless it is somebody who has never been a member.
    pub(crate) fn damaged(&self) -> Option<Damaged> {
        let (cluster_id, member, directory) =
            (self.cluster_id, self.from, self.peer_info.directory);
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

    /// Reads it back.
    ///
    /// # Errors
    /// Every input that [`Hello::encode`] does not write in this version is an error.
    pub fn decode(bytes: &[u8]) -> Result<Self, HandshakeError> {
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

    /// Reads it back.
    ///
    /// # Errors
    /// Every input that [`Welcome::encode`] does not write in this version is an error.
    pub fn decode(bytes: &[u8]) -> Result<Self, HandshakeError> {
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

/// What the caller is, as far as this member knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallerStanding {
    /// One of the members.
    Member,
    /// It was one.
    Removed,
    /// Not a known member.
    Unknown,
}

/// What a member that is `me` in `cluster_id`, knows the caller's `standing` and admits whom `admits` says answers to
/// `hello`. Only of members it is asked whether they are admitted: that may be remembered.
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

/// A handshake that was written as JSON, of this version.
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

    /// What is the same in every version.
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

    /// A length of two bytes, and so many.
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
            let (cluster_id, from, peer_info) = (1, NodeId(2), PEER_INFO);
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
