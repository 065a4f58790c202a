//! A store's engine, and what every commit to it keeps up to date.

use std::sync::Arc;

use quorate_engine::{Batch, Durability, Engine, Rewrite, Staged, Table, TableRange, View};

use crate::{
    Error,
    cluster::feature_level,
    repair::Journal,
    schema::{META, SCHEMA_KEY, SCHEMA_VERSION, STATE_KEY, State},
};

#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) engine: Box<dyn Engine>,
    /// The view of the last commit.
    pub(crate) view: Arc<dyn View>,
    /// A compact copy of the engine in progress, which also receives every commit.
    pub(crate) rewrite: Option<Box<dyn Rewrite>>,
    /// The writes to the damaged ranges that are being fetched.
    pub(crate) journal: Option<Box<Journal>>,
    /// The engine has parts of a run that is not committed.
    pub(crate) is_torn: bool,
    /// The feature level.
    pub(crate) level: u8,
    /// An empty batch with the memory of the last run's.
    pub(crate) spare: Batch,
    /// A buffer for the argument of [`Engine::commit_replacing`].
    replaced: Vec<(Table, u64)>,
    /// Whether the schema version is stored in the engine.
    has_schema: bool,
    /// The size of the stored [`State`](crate::schema::State) with its key; 0 if there is none.
    state_bytes: usize,
}

impl Writer {
    /// An unknown schema version is an error.
    pub(crate) fn open(engine: Box<dyn Engine>) -> Result<Self, Error> {
        let view = engine.view()?;
        let schema = view.get(META, SCHEMA_KEY)?;
        Ok(Self {
            has_schema: schema.is_some(),
            level: feature_level::parse(schema)?,
            state_bytes: view.get(META, STATE_KEY)?.map_or(0, |it| STATE_KEY.len() + it.len()),
            rewrite: None,
            journal: None,
            is_torn: false,
            spare: Batch::new(),
            replaced: Vec::new(),
            engine,
            view,
        })
    }

    /// Moves the writes of `staged` to the engine as a [part](Engine::begin_part) of the run's
    /// commit, if they hold `bytes` of memory and the engine takes parts.
    pub(crate) fn commit_part(&mut self, staged: &mut Staged, bytes: usize) -> Result<(), Error> {
        if staged.held_bytes() < bytes || !self.engine.begin_part() {
            return Ok(());
        }
        self.is_torn = true;
        staged.commit_with(|batch| {
            self.commit(batch, &[], Durability::Relaxed)?;
            Ok(Arc::clone(&self.view))
        })
    }

    /// As [`Engine::replace_range`].
    pub(crate) fn replace(&mut self, range: &TableRange, batch: Batch) -> Result<(), Error> {
        self.engine.replace_range(range, batch)?;
        self.refresh_view()
    }

    /// Takes a new view, which holds the engine's newest files, unless it would show half a run.
    pub(crate) fn refresh_view(&mut self) -> Result<(), Error> {
        if !self.is_torn {
            self.view = self.engine.view()?;
        }
        Ok(())
    }

    /// Notes the stored `state`, after a commit that may have failed.
    pub(crate) fn note_state(&mut self, state: &State) {
        self.state_bytes = STATE_KEY.len() + state.encode().len();
    }

    #[cold]
    fn commit_journaled(&mut self, batch: &mut Batch, durability: Durability) -> Result<(), Error> {
        let writes = self.journal.as_ref().map_or_default(|it| it.select(batch));
        self.engine.commit_replacing(batch, &self.replaced, durability)?;
        self.journal = self.journal.take().and_then(|journal| journal.with(writes));
        Ok(())
    }

    /// The arguments are those of [`Engine::commit_replacing`].
    pub(crate) fn commit(
        &mut self,
        batch: &mut Batch,
        replaced: &[(Table, u64)],
        durability: Durability,
    ) -> Result<(), Error> {
        let mut changes_level = false;
        let mut records = 0;
        let mut old_state_bytes = None;
        for (key, value) in batch.writes(META) {
            debug_assert!(crate::REPLICATED.iter().any(|it| it.covers(META, key)), "undeclared");
            records += 1;
            changes_level |= key == SCHEMA_KEY;
            if key == STATE_KEY {
                let bytes = value.map_or(0, |value| key.len() + value.len());
                old_state_bytes = Some(std::mem::replace(&mut self.state_bytes, bytes));
            }
        }
        replaced.clone_into(&mut self.replaced);
        self.replaced.extend(old_state_bytes.filter(|_| records == 1).map(|it| (META, it as u64)));
        // A first batch may raise the feature level.
        if !self.has_schema && !changes_level {
            batch.put(META, SCHEMA_KEY, SCHEMA_VERSION.to_be_bytes());
        }
        if let Some(rewrite) = &mut self.rewrite {
            rewrite.mirror(batch);
        }
        if self.journal.is_none() {
            self.engine.commit_replacing(batch, &self.replaced, durability)?;
        } else {
            self.commit_journaled(batch, durability)?;
        }
        self.has_schema = true;
        self.view = self.engine.view()?;
        if changes_level {
            self.level = feature_level::read(&*self.view)?;
        }
        Ok(())
    }
}
