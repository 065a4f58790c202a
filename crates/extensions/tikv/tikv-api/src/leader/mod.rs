//! The work of a region's leader around a read or a write. `quorate-tikv-txn` lists the steps.
//!
//! A [`Leadership`] belongs to one term and one range of a region, and every transactional request
//! is bound to that term and range in the store. So an election, a split or a merge starts a new
//! one, whose `max_ts` is fetched afresh, without relying on any notification.

mod grants;
mod read;
mod timestamps;
mod write;

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use quorate_rpc::admission::Permit;
use quorate_tikv_proto::deadlock::WaitForEntry;
use quorate_tikv_region::RegionId;
use quorate_tikv_store::{RegionError, RegionRoute, RegionView};
use quorate_tikv_txn::{ConcurrencyManager, KeySpan, LockWaitQueue};
use tokio::sync::oneshot;

pub(crate) use self::{
    grants::{ReadGrant, ReadScope},
    timestamps::TimestampLimit,
};
use crate::{TikvStore, errors::Refusal, machine::span_of};

/// The most restarts of a request because of a new election in the region.
const ELECTIONS_PER_REQUEST_MAX: usize = 3;
/// A leadership without requests is forgotten after one to two such periods.
const IDLE_PERIOD_MS: u64 = 30_000;

/// This store's lead of a region in one term and at one version.
#[derive(Debug)]
struct Leadership {
    /// With the term.
    route: RegionRoute,
    range: KeySpan,
    state: Mutex<LeaderState>,
}

#[derive(Debug)]
struct LeaderState {
    manager: ConcurrencyManager,
    /// A waiter is woken by a value, and expires by the drop of its sender.
    /// Each waiter has its principal's place, also once its client has given up.
    lock_waits: LockWaitQueue<(oneshot::Sender<()>, Option<Permit>)>,
    /// Reads that wait for a prewrite in flight. They are woken by the drop of their senders.
    blocked_reads: Vec<oneshot::Sender<()>>,
}

#[derive(Debug, Default)]
pub(crate) struct Leaderships(Mutex<Registry>);

#[derive(Debug, Default)]
struct Registry {
    /// With whether a request has used it in this idle period.
    current: BTreeMap<RegionId, (Arc<Leadership>, bool)>,
    /// The leaderships that have lock waits, including replaced ones.
    waiting: Vec<Arc<Leadership>>,
    period_ends_ms: u64,
}

impl Leaderships {
    pub(crate) fn tick(&self, now_ms: u64) {
        let mut registry = self.0.lock();
        registry.waiting.retain(|leadership| {
            let waits = &mut leadership.state.lock().lock_waits;
            waits.expire(now_ms);
            waits.next_deadline_ms().is_some()
        });
        if registry.period_ends_ms <= now_ms {
            registry.period_ends_ms = now_ms + IDLE_PERIOD_MS;
            // A second one beside a leadership that is in use would not see its locks in memory.
            registry.current.retain(|_, (leadership, is_used)| {
                std::mem::take(is_used) || Arc::strong_count(leadership) > 1
            });
        }
    }

    pub(crate) fn waits(&self) -> Vec<WaitForEntry> {
        let edges = |leadership: &Arc<Leadership>| -> Vec<WaitForEntry> {
            leadership
                .state
                .lock()
                .lock_waits
                .waits()
                .flat_map(quorate_tikv_txn::LockWait::edges)
                .collect()
        };
        self.0.lock().waiting.iter().flat_map(edges).collect()
    }

    /// Wakes the reads that wait for a prewrite, as the end of any other prewrite does.
    #[cfg(test)]
    pub(crate) fn wake_blocked_reads(&self) {
        for (leadership, _) in self.0.lock().current.values() {
            leadership.state.lock().blocked_reads.clear();
        }
    }

    fn find(&self, route: RegionRoute) -> Option<Arc<Leadership>> {
        let mut registry = self.0.lock();
        let (leadership, is_used) = registry.current.get_mut(&route.region)?;
        *is_used = true;
        (leadership.route.version == route.version).then(|| Arc::clone(leadership))
    }

    /// Registers a leadership, unless the same or a later one is there.
    fn register(&self, new: Leadership) -> Arc<Leadership> {
        let mut registry = self.0.lock();
        let region = new.route.region;
        let new = Arc::new(new);
        let (known, _) = registry.current.entry(region).or_insert_with(|| (Arc::clone(&new), true));
        let order = |it: &Leadership| (it.route.term, it.route.version);
        match order(known).cmp(&order(&new)) {
            std::cmp::Ordering::Less => *known = Arc::clone(&new),
            std::cmp::Ordering::Equal => return Arc::clone(known),
            // The store refuses everything that is bound to the outdated one.
            std::cmp::Ordering::Greater => {}
        }
        new
    }

    /// Has ticks expire the leadership's lock waits.
    fn watch_waits(&self, leadership: &Arc<Leadership>) {
        let waiting = &mut self.0.lock().waiting;
        if !waiting.iter().any(|other| Arc::ptr_eq(other, leadership)) {
            waiting.push(Arc::clone(leadership));
        }
    }
}

impl TikvStore {
    pub(crate) async fn view(&self, route: RegionRoute) -> Result<RegionView, RegionError> {
        let (sender, view) = oneshot::channel();
        self.handle.read(route, move |result| drop(sender.send(result)));
        view.await.unwrap_or(Err(RegionError::Undetermined))
    }

    /// The leadership that serves `route`. With `is_renewed` the store is asked for its term again.
    async fn leadership(
        &self,
        route: RegionRoute,
        is_renewed: bool,
    ) -> Result<Arc<Leadership>, Refusal> {
        if let Some(known) = self.leaderships.find(route).filter(|_| !is_renewed) {
            return Ok(known);
        }
        let RegionView { region, term, .. } = self.view(route).await?;
        // An earlier leader may have collected garbage below a safe point that this store does not
        // know yet.
        Box::pin(self.agent.refresh_safe_point()).await?;
        let state = Mutex::new(LeaderState {
            manager: ConcurrencyManager::with(self.config.bugs),
            lock_waits: LockWaitQueue::new(),
            blocked_reads: Vec::new(),
        });
        let route = RegionRoute { term: Some(term), ..route };
        let leadership =
            self.leaderships.register(Leadership { route, range: span_of(&region), state });
        // At once, as TiKV does. A sync in a later prewrite would put this region's commit
        // timestamp above those of the transaction's other regions, and the Rust client cannot
        // clean up after a transaction whose primary has the greatest. That prewrite reports a
        // failure.
        let _ = Box::pin(self.sync_max_ts(&leadership)).await;
        Ok(leadership)
    }

    /// Makes `max_ts` cover the reads of earlier leaderships, unless it does.
    async fn sync_max_ts(&self, leadership: &Leadership) -> Result<(), Refusal> {
        if !leadership.state.lock().manager.is_synced() {
            let fresh = self.fresh_timestamp().await?;
            leadership.state.lock().manager.sync(fresh);
        }
        Ok(())
    }
}

/// Whether a request that was bound to a term can start over in the next.
fn is_outdated<T>(result: &Result<T, Refusal>) -> bool {
    matches!(result, Err(Refusal::Region(RegionError::TermChanged)))
}
