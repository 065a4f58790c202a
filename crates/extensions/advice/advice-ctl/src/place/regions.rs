//! Observes the demand for prefixes of TiKV's key space, and writes their placement rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use anyhow::Context;
use quorate_advice::locality::{DataApi, DataSpec, Demand, GroupLayout, Planner, Topology};
use quorate_cli_common::output;
use quorate_ctl::{
    args::prefix_end,
    client::{pd_http::PdHttp, session::Session},
};
use quorate_tikv_ctl::region::{Region, Regions, boundary, plain_boundary};
use serde::{Deserialize, Serialize};

use super::{Finding, SYNC, amount};

const RULES: &str = "quorate/rules";

#[derive(Deserialize, Serialize)]
pub(super) struct Rule {
    start_key: String,
    end_key: String,
    permitted: Vec<String>,
    zones: Vec<String>,
    leader: String,
}

#[derive(Deserialize)]
struct Rules {
    replicas: usize,
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
struct Stores {
    stores: Vec<Store>,
}

#[derive(Deserialize)]
struct Store {
    id: u64,
    address: String,
    is_up: bool,
    state: String,
    labels: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Origins {
    origins: Vec<Origin>,
    uncounted: u64,
}

#[derive(Deserialize)]
pub(super) struct Origin {
    region: u64,
    client: IpAddr,
    counts: Counts,
}

#[derive(Deserialize)]
struct Counts {
    reads: u64,
    writes: u64,
    read_bytes: u64,
    written_bytes: u64,
}

/// The stores, and their counts when the observation began.
pub(super) struct RegionSurvey {
    stores: Vec<Store>,
    connections: Vec<PdHttp>,
    before: Vec<Origin>,
}

impl RegionSurvey {
    pub(super) async fn begin(session: &Session) -> anyhow::Result<Self> {
        let Stores { stores } = PdHttp::connect(session).await?.get("quorate/load?limit=1").await?;
        let mut connections = Vec::new();
        for store in stores.iter().filter(|store| store.is_up) {
            connections.push(PdHttp::connect_to(session, &store.address).await?);
        }
        let survey = Self { stores, connections, before: Vec::new() };
        Ok(Self { before: survey.counts().await?, ..survey })
    }

    pub(super) async fn counts(&self) -> anyhow::Result<Vec<Origin>> {
        let mut all = Vec::new();
        for store in &self.connections {
            let Origins { origins, uncounted } = store.get("quorate/origins").await?;
            if uncounted > 0 {
                output::complain(format_args!("a store has too many clients to count them all"));
            }
            all.extend(origins);
        }
        Ok(all)
    }

    pub(super) async fn end<'a>(
        self,
        session: &Session,
        topology: &'a Topology,
        seconds: f64,
    ) -> anyhow::Result<Vec<Finding<'a>>> {
        let after = self.counts().await?;
        let pd = PdHttp::connect(session).await?;
        let unplaced =
            after.iter().map(|it| it.client).filter(|it| topology.place_of(*it).is_none());
        let unplaced: BTreeSet<IpAddr> = unplaced.collect();
        if let Some(first) = unplaced.first() {
            let count = unplaced.len();
            output::complain(format_args!(
                "{count} clients, such as {first}, are in no place's `networks`, and are left out"
            ));
        }
        let Rules { replicas, rules } = pd.get(RULES).await?;
        let serving = self.stores.iter().filter(|store| store.state == "serving");
        let places: Vec<usize> = serving.filter_map(|store| zone(topology, store)).collect();
        let mut findings = Vec::new();
        for data in topology.data.iter().filter(|data| data.api == DataApi::Tikv) {
            let (start, end) = bounds(data);
            let regions = regions_of(&pd, data).await?;
            let demand = self.demand(topology, &after, &regions, seconds);
            let bytes = regions.iter().map(|region| amount(region.approximate_bytes)).sum();
            let planner = Planner { topology, data, demand: &demand, bytes, sync: SYNC };
            let rule = rules.iter().find(|rule| (&rule.start_key, &rule.end_key) == (&start, &end));
            // A rule says where the keys will be. Until they have left a forbidden zone, they are
            // shown there.
            let mut layouts = regions.iter().filter_map(|region| self.layout(topology, region));
            let astray = layouts.find(|it| !it.voters.iter().all(|zone| planner.permits(*zone)));
            let present = astray.or_else(|| match rule {
                Some(rule) => ruled_layout(topology, rule),
                None => regions.first().and_then(|region| self.layout(topology, region)),
            });
            let is_constrained = !data.zones.is_empty() || !data.jurisdictions.is_empty();
            let permitted =
                (0..topology.places.len()).filter(|it| is_constrained && planner.permits(*it));
            findings.push(Finding {
                data,
                requests: demand.iter().map(|it| (it.place, it.requests())).collect(),
                assessment: planner.replicas(&places, replicas.min(self.stores.len()), present),
                permitted: permitted.collect(),
            });
        }
        Ok(findings)
    }

    fn demand(
        &self,
        topology: &Topology,
        after: &[Origin],
        regions: &[Region],
        seconds: f64,
    ) -> Vec<Demand> {
        let ids: BTreeSet<u64> = regions.iter().map(|region| region.id).collect();
        let mut sums: BTreeMap<usize, [f64; 4]> = BTreeMap::new();
        let origins =
            after.iter().map(|it| (it, 1.0)).chain(self.before.iter().map(|it| (it, -1.0)));
        for (origin, sign) in origins.filter(|(origin, _)| ids.contains(&origin.region)) {
            let Some(place) = topology.place_of(origin.client) else { continue };
            let Counts { reads, writes, read_bytes, written_bytes } = origin.counts;
            let counts = [reads, writes, read_bytes, written_bytes];
            for (sum, count) in sums.entry(place).or_default().iter_mut().zip(counts) {
                *sum += sign * amount(count);
            }
        }
        let rates = |(place, sums): (usize, [f64; 4])| {
            let [reads, writes, read_bytes, written_bytes] = sums.map(|it| it.max(0.0) / seconds);
            Demand { place, reads, writes, read_bytes, written_bytes }
        };
        sums.into_iter().map(rates).collect()
    }

    fn layout(&self, topology: &Topology, region: &Region) -> Option<GroupLayout> {
        let place = |id| zone(topology, self.stores.iter().find(|store| Some(store.id) == id)?);
        let voters = region.peers.iter().filter(|peer| !peer.is_learner);
        let voters = voters.map(|peer| place(peer.store_id)).collect::<Option<_>>()?;
        Some(GroupLayout { voters, leader: place(region.leader.store_id)? })
    }
}

fn zone(topology: &Topology, store: &Store) -> Option<usize> {
    topology.place(store.labels.get("zone")?)
}

fn ruled_layout(topology: &Topology, rule: &Rule) -> Option<GroupLayout> {
    let voters = rule.zones.iter().map(|zone| topology.place(zone)).collect::<Option<_>>()?;
    Some(GroupLayout { voters, leader: topology.place(&rule.leader)? })
}

/// The regions that have the prefix's encoded keys, and then those with its raw keys of API V1.
async fn regions_of(pd: &PdHttp, data: &DataSpec) -> anyhow::Result<Vec<Region>> {
    let prefix = data.prefix.as_bytes();
    let plain = (plain_boundary(prefix), plain_boundary(&prefix_end(prefix)));
    // The encoded keys of a short prefix begin with it too, and API V2 has only encoded ones.
    let is_v2 = data.prefix.contains(char::is_control);
    let encoded = (is_v2 || !bounds(data).0.starts_with(&plain.0)).then(|| bounds(data));
    let mut all = Vec::new();
    let mut ids = BTreeSet::new();
    for (start, end) in encoded.into_iter().chain((!is_v2).then_some(plain)) {
        let path = format!("regions/key?format=hex&limit=0&key={start}&end_key={end}");
        let Regions { regions } = pd.get(&path).await?;
        all.extend(regions.into_iter().filter(|region| ids.insert(region.id)));
    }
    Ok(all)
}

/// The bounds with which the prefix's rule is stored. The stores derive the range of its raw keys
/// from them. UTF-8 never ends in byte 255, so the end always exists.
fn bounds(data: &DataSpec) -> (String, String) {
    (boundary(data.prefix.as_bytes()), boundary(&prefix_end(data.prefix.as_bytes())))
}

pub(super) fn rule(topology: &Topology, finding: &Finding<'_>) -> anyhow::Result<Rule> {
    let (start_key, end_key) = bounds(finding.data);
    let layout = &finding.choice()?.layout;
    let names = |places: &[usize]| places.iter().map(|it| topology.name(*it).to_owned()).collect();
    let permitted = names(&finding.permitted);
    let zones = names(&layout.voters);
    Ok(Rule { start_key, end_key, permitted, zones, leader: topology.name(layout.leader).into() })
}

/// Stores `new` in place of the rules that they overlap, and keeps the others. Placement refuses
/// the loss of a rule unless it `is_forced`. The scheduler then makes the plans.
pub(super) async fn add_rules(
    session: &Session,
    new: Vec<Rule>,
    is_forced: bool,
) -> anyhow::Result<()> {
    let pd = PdHttp::connect(session).await?;
    let Rules { mut rules, .. } = pd.get(RULES).await?;
    // Hexadecimal keys sort as their bytes do.
    rules.retain(|old| {
        !new.iter().any(|it| it.start_key < old.end_key && old.start_key < it.end_key)
    });
    rules.extend(new);
    let rules = serde_json::to_value(rules).context("write the rules")?;
    if is_forced { pd.post_forced(RULES, &rules).await } else { pd.post(RULES, &rules).await }
        .map(drop)
}

pub(super) async fn clear_rules(session: &Session) -> anyhow::Result<()> {
    PdHttp::connect(session).await?.post_forced(RULES, &serde_json::json!([])).await.map(drop)
}
