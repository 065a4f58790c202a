//! Tests of the file, the leader's rule and the planner.

mod leader;
mod planner;
mod topology;

use crate::locality::{Demand, Topology};

const EXAMPLE: &str = include_str!("../../../../../../../docs/topologies/three-regions.yaml");
const WASHINGTON: usize = 0;
const DALLAS: usize = 1;
const FRANKFURT: usize = 2;
const SHOP: usize = 3;
const FACTORY: usize = 4;

fn example() -> Topology {
    Topology::parse(EXAMPLE.as_bytes()).unwrap()
}

fn writes(place: usize, writes: f64) -> Demand {
    Demand { place, writes, written_bytes: 100.0 * writes, ..Demand::default() }
}
