//! Looking regions up for clients.
//!
//! The Rust client gives up after 1.5 s and does not retry a refused connection. So a lookup never
//! names a leader whose store is down, and waits for a missing report or an election instead.

use std::{sync::Arc, time::Duration};

use quorate_tikv_placement::{RegionEntry, RegionTable};
use quorate_tikv_region::{PLACEMENT_REGION, RegionDescriptor, RegionId, ReplicaId, StoreId};

use super::{Core, State, message::Message};
use crate::PdError;

/// The time that a lookup waits. The Rust client's deadline for a call is 2 s.
const HOLD_TIME: Duration = Duration::from_secs(1);
/// The same for a batch, which holds up the lookups behind it. Its client retries by itself.
const BATCH_HOLD_TIME: Duration = Duration::from_millis(100);
/// The most leaderless regions that one lookup hurries at a time.
const HURRIED_PER_LOOKUP_MAX: usize = 64;

/// The target of a client's lookup.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lookup<'a> {
    /// The region that contains a key.
    Key(&'a [u8]),
    /// The region before that one, if there is any.
    Before(&'a [u8]),
    /// A region, if it exists.
    Id(RegionId),
    /// Up to this many regions of these ascending ranges.
    Ranges(&'a [(&'a [u8], &'a [u8])], usize),
}

impl<'a> Lookup<'a> {
    /// `None` if the table has a hole there, or does not know the id.
    fn find(self, table: &'a RegionTable) -> Option<Vec<&'a RegionEntry>> {
        match self {
            Self::Key(key) => Some(vec![table.find(key)?]),
            Self::Before(key) => match &*table.find(key)?.descriptor.start {
                [] => Some(Vec::new()),
                start => Some(vec![table.before(start)?]),
            },
            Self::Id(region) => Some(vec![table.get(region)?]),
            Self::Ranges(ranges, limit) => {
                let mut found: Vec<&RegionEntry> = Vec::new();
                for &(mut start, end) in ranges {
                    // A region that spans two ranges is listed once.
                    match found.last().map(|last| &*last.descriptor.end) {
                        Some([]) => break,
                        Some(covered) => start = start.max(covered),
                        None => {}
                    }
                    found.extend(table.scan(start, end, limit - found.len())?);
                }
                Some(found)
            }
        }
    }
}

/// A region for a client.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) region: Arc<RegionDescriptor>,
    /// Its leader, if that is known and its store is up.
    pub(crate) leader: Option<ReplicaId>,
    /// Its estimated bytes and keys.
    pub(crate) size: Option<(u64, u64)>,
}

impl State {
    /// The store of a region's leader, if that is known and up.
    pub(super) fn leader_of(&self, region: RegionId) -> Option<StoreId> {
        self.live_leader(self.table.get(region)?).map(ReplicaId::store)
    }

    fn live_leader(&self, entry: &RegionEntry) -> Option<ReplicaId> {
        entry.leader().filter(|leader| self.peers.is_up(leader.store()))
    }

    fn routes(&self, lookup: Lookup<'_>) -> Option<Vec<Route>> {
        let route = |entry: &RegionEntry| Route {
            region: Arc::clone(&entry.descriptor),
            leader: self.live_leader(entry),
            size: entry.measured.size,
        };
        Some(lookup.find(&self.table)?.into_iter().map(route).collect())
    }
}

impl Core {
    pub(crate) fn leader(&self) -> Option<StoreId> {
        self.state.lock().leader_of(PLACEMENT_REGION)
    }

    /// The regions as they are now, once the table has no hole there.
    pub(crate) async fn regions(&self, lookup: Lookup<'_>) -> Result<Vec<Route>, PdError> {
        self.regions_within(lookup, HOLD_TIME).await
    }

    /// The regions, with their leaders unless an election takes too long.
    pub(crate) async fn route(&self, lookup: Lookup<'_>) -> Result<Vec<Route>, PdError> {
        let deadline = self.now() + HOLD_TIME;
        loop {
            let routes = self.regions_within(lookup, deadline.saturating_sub(self.now())).await?;
            let leaderless = routes.iter().filter(|route| route.leader.is_none());
            let mut leaderless: Vec<RegionId> =
                leaderless.map(|route| route.region.id).take(HURRIED_PER_LOOKUP_MAX).collect();
            let patience = deadline.saturating_sub(self.now());
            if leaderless.is_empty() || patience.is_zero() {
                return Ok(routes);
            }
            drop(routes);
            let are_elected = || {
                let mut state = self.state.lock();
                leaderless
                    .retain(|id| state.table.get(*id).is_some() && state.leader_of(*id).is_none());
                for region in &leaderless {
                    self.hurry(&mut state, *region);
                }
                leaderless.is_empty().then_some(())
            };
            self.wait_for(patience, are_elected).await?;
        }
    }

    /// The region of each lookup, if it has one. A hole or an election fails none of the others.
    pub(crate) async fn route_each(
        &self,
        lookups: &[Lookup<'_>],
    ) -> Result<Vec<Option<Route>>, PdError> {
        let mut found = vec![None; lookups.len()];
        let mut open: Vec<_> = lookups.iter().zip(&mut found).collect();
        let look = || {
            let mut hurried = 0;
            open.retain_mut(|(lookup, route)| {
                let mut state = self.state.lock();
                let Some(mut routes) = state.routes(**lookup) else { return true };
                **route = routes.pop();
                let Some(Route { region, leader: None, .. }) = route else { return false };
                hurried += 1;
                if hurried <= HURRIED_PER_LOOKUP_MAX {
                    self.hurry(&mut state, region.id);
                }
                true
            });
            open.is_empty().then_some(())
        };
        self.wait_for(BATCH_HOLD_TIME, look).await?;
        Ok(found)
    }

    async fn regions_within(
        &self,
        lookup: Lookup<'_>,
        patience: Duration,
    ) -> Result<Vec<Route>, PdError> {
        match self.wait_for(patience, || self.state.lock().routes(lookup)).await? {
            Some(routes) => Ok(routes),
            None if matches!(lookup, Lookup::Id(_)) => Ok(Vec::new()),
            None => Err(PdError::Unavailable("no store has reported a region of the range".into())),
        }
    }

    /// Asks the region's stores to elect a leader now. Once a pass is enough.
    pub(super) fn hurry(&self, state: &mut State, region: RegionId) {
        if let Some(entry) = state.table.get(region)
            && state.hurried.insert(region)
        {
            let stores = entry.descriptor.replicas().map(ReplicaId::store);
            for store in stores.filter(|store| state.peers.is_up(*store)) {
                self.send(store, Message::Hurry(region));
            }
        }
    }
}
