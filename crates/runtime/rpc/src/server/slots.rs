//! Limits on the number of connections: in total, and per IP address (CVE-2020-7219).

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::IpAddr,
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::metrics::Counter;

/// The slots of all listeners together.
#[derive(Debug)]
pub(super) struct ConnectionSlots {
    free: Arc<Semaphore>,
    /// Invariant: no count is 0.
    by_address: Mutex<BTreeMap<IpAddr, usize>>,
    /// 0: unlimited.
    of_address_max: usize,
    refused: Arc<Counter>,
}

/// The slot of one connection, until it is dropped.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    address: Option<IpAddr>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionSlots {
    pub(super) fn new(count: usize, of_address_max: usize, refused: Arc<Counter>) -> Arc<Self> {
        let free = Arc::new(Semaphore::new(count.min(Semaphore::MAX_PERMITS)));
        Arc::new(Self { free, by_address: Mutex::default(), of_address_max, refused })
    }

    /// Waits for a free slot.
    pub(super) async fn take(self: &Arc<Self>) -> Option<ConnectionSlot> {
        let permit = Arc::clone(&self.free).acquire_owned().await.ok()?;
        Some(ConnectionSlot { slots: Arc::clone(self), address: None, _permit: permit })
    }
}

impl ConnectionSlot {
    /// Counts the slot against `address`; false if that address has reached its limit.
    pub(super) fn assign(&mut self, address: IpAddr) -> bool {
        let mut counts = self.slots.by_address.lock();
        let count = counts.entry(address).or_default();
        if (1..=*count).contains(&self.slots.of_address_max) {
            self.slots.refused.increment();
            return false;
        }
        *count += 1;
        self.address = Some(address);
        true
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        if let Some(address) = self.address
            && let Entry::Occupied(mut count) = self.slots.by_address.lock().entry(address)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
