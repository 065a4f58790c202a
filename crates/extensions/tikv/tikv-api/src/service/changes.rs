//! `quorate.RegionChanges`: cursors into the store's journal, and a leader's pages of changes.

use bytes::Bytes;
use quorate_rpc::Status;
use quorate_tikv_proto::{
    changes::{ChangesRequest, ChangesResponse, JournalCursor, MarkRequest, SPACES},
    errorpb,
};
use quorate_tikv_region::RegionId;
use quorate_tikv_store::RegionError;
use quorate_tikv_txn::{ChangeReader, KeySpan, KvMethod, KvResponse, Query, is_change_row};

use crate::{
    TikvStore,
    errors::{Refusal, described},
    machine::span_of,
    scans::offload,
};

impl TikvStore {
    pub(crate) async fn mark_journal(&self, request: MarkRequest) -> Result<JournalCursor, Status> {
        let journal = self.handle.journal();
        let keep = self.own_generation(request.keep);
        let store_id = self.handle.store().0.into();
        let run = journal.run();
        let generation = offload(&*self.config.scans, move || journal.mark(is_change_row, keep));
        let generation =
            generation.await.ok_or_else(|| Status::unavailable("the store is busy"))?;
        Ok(JournalCursor { store_id, run, generation })
    }

    pub(crate) async fn read_changes(
        &self,
        request: ChangesRequest,
    ) -> Result<ChangesResponse, Status> {
        let ChangesRequest { context, scope, cursor, from_ts, to_ts } = request;
        let scope = scope.filter(|it| it.first_space < it.end_space && it.end_space <= SPACES);
        let scope = scope.filter(|it| it.end.is_empty() || it.start < it.end);
        let Some(scope) = scope.filter(|_| from_ts < to_ts && to_ts < u64::MAX) else {
            return Err(Status::invalid_argument(
                "changes need a range of keys, and of timestamps",
            ));
        };
        let route = match self.route(context.as_ref()) {
            Ok(route) => route,
            Err(error) => return Ok(retry(error)),
        };
        let view =
            self.leader_view(route, &Query::covering(to_ts, Bytes::new(), Bytes::new())).await;
        // The safe point is read after the view is taken. It only rises, so if it has not passed
        // `from_ts` now, the view has lost no later version to garbage collection. It comes before
        // the view's own refusal, since no retry can succeed once it has passed.
        let passed_safe_point = self.agent.announced_safe_point();
        if passed_safe_point > from_ts {
            return Ok(ChangesResponse { passed_safe_point, ..ChangesResponse::default() });
        }
        let view = match view {
            Ok(view) => view,
            Err(refusal) => return refused(refusal, route.region),
        };
        let range = span_of(&view.region);
        if !range.contains(&scope.start) {
            return refused(RegionError::EpochChanged(Vec::new()).into(), route.region);
        }
        let journal = self.handle.journal();
        let since = self.own_generation(cursor);
        let mut context = context.unwrap_or_default();
        context.resolved_locks.sort_unstable();
        let read = move || {
            let changed = |table, span: &KeySpan, limit| {
                journal.written(since?, table, (&span.start, &span.end), limit)
            };
            let view = &*view.view;
            let range = &range;
            let changed = &changed;
            let context = &context;
            ChangeReader { view, range, changed, from_ts, to_ts, context }.page(&scope)
        };
        match offload(&*self.config.scans, read).await {
            Some(Ok(page)) if page.locks.is_empty() => Ok(page),
            Some(Ok(page)) => {
                Ok(ChangesResponse { gc_life_time_ms: self.agent.gc_life_time_ms(), ..page })
            }
            Some(Err(error)) => {
                tracing::debug!(region = %route.region, %error, "a read of changes failed");
                refused(RegionError::Damaged.into(), route.region)
            }
            None => refused(RegionError::Overloaded.into(), route.region),
        }
    }

    /// The generation of a cursor that this run of this store has given out.
    pub(super) fn own_generation(&self, cursor: Option<JournalCursor>) -> Option<u64> {
        let own = (u64::from(self.handle.store().0), self.handle.journal().run());
        cursor.filter(|it| (it.store_id, it.run) == own).map(|it| it.generation)
    }
}

fn retry(error: Box<errorpb::Error>) -> ChangesResponse {
    ChangesResponse { region_error: Some(error), ..ChangesResponse::default() }
}

/// Translates the refusal of the scan that stands for a read of changes.
fn refused(refusal: Refusal, region: RegionId) -> Result<ChangesResponse, Status> {
    let response = refusal.into_response(KvMethod::Scan, region);
    if response.has_met_lock() {
        return Ok(retry(described("a prewrite is in flight".into()).into()));
    }
    let KvResponse::Scan(scan) = response else { return Err(Status::internal("no scan")) };
    let reason = scan.error.map_or_default(|error| error.abort);
    scan.region_error.map(retry).ok_or_else(|| Status::invalid_argument(reason))
}
