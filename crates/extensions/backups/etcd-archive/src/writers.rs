//! The empty objects in `H/writers/`, by which two clusters with the same data notice each other.
//!
//! A term has one leader, so a second claim of a term comes from a copy of the cluster, and so does
//! the claim of a term that the cluster has not reached. One listing shows all that a leader checks.

use bytes::Bytes;
use quorate_archive_target::{Target, list_all};

use crate::Error;

/// The member that writes, as far as a history's ownership depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Writer {
    /// The term in which it leads, if it does.
    pub leading_term: Option<u64>,
    /// Its data directory; `None` if the file system cannot tell that from a copy.
    pub directory: Option<DirectoryBirth>,
    /// The history that its cluster's replicated state names.
    pub promised: Option<String>,
}

/// One instance of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryBirth {
    /// The directory's id, which its copies share.
    pub id: u64,
    /// A number from the file system that a restart or a rename keeps, and a copy of files does not.
    pub birth: u64,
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

/// A listing of the folder.
#[derive(Debug, Default)]
pub(crate) struct Writers {
    pub(crate) claims: Vec<Claim>,
    /// The directories' ids, each with its birth, and then each with its host.
    directories: [Vec<(u64, u64)>; 2],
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
            [kind @ ("at" | "on"), id, number] => {
                let [id, number] = [id, number].map(|it| u64::from_str_radix(it, 16).ok());
                let [births, hosts] = &mut self.directories;
                if kind == "at" { births } else { hosts }.push((id?, number?));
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

    /// Whether the history knows this directory only as another instance.
    pub(crate) fn is_copy(&self, directory: Option<DirectoryBirth>) -> bool {
        let may_move = directory.is_some_and(|it| !it.is_alone);
        self.facts(directory).any(|(kind, known, (id, own))| {
            let address_bits = if kind == "on" && may_move { u32::BITS } else { 0 };
            let mut numbers = known.iter().filter(|it| it.0 == id).map(|it| it.1).peekable();
            numbers.peek().is_some() && numbers.all(|it| it >> address_bits != own >> address_bits)
        })
    }

    /// For the birth and for the host: the word in their names, the records, and this directory's.
    fn facts(
        &self,
        own: Option<DirectoryBirth>,
    ) -> impl Iterator<Item = (&str, &Vec<(u64, u64)>, (u64, u64))> {
        let [births, hosts] = &self.directories;
        own.into_iter().flat_map(move |it| {
            let place = (u64::from(it.host) << u32::BITS) | u64::from(it.address);
            [("at", births, (it.id, it.birth)), ("on", hosts, (it.id, place))]
        })
    }

    /// Records a directory that the history does not know.
    pub(crate) fn register(
        &self,
        target: &dyn Target,
        history: &str,
        directory: Option<DirectoryBirth>,
    ) -> Result<(), Error> {
        let mut new =
            self.facts(directory).filter(|(_, known, own)| known.iter().all(|it| it.0 != own.0));
        new.try_for_each(|(kind, _, own)| put_fact(target, history, kind, own))
    }

    /// The same for a leader, and its new address. Its election shows that the cluster has accepted
    /// that address, whereas a follower may be a clone that no member talks to.
    pub(crate) fn register_leader(
        &self,
        target: &dyn Target,
        history: &str,
        directory: Option<DirectoryBirth>,
    ) -> Result<(), Error> {
        let original = directory.filter(|_| !self.is_copy(directory));
        let mut new = self.facts(original).filter(|(_, known, own)| !known.contains(own));
        new.try_for_each(|(kind, _, own)| put_fact(target, history, kind, own))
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

fn put_fact(target: &dyn Target, history: &str, kind: &str, fact: (u64, u64)) -> Result<(), Error> {
    let (id, number) = fact;
    put(target, history, &format!("{kind}-{id:016x}-{number:016x}"))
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
        let own = DirectoryBirth { id: 1, birth: 2, host: 3, address: 6, is_alone: false };
        let clone = Some(DirectoryBirth { host: 4, ..own });
        put(&target, "h", "at-1-2").unwrap();
        assert!(!read().is_copy(clone), "release 0.3.0 recorded no host");
        read().register(&target, "h", Some(own)).unwrap();
        read().register(&target, "h", clone).unwrap();
        assert!(read().is_copy(clone) && !read().is_copy(Some(own)));
        assert!(!read().is_copy(Some(DirectoryBirth { id: 9, birth: 5, host: 4, ..own })));

        let moved = DirectoryBirth { address: 7, ..own };
        assert!(!read().is_copy(Some(moved)), "one of several members may change its address");
        assert!(read().is_copy(Some(DirectoryBirth { birth: 5, ..moved })));
        assert!(read().is_copy(Some(DirectoryBirth { is_alone: true, ..moved })));
        assert!(!read().is_copy(Some(DirectoryBirth { is_alone: true, ..own })));

        let left_alone = Some(DirectoryBirth { is_alone: true, ..moved });
        read().register(&target, "h", Some(moved)).unwrap();
        read().register_leader(&target, "h", left_alone).unwrap();
        assert!(read().is_copy(left_alone));
        read().register_leader(&target, "h", Some(moved)).unwrap();
        assert!(!read().is_copy(left_alone), "it has led others at that address");
    }
}
