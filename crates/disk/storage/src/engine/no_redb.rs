//! Stands in for `redb_engine.rs` without the feature `redb`: no engine opens.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use quorate_engine::{Batch, Durability, Engine, Error, SizeBytes, View};

use super::StateDir;
use crate::snapshot::SnapshotHead;

/// The engine on disk, which has no value in this build.
#[derive(Debug)]
pub enum RedbEngine {}

impl RedbEngine {
    pub(super) fn create(dir: &StateDir, path: &Path) -> Result<Self, Error> {
        Self::open_file(dir, path)
    }

    pub(super) fn open_file(_: &StateDir, path: &Path) -> Result<Self, Error> {
        let what = "this build lacks the feature `redb` of `quorate-storage`".into();
        Err(Error::Backend { location: path.display().to_string(), what })
    }

    pub(super) fn note_installed(&mut self, _: &SnapshotHead) {
        match *self {}
    }

    pub(super) fn load(&mut self, _: &str, _: &[(Bytes, Bytes)]) -> Result<(), Error> {
        match *self {}
    }
}

impl Engine for RedbEngine {
    fn commit(&mut self, _: Batch, _: Durability) -> Result<(), Error> {
        match *self {}
    }

    fn view(&self) -> Result<Arc<dyn View>, Error> {
        match *self {}
    }

    fn views_held(&self) -> usize {
        match *self {}
    }

    fn size_bytes(&self) -> Result<SizeBytes, Error> {
        match *self {}
    }
}
