//! Reads at any replica of a region.
//!
//! For a *replica read* a follower sends the timestamp and the bounds of the keys to the leader.
//! The leader admits them like a read of its own, and answers with an index. The follower serves
//! the read once it has applied that index.
//!
//! For a *stale read* the leader resolves a fresh timestamp for the whole region. The replica keeps
//! the answer, and serves reads up to that timestamp without any message. So a region is resolved
//! only when a read needs it, and idle regions stay asleep.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use quorate_raft::Index;
use quorate_rpc::admission::MemoryAccount;
use quorate_tikv_region::{RegionId, ReplicaId, StoreId, codec};
use quorate_tikv_store::{RegionError, RegionRoute, RegionView};
use quorate_tikv_txn::{KvResponse, Query, TxnBug};
use tokio::sync::oneshot;

use crate::{
    TikvStore,
    errors::Refusal,
    leader::{ReadGrant, ReadScope},
    peers::PeerCall,
    tasks::PromptTasks,
};

/// The feature level from which all leaders answer a follower's request.
pub(crate) const FOLLOWER_READ_FEATURE_LEVEL: u8 = 5;
/// After this time without the leader's answer, the client is sent to the leader.
const GRANT_TIMEOUT_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct FollowerReads {
    /// The newest grant of the past for a replica of this store, with the region's version.
    resolved: Mutex<BTreeMap<RegionId, (u64, ReadGrant)>>,
    /// The requests of other stores' followers.
    pub(crate) granting: Arc<PromptTasks>,
}

impl FollowerReads {
    pub(crate) fn forget(&self, region: RegionId) {
        self.resolved.lock().remove(&region);
    }

    fn covering(&self, route: RegionRoute, ts: u64) -> Option<ReadGrant> {
        let (version, grant) = *self.resolved.lock().get(&route.region)?;
        (version == route.version && ts <= grant.resolved_ts).then_some(grant)
    }

    fn keep(&self, route: RegionRoute, grant: ReadGrant) {
        let mut resolved = self.resolved.lock();
        let known = resolved.entry(route.region).or_insert((route.version, grant));
        if (known.0, known.1.resolved_ts) <= (route.version, grant.resolved_ts) {
            *known = (route.version, grant);
        }
    }
}

impl TikvStore {
    pub(crate) async fn read_at_any_replica(
        &self,
        route: RegionRoute,
        query: Box<Query>,
        account: Option<&Arc<MemoryAccount>>,
    ) -> Result<KvResponse, Refusal> {
        if query.is_stale_read()
            && let Some(view) = self.resolved_view(route, &query).await?
        {
            let response = self.evaluate(view, query.clone(), account).await?;
            // The lock may be long gone at the leader, and the client would resolve it in vain.
            if !response.has_met_lock() {
                return Ok(response);
            }
        }
        let view = match self.leader_view(route, &query).await {
            Err(Refusal::Region(RegionError::NotLeader(Some(leader)))) => {
                let hides_keys = self.config.bugs.makes(TxnBug::FollowerReadLeavesMaxTs);
                let scope = match query.footprint().filter(|_| !hides_keys) {
                    Some((ts, low, high)) => ReadScope::Snapshot { ts, low, high },
                    None => ReadScope::Raw,
                };
                let mut grant = self.ask_for_grant(leader, route, scope).await?;
                self.granted_view(route, &query, &mut grant).await?
            }
            view => view?,
        };
        self.evaluate(view, query, account).await
    }

    /// `None`: the query's timestamp can't be resolved yet.
    async fn resolved_view(
        &self,
        route: RegionRoute,
        query: &Query,
    ) -> Result<Option<RegionView>, Refusal> {
        let mut grant = match self.followers.covering(route, query.timestamp()) {
            Some(known) => known,
            None => match self.grant(route, &ReadScope::Past).await {
                Err(Refusal::Region(RegionError::NotLeader(Some(leader)))) => {
                    self.ask_for_grant(leader, route, ReadScope::Past).await?
                }
                grant => grant?,
            },
        };
        let view = self.granted_view(route, query, &mut grant).await?;
        // Only a grant whose index is applied is kept, so a read that it covers never waits.
        self.followers.keep(route, grant);
        Ok((query.timestamp() <= grant.resolved_ts).then_some(view))
    }

    /// This replica's data from the grant's index on. Moves the grant past a garbage collection.
    async fn granted_view(
        &self,
        route: RegionRoute,
        query: &Query,
        grant: &mut ReadGrant,
    ) -> Result<RegionView, Refusal> {
        let is_early = self.config.bugs.makes(TxnBug::FollowerReadsEarly);
        let index = if is_early { Index(0) } else { grant.index };
        let (sender, view) = oneshot::channel();
        self.handle.read_applied(route, index, move |result| drop(sender.send(result)));
        let view = view.await.unwrap_or(Err(RegionError::Undetermined))?;
        if view.pruned > grant.index && !query.request().method().is_raw() {
            // The log can bring a collection before this store has heard of its safe point.
            Box::pin(self.agent.refresh_safe_point()).await?;
            grant.index = view.applied;
        }
        grant.safe_point = grant.safe_point.max(self.agent.announced_safe_point());
        query.check_safe_point(grant.safe_point)?;
        Ok(view)
    }

    /// Without a grant the client is sent to the leader, which tells it the reason.
    async fn ask_for_grant(
        &self,
        leader: ReplicaId,
        route: RegionRoute,
        scope: ReadScope,
    ) -> Result<ReadGrant, RegionError> {
        let RegionRoute { region, version, .. } = route;
        let call = |id| PeerCall::ReadGrant { id, region, version, scope };
        let reply = self.ask(leader.store(), GRANT_TIMEOUT_MS, call).await;
        reply.and_then(|it| codec::decode(&it).ok()).ok_or(RegionError::NotLeader(Some(leader)))
    }

    /// Answers the call `id` of a follower's store.
    pub(crate) fn serve_grant(&self, from: StoreId, id: u64, route: RegionRoute, scope: ReadScope) {
        let Some(store) = self.this.upgrade() else { return };
        self.followers.granting.spawn(async move {
            let body = store.grant(route, &scope).await.ok().map(|it| codec::encode(&it).into());
            store.tell(from, &PeerCall::Reply { id, body });
        });
    }
}
