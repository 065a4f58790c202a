//! The member's store, and the census of regions behind the overview's banner.

use std::{sync::Arc, time::Instant};

use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tonic::Status;

use crate::{Console, StoreView};

/// A census is cached for this multiple of the time it took.
const CENSUS_PAUSE_FACTOR: u32 = 50;

impl Console {
    pub(crate) fn store(&self) -> Result<Arc<dyn StoreView>, Status> {
        let none = || Status::failed_precondition("this member runs without --tikv");
        self.views.store.as_ref().ok_or_else(none)?.store().map_err(Status::unavailable)
    }

    /// The stores and the census, for the cluster overview. It has no keys, so any user may see it.
    /// `null` without `--tikv`.
    pub(crate) async fn sharding(&self) -> Value {
        let store = match self.views.store.as_ref().map(|source| source.store()) {
            None => return Value::Null,
            Some(Err(reason)) => return json!({ "obstacle": reason }),
            Some(Ok(store)) => store,
        };
        let kept = self.census.lock().clone().filter(|(until, _)| Instant::now() < *until);
        if let Some((_, census)) = kept {
            return census;
        }
        let begun = Instant::now();
        let census = spawn_blocking(move || store.census()).await;
        let census = census.unwrap_or_else(|_| json!({ "obstacle": "the member is stopping" }));
        *self.census.lock() = Some((begun + begun.elapsed() * CENSUS_PAUSE_FACTOR, census.clone()));
        census
    }
}
