//! A leader's part in the reads of other replicas.

use bytes::Bytes;
use quorate_raft::Index;
use quorate_tikv_store::{RegionError, RegionRoute};
use quorate_tikv_txn::Query;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::{ELECTIONS_PER_REQUEST_MAX, is_outdated};
use crate::{TikvStore, errors::Refusal};

/// The most prewrites whose end a grant waits for. Each prewrite of the region counts.
const GRANT_WAITS_MAX: usize = 1_024;

/// The reads that a replica wants to serve. The order of the variants is part of the format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ReadScope {
    /// One read without a timestamp.
    Raw,
    /// One read with this [footprint](Query::footprint).
    Snapshot { ts: u64, low: Bytes, high: Bytes },
    /// All reads at timestamps of the past.
    Past,
}

/// A leader's answer: any replica that has applied `index` can serve the scope.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReadGrant {
    pub(crate) index: Index,
    /// For [`ReadScope::Past`]: the greatest timestamp that it covers.
    pub(crate) resolved_ts: u64,
    /// No entry up to `index` has collected versions that this timestamp needs.
    pub(crate) safe_point: u64,
}

impl TikvStore {
    pub(crate) async fn grant(
        &self,
        route: RegionRoute,
        scope: &ReadScope,
    ) -> Result<ReadGrant, Refusal> {
        let mut result = self.grant_in_term(route, scope, false).await;
        for _ in 0..ELECTIONS_PER_REQUEST_MAX {
            if is_outdated(&result) {
                result = self.grant_in_term(route, scope, true).await;
            }
        }
        result
    }

    /// The leadership is confirmed last, so a later leader's `max_ts` starts above the scope.
    async fn grant_in_term(
        &self,
        route: RegionRoute,
        scope: &ReadScope,
        is_renewed: bool,
    ) -> Result<ReadGrant, Refusal> {
        let (route, resolved_ts) = match scope {
            ReadScope::Raw => (route, 0),
            ReadScope::Snapshot { ts, low, high } => {
                let leadership = self.leadership(route, is_renewed).await?;
                let query = Query::covering(*ts, low.clone(), high.clone());
                self.admit_read(&leadership, &query, GRANT_WAITS_MAX).await?;
                (leadership.route, 0)
            }
            ReadScope::Past => {
                let leadership = self.leadership(route, is_renewed).await?;
                let fresh_ts = self.fresh_timestamp().await?;
                (leadership.route, leadership.state.lock().manager.resolve(fresh_ts))
            }
        };
        let (sender, index) = oneshot::channel();
        self.handle
            .read_for_follower(route, move |view| drop(sender.send(view.map(|it| it.applied))));
        let index = index.await.unwrap_or(Err(RegionError::Undetermined))?;
        Ok(ReadGrant { index, resolved_ts, safe_point: self.agent.announced_safe_point() })
    }
}
