//! Recoveries with broken links, lost logs and members of earlier releases.

use std::{cell::RefCell, rc::Rc};

use quorate::{BoxError, Recovery};

use super::{
    tests::{Counting, Storing},
    *,
};
use crate::{Plan, clients::Handle};

fn draft(seed: u64) -> Draft {
    let plan = Plan { members: 3..=5, operations: 6, faults: 0, ..Plan::default() };
    Draft { groups: 1, network: Network::CALM, ..Draft::new(&plan, seed) }
}

fn story(test: &impl Test, seed: u64) -> Story {
    let (outcome, story) = run(test, &draft(seed));
    assert_eq!(outcome, Ok(()), "seed {seed}\n{story}");
    story
}

/// If the caller goes by its own hearing, seed 74 replaces a group that runs. In seed 294, a member
/// that still hears the leader of group 0 misses the end of a hold.
#[test]
fn broken_links_fence_no_group_and_lose_no_command() {
    let stories = [8, 52, 74, 294].map(|seed| story(&Counting, seed));
    for what in ["leads it", "RollBack to data/simulated-backup: done"] {
        assert!(stories.iter().any(|story| story.tells(what)), "never: {what}");
    }
}

#[test]
fn state_that_has_lost_its_log_survives_a_rollback() {
    for seed in [9, 22, 35] {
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

/// Makes a call at member 1, and returns the text of its error.
fn call(
    world: &mut World<'_, Counting>,
    call: impl AsyncFnOnce(Handle<Counting>) -> Result<(), BoxError> + 'static,
) -> Result<(), String> {
    let outcome = Rc::new(RefCell::new(None));
    let slot = Rc::clone(&outcome);
    let running = world.members.first_mut().unwrap().running.as_mut().unwrap();
    let member = running.member.clone();
    running.calls.push(Box::pin(async move { _ = slot.replace(Some(call(member).await)) }));
    world.after_event(0).unwrap();
    let end = world.now + 60 * SECOND;
    while outcome.borrow().is_none() {
        assert!(world.advance(end).unwrap(), "{}", world.story);
    }
    outcome.take().unwrap().map_err(|error| error.to_string())
}

#[test]
fn group_is_recovered_whose_only_member_was_lost_before_its_upgrade() {
    const FILE: &str = "data/backup";
    let draft = Draft { members: 3, ..draft(0) };
    let mut world = World::new(&Counting, &draft);
    world.members.last_mut().unwrap().announces = Some(5);
    while !world.is_over() {
        world.step().unwrap();
    }
    world.is_in_disaster = true;
    let shift = |world: &mut World<'_, Counting>, to| {
        call(world, async move |it| {
            it.set_group_members(1, &[to]).await?;
            Ok(it.group_moved(1).await?)
        })
    };
    let shard = |it: &Handle<Counting>| -> Handle<Counting> { simulation::replica(it, 1).unwrap() };
    shift(&mut world, 1).unwrap();
    call(&mut world, async move |it| shard(&it).backup(FILE).await.map(drop)).unwrap();
    shift(&mut world, 3).unwrap();
    call(&mut world, async |it| Ok(it.try_transfer_leader(1).await?)).unwrap();
    world.crash(2, CrashStyle::LoseAll, u64::MAX);

    let recover = async |it: Handle<Counting>| Ok(it.recover(1, Recovery::RollBack, FILE).await?);
    let remove = async |it: Handle<Counting>| Ok(it.remove_member(3).await?);
    assert!(call(&mut world, recover).unwrap_err().contains("remove those that are lost"));
    assert!(call(&mut world, remove).unwrap_err().contains("set_group_members"));
    call(&mut world, async |it| Ok(it.set_group_members(1, &[1]).await?)).unwrap();
    // The first call may end before the member counts as down.
    call(&mut world, remove).or_else(|_| call(&mut world, remove)).unwrap();
    call(&mut world, recover).unwrap();
    call(&mut world, async move |it| Ok(simulation::read(&shard(&it), |_| ()).await?)).unwrap();
}
