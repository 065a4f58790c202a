//! Reads: raising `max_ts`, taking a view, and evaluating on the right thread.

use std::sync::Arc;

use quorate_rpc::admission::MemoryAccount;
use quorate_tikv_store::{RegionError, RegionRoute, RegionView};
use quorate_tikv_txn::{KvMethod, KvResponse, Query, ReadBudget};
use tokio::sync::oneshot;

use super::{ELECTIONS_PER_REQUEST_MAX, Leadership, is_outdated};
use crate::{
    TikvStore, errors::Refusal, follower::FOLLOWER_READ_FEATURE_LEVEL, machine::span_of,
    scans::offload_for,
};

/// The largest response that a serving thread makes. A larger one is made again elsewhere.
const INLINE_RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The largest response. A scan that needs more fails, since a client would take a shortened one
/// for the end of the region.
const RESPONSE_BYTES_MAX: usize = 128 << 20;
/// The most in-flight prewrites that a read waits for before it reports the lock to its client.
const PREWRITE_WAITS_MAX: usize = 16;

impl TikvStore {
    pub(crate) async fn read(
        &self,
        route: RegionRoute,
        query: Box<Query>,
        account: Option<&Arc<MemoryAccount>>,
    ) -> Result<KvResponse, Refusal> {
        if query.allows_follower() && self.handle.feature_level() >= FOLLOWER_READ_FEATURE_LEVEL {
            return Box::pin(self.read_at_any_replica(route, query, account)).await;
        }
        let view = self.leader_view(route, &query).await?;
        self.evaluate(view, query, account).await
    }

    pub(crate) async fn leader_view(
        &self,
        route: RegionRoute,
        query: &Query,
    ) -> Result<RegionView, Refusal> {
        if query.request().method().is_raw() {
            Ok(self.view(route).await?)
        } else {
            Box::pin(self.snapshot_view(route, query)).await
        }
    }

    pub(crate) async fn evaluate(
        &self,
        view: RegionView,
        query: Box<Query>,
        account: Option<&Arc<MemoryAccount>>,
    ) -> Result<KvResponse, Refusal> {
        let method = query.request().method();
        let now_ms = self.agent.ttl_read_ms();
        let bugs = self.config.bugs;
        let evaluate = move |budget| {
            let span = span_of(&view.region);
            quorate_tikv_txn::read_with(bugs, &query, &span, &*view.view, now_ms, budget).map_err(
                |error| {
                    tracing::debug!(region = %view.region.id, %error, "a read failed");
                    RegionError::Damaged
                },
            )
        };
        // These read a whole range for a small answer.
        if !matches!(
            method,
            KvMethod::RawChecksum | KvMethod::ScanLock | KvMethod::MvccGetByStartTs
        ) {
            let reply = evaluate(ReadBudget::of(INLINE_RESPONSE_BYTES_MAX))?;
            if !reply.is_over_budget {
                return Ok(reply.response);
            }
        }
        let principal = account.map_or_default(|account| account.principal());
        let account = account.cloned();
        let long = move || {
            let usual = ReadBudget::of(RESPONSE_BYTES_MAX);
            let Some(account) = account else { return Ok((None, evaluate(usual)?.response)) };
            let response_bytes = usual.response_bytes.min(account.unreserved_bytes_max());
            let reply = evaluate(ReadBudget { response_bytes, ..usual })?;
            let bytes = reply.response.encoded_len();
            if reply.is_over_budget && response_bytes < usual.response_bytes {
                let refusal = method.refusal(format_args!(
                    "the request reads too much, or its response needs more than the \
                     {response_bytes} bytes that the memory limit leaves for one: ask for fewer \
                     keys, or give the store more memory"
                ));
                return Ok((None, refusal));
            }
            if account.lacks_room(bytes) {
                return Err(RegionError::Overloaded);
            }
            Ok((Some(account.charge(bytes)), reply.response))
        };
        let scan = Box::pin(offload_for(&*self.config.scans, principal, long));
        let (_charge, response) = scan.await.unwrap_or(Err(RegionError::Overloaded))?;
        Ok(response)
    }

    /// A view that has every commit at or below the query's timestamp, or that commit's lock.
    async fn snapshot_view(
        &self,
        route: RegionRoute,
        query: &Query,
    ) -> Result<RegionView, Refusal> {
        let mut result = self.view_in_term(route, query, false).await;
        for _ in 0..ELECTIONS_PER_REQUEST_MAX {
            if is_outdated(&result) {
                result = self.view_in_term(route, query, true).await;
            }
        }
        let view = result?;
        query.check_safe_point(self.agent.announced_safe_point())?;
        Ok(view)
    }

    async fn view_in_term(
        &self,
        route: RegionRoute,
        query: &Query,
        is_renewed: bool,
    ) -> Result<RegionView, Refusal> {
        let leadership = self.leadership(route, is_renewed).await?;
        self.admit_read(&leadership, query, PREWRITE_WAITS_MAX).await?;
        Ok(self.view(leadership.route).await?)
    }

    /// Raises `max_ts`, and waits for the prewrites in flight that could commit below it.
    pub(super) async fn admit_read(
        &self,
        leadership: &Leadership,
        query: &Query,
        waits_max: usize,
    ) -> Result<(), Refusal> {
        let limit = self.limit_for(query.timestamp()).await?;
        let mut waits_left = if query.timestamp() <= limit { waits_max } else { 0 };
        loop {
            let (sender, released) = oneshot::channel();
            {
                let mut state = leadership.state.lock();
                match state.manager.admit_read(query, limit) {
                    Ok(()) => return Ok(()),
                    Err(response) if waits_left == 0 => return Err(response.into()),
                    Err(_) => {
                        state.blocked_reads.retain(|other| !other.is_closed());
                        state.blocked_reads.push(sender);
                    }
                }
            }
            waits_left -= 1;
            let _ = released.await;
        }
    }
}
