//! Counts the versions of one prefix in a pass over the index, slice by slice. No value is read.

use std::ops::ControlFlow;

use quorate_engine::View;

use super::{Usage, version_bytes};
use crate::{
    Budget, Error, KeyRange,
    mvcc::index::IndexRange,
    questions::{Version, Versions},
    schema,
};

#[derive(Debug)]
pub(super) struct Count {
    versions: Versions,
    /// The index's prefix of the current key.
    current: Vec<u8>,
    /// The revision of the last change of that key that was visited. Versions come newest first,
    /// so it has replaced the next one.
    replaced_at: i64,
}

impl Count {
    pub(super) fn new(prefix: &[u8]) -> Self {
        let (key, range_end) = KeyRange::of_prefix(prefix);
        let versions = Versions::new(IndexRange::new(KeyRange::new(&key, &range_end)));
        Self { versions, current: Vec::new(), replaced_at: 0 }
    }

    /// Adds the next versions to `usage`, and returns whether the prefix has ended. Every call must
    /// see the same view. Versions that are compacted do not count, whether purged or not.
    pub(super) fn advance(
        &mut self,
        view: &dyn View,
        compact_revision: i64,
        usage: &mut Usage,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        let Self { versions, current, replaced_at } = self;
        let mut replaced = Vec::new();
        let has_ended = versions.advance(view, budget, &mut |version: &Version<'_>, _| {
            let is_newest = version.prefix != *current;
            if is_newest {
                version.prefix.clone_into(current);
            }
            let revision = std::mem::replace(replaced_at, version.meta.rev.main);
            if !version.meta.tombstone && (is_newest || revision > compact_revision) {
                let key_bytes = schema::user_key(version.prefix)?.len();
                let bytes = version_bytes(view, key_bytes, &version.meta)?;
                if is_newest {
                    usage.add_live(bytes);
                } else {
                    replaced.push((revision, bytes));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        usage.history.extend(replaced);
        Ok(has_ended)
    }
}
