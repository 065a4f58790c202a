//! Counting the bytes that commands read. A small command may read a large value.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;
use quorate_engine::{Direction, Error, KeyBounds, Table, View, Visitor, WriteVisitor};

/// A view for one apply worker.
#[derive(Debug)]
pub(super) struct MeteredView {
    base: Arc<dyn View>,
    bytes: AtomicUsize,
}

impl MeteredView {
    pub(super) fn new(base: Arc<dyn View>) -> Self {
        Self { base, bytes: AtomicUsize::new(0) }
    }

    /// The bytes of the keys and values read so far, with the keys of passed tombstones.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Only one thread counts, so this needs no atomic addition.
    fn count(&self, key: &[u8], value: Option<&[u8]>) {
        self.bytes.store(self.bytes() + key.len() + value.map_or(0, <[u8]>::len), Relaxed);
    }
}

impl View for MeteredView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.base.get(table, key).inspect(|value| self.count(key, value.as_deref()))
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        self.base.scan(table, range, direction, &mut |key, value| {
            self.count(key, Some(value));
            visit(key, value)
        })
    }

    fn scan_with_removals(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        self.base.scan_with_removals(table, range, direction, &mut |key, value| {
            self.count(key, value);
            visit(key, value)
        })
    }

    fn scan_versions_in(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        self.base.scan_versions_in(table, range, direction, &mut |key, value| {
            self.count(key, value);
            visit(key, value)
        })
    }
}
