//! The single writer of the key space: decides what one engine commit contains, and if it is
//! synced.
//!
//! This ends step 7 of "One write" in `ARCHITECTURE.md`. The server's state machine passes a run of
//! committed entries to [`Store::apply_accounted`], and publishes the replies and events that it
//! returns. The code is pure, and runs on the thread that runs the apply loop's round. Other
//! threads read through a [`Reader`], an immutable view that later commits do not change.
//!
//! Three rules make the store a state machine that Raft can replicate:
//!
//! - The same entries give the same key space on every member (Raft paper, section 2). Caches,
//!   limits and the division into runs do not affect it. A command that fails, such as a put with
//!   an unknown lease, has an error as its reply and counts as applied.
//! - The applied index is in the same atomic commit as the changes. A persistent state machine
//!   needs that, or it would apply entries twice after a restart (Raft thesis, section 3.8).
//! - A commit need not be synced, because the log can replay it. The log may be compacted only up
//!   to a [checkpoint](Store::checkpoint).
//!
//! Most other methods do local maintenance between runs: purging compacted revisions, compacting
//! and rewriting the engine's files, and restoring a snapshot.

mod event_bytes;
pub(crate) mod known;
pub(crate) mod writer;

use std::sync::Arc;

use quorate_engine::{
    Batch, CompactionStatus, Durability, Engine, Flush, MemoryEngine, Rewrite, SizeBytes, View,
};

use self::{known::Known, writer::Writer};
use crate::{
    AccountRecords, Applied, ApplyOutput, Budget, Committed, CutReply, EntrySource, Error, Reader,
    Reply, TABLES,
    apply::{
        invariants,
        prefetch::{self, PREFETCHED_ENTRIES},
        run::{Finished, Run},
    },
    cache::CacheBounds,
    layers::{Applier, Applying, LayerState, Stack},
    purge::{self, Purge, Removals},
    schema::{META, STATE_KEY, State},
};

/// The approximate number of bytes by which a row of the history exceeds the command that put it.
const ROW_OVERHEAD_BYTES: usize = 48;
/// Keys and values may each take this much however little data there is, for as long as they are
/// in use.
const KEY_CACHE_BYTES_LEAST: usize = 8 << 20;
/// Values take at most this fraction of [`StoreLimits::key_cache_bytes_max`], and keys the rest.
const CACHED_VALUES_LIMIT_SHARE: usize = 4;

/// Limits of a [`Store`]. No result depends on them; tests lower them so that they are reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreLimits {
    /// The bytes that a run may write, or read for replies, before its remaining entries are left
    /// to the next run. A small command may do both with large values.
    pub run_bytes_max: usize,
    /// The deletion of a range or a lease with more keys is
    /// [unlisted](crate::RevisionEvents::unlisted).
    pub listed_deletions_max: usize,
    /// The bytes of writes from which such a deletion passes them to the engine in
    /// [parts](Engine::begin_part). A command also keeps no more bytes of deleted keys than this.
    pub deletion_part_bytes: usize,
    /// The number of index entries per cached key count. A count scans about as many.
    pub count_span_steps: usize,
    /// The memory limit for cached counts. Beyond it, each count covers more entries.
    pub count_bytes_max: usize,
    /// The size up to which the cache of newest versions [grows](Store::fit_cache).
    pub key_cache_bytes_max: usize,
    /// Whether a build with debug assertions reads the engine to check each command's changes and
    /// each answer of that cache. A test that counts allocations turns it off.
    pub cross_checks: bool,
}

impl StoreLimits {
    /// The bounds of the cache of newest versions for `live_bytes` of data.
    pub(crate) fn key_cache_bounds(&self, live_bytes: u64) -> CacheBounds {
        // Whole mebibytes, so that the bounds rarely change.
        let bound = |share: usize| (share >> 20 << 20).max(KEY_CACHE_BYTES_LEAST);
        let share = CacheBounds::share_of(live_bytes);
        let values_max = self.key_cache_bytes_max / CACHED_VALUES_LIMIT_SHARE;
        let values = bound(share.values).min(values_max);
        CacheBounds { keys: bound(share.keys).min(self.key_cache_bytes_max - values), values }
    }
}

impl Default for StoreLimits {
    fn default() -> Self {
        Self {
            run_bytes_max: 8 << 20,
            listed_deletions_max: 20_000,
            deletion_part_bytes: 32 << 20,
            count_span_steps: 256,
            count_bytes_max: 8 << 20,
            key_cache_bytes_max: 320 << 20,
            cross_checks: true,
        }
    }
}

/// The key space over an engine. Its memory consists of bounded caches and the writes of one run.
#[derive(Debug)]
pub struct Store {
    pub(crate) writer: Writer,
    /// The applied entry and the revisions, as of the last commit.
    pub(crate) state: State,
    pub(crate) layers: LayerState,
    /// The limits, caches and counts that are kept in memory between runs.
    known: Known,
    pub(crate) purge: Purge,
    /// The number of key versions purged since the store was opened.
    purged_versions: u64,
}

/// The outcome of a step of [`Store::rewrite`].
#[derive(Debug)]
pub enum Rewritten {
    /// There is more to copy.
    Partly {
        /// Bytes copied so far, out of about [`SizeBytes::in_use`].
        copied_bytes: u64,
    },
    /// The store has switched to a new engine. This is the old one, which earlier readers still
    /// use.
    Wholly(Box<dyn Engine>),
    /// The copy failed and was discarded. The store is unchanged.
    Failed(quorate_engine::Error),
}

impl Store {
    /// Opens the key space in `engine`, empty or not. Reads a few records, never all the data.
    ///
    /// # Errors
    /// [`Error::SchemaVersion`] for data of a later version, [`Error::Engine`],
    /// [`Error::Malformed`].
    pub fn open(engine: Box<dyn Engine>) -> Result<Self, Error> {
        let writer = Writer::open(engine)?;
        let stored = writer.view.get(META, STATE_KEY)?;
        let state = stored.map(|bytes| State::decode(&bytes)).transpose()?.unwrap_or_default();
        let layers = LayerState::load(&*writer.view)?;
        Ok(Self {
            state,
            known: Known::new(state.revision, StoreLimits::default(), layers.auth.tenants()),
            layers,
            purge: Purge::default(),
            purged_versions: 0,
            writer,
        })
    }

    /// Returns the store with other limits.
    #[must_use]
    pub fn with_limits(self, limits: StoreLimits) -> Self {
        Self { known: Known::new(self.state.revision, limits, self.layers.auth.tenants()), ..self }
    }

    /// Sizes the cache of newest versions for `live_bytes` of data: half of it for keys and a
    /// sixteenth for values, and together at most [`StoreLimits::key_cache_bytes_max`].
    pub fn fit_cache(&self, live_bytes: u64) {
        self.known.caches.keys.resize(self.known.limits.key_cache_bounds(live_bytes));
    }

    /// The last applied entry. The next one that [`Store::apply`] takes is the one after it.
    pub fn applied(&self) -> Applied {
        self.state.applied
    }

    /// The current revision.
    pub fn revision(&self) -> i64 {
        self.state.revision
    }

    /// The feature level, without a read.
    pub fn feature_level(&self) -> u8 {
        self.writer.level
    }

    /// A reader of the current state. Later changes do not affect it.
    pub fn reader(&self) -> Reader {
        let caches = Arc::clone(&self.known.caches);
        Reader::new(Arc::clone(&self.writer.view), self.state, self.layers.clone(), caches)
    }

    /// Applies a run of entries as one engine commit, which also records the last applied entry. A
    /// large run is cut short after at least one entry; the entries after [`Store::applied`] remain
    /// to be applied.
    ///
    /// When it returns, replies may be given to clients and events to watchers. With
    /// [`Durability::Relaxed`], the log must keep the run until a later durable commit.
    ///
    /// # Errors
    /// Any is fatal, unless the store is [rewound](Store::rewind) after damage. [`Error::Gap`] when
    /// an entry does not follow the applied one, [`Error::CommandVersion`] and
    /// [`Error::CommandMalformed`] for an entry that can't be read, [`Error::SiteRulesMissing`].
    pub fn apply(
        &mut self,
        run: &[Committed<'_>],
        durability: Durability,
    ) -> Result<ApplyOutput, Error> {
        self.apply_accounted(run, &[], durability, |_, _| Ok(AccountRecords::default()))
    }

    /// As [`Store::apply`], with the `sources` of the run's entries as far as they are known.
    ///
    /// `account` is called before the commit, with the last applied entry and the output. The
    /// records that it returns are part of the same commit, so a crash cannot separate them from
    /// the state that they describe. If it fails, nothing is committed.
    ///
    /// # Errors
    /// As [`Store::apply`].
    pub fn apply_accounted(
        &mut self,
        run: &[Committed<'_>],
        sources: &[EntrySource<'_>],
        durability: Durability,
        account: impl FnOnce(Applied, &ApplyOutput) -> Result<AccountRecords, Error>,
    ) -> Result<ApplyOutput, Error> {
        let durable_before = self.layers.durable_part();
        // With a limit of zero, no entry would ever be applied.
        let run_bytes_max = self.known.limits.run_bytes_max.max(1);
        let commands = run.iter().filter_map(|entry| entry.command);
        self.known.coming_bytes = commands.map(|it| it.len() + ROW_OVERHEAD_BYTES).sum();
        let mut applying = Run::new(&mut self.writer, &mut self.known, self.state);
        applying.reserve(run.len());
        for (nth, entry) in run.iter().enumerate() {
            // Small commands can rewrite or return large values, so the size of the entries does
            // not bound the memory of a run.
            if applying.made_bytes() >= run_bytes_max {
                break;
            }
            // Looking up several keys ahead is cheaper than one by one. It changes no result.
            if nth % PREFETCHED_ENTRIES == 0 {
                let next = run.get(nth..run.len().min(nth + PREFETCHED_ENTRIES));
                prefetch::index_of(applying.stored(), next.unwrap_or_default());
            }
            // A command passes the layers, such as permissions and quotas, before it reaches the
            // keys.
            let layers = &mut self.layers;
            applying.entry(
                entry,
                sources.get(nth).copied().unwrap_or_default(),
                |run, command| Stack::apply(&mut Applying { run, layers }, command),
            )?;
        }
        let Finished { mut batch, state, mut output, cuts } = applying.finish();
        invariants::check_run(run, &state, &output);
        account(state.applied, &output)?.write(&mut batch);
        // A change of authentication is synced at once. A member that restarts without a quorum
        // serves its last durable state, in which revoked access must not return.
        let is_auth_unchanged = durable_before == self.layers.durable_part();
        let durability = if is_auth_unchanged { durability } else { Durability::Durable };
        self.writer.commit(&mut batch, &[], durability)?;
        self.writer.is_torn = false;
        // The next run reuses the batch's memory.
        self.writer.spare = batch;
        self.state = state;
        // A transaction whose ranges outgrew their limit is applied all the same. Its reply gets a
        // view of the committed state, from which the handler reads them without delaying later
        // entries.
        for (position, ranges) in cuts {
            if let Some(Ok(reply)) = output.replies.get_mut(position)
                && let Reply::Txn(response) = reply
            {
                let view = Arc::clone(&self.writer.view);
                *reply = Reply::Cut(CutReply::new(std::mem::take(response), ranges, view).into());
            }
        }
        Ok(output)
    }

    /// Forgets what a run or a step of maintenance did before one of its reads met damage. `before`
    /// is a reader of the last commit. The store can then be used again, unless it
    /// [needs a snapshot](Store::needs_snapshot): the run may have given parts of a large deletion
    /// to the engine. Readers do not see those, and a crash drops them, but the store must then
    /// neither write nor make a checkpoint.
    pub fn rewind(&mut self, before: &Reader) {
        debug_assert_eq!(before.applied(), self.state.applied, "a reader of another state");
        self.layers = before.layers.clone();
        self.known = Known::new(self.state.revision, self.known.limits, self.layers.auth.tenants());
        self.purge = Purge::default();
        if self.writer.is_torn {
            self.writer.view = Arc::clone(before.view());
        }
        self.writer.note_state(&self.state);
    }

    /// Whether the usage of a prefix with a quota may still have to be counted.
    pub fn is_counting_usage(&self) -> bool {
        self.known.accounts.is_counting()
    }

    /// Continues to count the usage of such prefixes, within `budget`. No reply depends on these
    /// steps: a write that needs a count finishes it.
    ///
    /// # Errors
    /// [`Error::Engine`], [`Error::Malformed`].
    pub fn count_usage_within(&mut self, budget: &mut Budget) -> Result<(), Error> {
        self.known.accounts.count_within(&self.writer.view, self.state.compact_revision, budget)
    }

    /// Removes what compaction made unreachable, within `budget`, which bounds the bytes that are
    /// read and removed. Returns whether there is more.
    ///
    /// Local to this member: answers and hashes are the same before and after.
    ///
    /// # Errors
    /// [`Error::Engine`], [`Error::Malformed`].
    pub fn purge_within(&mut self, budget: &mut Budget) -> Result<bool, Error> {
        self.commit_purge_step(|purge, view, state| purge.step(view, state, budget))
    }

    /// As [`Store::purge_within`], for the next `keys_max` changes, whatever their size.
    ///
    /// # Errors
    /// As [`Store::purge_within`].
    pub fn purge(&mut self, mut keys_max: usize) -> Result<bool, Error> {
        self.purge_changes(&mut keys_max, &mut Budget::unlimited())
    }

    /// Purges as many of the next `changes` as `budget` allows, and subtracts them from `changes`.
    /// Once that is zero, the rows depend only on the number of changes and on the rows before, in
    /// every release and with any budgets. So members can sign them.
    ///
    /// # Errors
    /// As [`Store::purge_within`].
    pub fn purge_changes(
        &mut self,
        changes: &mut usize,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        self.commit_purge_step(|purge, view, state| purge.walk(view, state, changes, budget))
    }

    /// Runs `step`, and commits its removals. Returns whether there is more to purge.
    fn commit_purge_step(
        &mut self,
        step: impl FnOnce(&mut Purge, &dyn View, &mut State) -> Result<Removals, Error>,
    ) -> Result<bool, Error> {
        if !purge::is_due(&self.state) {
            return Ok(false);
        }
        let mut state = self.state;
        let mut batch = Batch::new();
        let (versions, removed) =
            step(&mut self.purge, &*self.writer.view, &mut state)?.write(&mut batch);
        invariants::check_purge(&self.state, &state);
        if versions > 0 || state != self.state {
            // The purge's position is in the same commit as its removals. So the commit need not be
            // synced: after a crash, the purge repeats what was lost.
            batch.put(META, STATE_KEY, state.encode());
            self.writer.commit(&mut batch, &removed, Durability::Relaxed)?;
            self.purged_versions += versions as u64;
            self.state = state;
        }
        Ok(purge::is_due(&self.state))
    }

    /// The number of key versions that purging has removed since the store was opened or
    /// restored.
    pub fn purged_versions(&self) -> u64 {
        self.purged_versions
    }

    /// The number of open engine views, including the store's own.
    pub fn views_held(&self) -> usize {
        self.writer.engine.views_held()
    }

    /// Copies about `bytes` more of the state into a new engine without free space, and switches to
    /// it once the copy is complete: durably, as after a checkpoint. Any call is allowed between
    /// two steps; a restore restarts the copy.
    ///
    /// # Errors
    /// [`Error::Engine`] when the new engine can't take the old one's place. Fatal.
    pub fn rewrite(&mut self, bytes: usize) -> Result<Rewritten, Error> {
        self.rewrite_into(|engine| engine.rewrite(&TABLES), bytes)
    }

    /// As [`Store::rewrite`], into the copy that `begin` makes of the engine unless one is under
    /// way.
    ///
    /// # Errors
    /// As [`Store::rewrite`].
    pub fn rewrite_into(
        &mut self,
        begin: impl FnOnce(&dyn Engine) -> Result<Box<dyn Rewrite>, quorate_engine::Error>,
        bytes: usize,
    ) -> Result<Rewritten, Error> {
        let begun = self.writer.rewrite.take().map_or_else(|| begin(&*self.writer.engine), Ok);
        match begun.and_then(|mut rewrite| Ok((rewrite.copy(&*self.writer.view, bytes)?, rewrite)))
        {
            Ok((true, rewrite)) => {
                let old = std::mem::replace(&mut self.writer.engine, rewrite.finish()?);
                self.writer.view = self.writer.engine.view()?;
                Ok(Rewritten::Wholly(old))
            }
            Ok((false, rewrite)) => {
                let copied_bytes = rewrite.copied_bytes();
                self.writer.rewrite = Some(rewrite);
                Ok(Rewritten::Partly { copied_bytes })
            }
            Err(error) => Ok(Rewritten::Failed(error)),
        }
    }

    /// The status of the engine's file compaction; `None` if it is not log-structured.
    pub fn file_compaction(&self) -> Option<CompactionStatus> {
        self.writer.engine.compaction()
    }

    /// The next step of compacting the files of the engine, or of its copy, for any thread to run.
    ///
    /// # Errors
    /// [`Error::Engine`]: an earlier one failed.
    pub fn next_file_compaction(&mut self) -> Result<Option<Flush>, Error> {
        let job = self.writer.engine.next_compaction()?;
        Ok(job.or_else(|| self.writer.rewrite.as_mut()?.next_compaction()))
    }

    /// Installs the result of a finished step. Readers taken from then on use the new files.
    ///
    /// # Errors
    /// [`Error::Engine`]: it failed.
    pub fn end_file_compaction(&mut self) -> Result<(), Error> {
        self.writer.engine.end_flush()?;
        self.writer.refresh_view()
    }

    /// Makes the next steps drop all that was removed before the last checkpoint.
    pub fn begin_full_file_compaction(&mut self) {
        self.writer.engine.begin_full_compaction();
    }

    /// Makes everything applied so far durable. Recovery then needs no log entry up to
    /// [`Store::applied`].
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn checkpoint(&mut self) -> Result<(), Error> {
        self.writer.commit(&mut Batch::new(), &[], Durability::Durable)
    }

    /// Whether enough data is not yet durable that a checkpoint should begin.
    pub fn wants_checkpoint(&self) -> bool {
        self.writer.engine.wants_flush()
    }

    /// Begins a [checkpoint](Store::checkpoint) of the state as it is now, for another thread to
    /// carry out while this one applies.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn begin_checkpoint(&mut self) -> Result<Flush, Error> {
        Ok(self.writer.engine.begin_flush()?)
    }

    /// Whether the checkpoint that was begun is durable. Never waits. Readers taken from then on
    /// keep less in memory.
    ///
    /// # Errors
    /// [`Error::Engine`]: it failed.
    pub fn end_checkpoint(&mut self) -> Result<bool, Error> {
        let is_done = self.writer.engine.end_flush()?;
        if is_done {
            self.writer.refresh_view()?;
        }
        Ok(is_done)
    }

    /// The size of the engine.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn size(&self) -> Result<SizeBytes, Error> {
        Ok(self.writer.engine.size_bytes()?)
    }

    /// Replaces the state, as for a received snapshot (Raft paper, section 7): passes the engine to
    /// `install`, and continues with the one that `install` returns.
    ///
    /// Earlier readers still use the old engine: they get errors if it is dropped while
    /// [`Engine::views_held`] reports any.
    ///
    /// # Errors
    /// As [`Store::open`], and those of `install`. Any is fatal.
    pub fn restore<E: From<Error>>(
        &mut self,
        install: impl FnOnce(Box<dyn Engine>) -> Result<Box<dyn Engine>, E>,
    ) -> Result<(), E> {
        // A partial copy of the old state must never take the place of the new one.
        self.writer.rewrite = None;
        let old = std::mem::replace(&mut self.writer.engine, Box::new(MemoryEngine::new()));
        let mut restored = Self::open(install(old)?)?.with_limits(self.known.limits);
        restored.layers.configure_as(&self.layers);
        *self = restored;
        Ok(())
    }

    /// Returns the engine. Views stay valid.
    pub fn into_engine(self) -> Box<dyn Engine> {
        self.writer.engine
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_bounds_follow_the_data_up_to_their_limit() {
        let mebibytes = |limits: StoreLimits, live: u64| {
            let CacheBounds { keys, values } = limits.key_cache_bounds(live << 20);
            (keys >> 20, values >> 20)
        };
        let usual = StoreLimits::default();
        assert_eq!([0, 160, 100_000].map(|it| mebibytes(usual, it)), [(8, 8), (80, 10), (240, 80)]);
        assert_eq!(mebibytes(StoreLimits { key_cache_bytes_max: 4 << 20, ..usual }, 160), (3, 1));
    }
}
