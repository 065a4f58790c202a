//! Key sets as half-open spans. Only this module interprets a permission's `range_end`.

use bytes::Bytes;
use quorate_etcd_proto::authpb::Permission;

use crate::KeyRange;

/// The end of a span; a later end compares greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum End {
    Before(Bytes),
    Never,
}

/// Spans by their first key. No two overlap or touch.
#[derive(Debug)]
pub(super) struct Spans(Vec<(Bytes, End)>);

impl Spans {
    /// All keys that any of the permissions names.
    pub(super) fn new<'p>(permissions: impl Iterator<Item = &'p Permission>) -> Self {
        Self::join(permissions.map(|one| (one.key.clone(), end(one))).collect())
    }

    /// All keys that any of the sets has.
    pub(super) fn union<'s>(sets: impl Iterator<Item = &'s Self>) -> Self {
        Self::join(sets.flat_map(|set| &set.0).cloned().collect())
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    fn join(mut spans: Vec<(Bytes, End)>) -> Self {
        spans.sort();
        spans.dedup_by(|(start, end), (_, kept_end)| {
            let joins = End::Before(start.clone()) <= *kept_end;
            if joins && end > kept_end {
                kept_end.clone_from(end);
            }
            joins
        });
        Self(spans)
    }

    /// The end of the span that holds `key`.
    pub(super) fn reach(&self, key: &[u8]) -> Option<&End> {
        let begun = self.0.partition_point(|(start, _)| **start <= *key);
        let (_, end) = self.0.get(begun.checked_sub(1)?)?;
        match end {
            End::Before(behind) if **behind <= *key => None,
            End::Before(_) | End::Never => Some(end),
        }
    }
}

fn end(permission: &Permission) -> End {
    let range = KeyRange::new(&permission.key, &permission.range_end);
    match (range.single(), range.end()) {
        (Some(key), _) => End::Before([key, &[0]].concat().into()),
        (None, Some(_)) => End::Before(permission.range_end.clone()),
        (None, None) => End::Never,
    }
}
