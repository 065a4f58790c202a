//! Times rounds of the scheduler on synthetic statistics: `planning [STORES [REGIONS]]`.
//!
//! The stores are in ten zones. A tenth of the regions have load, one store in fifty has twice the
//! load of the others, one store is being drained, and one is new. Each round's plans are carried
//! out at once. It ends after ten rounds without a plan for load or for the drain.

#![allow(clippy::print_stdout, reason = "the figures are its output")]

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_tikv_placement::{
    ClusterFacts, LOAD_WINDOW, LeaderReport, LoadRates, LoadTable, Operator, PlanCause, PlanDraft,
    RegionLoadReport, RegionReport, RegionTable, Scheduler, SchedulerConfig, SchedulerSettings,
    StoreCondition, StoreLoadReport, StoreLocation, StoreProfile, StoreStage,
};
use quorate_tikv_region::{RegionDescriptor, RegionId, ReplicaId, StoreId};

const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const ROUNDS: u32 = 2_000;

fn main() -> Result<(), Box<dyn Error>> {
    let mut numbers = std::env::args().skip(1).map(|text| text.parse::<u32>());
    let store_count = numbers.next().transpose()?.unwrap_or(1_000);
    let region_count = numbers.next().transpose()?.unwrap_or(1_000_000);
    if store_count < 10 || region_count == 0 {
        return Err("it takes at least 10 stores and one region".into());
    }
    let stores = stores(store_count);
    let mut now = Duration::from_mins(1);
    let (mut table, reports) = regions(store_count - 1, region_count);
    let mut load = LoadTable::default();
    let mut averaging = Duration::ZERO;
    for _ in 0..3 {
        for (store, report) in &reports {
            load.report(*store, report.clone(), now);
        }
        let began = Instant::now();
        load.average(&table, now);
        (averaging, now) = (began.elapsed(), now + LOAD_WINDOW);
    }
    let describe = |when: &str, table: &RegionTable| {
        let loads: Vec<u64> = load.by_store(table).values().map(LoadRates::load).collect();
        let mean = (loads.iter().sum::<u64>() / u64::from(store_count - 1)).max(1);
        let busiest = 100 * loads.iter().max().unwrap_or(&0) / mean;
        let left = table.replicas_on(StoreId(1));
        println!("{when}: busiest store {busiest} % of the mean, {left} replicas to drain");
    };
    println!("{store_count} stores, {region_count} regions; averaging a window took {averaging:?}");
    describe("before", &table);
    let mut scheduler = Scheduler::new(SchedulerConfig::default());
    let settings = SchedulerSettings { moves: 32, ..SchedulerSettings::default() };
    let mut times = Vec::new();
    let mut plans = 0;
    let mut quiet = 0;
    for _ in 0..ROUNDS {
        now += ROUND_INTERVAL;
        let stores = &stores;
        let load = &load;
        let cluster =
            ClusterFacts { table: &table, load, stores, plans: &[], rules: &[], settings, now };
        let began = Instant::now();
        let drafts = scheduler.plan(&cluster);
        times.push(began.elapsed());
        plans += drafts.len();
        let is_urgent = |it: &PlanDraft| matches!(it.cause, PlanCause::Load | PlanCause::Drain);
        quiet = if drafts.iter().any(is_urgent) { 0 } else { quiet + 1 };
        if quiet == 10 {
            break;
        }
        for draft in &drafts {
            carry_out(&mut table, draft);
        }
    }
    describe("after", &table);
    times.sort_unstable();
    let (median, longest) = times.get(times.len() / 2).zip(times.last()).ok_or("no round")?;
    println!("{} rounds made {plans} plans: median {median:?}, longest {longest:?}", times.len());
    if quiet < 10 { Err("the plans did not converge".into()) } else { Ok(()) }
}

fn stores(count: u32) -> BTreeMap<StoreId, StoreProfile> {
    let profile = |id: u32| StoreProfile {
        stage: if id == 1 { StoreStage::Draining } else { StoreStage::Serving },
        location: StoreLocation::of(&[("zone".into(), (id % 10).to_string())]),
        ..StoreProfile::new(StoreCondition { is_up: true, since: Duration::ZERO })
    };
    (1..=count).map(|id| (StoreId(id), profile(id))).collect()
}

/// Regions on three consecutive stores each, and the stores' reports of their load.
fn regions(stores: u32, count: u32) -> (RegionTable, BTreeMap<StoreId, StoreLoadReport>) {
    let mut table = RegionTable::default();
    let mut reports = BTreeMap::<_, StoreLoadReport>::new();
    let mut random = fastrand::Rng::with_seed(1);
    let key = |at: u32| {
        if at == 0 || at == count {
            Bytes::new()
        } else {
            Bytes::copy_from_slice(&at.to_be_bytes())
        }
    };
    let bootstrapped = RegionDescriptor::bootstrap(&[StoreId(1)].into(), &[]);
    for (at, like) in (0..count).zip(bootstrapped.iter().cycle()) {
        let id = RegionId(u64::from(at) + 2);
        let leader = StoreId(at % stores + 1);
        let region = RegionDescriptor { id, start: key(at), end: key(at + 1), ..like.clone() };
        let voters = (at..at + 3).map(|store| StoreId(store % stores + 1)).collect();
        place(&mut table, region, &voters, leader);
        if (at / stores).is_multiple_of(10) {
            let reads = random.u64(50..150) * if leader.0 % 50 == 25 { 2 } else { 1 };
            let rates = LoadRates { reads, ..LoadRates::default() };
            let report = RegionLoadReport { region: id, version: 1, rates, median: None };
            reports.entry(leader).or_default().regions.push(report);
        }
    }
    (table, reports)
}

fn carry_out(table: &mut RegionTable, draft: &PlanDraft) {
    let Some(entry) = table.get(draft.region) else { return };
    let region = RegionDescriptor::clone(&entry.descriptor);
    let mut voters = region.voter_stores();
    let mut leader = entry.leader().map(ReplicaId::store);
    for step in &draft.steps {
        match step {
            Operator::Place(_, stores) => voters.clone_from(stores),
            Operator::Lead(_, store) => leader = Some(*store),
            Operator::Split(_) | Operator::Merge { .. } => {}
        }
    }
    if let Some(leader) = leader {
        place(table, region, &voters, leader);
    }
}

/// Reports the region with these voters and this leader, in a new epoch and term.
fn place(
    table: &mut RegionTable,
    mut region: RegionDescriptor,
    voters: &BTreeSet<StoreId>,
    leader: StoreId,
) {
    region.epoch.conf_version += 1;
    region.members.voters = voters.iter().map(|store| ReplicaId::new(*store, 1).member()).collect();
    let replica = ReplicaId::new(leader, 1);
    let term = region.epoch.conf_version;
    let measured = LeaderReport { size: Some((64 << 20, 1)), ..LeaderReport::default() };
    let report =
        RegionReport { descriptor: region, replica, term, leader: Some(replica), measured };
    table.report(&report, Duration::ZERO);
}
