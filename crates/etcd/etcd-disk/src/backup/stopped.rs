//! A stopped member of Quorate: its state, and the log entries beyond it.
//!
//! All of that log counts, as when a new cluster is forced: a member that was killed can't tell how
//! much of it was acknowledged. It is applied to a copy, since the member's cluster may still
//! discard those entries. If the log is damaged, the state is [salvaged](StoppedMember::salvage)
//! with the entries that can still be read.

use std::{
    collections::BTreeSet,
    ops::{Bound, ControlFlow},
    path::Path,
    sync::Arc,
};

use quorate_engine::{Batch, Direction, Durability, Engine, View};
use quorate_etcd_kv::{
    Budget, Command, Committed, Reader, Rewritten, Store, TABLES, sites::SiteRules,
};
use quorate_host::{Bootstrap, SYSTEM_GROUP, log_unopened, owner};
use quorate_node::{Entry, Envelope, GroupLog, LogRecord, LogStore};
use quorate_raft::{
    EntryId, EntryKind, EntryMeta, EntryRange, Index, Membership, SnapshotMeta, Term,
};
use quorate_storage::{EngineConfig, StateDir, Wal, WalConfig, salvage_entries};
use quorate_vfs::{Open, OverlayVfs, Vfs};

use crate::backup::{
    Meter, Stage,
    error::{During, Error, Result},
};

/// The bytes that are copied, or read from the log, at a time.
pub(crate) const COPIED_BYTES_MAX: usize = 4 << 20;

/// The [`Budget`] of one commit of a purge.
const PURGE_STEPS: usize = 16_384;

/// A data directory that is open as its server would open it, and locked.
#[derive(Debug)]
pub struct StoppedMember {
    log: Log,
    store: Store,
    last: EntryId,
    /// The voters after `last`.
    membership: Option<Membership>,
    /// The log's start without the applied entries; `None` if the log does not lead to the state.
    applied: Option<SnapshotMeta>,
    site_rules: Option<&'static SiteRules>,
}

/// The source of the entries beyond the state.
#[derive(Debug)]
enum Log {
    Intact(Box<Wal>),
    /// The entries that are not read yet.
    Salvaged(Vec<Entry>),
}

impl Log {
    /// The first entries of `range`, which must follow those of the previous call.
    fn read(&mut self, range: EntryRange) -> Result<Vec<Entry>> {
        match self {
            Self::Intact(log) => Ok(log.read(SYSTEM_GROUP, range, COPIED_BYTES_MAX as u64)?),
            Self::Salvaged(entries) => Ok(std::mem::take(entries)),
        }
    }
}

impl StoppedMember {
    /// Opens `data_dir` without changing it: what recovery writes stays in memory. So the release
    /// that wrote it can still start on it.
    ///
    /// # Errors
    /// As [`StoppedMember::open`].
    pub fn open_read_only(vfs: &Arc<dyn Vfs>, data_dir: &Path) -> Result<Self> {
        Self::open(&(Arc::new(OverlayVfs::new(Arc::clone(vfs))) as _), data_dir)
    }

    /// Opens `data_dir`.
    ///
    /// # Errors
    /// It holds no member, holds a witness, is in use, or is damaged.
    pub fn open(vfs: &Arc<dyn Vfs>, data_dir: &Path) -> Result<Self> {
        check_member(vfs, data_dir, &["state/state", "wal/marks"])?;
        let (mut log, mut logs) =
            Wal::open(Arc::clone(vfs), &data_dir.join("wal"), WalConfig::default())
                .map_err(|error| log_unopened(error, data_dir))?;
        let (dir, store) = open_state(vfs, data_dir)?;
        let installed = dir.installed_snapshot(&**store.reader().view())?;
        let entries = logs.remove(&SYSTEM_GROUP).unwrap_or_default();
        let applied = store.applied();
        let index = Index(applied.index);
        if entries.term_at(index) == Some(Term(applied.term)) {
            // Until the first change or snapshot, the log does not name the members.
            let initial = || quorate_host::RecoveredIdentity::find(vfs, data_dir);
            let mut at = |index| -> Result<_> {
                let logged = membership_at(&mut log, &entries, index)?;
                Ok(logged.or_else(|| Some(initial()?.identity.membership())))
            };
            let last = EntryId { term: Term(applied.term), index };
            let applied = at(index)?.map(|membership| SnapshotMeta { last, membership });
            let last = entries.last();
            let membership = at(last.index)?;
            let log = Log::Intact(log.into());
            return Ok(Self { log, store, last, membership, applied, site_rules: None });
        }
        // A crash came before the log recorded an installed snapshot.
        let is_ahead = installed.is_some_and(|head| head.index == index.0)
            && entries.hard_state.commit < index;
        if !is_ahead {
            return Err(Error::StateAndLogDiffer(data_dir.to_owned()));
        }
        Ok(Self {
            log: Log::Intact(log.into()),
            store,
            last: EntryId { term: Term(applied.term), index },
            membership: None,
            applied: None,
            site_rules: None,
        })
    }

    /// Opens the state in `data_dir` without changing it, whatever has become of the log. The
    /// member may have acknowledged more entries than its [last](Self::last) readable one.
    ///
    /// # Errors
    /// It holds no member, holds a witness, is in use, or its state is damaged.
    pub fn salvage(vfs: &Arc<dyn Vfs>, data_dir: &Path) -> Result<Self> {
        let vfs = &(Arc::new(OverlayVfs::new(Arc::clone(vfs))) as _);
        check_member(vfs, data_dir, &["state/state"])?;
        let (_, store) = open_state(vfs, data_dir)?;
        let applied = store.applied();
        let applied = EntryId { term: Term(applied.term), index: Index(applied.index) };
        let entries = salvage_entries(&**vfs, &data_dir.join("wal"), SYSTEM_GROUP, applied);
        let last = EntryId {
            term: entries.last().map_or(applied.term, |entry| entry.meta.term),
            index: Index(applied.index.0 + entries.len() as u64),
        };
        Ok(Self {
            log: Log::Salvaged(entries),
            store,
            last,
            membership: None,
            applied: None,
            site_rules: None,
        })
    }

    /// Whether it was [salvaged](Self::salvage).
    pub fn is_salvaged(&self) -> bool {
        matches!(self.log, Log::Salvaged(_))
    }

    /// Returns the member with the rules that replay the log of a parent or a site.
    #[must_use]
    pub fn with_sites(self, rules: &'static SiteRules) -> Self {
        Self { site_rules: Some(rules), ..self }
    }

    /// The last entry of its log. The member with the highest term, and then index, is the newest.
    pub fn last(&self) -> EntryId {
        self.last
    }

    /// Its state, without the entries that only the log has.
    pub fn applied_state(&self) -> Reader {
        self.store.reader()
    }

    /// The voters with data that are not among `given`, if those absent could have committed a
    /// write that no given member has.
    pub fn absent_majority(&self, given: &BTreeSet<u64>) -> Vec<u64> {
        let sets = self.membership.iter().flat_map(|it| [&it.voters, &it.voters_outgoing]);
        let absent = sets.flat_map(|voters| {
            let absent: Vec<_> = voters.iter().filter(|it| !given.contains(&it.0)).collect();
            if 2 * absent.len() > voters.len() { absent } else { Vec::new() }
        });
        absent.filter(|it| !it.is_witness()).map(|it| it.0).collect()
    }

    /// Rewrites the state without its free space and the log without its applied entries, so that
    /// no file holds a compacted value. Returns the state's size before and after, in bytes.
    ///
    /// # Errors
    /// Those of the disk, or [`Error::CompactionUnapplied`]. The member is intact.
    pub fn defragment(mut self, meter: Meter<'_>) -> Result<(u64, u64)> {
        let before = self.store.size()?.total;
        while self.store.purge_within(&mut Budget::new(PURGE_STEPS))? {}
        self.store.checkpoint()?;
        self.rewrite_state(meter)?;
        self.erase_log()?;
        Ok((before, self.store.size()?.total))
    }

    fn erase_log(&mut self) -> Result<()> {
        let (Log::Intact(log), Some(base)) = (&mut self.log, &self.applied) else {
            return Err(Error::CompactionUnapplied);
        };
        if base.last.index > Index(0) {
            log.append(&[LogRecord::Compacted { group: SYSTEM_GROUP, base }])?;
        }
        log.begin_erasure()?;
        while !log.continue_erasure()? {}
        let mut rest = EntryRange { first: base.last.index.next(), last: self.last.index };
        while !rest.is_empty() {
            let entries = self.log.read(rest)?;
            if entries.iter().any(may_compact) {
                return Err(Error::CompactionUnapplied);
            }
            rest.first.0 += entries.len() as u64;
        }
        Ok(())
    }

    fn rewrite_state(&mut self, meter: Meter<'_>) -> Result<()> {
        let in_use = self.store.size()?.in_use;
        let mut tell = Stage::Defragment.begin(in_use, meter);
        if self.store.file_compaction().is_some() {
            self.store.begin_full_file_compaction();
            while let Some(step) = self.store.next_file_compaction()? {
                step();
                self.store.end_file_compaction()?;
            }
            // Compaction sets damaged ranges aside and continues, so check for damage.
            if let Some(damage) = self.store.reader().damage() {
                return Err(damage.into());
            }
            tell(in_use);
            return Ok(());
        }
        loop {
            match self.store.rewrite(COPIED_BYTES_MAX)? {
                Rewritten::Partly { copied_bytes } => tell(copied_bytes),
                Rewritten::Wholly(_) => return Ok(()),
                Rewritten::Failed(error) => return Err(error.into()),
            }
        }
    }

    /// The state after the log's last entry: the member's own, or, if that lacks entries, a copy in
    /// the empty engine `scratch`.
    ///
    /// # Errors
    /// An entry can't be applied; those of the disk.
    pub fn newest(mut self, scratch: Box<dyn Engine>, meter: Meter<'_>) -> Result<Store> {
        Ok(self.copy_if_behind(scratch, meter)?.unwrap_or(self.store))
    }

    /// As [`Self::newest`], but `None` if that is the member's own state.
    ///
    /// # Errors
    /// The same.
    pub fn copy_if_behind(
        &mut self,
        mut scratch: Box<dyn Engine>,
        meter: Meter<'_>,
    ) -> Result<Option<Store>> {
        if self.store.applied().index == self.last.index.0 {
            return Ok(None);
        }
        let tell = Stage::Copy.begin(self.store.size()?.in_use, meter);
        copy(&**self.store.reader().view(), &mut *scratch, tell)?;
        self.replay(Store::open(scratch)?, meter).map(Some)
    }

    /// The member's own state.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Applies the log beyond the member's state to `copy`, which was made from that state.
    ///
    /// # Errors
    /// An entry can't be applied; those of the disk.
    pub fn replay(&mut self, copy: Store, meter: Meter<'_>) -> Result<Store> {
        let last = self.last.index;
        let mut store = copy.with_sites(self.site_rules);
        let before = store.applied().index;
        let mut tell = Stage::Replay.begin(last.0 - before, meter);
        while store.applied().index < last.0 {
            let first = Index(store.applied().index).next();
            let entries = self.log.read(EntryRange { first, last })?;
            if entries.is_empty() {
                break;
            }
            let mut run = Vec::new();
            for (index, entry) in (first.0..).zip(&entries) {
                let open = || {
                    Envelope::open(&entry.payload).during(|| format!("entry {index} can't be read"))
                };
                let envelope = (entry.meta.kind == EntryKind::Normal).then(open).transpose()?;
                let command = envelope.map(|envelope| envelope.command);
                run.push(Committed { index, term: entry.meta.term.0, command, reply_bytes_max: 0 });
            }
            store.apply(&run, Durability::Relaxed)?;
            tell(store.applied().index - before);
        }
        Ok(store)
    }
}

/// Checks that `data_dir` is that of a whole member with keys, and has the files `parts`.
fn check_member(vfs: &Arc<dyn Vfs>, data_dir: &Path, parts: &[&str]) -> Result<()> {
    let shown = data_dir.display();
    if Bootstrap::is_unfinished(&**vfs, data_dir)? {
        return Err(Error::RestoreUnfinished(data_dir.to_owned()));
    }
    let me = owner(vfs, data_dir)?.ok_or_else(|| Error::NoMember(data_dir.to_owned()))?;
    if me.is_witness() {
        return Err(Error::Witness(data_dir.to_owned()));
    }
    // Opening would create missing files, which would hide their loss from a server.
    for part in parts {
        vfs.open(&data_dir.join(part), Open::Read).during(|| format!("open {shown}/{part}"))?;
    }
    Ok(())
}

fn open_state(vfs: &Arc<dyn Vfs>, data_dir: &Path) -> Result<(StateDir, Store)> {
    let dir = StateDir::lock(Arc::clone(vfs), &data_dir.join("state"), EngineConfig::default())?;
    let store = Store::open(crate::state::open(&dir, &quorate_lsm::LsmResources::default())?)?;
    Ok((dir, store))
}

/// Whether applying `entry` may compact the history.
fn may_compact(entry: &Entry) -> bool {
    if entry.meta.kind != EntryKind::Normal {
        return false;
    }
    let command = Envelope::open(&entry.payload).ok().map(|it| Command::decode(it.command));
    match command {
        Some(Ok(Command::By(_, inner))) => matches!(*inner, Command::Compaction(_)),
        Some(Ok(command)) => matches!(command, Command::Compaction(_) | Command::Standby(_)),
        Some(Err(_)) | None => true,
    }
}

/// The membership after entry `upto`, if the log names it.
fn membership_at(
    log: &mut Wal,
    entries: &GroupLog<EntryMeta>,
    upto: Index,
) -> Result<Option<Membership>> {
    let count = usize::try_from(upto.0 - entries.base().index.0).unwrap_or(usize::MAX);
    let mut earlier = entries.entries.iter().take(count);
    let Some(offset) = earlier.rposition(|it| it.kind == EntryKind::Membership) else {
        return Ok(entries.base.as_ref().map(|base| base.membership.clone()));
    };
    let index = Index(entries.base().index.0 + 1 + offset as u64);
    let read = log.read(SYSTEM_GROUP, EntryRange { first: index, last: index }, u64::MAX)?;
    Ok(read.first().and_then(|entry| Membership::from_bytes(&entry.payload)))
}

fn copy(from: &dyn View, to: &mut dyn Engine, mut tell: impl FnMut(u64)) -> Result<()> {
    let mut batch = Batch::new();
    let mut bytes = 0;
    let mut copied_bytes = 0;
    for table in TABLES {
        let mut done = Ok(());
        from.scan(
            table,
            (Bound::Unbounded, Bound::Unbounded),
            Direction::Forward,
            &mut |key, value| {
                batch.put(table, key, value);
                bytes += key.len() + value.len();
                if bytes >= COPIED_BYTES_MAX {
                    copied_bytes += bytes as u64;
                    tell(copied_bytes);
                    (done, bytes) = (to.commit(std::mem::take(&mut batch), Durability::Relaxed), 0);
                }
                if done.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            },
        )?;
        done?;
    }
    Ok(to.commit(batch, Durability::Relaxed)?)
}
