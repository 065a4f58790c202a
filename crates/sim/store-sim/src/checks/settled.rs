//! Liveness: the state that a healed cluster must reach without any further order.

use std::{collections::BTreeMap, ops::ControlFlow};

use quorate_engine::{ALL_KEYS, Direction};
use quorate_tikv_region::{RegionId, ReplicaId, StoreId};
use quorate_tikv_store::{RegionMachine, ReplicaSummary};

use crate::{StoreCluster, world::Host};

/// The reason that the cluster is not settled: a store is down or has damaged data, a replica is
/// stale, missing or behind, or a region has no leader, a pending merge or a joint configuration.
pub(crate) fn unsettled(cluster: &StoreCluster, machine: &dyn RegionMachine) -> Option<String> {
    let mut regions: BTreeMap<RegionId, Vec<ReplicaSummary>> = BTreeMap::new();
    for (store, host) in &cluster.hosts {
        let Some(process) = &host.process else { return Some(format!("store {store} is down")) };
        for replica in process.store.replicas() {
            regions.entry(replica.status.descriptor.id).or_default().push(replica);
        }
    }
    if let Some((_, stale)) = regions.iter().find(|(id, _)| cluster.table.get(**id).is_none()) {
        return Some(format!("replicas of a merged region stay: {}", describe(stale)));
    }
    let of_region = cluster.table.iter().find_map(|location| {
        let region = &location.region;
        let replicas = regions.remove(&region.id).unwrap_or_default();
        let mut ids: Vec<ReplicaId> = replicas.iter().map(|it| it.status.replica).collect();
        ids.sort_unstable();
        let first = replicas.first().map(|first| first.applied);
        let rules = [
            (region.replicas().eq(ids), "has other replicas than members"),
            (replicas.iter().any(|it| it.status.leads()), "has no leader"),
            (replicas.iter().all(|it| Some(it.applied) == first), "has a replica that lags"),
            (replicas.iter().all(|it| !it.status.is_merging), "has a merge on record"),
            (replicas.iter().all(|it| !it.is_damaged), "has a damaged replica"),
            (region.members.voters_outgoing.is_empty(), "is in a joint change"),
        ];
        let (_, what) = rules.into_iter().find(|(holds, _)| !holds)?;
        let members: Vec<_> = region.replicas().map(|replica| replica.to_string()).collect();
        Some(format!("region {} of {members:?} {what}: {}", region.id, describe(&replicas)))
    });
    of_region.or_else(|| damage(cluster, machine))
}

fn damage(cluster: &StoreCluster, machine: &dyn RegionMachine) -> Option<String> {
    let mut flipped = cluster.hosts.iter().filter(|(_, host)| host.is_flipped);
    flipped.find_map(|(store, host)| damage_of(*store, host, machine))
}

fn damage_of(store: StoreId, host: &Host, machine: &dyn RegionMachine) -> Option<String> {
    let view = host.process.as_ref()?.store.view();
    let mut tables = [1, 2].into_iter().flat_map(|region| machine.tables(RegionId(region)));
    let error = tables.find_map(|table| {
        view.scan(*table, ALL_KEYS, Direction::Forward, &mut |_, _| ControlFlow::Continue(())).err()
    })?;
    Some(format!("store {store} keeps damaged data: {error}"))
}

/// The reason that the cluster is not quiet: a region is awake, a log is not truncated, or a job is
/// running.
pub(crate) fn unquiet(cluster: &StoreCluster) -> Option<String> {
    cluster.hosts.iter().find_map(|(store, host)| {
        let process = host.process.as_ref()?;
        let awake: Vec<_> = process.store.awake_regions().collect();
        let bytes = process.store.handle().stats().log_bytes;
        let jobs = process.jobs.len();
        (!awake.is_empty() || bytes > 0 || jobs > 0).then(|| {
            format!("store {store} has {bytes} bytes of log, {jobs} jobs, awake {awake:?}")
        })
    })
}

fn describe(replicas: &[ReplicaSummary]) -> String {
    let describe = |ReplicaSummary { status, applied, is_frozen, .. }: &ReplicaSummary| {
        let region = &status.descriptor;
        let leader = status.leader.map(|leader| leader.to_string());
        let replica = status.replica;
        let term = status.term;
        let epoch = region.epoch;
        format!(
            "\n  {}/{replica} at {applied}, term {term}, leader {leader:?}, {epoch:?}, frozen {is_frozen}",
            region.id
        )
    };
    replicas.iter().map(describe).collect()
}
