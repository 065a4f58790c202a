//! The safe point's two steps: announcing it, and finding that no lock is left below it.

use std::sync::Arc;

use bytes::Bytes;
use quorate_placement::{
    KeyCoverage, PlacementCommand, PlacementQuery, PlacementReply, SafePoints, ServiceSafePoint,
};
use quorate_region::PLACEMENT_REGION;

use super::{Core, State, message::Message, unexpected_reply};
use crate::PdError;

/// The safe point advances so many times in one life time.
const STEPS_PER_LIFE_TIME: u32 = 10;
/// A message of resolved ranges ends with the range that takes it over this size.
const RESOLVED_BYTES_MAX: usize = 256 << 10;

/// The ranges that are known to have no lock below `point`.
#[derive(Default)]
pub(super) struct Resolved {
    point: u64,
    coverage: KeyCoverage,
    /// Where the next message to the leader begins.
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

impl Core {
    pub(crate) fn gc_safe_point(&self) -> u64 {
        self.state.lock().catalog.gc.collectable
    }

    /// The safe points, by a linearizable read.
    pub(crate) async fn safe_points(self: &Arc<Self>) -> Result<SafePoints, PdError> {
        safe_points(self.read(PlacementQuery::Catalog).await?)
    }

    /// Announces a client's safe point. From now on it does not advance by itself.
    pub(crate) async fn announce(self: &Arc<Self>, point: u64) -> Result<SafePoints, PdError> {
        self.check_past("safe point", point).await?;
        let now_s = self.unix_seconds();
        let command = PlacementCommand::AnnounceSafePoint { point, is_by_client: true, now_s };
        safe_points(self.write(command).await?)
    }

    /// Holds the safe point at `point` for `ttl_s` seconds; 0 lets it go.
    pub(crate) async fn hold_safe_point(
        self: &Arc<Self>,
        service: Bytes,
        point: u64,
        ttl_s: u64,
    ) -> Result<SafePoints, PdError> {
        let now_s = self.unix_seconds();
        let point = ServiceSafePoint { point, expires_s: now_s.saturating_add(ttl_s) };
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
        let (mut ranges, mut bytes) = (Vec::new(), 0);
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

    /// The next step of the safe point, if one is due. A point is announced only when the one
    /// before is collectable, so that a slow region can't be outrun for ever.
    pub(super) fn gc_duty(&self, state: &mut State) -> Option<PlacementCommand> {
        let (gc, resolved, now) = (&state.catalog.gc, &state.resolved, self.clocks());
        if resolved.point.min(gc.announced) > gc.collectable && resolved.coverage.is_complete() {
            return Some(PlacementCommand::AllowCollection(resolved.point));
        }
        if gc.is_managed
            || gc.collectable < gc.announced
            || state.duties.next_announcement > now.elapsed
        {
            return None;
        }
        let (life_time, now_s) = (self.config.gc_life_time, self.unix_seconds());
        state.duties.next_announcement = now.elapsed + life_time / STEPS_PER_LIFE_TIME;
        let point = state.timestamps.oracle.as_mut()?.safe_point(life_time, now);
        (gc.allowed(point, now_s) > gc.announced).then_some(PlacementCommand::AnnounceSafePoint {
            point,
            is_by_client: false,
            now_s,
        })
    }
}

fn safe_points(reply: PlacementReply) -> Result<SafePoints, PdError> {
    if let PlacementReply::Catalog(catalog) = reply {
        Ok(catalog.gc)
    } else {
        Err(unexpected_reply())
    }
}
