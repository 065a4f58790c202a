//! Repair when no replica is whole: each takes its unreadable ranges from one that can read them.
//!
//! A patch counts only if both replicas have applied the same entry, so it changes no key's value.
//! The leader pauses writes now and then, so that they come to the same entry.
//!
//! Only a [salvage](quorate_tikv_region::RecoveryStep::Salvage), which an operator orders, takes
//! older patches and clears the data that no replica can read.

use std::{
    ops::{Bound, ControlFlow},
    sync::Arc,
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use quorate_engine::{Batch, Direction, Error, View};
use quorate_lsm::{IngestFiles, TableRange};
use quorate_probe::rare;
use quorate_tikv_region::{RegionId, ReplicaId, StoreId};

use crate::{
    JobKind, RegionStore, StoreError,
    coordinator::{Health, RegionReplica, nanos},
    disk::ranges_of,
    snapshot::{put_pair, take_pair},
    wire::{RangePatch, RegionSpan, StoreMessage},
};

/// The feature level from which stores know the messages of patches and of recovery.
pub const RECOVERY_FEATURE_LEVEL: u8 = 5;
/// The most patches that a store reads at a time, and that a replica asks for at a time.
const PATCH_JOBS_MAX: usize = 8;
/// No patch is sent over a link that is this far behind. Each sweep asks again, and the answers
/// would pile up.
const PATCH_BACKLOG_MAX: Duration = Duration::from_secs(3);
/// A leader pauses writes for the first number of election timeouts, and then admits them for the
/// second.
const PAUSE_TIMEOUTS: (u64, u64) = (3, 30);
/// A salvage ends when no patch has come for this many election timeouts.
const SALVAGE_TIMEOUTS: u64 = 10;

impl RegionStore {
    /// The parts of a replica's data that are known to be unreadable, in the order of their keys.
    pub(crate) fn unreadable_spans(&self, replica: &RegionReplica) -> Vec<RegionSpan> {
        let region = replica.region();
        let damaged = self.engine.lsm.damaged();
        let mut spans = Vec::new();
        for (table, own) in ranges_of(&*self.env.machine, &replica.descriptor).iter().enumerate() {
            let own_span = span_of(region, table, own);
            let of_table = damaged.iter().filter(|range| range.table == own.table);
            spans.extend(of_table.filter_map(|it| common(&span_of(region, table, it), &own_span)));
        }
        spans
    }

    /// A damaged replica's turn in a sweep.
    pub(super) fn seek_patches(&mut self, region: RegionId) -> Result<(), StoreError> {
        let Some(replica) = self.replicas.get(region) else { return Ok(()) };
        if replica.salvage_until.is_some_and(|until| until <= self.now) {
            let spans = self.unreadable_spans(replica);
            let ranges: Vec<_> = spans.iter().filter_map(|span| self.range_of(span)).collect();
            self.engine.replace_durably(&ranges, Batch::new())?;
            tracing::warn!(%region, ranges = ranges.len(), "cleared the keys that no replica can read");
            self.replicas.get_mut(region).into_iter().for_each(|it| it.salvage_until = None);
            return self.became_durable();
        }
        let now = self.now;
        let timeout_ns = nanos(self.config.election_timeout);
        if self.ask_for_patches(region)
            && let Some(replica) = self.replicas.get_mut(region).filter(|it| it.leads())
            && replica.paused_until.after(PAUSE_TIMEOUTS.1 * timeout_ns) <= now
        {
            replica.paused_until = now.after(PAUSE_TIMEOUTS.0 * timeout_ns);
        }
        Ok(())
    }

    /// Stalls a replica, which then takes patches of any age.
    pub(crate) fn begin_salvage(&mut self, region: RegionId) {
        let until = self.now.after(SALVAGE_TIMEOUTS * nanos(self.config.election_timeout));
        self.note_damage(region, Health::Stalled, &"an operator gives up its unreadable keys");
        if let Some(replica) = self.replicas.get_mut(region) {
            replica.salvage_until.get_or_insert(until);
        }
    }

    /// Returns whether it has asked. While another voter may be intact, a replacement is the
    /// repair.
    fn ask_for_patches(&mut self, region: RegionId) -> bool {
        let Some(replica) = self.replicas.get(region) else { return false };
        let is_other = |it: &ReplicaId| *it != replica.id && !self.down.contains(&it.store());
        let others: Vec<_> = replica.descriptor.replicas().filter(is_other).collect();
        let may_be_whole = |it: &ReplicaId| {
            replica.descriptor.members.voters.contains(&it.member())
                && !self.is_known_damaged(replica, *it)
        };
        let is_needed = replica.salvage_until.is_some()
            || (replica.health == Health::Damaged && !others.iter().any(may_be_whole));
        if !is_needed || self.handle().feature_level() < RECOVERY_FEATURE_LEVEL {
            return false;
        }
        let spans = self.unreadable_spans(replica);
        // Other ranges each time, so that those which no replica can read do not hold up the rest.
        let turn = crc32c::crc32c(&self.now.0.to_le_bytes()) as usize % spans.len().max(1);
        for span in spans.iter().cycle().skip(turn).take(spans.len().min(PATCH_JOBS_MAX)) {
            for other in &others {
                self.outbox.push(other.store(), StoreMessage::PatchWanted(span.clone()));
            }
        }
        !others.is_empty()
    }

    /// Sends the first part of a span that this store can read.
    pub(crate) fn serve_patch(&mut self, to: StoreId, wanted: &RegionSpan) {
        let has_room = self.upkeep.patch_jobs < PATCH_JOBS_MAX
            && !self.env.network.is_in_transit(to, PATCH_BACKLOG_MAX);
        let Some(replica) = self.replicas.get(wanted.region).filter(|_| has_room) else { return };
        let start = replica.descriptor.start.clone();
        let end = replica.descriptor.end.clone();
        let mut readable = common(wanted, &RegionSpan { start, end, ..*wanted });
        for bad in self.unreadable_spans(replica) {
            readable = readable.and_then(|span| first_part_without(span, &bad));
        }
        let Some((range, span)) = readable.and_then(|it| Some((self.range_of(&it)?, it))) else {
            return;
        };
        let view = Arc::clone(&self.engine.view);
        let applied = replica.applied;
        let region = span.region;
        let bytes_max = self.config.chunk_bytes;
        self.upkeep.patch_jobs += 1;
        let read = move || read_pairs(&*view, &range, bytes_max);
        self.spawn(JobKind::Snapshot, read, move |store, read| {
            store.upkeep.patch_jobs -= 1;
            let (pairs, cut) = match read {
                Ok(read) => read,
                Err(error) => return Self::note_read_error(region, error),
            };
            let span = RegionSpan { end: cut.unwrap_or(span.end), ..span };
            store.outbox.push(to, StoreMessage::Patch(RangePatch { span, applied, pairs }));
            Ok(())
        });
    }

    /// Replaces an unreadable span in one commit. The replica stays damaged until that is durable.
    pub(crate) fn receive_patch(
        &mut self,
        from: StoreId,
        patch: &RangePatch,
    ) -> Result<(), StoreError> {
        let span = &patch.span;
        let region = patch.span.region;
        let is_wanted = self.replicas.get(region).is_some_and(|replica| {
            let is_inside = |bad: &RegionSpan| common(span, bad).as_ref() == Some(span);
            (replica.applied == patch.applied || replica.salvage_until.is_some())
                && replica.descriptor.replica_on(from).is_some()
                && self.unreadable_spans(replica).iter().any(is_inside)
        });
        rare!("patch is outdated or unwanted", !is_wanted);
        let Some(range) = self.range_of(span).filter(|_| is_wanted) else { return Ok(()) };
        let mut batch = Batch::new();
        let mut pairs = &*patch.pairs;
        while !pairs.is_empty() {
            let is_inside =
                |key: &[u8]| *key >= *span.start && (span.end.is_empty() || *key < *span.end);
            let Some((key, value)) = take_pair(&mut pairs).filter(|(key, _)| is_inside(key)) else {
                self.refuse_message(from, &"a patch is cut short, or has a key outside its range");
                return Ok(());
            };
            batch.put(range.table, key, value);
        }
        self.engine.replace(&[range], IngestFiles::default(), batch)?;
        rare!("patch repairs a range");
        self.stats.ranges_patched += 1;
        tracing::info!(%region, store = %from, "repaired a damaged range from another replica");
        if let Some(replica) = self.replicas.get_mut(region) {
            replica.recorded_at = self.engine.commits;
            if replica.salvage_until.take().is_some() {
                self.begin_salvage(region);
            }
        }
        self.ask_for_patches(region);
        Ok(())
    }

    fn range_of(&self, span: &RegionSpan) -> Option<TableRange> {
        let table = *self.env.machine.tables(span.region).get(span.table)?;
        let end = (!span.end.is_empty()).then(|| span.end.to_vec());
        Some(TableRange { table, start: span.start.to_vec(), end })
    }
}

fn span_of(region: RegionId, table: usize, range: &TableRange) -> RegionSpan {
    let end = range.end.clone().unwrap_or_default().into();
    RegionSpan { region, table, start: range.start.clone().into(), end }
}

/// The keys that two spans of one region share.
fn common(one: &RegionSpan, other: &RegionSpan) -> Option<RegionSpan> {
    let start = one.start.clone().max(other.start.clone());
    let ends = [&one.end, &other.end].into_iter().filter(|end| !end.is_empty());
    let end = ends.min().cloned().unwrap_or_default();
    let is_shared = one.table == other.table && (end.is_empty() || start < end);
    is_shared.then_some(RegionSpan { start, end, ..*one })
}

fn first_part_without(span: RegionSpan, bad: &RegionSpan) -> Option<RegionSpan> {
    match common(&span, bad) {
        None => Some(span),
        Some(shared) if shared.start > span.start => Some(RegionSpan { end: shared.start, ..span }),
        Some(shared) => (shared.end != span.end).then(|| RegionSpan { start: shared.end, ..span }),
    }
}

/// The first pairs of a range, and the key at which they end if that is not the range's end.
fn read_pairs(
    view: &dyn View,
    range: &TableRange,
    bytes_max: usize,
) -> Result<(Bytes, Option<Bytes>), Error> {
    let mut pairs = BytesMut::new();
    let mut cut = None;
    let end = range.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let bounds = (Bound::Included(range.start.as_slice()), end);
    view.scan(range.table, bounds, Direction::Forward, &mut |key, value| {
        if !pairs.is_empty() && pairs.len() >= bytes_max {
            cut = Some(Bytes::copy_from_slice(key));
            return ControlFlow::Break(());
        }
        put_pair(&mut pairs, key, value);
        ControlFlow::Continue(())
    })?;
    Ok((pairs.freeze(), cut))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_offers_the_first_part_that_it_can_read() {
        let span = |text: &'static str| {
            let (start, end) = text.split_once('-').unwrap();
            RegionSpan { region: RegionId(2), table: 0, start: start.into(), end: end.into() }
        };
        for (wanted, bad, part) in [
            ("c-k", "m-", Some("c-k")),
            ("c-k", "e-g", Some("c-e")),
            ("c-", "a-g", Some("g-")),
            ("c-k", "c-k", None),
            ("c-", "-", None),
        ] {
            assert_eq!(first_part_without(span(wanted), &span(bad)), part.map(span));
        }
    }
}
