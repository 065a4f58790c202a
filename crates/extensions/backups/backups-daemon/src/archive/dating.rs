//! Follows which times in this member's feed are true, from its role and its clocks.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_etcd_api::backend::{Backend, Status};
use quorate_etcd_archive::{Dating, DatingReading};
use quorate_etcd_kv::FEATURE_LEVEL_RECORDS;
use quorate_etcd_server::Handle;
use quorate_tasks::{Moment, Runtime};

/// A member whose read barrier takes longer is behind.
const BARRIER_WAIT: Duration = Duration::from_secs(1);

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

    /// Finds out, if that is due, whether the member keeps up with its cluster.
    pub(super) async fn check_lag(&self, committed: u64) {
        let asked = self.observe();
        if !self.dating.lock().needs_barrier(committed) {
            return;
        }
        let barrier = self.catch_up(self.handle.read_barrier());
        if !matches!(self.runtime.timeout(BARRIER_WAIT, barrier).await, Ok(Ok(()))) {
            self.dating.lock().fell_behind(asked);
        }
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

    pub(super) fn observe(&self) -> DatingReading {
        let reading = self.reading();
        self.dating.lock().observe(reading);
        reading
    }

    /// The index is read first, so that no entry of a later role is taken for one of this role.
    fn reading(&self) -> DatingReading {
        let buffer = self.handle.feed().map(|feed| feed.buffer());
        let (index, own) = buffer.map_or((0, 0), |it| (it.head().index, it.last_self_dated()));
        let level = self.handle.reader().feature_level();
        let last_self_dated = level.is_ok_and(|it| it >= FEATURE_LEVEL_RECORDS).then_some(own);
        let Status { leader, raft_term: term, .. } = self.handle.status();
        let steady = self.runtime.now().since(Moment::default());
        let steady_ms = u64::try_from(steady.as_millis()).unwrap_or(u64::MAX);
        let leads = leader == Some(self.handle.identity().member_id);
        let wall_ms = self.runtime.wall_ms();
        DatingReading { term, leader, leads, index, last_self_dated, wall_ms, steady_ms }
    }
}
