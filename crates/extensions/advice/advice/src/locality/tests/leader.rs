//! The model of latency, and when leadership moves.

use std::time::Duration;

use super::{DALLAS, FRANKFURT, WASHINGTON, example, writes};
use crate::locality::{
    Demand, Distances, GroupLayout, Hop, LatencyModel, LeaderFacts, LeaderPlacer, LeaderPolicy,
    LeaderPreference, Voter,
};

fn model(distances: &Distances) -> LatencyModel<'_> {
    LatencyModel { distances, sync: Duration::from_millis(2), has_read_leases: false }
}

fn seats() -> [Voter; 3] {
    [0, 1, 2].map(|place| Voter {
        id: place as u64,
        place,
        preference: LeaderPreference::Allow,
        is_ready: true,
    })
}

/// The target of the first leadership transfer within an hour, and its time in seconds.
fn first_move(
    distances: &Distances,
    seats: &[Voter],
    leader: usize,
    demand: impl Fn(u64) -> Vec<Demand>,
) -> Option<(u64, u64)> {
    let mut placer = LeaderPlacer::new(LeaderPolicy::default(), Duration::ZERO);
    (5..3_600).step_by(5).find_map(|second| {
        let model = model(distances);
        let demand = &demand(second);
        let facts = LeaderFacts { model, seats, leader: leader as u64, demand };
        let verdict = placer.look(&facts, Duration::from_secs(second));
        verdict.better.filter(|_| verdict.is_due).map(|(member, _)| (member, second))
    })
}

#[test]
fn write_waits_for_the_leader_and_its_nearest_majority() {
    let topology = example();
    let layout = GroupLayout { voters: topology.parent.clone(), leader: WASHINGTON };
    let latency = model(&topology.distances).mean_latency(&layout, &[writes(FRANKFURT, 1.0)]);
    assert!((latency.unwrap() - (0.091 + 0.031 + 0.002)).abs() < 1e-9);
    assert_eq!(model(&Distances::new(3)).mean_latency(&layout, &[]), None);
}

#[test]
fn leader_moves_for_a_lasting_gain_after_its_rest() {
    let distances = example().distances;
    let late = |second| vec![writes(if second < 1_000 { FRANKFURT } else { DALLAS }, 10.0)];
    assert_eq!(first_move(&distances, &seats(), FRANKFURT, |_| late(1_000)), Some((1, 600)));
    let (member, second) = first_move(&distances, &seats(), FRANKFURT, late).unwrap();
    assert!(member == 1 && (1_300..1_400).contains(&second), "{member} at {second}");
}

#[test]
fn leader_stays_for_a_small_a_brief_or_a_local_gain_and_when_idle() {
    let distances = example().distances;
    let stays = |demand: &dyn Fn(u64) -> Vec<Demand>| {
        first_move(&distances, &seats(), WASHINGTON, demand).is_none()
    };
    assert!(stays(&|_| vec![writes(DALLAS, 6.0), writes(WASHINGTON, 4.0)]));
    assert!(stays(&|second| vec![writes(
        if second % 400 < 200 { DALLAS } else { WASHINGTON },
        9.0
    )]));
    assert!(stays(&|second| vec![writes(DALLAS, if second < 10 { 9.0 } else { 0.0 })]));
    let mut local = Distances::new(3);
    let hop = Hop { round_trip: Duration::from_millis(3), bytes_per_second: None };
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        local.set(one, other, hop);
    }
    assert_eq!(first_move(&local, &seats(), 0, |_| vec![writes(1, 100.0)]), None);
}

#[test]
fn leader_leaves_a_narrow_link() {
    let mut distances = Distances::new(3);
    let hop = |limit| Hop { round_trip: Duration::from_millis(10), bytes_per_second: limit };
    distances.set(0, 1, hop(Some(1e4)));
    distances.set(0, 2, hop(Some(1e4)));
    distances.set(1, 2, hop(None));
    let demand = |_| vec![writes(0, 30.0), writes(1, 31.0), writes(2, 30.0)];
    assert_eq!(first_move(&distances, &seats(), 0, demand), Some((1, 600)));
}

#[test]
fn pin_comes_before_the_model_unless_its_member_is_not_ready() {
    let distances = example().distances;
    let mut seats = seats();
    let demand = |_| vec![writes(DALLAS, 10.0)];
    seats[FRANKFURT].preference = LeaderPreference::Prefer;
    assert_eq!(first_move(&distances, &seats, DALLAS, demand), Some((2, 10)));
    assert_eq!(first_move(&distances, &seats, FRANKFURT, demand), None);
    seats[FRANKFURT].is_ready = false;
    assert_eq!(first_move(&distances, &seats, DALLAS, demand), None);
    seats[DALLAS].preference = LeaderPreference::Avoid;
    assert_eq!(first_move(&distances, &seats, DALLAS, demand), Some((0, 10)));
}
