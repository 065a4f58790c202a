//! The peer and client addresses of members.
//!
//! Membership itself is in Raft's configuration entries. An address is recorded here before its
//! member is added, so that all peers can reach the member from the start.
//!
//! Clients do not see these records in the key space, and they do not bump the revision.

use std::ops::Bound;

use bytes::Bytes;
use prost::Message as _;
use quorate_engine::{Direction, Staged, View};

use crate::{
    Error, lease,
    schema::{self, MEMBER_INFO},
};

/// The group's record of one member.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MemberInfo {
    /// The member's id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Its peer URLs; empty: those of the initial cluster configuration.
    #[prost(string, repeated, tag = "2")]
    pub peer_urls: Vec<String>,
    /// The attributes that it publishes once it has started.
    #[prost(message, optional, tag = "3")]
    pub attributes: Option<MemberAttributes>,
    /// It was added as a voter, and is promoted once it has caught up with the leader.
    #[prost(bool, tag = "4")]
    pub votes_when_ready: bool,
    /// It was removed: all other fields are cleared, and later updates are ignored.
    #[prost(bool, tag = "5")]
    pub is_gone: bool,
    /// It was removed, and a new cluster was forced from its directory: this lifts the removal.
    #[prost(bool, tag = "6")]
    pub is_back: bool,
}

/// The attributes that a member publishes.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MemberAttributes {
    /// Its human-readable name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its client URLs.
    #[prost(string, repeated, tag = "2")]
    pub client_urls: Vec<String>,
}

/// Records the fields that are set in `said`, and keeps the rest. Returns whether anything changed.
pub(crate) fn note(staged: &mut Staged, said: &MemberInfo) -> Result<bool, Error> {
    let key = Bytes::copy_from_slice(&said.id.to_be_bytes());
    let before = staged.get(MEMBER_INFO, &key)?;
    let before = before.map(|value| parse(&key, &value)).transpose()?;
    let known = before.clone().filter(|known| !(known.is_gone && said.is_back)).unwrap_or_default();
    if known.is_gone {
        return Ok(false);
    }
    let has_urls = !said.peer_urls.is_empty();
    let gone = MemberInfo { id: said.id, is_gone: true, ..MemberInfo::default() };
    let now = if said.is_gone {
        gone
    } else {
        MemberInfo {
            id: said.id,
            peer_urls: if has_urls { said.peer_urls.clone() } else { known.peer_urls },
            attributes: said.attributes.clone().or(known.attributes),
            votes_when_ready: said.votes_when_ready || known.votes_when_ready,
            is_gone: false,
            is_back: false,
        }
    };
    let is_new = before.as_ref() != Some(&now);
    if is_new {
        staged.put(MEMBER_INFO, key, now.encode_to_vec());
    }
    Ok(is_new)
}

/// Whether `member` was removed.
pub(crate) fn is_gone(staged: &Staged, member: u64) -> Result<bool, Error> {
    let key = member.to_be_bytes();
    let known = staged.get(MEMBER_INFO, &key)?.map(|value| parse(&key, &value)).transpose()?;
    Ok(known.is_some_and(|known| known.is_gone))
}

/// All records, by ascending member.
pub(crate) fn all(view: &dyn View) -> Result<Vec<MemberInfo>, Error> {
    let mut members = Ok(Vec::new());
    let everything = (Bound::Unbounded, Bound::Unbounded);
    view.scan(MEMBER_INFO, everything, Direction::Forward, &mut |key, value| {
        lease::push(&mut members, parse(key, value))
    })?;
    members
}

fn parse(key: &[u8], value: &[u8]) -> Result<MemberInfo, Error> {
    let read = MemberInfo::decode(value).ok();
    let read = read.filter(|info| info.id.to_be_bytes() == key);
    read.ok_or_else(|| schema::malformed(MEMBER_INFO, "entry", key))
}
