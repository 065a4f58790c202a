//! Admits a peer only from the data directory with which it was first seen.
//!
//! A member whose directory was replaced has forgotten its votes and acknowledgements, so peers
//! reject it. First contacts are stored in [`members_file`]. A state machine may also replicate
//! them, so that a member knows the directory of a peer that it has never been connected to.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, Ordering::SeqCst},
    },
};

use parking_lot::Mutex;
use quorate_node::{DirectoryId, DirectoryMatch, PeerInfo, PeerRegistry};
use quorate_raft::NodeId;
use quorate_vfs::Vfs;

use crate::datadir::{DataDirError, members_file};

/// The cluster knows this member with another data directory.
#[derive(Debug, thiserror::Error)]
#[error(
    "member {member:x} has already been bootstrapped: {by} knows it from another data directory \
     than {dir}, which holds none of the member's votes and acknowledged entries. Put the \
     member's own data directory back as it was when the member last ran; an older copy will not \
     do. If it is lost, so is this member: `quorate ctl member replace {member:x}` puts a new one \
     in its place"
)]
pub struct AlreadyBootstrapped {
    member: u64,
    by: String,
    dir: String,
}

impl AlreadyBootstrapped {
    /// `by` names the peer or the group that knows the other directory.
    pub(crate) fn new(member: NodeId, by: String, data_dir: &Path) -> Self {
        Self { member: member.0, by, dir: data_dir.display().to_string() }
    }
}

/// The data directories of this member and of its peers. The Raft thread and the apply thread use
/// it, so no lock that they need is held during disk I/O.
#[derive(Debug)]
pub(crate) struct PeerAdmission {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    /// An injected bug: peers are admitted from any directory.
    admits_any_directory: bool,
    directory: DirectoryId,
    /// Never held during disk I/O.
    roster: Mutex<PeerRegistry>,
    /// The current members; `None` while they are the first ones.
    members: Mutex<Option<BTreeSet<NodeId>>>,
    /// Removed members, whose directories are no longer tracked.
    removed_peers: Mutex<BTreeSet<NodeId>>,
    /// Held while the file is written. Lock order: this, then `roster`.
    writing: Mutex<()>,
    /// A proposal of directories is in flight.
    proposing: AtomicBool,
    /// A peer reported that this member was removed.
    removed: AtomicBool,
    /// A command version that all members can apply, whether or not they were met.
    version_floor: AtomicU8,
}

impl PeerAdmission {
    /// `roster` is the content of the members file in `dir`.
    pub(crate) fn new(
        vfs: Arc<dyn Vfs>,
        dir: PathBuf,
        roster: PeerRegistry,
        admits_any_directory: bool,
    ) -> Self {
        Self {
            vfs,
            dir,
            admits_any_directory,
            directory: roster.own(),
            roster: Mutex::new(roster),
            members: Mutex::default(),
            removed_peers: Mutex::default(),
            version_floor: AtomicU8::new(0),
            writing: Mutex::default(),
            proposing: AtomicBool::default(),
            removed: AtomicBool::default(),
        }
    }

    /// The handshake of this member, which can apply commands up to `command_version`.
    pub(crate) fn peer_info(&self, command_version: u8) -> PeerInfo {
        PeerInfo { directory: self.directory, command_version }
    }

    /// Whether this directory has ever admitted a peer.
    pub(crate) fn has_met(&self) -> bool {
        self.roster.lock().met().next().is_some()
    }

    /// The peers whose directories are stored here.
    pub(crate) fn met(&self) -> Vec<(NodeId, PeerInfo)> {
        self.roster.lock().met().collect()
    }

    /// Whether `peer` is admitted. A first contact is durable when this returns, and
    /// `on_first_contact` has been called.
    pub(crate) fn admits(
        &self,
        peer: NodeId,
        peer_info: PeerInfo,
        on_first_contact: impl FnOnce(),
    ) -> Result<bool, DataDirError> {
        let judged = self.roster.lock().judge(peer, peer_info);
        self.verdict(judged).map_or_else(|| self.remember(peer, peer_info, on_first_contact), Ok)
    }

    /// Stores a first contact, one at a time; known peers are admitted meanwhile. Returns whether
    /// `peer` is admitted according to the roster afterwards.
    fn remember(
        &self,
        peer: NodeId,
        peer_info: PeerInfo,
        on_first_contact: impl FnOnce(),
    ) -> Result<bool, DataDirError> {
        let writing = self.writing.lock();
        let mut met = self.roster.lock().clone();
        if let Some(verdict) = self.verdict(met.judge(peer, peer_info)) {
            return Ok(verdict);
        }
        met.meet(peer, peer_info);
        met.forget(&self.removed_peers.lock());
        members_file::write(&*self.vfs, &self.dir, &met)?;
        let judged = {
            let mut roster = self.roster.lock();
            // `met` is not stored back: the group may have agreed on directories meanwhile.
            roster.meet(peer, peer_info);
            roster.judge(peer, peer_info)
        };
        drop(writing);
        on_first_contact();
        tracing::info!(
            peer = format!("{:x}", peer.0),
            directory = format!("{:x}", peer_info.directory.0),
            command_version = peer_info.command_version,
            "recorded a peer's data directory"
        );
        Ok(self.verdict(judged).unwrap_or_default())
    }

    /// Sets the current and the removed members.
    pub(crate) fn expect(&self, members: impl Iterator<Item = NodeId>, removed: &BTreeSet<NodeId>) {
        *self.members.lock() = Some(members.collect());
        self.removed_peers.lock().clone_from(removed);
        self.roster.lock().forget(removed);
    }

    /// Learns the directories that the group agreed on. Returns whether the group knows this member
    /// with another directory.
    pub(crate) fn learn(&self, agreed: impl IntoIterator<Item = (NodeId, DirectoryId)>) -> bool {
        self.roster.lock().learn(agreed)
    }

    /// The directories to propose. `None` while a proposal is in flight, until
    /// [`PeerAdmission::proposed`].
    pub(crate) fn to_propose(&self) -> Option<Vec<(NodeId, DirectoryId)>> {
        let unagreed = self.roster.lock().unagreed();
        let is_due = !unagreed.is_empty() && !self.proposing.swap(true, SeqCst);
        is_due.then_some(unagreed)
    }

    /// Reports that the proposal was answered.
    pub(crate) fn proposed(&self) {
        self.proposing.store(false, SeqCst);
    }

    pub(crate) fn knows(&self, member: NodeId, directory: DirectoryId) -> bool {
        self.roster.lock().knows(member, directory)
    }

    pub(crate) fn directory_of(&self, member: NodeId) -> Option<DirectoryId> {
        self.roster.lock().directory_of(member)
    }

    pub(crate) fn knows_any(&self, member: NodeId) -> bool {
        self.roster.lock().knows_any(member)
    }

    pub(crate) fn note_removed(&self) {
        self.removed.store(true, SeqCst);
    }

    pub(crate) fn was_removed(&self) -> bool {
        self.removed.load(SeqCst)
    }

    /// The newest command version that all members can apply, within this build's `versions`.
    /// `first` are the members with which this one began.
    pub(crate) fn command_version(&self, first: &BTreeSet<NodeId>, versions: (u8, u8)) -> u8 {
        let members = self.members.lock().clone().unwrap_or_else(|| first.clone());
        let (oldest, newest) = versions;
        let roster = self.roster.lock();
        // A later member learned the cluster's version before it joined, and may not have started
        // yet.
        let asked = members.iter().filter(|one| first.contains(one) || roster.has_met(**one));
        let floor = self.version_floor.load(SeqCst).max(oldest);
        roster.command_version(asked, newest).unwrap_or(floor).max(oldest)
    }

    /// Returns whether the floor has risen.
    pub(crate) fn raise_version_floor(&self, version: u8) -> bool {
        self.version_floor.fetch_max(version, SeqCst) < version
    }

    /// Whether a peer is admitted; `None` if it must be recorded first.
    fn verdict(&self, judged: DirectoryMatch) -> Option<bool> {
        match judged {
            DirectoryMatch::Known => Some(true),
            DirectoryMatch::Other => Some(self.admits_any_directory),
            DirectoryMatch::New => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{io, sync::OnceLock};

    use quorate_node::Admission;
    use quorate_vfs::{MemoryVfs, Open, VfsFile, VfsLock};

    use super::*;
    use crate::{
        Host,
        testing::{Process, TWO},
    };

    fn peer_info(directory: u64) -> PeerInfo {
        PeerInfo { directory: DirectoryId(directory), command_version: 2 }
    }

    /// Recording such a peer would keep every other member from proposing.
    #[test]
    fn peer_below_the_oldest_command_version_is_refused() {
        let process = Process::new();
        let host = &process.replica.host;
        let peer_info = PeerInfo { command_version: 0, ..peer_info(5) };
        assert_eq!(host.admits(TWO, peer_info), Admission::Unavailable);
        assert_eq!(host.admission.roster.lock().judge(TWO, peer_info), DirectoryMatch::New);
    }

    /// A disk that records, at each call, whether the host's roster is unlocked.
    #[derive(Debug, Default)]
    struct ProbingVfs {
        disk: MemoryVfs,
        asked: OnceLock<Arc<Host>>,
        answers: Mutex<Vec<bool>>,
    }

    impl ProbingVfs {
        fn ask(&self) -> &MemoryVfs {
            if let Some(host) = self.asked.get() {
                self.answers.lock().push(host.admission.roster.try_lock().is_some());
            }
            &self.disk
        }
    }

    impl Vfs for ProbingVfs {
        fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
            self.ask().open(path, open)
        }

        fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
            self.ask().create_dir_all(dir)
        }

        fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
            self.ask().list(dir)
        }

        fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
            self.ask().rename(from, to)
        }

        fn remove(&self, path: &Path) -> io::Result<()> {
            self.ask().remove(path)
        }

        fn sync_dir(&self, dir: &Path) -> io::Result<()> {
            self.ask().sync_dir(dir)
        }

        fn random(&self) -> io::Result<u64> {
            self.disk.random()
        }

        fn lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
            self.disk.lock(path)
        }
    }

    /// The Raft thread reports answered proposals, and must not wait for the disk.
    #[test]
    fn roster_is_unlocked_while_the_file_is_written() {
        let vfs = Arc::new(ProbingVfs::default());
        let process = Process::on(Arc::clone(&vfs) as _, Arc::new(vfs.disk.clone()));
        let host = &process.replica.host;
        vfs.asked.set(Arc::clone(host)).unwrap();
        assert_eq!(host.admits(TWO, peer_info(5)), Admission::Admitted);
        assert_eq!(*vfs.answers.lock(), [true; 3], "open, rename, sync");
        assert_eq!(host.admits(TWO, peer_info(5)), Admission::Admitted);
        assert_eq!(host.admits(TWO, peer_info(6)), Admission::OtherDirectory);
        assert_eq!(vfs.answers.lock().len(), 3, "it is written once");
        let admission = &host.admission;
        assert!(admission.to_propose().is_some() && admission.to_propose().is_none());
        admission.proposed();
        assert!(admission.to_propose().is_some());
    }
}
