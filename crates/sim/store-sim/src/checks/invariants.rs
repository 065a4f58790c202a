//! Safety: ranges are checked whenever a store reports a change, and bytes in periodic audits.

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc};

use quorate_engine::{ALL_KEYS, Direction};
use quorate_tikv_region::{PLACEMENT_REGION, RangeIndex, RegionDescriptor, RegionId, StoreId};
use quorate_tikv_store::{RegionMachine, ReplicaSummary, StoreEvent};

use crate::{Breach, StoreCheck, StoreCluster, world::Host};

/// A replica at one applied index.
#[derive(Debug, PartialEq, Eq)]
struct Content {
    descriptor: Arc<RegionDescriptor>,
    is_frozen: bool,
    checksum: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Invariants {
    /// Each region at the highest index that any store has applied.
    newest: BTreeMap<RegionId, ReplicaSummary>,
    /// The ranges of the regions that are not frozen. A region that was merged away stays frozen.
    serving: RangeIndex,
    /// By region and applied index, with the store that was audited first.
    contents: BTreeMap<(RegionId, u64), (StoreId, Content)>,
}

impl Invariants {
    /// Checks a round's events. Returns whether a replica was added, removed, or changed its
    /// record.
    pub(crate) fn observe(
        &mut self,
        cluster: &mut StoreCluster,
        store: StoreId,
        events: &[StoreEvent],
    ) -> Result<bool, Breach> {
        let Some(host) = cluster.hosts.get_mut(&store) else { return Ok(false) };
        // A copy of the last moments cannot be told, and may lack a merge's source.
        let may_be_damaged = host.is_flipped || host.runs_on_copy();
        let Some(process) = &mut host.process else { return Ok(false) };
        let reported = process.reported.get_or_insert_default();
        let mut has_changed = false;
        for event in events {
            match event {
                StoreEvent::Changed(new) => {
                    has_changed |=
                        reported.insert(new.descriptor.id, new.clone()).is_none_or(|old| {
                            (old.descriptor.epoch, old.is_merging)
                                != (new.descriptor.epoch, new.is_merging)
                        });
                }
                StoreEvent::Removed(region) => has_changed |= reported.remove(region).is_some(),
                StoreEvent::Damaged(..) => {
                    cluster.coverage.add("damaged", 1);
                    StoreCheck::Failure
                        .require(may_be_damaged, || format!("store {store}: {event:?}"))?;
                }
                StoreEvent::Diverged { .. } => {
                    return Err(StoreCheck::Diverged.breach(format!("{event:?}")));
                }
                StoreEvent::Message(..) => {}
            }
        }
        if has_changed {
            let replicas: Vec<_> = process.store.replicas().collect();
            ranges_of(store, &replicas)?;
            self.check_owners(replicas)?;
        }
        Ok(has_changed)
    }

    fn check_owners(&mut self, mut replicas: Vec<ReplicaSummary>) -> Result<(), Breach> {
        replicas.retain(|replica| {
            let known = self.newest.get(&replica.status.descriptor.id);
            known.is_none_or(|known| known.applied.index < replica.applied.index)
        });
        for replica in &replicas {
            if let Some(old) = self.newest.insert(replica.status.descriptor.id, replica.clone()) {
                self.serving.remove(&old.status.descriptor);
            }
        }
        for replica in replicas.iter().filter(|replica| !replica.is_frozen) {
            let region = &replica.status.descriptor;
            let other = first_overlap(&self.serving, region).and_then(|it| self.newest.get(&it));
            StoreCheck::TwoOwners
                .require(other.is_none(), || format!("{region:?} and {other:?}"))?;
            self.serving.insert(region);
        }
        Ok(())
    }

    /// Reads a store's whole engine, and compares its replicas with its reports.
    pub(crate) fn audit(
        &mut self,
        store: StoreId,
        host: &Host,
        machine: &dyn RegionMachine,
    ) -> Result<(), Breach> {
        let Some(process) = &host.process else { return Ok(()) };
        let replicas: Vec<_> = process.store.replicas().collect();
        if let Some(reported) = &process.reported {
            let actual = || replicas.iter().map(|replica| &replica.status);
            StoreCheck::Reports.require(actual().eq(reported.values()), || {
                let first = actual().zip(reported.values()).find(|(one, other)| one != other);
                format!("store {store} has not reported a change: {first:?}")
            })?;
        }
        let ranges = ranges_of(store, &replicas)?;
        let has_placement = replicas.iter().any(|it| !it.status.descriptor.has_range());
        let view = process.store.view();
        let mut checksums = BTreeMap::new();
        let mut stray = None;
        for kind in [PLACEMENT_REGION, RegionId(PLACEMENT_REGION.0 + 1)] {
            for table in machine.tables(kind) {
                let scanned = view.scan(*table, ALL_KEYS, Direction::Forward, &mut |key, value| {
                    let placement = || has_placement.then_some(kind);
                    let owner =
                        if kind == PLACEMENT_REGION { placement() } else { ranges.find(key) };
                    let Some(owner) = owner else {
                        stray =
                            Some(format!("store {store} has {} in {table:?}", key.escape_ascii()));
                        return ControlFlow::Break(());
                    };
                    let sum = checksums.entry(owner).or_insert(0);
                    *sum = [table.0.as_bytes(), key, value]
                        .into_iter()
                        .fold(*sum, crc32c::crc32c_append);
                    ControlFlow::Continue(())
                });
                if let Err(error) = scanned {
                    return host.excuse(&error);
                }
            }
        }
        stray.map_or(Ok(()), |stray| Err(StoreCheck::StrayKey.breach(stray)))?;
        for ReplicaSummary { status, applied, is_frozen, .. } in replicas {
            let region = status.descriptor.id;
            let checksum = checksums.get(&region).copied().unwrap_or_default();
            let content = Content { descriptor: status.descriptor, is_frozen, checksum };
            if let Some((first, expected)) = self.contents.get(&(region, applied.index.0)) {
                StoreCheck::Diverged.require(content == *expected, || {
                    format!(
                        "at {applied}, store {first} had {expected:?}, store {store} {content:?}"
                    )
                })?;
            } else {
                self.contents.insert((region, applied.index.0), (store, content));
            }
        }
        Ok(())
    }
}

fn first_overlap(ranges: &RangeIndex, region: &RegionDescriptor) -> Option<RegionId> {
    ranges.overlapping(&region.start, &region.end).next().filter(|_| region.has_range())
}

/// The ranges of a store's replicas, which must not overlap.
fn ranges_of(store: StoreId, replicas: &[ReplicaSummary]) -> Result<RangeIndex, Breach> {
    let mut ranges = RangeIndex::default();
    for region in replicas.iter().map(|replica| &replica.status.descriptor) {
        let other = first_overlap(&ranges, region);
        StoreCheck::Overlap.require(other.is_none(), || {
            format!("on store {store}, {region:?} overlaps {other:?}")
        })?;
        ranges.insert(region);
    }
    Ok(ranges)
}
