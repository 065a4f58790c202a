//! Who may be talked to: the members as they were first met, and nobody who came back from another data directory.
//!
//! The file `members` in the data directory holds the number of this directory and those of the members that it has met:
//!
//! ```text
//! quorate-members 1
//! me <member> <directory>
//! met <member> <directory> <newest version of commands, hexadecimal>
//! crc32c <of everything before this line>
//! ```
//!
//! Numbers are sixteen hexadecimal digits (the sum: eight). The file is written whole, under another name, and takes its
//! name when it is durable. It is there before the log holds anything, so a directory with a log and without it has lost it; and
//! nobody is met before the file `identity` is there, so a directory that has met others and lacks that one was used.
//!
//! What it knows itself a state machine may keep for the group; what the group agreed on it learns from there.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use anyhow::Context;
use parking_lot::Mutex;
use quorate_node::{Acquaintance, Admission, DirectoryId, MemberCard, NodeEvent, Roster};
use quorate_raft::NodeId;
use quorate_storage::vfs::{Open, Vfs};

use crate::{Host, HostConfig, bugs::Bug, format_version, host::RaftInput};

pub(crate) const FILE: &str = "members";
const VERSION: &str = "quorate-members 1";
/// Far more than the members of any group take.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// This directory speaks for a member that another one has spoken for.
#[derive(Debug, thiserror::Error)]
#[error(
    "member {member:x} has already been bootstrapped: {by} knows it from another data directory than {dir}, which \
     holds nothing of what the member has promised. Put the member's own data directory back as it was when the member \
     last ran; an older copy will not do. If it is lost, so is this member: `quorate ctl member replace {member:x}` puts a \
     new one in its place"
)]
pub struct AlreadyBootstrapped {
    member: u64,
    by: String,
    dir: String,
}

impl AlreadyBootstrapped {
    /// `by` knows the member from another directory.
    pub(crate) fn new(member: NodeId, by: String, config: &HostConfig) -> Self {
        Self { member: member.0, by, dir: config.data_dir.display().to_string() }
    }
}

/// What this member knows of the others' directories, and its own. The Raft thread and the apply thread ask it, so nothing that
/// they need is held while the disk is waited for.
#[derive(Debug)]
pub(crate) struct Door {
    directory: DirectoryId,
    /// Held for a look or a change, never for the disk.
    roster: Mutex<Roster>,
    /// Who the members are now, unless it is those of the beginning.
    members: Mutex<Option<BTreeSet<NodeId>>>,
    /// Who was one: nobody needs to know its directory.
    parted: Mutex<BTreeSet<NodeId>>,
    /// The file is being written; who has it takes `roster` as well, and never the other way round.
    writing: Mutex<()>,
    /// A proposal of what is not agreed on is under way.
    proposing: AtomicBool,
    /// Another member said that this one was removed.
    removed: AtomicBool,
}

impl Door {
    /// Reads what `dir` knows; a directory whose log is empty (`is_fresh`) may have no file yet, and gets one.
    ///
    /// # Errors
    /// The file is damaged, lost, or can't be read or written.
    pub(crate) fn open(
        vfs: &dyn Vfs,
        dir: &Path,
        me: NodeId,
        is_fresh: bool,
        draw: impl FnOnce() -> u64,
    ) -> anyhow::Result<Self> {
        let path = dir.join(FILE);
        remove_draft(vfs, &path).with_context(|| format!("tidy up beside {}", path.display()))?;
        // A process that was killed may have renamed and not synced: whom it met is met only if no power cut takes it back.
        vfs.sync_dir(dir).with_context(|| format!("sync {}", dir.display()))?;
        let roster = match read(vfs, &path) {
            Ok(bytes) => decode(&path, &bytes, me)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                anyhow::ensure!(
                    is_fresh,
                    "{} is lost, and there is a log: put the file back as it was when the member last ran, or replace the member \
                     (`quorate ctl member replace`); an older copy will not do",
                    path.display()
                );
                let own = DirectoryId::drawn(draw());
                let roster = Roster::new((me, own), []);
                write(vfs, dir, &roster).with_context(|| format!("write {}", path.display()))?;
                roster
            }
            Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
        };
        let (directory, roster) = (roster.own(), Mutex::new(roster));
        let (writing, proposing) = (Mutex::default(), AtomicBool::default());
        let (members, parted) = (Mutex::default(), Mutex::default());
        let removed = AtomicBool::default();
        Ok(Self { directory, roster, members, parted, writing, proposing, removed })
    }

    /// What this member says of itself, which can apply commands up to this version.
    fn card(&self, command_version: u8) -> MemberCard {
        MemberCard { directory: self.directory, command_version }
    }

    /// Whether this directory has ever met another member.
    pub(crate) fn has_met(&self) -> bool {
        self.roster.lock().met().next().is_some()
    }

    /// Whether `peer` may be talked to; if it is met for the first time, it is remembered when this returns.
    fn admits(&self, host: &Host, peer: NodeId, card: MemberCard) -> anyhow::Result<bool> {
        let judged = self.roster.lock().judge(peer, card);
        verdict(host, judged).map_or_else(|| self.remember(host, peer, card), Ok)
    }

    /// Writes down that this one was met, one at a time; the others are asked meanwhile, however long it takes. Whether it may be
    /// talked to by what is known afterwards.
    fn remember(&self, host: &Host, peer: NodeId, card: MemberCard) -> anyhow::Result<bool> {
        let writing = self.writing.lock();
        let mut met = self.roster.lock().clone();
        if let Some(verdict) = verdict(host, met.judge(peer, card)) {
            return Ok(verdict);
        }
        met.meet(peer, card);
        met.forget(&self.parted.lock());
        let dir = &host.config.data_dir;
        write(&*host.vfs, dir, &met)
            .with_context(|| format!("write {}", dir.join(FILE).display()))?;
        let judged = {
            let mut roster = self.roster.lock();
            // Not `met`: the group may have agreed on something since.
            roster.meet(peer, card);
            roster.judge(peer, card)
        };
        drop(writing);
        host.tell_command_version();
        tracing::info!(
            peer = format!("{:x}", peer.0),
            directory = format!("{:x}", card.directory.0),
            command_version = card.command_version,
            "a member was met"
        );
        Ok(verdict(host, judged).unwrap_or_default())
    }

    /// These are the members from now on, and those were some.
    pub(crate) fn expect(&self, members: impl Iterator<Item = NodeId>, removed: &BTreeSet<NodeId>) {
        *self.members.lock() = Some(members.collect());
        self.parted.lock().clone_from(removed);
        self.roster.lock().forget(removed);
    }

    /// Takes in what the group agreed on. Whether it knows this member from another directory.
    fn learn(&self, agreed: impl IntoIterator<Item = (NodeId, DirectoryId)>) -> bool {
        self.roster.lock().learn(agreed)
    }

    /// What to propose now: nothing while a proposal is in flight, until [`Door::proposed`].
    fn to_propose(&self) -> Option<Vec<(NodeId, DirectoryId)>> {
        let unagreed = self.roster.lock().unagreed();
        let is_due = !unagreed.is_empty() && !self.proposing.swap(true, SeqCst);
        is_due.then_some(unagreed)
    }

    /// A proposal has its answer.
    fn proposed(&self) {
        self.proposing.store(false, SeqCst);
    }
}

/// Whether a member may be talked to. `None`: when it is remembered.
fn verdict(host: &Host, judged: Acquaintance) -> Option<bool> {
    match judged {
        Acquaintance::Known => Some(true),
        Acquaintance::Other => Some(host.makes(Bug::WipedReadmitted)),
        Acquaintance::New => None,
    }
}

impl Host {
    /// What this member says of itself before anything else.
    pub fn card(&self) -> MemberCard {
        self.door.card(self.config.command_versions.1)
    }

    /// Whether a member with this card may be talked to: to be asked before anything is exchanged with it, in both directions.
    /// Waits for the disk when it is met for the first time.
    pub fn admits(&self, peer: NodeId, card: MemberCard) -> Admission {
        // No member says so: taken in, it would keep all others from proposing anything.
        if card.command_version < self.config.command_versions.0 {
            return Admission::Unavailable;
        }
        match self.door.admits(self, peer, card) {
            Ok(true) => Admission::Admitted,
            Ok(false) => Admission::OtherDirectory,
            Err(error) => {
                self.end(error.context("remember a member"));
                Admission::Unavailable
            }
        }
    }

    /// Whether a member is known by this data directory.
    pub fn knows(&self, member: NodeId, directory: DirectoryId) -> bool {
        self.door.roster.lock().knows(member, directory)
    }

    /// Whether any data directory is known for a member, from a meeting or from the group.
    pub fn knows_any_directory(&self, member: NodeId) -> bool {
        self.door.roster.lock().knows_any(member)
    }

    /// A member says that this one was removed. It is told once the Raft side can't hear it from the log any more.
    pub fn is_removed(&self, by: NodeId) {
        self.door.removed.store(true, SeqCst);
        tracing::warn!(by = format!("{:x}", by.0), "this member was removed from its cluster");
    }

    /// Whether another member said so.
    pub fn was_removed(&self) -> bool {
        self.door.removed.load(SeqCst)
    }

    /// A member knows this one from another data directory: it has to end.
    pub fn is_known_from_elsewhere(&self, by: NodeId) {
        self.end_as_known_from_elsewhere(format!("member {:x}", by.0));
    }

    /// Takes in which directories a group agreed on for its members. It may know this member from another one: then the process
    /// has to end.
    ///
    /// # Errors
    /// [`AlreadyBootstrapped`].
    pub fn learn_directories(
        &self,
        agreed: impl IntoIterator<Item = (NodeId, DirectoryId)>,
    ) -> Result<(), AlreadyBootstrapped> {
        if self.door.learn(agreed) {
            let me = self.identity.me;
            return Err(AlreadyBootstrapped::new(me, "the group".to_owned(), &self.config));
        }
        Ok(())
    }

    /// The directories that this member knows and the group has not agreed on, for a proposal; `None` while one is in flight, or
    /// when there are none. Say [`Host::directories_proposed`] when it has its answer.
    pub fn directories_to_propose(&self) -> Option<Vec<(NodeId, DirectoryId)>> {
        self.door.to_propose()
    }

    /// That proposal has its answer.
    pub fn directories_proposed(&self) {
        self.door.proposed();
    }

    /// The node hears which commands all members can apply.
    pub(crate) fn tell_command_version(&self) {
        let first: BTreeSet<NodeId> = self.identity.members.keys().copied().collect();
        let members = self.door.members.lock().clone().unwrap_or_else(|| first.clone());
        let (oldest, newest) = self.config.command_versions;
        let roster = self.door.roster.lock();
        // Whoever joined later was told what the others write before it did, and may not have started yet.
        let asked = members.iter().filter(|one| first.contains(one) || roster.has_met(**one));
        let known = roster.command_version(asked, newest);
        drop(roster);
        let version = known.unwrap_or(oldest).max(oldest);
        self.raft.put(RaftInput::Event(NodeEvent::CommandVersion { version }));
    }

    fn end_as_known_from_elsewhere(&self, by: String) {
        self.end(AlreadyBootstrapped::new(self.identity.me, by, &self.config).into());
    }
}

/// The number of the directory `dir`, which is `me`'s.
///
/// # Errors
/// The file is damaged, lost, or can't be read.
pub(crate) fn own_directory(vfs: &dyn Vfs, dir: &Path, me: NodeId) -> anyhow::Result<DirectoryId> {
    let path = dir.join(FILE);
    let bytes = read(vfs, &path).with_context(|| format!("read {}", path.display()))?;
    Ok(decode(&path, &bytes, me)?.own())
}

fn read(vfs: &dyn Vfs, path: &Path) -> io::Result<Vec<u8>> {
    let file = vfs.open(path, Open::Read)?;
    let size_bytes = file.size_bytes()?;
    if size_bytes > FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it has {size_bytes} bytes, more than {FILE_BYTES_MAX}"
        )));
    }
    let mut bytes = vec![0; usize::try_from(size_bytes).unwrap_or_default()];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// What a crash may have left of a file that was being written.
fn remove_draft(vfs: &dyn Vfs, path: &Path) -> io::Result<()> {
    match vfs.remove(&path.with_extension("new")) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Durable when it returns, and before that the old file or the new one.
fn write(vfs: &dyn Vfs, dir: &Path, roster: &Roster) -> io::Result<()> {
    let path = dir.join(FILE);
    let draft: PathBuf = path.with_extension("new");
    let file = vfs.open(&draft, Open::Create)?;
    file.set_len(0)?;
    file.write_all_at(text(roster).as_bytes(), 0)?;
    file.sync_data()?;
    vfs.rename(&draft, &path)?;
    vfs.sync_dir(dir)
}

fn text(roster: &Roster) -> String {
    let mut text = format!("{VERSION}\nme {:016x} {:016x}\n", roster.me().0, roster.own().0);
    text.extend(roster.met().map(|(member, card)| {
        let (directory, version) = (card.directory.0, card.command_version);
        format!("met {:016x} {directory:016x} {version:02x}\n", member.0)
    }));
    let sum = crc32c::crc32c(text.as_bytes());
    text + &format!("crc32c {sum:08x}\n")
}

fn decode(path: &Path, bytes: &[u8], me: NodeId) -> anyhow::Result<Roster> {
    format_version::check(path, bytes, VERSION)?;
    parse(bytes, me)
        .with_context(|| format!("{}: corrupt at offset 0, or not this member's", path.display()))
}

fn parse(bytes: &[u8], me: NodeId) -> anyhow::Result<Roster> {
    let text = std::str::from_utf8(bytes).context("it is no text")?;
    let (content, sum) = text.rsplit_once("crc32c ").context("it has no checksum")?;
    let right = format!("{:08x}\n", crc32c::crc32c(content.as_bytes()));
    anyhow::ensure!(sum == right, "its checksum is {sum:?} and not {right:?}");
    let mut lines = content.lines();
    anyhow::ensure!(lines.next() == Some(VERSION), "it is not of version {VERSION:?}");
    let own = lines.next().and_then(parse_own).context("it names no member")?;
    anyhow::ensure!(own.0 == me, "it is member {:x}'s, and this is {:x}", own.0.0, me.0);
    let met: Option<Vec<_>> = lines.map(parse_met).collect();
    Ok(Roster::new(own, met.context("a line names no member")?))
}

fn parse_own(line: &str) -> Option<(NodeId, DirectoryId)> {
    let (member, directory) = line.strip_prefix("me ")?.split_once(' ')?;
    Some((NodeId(hexadecimal(member)?), DirectoryId(hexadecimal(directory)?)))
}

fn parse_met(line: &str) -> Option<(NodeId, MemberCard)> {
    let (member, rest) = line.strip_prefix("met ")?.split_once(' ')?;
    let (directory, version) = rest.split_once(' ')?;
    let directory = DirectoryId(hexadecimal(directory)?);
    let command_version = u8::try_from(hexadecimal(version)?).ok()?;
    Some((NodeId(hexadecimal(member)?), MemberCard { directory, command_version }))
}

fn hexadecimal(digits: &str) -> Option<u64> {
    u64::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, OnceLock};

    use quorate_storage::vfs::{CrashStyle, Faults, MemoryVfs, VfsFile, VfsLock};

    use super::*;
    use crate::testing::{ME, Process, TWO};

    fn open(vfs: &MemoryVfs, is_fresh: bool) -> anyhow::Result<Door> {
        vfs.create_dir_all(Path::new("data"))?;
        Door::open(vfs, Path::new("data"), ME, is_fresh, || 77)
    }

    fn card(directory: u64) -> MemberCard {
        MemberCard { directory: DirectoryId(directory), command_version: 2 }
    }

    fn meet(vfs: &MemoryVfs, door: &Door, card: MemberCard) -> io::Result<()> {
        let mut roster = door.roster.lock();
        roster.meet(TWO, card);
        write(vfs, Path::new("data"), &roster)
    }

    /// Taken in, it once kept every other member from proposing anything.
    #[test]
    fn nobody_is_met_who_can_apply_nothing() {
        let process = Process::new();
        let host = &process.replica.host;
        let card = MemberCard { command_version: 0, ..card(5) };
        assert_eq!(host.admits(TWO, card), Admission::Unavailable);
        assert_eq!(host.door.roster.lock().judge(TWO, card), Acquaintance::New);
    }

    #[test]
    fn what_was_met_is_known_after_a_restart_and_a_crash() {
        let vfs = MemoryVfs::new();
        let door = open(&vfs, true).unwrap();
        meet(&vfs, &door, card(5)).unwrap();
        vfs.crash(CrashStyle::LoseAll, 0);
        let again = Door::open(&vfs, Path::new("data"), ME, false, || 78).unwrap();
        assert_eq!(again.card(2).directory, DirectoryId(77));
        assert_eq!(again.roster.lock().judge(TWO, card(6)), Acquaintance::Other);
        assert_eq!(again.roster.lock().judge(TWO, card(5)), Acquaintance::Known);
    }

    #[test]
    fn a_crash_at_any_call_leaves_the_old_file_or_the_new_one() {
        for call in 0..8 {
            for style in CrashStyle::ALL {
                let vfs = MemoryVfs::new();
                let door = open(&vfs, true).unwrap();
                vfs.set_faults(Faults { power_off_at_call: Some(call), ..Faults::default() });
                let met = meet(&vfs, &door, card(5));
                vfs.crash(style, call);
                let again = open(&vfs, false).unwrap();
                assert!(vfs.files().iter().all(|(path, _)| path.ends_with(FILE)), "{style:?}");
                let judged = again.roster.lock().judge(TWO, card(6));
                assert!(met.is_err() || judged == Acquaintance::Other, "{call} {style:?}");
            }
        }
    }

    #[test]
    fn a_lost_or_damaged_file_is_refused_and_not_made_up() {
        let vfs = MemoryVfs::new();
        assert!(open(&vfs, false).unwrap_err().to_string().contains("is lost"));
        let door = open(&vfs, true).unwrap();
        meet(&vfs, &door, card(5)).unwrap();
        let path = Path::new("data").join(FILE);
        let length = read(&vfs, &path).unwrap().len() as u64;
        for bit in 0..8 * length {
            vfs.flip(&path, bit / 8, 1 << (bit % 8));
            let error = open(&vfs, true).unwrap_err().to_string();
            let is_version = bit / 8 == 16 && error.contains("unknown version");
            assert!(
                is_version || error.contains("members: corrupt at offset"),
                "bit {bit}: {error}"
            );
            vfs.flip(&path, bit / 8, 1 << (bit % 8));
        }
        let other = Door::open(&vfs, Path::new("data"), TWO, false, || 1).unwrap_err();
        assert!(format!("{other:#}").contains("is member a's"), "{other:#}");
    }

    /// A disk that asks at each call, once there is somebody to ask, whether the roster is free.
    #[derive(Debug, Default)]
    struct AskingVfs {
        disk: MemoryVfs,
        asked: OnceLock<Arc<Host>>,
        answers: Mutex<Vec<bool>>,
    }

    impl AskingVfs {
        fn ask(&self) -> &MemoryVfs {
            if let Some(host) = self.asked.get() {
                self.answers.lock().push(host.door.roster.try_lock().is_some());
            }
            &self.disk
        }
    }

    impl Vfs for AskingVfs {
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

    /// The thread that tells the door of an answered proposal is the Raft thread.
    #[test]
    fn nobody_waits_for_the_disk_while_a_member_is_remembered() {
        let vfs = Arc::new(AskingVfs::default());
        let process = Process::on(Arc::clone(&vfs) as _, Arc::new(vfs.disk.clone()));
        let host = &process.replica.host;
        vfs.asked.set(Arc::clone(host)).unwrap();
        assert_eq!(host.admits(TWO, card(5)), Admission::Admitted);
        assert_eq!(*vfs.answers.lock(), [true; 3], "open, rename, sync");
        assert_eq!(host.admits(TWO, card(5)), Admission::Admitted);
        assert_eq!(host.admits(TWO, card(6)), Admission::OtherDirectory);
        assert_eq!(vfs.answers.lock().len(), 3, "it is written once");
        let door = &host.door;
        assert!(door.to_propose().is_some() && door.to_propose().is_none());
        door.proposed();
        assert!(door.to_propose().is_some());
    }

    #[test]
    fn a_file_of_members_that_is_too_large_is_refused_by_its_size() {
        let vfs = MemoryVfs::new();
        vfs.put(&Path::new("data").join(FILE), &vec![b'x'; 65_537]);
        let problem = format!("{:#}", open(&vfs, false).unwrap_err());
        assert!(problem.contains("65537 bytes, more than 65536"), "{problem}");
    }
}
