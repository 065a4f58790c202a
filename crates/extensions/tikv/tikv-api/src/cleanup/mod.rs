//! Garbage collection and the expiry of raw keys, in the regions that this store leads.
//!
//! The safe point moves in two steps. Placement *announces* it; each leader then resolves its
//! region's locks below it and reports. Only when every key is covered does the point become
//! *collectable*, because an unresolved lock needs its primary's commit record.
//!
//! A pass remembers its findings for each region, and every write notes its region. So an idle
//! region without garbage is read once per leadership. After that it is woken only to confirm its
//! leader for a new safe point.

mod destroy;
mod ledger;
mod locks;

use std::{
    collections::BTreeMap,
    fmt,
    sync::Arc,
    task::{Context, Waker},
};

use futures_util::{StreamExt, future::BoxFuture, stream};
use parking_lot::Mutex;
use quorate_probe::rare;
use quorate_tikv_pd::PdError;
use quorate_tikv_proto::kvrpcpb::GcResponse;
use quorate_tikv_region::RegionId;
use quorate_tikv_store::{RegionError, RegionRoute, RegionStatus};
use quorate_tikv_txn::{GarbageReport, KvMethod, KvResponse};

pub(crate) use self::ledger::WriteLedger;
use self::ledger::Written;
use crate::{TikvStore, errors::Refusal, machine::span_of, scans::offload};

/// The most regions that a pass works on at a time. Each makes one step a tick, which paces the
/// pass.
const CLEANED_REGIONS_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct Cleanup {
    pub(crate) writes: WriteLedger,
    findings: Mutex<BTreeMap<RegionId, Findings>>,
    schedule: Mutex<Schedule>,
}

#[derive(Default)]
struct Schedule {
    running: Option<BoxFuture<'static, ()>>,
    /// The points of the last pass, and when the next one is due without new ones.
    last: (Points, u64),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Points {
    announced: u64,
    collectable: u64,
}

/// The result of a region's last scan. It stays valid while the route is unchanged and nothing is
/// written.
#[derive(Clone, Copy, Debug)]
struct Findings {
    route: RegionRoute,
    oldest_lock: Option<u64>,
    next_safe_point: Option<u64>,
    next_expiry_ms: Option<u64>,
}

impl fmt::Debug for Cleanup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cleanup")
    }
}

impl Cleanup {
    pub(crate) fn stop(&self) {
        self.schedule.lock().running = None;
    }
}

impl TikvStore {
    pub(crate) fn tick_cleanup(self: &Arc<Self>) {
        let mut schedule = self.cleanup.schedule.lock();
        let collectable = self.agent.gc_safe_point();
        let points = Points { announced: self.agent.announced_safe_point(), collectable };
        let now_ms = self.now_ms();
        let (last_points, due_ms) = schedule.last;
        let is_due = points != last_points || due_ms <= now_ms;
        // A write that passed an earlier safe point may still add a lock below this one.
        if schedule.running.is_none()
            && is_due
            && !self.cleanup.writes.has_any_below(points.announced)
        {
            let interval_ms =
                self.config.cleanup_interval.as_millis().try_into().unwrap_or(u64::MAX);
            schedule.last = (points, now_ms.saturating_add(interval_ms));
            let store = Arc::clone(self);
            schedule.running = Some(Box::pin(async move { store.clean_up(points).await }));
        }
        let mut context = Context::from_waker(Waker::noop());
        schedule.running.take_if(|pass| pass.as_mut().poll(&mut context).is_ready());
    }

    /// Answers a `KvGC` whose point is not collectable yet. Once it is announced, the passes of all
    /// leaders collect up to it.
    pub(crate) async fn collect_later(&self, point: u64) -> Result<KvResponse, Refusal> {
        match self.agent.announce_for_collector(point).await {
            Ok(()) => Ok(GcResponse::default().into()),
            Err(PdError::Invalid(why)) => Ok(KvMethod::Gc.refusal(why)),
            Err(error) => Err(error.into()),
        }
    }

    async fn clean_up(&self, points: Points) {
        let written = self.cleanup.writes.take_written();
        let mut known = std::mem::take(&mut *self.cleanup.findings.lock());
        let regions = self.agent.led_regions().into_iter();
        let work = regions.map(|status| {
            let region = status.descriptor.id;
            let known = known.remove(&region);
            let written = written.get(&region).copied();
            self.clean_region(status, known, written.unwrap_or_default(), points)
        });
        let work: Vec<_> = work.collect();
        let cleaned = stream::iter(work).buffer_unordered(CLEANED_REGIONS_MAX).collect::<Vec<_>>();
        let mut findings = BTreeMap::new();
        for (status, found) in cleaned.await.into_iter().flatten() {
            findings.insert(status.descriptor.id, found);
            if found.oldest_lock.is_none_or(|oldest| oldest >= points.announced) {
                self.agent.report_resolved(&status.descriptor, points.announced);
            }
        }
        *self.cleanup.findings.lock() = findings;
    }

    /// `None`: the region has changed or can't be read. The next pass starts it afresh.
    async fn clean_region(
        &self,
        status: RegionStatus,
        known: Option<Findings>,
        written: Written,
        points: Points,
    ) -> Option<(RegionStatus, Findings)> {
        let region = status.descriptor.id;
        let version = status.descriptor.epoch.version;
        let route = RegionRoute { region, version, term: Some(status.term) };
        rare!("region has changed since the last pass", known.is_some_and(|it| it.route != route));
        let known = known.filter(|known| known.route == route);
        let now_ms = self.agent.ttl_purge_ms();
        let has_old_lock = |oldest: Option<u64>| oldest.is_some_and(|it| it < points.announced);
        let mut oldest_lock = match known.filter(|_| !written.has_transactions) {
            Some(known) => {
                // A deposed leader of an idle region may not know it, and has missed its locks.
                if points.announced > points.collectable {
                    self.view(route).await.ok()?;
                }
                known.oldest_lock
            }
            None => self.oldest_lock(route).await.ok()?,
        };
        if has_old_lock(oldest_lock) {
            Box::pin(self.resolve_locks(&status.descriptor, points.announced)).await;
            oldest_lock = self.oldest_lock(route).await.ok()?;
            rare!("old lock outlasts a pass", has_old_lock(oldest_lock));
        }
        // New versions are due after those that are known, but a new TTL may be shorter.
        let has_nothing_due = |known: &Findings| {
            let versions = known.next_safe_point.map(|due| due > points.collectable);
            versions.unwrap_or(!written.has_transactions)
                && !written.has_ttls
                && known.next_expiry_ms.is_none_or(|due| due > now_ms)
        };
        if let Some(known) = known.filter(has_nothing_due) {
            return Some((status, Findings { oldest_lock, ..known }));
        }
        loop {
            let report = self.find_garbage(route, points.collectable, now_ms).await.ok()?;
            let GarbageReport { commands, next_safe_point, next_expiry_ms } = report;
            if commands.is_empty() {
                return Some((
                    status,
                    Findings { route, oldest_lock, next_safe_point, next_expiry_ms },
                ));
            }
            for command in commands {
                self.write_parts(route, command.into()).await.ok()?;
            }
        }
    }

    async fn oldest_lock(&self, route: RegionRoute) -> Result<Option<u64>, Refusal> {
        let view = self.view(route).await?;
        let scan = move || quorate_tikv_txn::oldest_lock(&span_of(&view.region), &*view.view);
        self.scan(scan).await
    }

    async fn find_garbage(
        &self,
        route: RegionRoute,
        point: u64,
        now_ms: u64,
    ) -> Result<GarbageReport, Refusal> {
        let view = self.view(route).await?;
        let scan = move || {
            quorate_tikv_txn::find_garbage(&span_of(&view.region), &*view.view, point, now_ms)
        };
        self.scan(scan).await
    }

    async fn scan<T: Send + 'static>(
        &self,
        scan: impl FnOnce() -> Result<T, quorate_engine::Error> + Send + 'static,
    ) -> Result<T, Refusal> {
        let found = offload(&*self.config.scans, scan).await.ok_or(RegionError::Overloaded)?;
        Ok(found.map_err(|_| RegionError::Damaged)?)
    }
}
