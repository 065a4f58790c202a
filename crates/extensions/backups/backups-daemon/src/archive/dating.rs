//! Follows which times in this member's feed are true, from its role and its clocks.

use parking_lot::Mutex;
use quorate_etcd_api::backend::{Backend, Status};
use quorate_etcd_archive::{Dating, DatingReading};
use quorate_etcd_server::Handle;
use quorate_tasks::{Moment, Runtime};

/// Takes a reading at each use.
pub(super) struct FeedDating {
    handle: Handle,
    runtime: Runtime,
    dating: Mutex<Dating>,
}

impl FeedDating {
    pub(super) fn new(runtime: &Runtime, handle: &Handle) -> Self {
        let dating = Mutex::new(Dating::after_start());
        Self { handle: handle.clone(), runtime: runtime.clone(), dating }
    }

    pub(super) fn now(&self) -> Dating {
        self.observe();
        self.dating.lock().clone()
    }

    /// Whether the member should catch up, so that later changes have known times.
    pub(super) fn is_late(&self) -> bool {
        self.observe();
        self.dating.lock().is_late()
    }

    /// Takes note if the read `barrier` succeeds.
    pub(super) async fn catch_up<E>(
        &self,
        barrier: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let asked = self.observe();
        barrier.await?;
        self.dating.lock().caught_up(asked, self.reading());
        Ok(())
    }

    fn observe(&self) -> DatingReading {
        let reading = self.reading();
        self.dating.lock().observe(reading);
        reading
    }

    /// The index is read first, so that no entry of a later role is taken for one of this role.
    fn reading(&self) -> DatingReading {
        let index = self.handle.feed().map_or(0, |feed| feed.buffer().head().index);
        let Status { leader, raft_term: term, .. } = self.handle.status();
        let steady = self.runtime.now().since(Moment::default());
        let steady_ms = u64::try_from(steady.as_millis()).unwrap_or(u64::MAX);
        DatingReading { term, leader, index, wall_ms: self.runtime.wall_ms(), steady_ms }
    }
}
