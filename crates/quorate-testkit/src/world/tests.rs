//! Runs are repeatable, contain what the documentation promises, and catch a lost replica.

use quorate::{BoxError, FrozenState, StateMachine};
use quorate_host::Waiter;
use quorate_raft::GroupId;
use quorate_vfs::Vfs;

use super::*;
use crate::Plan;

/// Counts the commands. On a disk, which loses nothing, it has the index of the last one.
pub(super) struct Count(u64, Option<u64>);

impl StateMachine for Count {
    type Answer = u64;

    fn try_apply_batch(
        &mut self,
        batch: &[(u64, &[u8])],
        answers: &mut Vec<u64>,
    ) -> Result<(), BoxError> {
        for (index, _) in batch {
            *self = Self(self.0 + 1, self.1.and(Some(*index)));
            answers.push(self.0);
        }
        Ok(())
    }

    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        let count = self.0;
        Ok(FrozenState::new(move |to| Ok(to.write_all(&count.to_le_bytes())?)))
    }

    fn restore_from(&mut self, index: u64, from: &mut dyn std::io::Read) -> Result<(), BoxError> {
        let mut count = [0; 8];
        from.read_exact(&mut count)?;
        *self = Self(u64::from_le_bytes(count), self.1.and(Some(index)));
        Ok(())
    }

    fn encode_answer(count: &u64) -> Result<Vec<u8>, BoxError> {
        Ok(count.to_le_bytes().to_vec())
    }

    fn decode_answer(bytes: &[u8]) -> Result<u64, BoxError> {
        Ok(u64::from_le_bytes(bytes.try_into()?))
    }

    fn applied_on_disk(&self) -> Option<u64> {
        self.1
    }
}

pub(super) struct Counting;

impl Test for Counting {
    type Machine = Count;

    fn machine(&self) -> Count {
        Count(0, None)
    }

    fn command(&self, _: &mut Random) -> Vec<u8> {
        Vec::new()
    }
}

pub(super) struct Storing;

impl Test for Storing {
    type Machine = Count;

    fn machine(&self) -> Count {
        Count(0, Some(0))
    }

    fn command(&self, _: &mut Random) -> Vec<u8> {
        Vec::new()
    }
}

fn story(seed: u64) -> Story {
    let (outcome, story) = run(&Counting, &Draft::new(&Plan::default(), seed));
    assert_eq!(outcome, Ok(()), "seed {seed}\n{story}");
    story
}

#[test]
fn a_seed_is_one_run() {
    assert_eq!(story(7).to_string(), story(7).to_string());
}

#[test]
fn operations_are_all_carried_out_however_long_they_take() {
    let plan = Plan { operations: 500, faults: 0, members: 3..=3, ..Plan::default() };
    let network = Network { delay: 200 * MS, ..Network::CALM };
    let draft = Draft { clients: 1, network, ..Draft::new(&plan, 7) };
    let mut world = World::new(&Counting, &draft);
    assert_eq!(world.run(), Ok(()), "{}", world.story);
    assert!(world.now > 60 * SECOND);
    assert!(world.proposals >= 500, "only {}", world.proposals);
}

#[test]
fn member_that_restarts_at_once_is_connected_again() {
    let plan = Plan { members: 2..=2, faults: 0, operations: 1, ..Plan::default() };
    for seed in 0..8 {
        let draft = Draft { network: Network::CALM, ..Draft::new(&plan, seed) };
        let mut world = World::new(&Counting, &draft);
        while world.advance(500 * MS).unwrap() {}
        world.crash(0, CrashStyle::LoseAll, world.now);
        while world.advance(600 * MS).unwrap() {}
        let other = world.members.last().unwrap().running.as_ref().unwrap();
        assert!(other.connected.contains_key(&0), "seed {seed}");
    }
}

#[test]
fn runs_have_leaders_crashes_and_snapshots() {
    let stories: Vec<Story> = (0..10).map(story).collect();
    for what in [
        "leads term 2",
        "loses power",
        "restores a snapshot",
        "is paused",
        "Replace is done",
        "Promote is done",
        "to open a session",
    ] {
        assert!(stories.iter().any(|story| story.tells(what)), "never: {what}");
    }
}

fn story_of_groups(seed: u64) -> Story {
    let plan = Plan { members: 2..=5, operations: 60, ..Plan::default() };
    let (outcome, story) = run(&Counting, &Draft::new(&plan, seed).with_groups(3));
    assert_eq!(outcome, Ok(()), "seed {seed}\n{story}");
    story
}

/// In the first two, a member that had deleted its replica tried to create it again.
#[test]
fn runs_with_groups_are_repeatable_and_have_moves_and_removals() {
    let stories: Vec<Story> = [4, 6, 45].map(story_of_groups).into();
    for what in ["Move to", "Discard at", "is Closed", "is to be removed", "AddLearner is done"] {
        assert!(stories.iter().any(|story| story.tells(what)), "never: {what}");
    }
    assert_eq!(stories.first().unwrap().to_string(), story_of_groups(4).to_string());
}

/// The planted fault deletes the log and the tombstone of a group's only voter, which then begins
/// the group again.
#[test]
fn group_that_answers_after_losing_its_log_is_found() {
    let plan = Plan { members: 1..=1, faults: 0, ..Plan::default() };
    let draft =
        Draft { groups: 1, snapshot_count: 1_000, network: Network::CALM, ..Draft::new(&plan, 0) };
    let mut world = World::new(&Counting, &draft);
    while world.judges.of(1).acknowledged() == 0 {
        world.step().unwrap();
    }
    let (done, is_done) = std::sync::mpsc::channel();
    let waiter = Waiter::Call(Box::new(move |outcome| done.send(outcome).unwrap()));
    world.members.first().unwrap().host().unwrap().remove_group(GroupId(1), waiter);
    world.after_event(0).unwrap();
    while is_done.try_recv().is_err() {
        world.step().unwrap();
    }
    world.crash(0, CrashStyle::LoseAll, world.now);
    let disk = &world.members.first().unwrap().disk;
    disk.remove("data/groups/1.removed".as_ref()).unwrap();
    let Breach { promise, evidence } = world.run().unwrap_err();
    assert!(matches!(promise, Promise::Durable | Promise::Linearizable), "{evidence}");
    assert!(evidence.starts_with("In group 1: "), "{evidence}");
}

/// Each seed loses a command without one check: of an unfilled replica (2), a failed leader's
/// report (4), the log behind a state (18), a second file (23), a forced member's replica (24), a
/// newer survivor (42), or a replica's id (12).
#[test]
fn disasters_lose_nothing_unannounced() {
    let plan = Plan { members: 2..=5, operations: 6, faults: 0, ..Plan::default() };
    let stories = [2, 4, 12, 18, 23, 24, 42].map(|seed| {
        let draft = Draft { groups: 1, network: Network::CALM, ..Draft::new(&plan, seed) };
        let (outcome, story) = run(&Counting, &draft);
        assert_eq!(outcome, Ok(()), "seed {seed}\n{story}");
        story
    });
    for what in [
        "is forced",
        "backup_stale: done",
        "Create to",
        "RollBack to data/simulated-backup: done",
        "remove_member",
    ] {
        assert!(stories.iter().any(|story| story.tells(what)), "never: {what}");
    }
}

/// A group moves to its rebuilding member alone, and a power cut follows a snapshot's rename.
#[test]
fn rebuilds_meet_moves_and_power_cuts() {
    let plan = Plan { members: 2..=5, operations: 40, ..Plan::default() };
    for seed in [164, 219, 297] {
        let (outcome, story) = run(&Counting, &Draft::new(&plan, seed).with_groups(2));
        assert_eq!(outcome, Ok(()), "seed {seed}\n{story}");
    }
}

/// A sole voter is cut off from its successor for so long that the successor is fenced.
#[test]
fn move_ends_after_the_new_replica_was_fenced() {
    let plan = Plan { members: 1..=5, operations: 40, faults: 6, ..Plan::default() };
    let (outcome, story) = run(&Counting, &Draft::new(&plan, 102).with_groups(2));
    assert_eq!(outcome, Ok(()), "{story}");
}

/// Without the fence, the members that return in these serve the old incarnation.
#[test]
fn members_that_return_from_a_recovery_are_fenced() {
    for seed in [34, 37] {
        assert!(disaster(&Counting, seed).tells("LostMajority to"), "seed {seed}");
    }
}

/// Each seed breaks a rule without one step: the copy of a failed replica, the trial, the return of
/// a displaced state, or the fixed name of an undo (6); the name after a repeated rollback, or the
/// release of a hold (16); the wait for peers after a start (21).
#[test]
fn rollbacks_keep_the_rules_of_a_recovery() {
    let stories = [6, 16, 21].map(|seed| disaster(&Storing, seed));
    for what in ["the state machines fail", "has a bug", "cancelled", "set-aside/group-1: done"] {
        assert!(stories.iter().any(|story| story.tells(what)), "never: {what}");
    }
    disaster(&Counting, 6);
}

fn disaster(test: &impl Test, seed: u64) -> Story {
    let plan = Plan { members: 1..=5, operations: 6, faults: 0, ..Plan::default() };
    let draft = Draft { groups: 1, network: Network::CALM, ..Draft::new(&plan, seed) };
    let (outcome, story) = run(test, &draft);
    assert_eq!(outcome, Ok(()), "seed {seed}\n{story}");
    story
}

/// A recovery may have happened meanwhile, so its groups wait for group 0.
#[test]
fn member_that_was_paused_for_long_is_fenced() {
    let plan = Plan { members: 2..=2, faults: 0, operations: 1, ..Plan::default() };
    let draft = Draft { groups: 1, network: Network::CALM, ..Draft::new(&plan, 0) };
    let mut world = World::new(&Counting, &draft);
    while !world.is_over() {
        world.step().unwrap();
    }
    let holders = world.operator.placement.groups.get(&1).unwrap();
    let at = *holders.first().unwrap();
    let is_fenced = |world: &World<'_, Counting>| {
        let member = world.members.get(at).unwrap();
        member.tell_time(world.now);
        let metrics = member.running.as_ref().unwrap().member.metrics();
        metrics.iter().any(|it| it.name == "quorate_groups_fenced" && it.value > 0.0)
    };
    assert!(!is_fenced(&world));
    world.crash(1 - at, CrashStyle::LoseAll, u64::MAX);
    world.now += 5 * SECOND;
    world.members.get_mut(at).unwrap().paused_until = world.now;
    assert!(is_fenced(&world), "before its first tick");
    let end = world.now + SECOND;
    while world.advance(end).unwrap() {}
    assert!(is_fenced(&world));
}
