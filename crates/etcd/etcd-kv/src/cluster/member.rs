//! The data directory that each member runs from, as agreed by the group. The first one proposed
//! for a member is kept: a member that returns with another directory has lost its durable state.
//!
//! Clients do not see these records, and they do not bump the revision.

use std::ops::Bound;

use bytes::{Buf, Bytes};
use quorate_engine::{Direction, Staged, View};

use crate::{
    Error, lease,
    schema::{self, MEMBER},
};

/// The version of the command that records directories.
const RECORD_VERSION: u8 = 2;
/// The largest record that is read before it is applied, in bytes: about 700 members.
const DIRECTORY_RECORD_BYTES_MAX: usize = 16 << 10;

/// The data directory of one member.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct MemberDirectory {
    /// The member's id.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// The random number generated for its directory at its first start.
    #[prost(fixed64, tag = "2")]
    pub directory: u64,
}

/// The content of [`Command::MemberDirectories`](crate::Command::MemberDirectories).
#[derive(Clone, PartialEq, prost::Message)]
pub struct MemberDirectories {
    /// The directories known to the proposer.
    #[prost(message, repeated, tag = "1")]
    pub members: Vec<MemberDirectory>,
}

impl MemberDirectories {
    /// The record in an encoded command, if it has the form and the size that members propose. A
    /// client's write is not decoded.
    pub fn of_command(bytes: &[u8]) -> Option<Self> {
        if bytes.first() != Some(&RECORD_VERSION) || bytes.len() > DIRECTORY_RECORD_BYTES_MAX {
            return None;
        }
        let Ok(crate::Command::MemberDirectories(record)) = crate::Command::decode(bytes) else {
            return None;
        };
        Some(record)
    }
}

/// Records the directories of members that had none. Returns whether there were any.
pub(crate) fn note(staged: &mut Staged, known: &MemberDirectories) -> Result<bool, Error> {
    let mut any = false;
    for MemberDirectory { member, directory } in &known.members {
        let key = Bytes::copy_from_slice(&member.to_be_bytes());
        if staged.get(MEMBER, &key)?.is_none() {
            staged.put(MEMBER, key, Bytes::copy_from_slice(&directory.to_be_bytes()));
            any = true;
        }
    }
    Ok(any)
}

/// All recorded directories, by ascending member.
pub(crate) fn all(view: &dyn View) -> Result<Vec<MemberDirectory>, Error> {
    let mut members = Ok(Vec::new());
    let everything = (Bound::Unbounded, Bound::Unbounded);
    view.scan(MEMBER, everything, Direction::Forward, &mut |key, value| {
        let parsed = parse(key, value).ok_or_else(|| schema::malformed(MEMBER, "entry", key));
        lease::push(&mut members, parsed)
    })?;
    members
}

fn parse(mut key: &[u8], mut value: &[u8]) -> Option<MemberDirectory> {
    let member = key.try_get_u64().ok()?;
    let directory = value.try_get_u64().ok()?;
    (key.is_empty() && value.is_empty()).then_some(MemberDirectory { member, directory })
}
