//! The payload of a log entry: a program's command unchanged, or a library command after [`MARK`].
//! A program's command that begins with the mark is wrapped, so any bytes are a valid command.

use std::borrow::Cow;

use bytes::Bytes;
use quorate_node::CommandPort;

use crate::{
    RequestId,
    codec::{Decoder, Encoder},
    replicated::{Change, Records},
};

/// The version of the library's commands. Members of version 1 know none, so a leader appends none
/// until all members announce this version.
pub(crate) const VERSION: u8 = 2;
/// The version of the changes for demotion, witnesses, and the members and removal of groups. Only
/// a program's call proposes one, so a cluster can return to version 2 until then.
pub(crate) const PLACING_VERSION: u8 = 3;
/// The version of placement epochs, and of the recovery of one group. Only a program's call, or a
/// member with a factory, proposes such a change.
pub(crate) const EPOCHS_VERSION: u8 = 4;
/// The version of replicas with ids of their own, and of many ticks in one entry. The same holds.
pub(crate) const LINEAGE_VERSION: u8 = 5;
/// The version of recoveries that hold a group before they switch it. The same holds.
pub(crate) const RESTORES_VERSION: u8 = 6;
/// The version of programs' versions, and of the other formats that release 0.5.0 cannot read.
pub(crate) const DEPLOYS_VERSION: u8 = 7;
/// The version of the members that drop no field of a command, and of groups with a base. Only a
/// program's call in a forced or restored cluster proposes an entry that needs it.
pub(crate) const NAMES_VERSION: u8 = 8;
pub(crate) const NEWEST_VERSION: u8 = NAMES_VERSION;

/// The prefix of library commands. It is random, so that no command logged by a release without
/// them begins with it.
const MARK: &[u8; 16] = b"\xff\x71\x9c\x0e\xd3\x5a\x41\xb7\x86\x2f\xe4\x1d\x68\xc5\x93\x3b";

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command<'a> {
    /// A program's command.
    Plain(&'a [u8]),
    /// A program's command in a session.
    Once(RequestId, &'a [u8]),
    /// Opens a session that expires after `ticks` idle ticks.
    OpenSession {
        id: u64,
        ticks: u64,
    },
    CloseSession(u64),
    /// At least a second has passed on a leader's clock.
    Tick,
    /// At least `count` seconds have passed since the entries up to `after` were applied.
    Ticks {
        count: u64,
        after: u64,
    },
    /// Every member hashes its state.
    Hash,
    /// Changes the records, after replacing them with these if they belong to another cluster.
    Change(Box<Records>, Change),
    /// Raises the group's version to this one, unless it is higher.
    Raise(u32),
}

/// Encodes a program's command for the log.
pub(crate) fn plain(command: &[u8]) -> Cow<'_, [u8]> {
    if command.starts_with(MARK) { Command::Plain(command).encode().into() } else { command.into() }
}

/// The port through which the node learns which command version an entry needs.
pub(crate) fn port() -> CommandPort {
    let version_of = |entry: &Bytes| match entry.strip_prefix(MARK) {
        None => Some(0),
        Some([version, ..]) if *version > NEWEST_VERSION => Some(*version),
        Some(_) => Command::decode(entry).map(|command| command.version()),
    };
    let is_for_witnesses =
        |entry: &Bytes| matches!(Command::decode(entry), Some(Command::Change(..)));
    CommandPort { newest: NEWEST_VERSION, version_of, is_for_witnesses }
}

impl<'a> Command<'a> {
    /// An entry without effect, which every release with sessions applies. No session has the id 0.
    pub(crate) const NOTHING: Self = Self::CloseSession(0);

    pub(crate) fn version(&self) -> u8 {
        if let Self::Change(_, change) = self {
            change.version()
        } else if matches!(self, Self::Ticks { .. }) {
            LINEAGE_VERSION
        } else if matches!(self, Self::Raise(_)) {
            DEPLOYS_VERSION
        } else {
            VERSION
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        Encoder::collect(|to| {
            to.raw(MARK).u8(self.version());
            match self {
                Self::Plain(command) => to.u8(0).raw(command),
                Self::Once(request, command) => {
                    to.u8(1).u64(request.session).u64(request.sequence).raw(command)
                }
                Self::OpenSession { id, ticks } => to.u8(2).u64(*id).u64(*ticks),
                Self::CloseSession(id) => to.u8(3).u64(*id),
                Self::Tick => to.u8(4),
                Self::Hash => to.u8(5),
                Self::Change(seed, change) => change.encode(seed.encode(to.u8(6))),
                Self::Ticks { count, after } => to.u8(7).u64(*count).u64(*after),
                Self::Raise(version) => to.u8(8).u64((*version).into()),
            }
        })
    }

    pub(crate) fn decode(entry: &'a [u8]) -> Option<Self> {
        let Some(own) = entry.strip_prefix(MARK) else { return Some(Self::Plain(entry)) };
        let (version, fields) = own.split_first()?;
        Decoder::whole(fields, |from| {
            Some(match from.u8()? {
                0 => Self::Plain(from.rest()),
                1 => {
                    let request = RequestId { session: from.u64()?, sequence: from.u64()? };
                    Self::Once(request, from.rest())
                }
                2 => Self::OpenSession { id: from.u64()?, ticks: from.u64()? },
                3 => Self::CloseSession(from.u64()?),
                4 => Self::Tick,
                5 => Self::Hash,
                6 => Self::Change(Records::decode(from)?.into(), Change::decode(from)?),
                7 => Self::Ticks { count: from.u64()?, after: from.u64()? },
                8 => Self::Raise(from.version()?),
                _ => return None,
            })
        })
        .filter(|command| command.version() == *version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_programs_command_that_looks_like_the_librarys_stays_the_programs() {
        let lookalike = Command::Tick.encode();
        assert_eq!(Command::decode(&plain(&lookalike)), Some(Command::Plain(&lookalike)));
        assert_eq!(*plain(b"set"), *b"set");
    }

    #[test]
    fn only_whole_commands_have_a_version() {
        let version_of = |entry: &[u8]| (port().version_of)(&Bytes::copy_from_slice(entry));
        let entry = Command::Change(Box::default(), Change::Promote(3)).encode();
        assert_eq!(version_of(&entry), Some(VERSION));
        for length in MARK.len()..entry.len() {
            assert_eq!(version_of(&entry[..length]), None, "{length}");
        }
        let demotion = Command::Change(Box::default(), Change::Demote(3)).encode();
        assert_eq!(version_of(&demotion), Some(PLACING_VERSION));
        let fact = Change::Group(7, crate::replicated::GroupChange::Settle(2));
        let fact = Command::Change(Box::default(), fact).encode();
        assert_eq!(version_of(&fact), Some(EPOCHS_VERSION));
        assert_eq!(version_of(&Command::Raise(1).encode()), Some(DEPLOYS_VERSION));
        assert_eq!(version_of(&[&MARK[..], &[9, 9]].concat()), Some(9));
    }
}
