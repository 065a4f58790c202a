//! Staged writes, layered over a view.

use std::{ops::ControlFlow, sync::Arc};

use bytes::Bytes;

use crate::{
    Advance, Batch, Direction, Error, KeyBounds, SeekVisitor, Table, View, Visitor, WriteVisitor,
};

/// A view with staged writes layered over it. Later commands of a batch see earlier ones through
/// it, and readers see a memtable.
#[derive(Debug)]
pub struct Staged {
    base: Arc<dyn View>,
    batch: Batch,
    bytes: usize,
}

impl Staged {
    /// A view with no staged writes.
    pub fn new(base: Arc<dyn View>) -> Self {
        Self::with(base, Batch::new())
    }

    /// A view with `batch` staged.
    pub fn with(base: Arc<dyn View>, batch: Batch) -> Self {
        Self { base, batch, bytes: 0 }
    }

    /// As [`Batch::put`].
    pub fn put(&mut self, table: Table, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.bytes += key.as_ref().len() + value.as_ref().len();
        self.batch.put(table, key, value);
    }

    /// As [`Batch::put_parts`].
    #[inline]
    pub fn put_parts(&mut self, table: Table, key: &[u8], parts: &[&[u8]], more_bytes: usize) {
        self.bytes += crate::sorted_run::write_bytes(key, Some(parts));
        self.batch.put_parts(table, key, parts, more_bytes);
    }

    /// As [`Batch::delete`].
    pub fn delete(&mut self, table: Table, key: impl AsRef<[u8]>) {
        self.bytes += key.as_ref().len();
        self.batch.delete(table, key);
    }

    /// As [`Batch::append`].
    pub fn append(&mut self, later: Batch) {
        self.bytes += later.put_bytes();
        self.batch.append(later);
    }

    /// The bytes written since its creation, including overwritten ones.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// As [`Batch::held_bytes`].
    pub fn held_bytes(&self) -> usize {
        self.batch.held_bytes()
    }

    /// Passes the writes so far to `commit`, which must take them all, and continues over the view
    /// that it returns.
    ///
    /// # Errors
    /// Those of `commit`. The writes may then be lost.
    pub fn commit_with<E>(
        &mut self,
        commit: impl FnOnce(&mut Batch) -> Result<Arc<dyn View>, E>,
    ) -> Result<(), E> {
        self.base = commit(&mut self.batch)?;
        Ok(())
    }

    /// The writes as one change.
    pub fn into_batch(self) -> Batch {
        self.batch
    }

    /// Merges the staged writes in a range with the pairs that `scan_base` visits.
    fn merge(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut WriteVisitor<'_>,
        scan_base: impl FnOnce(&mut WriteVisitor<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut staged = self.batch.writes_in(table, range, direction).peekable();
        if staged.peek().is_none() {
            return scan_base(visit);
        }
        // Staged keys before a base pair are visited first, and a staged write at its key hides it.
        let mut up_to = |key: &[u8], value: Option<&[u8]>| {
            while let Some(write) = staged.next_if(|write| direction.compare(write.0, key).is_le())
            {
                visit(write.0, write.1)?;
                if write.0 == key {
                    return ControlFlow::Continue(());
                }
            }
            visit(key, value)
        };
        let mut flow = ControlFlow::Continue(());
        scan_base(&mut |key, value| {
            flow = up_to(key, value);
            flow
        })?;
        if flow.is_continue() {
            let _ = staged.try_for_each(|(key, value)| visit(key, value));
        }
        Ok(())
    }

    /// Merges the staged writes into the seeking scan of the base that `scan_base` runs.
    fn merge_seeking(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        visit: &mut SeekVisitor<'_>,
        scan_base: impl FnOnce(&mut SeekVisitor<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut staged = self.batch.writes_in(table, range, Direction::Forward).peekable();
        if staged.peek().is_none() {
            return scan_base(visit);
        }
        // Visits a write from either side, unless the last answer has excluded it.
        let mut advance = Advance::Next;
        let mut target = Vec::new();
        let mut offer = |key: &[u8], value: Option<&[u8]>, base_target: &mut Vec<u8>| {
            let is_below = advance == Advance::Seek && key < target.as_slice();
            if advance != Advance::Stop && !is_below {
                advance = visit(key, value, &mut target);
            }
            if advance == Advance::Seek {
                base_target.clone_from(&target);
            }
            advance
        };
        scan_base(&mut |key, value, base_target| {
            while let Some(write) = staged.next_if(|write| write.0 <= key) {
                let advance = offer(write.0, write.1, base_target);
                if write.0 == key || advance == Advance::Stop {
                    return advance;
                }
            }
            offer(key, value, base_target)
        })?;
        let mut unused = Vec::new();
        staged.find(|(key, value)| offer(key, *value, &mut unused) == Advance::Stop);
        Ok(())
    }
}

impl View for Staged {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match self.batch.get(table, key) {
            Some((_, value)) => Ok(value.map(Bytes::copy_from_slice)),
            None => self.base.get(table, key),
        }
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        self.scan_with_removals(table, range, direction, &mut |key, value| {
            value.map_or(ControlFlow::Continue(()), |value| visit(key, value))
        })
    }

    fn scan_with_removals(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        self.merge(table, range, direction, visit, |visit| {
            self.base.scan_with_removals(table, range, direction, visit)
        })
    }

    fn scan_seeking(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        visit: &mut SeekVisitor<'_>,
    ) -> Result<(), Error> {
        self.merge_seeking(table, range, visit, |visit| self.base.scan_seeking(table, range, visit))
    }

    fn scan_newest(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        version: [u8; crate::VERSION_BYTES],
        visit: &mut SeekVisitor<'_>,
    ) -> Result<(), Error> {
        self.merge_seeking(table, range, visit, |visit| {
            self.base.scan_newest(table, range, version, visit)
        })
    }

    fn scan_versions_in(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        self.merge(table, range, direction, visit, |visit| {
            self.base.scan_versions_in(table, range, direction, visit)
        })
    }

    fn damage(&self) -> Option<Error> {
        self.base.damage()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::{Excluded, Included, Unbounded};

    use super::*;
    use crate::{Durability, Engine, MemoryEngine};

    const T: Table = Table("t");

    /// The base holds b, d and f. Staged are puts of a, d and g, and the removal of f.
    fn staged() -> Staged {
        let mut engine = MemoryEngine::new();
        let mut batch = Batch::new();
        for key in ["b", "d", "f"] {
            batch.put(T, key, "old");
        }
        engine.commit(batch, Durability::Relaxed).unwrap();
        let mut staged = Staged::new(engine.view().unwrap());
        for key in ["a", "d", "g"] {
            staged.put(T, key, "new");
        }
        staged.delete(T, "f");
        staged
    }

    fn keys(range: KeyBounds<'_>, direction: Direction, max: usize) -> String {
        let mut found = String::new();
        staged()
            .scan(T, range, direction, &mut |key, value| {
                found.push_str(std::str::from_utf8(key).unwrap());
                found.push(if value == b"new" { '+' } else { ' ' });
                if found.len() >= 2 * max {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            })
            .unwrap();
        found
    }

    #[test]
    fn scans_merge_staged_writes() {
        assert_eq!(keys((Unbounded, Unbounded), Direction::Forward, 9), "a+b d+g+");
        assert_eq!(keys((Unbounded, Unbounded), Direction::Reverse, 9), "g+d+b a+");
        assert_eq!(keys((Included(b"b"), Excluded(b"g")), Direction::Forward, 9), "b d+");
        assert_eq!(keys((Included(b"c"), Included(b"a")), Direction::Forward, 9), "");
    }

    #[test]
    fn a_break_ends_the_scan_on_either_side() {
        for (max, expected) in [(1, "a+"), (2, "a+b "), (3, "a+b d+")] {
            assert_eq!(keys((Unbounded, Unbounded), Direction::Forward, max), expected);
        }
    }

    #[test]
    fn gets_see_staged_writes_first() {
        let staged = staged();
        assert_eq!(staged.get(T, b"d").unwrap(), Some(Bytes::from("new")));
        assert_eq!(staged.get(T, b"f").unwrap(), None);
        assert_eq!(staged.get(T, b"b").unwrap(), Some(Bytes::from("old")));
    }

    #[test]
    fn the_batch_holds_every_write_in_key_order() {
        let batch = staged().into_batch();
        assert!(batch.writes(T).map(|(key, _)| key).eq([b"a", b"d", b"f", b"g"]));
    }
}
