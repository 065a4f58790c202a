//! Raft groups spread over the places of a topology file: the real core and the real rule for
//! placing leaders, in virtual time.
//!
//! `group` runs one group under requests. The studies here compare several such runs. A site is a
//! group of its own, so its requests for its own keys never use a link. The traffic between sites
//! and the parent is simulated in `quorate-sites`, and takes no time here.

mod group;

use std::time::Duration;

use quorate_advice::locality::{Demand, Distances, GroupLayout, Hop, LatencyModel, Topology};

pub use self::group::{GroupRecord, GroupScene};
use crate::{Rng, core::world::Violation};

/// The mean duration of a synced write.
const SYNC: Duration = Duration::from_millis(2);
const REQUEST_BYTES: f64 = 256.0;
/// The duration of a comparison's measurement.
const COMPARED_TIME: Duration = Duration::from_mins(1);
/// Long enough for a leader's rest, and for a second move if it wanted one.
const LANDING_TIME: Duration = Duration::from_mins(25);
/// The time that shifting clients stay in one place.
pub const SHIFT_TIME: Duration = Duration::from_hours(4);

/// A demand of `requests` per second from a place, half of them writes.
fn demand(place: usize, requests: f64) -> Demand {
    let half = requests / 2.0;
    let bytes = requests / 2.0 * REQUEST_BYTES;
    Demand { place, reads: half, writes: half, read_bytes: bytes, written_bytes: bytes }
}

/// The model's mean latency in seconds for each voter as the leader.
fn predictions(distances: &Distances, voters: &[usize], demand: &[Demand]) -> Vec<f64> {
    let model = LatencyModel { distances, sync: SYNC, has_read_leases: false };
    let layout = |leader: &usize| GroupLayout { voters: voters.to_vec(), leader: *leader };
    voters.iter().map(|it| model.mean_latency(&layout(it), demand).unwrap_or(f64::MAX)).collect()
}

fn best_of(latencies: &[f64]) -> usize {
    let best = latencies.iter().enumerate().min_by(|one, other| one.1.total_cmp(other.1));
    best.map_or(0, |(seat, _)| seat)
}

/// The latencies of one design, in seconds.
#[derive(Clone, Debug, Default)]
pub struct DesignLatencies {
    /// The latencies of a site's requests for its own keys.
    pub local: Vec<f64>,
    /// The latencies of all other requests.
    pub other: Vec<f64>,
    /// The model's prediction of the mean over both.
    pub predicted: f64,
}

/// Runs the file's requests on one group that is stretched over the parent's places and led from
/// the best of them, and then on the parent and the sites. `local` is the share of a site's
/// requests that are for its own keys.
///
/// # Errors
/// An invariant of Raft does not hold.
pub fn compare(
    topology: &Topology,
    local: f64,
    seed: u64,
) -> Result<[DesignLatencies; 2], Violation> {
    let mut own = Vec::new();
    let mut others = Vec::new();
    for (place, spec) in topology.places.iter().enumerate() {
        let site = topology.sites.iter().find(|site| site.place == place);
        let share = if site.is_some() { local } else { 0.0 };
        own.extend(
            site.map(|site| (vec![place; site.members], demand(place, spec.requests * share))),
        );
        others.push(demand(place, spec.requests * (1.0 - share)));
    }
    let all_requests: f64 = topology.places.iter().map(|place| place.requests).sum();
    let run =
        |design: &mut DesignLatencies, voters: &[usize], demand: Vec<Demand>, locals: usize| {
            let latencies = predictions(&topology.distances, voters, &demand);
            let first_leader = best_of(&latencies);
            let weight = demand.iter().map(Demand::requests).sum::<f64>() / all_requests;
            design.predicted += weight * latencies.get(first_leader).unwrap_or(&0.0);
            let scene = GroupScene {
                distances: &topology.distances,
                voters,
                first_leader,
                demand: &|_| demand.clone(),
                lasts: COMPARED_TIME,
            };
            for (source, latency) in scene.run(seed)?.latencies {
                if source < locals { &mut design.local } else { &mut design.other }.push(latency);
            }
            Ok(())
        };
    let (mut stretched, mut layered) = Default::default();
    let everything = own.iter().map(|(_, demand)| *demand).chain(others.clone()).collect();
    run(&mut stretched, &topology.parent, everything, own.len())?;
    run(&mut layered, &topology.parent, others, 0)?;
    for (voters, demand) in own {
        run(&mut layered, &voters, vec![demand], 1)?;
    }
    Ok([stretched, layered])
}

/// The final placement of a leader that began in the worst place.
#[derive(Clone, Copy, Debug)]
pub struct Landing {
    /// The predicted latency where it began, in seconds.
    pub first: f64,
    /// The predicted latency in the best place.
    pub best: f64,
    /// The predicted latency in its final place.
    pub predicted: f64,
    /// The mean latency after the last move.
    pub measured: f64,
    /// The number of moves.
    pub moves: usize,
}

impl Landing {
    /// Whether it went straight to the best place, or stayed because that gains under 15 %. Two
    /// places that differ by less than 2 % count as equal, since the leader only has samples.
    pub fn is_as_predicted(&self) -> bool {
        let gain = 1.0 - self.best / self.first;
        let has_moved = self.moves == 1 && self.predicted <= 1.02 * self.best;
        (has_moved && gain >= 0.13) || (self.moves == 0 && gain < 0.17)
    }
}

/// Draws three or five members on a plane, with round trips of up to 200 ms, and clients at each.
///
/// # Errors
/// An invariant of Raft does not hold.
pub fn land(seed: u64) -> Result<Landing, Violation> {
    let mut rng = Rng::new(seed);
    let voters: Vec<usize> = (0..if rng.chance(500_000) { 3 } else { 5 }).collect();
    let mut draw = || group::fraction(&mut rng);
    let points: Vec<(f64, f64)> = voters.iter().map(|_| (0.14 * draw(), 0.14 * draw())).collect();
    let mut distances = Distances::new(voters.len());
    for (one, (x, y)) in points.iter().enumerate() {
        for (other, (other_x, other_y)) in points.iter().enumerate().take(one) {
            let round_trip = Duration::from_secs_f64(0.002 + (x - other_x).hypot(y - other_y));
            distances.set(one, other, Hop { round_trip, bytes_per_second: None });
        }
    }
    let demand: Vec<_> = voters.iter().map(|it| demand(*it, 0.1 + 8.0 * draw().powi(2))).collect();
    let latencies = predictions(&distances, &voters, &demand);
    let first_leader = best_of(&latencies.iter().map(|it| -it).collect::<Vec<_>>());
    let scene = GroupScene {
        distances: &distances,
        voters: &voters,
        first_leader,
        demand: &|_| demand.clone(),
        lasts: LANDING_TIME,
    };
    let record = scene.run(seed)?;
    let at = |seat: usize| latencies.get(seat).copied().unwrap_or(f64::MAX);
    let last = record.moves.last().map_or(first_leader, |(_, seat)| *seat);
    let since = record.latencies.iter().skip(record.answered_before_last_move);
    Ok(Landing {
        first: at(first_leader),
        best: at(best_of(&latencies)),
        predicted: at(last),
        measured: mean(&since.map(|(_, latency)| *latency).collect::<Vec<_>>()),
        moves: record.moves.len(),
    })
}

/// The parent under clients that go round its places. For one minute in twenty, a burst that is
/// four times as large comes from the next place.
///
/// # Errors
/// An invariant of Raft does not hold.
pub fn follow(topology: &Topology, lasts: Duration, seed: u64) -> Result<GroupRecord, Violation> {
    let voters = &topology.parent;
    let shifting = |now: Duration| {
        let shift = usize::try_from(now.as_secs() / SHIFT_TIME.as_secs()).unwrap_or(0);
        let is_burst = (now.as_secs() / 60).is_multiple_of(20);
        let requests =
            |seat: usize| match (seat + voters.len() - shift % voters.len()) % voters.len() {
                0 => 2.0,
                1 if is_burst => 8.0,
                _ => 0.1,
            };
        voters.iter().enumerate().map(|(seat, place)| demand(*place, requests(seat))).collect()
    };
    let distances = &topology.distances;
    GroupScene { distances, voters, first_leader: 0, demand: &shifting, lasts }.run(seed)
}

/// The mean of `values`; 0 if there are none.
pub fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.iter().map(|_| 1.0).sum::<f64>().max(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Topology {
        Topology::parse(include_bytes!("../../../../../docs/topologies/three-regions.yaml"))
            .unwrap()
    }

    #[test]
    fn sites_beat_a_stretched_group_and_the_model_predicts_both() {
        let means = compare(&example(), 0.7, 1).unwrap().map(|design| {
            let measured = mean(&[design.local, design.other].concat());
            assert!((design.predicted / measured - 1.0).abs() < 0.15, "{measured}");
            measured
        });
        assert!(means[1] < 0.67 * means[0], "{means:?}");
    }

    #[test]
    fn leader_lands_where_the_model_predicts() {
        let landing = land(1).unwrap();
        assert!(landing.is_as_predicted() && landing.moves == 1, "{landing:?}");
    }
}
