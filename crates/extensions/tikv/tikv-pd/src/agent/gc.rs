//! The safe point's two steps: announcing it, and finding that no lock is left below it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_tikv_placement::{
    GC_WORKER, KeyCoverage, PlacementCommand, PlacementQuery, PlacementReply, SafePoints,
    ServiceSafePoint,
};
use quorate_tikv_proto::LOGICAL_BITS;
use quorate_tikv_region::PLACEMENT_REGION;

use super::{Core, PdAgent, State, message::Message, unexpected_reply};
use crate::PdError;

/// The safe point advances this many times in one life time.
const STEPS_PER_LIFE_TIME: u32 = 10;
/// It advances at least so often, so that restarts can't keep a long life time from passing.
const STEP_INTERVAL_MAX: Duration = Duration::from_mins(1);
/// With this many services that hold a safe point, a client's new one is refused. The rest of
/// placement's table stays free for backups and the archive.
const CLIENT_SERVICES_MAX: usize = 960;
/// The start of the service ids of backups and the archive.
pub(crate) const OWN_SERVICES: &[u8] = b"quorate-";
/// The feature level from which all replicas of placement know [`PlacementCommand::ResumeGc`].
const RESUME_LEVEL: u8 = 7;
/// A message of resolved ranges ends with the range that takes it over this size.
const RESOLVED_BYTES_MAX: usize = 256 << 10;

/// The ranges that are known to have no lock below `point`.
#[derive(Default)]
pub(super) struct Resolved {
    point: u64,
    coverage: KeyCoverage,
    /// The start key of the next message to the leader.
    next_key: Bytes,
}

impl State {
    pub(super) fn note_resolved(&mut self, point: u64, ranges: Vec<(Bytes, Bytes)>) {
        if point > self.resolved.point {
            self.resolved = Resolved { point, ..Resolved::default() };
        }
        if point == self.resolved.point {
            for (start, end) in ranges {
                self.resolved.coverage.add(start, end);
            }
        }
    }
}

impl PdAgent {
    /// Announces the point of a `KvGC`. That names one region, so it counts for all only as far as
    /// its sender has raised the service safe point of the cluster's collector.
    pub async fn announce_for_collector(&self, point: u64) -> Result<(), PdError> {
        let mut gc = self.core.safe_points().await?;
        if gc.announced < point && gc.services.get(GC_WORKER).is_some_and(|it| it.point >= point) {
            gc = self.core.announce(point).await?;
        }
        if gc.announced >= point {
            return Ok(());
        }
        let lowest =
            gc.lowest_service(self.core.proven_seconds()).filter(|(_, it)| it.point < point);
        let service = lowest.map_or(GC_WORKER, |(name, _)| name).escape_ascii();
        Err(PdError::Invalid(format!(
            "{point} is above the GC safe point {}: raise the service safe point of {service} first",
            gc.announced
        )))
    }
}

impl Core {
    pub(crate) fn gc_safe_point(&self) -> u64 {
        self.state.lock().catalog.gc.collectable
    }

    /// The safe points, by a linearizable read.
    pub(crate) async fn safe_points(self: &Arc<Self>) -> Result<SafePoints, PdError> {
        safe_points(self.read(PlacementQuery::Catalog).await?)
    }

    /// Announces a client's safe point. From now on it does not advance automatically. Programs
    /// read the safe point by announcing 0, so that changes nothing.
    pub(crate) async fn announce(self: &Arc<Self>, point: u64) -> Result<SafePoints, PdError> {
        if point == 0 {
            return self.safe_points().await;
        }
        self.check_past("safe point", point).await?;
        let now_s = self.proven_seconds();
        let command = PlacementCommand::AnnounceSafePoint { point, is_by_client: true, now_s };
        safe_points(self.write(command).await?)
    }

    /// Takes the safe point back from a client, so that it follows the life time again.
    pub(crate) async fn resume_collection(self: &Arc<Self>) -> Result<SafePoints, PdError> {
        if self.store()?.feature_level() < RESUME_LEVEL {
            return Err(PdError::Invalid(format!(
                "this needs feature level {RESUME_LEVEL}: see `quorate ctl upgrade status`"
            )));
        }
        safe_points(self.write(PlacementCommand::ResumeGc).await?)
    }

    /// Holds the safe point at `point` for `ttl_s` seconds; 0 releases it.
    pub(crate) async fn hold_safe_point(
        self: &Arc<Self>,
        service: Bytes,
        point: u64,
        ttl_s: u64,
    ) -> Result<SafePoints, PdError> {
        let known = self.safe_points().await?;
        if !known.services.contains_key(&service) {
            // Recording the collector's name would end automatic collection.
            if ttl_s == 0 && service == GC_WORKER {
                return Ok(known);
            }
            let now_s = self.proven_seconds();
            let live = known.services.values().filter(|it| it.expires_s > now_s).count();
            if ttl_s > 0 && live >= CLIENT_SERVICES_MAX && !service.starts_with(OWN_SERVICES) {
                return Err(PdError::Invalid(format!(
                    "{live} services hold a safe point: release those that have ended, with \
                     `pd-ctl service-gc-safepoint delete`"
                )));
            }
        }
        let start_s = self.steady.read().latest_ms(self.wall_clocks()) / 1_000;
        let expires_s = if ttl_s == 0 { 0 } else { start_s.saturating_add(ttl_s) };
        let point = ServiceSafePoint { point, expires_s };
        let now_s = self.proven_seconds();
        let command = PlacementCommand::SetServiceSafePoint { service, point, now_s };
        safe_points(self.write(command).await?)
    }

    /// Refuses a timestamp that has not been given out yet.
    pub(crate) async fn check_past(
        self: &Arc<Self>,
        what: &str,
        timestamp: u64,
    ) -> Result<(), PdError> {
        let now = self.timestamps(1).await?;
        if timestamp > now {
            let why = format!("the {what} {timestamp} is above the current timestamp {now}");
            return Err(PdError::Invalid(why));
        }
        Ok(())
    }

    /// Sends the leader the next part of the resolved ranges. They go round and round until the
    /// point is collectable, which covers lost messages and new leaders.
    pub(super) fn send_resolved(&self, state: &mut State) {
        let leader = state.leader_of(PLACEMENT_REGION).filter(|it| *it != self.config.store.id);
        let Resolved { point, coverage, next_key } = &mut state.resolved;
        let Some(leader) = leader.filter(|_| *point > state.catalog.gc.collectable) else { return };
        let mut ranges = Vec::new();
        let mut bytes = 0;
        for (start, end) in coverage.ranges_from(std::mem::take(next_key)) {
            if bytes >= RESOLVED_BYTES_MAX {
                *next_key = start.clone();
                break;
            }
            bytes += start.len() + end.len();
            ranges.push((start.clone(), end.clone()));
        }
        self.send(leader, Message::Resolved { point: *point, ranges });
    }

    /// Feeds the pace with the safe point that follows from the time alone. Every store does so,
    /// since any may lead next. After a start the pace begins at the point that was last announced.
    pub(super) fn pace_safe_point(&self, state: &mut State) {
        let life_time = self.gc_life_time(state).filter(|_| state.catalog.revision > 0);
        let Some(life_time) = life_time else { return };
        let now = self.clocks();
        let announced_ms = state.catalog.gc.announced >> LOGICAL_BITS;
        if !state.pace.has_begun() && announced_ms > 0 {
            state.pace.note(announced_ms, life_time, now.elapsed);
        }
        let oracle = state.timestamps.oracle.as_mut();
        let time_ms = oracle.map_or(now.unix_ms, |oracle| oracle.physical_ms(now));
        state.pace.note(before(time_ms, life_time).max(announced_ms), life_time, now.elapsed);
    }

    /// Until a point has been announced, the timestamp bound is the only record of the earlier
    /// time.
    pub(super) fn pace_from_bound(&self, state: &mut State, bound: u64) {
        if let Some(life_time) = self.gc_life_time(state)
            && state.catalog.gc.announced == 0
            && bound > 0
        {
            state.pace.note(before(bound >> LOGICAL_BITS, life_time), life_time, self.now());
        }
    }

    /// The next step of the safe point, if one is due. A point is announced only when the one
    /// before is collectable, so that a slow region can't be outrun for ever.
    pub(super) fn gc_duty(&self, state: &mut State) -> Option<PlacementCommand> {
        let gc = &state.catalog.gc;
        let resolved = &state.resolved;
        let now = self.clocks();
        if resolved.point.min(gc.announced) > gc.collectable && resolved.coverage.is_complete() {
            return Some(PlacementCommand::AllowCollection(resolved.point));
        }
        if gc.is_managed
            || gc.collectable < gc.announced
            || state.duties.next_announcement > now.elapsed
        {
            return None;
        }
        let life_time = self.gc_life_time(state)?;
        let now_s = self.proven_seconds();
        let interval = STEP_INTERVAL_MAX.min(life_time / STEPS_PER_LIFE_TIME);
        state.duties.next_announcement = now.elapsed + interval;
        let point = state.timestamps.oracle.as_mut()?.safe_point(life_time, now);
        let point = point.min(state.pace.limit_ms(now.elapsed) << LOGICAL_BITS);
        (gc.allowed(point, now_s) > gc.announced).then_some(PlacementCommand::AnnounceSafePoint {
            point,
            is_by_client: false,
            now_s,
        })
    }
}

fn before(unix_ms: u64, time: Duration) -> u64 {
    unix_ms.saturating_sub(time.as_millis().try_into().unwrap_or(u64::MAX))
}

fn safe_points(reply: PlacementReply) -> Result<SafePoints, PdError> {
    if let PlacementReply::Catalog(catalog) = reply {
        Ok(catalog.gc)
    } else {
        Err(unexpected_reply())
    }
}
