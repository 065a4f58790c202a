//! Recoveries with broken links, lost logs and members of earlier releases.

use super::{
    tests::{Counting, Storing},
    *,
};
use crate::Plan;

fn draft(seed: u64) -> Draft {
    let plan = Plan { members: 3..=5, operations: 6, faults: 0, ..Plan::default() };
    Draft { groups: 1, network: Network::CALM, ..Draft::new(&plan, seed) }
}

/// The first seeds whose disaster is the one of `remainder` and `modulus`.
fn seeds(remainder: u64, modulus: u64, count: usize) -> impl Iterator<Item = u64> {
    let is_other = |seed: &u64| seed % 5 == 1 || seed % 7 == 5;
    (0..).map(move |it| it * modulus + remainder).filter(move |it| !is_other(it)).take(count)
}

fn story(test: &impl Test, seed: u64) -> Story {
    let (outcome, story) = run(test, &draft(seed));
    assert_eq!(outcome, Ok(()), "seed {seed}\n{story}");
    story
}

#[test]
fn broken_links_fence_no_group_and_lose_no_command() {
    let stories: Vec<_> = seeds(8, 11, 3).map(|seed| story(&Counting, seed)).collect();
    for what in ["leads it", "RollBack to data/simulated-backup: done"] {
        assert!(stories.iter().any(|story| story.tells(what)), "never: {what}");
    }
}

#[test]
fn state_that_has_lost_its_log_survives_a_rollback() {
    for seed in seeds(9, 13, 3) {
        assert!(story(&Storing, seed).tells("move its files away"), "seed {seed}");
    }
}

/// No member proposes what release 0.5.0 cannot read, since its leader would refuse that.
#[test]
fn recoveries_go_on_beside_a_member_of_the_last_release() {
    for seed in [6, 34] {
        let draft = draft(seed);
        let mut world = World::new(&Storing, &draft);
        world.members.iter_mut().for_each(|it| it.announces = Some(6));
        assert_eq!(world.run(), Ok(()), "seed {seed}\n{}", world.story);
        assert!(world.story.tells("to data/simulated-backup: done"), "seed {seed}");
    }
}
