//! The requests of a load: their kinds, their rates, and the number of workers that send them.

use super::objects::Resource;
use crate::load::Workload;

/// A kubelet renews its lease at this interval.
pub(crate) const RENEWAL_SECONDS: u32 = 10;
/// A kubelet reports an unchanged status at this interval.
const STATUS_SECONDS: u32 = 300;
/// Lists are due one a second, and this many may run at once.
const LISTERS: u32 = 6;
/// The number of requests after which a mix repeats.
pub(super) const PERIOD: u32 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Update(Resource),
    CreateEvent,
    Get,
    List,
}

/// The shares of operations in a worker's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mix {
    /// All traffic of a load without `nodes`.
    Pods,
    Leases,
    /// Half of it is the nodes' status.
    Churn,
    Lists,
}

impl Mix {
    /// The operation of a worker's request with this number.
    pub(super) fn operation(self, turn: u32) -> Operation {
        // The stride is coprime to the period, so each operation has exactly its share.
        match (self, turn % PERIOD * 617 % PERIOD) {
            (Self::Lists, _) | (Self::Pods, 0) => Operation::List,
            (Self::Leases, _) | (Self::Pods, 300..550) => Operation::Update(Resource::Leases),
            (Self::Pods | Self::Churn, ..150) => Operation::Get,
            (Self::Pods | Self::Churn, 150..300) => Operation::CreateEvent,
            (Self::Churn, 500..) => Operation::Update(Resource::Nodes),
            (Self::Pods | Self::Churn, _) => Operation::Update(Resource::Pods),
        }
    }
}

/// Workers that share a mix and a schedule. No resource is updated by two pools, and none has fewer
/// objects than its pool has workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pool {
    pub(super) mix: Mix,
    pub(super) workers: u32,
    /// Requests a second; 0 for a closed loop.
    pub(super) rate: u32,
}

/// With `nodes`, each mix has a pool of its own, so that a slow list delays no write in the
/// generator.
pub(super) fn pools(load: &Workload) -> Vec<Pool> {
    let workers = load.clients;
    let rate = load.rate;
    if load.nodes.is_none() {
        return vec![Pool { mix: Mix::Pods, workers, rate }];
    }
    let mut pools = vec![
        Pool { mix: Mix::Leases, workers, rate },
        Pool { mix: Mix::Lists, workers: LISTERS, rate: 1 },
    ];
    let rate = (2 * load.churning_nodes()).div_ceil(STATUS_SECONDS);
    if rate > 0 {
        pools.push(Pool { mix: Mix::Churn, workers: rate.min(load.pods()), rate });
    }
    pools
}

/// Whether any of the pools updates objects of `resource`, so that it is watched.
pub(super) fn is_updated(pools: &[Pool], resource: Resource) -> bool {
    let updates = |mix: Mix| (0..PERIOD).any(|it| mix.operation(it) == Operation::Update(resource));
    pools.iter().any(|pool| updates(pool.mix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Scope;

    fn pools_of(load: &str) -> Vec<(Mix, u32, u32)> {
        let loads = Workload::parse_all(&[load.into()], "/", Scope::STARTED).unwrap();
        pools(&loads[0]).iter().map(|it| (it.mix, it.workers, it.rate)).collect()
    }

    #[test]
    fn mixes_have_the_documented_shares() {
        let shares = |mix: Mix| {
            let updates =
                [Resource::Pods, Resource::Leases, Resource::Nodes].map(Operation::Update);
            let others = [Operation::CreateEvent, Operation::Get, Operation::List];
            let share = |wanted| (7..PERIOD + 7).filter(|it| mix.operation(*it) == wanted).count();
            updates.into_iter().chain(others).map(share).collect::<Vec<_>>()
        };
        assert_eq!(shares(Mix::Pods), [450, 250, 0, 150, 149, 1]);
        assert_eq!(shares(Mix::Churn), [200, 0, 500, 150, 150, 0]);
    }

    #[test]
    fn rates_follow_from_the_number_of_nodes() {
        let lists = (Mix::Lists, LISTERS, 1);
        assert_eq!(
            pools_of("kubernetes,nodes=100000"),
            [(Mix::Leases, 1_000, 10_000), lists, (Mix::Churn, 667, 667)]
        );
        assert_eq!(
            pools_of("kubernetes,rate=0,nodes=1000000,churn=0"),
            [(Mix::Leases, 1_000, 0), lists]
        );
        assert_eq!(
            pools_of("kubernetes,nodes=1"),
            [(Mix::Leases, 1, 1), lists, (Mix::Churn, 1, 1)]
        );
        assert_eq!(pools_of("kubernetes,size=200"), [(Mix::Pods, 100, 0)]);
    }
}
