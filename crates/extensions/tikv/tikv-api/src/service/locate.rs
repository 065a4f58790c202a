//! `quorate.RegionChanges/Locate`: the regions in which a store knows of a change, found without
//! waking any region.
//!
//! If every store answers, a key that none names has no new version up to the request's timestamp,
//! and gets none later:
//!
//! - A write that was acknowledged is in the engine of the store that acknowledged it. That store
//!   has its lock, or lists its key or its removed range in the journal.
//! - A two-phase commit takes its timestamp after all its prewrites were acknowledged.
//! - The store itself computes the timestamp of an async or one-phase commit. It has either noted
//!   the prewrite in the journal before this call, or computes a greater timestamp.

use bytes::Bytes;
use quorate_engine::View;
use quorate_rpc::Status;
use quorate_tikv_proto::changes::{ChangeScope, LocateRequest, LocateResponse};
use quorate_tikv_store::{JournalEntry, WriteJournal};
use quorate_tikv_txn::visit_locks;
use tokio::sync::oneshot;

use crate::{TikvStore, scans::offload};

/// After this many bytes of scopes, one more scope covers all later keys.
const SCOPES_BYTES_MAX: usize = 2 << 20;
/// The size of an encoded scope beyond its keys.
const SCOPE_OVERHEAD_BYTES: usize = 16;

impl TikvStore {
    pub(crate) async fn locate_changes(
        &self,
        request: LocateRequest,
    ) -> Result<LocateResponse, Status> {
        let LocateRequest { cursor, from_ts, to_ts } = request;
        let limit = self.limit_for(to_ts).await;
        if to_ts > limit.map_err(|_| Status::unavailable("placement gives no timestamp"))? {
            return Err(Status::invalid_argument("the timestamp is ahead of the cluster's clock"));
        }
        let journal = self.handle.journal();
        journal.close_timestamp(to_ts);

        let busy = || Status::unavailable("the store is busy");
        let (sender, answer) = oneshot::channel();
        self.handle.view_with_bounds(move |result| drop(sender.send(result)));
        let (view, bounds) = answer.await.ok().and_then(Result::ok).ok_or_else(busy)?;
        // Garbage collection may have passed changes, which a read of any region then reports.
        let since =
            self.own_generation(cursor).filter(|_| self.agent.announced_safe_point() <= from_ts);
        let locate = move || {
            let mut ranges = ChangedRanges::new(bounds);
            if !since.is_some_and(|since| ranges.add_changes(&*view, &journal, since)) {
                ranges.is_changed.fill(true);
            }
            LocateResponse { scopes: ranges.into_scopes() }
        };
        offload(&*self.config.scans, locate).await.ok_or_else(busy)
    }
}

/// All keys, divided at the bounds of a store's regions.
struct ChangedRanges {
    /// Ascending from the empty key. Each range reaches up to the next.
    starts: Vec<Bytes>,
    is_changed: Vec<bool>,
}

impl ChangedRanges {
    fn new(starts: Vec<Bytes>) -> Self {
        Self { is_changed: vec![false; starts.len()], starts }
    }

    /// Adds the locks of `view` and the journal's entries. Returns whether both were readable.
    fn add_changes(&mut self, view: &dyn View, journal: &WriteJournal, since: u64) -> bool {
        visit_locks(view, |key| self.add(JournalEntry::Key(key))).is_ok()
            && journal.visit(since, |entry| self.add(entry))
    }

    fn add(&mut self, entry: JournalEntry<'_>) {
        let (JournalEntry::Key(first) | JournalEntry::Range(first, _)) = entry;
        let behind_first = self.starts.partition_point(|start| **start <= *first);
        let behind_last = match entry {
            JournalEntry::Key(_) => behind_first,
            JournalEntry::Range(_, []) => self.starts.len(),
            JournalEntry::Range(_, end) => self.starts.partition_point(|start| **start < *end),
        };
        self.is_changed.get_mut(behind_first - 1..behind_last).unwrap_or_default().fill(true);
    }

    fn into_scopes(self) -> Vec<ChangeScope> {
        let mut scopes = Vec::new();
        let mut bytes = 0;
        for (nth, start) in self.starts.iter().enumerate() {
            if self.is_changed.get(nth) != Some(&true) {
                continue;
            }
            let end = self.starts.get(nth + 1).filter(|_| bytes < SCOPES_BYTES_MAX);
            scopes.push(ChangeScope::of_range(start.clone(), end.cloned().unwrap_or_default()));
            let Some(end) = end else { break };
            bytes += start.len() + end.len() + SCOPE_OVERHEAD_BYTES;
        }
        scopes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(entry: JournalEntry<'_>) -> String {
        let mut ranges = ChangedRanges::new(["", "c", "f", "m"].map(Bytes::from).into());
        ranges.add(entry);
        let scopes = ranges.into_scopes();
        let scopes: Vec<_> = scopes.iter().map(|it| [&it.start[..], &it.end].join(&b'-')).collect();
        String::from_utf8(scopes.join(&b' ')).unwrap()
    }

    #[test]
    fn entry_names_exactly_the_ranges_that_it_touches() {
        assert_eq!(changed(JournalEntry::Key(b"")), "-c");
        assert_eq!(changed(JournalEntry::Key(b"c")), "c-f");
        assert_eq!(changed(JournalEntry::Key(b"z")), "m-");
        assert_eq!(changed(JournalEntry::Range(b"c", b"f")), "c-f");
        assert_eq!(changed(JournalEntry::Range(b"b", b"g")), "-c c-f f-m");
        assert_eq!(changed(JournalEntry::Range(b"g", b"")), "f-m m-");
    }

    #[test]
    fn long_answer_ends_with_all_later_keys() {
        let start = |nth| Bytes::from(vec![nth; SCOPES_BYTES_MAX / 4]);
        let mut ranges = ChangedRanges::new((0..9).map(start).collect());
        ranges.is_changed.fill(true);
        let scopes = ranges.into_scopes();
        assert_eq!(scopes.len(), 3);
        assert_eq!(scopes[2], ChangeScope::of_range(start(2), Bytes::new()));
    }
}
