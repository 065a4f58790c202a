//! Data placement: the cheapest of the layouts that the constraints permit.

use std::time::Duration;

use quorate_sorted::SharedSort;

use crate::locality::{DataSpec, Demand, GroupLayout, LatencyModel, Topology};

/// If there are more zones, only this many of those nearest to the clients are combined.
const COMBINED_ZONES_MAX: usize = 12;
/// Data moves only if that saves this fraction of its cost.
const SAVING_LEAST: f64 = 0.15;
/// And at least so much in a month, so that small and idle data stays.
const SAVING_AMOUNT_LEAST: f64 = 0.01;
const MONTH_SECONDS: f64 = 30.0 * 86_400.0;
const GIGABYTE: f64 = 1e9;

/// The monthly cost of a layout, in the unit of the file's prices.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct MonthlyCost {
    /// The cost of request latency.
    pub latency: f64,
    /// The cost of traffic between places.
    pub traffic: f64,
    /// The cost of storage.
    pub storage: f64,
}

impl MonthlyCost {
    /// The sum.
    pub fn total(&self) -> f64 {
        self.latency + self.traffic + self.storage
    }
}

/// One way to place the data.
#[derive(Clone, Debug, PartialEq)]
pub struct Candidate {
    /// The owning site, by its position in the file; `None` for the parent, and for regions.
    pub site: Option<usize>,
    /// The locations of the replicas and the leader.
    pub layout: GroupLayout,
    /// The predicted mean latency, in seconds.
    pub latency: f64,
    /// The cost of this layout.
    pub cost: MonthlyCost,
    /// The reason why the constraints forbid this layout, if they do.
    pub forbidden: Option<String>,
}

/// The candidates for one prefix.
#[derive(Clone, Debug, PartialEq)]
pub struct Assessment {
    /// The current placement, if known.
    pub present: Option<Candidate>,
    /// The permitted ones from the cheapest, and then the others.
    pub candidates: Vec<Candidate>,
}

impl Assessment {
    /// Rules out a move to a site, given by its position in the file. A present owner may stay.
    #[must_use]
    pub fn without_site(mut self, site: usize, why: &str) -> Self {
        let is_owner = self.present.as_ref().is_some_and(|present| present.site == Some(site));
        for candidate in self.candidates.iter_mut().filter(|it| it.site == Some(site) && !is_owner)
        {
            candidate.forbidden = Some(why.to_owned());
        }
        ranked(self.present, self.candidates)
    }

    /// The cheapest permitted candidate, or the present one if it is permitted and nearly as cheap.
    /// A site keeps a prefix without requests, since it may be cut off or closed for the night.
    /// `None` if the constraints permit none.
    pub fn choice(&self) -> Option<&Candidate> {
        let best = self.candidates.first().filter(|it| it.forbidden.is_none());
        let is_good_enough = |present: &&Candidate| {
            let cost = present.cost.total();
            let limit = cost - (SAVING_LEAST * cost).max(SAVING_AMOUNT_LEAST);
            let is_silent_site = present.site.is_some() && present.latency <= 0.0;
            present.forbidden.is_none()
                && (is_silent_site || best.is_none_or(|best| best.cost.total() >= limit))
        };
        self.present.as_ref().filter(is_good_enough).or(best)
    }
}

/// Assesses the placements of one prefix.
#[derive(Clone, Copy, Debug)]
pub struct Planner<'a> {
    /// Places, links and prices.
    pub topology: &'a Topology,
    /// The prefix with its constraints.
    pub data: &'a DataSpec,
    /// The observed accesses.
    pub demand: &'a [Demand],
    /// The size of one copy.
    pub bytes: f64,
    /// The time that a member takes to make an entry durable.
    pub sync: Duration,
}

impl Planner<'_> {
    /// The parent and each site as the owner. `present` is the owning site, `parent_leader` the
    /// place of the parent's leader. The parent keeps a copy of a site's data, so its places have
    /// to be permitted too.
    pub fn owners(&self, present: Option<usize>, parent_leader: usize) -> Assessment {
        let parent = GroupLayout { voters: self.topology.parent.clone(), leader: parent_leader };
        let copies = self.candidate(None, parent.clone(), false);
        let sites = self.topology.sites.iter().enumerate().filter_map(|(at, site)| {
            let layout = GroupLayout { voters: vec![site.place; site.members], leader: site.place };
            self.site_candidate(at, layout, &parent, copies.as_ref()?)
        });
        let candidates: Vec<Candidate> = copies.clone().into_iter().chain(sites).collect();
        let present = candidates.iter().find(|it| it.site == present).cloned();
        ranked(present, candidates)
    }

    /// A site serves only its own clients, and its changes stream to the parent.
    fn site_candidate(
        &self,
        site: usize,
        layout: GroupLayout,
        parent: &GroupLayout,
        copies: &Candidate,
    ) -> Option<Candidate> {
        let mut own = self.candidate(Some(site), layout, false)?;
        let written_bytes = self.demand.iter().map(|it| it.written_bytes).sum();
        let stream = Demand { place: own.layout.leader, written_bytes, ..Demand::default() };
        own.cost.traffic += self.traffic_cost(parent.traffic(&[stream]));
        own.cost.storage += copies.cost.storage;
        let copy = parent.voters.iter().find_map(|place| self.jurisdiction_obstacle(*place));
        let copy = copy.map(|why| format!("the parent keeps a copy: {why}"));
        let other = self.demand.iter().find(|it| it.place != stream.place && it.requests() > 0.0);
        let other = other.map(|it| self.topology.name(it.place));
        let other = other.map(|name| format!("the clients at {name} would be refused"));
        own.forbidden = own.forbidden.or(copy).or(other);
        Some(own)
    }

    /// The layouts of `replicas` voters on the stores, of which `stores` has each one's place.
    /// Replicas are in as many zones as the constraints permit.
    pub fn replicas(
        &self,
        stores: &[usize],
        replicas: usize,
        present: Option<GroupLayout>,
    ) -> Assessment {
        let mut zones: Vec<usize> = stores.to_vec();
        zones.retain(|place| self.obstacle(*place).is_none());
        zones.shared_sort_by(|one, other| {
            self.remoteness(*one).total_cmp(&self.remoteness(*other)).then(one.cmp(other))
        });
        zones.dedup();
        zones.truncate(COMBINED_ZONES_MAX);
        let room = |place: usize| stores.iter().filter(|store| **store == place).count();
        let mut candidates = Vec::new();
        for voters in spreads(&zones, replicas, &room) {
            let mut leaders = voters.clone();
            leaders.dedup();
            let layout = |leader| GroupLayout { voters: voters.clone(), leader };
            candidates.extend(
                leaders.into_iter().filter_map(|it| self.candidate(None, layout(it), true)),
            );
        }
        let present = present.and_then(|mut layout| {
            layout.voters.shared_sort();
            let is_spread = candidates.iter().any(|it| it.layout.voters == layout.voters);
            let mut present = self.candidate(None, layout, true)?;
            let crowded = (!is_spread).then(|| "its replicas could be in better zones".to_owned());
            present.forbidden = present.forbidden.or(crowded);
            Some(present)
        });
        ranked(present, candidates)
    }

    /// Whether the constraints let a replica be in this place.
    pub fn permits(&self, place: usize) -> bool {
        self.obstacle(place).is_none()
    }

    fn candidate(
        &self,
        site: Option<usize>,
        layout: GroupLayout,
        has_read_leases: bool,
    ) -> Option<Candidate> {
        let Topology { distances, places, prices, .. } = self.topology;
        let model = LatencyModel { distances, sync: self.sync, has_read_leases };
        let latency = model.mean_latency(&layout, self.demand)?;
        let requests = self.demand.iter().map(Demand::requests).sum::<f64>() * MONTH_SECONDS;
        let storage_prices = layout.voters.iter().filter_map(|place| places.get(*place));
        let cost = MonthlyCost {
            latency: prices.latency * (latency * 1e3) * (requests / 1e6),
            traffic: self.traffic_cost(layout.traffic(self.demand)),
            storage: storage_prices.map(|it| it.storage_price * self.bytes / GIGABYTE).sum(),
        };
        let forbidden = layout.voters.iter().find_map(|place| self.obstacle(*place));
        Some(Candidate { site, layout, latency, cost, forbidden })
    }

    fn traffic_cost(&self, bytes_per_second: f64) -> f64 {
        self.topology.prices.traffic * bytes_per_second * MONTH_SECONDS / GIGABYTE
    }

    fn obstacle(&self, place: usize) -> Option<String> {
        let is_listed = self.data.zones.is_empty() || self.data.zones.contains(&place);
        let unlisted = || format!("{} is not among its zones", self.topology.name(place));
        self.jurisdiction_obstacle(place).or_else(|| (!is_listed).then(unlisted))
    }

    fn jurisdiction_obstacle(&self, place: usize) -> Option<String> {
        let permitted = &self.data.jurisdictions;
        let own = self.topology.places.get(place).and_then(|it| it.jurisdiction.as_ref());
        let is_permitted = permitted.is_empty() || own.is_some_and(|it| permitted.contains(it));
        let name = self.topology.name(place);
        (!is_permitted).then(|| format!("{name} is outside {}", permitted.join(", ")))
    }

    /// The round trips from all requests to the place, summed.
    fn remoteness(&self, place: usize) -> f64 {
        let trip = |it: &Demand| {
            let hop = self.topology.distances.hop(it.place, place)?;
            Some(it.requests() * hop.round_trip.as_secs_f64())
        };
        self.demand.iter().filter_map(trip).sum()
    }
}

fn ranked(present: Option<Candidate>, mut candidates: Vec<Candidate>) -> Assessment {
    candidates.shared_sort_by(|one, other| {
        let by_constraints = one.forbidden.is_some().cmp(&other.forbidden.is_some());
        by_constraints.then(one.cost.total().total_cmp(&other.cost.total()))
    });
    Assessment { present, candidates }
}

/// Each sorted choice of `count` zones in which no zone has a second replica before all have one.
fn spreads(zones: &[usize], count: usize, room: &dyn Fn(usize) -> usize) -> Vec<Vec<usize>> {
    let mut fixed = Vec::new();
    let mut open = zones.to_vec();
    for layer in 1.. {
        if open.is_empty() || fixed.len() + open.len() >= count {
            break;
        }
        fixed.extend(&open);
        open.retain(|zone| room(*zone) > layer);
    }
    let mut choices = vec![fixed];
    for zone in open {
        let short = choices.iter().filter(|choice| choice.len() < count);
        let longer: Vec<Vec<usize>> = short.map(|it| [it.as_slice(), &[zone]].concat()).collect();
        choices.extend(longer);
    }
    choices.retain(|choice| choice.len() == count);
    for choice in &mut choices {
        choice.shared_sort();
    }
    choices
}
