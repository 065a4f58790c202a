//! The single writer of the key space.

use std::sync::Arc;

use bytes::Buf;
use quorate_engine::{Batch, Durability, Engine, MemoryEngine, Rewrite, SizeBytes, View};

use crate::{
    Applied, ApplyOutput, Committed, Error, Reader, TABLES,
    alarm::Raised,
    auth::AuthStore,
    cache::StampCache,
    purge,
    run::{Finished, Run},
    schema::{self, META, SCHEMA_KEY, SCHEMA_VERSION, STATE_KEY, State},
};

/// What a run writes, and reads for replies, before its next entry waits for the next run: a small command may do both with large
/// values.
const RUN_BYTES_MAX: usize = 8 << 20;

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
    cache: StampCache,
    /// Whether the schema version stands in the engine.
    has_schema: bool,
    run_bytes_max: usize,
    /// How many versions of keys were purged since it was opened.
    purged_versions: u64,
    /// A smaller engine in the making, which gets every commit too.
    rewrite: Option<Box<dyn Rewrite>>,
}

/// What a step of [`Store::rewrite`] came to.
#[derive(Debug)]
pub enum Rewritten {
    /// There is more to copy.
    Partly,
    /// The store goes on in a new engine. Readers taken before still look at this one, the old.
    Wholly(Box<dyn Engine>),
    /// The copy can't be made, and is gone. The store goes on as it was.
    Failed(quorate_engine::Error),
}

impl Store {
    /// Opens the key space in `engine`, empty or not. Reads a few records, never the world.
    ///
    /// # Errors
    /// [`Error::SchemaVersion`] for data of a later version, [`Error::Engine`], [`Error::Malformed`].
    pub fn open(engine: Box<dyn Engine>) -> Result<Self, Error> {
        let view = engine.view()?;
        let has_schema = check_schema(&*view)?;
        let state = match view.get(META, STATE_KEY)? {
            Some(bytes) => State::decode(&bytes)?,
            None => State::default(),
        };
        let raised = Raised::load(&*view)?;
        let auth = Arc::new(AuthStore::load(&*view)?);
        let (cache, run_bytes_max) = (StampCache::new(), RUN_BYTES_MAX);
        Ok(Self {
            engine,
            view,
            state,
            raised,
            auth,
            cache,
            has_schema,
            run_bytes_max,
            purged_versions: 0,
            rewrite: None,
        })
    }

    /// The same with shorter runs, so that tests reach their end.
    #[must_use]
    pub fn with_run_bytes_max(self, run_bytes_max: usize) -> Self {
        Self { run_bytes_max: run_bytes_max.max(1), ..self }
    }

    /// The last applied entry. The next one that [`Store::apply`] takes is the one after it.
    pub fn applied(&self) -> Applied {
        self.state.applied
    }

    /// The state after the last call that changed it.
    pub fn reader(&self) -> Reader {
        Reader::new(Arc::clone(&self.view), self.state, self.raised, Arc::clone(&self.auth))
    }

    /// Applies a run of entries as one engine commit that holds the applied entry as well. A run that comes to much is cut short:
    /// the entries behind [`Store::applied`] are still to be applied. At least one is.
    ///
    /// Replies may be given to clients, and events to watchers, when it returns; with [`Durability::Relaxed`] the log
    /// must still hold the run until a later durable commit.
    ///
    /// # Errors
    /// Any is fatal; the store must not be used any more. [`Error::Gap`] when an entry does not follow the applied one,
    /// [`Error::CommandVersion`] and [`Error::CommandMalformed`] for an entry that can't be read.
    pub fn apply(
        &mut self,
        run: &[Committed<'_>],
        durability: Durability,
    ) -> Result<ApplyOutput, Error> {
        let auth_before = (self.auth.is_enabled(), self.auth.revision());
        let mut applying = Run::new(
            Arc::clone(&self.view),
            &mut self.cache,
            self.state,
            self.raised,
            &mut self.auth,
        );
        for entry in run {
            if applying.made_bytes() >= self.run_bytes_max {
                break;
            }
            applying.entry(entry)?;
        }
        let Finished { batch, state, raised, output } = applying.finish();
        // A member that starts without a quorum serves its last durable state: it must not let in whom it had shut out.
        let is_same = auth_before == (self.auth.is_enabled(), self.auth.revision());
        self.commit(batch, if is_same { durability } else { Durability::Durable })?;
        (self.state, self.raised) = (state, raised);
        Ok(output)
    }

    /// Removes what compaction made unreachable, looking at no more than `keys_max` changes. Says whether there is more.
    ///
    /// Local to this member: answers and hashes are the same before and after.
    ///
    /// # Errors
    /// [`Error::Engine`], [`Error::Malformed`].
    pub fn purge(&mut self, keys_max: usize) -> Result<bool, Error> {
        if !purge::is_due(&self.state) {
            return Ok(false);
        }
        let step = purge::step(&*self.view, &self.state, keys_max)?;
        self.purged_versions += step.versions() as u64;
        self.commit(step.batch, Durability::Relaxed)?;
        self.state = step.state;
        Ok(step.more)
    }

    /// How many versions of keys [`Store::purge`] has removed since the store was opened or restored.
    pub fn purged_versions(&self) -> u64 {
        self.purged_versions
    }

    /// How many views of the engine are open, the store's own among them.
    pub fn views_held(&self) -> usize {
        self.engine.views_held()
    }

    /// Copies about `bytes` more of the state into a new engine without free space, and goes on in that one when all is there:
    /// durably, as after a checkpoint. Anything may be done between two steps; a restore makes it begin anew.
    ///
    /// # Errors
    /// [`Error::Engine`] when the new engine can't take the old one's place. Fatal.
    pub fn rewrite(&mut self, bytes: usize) -> Result<Rewritten, Error> {
        let begun = self.rewrite.take().map_or_else(|| self.engine.rewrite(&TABLES), Ok);
        match begun.and_then(|mut rewrite| Ok((rewrite.copy(&*self.view, bytes)?, rewrite))) {
            Ok((true, rewrite)) => {
                let old = std::mem::replace(&mut self.engine, rewrite.finish()?);
                self.view = self.engine.view()?;
                Ok(Rewritten::Wholly(old))
            }
            Ok((false, rewrite)) => {
                self.rewrite = Some(rewrite);
                Ok(Rewritten::Partly)
            }
            Err(error) => Ok(Rewritten::Failed(error)),
        }
    }

    /// Makes everything applied so far durable. After it, the log up to [`Store::applied`] is not needed any more.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn checkpoint(&mut self) -> Result<(), Error> {
        let mut batch = Batch::new();
        batch.put(META, STATE_KEY, self.state.encode());
        self.commit(batch, Durability::Durable)
    }

    /// How large the engine is.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn size(&self) -> Result<SizeBytes, Error> {
        Ok(self.engine.size_bytes()?)
    }

    /// Gives its engine to `install`, and goes on with what the one that it gets holds: another state.
    ///
    /// Readers taken before still look at the old engine: whoever drops it while [`Engine::views_held`] says that there are
    /// some leaves them with errors.
    ///
    /// # Errors
    /// As [`Store::open`], and those of `install`. Any is fatal.
    pub fn restore<E: From<Error>>(
        &mut self,
        install: impl FnOnce(Box<dyn Engine>) -> Result<Box<dyn Engine>, E>,
    ) -> Result<(), E> {
        self.rewrite = None;
        let old = std::mem::replace(&mut self.engine, Box::new(MemoryEngine::new()));
        *self = Self::open(install(old)?)?.with_run_bytes_max(self.run_bytes_max);
        Ok(())
    }

    /// Gives the engine back. Views stay valid.
    pub fn into_engine(self) -> Box<dyn Engine> {
        self.engine
    }

    fn commit(&mut self, mut batch: Batch, durability: Durability) -> Result<(), Error> {
        if !self.has_schema {
            batch.put(META, SCHEMA_KEY, SCHEMA_VERSION.to_be_bytes().to_vec());
        }
        if let Some(rewrite) = &mut self.rewrite {
            rewrite.mirror(&batch);
        }
        self.engine.commit(batch, durability)?;
        self.has_schema = true;
        self.view = self.engine.view()?;
        Ok(())
    }
}

/// Whether a schema version stands there; only the one known is accepted.
fn check_schema(view: &dyn View) -> Result<bool, Error> {
    let Some(bytes) = view.get(META, SCHEMA_KEY)? else { return Ok(false) };
    match (&bytes[..]).try_get_u64() {
        Ok(SCHEMA_VERSION) => Ok(true),
        Ok(found) => Err(Error::SchemaVersion { found, supported: SCHEMA_VERSION }),
        Err(_) => Err(schema::malformed(META, "schema version", SCHEMA_KEY)),
    }
}
