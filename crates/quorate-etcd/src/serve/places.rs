//! How many connections there may be: in all, and from one IP address (CVE-2020-7219).

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::IpAddr,
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::metrics::Metrics;

/// The places of all listeners together.
#[derive(Debug)]
pub(super) struct Places {
    free: Arc<Semaphore>,
    /// Invariant: no count is 0.
    by_address: Mutex<BTreeMap<IpAddr, usize>>,
    /// 0: any number.
    of_address_max: usize,
    metrics: Arc<Metrics>,
}

/// The place of one connection, until it is dropped.
#[derive(Debug)]
pub(super) struct Place {
    places: Arc<Places>,
    address: Option<IpAddr>,
    _permit: OwnedSemaphorePermit,
}

impl Places {
    pub(super) fn new(count: usize, of_address_max: usize, metrics: Arc<Metrics>) -> Arc<Self> {
        let free = Arc::new(Semaphore::new(count.min(Semaphore::MAX_PERMITS)));
        Arc::new(Self { free, by_address: Mutex::default(), of_address_max, metrics })
    }

    /// Waits for a free place.
    pub(super) async fn take(self: &Arc<Self>) -> Option<Place> {
        let permit = Arc::clone(&self.free).acquire_owned().await.ok()?;
        Some(Place { places: Arc::clone(self), address: None, _permit: permit })
    }
}

impl Place {
    /// Counts it as one of those of `address`; false if that has all that it may have.
    pub(super) fn assign(&mut self, address: IpAddr) -> bool {
        let mut counts = self.places.by_address.lock();
        let count = counts.entry(address).or_default();
        if (1..=*count).contains(&self.places.of_address_max) {
            self.places.metrics.connections_refused.increment();
            return false;
        }
        *count += 1;
        self.address = Some(address);
        true
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if let Some(address) = self.address
            && let Entry::Occupied(mut count) = self.places.by_address.lock().entry(address)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
