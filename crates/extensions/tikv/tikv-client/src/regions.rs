//! Maps keys to regions and their leaders, and asks PD on a miss.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use quorate_tikv_proto::{
    metapb::{Peer, RegionEpoch},
    pdpb,
};

use crate::{
    Keyspace, Pd,
    error::{Error, Result},
};

const GET_REGION: &str = "/pdpb.PD/GetRegion";

/// The most regions in one cache. A backup visits every region of a cluster.
const CACHED_REGIONS_MAX: usize = 65_536;

/// A region and its leader. The bounds are decoded, so they compare with the keys of requests.
#[derive(Clone, Debug, Default)]
pub struct Region {
    pub(crate) id: u64,
    pub(crate) epoch: RegionEpoch,
    pub(crate) leader: Peer,
    start: Bytes,
    /// Empty in the last region.
    pub(crate) end: Bytes,
}

impl Region {
    /// Whether `key` is in the region.
    pub fn contains(&self, key: &Bytes) -> bool {
        self.start <= key && (self.end.is_empty() || *key < self.end)
    }

    /// The key at which a range that begins in the region leaves it. An empty `end` is no bound.
    pub fn clip(&self, end: &Bytes) -> Bytes {
        let ends_inside = self.end.is_empty() || (!end.is_empty() && *end <= self.end);
        if ends_inside { end.clone() } else { self.end.clone() }
    }
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "region {} at store {}", self.id, self.leader.store_id)
    }
}

/// The regions that the requests of one [`Keyspace`] have gone to.
#[derive(Debug)]
pub struct RegionCache {
    pub(crate) pd: Pd,
    pub(crate) keyspace: Keyspace,
    cached: Mutex<Cached>,
    /// Held while PD is asked: all callers miss the same region at once, and one lookup serves
    /// them.
    lookup: tokio::sync::Mutex<()>,
}

impl RegionCache {
    /// An empty cache.
    pub fn new(pd: &Pd, keyspace: Keyspace) -> Self {
        Self { pd: pd.clone(), keyspace, cached: Mutex::default(), lookup: ().into() }
    }

    /// The cached region of `key`.
    pub(crate) fn get(&self, key: &Bytes) -> Option<Arc<Region>> {
        self.cached().get(key)
    }

    /// Asks PD for the region of `key`, unless another caller has cached it meanwhile.
    pub(crate) async fn load(&self, key: &Bytes) -> Result<Arc<Region>> {
        let _lookup = self.lookup.lock().await;
        if let Some(region) = self.get(key) {
            return Ok(region);
        }
        let header = self.pd.header();
        let region_key = self.keyspace.encode(key);
        let request = pdpb::GetRegionRequest { header, region_key };
        let pdpb::GetRegionResponse { region, leader, .. } =
            self.pd.leader.call_once(GET_REGION, &request).await?;
        let Some((meta, leader)) = region.zip(leader.filter(|peer| peer.store_id != 0)) else {
            return Err(Error::Region(format!("PD knows no leader for {key:?}")));
        };
        let id = meta.id;
        let epoch = meta.region_epoch.unwrap_or_default();
        let [start, end] = [&meta.start_key, &meta.end_key].map(|it| self.keyspace.decode(it));
        let region = Region { id, epoch, leader, start, end };
        if !region.contains(key) {
            let text = format!("PD names region {id} for {key:?}, which is outside that region");
            return Err(Error::Unavailable(text));
        }
        Ok(self.cached().insert(region))
    }

    /// Drops `region` after a failed request, or gives it the `leader` that the store has named.
    pub(crate) fn invalidate(&self, region: &Arc<Region>, leader: Option<Peer>) {
        self.cached().invalidate(region, leader);
    }

    fn cached(&self) -> MutexGuard<'_, Cached> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Regions by their first key.
#[derive(Debug, Default)]
struct Cached(BTreeMap<Bytes, Arc<Region>>);

impl Cached {
    fn get(&self, key: &Bytes) -> Option<Arc<Region>> {
        let (_, nearest) = self.0.range::<Bytes, _>(..=key).next_back()?;
        nearest.contains(key).then(|| Arc::clone(nearest))
    }

    fn insert(&mut self, region: Region) -> Arc<Region> {
        // Drops the regions that were merged into this one.
        while let Some((start, _)) = self.0.range::<Bytes, _>(&region.start..).next()
            && region.contains(start)
        {
            let start = start.clone();
            self.0.remove(&start);
        }
        if self.0.len() >= CACHED_REGIONS_MAX {
            self.0.pop_first();
        }
        let region = Arc::new(region);
        self.0.insert(region.start.clone(), Arc::clone(&region));
        region
    }

    fn invalidate(&mut self, region: &Arc<Region>, leader: Option<Peer>) {
        // Another caller may have replaced it already.
        if self.0.get(&region.start).is_some_and(|cached| Arc::ptr_eq(cached, region)) {
            self.0.remove(&region.start);
            let moved = leader.map(|leader| Arc::new(Region { leader, ..Region::clone(region) }));
            self.0.extend(moved.map(|moved| (region.start.clone(), moved)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(id: u64, start: impl Into<Bytes>, end: impl Into<Bytes>) -> Region {
        Region { id, start: start.into(), end: end.into(), ..Region::default() }
    }

    #[test]
    fn range_is_clipped_at_the_end_of_its_region() {
        let ends = ["c", "m", "z", ""].map(Bytes::from);
        assert_eq!(ends.clone().map(|end| region(1, "a", "m").clip(&end)), ["c", "m", "m", "m"]);
        assert_eq!(ends.clone().map(|end| region(1, "a", "").clip(&end)), ends);
    }

    #[test]
    fn merged_region_replaces_its_parts_and_outlives_their_failures() {
        let mut cached = Cached::default();
        let [left, _] = [region(1, "a", "m"), region(2, "m", "t")].map(|it| cached.insert(it));
        cached.insert(region(3, "a", "t"));
        cached.invalidate(&left, None);
        let ids = ["b", "n", "t"].map(|key| cached.get(&key.into()).map(|region| region.id));
        assert_eq!(ids, [Some(3), Some(3), None]);
    }

    #[test]
    fn full_region_cache_drops_its_first_region() {
        let mut cached = Cached::default();
        let key = |at: usize| Bytes::from(format!("{at:06}"));
        for at in 0..=CACHED_REGIONS_MAX {
            cached.insert(region(1, key(at), key(at + 1)));
        }
        assert_eq!(cached.0.len(), CACHED_REGIONS_MAX);
        assert!(cached.get(&key(0)).is_none() && cached.get(&key(CACHED_REGIONS_MAX)).is_some());
    }
}
