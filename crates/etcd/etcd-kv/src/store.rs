//! The single writer of the key space.

use std::sync::Arc;

use quorate_engine::{
    Batch, CompactionStatus, Durability, Engine, Flush, MemoryEngine, Rewrite, SizeBytes, Table,
    View,
};

use crate::{
    AccountRecords, Applied, ApplyOutput, Budget, Committed, Error, Reader, TABLES,
    alarm::Raised,
    auth::AuthStore,
    change::Known,
    feature_level,
    prefetch::{self, PREFETCHED_ENTRIES},
    purge::{self, Purge, Removals},
    run::{Finished, Run},
    schema::{META, SCHEMA_KEY, SCHEMA_VERSION, STATE_KEY, State},
};

/// The bytes that a row of the history has beyond those of the command that put it, about.
const ROW_OVERHEAD_BYTES: usize = 48;

/// Limits of a [`Store`]. No result depends on them; tests lower them so that they are reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreLimits {
    /// The bytes that a run may write, or read for replies, before its remaining entries are left
    /// to the next run. A small command may do both with large values.
    pub run_bytes_max: usize,
    /// The deletion of a range with more keys is [unlisted](crate::RevisionEvents::unlisted).
    pub listed_deletions_max: usize,
    /// The number of index entries per cached key count. A count scans about as many.
    pub count_span_steps: usize,
    /// The memory limit for cached counts. Beyond it, each count covers more entries.
    pub count_bytes_max: usize,
}

impl Default for StoreLimits {
    fn default() -> Self {
        Self {
            run_bytes_max: 8 << 20,
            listed_deletions_max: 20_000,
            count_span_steps: 256,
            count_bytes_max: 8 << 20,
        }
    }
}

/// The key space over an engine.
///
/// Memory is a bounded cache and what one run writes; nothing grows with the number of keys.
#[derive(Debug)]
pub struct Store {
    engine: Box<dyn Engine>,
    view: Arc<dyn View>,
    state: State,
    raised: Raised,
    auth: Arc<AuthStore>,
    known: Known,
    /// Whether the schema version is stored in the engine.
    has_schema: bool,
    /// The size of the stored [`State`] with its key; 0 if there is none.
    state_bytes: usize,
    purge: Purge,
    /// The number of key versions purged since the store was opened.
    purged_versions: u64,
    /// A compact copy of the engine in progress, which also receives every commit.
    rewrite: Option<Box<dyn Rewrite>>,
    /// The feature level.
    level: u8,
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
        let view = engine.view()?;
        let has_schema = check_schema(&*view)?;
        let (state, state_bytes) = match view.get(META, STATE_KEY)? {
            Some(bytes) => (State::decode(&bytes)?, STATE_KEY.len() + bytes.len()),
            None => (State::default(), 0),
        };
        let raised = Raised::load(&*view)?;
        let auth = Arc::new(AuthStore::load(&*view)?);
        Ok(Self {
            level: feature_level::read(&*view)?,
            engine,
            view,
            state,
            raised,
            auth,
            known: Known::new(state.revision, StoreLimits::default()),
            has_schema,
            state_bytes,
            purge: Purge::default(),
            purged_versions: 0,
            rewrite: None,
        })
    }

    /// Returns the store with other limits.
    #[must_use]
    pub fn with_limits(self, limits: StoreLimits) -> Self {
        Self { known: Known::new(self.state.revision, limits), ..self }
    }

    /// The last applied entry. The next one that [`Store::apply`] takes is the one after it.
    pub fn applied(&self) -> Applied {
        self.state.applied
    }

    /// The feature level, without a read.
    pub fn feature_level(&self) -> u8 {
        self.level
    }

    /// The state after the last call that changed it.
    pub fn reader(&self) -> Reader {
        let (auth, counts) = (Arc::clone(&self.auth), Arc::clone(&self.known.counts));
        Reader::new(Arc::clone(&self.view), self.state, self.raised, auth, counts)
    }

    /// Applies a run of entries as one engine commit that holds the applied entry as well. A large
    /// run is cut short, after at least one entry: those after [`Store::applied`] are still to be
    /// applied.
    ///
    /// Replies may be given to clients, and events to watchers, when it returns; with
    /// [`Durability::Relaxed`] the log must still hold the run until a later durable commit.
    ///
    /// # Errors
    /// Any is fatal; the store must not be used any more. [`Error::Gap`] when an entry does not
    /// follow the applied one, [`Error::CommandVersion`] and [`Error::CommandMalformed`] for an
    /// entry that can't be read.
    pub fn apply(
        &mut self,
        run: &[Committed<'_>],
        durability: Durability,
    ) -> Result<ApplyOutput, Error> {
        self.apply_accounted(run, durability, |_, _| AccountRecords::default())
    }

    /// As [`Store::apply`]. `account` sees how far the run was applied and with what output, and
    /// the records that it returns are part of the same commit.
    ///
    /// # Errors
    /// As [`Store::apply`].
    pub fn apply_accounted(
        &mut self,
        run: &[Committed<'_>],
        durability: Durability,
        account: impl FnOnce(Applied, &ApplyOutput) -> AccountRecords,
    ) -> Result<ApplyOutput, Error> {
        let auth_before = (self.auth.is_enabled(), self.auth.revision());
        let run_bytes_max = self.known.limits.run_bytes_max.max(1);
        let commands = run.iter().filter_map(|entry| entry.command);
        self.known.coming_bytes = commands.map(|it| it.len() + ROW_OVERHEAD_BYTES).sum();
        let mut applying = Run::new(
            Arc::clone(&self.view),
            &mut self.known,
            self.state,
            self.raised,
            &mut self.auth,
        );
        for (nth, entry) in run.iter().enumerate() {
            if applying.made_bytes() >= run_bytes_max {
                break;
            }
            if nth % PREFETCHED_ENTRIES == 0 {
                let next = run.get(nth..run.len().min(nth + PREFETCHED_ENTRIES));
                prefetch::index_of(&*self.view, next.unwrap_or_default());
            }
            applying.entry(entry)?;
        }
        let Finished { mut batch, state, raised, output } = applying.finish();
        account(state.applied, &output).write(&mut batch);
        // A member that starts without a quorum serves its last durable state, so an auth change
        // must be durable: revoked access must not return.
        let is_same = auth_before == (self.auth.is_enabled(), self.auth.revision());
        self.commit(batch, Vec::new(), if is_same { durability } else { Durability::Durable })?;
        (self.state, self.raised) = (state, raised);
        Ok(output)
    }

    /// Removes what compaction made unreachable, within `budget`, which bounds the bytes that are
    /// read and removed. Returns whether there is more.
    ///
    /// Local to this member: answers and hashes are the same before and after.
    ///
    /// # Errors
    /// [`Error::Engine`], [`Error::Malformed`].
    pub fn purge_within(&mut self, budget: &mut Budget) -> Result<bool, Error> {
        self.purge_by(|purge, view, state| purge.step(view, state, budget))
    }

    /// The same for the next `keys_max` changes, whatever their size. The rows that are left depend
    /// only on the rows before, in every release, so members can sign them.
    ///
    /// # Errors
    /// As [`Store::purge_within`].
    pub fn purge(&mut self, keys_max: usize) -> Result<bool, Error> {
        self.purge_by(|purge, view, state| purge.walk(view, state, keys_max))
    }

    fn purge_by(
        &mut self,
        step: impl FnOnce(&mut Purge, &dyn View, &mut State) -> Result<Removals, Error>,
    ) -> Result<bool, Error> {
        if !purge::is_due(&self.state) {
            return Ok(false);
        }
        let (mut state, mut batch) = (self.state, Batch::new());
        let (versions, removed) = step(&mut self.purge, &*self.view, &mut state)?.write(&mut batch);
        if versions > 0 || state != self.state {
            batch.put(META, STATE_KEY, state.encode());
            self.commit(batch, removed.to_vec(), Durability::Relaxed)?;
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
        self.engine.views_held()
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
        let begun = self.rewrite.take().map_or_else(|| begin(&*self.engine), Ok);
        match begun.and_then(|mut rewrite| Ok((rewrite.copy(&*self.view, bytes)?, rewrite))) {
            Ok((true, rewrite)) => {
                let old = std::mem::replace(&mut self.engine, rewrite.finish()?);
                self.view = self.engine.view()?;
                Ok(Rewritten::Wholly(old))
            }
            Ok((false, rewrite)) => {
                let copied_bytes = rewrite.copied_bytes();
                self.rewrite = Some(rewrite);
                Ok(Rewritten::Partly { copied_bytes })
            }
            Err(error) => Ok(Rewritten::Failed(error)),
        }
    }

    /// The status of the engine's file compaction; `None` if it is not log-structured.
    pub fn file_compaction(&self) -> Option<CompactionStatus> {
        self.engine.compaction()
    }

    /// The next step of compacting the files of the engine, or of its copy, for any thread to run.
    ///
    /// # Errors
    /// [`Error::Engine`]: an earlier one failed.
    pub fn next_file_compaction(&mut self) -> Result<Option<Flush>, Error> {
        let job = self.engine.next_compaction()?;
        Ok(job.or_else(|| self.rewrite.as_mut()?.next_compaction()))
    }

    /// Installs the result of a finished step. Readers taken from then on use the new files.
    ///
    /// # Errors
    /// [`Error::Engine`]: it failed.
    pub fn end_file_compaction(&mut self) -> Result<(), Error> {
        self.engine.end_flush()?;
        self.view = self.engine.view()?;
        Ok(())
    }

    /// Makes the next steps drop all that was removed before the last checkpoint.
    pub fn begin_full_file_compaction(&mut self) {
        self.engine.begin_full_compaction();
    }

    /// Makes everything applied so far durable. After it, the log up to [`Store::applied`] is not
    /// needed any more.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn checkpoint(&mut self) -> Result<(), Error> {
        self.commit(Batch::new(), Vec::new(), Durability::Durable)
    }

    /// Whether enough data is not yet durable that a checkpoint should begin.
    pub fn wants_checkpoint(&self) -> bool {
        self.engine.wants_flush()
    }

    /// Begins a [checkpoint](Store::checkpoint) of the state as it is now, for another thread to
    /// carry out while this one applies.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn begin_checkpoint(&mut self) -> Result<Flush, Error> {
        Ok(self.engine.begin_flush()?)
    }

    /// Whether the checkpoint that was begun is durable. Never waits. Readers taken from then on
    /// keep less in memory.
    ///
    /// # Errors
    /// [`Error::Engine`]: it failed.
    pub fn end_checkpoint(&mut self) -> Result<bool, Error> {
        let is_done = self.engine.end_flush()?;
        if is_done {
            self.view = self.engine.view()?;
        }
        Ok(is_done)
    }

    /// The size of the engine.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn size(&self) -> Result<SizeBytes, Error> {
        Ok(self.engine.size_bytes()?)
    }

    /// Passes its engine to `install`, and continues with the state in the engine that `install`
    /// returns.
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
        self.rewrite = None;
        let old = std::mem::replace(&mut self.engine, Box::new(MemoryEngine::new()));
        *self = Self::open(install(old)?)?.with_limits(self.known.limits);
        Ok(())
    }

    /// Returns the engine. Views stay valid.
    pub fn into_engine(self) -> Box<dyn Engine> {
        self.engine
    }

    /// `replaced` is that of [`Engine::commit_replacing`].
    fn commit(
        &mut self,
        mut batch: Batch,
        mut replaced: Vec<(Table, u64)>,
        durability: Durability,
    ) -> Result<(), Error> {
        let (mut changes_level, mut records, mut old_state_bytes) = (false, 0, None);
        for (key, value) in batch.writes(META) {
            records += 1;
            changes_level |= key == SCHEMA_KEY;
            if key == STATE_KEY {
                let bytes = value.map_or(0, |value| key.len() + value.len());
                old_state_bytes = Some(std::mem::replace(&mut self.state_bytes, bytes));
            }
        }
        replaced.extend(old_state_bytes.filter(|_| records == 1).map(|it| (META, it as u64)));
        // A first batch may raise the feature level.
        if !self.has_schema && !changes_level {
            batch.put(META, SCHEMA_KEY, SCHEMA_VERSION.to_be_bytes());
        }
        if let Some(rewrite) = &mut self.rewrite {
            rewrite.mirror(&batch);
        }
        self.engine.commit_replacing(batch, &replaced, durability)?;
        self.has_schema = true;
        self.view = self.engine.view()?;
        if changes_level {
            self.level = feature_level::read(&*self.view)?;
        }
        Ok(())
    }
}

/// Returns whether a schema version is stored. An unknown one is an error.
fn check_schema(view: &dyn View) -> Result<bool, Error> {
    let stored = view.get(META, SCHEMA_KEY)?;
    feature_level::parse(stored.clone()).map(|_| stored.is_some())
}
