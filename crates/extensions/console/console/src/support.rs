//! The calls for the timeline and the support bundle, in Raft's modes.

use std::{sync::Arc, time::Duration};

use quorate_etcd_api::ConsoleVisitor;
use serde_json::Value;
use tonic::Status;

use crate::{
    Console, StoreCall,
    bundle::{self, ClusterParts},
    timeline,
};

/// Plans need a quorum, and the other events must not wait for one.
const PLANS_TIMEOUT: Duration = Duration::from_secs(2);

impl Console {
    /// The timeline. Its moves name no key, so any user may see them.
    pub(crate) async fn timeline(self: Arc<Self>) -> Result<Value, Status> {
        let cluster = self.cluster().await?;
        let plans = self.plans().await;
        Ok(timeline::gather(&cluster, plans.as_ref(), |id, it| self.ask(id, it)).await)
    }

    pub(crate) async fn support_bundle(
        self: Arc<Self>,
        visitor: ConsoleVisitor,
    ) -> Result<Value, Status> {
        let is_root_confirmed = bundle::confirm(&self.handle, &visitor).await?;
        let cluster = self.cluster().await?;
        let timeline = Arc::clone(&self).timeline().await?;
        let stores = match self.views.store.as_ref().map(|source| source.store()) {
            Some(Ok(store)) => {
                Some(store.answer(StoreCall::Stores).await.map_err(|it| it.message().to_owned()))
            }
            Some(Err(why)) => Some(Err(why)),
            None => None,
        };
        let parts = ClusterParts { cluster, timeline, stores, is_root_confirmed };
        Ok(bundle::gather(parts, |id, it| self.ask(id, it)).await)
    }

    /// `None` without `--tikv`.
    async fn plans(&self) -> Option<Result<Value, String>> {
        let store = self.views.store.as_ref()?.store();
        let read = async move {
            store?.answer(StoreCall::Plans).await.map_err(|it| it.message().to_owned())
        };
        let late = |_| Err("placement does not answer".to_owned());
        Some(tokio::time::timeout(PLANS_TIMEOUT, read).await.unwrap_or_else(late))
    }
}
