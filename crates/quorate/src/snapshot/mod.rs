//! A group's newest snapshot: one file, which a rename replaces.
//!
//! Release 0.1.3 kept the first group's snapshot in redb. The first start moves it into the file.

mod base;
mod by_name;
mod draft;
mod failure;
mod file;
mod forced;
mod incoming;
mod initial;
mod link;
mod read_back;
pub(crate) mod set_aside;
mod unsaved;

use std::{
    collections::BTreeSet,
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Instant,
};

use anyhow::Context;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use quorate_engine::{Direction, Error, KeyBounds, Table, View, Visitor};
use quorate_host::{Clock, Host, NewestState, Replica, SYSTEM_GROUP, StateSource};
use quorate_raft::{EntryId, GroupId, NodeId, SnapshotMeta};
use quorate_vfs::{Open, Vfs};

pub(crate) use self::{
    base::BASE_TERM,
    draft::{Draft, Pace, write_frozen},
    failure::{FailedSnapshots, SnapshotFailure},
    file::{Head, SnapshotFile, Stamp},
    link::{link, remove_durably},
    unsaved::Unsaved,
};
use self::{
    by_name::ByName,
    draft::Temporary,
    file::{HEAD, PIECES, WITNESS_HEAD},
};
use crate::{FrozenState, reserve::Reserve};

/// A replaced file is truncated in steps of this many bytes, since freeing it at once stalls the
/// log.
const FREED_BYTES: u64 = 4 << 20;

const STAGED: &str = ".staged";

type Export = dyn Fn() -> anyhow::Result<(Head, FrozenState)> + Send + Sync;

/// The path of a group's snapshot. It includes the node id, so that a replacement never uses it.
pub(crate) fn path(data_dir: &Path, node: NodeId, group: GroupId) -> PathBuf {
    data_dir.join("snapshots").join(format!("{:016x}-{}", node.0, group.0))
}

/// Where the recovery `call` keeps the first snapshot of a group's next timeline.
pub(crate) fn staged_path(host: &Host, group: GroupId, call: u64) -> PathBuf {
    let path = path(&host.config.data_dir, host.identity.me, group);
    path.with_added_extension(format!("{call:016x}{STAGED}"))
}

/// The groups and the calls of this node's [staged](staged_path) snapshots.
pub(crate) fn find_staged(host: &Host) -> io::Result<BTreeSet<(GroupId, u64)>> {
    let mine = format!("{:016x}-", host.identity.me.0);
    let parse = |name: &String| {
        let (group, call) = name.strip_prefix(&mine)?.strip_suffix(STAGED)?.split_once('.')?;
        Some((GroupId(group.parse().ok()?), u64::from_str_radix(call, 16).ok()?))
    };
    let names = host.vfs.list(&host.config.data_dir.join("snapshots"))?;
    Ok(names.iter().filter_map(parse).collect())
}

/// The file that exists while a recovery's trial has displaced a group's state on disk. It has that
/// state, or is empty if there was none.
pub(crate) fn displaced_path(host: &Host, group: GroupId) -> PathBuf {
    path(&host.config.data_dir, host.identity.me, group).with_added_extension("displaced")
}

/// The empty file that says that the restore of a group's first snapshot has begun.
pub(crate) fn restoring_path(host: &Host, group: GroupId) -> PathBuf {
    path(&host.config.data_dir, host.identity.me, group).with_added_extension("restoring")
}

/// Whether the library gives a file this name: that of [`path`], or of a draft in its folder.
fn is_own(name: &str) -> bool {
    let is_id = |text: &str| text.len() == 16 && text.bytes().all(|it| it.is_ascii_hexdigit());
    let draft = name.strip_suffix(".partial").and_then(|name| name.rsplit_once('.'));
    let stem = draft.filter(|(_, number)| is_id(number)).and_then(|_| name.split('.').next());
    let name = stem.unwrap_or(name);
    name.split_once('-').is_some_and(|(node, group)| is_id(node) && group.parse::<u64>().is_ok())
}

/// Removes the library's files except the snapshots of these groups. A program's files stay. The
/// snapshot of a replica whose deletion was interrupted is set aside.
pub(crate) fn tidy(host: &Host, groups: &[GroupId]) -> anyhow::Result<()> {
    let data_dir = &host.config.data_dir;
    let vfs = &host.vfs;
    let kept: BTreeSet<_> =
        groups.iter().map(|group| path(data_dir, host.identity.me, *group)).collect();
    let dir = data_dir.join("snapshots");
    let tidy = || {
        vfs.create_dir_all(&dir)?;
        let mine = format!("{:016x}-", host.identity.me.0);
        for name in vfs.list(&dir)?.into_iter().filter(|name| is_own(name)) {
            let path = dir.join(&name);
            match name.strip_prefix(&mine).and_then(|group| group.parse().ok()) {
                _ if kept.contains(&path) => {}
                Some(group) => set_aside::put(host, GroupId(group), &path)?,
                None => vfs.remove(&path)?,
            }
        }
        // A killed process may have renamed a snapshot without a sync.
        vfs.sync_dir(&dir)
    };
    tidy().with_context(|| format!("tidy up {}", dir.display()))
}

/// Closes the descriptor of a further group's file.
fn release(vfs: &Arc<dyn Vfs>, group: GroupId, file: &mut SnapshotFile) -> Option<ByName> {
    let by_name = (group != SYSTEM_GROUP).then(|| ByName::new(vfs, &file.path))?;
    file.file = Box::new(by_name.clone());
    Some(by_name)
}

/// The snapshots of one group.
pub(crate) struct SnapshotStore {
    vfs: Arc<dyn Vfs>,
    reserve: Arc<Reserve>,
    node: NodeId,
    group: GroupId,
    path: PathBuf,
    /// A simulated disk needs no pauses.
    is_paced: bool,
    newest: ArcSwapOption<SnapshotFile>,
    /// The index of the replica's [`base`].
    base: AtomicU64,
    /// Why the group has no snapshot that its log can follow. It then only votes.
    loss: OnceLock<(u64, String)>,
    /// What is known of the initial state, until there is a snapshot.
    unsaved: Mutex<Option<Unsaved>>,
    /// Held while the newest file is replaced. It has that file, if the group is a further one.
    replacing: Mutex<Option<ByName>>,
    /// Read-locked by every writer, so that `close` can wait for them.
    writers: RwLock<()>,
    is_closed: Arc<AtomicBool>,
    /// Freezes the state machine.
    export: Mutex<Option<Arc<Export>>>,
    pub(crate) replica: OnceLock<Weak<Replica>>,
}

impl fmt::Debug for SnapshotStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotStore").field("path", &self.path).finish_non_exhaustive()
    }
}

impl SnapshotStore {
    /// Opens a group's file, if there is one, and checks all of it: damage must show before a state
    /// machine is half restored. Damage is left to [`Self::check`].
    pub(crate) fn open(
        host: &Host,
        group: GroupId,
        reserve: &Arc<Reserve>,
    ) -> anyhow::Result<Self> {
        let path = path(&host.config.data_dir, host.identity.me, group);
        let loss = OnceLock::new();
        let mut newest = match host.vfs.open(&path, Open::Existing) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => {
                let file = opened.with_context(|| format!("open {}", path.display()))?;
                let file =
                    SnapshotFile::open(file, &path).map(Some).or_else(|error| {
                        match error.downcast_ref() {
                            Some(Error::Corrupt { offset, what, .. }) if group != SYSTEM_GROUP => {
                                loss.get_or_init(|| (*offset, what.clone()));
                                Ok(None)
                            }
                            _ => Err(error),
                        }
                    })?;
                if let Some(file) = &file
                    && let Err(error) = file.verify()
                    && !file.is_damaged.load(Relaxed)
                {
                    return Err(error.into());
                }
                file
            }
        };
        let by_name = newest.as_mut().and_then(|file| release(&host.vfs, group, file));
        Ok(Self {
            unsaved: Mutex::new(Unsaved::read(&*host.vfs, &path)?),
            base: base::read(&*host.vfs, &path)?.into(),
            vfs: Arc::clone(&host.vfs),
            reserve: Arc::clone(reserve),
            node: host.identity.me,
            group,
            path,
            is_paced: matches!(host.clock, Clock::System { .. }),
            newest: ArcSwapOption::from_pointee(newest),
            loss,
            replacing: Mutex::new(by_name),
            writers: RwLock::default(),
            is_closed: Arc::default(),
            export: Mutex::default(),
            replica: OnceLock::new(),
        })
    }

    pub(crate) fn newest_file(&self) -> Option<Arc<SnapshotFile>> {
        self.newest.load_full()
    }

    /// The newest snapshot, unless that is of the initial state.
    pub(crate) fn later_file(&self) -> Option<Arc<SnapshotFile>> {
        self.newest_file().filter(|it| !it.is_initial())
    }

    /// The last entry in the newest snapshot, or the base if that has none.
    pub(crate) fn applied(&self) -> EntryId {
        let last = self.newest.load().as_ref().map(|file| file.head.applied);
        last.filter(|it| it.index.0 > 0).unwrap_or_else(|| self.base())
    }

    pub(crate) fn state_bytes(&self) -> u64 {
        self.newest.load().as_ref().map_or(0, |file| file.state_bytes)
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.newest.load().as_ref().is_some_and(|file| file.is_damaged.load(Relaxed))
    }

    /// Notes that the log begins behind the snapshot.
    pub(crate) fn note_gap(&self) {
        self.loss.get_or_init(|| (0, "the file is missing, or older than the log".into()));
        self.newest.store(None);
    }

    /// Fails if the newest snapshot was found damaged, and still is.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        if let Some((offset, what)) = self.loss.get() {
            return Err(file::corrupt(&self.path, *offset, what).into());
        }
        if let Some(file) = self.newest_file().filter(|_| self.is_damaged()) {
            file.verify()?;
        }
        Ok(())
    }

    /// The newest snapshot, if a leader sent it.
    pub(crate) fn installed(&self) -> Option<SnapshotMeta> {
        let Head { applied, installed, .. } = &self.newest_file()?.head;
        Some(SnapshotMeta { last: *applied, membership: installed.clone()? })
    }

    /// If the newest file holds no state, `export` makes the snapshots for other members.
    pub(crate) fn export_with(
        &self,
        export: impl Fn() -> anyhow::Result<(Head, FrozenState)> + Send + Sync + 'static,
    ) {
        *self.export.lock() = Some(Arc::new(export));
    }

    /// Writes a snapshot durably. It becomes the newest, unless a later one was installed
    /// meanwhile.
    pub(crate) fn save(
        &self,
        head: Head,
        state: Option<FrozenState>,
        pace: Pace,
    ) -> anyhow::Result<()> {
        let _writer = self.writers.read_recursive();
        let replaced = self.newest_file().map_or(Ok(0), |file| file.file.size_bytes());
        let replaced = replaced.unwrap_or(0);
        let limit = || self.reserve.limit(&self.path, Some(replaced));
        let draft = || Ok(self.draft(&self.path, pace)?.within(limit()));
        let (file, name) = self.write_file(draft, head, state)?;
        self.replace(file, name, pace)
    }

    /// Writes a backup durably, replacing any file at `path`.
    pub(crate) fn back_up(
        &self,
        path: &Path,
        head: Head,
        state: Option<FrozenState>,
    ) -> anyhow::Result<()> {
        self.back_up_as(self.group, path, head, state)
    }

    /// The same for a state of any `group`.
    pub(crate) fn back_up_as(
        &self,
        group: GroupId,
        path: &Path,
        head: Head,
        state: Option<FrozenState>,
    ) -> anyhow::Result<()> {
        let head = Head { backup_of: Some(group), ..head };
        let (mut file, name) = self.write_file(|| self.extra_draft(path), head, state)?;
        name.rename(&mut file, path)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }

    /// Cancels all writes, and waits until none touches the directory.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        drop(self.writers.write());
    }

    /// Gives up the snapshot of a group that the log has forgotten. The file is set aside, unless
    /// it is sound and `is_copied`.
    pub(crate) fn retire(&self, host: &Host, is_copied: bool) -> io::Result<()> {
        self.close();
        let is_spare = is_copied && self.loss.get().is_none() && !self.is_damaged();
        self.newest.store(None);
        self.forget_unsaved();
        // The next replica replaces a base that stays.
        let _ = self.set_base(0);
        if is_spare {
            return remove_durably(&*self.vfs, &self.path);
        }
        set_aside::put(host, self.group, &self.path)
    }

    /// Begins a file that replaces no snapshot.
    fn extra_draft(&self, path: &Path) -> anyhow::Result<Draft> {
        Ok(self.draft(path, Pace::Background)?.within(self.reserve.limit(path, None)))
    }

    /// Begins a file without a limit. The host has claimed the room of a leader's snapshot.
    fn draft(&self, path: &Path, pace: Pace) -> anyhow::Result<Draft> {
        anyhow::ensure!(!self.is_closed.load(SeqCst), "the member has ended");
        let pace = if self.is_paced { pace } else { Pace::Full };
        Draft::create(&self.vfs, path, pace, Arc::clone(&self.is_closed))
    }

    fn replace(&self, mut file: SnapshotFile, name: Temporary, pace: Pace) -> anyhow::Result<()> {
        let mut replacing = self.replacing.lock();
        if file.head.applied.index.0 < self.past_base(self.applied().index.0) {
            return Ok(());
        }
        // If the old file was deleted, its readers get an empty one, and never the new one.
        let pin = |old: &ByName| self.vfs.open(&self.path, Open::Create).and_then(|_| old.pin());
        let pinned = replacing.as_ref().map_or(Ok(()), pin);
        pinned.with_context(|| format!("open {}", self.path.display()))?;
        name.rename(&mut file, &self.path)?;
        *replacing = release(&self.vfs, self.group, &mut file);
        let is_whole = !file.follows_given_state();
        let old = self.newest.swap(Some(Arc::new(file)));
        drop(replacing);
        if is_whole {
            self.forget_unsaved();
        }
        if let Some(old) = old.and_then(Arc::into_inner)
            && pace == Pace::Background
            && self.is_paced
        {
            self.free(&old);
        }
        Ok(())
    }

    /// Truncates a replaced file in steps. After an error, closing the file frees the rest.
    fn free(&self, old: &SnapshotFile) {
        for step in (1..=old.state_bytes / FREED_BYTES).rev() {
            let began = Instant::now();
            let freed = old.file.set_len(step * FREED_BYTES);
            let freed = freed.and_then(|()| Pace::Background.end_step(&*old.file, began));
            if freed.is_err() || self.is_closed.load(SeqCst) {
                return;
            }
        }
    }

    /// Writes the state of the state machine to a file that lasts as long as it is open.
    fn export(&self) -> anyhow::Result<SnapshotFile> {
        let export = self.export.lock().clone();
        let (head, state) = export.context("the group is not open here")?()?;
        let _writer = self.writers.read_recursive();
        Ok(self.write_file(|| self.extra_draft(&self.path), head, Some(state))?.0)
    }
}

impl StateSource for SnapshotStore {
    fn newest(&self) -> NewestState {
        let replica = self.replica.get().and_then(Weak::upgrade);
        let file = match self.newest_file() {
            Some(file) if file.has_state => Ok(file),
            // A receiver asks too, for pieces that need not be sent. That is not worth an export.
            Some(_) if replica.is_some_and(|it| it.receives_snapshot()) => Err(None),
            Some(_) => self.export().map(Arc::new).map_err(|error| Some(format!("{error:#}"))),
            None => Err(self.loss.get().map(|(_, what)| what.clone())),
        };
        let tables = vec![HEAD, PIECES];
        match file {
            Ok(file) => {
                let held_bytes = file.state_bytes + file.head.library.len() as u64;
                NewestState { applied: file.head.applied, view: file, tables, held_bytes }
            }
            Err(failure) => {
                let applied = if failure.is_some() { self.applied() } else { EntryId::default() };
                NewestState { view: Arc::new(NoState(failure)), tables, applied, held_bytes: 0 }
            }
        }
    }

    fn witness_tables(&self) -> Vec<Table> {
        vec![WITNESS_HEAD]
    }
}

/// An empty state or, if it holds an error's text, an unreadable one.
#[derive(Debug)]
struct NoState(Option<String>);

impl View for NoState {
    fn get(&self, _: Table, _: &[u8]) -> Result<Option<Bytes>, Error> {
        self.damage().map_or(Ok(None), Err)
    }

    fn scan(
        &self,
        _: Table,
        _: KeyBounds<'_>,
        _: Direction,
        _: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        self.damage().map_or(Ok(()), Err)
    }

    fn damage(&self) -> Option<Error> {
        self.0.clone().map(|what| Error::Backend { location: "the state machine".into(), what })
    }
}
