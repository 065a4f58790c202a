//! Random commands, elections, outages, restarts and retention; then every restore point is asked
//! for.

use quorate_etcd_kv::{Command, auth::AuthChange};
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_random::SplitMix64;
use quorate_test_support::cases;

use super::world::{IDLE_MS, START_MS, World};
use crate::{Error, Goal, Restore, expire};

const RETENTION_MS: u64 = 30_000;

/// Many of them fail.
fn command(dice: &mut SplitMix64, revision: i64) -> Command {
    let key = format!("k{}", dice.below(6));
    let lease = dice.one_of([0, 0, 1, 2]);
    let value = dice.draw().to_string().into();
    let nospace = pb::AlarmType::Nospace.into();
    match dice.below(16) {
        0 => Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 60, id: lease.max(1) }),
        1 => Command::LeaseRevoke(pb::LeaseRevokeRequest { id: lease }),
        2 => Command::Compaction(pb::CompactionRequest {
            revision: revision - lease,
            physical: false,
        }),
        3 => Command::Alarm(pb::AlarmRequest {
            action: dice.one_of([1, 2, 2, 2]),
            member_id: 1,
            alarm: nospace,
        }),
        4 if lease == 0 => AuthChange::RoleAdd(key).into(),
        4 => AuthChange::RoleDelete(key).into(),
        5 => Command::RaiseLevel(3),
        6 | 7 => Command::DeleteRange(pb::DeleteRangeRequest {
            key: key.into(),
            range_end: "k4".into(),
            prev_kv: false,
        }),
        _ => Command::Put(pb::PutRequest { key: key.into(), value, lease, ..Default::default() }),
    }
}

/// The index to which each time since `since_ms` is restored.
fn promised(world: &World, since_ms: u64) -> Vec<Option<u64>> {
    let catalog = world.catalog();
    let plan = |time_ms| Restore::plan(&*world.target, None, &catalog, Goal::Time(time_ms)).ok();
    (since_ms..world.now_ms)
        .step_by(1700)
        .map(|it| plan(it).map(|it| it.restore_point().index))
        .collect()
}

/// Returns the number of objects that the retention has removed.
fn run(world: &mut World, dice: &mut SplitMix64, has_restarts: bool) -> usize {
    let mut removed = 0;
    for _ in 0..300 {
        let number = dice.index(3);
        match dice.below(40) {
            0 => world.elect(number),
            1 if number != world.leader => world.members[number].0.is_cut_off ^= true,
            // A deposed leader goes on writing.
            2 if world.members[number].0.is_cut_off => drop(world.lead(number)),
            3 => world.target.objects().changes_left = Some(dice.below(4).cast_signed()),
            4..=6 => world.target.objects().changes_left = None,
            7 if has_restarts => {
                for (member, archiver) in world.members.iter_mut().skip(number) {
                    member.restart();
                    archiver.forget();
                }
            }
            8 | 9 if world.base().is_ok() => {
                let since_ms = world.now_ms - RETENTION_MS;
                let before = promised(world, since_ms);
                let history = world.catalog().history;
                removed += expire(&*world.target, &history, RETENTION_MS, 4 * IDLE_MS).unwrap_or(0);
                assert_eq!(promised(world, since_ms), before);
            }
            10..=12 => world.now_ms += dice.below(IDLE_MS),
            13..=21 => drop(world.round()),
            22 | 23 => {
                let (member, archiver) = &mut world.members[world.leader];
                let gaps = archiver.progress().gaps;
                super::world::at_once(archiver.inspect(member, world.now_ms)).unwrap();
                assert_eq!(archiver.progress().gaps, gaps, "nothing was lost");
            }
            _ => {
                world.commit(Some(&command(dice, world.revision())));
            }
        }
    }
    world.target.objects().changes_left = None;
    let _ = world.round();
    world.base().unwrap();
    removed
}

fn draw_limits(world: &mut World, seed: u64) {
    let dice = &mut SplitMix64::mixed(!seed);
    world.target.objects().page_names = Some(dice.one_of([3, 20, 1_000]));
    for (member, _) in &mut world.members {
        member.segment_bytes = dice.one_of([1, 200, usize::MAX]);
    }
}

fn check_revisions(world: &World, dice: &mut SplitMix64) {
    let stretches = world.catalog().stretches();
    let log = world.log.borrow();
    for revision in (0..=world.revision() + 1).filter(|_| dice.one_in(4)) {
        let mut ranges = stretches.iter().filter(|it| it.is_restorable);
        let range = ranges.rfind(|it| (it.from.revision..=it.to.revision).contains(&revision));
        match (world.restore(Goal::Revision(revision)), range) {
            (Ok(restore_point), Some(range)) => {
                let last = log.iter().rposition(|it| it.state.revision() == revision).unwrap();
                assert_eq!(
                    (restore_point.revision, restore_point.index),
                    (revision, range.to.index.min(last as u64))
                );
            }
            (Err(Error::NotCovered), None) => {}
            other => panic!("revision {revision}: {other:?}"),
        }
    }
}

fn check_times(world: &World, dice: &mut SplitMix64) {
    let stretches = world.catalog().stretches();
    let log = world.log.borrow();
    for time_ms in (0..20).map(|_| dice.between(START_MS, world.now_ms)) {
        let mut ranges = stretches.iter().filter(|it| it.is_restorable);
        let is_covered = ranges.any(|it| (it.from.time_ms..=it.to.time_ms).contains(&time_ms));
        match world.restore(Goal::Time(time_ms)) {
            Ok(restore_point) if is_covered => {
                let then = log.iter().rfind(|it| it.time_ms <= time_ms).unwrap();
                assert_eq!(restore_point.revision, then.state.revision(), "time {time_ms}");
            }
            Err(Error::NotCovered) if !is_covered => {}
            other => panic!("time {time_ms}: {other:?}"),
        }
    }
}

#[test]
fn every_listed_restore_point_is_restored_exactly_and_no_other() {
    let mut gaps = 0;
    let mut removed = 0;
    for seed in 0..cases(8, 24) {
        println!("seed {seed}");
        let mut world = World::begun();
        let dice = &mut SplitMix64::mixed(seed);
        let has_restarts = seed % 2 == 1;
        draw_limits(&mut world, seed);
        removed += run(&mut world, dice, has_restarts);
        assert_eq!(world.target.names("histories/").len(), 1);
        let stretches = world.stretches();
        assert!(has_restarts || stretches.len() == 1, "{stretches:?}");
        gaps += stretches.len() / 2;
        assert_eq!(world.restore(Goal::Latest).unwrap().revision, world.revision());
        check_revisions(&world, dice);
        check_times(&world, dice);
    }
    assert!(gaps > 0 && removed > 0, "{gaps} gaps, {removed} removed");
}
