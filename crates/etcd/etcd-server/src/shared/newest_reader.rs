//! The reader that the apply side replaces after every run.
//!
//! It is behind a lock, which is held only to copy or to replace it. An `ArcSwap` would need none,
//! but each replacement would visit every thread that has ever used one.

use std::sync::Arc;

use parking_lot::RwLock;
use quorate_etcd_kv::{Reader, auth::AuthStore};

#[derive(Debug)]
pub(crate) struct NewestReader(RwLock<Arc<Reader>>);

impl NewestReader {
    pub(crate) fn new(reader: Reader) -> Self {
        Self(RwLock::new(Arc::new(reader)))
    }

    pub(crate) fn load(&self) -> Arc<Reader> {
        Arc::clone(&self.0.read())
    }

    /// The same as a copy of [`Self::load`]'s, with one shared count less to change.
    pub(crate) fn copy(&self) -> Reader {
        Reader::clone(&self.0.read())
    }

    /// Its users and limits, which cost less than a copy.
    pub(crate) fn auth(&self) -> Arc<AuthStore> {
        Arc::clone(self.0.read().auth())
    }

    pub(crate) fn store(&self, reader: Arc<Reader>) {
        let replaced = std::mem::replace(&mut *self.0.write(), reader);
        // Outside of the lock, since it may free a memtable.
        drop(replaced);
    }
}
