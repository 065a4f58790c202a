//! Constraints first, then cost.

use std::time::Duration;

use super::{DALLAS, FACTORY, FRANKFURT, SHOP, WASHINGTON, example, writes};
use crate::locality::{DataApi, DataSpec, Demand, GroupLayout, Planner, Topology};

fn data(zones: &[usize], jurisdictions: &[&str]) -> DataSpec {
    let jurisdictions = jurisdictions.iter().map(ToString::to_string).collect();
    DataSpec { prefix: "/a/".into(), api: DataApi::Etcd, zones: zones.to_vec(), jurisdictions }
}

fn planner<'a>(topology: &'a Topology, data: &'a DataSpec, demand: &'a [Demand]) -> Planner<'a> {
    Planner { topology, data, demand, bytes: 1e6, sync: Duration::from_millis(2) }
}

#[test]
fn prefix_goes_to_the_site_that_uses_it_unless_a_constraint_forbids_that() {
    let topology = example();
    let demand = [writes(FACTORY, 50.0)];
    let choice = |data: DataSpec| {
        let assessment = planner(&topology, &data, &demand).owners(None, WASHINGTON);
        assessment.choice().map(|it| it.site)
    };
    assert_eq!(choice(data(&[], &[])), Some(Some(1)));
    assert_eq!(choice(data(&[SHOP], &[])), None);
    assert_eq!(choice(data(&[WASHINGTON, DALLAS, FRANKFURT], &[])), Some(None));
    // The parent has members in the US, and a copy of everything.
    assert_eq!(choice(data(&[], &["eu"])), None);
}

#[test]
fn prefix_that_two_places_use_goes_to_the_parent_and_an_idle_one_stays() {
    let topology = example();
    let data = data(&[], &[]);
    let owner = |demand: &[Demand]| {
        planner(&topology, &data, demand).owners(Some(0), WASHINGTON).choice().unwrap().site
    };
    assert_eq!(owner(&[writes(SHOP, 50.0), writes(FACTORY, 1.0)]), None);
    assert_eq!(owner(&[]), Some(0));
}

#[test]
fn silent_site_keeps_a_large_prefix() {
    let topology = example();
    let data = data(&[], &[]);
    let planner = Planner { bytes: 5e9, ..planner(&topology, &data, &[]) };
    let assessment = planner.owners(Some(0), WASHINGTON);
    assert_eq!((assessment.candidates[0].site, assessment.choice().unwrap().site), (None, Some(0)));
}

#[test]
fn replicas_are_spread_within_the_jurisdiction_and_led_near_the_clients() {
    let topology = example();
    let demand = [writes(FRANKFURT, 50.0)];
    let stores = [WASHINGTON, DALLAS, FRANKFURT, FRANKFURT, FACTORY];
    let present = GroupLayout { voters: vec![DALLAS, WASHINGTON, FRANKFURT], leader: DALLAS };
    let choice = |data: DataSpec, replicas| {
        let assessment =
            planner(&topology, &data, &demand).replicas(&stores, replicas, Some(present.clone()));
        assessment.choice().map(|it| (it.layout.voters.clone(), it.layout.leader))
    };
    assert_eq!(
        choice(data(&[], &["eu"]), 3),
        Some((vec![FRANKFURT, FRANKFURT, FACTORY], FRANKFURT))
    );
    assert_eq!(choice(data(&[], &["us"]), 3), None);
    let (voters, leader) = choice(data(&[], &[]), 3).unwrap();
    assert!(
        leader == FRANKFURT && voters.ends_with(&[FRANKFURT, FACTORY]) && voters[0] != FRANKFURT
    );
}

#[test]
fn only_the_nearest_of_many_zones_are_combined() {
    let places: Vec<_> = (0..30).map(|at| format!("{{name: p{at}}}")).collect();
    let link = |at| format!("{{between: [p{}, p{at}], round-trip-ms: 5}}", at - 1);
    let links: Vec<_> = (1..30).map(link).collect();
    let text =
        format!("places: [{}]\nlinks: [{}]\nparent: [p0]", places.join(","), links.join(","));
    let topology = Topology::parse(text.as_bytes()).unwrap();
    let data = data(&[], &[]);
    let stores: Vec<usize> = (0..30).collect();
    let assessment = planner(&topology, &data, &[writes(29, 1.0)]).replicas(&stores, 3, None);
    assert_eq!(
        (assessment.candidates.len(), assessment.choice().unwrap().layout.leader),
        (660, 29)
    );
}

#[test]
fn site_that_is_ruled_out_gets_no_prefix_and_keeps_its_own() {
    let topology = example();
    let data = data(&[], &[]);
    let demand = [writes(FACTORY, 50.0)];
    let owner = |present| {
        let assessment = planner(&topology, &data, &demand).owners(present, WASHINGTON);
        assessment.without_site(1, "read-only").choice().unwrap().site
    };
    assert_eq!([owner(None), owner(Some(1))], [None, Some(1)]);
}
