//! One view of all regions, made of the views of several stores.

use std::{
    ops::{
        Bound::{Excluded, Included, Unbounded},
        ControlFlow,
    },
    sync::Arc,
};

use bytes::Bytes;
use quorate_engine::{Direction, Error, KeyBounds, Table, View, Visitor, is_empty_range};
use quorate_tikv_txn::KeySpan;

/// Replicas with the same data. Where one is damaged, another is read.
#[derive(Debug)]
pub(super) struct EqualReplicas(pub(super) Vec<Arc<dyn View>>);

impl View for EqualReplicas {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let mut found = Ok(None);
        for view in &self.0 {
            found = view.get(table, key);
            if found.is_ok() {
                break;
            }
        }
        found
    }

    /// Takes turns from the last key that was visited, until all fail at the same key.
    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let mut last = None::<Vec<u8>>;
        let mut failures = 0;
        for view in self.0.iter().cycle() {
            let resumed = last.clone();
            let rest = match (resumed.as_deref(), direction) {
                (None, _) => range,
                (Some(key), Direction::Forward) => (Excluded(key), range.1),
                (Some(key), Direction::Reverse) => (range.0, Excluded(key)),
            };
            if is_empty_range(rest) {
                break;
            }
            let scanned = view.scan(table, rest, direction, &mut |key, value| {
                key.clone_into(last.get_or_insert_default());
                failures = 0;
                visit(key, value)
            });
            failures += 1;
            if scanned.is_ok() || failures == self.0.len() {
                return scanned;
            }
        }
        Ok(())
    }
}

/// Disjoint ranges in ascending order. The keys between them read as absent.
#[derive(Debug, Default)]
pub(super) struct JoinedRanges(pub(super) Vec<(KeySpan, EqualReplicas)>);

impl JoinedRanges {
    pub(super) fn holder(&self, key: &[u8]) -> Option<&EqualReplicas> {
        let (span, replicas) = self.0.get(self.ending_after(key))?;
        span.contains(key).then_some(replicas)
    }

    /// The position of the first range that has keys from `key` on.
    fn ending_after(&self, key: &[u8]) -> usize {
        self.0.partition_point(|(span, _)| !span.end.is_empty() && *span.end <= *key)
    }
}

impl View for JoinedRanges {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.holder(key).map_or(Ok(None), |replicas| replicas.get(table, key))
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let (low, high) = range;
        let position = |bound, otherwise| match bound {
            Included(key) | Excluded(key) => self.ending_after(key),
            Unbounded => otherwise,
        };
        let end = (position(high, self.0.len()) + 1).min(self.0.len());
        let mut ranges = self.0.get(position(low, 0)..end).unwrap_or_default().iter();
        let mut flow = ControlFlow::Continue(());
        while let Some((span, replicas)) =
            direction.next(&mut ranges).filter(|_| flow.is_continue())
        {
            let low = match low {
                Included(key) | Excluded(key) if *key >= *span.start => low,
                Included(_) | Excluded(_) | Unbounded => span.bounds().0,
            };
            let high = match high {
                Included(key) | Excluded(key) if span.end.is_empty() || *key < *span.end => high,
                Included(_) | Excluded(_) | Unbounded => span.bounds().1,
            };
            replicas.scan(table, (low, high), direction, &mut |key, value| {
                flow = visit(key, value);
                flow
            })?;
        }
        Ok(())
    }
}
