//! The leader's scans of its target, and the retention.
//!
//! A scan gives up the expired restore points in the retention record before their objects are
//! removed. So no removal looks like a loss, and a target that refuses removals needs no other
//! treatment.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Context, ensure};
use quorate_archive_target::{Error::Denied, Target};
use quorate_etcd_api::backend::Backend;
use quorate_etcd_archive::{
    Error, Expiry,
    retention_record::{Mark, PromisedHistory, Range, RetentionRecord, Scan},
};
use quorate_host::milliseconds;
use quorate_tasks::Moment;
use quorate_tikv_backup::{Error as RegionError, RegionArchive};
use quorate_tikv_client::physical_ms;
use quorate_tikv_proto::LOGICAL_BITS;

use super::{leading_term, present_mark, record::Record, scrub::Scrub};
use crate::archive::{Archiving, CALL_TIME_MAX, INSPECT_INTERVALS, INSPECT_PAUSE_MAX};

/// A scan lists whole histories, so each object delays the next one by this much.
const SCAN_PAUSE_PER_OBJECT: Duration = Duration::from_millis(10);
/// How often the scrub's place is recorded for the next leader.
const PLACE_PAUSE: Duration = Duration::from_mins(10);

/// The state of one term as the leader.
pub(super) struct Upkeep {
    shared: Arc<Archiving>,
    term: u64,
    target: Arc<dyn Target>,
    scrub: Scrub,
    /// The retention of the last scan.
    retention_ms: Option<u64>,
    /// The end of the last scan, and the pause that its size demands.
    scanned: Option<(Moment, Duration)>,
    extended: Moment,
    placed: Moment,
    is_expiry_due: bool,
    /// The last failure of a scan, and of the retention.
    failures: [Option<String>; 2],
    was_denied: bool,
}

impl Upkeep {
    pub(super) fn new(shared: Arc<Archiving>, term: u64) -> Self {
        let target = shared.bounded_target();
        let now = shared.runtime.now();
        Self {
            scrub: Scrub::new(Arc::clone(&target), shared.settings.interval),
            shared,
            term,
            target,
            retention_ms: None,
            scanned: None,
            extended: now,
            placed: now,
            is_expiry_due: false,
            failures: [None, None],
            was_denied: false,
        }
    }

    pub(super) fn time_until_scrub(&self) -> Duration {
        self.scrub.next_step().map_or(Duration::MAX, |due| due.since(self.shared.runtime.now()))
    }

    /// Does what is due. `recipients` is the fingerprint of this member's keys.
    pub(super) async fn tend(
        &mut self,
        record: &mut Record,
        recipients: &str,
    ) -> anyhow::Result<()> {
        let Some(history) = self.shared.history() else { return Ok(()) };
        let runtime = self.shared.runtime.clone();
        let mut retention_record = record.read()?;
        let period = self.shared.settings.interval.saturating_mul(INSPECT_INTERVALS);
        let period = period.min(INSPECT_PAUSE_MAX);
        let is_new = retention_record.history() != Some(history.as_str());
        if is_new || runtime.elapsed(self.extended) >= period {
            let written = self.shared.retention_record.written.lock().clone();
            let written = written.filter(|(own, _)| *own == history).map(|(_, range)| range);
            let now = present_mark(&self.shared.handle, &runtime);
            let change = |retention_record: &mut RetentionRecord| {
                retention_record.enter(&history, now);
                if let Some(written) = written {
                    retention_record.keys.extend(written);
                }
            };
            retention_record = record.update(change).await?;
            self.extended = runtime.now();
        }
        let retention_ms = retention_record.terms.as_ref().map(|it| it.retention_ms);
        let before_ms = std::mem::replace(&mut self.retention_ms, retention_ms);
        let is_asked = self.shared.retention_record.wants_expiry.swap(false, Relaxed);
        self.is_expiry_due |= is_asked || retention_ms < before_ms;
        let is_due = self.scanned.is_none_or(|(ended, least)| {
            let is_urgent = !self.scrub.verdicts().is_empty() && self.failures == [None, None];
            runtime.elapsed(ended) >= if is_urgent { least } else { least.max(period) }
        });
        if is_new || retention_ms != before_ms || is_asked || is_due {
            let outcome =
                Box::pin(self.scan(record, &retention_record, &history, recipients)).await;
            let objects = outcome.as_ref().map_or(0, |it| u32::try_from(*it).unwrap_or(u32::MAX));
            self.scanned = Some((runtime.now(), SCAN_PAUSE_PER_OBJECT.saturating_mul(objects)));
            let [scanning, expiring] = &mut self.failures;
            *scanning = outcome.err().map(|error| format!("{error:#}"));
            self.shared.health.note_upkeep(scanning.as_ref().or(expiring.as_ref()).cloned());
        } else {
            self.scrub.step(&retention_record, &runtime);
        }
        Ok(())
    }

    /// Compares the retention record with the target, and applies the retention if that is due.
    /// Returns the number of listed objects.
    async fn scan(
        &mut self,
        record: &mut Record,
        retention_record: &RetentionRecord,
        history: &str,
        recipients: &str,
    ) -> anyhow::Result<usize> {
        let (keys, regions, expiry) = self
            .list(retention_record, history)
            .context("compare its target with its retention record")?;
        let shared = &self.shared;
        let term = self.term;
        let own_copy = *shared.retention_record.own_copy.lock();
        let foreign_copy = keys.newest_copy.filter(|it| own_copy != Some((term, it.time_ms)));
        let place =
            (shared.runtime.elapsed(self.placed) >= PLACE_PAUSE).then(|| self.scrub.place());
        // Another leader may have promised more than this listing has.
        let leads = || leading_term(&shared.handle) == Some(term);
        let change = |retention_record: &mut RetentionRecord| {
            if !leads() {
                return;
            }
            retention_record.compare(&keys, &regions);
            let former =
                std::mem::replace(&mut retention_record.leader_recipients, recipients.to_owned());
            if former != recipients && foreign_copy.is_some() {
                retention_record.keys.copy_after =
                    retention_record.keys.copy_after.max(foreign_copy);
                retention_record.regions.copy_after =
                    retention_record.regions.copy_after.max(regions.newest_copy);
            }
            if let Some(place) = place {
                place.clone_into(&mut retention_record.read_back);
            }
        };
        let recorded = record.update(change).await.context("write its retention record")?;
        ensure!(leads(), "keep its leader");
        if place.is_some() {
            self.placed = shared.runtime.now();
        }
        self.scrub.resume();
        let is_same = recorded.terms == retention_record.terms && recorded.terms.is_some();
        let may_expire = is_same && shared.history().as_deref() == Some(history);
        if let Some(expiry) = expiry.filter(|_| may_expire) {
            self.is_expiry_due = false;
            let failure = self.expire(&expiry, history, regions.cut.is_some()).err();
            let failure = failure.map(|error| format!("remove expired objects: {error:#}"));
            if let Some(error) = &failure {
                self.shared.metrics.failures.increment();
                tracing::error!(error, "archiving has failed");
            }
            let [_, expiring] = &mut self.failures;
            *expiring = failure;
        }
        Ok(keys.objects + regions.objects)
    }

    /// The scans of the keys and of the regions, and the keys' expired objects if they are due.
    fn list(
        &self,
        retention_record: &RetentionRecord,
        history: &str,
    ) -> anyhow::Result<(Scan, Scan, Option<Expiry>)> {
        let verdicts = self.scrub.verdicts();
        let known = retention_record.damaged.iter().map(|it| &it.object);
        let found = verdicts.iter().filter(|(_, is_intact)| !**is_intact).map(|(name, _)| name);
        let damaged: Vec<_> =
            known.filter(|it| !verdicts.contains_key(*it)).chain(found).cloned().collect();
        let former: Vec<_> =
            retention_record.histories.iter().filter(|it| it.name != history).cloned().collect();
        let step_max = self.shared.idle.saturating_mul(2).saturating_add(CALL_TIME_MAX);
        let retention = (self.retention_ms.unwrap_or(u64::MAX), milliseconds(step_max));
        let target = &*self.target;
        let histories = (history, former.as_slice());
        let (keys, expiry) =
            Scan::of_keys(target, histories, &damaged, retention, self.is_expiry_due)?;
        let has_stores = self.shared.handle.reader().store_table()?.is_some();
        let regions = if has_stores || !retention_record.regions.promised.is_empty() {
            self.list_regions(history, &former, &damaged)?
        } else {
            Scan::default()
        };
        Ok((keys, regions, expiry))
    }

    fn list_regions(
        &self,
        history: &str,
        former: &[PromisedHistory],
        damaged: &[String],
    ) -> anyhow::Result<Scan> {
        let mark = |position| Mark { position, time_ms: physical_ms(position), revision: 0 };
        let (retention, step_max) = self.regions_retention();
        let mut scan = Scan::default();
        // The present history comes last, and decides the single values.
        let former = former.iter().map(|it| (it.name.as_str(), it.regions_end));
        for (name, end) in former.chain([(history, Some(mark(u64::MAX)))]) {
            let found = self.regions(name).scan(damaged, retention, step_max)?;
            let ranges = found.ranges.iter();
            let ranges = ranges.map(|it| Range { from: mark(*it.start()), to: mark(*it.end()) });
            scan.offered.extend(ranges.filter_map(|it| it.until(end)));
            scan.damaged.extend(found.damaged);
            scan.objects += found.objects;
            [scan.cut, scan.newest_copy, scan.damaged_end] =
                [found.cut, found.newest_base, found.damaged_end].map(|it| it.map(mark));
        }
        Ok(scan)
    }

    fn expire(&mut self, keys: &Expiry, history: &str, has_regions: bool) -> anyhow::Result<()> {
        let of_keys = match keys.carry_out(&*self.target) {
            Err(Error::Target(error @ Denied { action: "remove", .. })) => {
                self.tolerate(&error);
                Ok(())
            }
            // The next scan keeps an older copy instead.
            Err(error @ (Error::Missing(_) | Error::Damaged { .. })) => {
                if let Some(manifest) = keys.kept_manifest() {
                    self.scrub.note_damage(manifest, &error);
                }
                Ok(())
            }
            outcome => outcome.map(drop).map_err(anyhow::Error::new),
        };
        if !has_regions || !self.shared.settings.has_regions {
            return of_keys;
        }
        let (retention, step_max) = self.regions_retention();
        let of_regions = match self.regions(history).expire(retention, step_max) {
            Err(RegionError::Target(error @ Denied { action: "remove", .. })) => {
                self.tolerate(&error);
                Ok(())
            }
            outcome => outcome.map_err(anyhow::Error::new),
        };
        of_keys.and(of_regions)
    }

    /// Keys that may not delete leave that to another host, or to the bucket's own rules.
    fn tolerate(&mut self, denial: &quorate_archive_target::Error) {
        if !std::mem::replace(&mut self.was_denied, true) {
            tracing::info!(%denial, "expired objects stay in the archive's target");
        }
    }

    /// The retention and the longest step between two full copies, as differences of timestamps.
    fn regions_retention(&self) -> (u64, u64) {
        let span = |ms: u64| ms.saturating_mul(1 << LOGICAL_BITS);
        let step_ms = milliseconds(self.shared.settings.base_interval);
        (span(self.retention_ms.unwrap_or(u64::MAX)), span(step_ms))
    }

    fn regions(&self, history: &str) -> RegionArchive {
        RegionArchive::new(Arc::clone(&self.target), history, None)
    }
}
