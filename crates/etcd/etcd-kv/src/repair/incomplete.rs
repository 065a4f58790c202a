//! Opens a store although damage hides some of the records that it keeps in memory.

use quorate_engine::{Engine, MemoryEngine, View};

use crate::{
    Applied, Error, Reader, Store,
    cluster::{feature_level, member},
    layers::LayerState,
    lease,
    schema::{META, STATE_KEY, State},
};

/// How much of its records a store has read at its opening.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loaded {
    All,
    /// The applied entry and the revisions, but no users, alarms or settings.
    Position,
    Nothing,
}

impl Store {
    /// As [`Store::open`], but damage that can be repaired gives an
    /// [incomplete](Reader::is_incomplete) store. If its applied entry is unreadable, `log_base`
    /// stands in for it.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn open_beside_damage(engine: Box<dyn Engine>, log_base: Applied) -> Result<Self, Error> {
        let view = engine.view()?;
        if !hides_records(&*view) {
            return Self::open(engine);
        }
        let mut store = Self::open(Box::new(MemoryEngine::new()))?;
        store.writer.engine = engine;
        (store.state, store.layers.loaded) = match view.get(META, STATE_KEY) {
            Ok(Some(stored)) => (State::decode(&stored)?, Loaded::Position),
            Ok(None) | Err(_) => (State { applied: log_base, ..State::default() }, Loaded::Nothing),
        };
        store.writer.view = view;
        Ok(store)
    }

    /// Opens an incomplete store again if its records can be read now. Returns whether it did.
    ///
    /// # Errors
    /// As [`Store::restore`].
    pub fn complete(&mut self) -> Result<bool, Error> {
        if self.layers.loaded != Loaded::Position || hides_records(&*self.writer.view) {
            return Ok(false);
        }
        self.restore(Ok::<_, Error>).map(|()| true)
    }

    /// Whether no rows can repair this store, so that it needs a snapshot.
    pub fn needs_snapshot(&self) -> bool {
        self.writer.is_torn || self.layers.loaded == Loaded::Nothing
    }
}

impl Reader {
    /// Whether the store could not read all of its records. It then knows no users, so it must
    /// neither apply a command nor serve a client.
    pub fn is_incomplete(&self) -> bool {
        self.layers.loaded != Loaded::All
    }

    /// Whether commands may do more to the history than add a revision, as a standby's do.
    pub(super) fn may_rewrite_history(&self) -> bool {
        self.standby_refusal().is_some() || self.is_incomplete()
    }
}

/// Whether damage that can be repaired fails one of the reads of a member's start.
fn hides_records(view: &dyn View) -> bool {
    let read = || -> Result<(), Error> {
        view.get(META, STATE_KEY)?;
        for key in [&b"stores"[..], b"chain", b"signing_keys"] {
            view.get(META, key)?;
        }
        feature_level::read(view)?;
        LayerState::load(view)?;
        member::all(view)?;
        lease::all(view).map(drop)
    };
    read().is_err_and(|error| error.is_damage()) && !view.damaged_ranges().is_empty()
}
