//! The file `identity`: which member owns the data directory, and whether the directory is
//! complete.
//!
//! `identity` is written last, when log and state are durable, so its presence proves that they
//! existed. A directory that has it and lacks one of them is refused: with a new log, the member
//! could vote twice in a term. A directory without it is refused if its log holds anything, or if
//! its `members` file names peers, since no peer is admitted before `identity` is durable. The
//! format is in `docs/formats/identity.md`.
//!
//! An `identity` of version 1 holds only the two ids, and there is no `members` file. The
//! configuration must give the same ids, and supplies the rest. The migration writes `members`
//! first and the new `identity` last, so the next start repeats an interrupted one.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_raft::NodeId;
use quorate_vfs::{Open, Vfs};
use quorate_vfs::{UNREADABLE_SECTOR, unreadable_at};

use super::{Bootstrap, DataDirError, Identity, MemberConfig, format_version, replacement};
use crate::log::EXTERNAL_LOG_MARKER;

pub(crate) const IDENTITY_FILE: &str = "identity";
const DRAFT_FILE: &str = "identity.new";
const VERSION_LINE: &str = "quorate-identity 2";
const VERSION_1_LINE: &str = "quorate-identity 1\n";

/// An optional line in `identity` about an operation that spans starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Marker {
    /// A new cluster is being [forced](super::force_new_cluster). The file has the new cluster id,
    /// but the log may still name the old members. The next start completes the operation.
    Forcing,
    /// The last start was configured to force a new cluster.
    Forced,
    /// All other files belong to a [replaced](super::replacement) member. The next start removes
    /// them.
    Replacing,
}

/// The line of each marker.
const MARKERS: [(Marker, &str); 3] =
    [(Marker::Forcing, "forcing"), (Marker::Forced, "forced"), (Marker::Replacing, "replacing")];
/// The largest identity file, in bytes.
const IDENTITY_BYTES_MAX: u64 = 1 << 20;

/// Evidence that a directory without `identity` is not new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PriorUse {
    /// Its log or its state holds something.
    Entries,
    /// Log and state are empty, but it has admitted peers and may have voted or acknowledged.
    Met,
}

impl PriorUse {
    fn evidence(self) -> &'static str {
        match self {
            Self::Entries => "the log beside it holds a member's entries: restore the file",
            Self::Met => {
                "the file members beside it lists peers that this directory has seen, so what \
                 wal/ and state/ held is lost as well: restore all three as they were"
            }
        }
    }
}

/// The content of an `identity` of version 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ids {
    cluster_id: u64,
    me: NodeId,
}

/// A data directory, examined before its log and states are opened.
#[derive(Debug)]
pub(crate) struct DataDir {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    /// The stored identity, if the directory was used before.
    remembered: Option<Identity>,
    /// The stored ids, if `identity` has version 1.
    version_1: Option<Ids>,
    /// Whether this start is configured to force a new cluster.
    forces: bool,
    note: Option<Marker>,
}

impl DataDir {
    /// Examines `dir`, and creates it durably if it is missing. `forces` asks for a new cluster.
    ///
    /// # Errors
    /// The directory belongs to another program, is damaged, or is incomplete.
    pub(crate) fn open(vfs: &Arc<dyn Vfs>, dir: &Path, forces: bool) -> Result<Self, DataDirError> {
        refuse_etcd_directory(&**vfs, dir)?;
        if Bootstrap::is_unfinished(&**vfs, dir)? {
            return Err(DataDirError::UnfinishedBootstrap(dir.to_owned()));
        }
        vfs.create_dir_all(dir).map_err(DataDirError::io("make the directory", dir))?;
        let this = Self { forces, ..Self::look(vfs, dir)? };
        if this.note == Some(Marker::Replacing) {
            replacement::clear(&**vfs, dir, || Ok(Self::look(vfs, dir)?.note == this.note))?;
        } else if this.owner().is_some() {
            this.check_whole()?;
        }
        Ok(this)
    }

    /// Reads `identity` and nothing else.
    ///
    /// # Errors
    /// `identity` cannot be read.
    pub(crate) fn look(vfs: &Arc<dyn Vfs>, dir: &Path) -> Result<Self, DataDirError> {
        let path = dir.join(IDENTITY_FILE);
        let found = read(&**vfs, &path).map_err(|error| match unreadable_at(&error) {
            Some(_) => {
                DataDirError::IdentityCorrupt { path: path.clone(), reason: UNREADABLE_SECTOR }
            }
            None => DataDirError::io("read", &path)(error),
        })?;
        let version_1 = found.as_deref().and_then(decode_version_1);
        let found = found.filter(|_| version_1.is_none());
        let (remembered, note) = found.map(|bytes| decode(&path, &bytes)).transpose()?.unzip();
        let vfs = Arc::clone(vfs);
        let dir = dir.to_owned();
        let note = note.flatten();
        Ok(Self { vfs, dir, remembered, version_1, forces: false, note })
    }

    /// The owning member, if the directory was used before.
    pub(crate) fn owner(&self) -> Option<NodeId> {
        self.remembered.as_ref().map(|identity| identity.me).or(self.version_1.map(|ids| ids.me))
    }

    /// Whether the directory was given to a successor that has not started yet.
    pub(crate) fn is_given(&self) -> bool {
        self.note == Some(Marker::Replacing)
    }

    /// Whether the last start was configured to force a new cluster, and was complete.
    pub(crate) fn was_forced(&self) -> bool {
        self.note == Some(Marker::Forced)
    }

    /// Whether `identity` had version 1 when it was read. Such a directory may lack `members`.
    pub(crate) fn is_version_1(&self) -> bool {
        self.version_1.is_some()
    }

    /// Completes an `identity` of version 1 from the configuration. [`DataDir::claim`] stores the
    /// result.
    ///
    /// # Errors
    /// The configuration gives other ids.
    pub(crate) fn complete_from(&mut self, configured: &Identity) -> Result<(), DataDirError> {
        let Some(Ids { cluster_id, me }) = self.version_1 else { return Ok(()) };
        if (cluster_id, me) != (configured.cluster_id, configured.me) {
            return Err(DataDirError::IdentityMismatch {
                path: self.dir.join(IDENTITY_FILE),
                member: me,
                cluster_id,
                configured_member: configured.me,
                configured_cluster_id: configured.cluster_id,
            });
        }
        self.remembered = Some(configured.clone());
        Ok(())
    }

    /// The stored identity, if the directory was used before.
    pub(crate) fn remembered(&self) -> Option<&Identity> {
        self.remembered.as_ref()
    }

    /// Durably gives the directory to `identity`, whose next start removes all other files.
    ///
    /// # Errors
    /// The disk failed.
    pub(crate) fn give(mut self, identity: Identity) -> Result<(), DataDirError> {
        self.remembered = Some(identity);
        self.write_marker(Some(Marker::Replacing))
    }

    /// The identity to run with. That is `configured` if the directory is new, or if the ids of
    /// cluster, member and first members match, so addresses may change. Otherwise it is the stored
    /// one.
    pub(crate) fn identity(&self, configured: Identity) -> Identity {
        let Some(remembered) = &self.remembered else { return configured };
        let mut identity = remembered.clone();
        let is_same = (identity.cluster_id, identity.me) == (configured.cluster_id, configured.me);
        let has_same_members = identity.members.keys().eq(configured.members.keys());
        if is_same && has_same_members {
            return configured;
        }
        // No configuration yields the id of a member that joined later, or of a restored or forced
        // cluster.
        let is_configured = is_same || (has_same_members && identity.me == configured.me);
        if !is_configured && identity.members.contains_key(&identity.me) {
            let first = identity
                .members
                .values()
                .flat_map(|it| it.peer_urls.iter().map(|url| format!("{}={url}", it.name)));
            tracing::warn!(
                data_dir = %self.dir.display(),
                first_name = identity.members.get(&identity.me).map(|own| &own.name),
                first_initial_cluster = first.collect::<Vec<_>>().join(","),
                help = "--initial-cluster, its token or --name differ from the first start's: give those, or another --data-dir for a new cluster",
                member = format!("{:x}", identity.me.0),
                cluster = format!("{:x}", identity.cluster_id),
                configured_member = format!("{:x}", configured.me.0),
                configured_cluster = format!("{:x}", configured.cluster_id),
                "the data directory already has an identity: the member configuration applies only at its first start"
            );
        }
        let name = configured.members.get(&configured.me).map(|own| &own.name);
        if let (Some(own), Some(name)) = (identity.members.get_mut(&identity.me), name) {
            own.name.clone_from(name);
        }
        identity
    }

    /// Gives a new directory to `identity`, once log and state are open and durable. `used` is the
    /// evidence of earlier use, if any.
    ///
    /// # Errors
    /// The directory was used and has no `identity`, a name or an address cannot be stored, or the
    /// disk failed.
    pub(crate) fn claim(
        &self,
        identity: &Identity,
        used: Option<PriorUse>,
    ) -> Result<(), DataDirError> {
        if let Some(remembered) = &self.remembered {
            if self.is_version_1() {
                self.write_first(remembered, None)?;
                tracing::info!(data_dir = %self.dir.display(), "migrated the data directory of an earlier release");
            }
            return Ok(());
        }
        let path = self.dir.join(IDENTITY_FILE);
        if let Some(used) = used {
            return Err(DataDirError::IdentityMissing { path, evidence: used.evidence() });
        }
        self.write_first(identity, self.forces.then_some(Marker::Forced))
    }

    /// Writes an identity from the configuration, after checking that it decodes to the same value.
    fn write_first(&self, identity: &Identity, note: Option<Marker>) -> Result<(), DataDirError> {
        let path = self.dir.join(IDENTITY_FILE);
        let text = encode(identity, note);
        let is_short = text.len() as u64 <= IDENTITY_BYTES_MAX;
        if !(is_short && decode(&path, text.as_bytes()).is_ok_and(|read| read.0 == *identity)) {
            return Err(DataDirError::IdentityNotStorable(path));
        }
        self.write(&text).map_err(DataDirError::io("write", &path))
    }

    /// The id of the cluster that this start forces, if any. It forces one if an earlier attempt
    /// was interrupted, or if it is configured to, the directory was used, and the last start was
    /// not configured to or it may force `again`.
    pub(crate) fn forced_now(&self, again: bool, draw: impl FnOnce() -> u64) -> Option<u64> {
        let known = self.remembered.as_ref().map(|remembered| remembered.cluster_id);
        if self.note == Some(Marker::Forcing) {
            return known;
        }
        let is_due = self.note.is_none() || (again && self.was_forced());
        let new = known.filter(|_| self.forces && is_due).map(|_| draw());
        if self.forces && new.is_none() {
            tracing::warn!(
                data_dir = %self.dir.display(),
                "no new cluster is forced: the directory is new, or the last start asked for one as well. Start without that option from now on"
            );
        }
        new
    }

    /// Stores the id of the cluster that is about to be forced. Nothing may change before this is
    /// durable: a cluster of one with the old id could tell the old members that they were removed.
    ///
    /// # Errors
    /// The disk failed.
    pub(crate) fn begin_forcing(&mut self, cluster_id: u64) -> Result<(), DataDirError> {
        if let Some(remembered) = &mut self.remembered {
            remembered.cluster_id = cluster_id;
        }
        self.write_marker(Some(Marker::Forcing))
    }

    /// Records that log and state belong to this member and name no abandoned member, and whether
    /// this start was configured to force a new cluster.
    ///
    /// # Errors
    /// The disk failed.
    pub(crate) fn mark_started(&mut self) -> Result<(), DataDirError> {
        self.write_marker(self.forces.then_some(Marker::Forced))
    }

    fn write_marker(&mut self, note: Option<Marker>) -> Result<(), DataDirError> {
        let Some(remembered) = self.remembered.as_ref().filter(|_| note != self.note) else {
            return Ok(());
        };
        self.note = note;
        self.write(&encode(remembered, note))
            .map_err(DataDirError::io("write", &self.dir.join(IDENTITY_FILE)))
    }

    fn check_whole(&self) -> Result<(), DataDirError> {
        let has = |part: &str, wanted: &dyn Fn(&str) -> bool| {
            list(&*self.vfs, &self.dir.join(part))
                .map(|names| names.iter().any(|name| wanted(name)))
        };
        let has_log = has("wal", &|name| {
            name.strip_suffix(".wal").is_some() || name.starts_with(EXTERNAL_LOG_MARKER)
        })?;
        let has_state = has("state", &|name| name == "state")?;
        let missing = match (has_log, has_state) {
            (true, true) => return Ok(()),
            (false, true) => "wal/",
            (true, false) => "state/",
            (false, false) => "wal/ and state/",
        };
        Err(DataDirError::Incomplete { dir: self.dir.clone(), missing })
    }

    /// Atomic: a temporary file is synced and then renamed.
    fn write(&self, text: &str) -> io::Result<()> {
        let draft: PathBuf = self.dir.join(DRAFT_FILE);
        let file = self.vfs.open(&draft, Open::Create)?;
        file.set_len(0)?;
        file.write_all_at(text.as_bytes(), 0)?;
        file.sync_data()?;
        drop(file);
        self.vfs.rename(&draft, &self.dir.join(IDENTITY_FILE))?;
        self.vfs.sync_dir(&self.dir)
    }
}

fn refuse_etcd_directory(vfs: &dyn Vfs, dir: &Path) -> Result<(), DataDirError> {
    for part in ["member/wal", "member/snap"] {
        if !list(vfs, &dir.join(part))?.is_empty() {
            return Err(DataDirError::EtcdDirectory(dir.to_owned()));
        }
    }
    Ok(())
}

/// The files in `dir`; empty if there is no such directory.
pub(crate) fn list(vfs: &dyn Vfs, dir: &Path) -> Result<Vec<String>, DataDirError> {
    match vfs.list(dir) {
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Ok(Vec::new())
        }
        listed => listed.map_err(DataDirError::io("list", dir)),
    }
}

fn read(vfs: &dyn Vfs, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match vfs.open(path, Open::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let bytes = file.size_bytes()?.min(IDENTITY_BYTES_MAX);
    let mut content = vec![0; usize::try_from(bytes).unwrap_or_default()];
    file.read_exact_at(&mut content, 0)?;
    Ok(Some(content))
}

fn encode(identity: &Identity, note: Option<Marker>) -> String {
    let Identity { cluster_id, me, members } = identity;
    let note = MARKERS.iter().find(|(known, _)| Some(*known) == note);
    let note = note.map_or_else(String::new, |(_, line)| [line, "\n"].concat());
    let head = format!("{VERSION_LINE}\ncluster {cluster_id:016x}\nmember {:016x}\n{note}", me.0);
    let peer = |MemberConfig { id, name, peer_urls }: &MemberConfig| {
        format!("peer {:016x} {} {name}\n", id.0, peer_urls.join(","))
    };
    let body: String = std::iter::once(head).chain(members.values().map(peer)).collect();
    let sum = crc32c::crc32c(body.as_bytes());
    format!("{body}sum {sum:08x}\n")
}

/// Decodes the identity and its marker.
fn decode(path: &Path, bytes: &[u8]) -> Result<(Identity, Option<Marker>), DataDirError> {
    let corrupt = |reason| DataDirError::IdentityCorrupt { path: path.to_owned(), reason };
    format_version::check(path, bytes, VERSION_LINE)?;
    let text = std::str::from_utf8(bytes).map_err(|_| corrupt("it is not UTF-8 text"))?;
    let (body, sum) = text.rsplit_once("sum ").ok_or_else(|| corrupt("it has no checksum"))?;
    if sum != format!("{:08x}\n", crc32c::crc32c(body.as_bytes())) {
        return Err(corrupt("it fails its checksum"));
    }
    let mut lines = body.lines();
    let found = (lines.next() == Some(VERSION_LINE)).then(|| fields(lines)).flatten();
    found.ok_or_else(|| corrupt("its lines are not those of an identity"))
}

/// The file has no checksum, so only its exact three lines count.
fn decode_version_1(bytes: &[u8]) -> Option<Ids> {
    let text = std::str::from_utf8(bytes).ok()?.strip_prefix(VERSION_1_LINE)?;
    let (Identity { cluster_id, me, .. }, _) = fields(text.lines())?;
    let exact = format!("cluster {cluster_id:016x}\nmember {:016x}\n", me.0);
    (text == exact).then_some(Ids { cluster_id, me })
}

fn fields<'t>(lines: impl Iterator<Item = &'t str>) -> Option<(Identity, Option<Marker>)> {
    let mut lines = lines.peekable();
    let number = |digits: &str| u64::from_str_radix(digits, 16).ok();
    let cluster_id = number(lines.next()?.strip_prefix("cluster ")?)?;
    let me = NodeId(number(lines.next()?.strip_prefix("member ")?)?);
    let mut note = None;
    for (known, line) in MARKERS {
        note = note.or(lines.next_if_eq(&line).map(|_| known));
    }
    let peer = |line: &str| {
        let mut words = line.strip_prefix("peer ")?.splitn(3, ' ');
        let id = NodeId(number(words.next()?)?);
        let urls = words.next()?;
        let name = words.next()?;
        let peer_urls = urls.split(',').map(str::to_owned).collect();
        Some((id, MemberConfig { id, name: name.to_owned(), peer_urls }))
    };
    let members: BTreeMap<_, _> = lines.map(peer).collect::<Option<_>>()?;
    Some((Identity { cluster_id, me, members }, note))
}

#[cfg(test)]
mod tests {
    use quorate_vfs::{CrashStyle, MemoryVfs};

    use super::*;

    const DIR: &str = "/data/m";

    fn dir() -> &'static Path {
        Path::new(DIR)
    }

    /// An identity with members of these names, whose ids are their first letters.
    fn identity(names: &[&str], me: &str) -> Identity {
        let id = |name: &str| NodeId(name.as_bytes()[0].into());
        let member = |name: &&str| {
            let peer_urls = vec![format!("http://{name}:2380")];
            let name = (*name).to_owned();
            (id(&name), MemberConfig { id: id(&name), name, peer_urls })
        };
        let members: BTreeMap<_, _> = names.iter().map(member).collect();
        Identity { cluster_id: names.len() as u64, me: id(me), members }
    }

    fn open(vfs: &MemoryVfs) -> anyhow::Result<DataDir> {
        let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
        Ok(DataDir::open(&vfs, dir(), false)?)
    }

    /// A directory that `identity` has claimed, with placeholders for log and state.
    fn claimed(identity: &Identity) -> MemoryVfs {
        let vfs = MemoryVfs::new();
        let found = open(&vfs).unwrap();
        vfs.put(&dir().join("wal/0000000000000001.wal"), b"log");
        vfs.put(&dir().join("state/state"), b"state");
        found.claim(identity, None).unwrap();
        vfs
    }

    fn refused(vfs: &MemoryVfs) -> String {
        format!("{:#}", open(vfs).unwrap_err())
    }

    #[test]
    fn stored_identity_overrides_the_configuration() {
        let one = identity(&["a", "b"], "a");
        let vfs = claimed(&one).crashed_copy(CrashStyle::LoseAll, 0);
        for other in [identity(&["a", "b"], "b"), identity(&["a", "b", "c"], "a"), one.clone()] {
            let found = open(&vfs).unwrap();
            let mut shown = found.identity(other.clone());
            let name = &mut shown.members.get_mut(&one.me).unwrap().name;
            assert_eq!(*name, other.members[&other.me].name, "the name is the configuration's");
            "a".clone_into(name);
            assert_eq!(shown, one);
            found.claim(&shown, Some(PriorUse::Entries)).unwrap();
        }
        let mut renamed = one.clone();
        renamed.members.get_mut(&one.me).unwrap().name = "new name".to_owned();
        assert_eq!(open(&vfs).unwrap().identity(renamed.clone()), renamed);
    }

    #[test]
    fn incomplete_directory_is_refused() {
        let vfs = claimed(&identity(&["a", "b"], "a"));
        let log = dir().join("wal/0000000000000001.wal");
        let state = dir().join("state/state");
        let without = |gone: &[&PathBuf]| {
            let copy = vfs.crashed_copy(CrashStyle::KeepAll, 0);
            for path in gone {
                copy.remove(path).unwrap();
            }
            refused(&copy)
        };
        assert!(without(&[&log]).contains("wal/ in it is missing"), "{}", without(&[&log]));
        assert!(without(&[&state]).contains("state/ in it is missing"));
        assert!(without(&[&log, &state]).contains("wal/ and state/ in it is missing"));
        vfs.remove(&dir().join(IDENTITY_FILE)).unwrap();
        for (used, told) in [
            (PriorUse::Entries, "holds a member's entries"),
            (PriorUse::Met, "wal/ and state/ held is lost"),
        ] {
            let found = open(&vfs).unwrap();
            let error = found.claim(&identity(&["a", "b"], "a"), Some(used)).unwrap_err();
            let error = error.to_string();
            assert!(error.contains("identity is missing") && error.contains(told), "{error}");
        }
    }

    #[test]
    fn a_flipped_bit_is_refused_with_its_file_and_offset() {
        let vfs = claimed(&identity(&["a", "b"], "a"));
        let path = dir().join(IDENTITY_FILE);
        let bits = 8 * vfs.content(&path).unwrap().len();
        for bit in 0..bits {
            let copy = vfs.crashed_copy(CrashStyle::KeepAll, 0);
            copy.flip(&path, bit as u64 / 8, 1 << (bit % 8));
            let error = refused(&copy);
            let is_version = bit / 8 == 17 && error.contains("unknown version");
            assert!(is_version || error.contains("identity: corrupt at offset"), "{error}");
        }
    }

    #[test]
    fn unstorable_identity_is_refused() {
        let long = "long".repeat(1 << 18);
        let broken = [("a\n", "a:1"), ("a", "a:1\n"), ("a", "a :1"), ("a", "a,b:1")];
        for (name, url) in broken.into_iter().chain([(long.as_str(), "a:1")]) {
            let mut broken = identity(&["a", "b"], "b");
            let member = broken.members.values_mut().next().unwrap();
            (member.name, member.peer_urls) = (name.to_owned(), vec![url.to_owned()]);
            let vfs = MemoryVfs::new();
            let error = open(&vfs).unwrap().claim(&broken, None).unwrap_err().to_string();
            assert!(error.contains("identity could not be read again"), "{error}");
            assert!(open(&vfs).unwrap().remembered.is_none());
        }
    }

    #[test]
    fn etcd_directory_is_refused() {
        let vfs = MemoryVfs::new();
        vfs.put(&dir().join("member/snap/db"), b"bbolt");
        assert!(refused(&vfs).contains("holds a member of etcd"));
    }
}
