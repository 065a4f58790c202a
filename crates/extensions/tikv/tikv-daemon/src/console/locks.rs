//! The locks of TiKV's transactions, and the transactions that wait for one.
//!
//! A search reads each region at its leader, which wakes a hibernated region. So one call covers a
//! bounded run of regions, and says where the next goes on. Keys are Base64.

use std::ops::ControlFlow;

use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::{StreamExt, stream};
use quorate_tikv_pd::{RegionHealth, RegionOverview};
use serde::Serialize;
use serde_json::{Value, json};
use tonic::Status;

use super::{ConsoleStore, RegionQuery, from_hex};

/// The most regions that one call searches.
pub(super) const SEARCHED_REGIONS_MAX: usize = 256;
/// The most locks read from one region. A call also ends after the region that reaches this total.
const LISTED_LOCKS_MAX: u32 = 500;
/// The number of regions read concurrently.
const CONCURRENT_READS: usize = 8;
/// The most bytes of a key that are shown.
const SHOWN_KEY_BYTES: usize = 256;

/// The result of one call.
#[derive(Debug, Default, Serialize)]
struct LockSearch {
    /// The timestamp of the search.
    now: String,
    safe_point: String,
    locks: Vec<Value>,
    searched: usize,
    /// The regions that gave no answer, and those that may have more locks.
    unanswered: Vec<u64>,
    cut: Vec<u64>,
    /// The start of the first region that was not searched.
    next: Option<String>,
}

impl LockSearch {
    fn take(&mut self, found: &RegionOverview, locks: Option<Vec<Value>>) -> ControlFlow<()> {
        let is_full = |locks: &[Value]| locks.len() >= LISTED_LOCKS_MAX as usize;
        if is_full(&self.locks) {
            self.next = Some(quorate_tikv_proto::hex::encode(&found.region.start));
            return ControlFlow::Break(());
        }
        self.searched += 1;
        match &locks {
            None => self.unanswered.push(found.region.id.0),
            Some(locks) if is_full(locks) => self.cut.push(found.region.id.0),
            Some(_) => {}
        }
        self.locks.extend(locks.into_iter().flatten());
        ControlFlow::Continue(())
    }
}

impl ConsoleStore {
    /// Searches the regions from the one with the region key `from` on.
    pub(super) async fn locks(self, from: &str) -> Result<Value, Status> {
        let page = self.page(from_hex(from)?, SEARCHED_REGIONS_MAX, RegionQuery::default()).await?;
        let now = self.agent.timestamp().await;
        let now = now.map_err(|error| Status::unavailable(format!("no timestamp: {error}")))?;
        let mut search = LockSearch {
            now: now.to_string(),
            safe_point: self.agent.gc_safe_point().to_string(),
            next: page.next,
            ..LockSearch::default()
        };
        let read = |found| self.clone().region_locks(found, now);
        let mut reads = stream::iter(page.regions).map(read).buffered(CONCURRENT_READS);
        while let Some((found, locks)) = reads.next().await
            && search.take(&found, locks).is_continue()
        {}
        Ok(json!(search))
    }

    async fn region_locks(
        self,
        found: RegionOverview,
        now: u64,
    ) -> (RegionOverview, Option<Vec<Value>>) {
        if found.health == RegionHealth::Unavailable {
            return (found, None);
        }
        let locks = self.tikv.region_locks(&found.region.start, now, LISTED_LOCKS_MAX).await;
        let locks = locks.map(|locks| {
            let rows = locks.iter().map(|lock| {
                json!({
                    "start_ts": lock.lock_version.to_string(),
                    "key": shown(&lock.key),
                    "primary": shown(&lock.primary_lock),
                    "is_primary": lock.key == lock.primary_lock,
                    "kind": lock.lock_type().as_str_name(),
                    "ttl_ms": lock.lock_ttl,
                    "is_async": lock.use_async_commit,
                    "region": found.region.id.0,
                })
            });
            rows.collect()
        });
        (found, locks)
    }

    /// The waits in the regions that this store leads.
    pub(super) fn listed_waits(&self) -> Value {
        let waits = self.tikv.lock_waits().into_iter().take(LISTED_LOCKS_MAX as usize);
        waits
            .map(|wait| {
                let waiter = wait.txn.to_string();
                let holder = wait.wait_for_txn.to_string();
                json!({ "waiter": waiter, "holder": holder, "key": shown(&wait.key) })
            })
            .collect()
    }
}

fn shown(key: &[u8]) -> String {
    BASE64_STANDARD.encode(key.get(..SHOWN_KEY_BYTES).unwrap_or(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::tests::overviews;

    #[test]
    fn search_ends_behind_the_region_that_fills_it() {
        let mut search = LockSearch::default();
        let counts = [Some(1), None, Some(LISTED_LOCKS_MAX as usize), Some(1)];
        let flow = overviews().zip(counts).try_for_each(|(found, count)| {
            search.take(&found, count.map(|count| vec![Value::Null; count]))
        });
        assert!(flow.is_break());
        assert_eq!((search.searched, search.locks.len()), (3, 501));
        assert_eq!((search.unanswered, search.cut), (vec![4], vec![5]));
        assert_eq!(search.next.unwrap(), "0004");
    }
}
