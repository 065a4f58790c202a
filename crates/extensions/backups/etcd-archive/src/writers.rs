//! The empty objects in `H/writers/`, by which two clusters with the same data notice each other.
//!
//! A term has one leader, so a second claim of a term comes from a copy of the cluster, and so does
//! the claim of a term that the cluster has not reached. One listing shows all that a leader checks.

use bytes::Bytes;
use quorate_archive_target::{Target, list_all};

use crate::Error;

/// The first word in the name of a [`RecordKind::Creation`] record.
const CREATION_PREFIX: &str = "at";
/// The first word in the name of a [`RecordKind::Host`] record.
const HOST_PREFIX: &str = "on";

/// The member that writes, as far as a history's ownership depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Writer {
    /// The term in which it leads, if it does.
    pub leading_term: Option<u64>,
    /// Its data directory; `None` if the file system cannot tell that from a copy.
    pub directory: Option<DirectoryIncarnation>,
    /// The history that its cluster's replicated state names.
    pub promised: Option<String>,
}

/// One incarnation of a data directory: the original, or one of its copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryIncarnation {
    /// The directory's id, which its copies share.
    pub id: u64,
    /// A number from the file system that a restart or a rename keeps, and a copy of files does not.
    pub creation_stamp: u64,
    /// A number for the machine and the member's name, which a clone of its disk does not keep.
    pub host: u32,
    /// A number for the member's peer URLs.
    pub address: u32,
    /// Whether it is its cluster's only voter. Only then can a clone run at another address, since
    /// members look for each other at the stored ones. Among several, the member has moved.
    pub is_alone: bool,
}

/// The end of the part of a history that two clusters have in common.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ForkPoint {
    pub(crate) index: u64,
    /// The empty segments at that index are common up to this time.
    pub(crate) time_ms: u64,
}

/// A leader's announcement that it writes to a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) term: u64,
    /// Random for each process.
    pub(crate) token: u32,
    /// The history's end when the leader found it.
    pub(crate) from: ForkPoint,
}

/// The property of a data directory that a record names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecordKind {
    /// Its [creation stamp](DirectoryIncarnation::creation_stamp).
    Creation,
    /// Its host in the high 32 bits, and its address in the low ones.
    Host,
}

/// An object that binds a data directory's id to one property of its incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DirectoryRecord {
    kind: RecordKind,
    id: u64,
    value: u64,
}

/// A listing of the folder.
#[derive(Debug, Default)]
pub(crate) struct Writers {
    pub(crate) claims: Vec<Claim>,
    directories: Vec<DirectoryRecord>,
    /// The earliest fork. Nothing continues a history that has one.
    pub(crate) fork: Option<ForkPoint>,
}

impl Writers {
    /// Lists the folder without the claims before `term`.
    pub(crate) fn read(target: &dyn Target, history: &str, term: u64) -> Result<Self, Error> {
        let folder = folder(history);
        let mut writers = Self::default();
        for name in list_all(target, &folder, &format!("{folder}{term:020}"))? {
            writers.add(name.strip_prefix(&folder).unwrap_or_default());
        }
        Ok(writers)
    }

    /// Unknown names are ignored.
    fn add(&mut self, name: &str) -> Option<()> {
        match *name.split('-').collect::<Vec<_>>() {
            [CREATION_PREFIX, id, value] => {
                self.directories.push(DirectoryRecord::parse(RecordKind::Creation, id, value)?);
            }
            [HOST_PREFIX, id, value] => {
                self.directories.push(DirectoryRecord::parse(RecordKind::Host, id, value)?);
            }
            ["fork", index, time_ms] => {
                let point = ForkPoint::parse(index, time_ms)?;
                self.fork = Some(self.fork.map_or(point, |known| known.min(point)));
            }
            [term, token, index, time_ms] => self.claims.push(Claim {
                term: term.parse().ok()?,
                token: u32::from_str_radix(token, 16).ok()?,
                from: ForkPoint::parse(index, time_ms)?,
            }),
            _ => {}
        }
        Some(())
    }

    /// Whether the history knows this directory only as another incarnation.
    pub(crate) fn is_copy(&self, directory: Option<DirectoryIncarnation>) -> bool {
        let may_move = directory.is_some_and(|it| !it.is_alone);
        DirectoryRecord::all_of(directory).any(|own| {
            let ignored_bits = if own.kind == RecordKind::Host && may_move { u32::BITS } else { 0 };
            let mut values = self.known_values(own).peekable();
            values.peek().is_some()
                && values.all(|it| it >> ignored_bits != own.value >> ignored_bits)
        })
    }

    /// The values that the history has for the directory and the kind of `own`.
    fn known_values(&self, own: DirectoryRecord) -> impl Iterator<Item = u64> {
        let known =
            self.directories.iter().filter(move |it| it.kind == own.kind && it.id == own.id);
        known.map(|it| it.value)
    }

    /// Records a directory that the history does not know.
    pub(crate) fn register(
        &self,
        target: &dyn Target,
        history: &str,
        directory: Option<DirectoryIncarnation>,
    ) -> Result<(), Error> {
        DirectoryRecord::all_of(directory)
            .filter(|own| self.known_values(*own).next().is_none())
            .try_for_each(|own| own.put(target, history))
    }

    /// The same for a leader, and its new address. Its election shows that the cluster has accepted
    /// that address, whereas a follower may be a clone that no member talks to.
    pub(crate) fn register_leader(
        &self,
        target: &dyn Target,
        history: &str,
        directory: Option<DirectoryIncarnation>,
    ) -> Result<(), Error> {
        let original = directory.filter(|_| !self.is_copy(directory));
        DirectoryRecord::all_of(original)
            .filter(|own| !self.directories.contains(own))
            .try_for_each(|own| own.put(target, history))
    }
}

impl DirectoryRecord {
    /// The records that describe a directory, one of each kind.
    fn all_of(directory: Option<DirectoryIncarnation>) -> impl Iterator<Item = Self> {
        directory.into_iter().flat_map(|it| {
            let place = (u64::from(it.host) << u32::BITS) | u64::from(it.address);
            [
                Self { kind: RecordKind::Creation, id: it.id, value: it.creation_stamp },
                Self { kind: RecordKind::Host, id: it.id, value: place },
            ]
        })
    }

    fn parse(kind: RecordKind, id: &str, value: &str) -> Option<Self> {
        let hex = |text| u64::from_str_radix(text, 16).ok();
        Some(Self { kind, id: hex(id)?, value: hex(value)? })
    }

    fn put(self, target: &dyn Target, history: &str) -> Result<(), Error> {
        let Self { kind, id, value } = self;
        let prefix = match kind {
            RecordKind::Creation => CREATION_PREFIX,
            RecordKind::Host => HOST_PREFIX,
        };
        put(target, history, &format!("{prefix}-{id:016x}-{value:016x}"))
    }
}

impl ForkPoint {
    fn parse(index: &str, time_ms: &str) -> Option<Self> {
        Some(Self { index: index.parse().ok()?, time_ms: time_ms.parse().ok()? })
    }

    /// Ends the history at this point.
    pub(crate) fn mark(self, target: &dyn Target, history: &str) -> Result<(), Error> {
        put(target, history, &format!("fork-{:020}-{:013}", self.index, self.time_ms))
    }
}

impl Claim {
    pub(crate) fn put(self, target: &dyn Target, history: &str) -> Result<(), Error> {
        let Self { term, token, from: ForkPoint { index, time_ms } } = self;
        put(target, history, &format!("{term:020}-{token:08x}-{index}-{time_ms}"))
    }
}

fn folder(history: &str) -> String {
    format!("{history}/writers/")
}

fn put(target: &dyn Target, history: &str, name: &str) -> Result<(), Error> {
    Ok(target.put(&format!("{}{name}", folder(history)), Bytes::new())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_on_another_host_is_a_copy_once_its_own_is_recorded() {
        let home = tempfile::tempdir().unwrap();
        let target = quorate_archive_target::Directory::new(home.path().into());
        let read = || Writers::read(&target, "h", 0).unwrap();
        let own =
            DirectoryIncarnation { id: 1, creation_stamp: 2, host: 3, address: 6, is_alone: false };
        let clone = Some(DirectoryIncarnation { host: 4, ..own });
        put(&target, "h", "at-1-2").unwrap();
        assert!(!read().is_copy(clone), "release 0.3.0 recorded no host");
        read().register(&target, "h", Some(own)).unwrap();
        read().register(&target, "h", clone).unwrap();
        assert!(read().is_copy(clone) && !read().is_copy(Some(own)));
        assert!(!read().is_copy(Some(DirectoryIncarnation {
            id: 9,
            creation_stamp: 5,
            host: 4,
            ..own
        })));

        let moved = DirectoryIncarnation { address: 7, ..own };
        assert!(!read().is_copy(Some(moved)), "one of several members may change its address");
        assert!(read().is_copy(Some(DirectoryIncarnation { creation_stamp: 5, ..moved })));
        assert!(read().is_copy(Some(DirectoryIncarnation { is_alone: true, ..moved })));
        assert!(!read().is_copy(Some(DirectoryIncarnation { is_alone: true, ..own })));

        let left_alone = Some(DirectoryIncarnation { is_alone: true, ..moved });
        read().register(&target, "h", Some(moved)).unwrap();
        read().register_leader(&target, "h", left_alone).unwrap();
        assert!(read().is_copy(left_alone));
        read().register_leader(&target, "h", Some(moved)).unwrap();
        assert!(!read().is_copy(left_alone), "it has led others at that address");
    }
}
