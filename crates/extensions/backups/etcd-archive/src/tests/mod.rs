//! Archives of a simulated cluster, and their restores.

mod ancestry;
mod compression;
mod copies;
mod descriptions;
mod entry_times;
mod forks;
mod inspect;
mod operator_model;
mod recorded;
mod removal;
mod replay;
mod restore_points;
mod seeded;
mod starts;
mod successors;
mod timeline_state;
mod timelines;
mod verify;
mod world;

pub(crate) use self::world::MemoryTarget;

use std::{path::Path, sync::Arc};

use quorate_age::{BackupIdentities, BackupKeyPair, BackupKeySuite, BackupRecipients};
use quorate_archive_target::{Directory, Target};
use quorate_etcd_disk::backup::Provenance;

use self::world::{IDLE_MS, World, restored};
use crate::{Archiver, Catalog, Error, Goal, SEGMENT_BYTES, expire, histories, write_base};

const DAY_MS: u64 = 86_400_000;

fn revision_at(world: &World, goal: Goal) -> i64 {
    world.restore(goal).unwrap().revision
}

fn expire_older(world: &World, retention_ms: u64) -> Result<usize, Error> {
    expire(&*world.target, world.catalog().history(), retention_ms, 4 * IDLE_MS)
}

/// Changes an object; `None` removes it.
type Damage = fn(Vec<u8>) -> Option<Vec<u8>>;

const DAMAGES: [Damage; 4] = [
    |_| None,
    |_| Some(Vec::new()),
    |whole| Some(whole[..whole.len() - 1].to_vec()),
    |mut whole| {
        whole[40] ^= 1;
        Some(whole)
    },
];

fn damage(world: &World, name: &str, how: Damage) {
    let objects = &mut world.target.objects().by_name;
    let damaged = how(objects.remove(name).unwrap().to_vec());
    objects.extend(damaged.map(|it| (name.to_owned(), it.into())));
}

#[test]
fn overflowing_feed_leaves_a_gap_that_no_restore_crosses() {
    let mut world = World::begun();
    world.archive_put();
    for _ in 0..20 {
        world.put(vec![0; 64 << 10]);
    }
    let within_ms = world.now_ms;
    assert!(matches!(world.round(), Err(Error::Origin(_))));
    world.round().unwrap();
    world.archive_put();
    assert!(world.members[0].1.is_after_gap() && world.members[0].1.progress().gaps == 1);
    assert_eq!(world.stretches(), [(true, 1, 2), (false, 2, 23)]);
    assert!(matches!(world.restore(Goal::Latest), Err(Error::EndsInGap)));
    world.base().unwrap();
    world.archive_put();
    assert!(!world.members[0].1.is_after_gap());
    assert_eq!(world.stretches(), [(true, 1, 2), (false, 2, 23), (true, 23, 24)]);
    for goal in [Goal::Revision(3), Goal::Revision(22), Goal::Time(within_ms), Goal::Revision(25)] {
        assert!(matches!(world.restore(goal), Err(Error::NotCovered)), "{goal:?}");
    }
    assert_eq!([Goal::Revision(2), Goal::Latest].map(|it| revision_at(&world, it)), [2, 24]);
}

#[test]
fn follower_fills_what_the_new_leader_has_lost() {
    let mut world = World::begun();
    world.put("not archived");
    world.members[0].0.is_cut_off = true;
    world.members[1].0.restart();
    world.elect(1);
    // The deposed leader's late segment overlaps the follower's.
    assert!(world.lead(0).is_err());
    world.archive_put();
    assert_eq!(world.target.names("/changes/").len(), 4);
    assert_eq!(world.stretches(), [(true, 1, 3)]);
    assert_eq!([2, 3].map(|it| revision_at(&world, Goal::Revision(it))), [2, 3]);
}

#[test]
fn idle_cluster_extends_its_range_only_with_a_quorum() {
    let mut world = World::begun();
    world.now_ms += IDLE_MS;
    world.round().unwrap();
    assert_eq!(revision_at(&world, Goal::Time(world.now_ms)), 1);
    world.members[0].0.is_cut_off = true;
    world.put("through another leader");
    world.now_ms += IDLE_MS;
    assert!(world.round().is_err());
    assert!(matches!(world.restore(Goal::Time(world.now_ms)), Err(Error::NotCovered)));
}

#[test]
fn long_backlog_is_cut_into_segments() {
    let mut world = World::begun();
    world.members[0].0.widen_feed(2 * SEGMENT_BYTES);
    for _ in 0..5 {
        world.put(vec![0; SEGMENT_BYTES / 4]);
    }
    world.round().unwrap();
    assert_eq!(world.target.names("/changes/").len(), 3);
    assert_eq!(revision_at(&world, Goal::Latest), 6);
}

#[test]
fn damaged_segment_stops_only_the_restores_that_need_it() {
    for how in DAMAGES {
        let mut world = World::begun();
        world.archive_puts(3);
        world.base().unwrap();
        world.archive_put();
        let catalog = world.catalog();
        damage(&world, &world.target.names("/changes/")[2], how);
        for revision in [3, 2, 4, 5] {
            let result = restored(&*world.target, &catalog, Goal::Revision(revision), None);
            match result.map(|(_, state)| state.revision()) {
                Err(Error::Unreadable { revision: 2, .. }) if revision == 3 => {}
                Ok(reached) if reached == revision && revision != 3 => {}
                other => panic!("{revision}: {other:?}"),
            }
        }
    }
}

#[test]
fn missing_segment_is_listed_as_a_gap() {
    let mut world = World::begun();
    world.archive_puts(3);
    damage(&world, &world.target.names("/changes/")[2], |_| None);
    assert_eq!(world.stretches(), [(true, 1, 2), (false, 2, 4)]);
}

#[test]
fn object_under_another_name_or_of_a_later_format_is_refused() {
    let mut world = World::begun();
    world.archive_puts(2);
    let names = world.target.names("/changes/");
    world.target.put(&names[2], world.target.get(&names[1]).unwrap().unwrap()).unwrap();
    assert!(matches!(world.restore(Goal::Latest), Err(Error::Unreadable { revision: 2, .. })));
    damage(&world, &names[2], |whole| Some([&whole[..8], &[3], b"any"].concat()));
    assert!(matches!(world.restore(Goal::Latest), Err(Error::Version { version: 3, .. })));
}

#[test]
fn damaged_base_is_replaced_by_the_one_before_and_stops_the_retention() {
    for how in DAMAGES {
        let mut world = World::begun();
        world.archive_put();
        world.base().unwrap();
        world.archive_puts(9);
        let parts = world.target.names("/parts/");
        damage(&world, parts.last().unwrap(), how);
        assert!(expire_older(&world, 1000).unwrap_err().is_damage());
        assert_eq!(revision_at(&world, Goal::Latest), 11);
        damage(&world, &parts[0], how);
        assert!(world.restore(Goal::Latest).unwrap_err().is_damage());
    }
}

#[test]
fn base_that_fails_leaves_no_parts() {
    let world = World::begun();
    let before = world.target.names("");
    let state = world.log.borrow()[1].state.clone();
    world.target.objects().refused = Some("-000001");
    let written =
        write_base((&*world.target, "other"), None, (state, Provenance::default()), (0, 0));
    assert!(matches!(written, Err(Error::Target(_))));
    assert_eq!(world.target.names(""), before);
}

#[test]
fn no_object_is_overwritten_when_the_description_changes() {
    let mut world = World::begun();
    world.base().unwrap();
    world.target.objects().is_write_once = true;
    for keys in [10, 100, 1000, 10_000] {
        for (member, _) in &mut world.members {
            member.census.keys = Some(keys);
            member.census.label.token = if keys == 10 { "prod".into() } else { String::new() };
        }
        world.archive_puts(1);
        let lineage = crate::HistoryRecord::read(&*world.target, world.catalog().history());
        let lineage = lineage.unwrap().unwrap();
        assert_eq!((lineage.keys, &*lineage.label().token), (keys, "prod"));
    }
    assert_eq!(world.target.names("/lineages/").len(), 2);
}

#[test]
fn history_with_a_damaged_end_or_without_its_marker_is_begun_anew() {
    let mut world = World::begun();
    world.archive_put();
    damage(&world, &world.target.names("/changes/")[1], DAMAGES[3]);
    world.members[0].1.forget();
    world.elect(1);
    world.base().unwrap();
    assert_eq!(world.target.names("histories/").len(), 2);
    world.target.objects().by_name.clear();
    let (member, archiver) = &mut world.members[1];
    archiver.confirm(member).unwrap();
    world.base().unwrap();
    world.archive_put();
    assert_eq!(world.stretches(), [(true, 2, 3)]);
}

#[test]
fn other_cluster_on_the_target_gets_a_history_of_its_own() {
    // Another cluster, a restored one, and copies of the directories that are behind or level.
    for (cluster_id, directory, puts) in [(8, 1, 2), (7, 2, 2), (7, 1, 1), (7, 1, 2)] {
        let mut first = World::begun();
        first.archive_puts(2);
        let mut second = World::new(Arc::clone(&first.target), None, 1);
        for (member, _) in &mut second.members {
            (member.cluster_id, member.directory) = (cluster_id, directory);
        }
        for _ in 0..puts {
            second.put("other");
        }
        second.base().unwrap();
        for world in [&mut first, &mut second] {
            world.elect(1);
            let revision = world.archive_put();
            assert_eq!(revision_at(world, Goal::Latest), revision);
        }
        assert_eq!(first.target.names("histories/").len(), 2);
        expire_older(&second, 1).unwrap();
        assert_eq!(first.stretches(), [(true, 1, 4)]);
    }
}

#[test]
fn member_looks_for_its_history_among_the_newest_of_its_id() {
    let mut first = World::begun();
    for twin in 1..=16 {
        first.elect(1);
        first.round().unwrap();
        assert_eq!(first.stretches(), [(true, 1, 1)]);
        let mut other = World::new(Arc::clone(&first.target), None, twin);
        other.members[0].0.directory += u64::from(twin);
        other.round().unwrap();
    }
    first.elect(1);
    first.round().unwrap();
    assert_eq!(first.target.names("histories/").len(), 18);
}

#[test]
fn segment_of_another_cluster_is_not_replayed() {
    let mut first = World::begun();
    let mut second = World::begun();
    second.first_id += 1000;
    for world in [&mut first, &mut second] {
        world.archive_puts(2);
    }
    let name = &second.target.names("/changes/")[2];
    first.target.put(name, second.target.get(name).unwrap().unwrap()).unwrap();
    assert!(matches!(first.restore(Goal::Latest), Err(Error::Mismatch { revision: 2, .. })));
}

#[test]
fn clock_that_jumps_ahead_expires_nothing_and_misdates_nothing_later() {
    let mut world = World::begun();
    world.archive_put();
    world.base().unwrap();
    let before_ms = world.now_ms;
    world.now_ms += 365 * DAY_MS;
    world.archive_put();
    world.base().unwrap();
    assert_eq!(expire_older(&world, DAY_MS).unwrap(), 0);
    world.now_ms -= 365 * DAY_MS;
    for _ in 0..2 {
        world.now_ms += IDLE_MS;
        world.round().unwrap();
    }
    let idle_ms = world.now_ms - 1;
    let times: Vec<_> = (0..9).map(|_| (world.archive_put(), world.now_ms)).collect();
    for (revision, time_ms) in times.into_iter().chain([(2, before_ms), (3, idle_ms)]) {
        assert_eq!(revision_at(&world, Goal::Time(time_ms)), revision);
    }
    world.base().unwrap();
    world.archive_puts(9);
    expire_older(&world, 1000).unwrap();
    assert_eq!(world.stretches(), [(true, 12, 21)]);
}

#[test]
fn time_that_a_clock_showed_twice_is_refused() {
    let mut world = World::begun();
    let once_ms = world.now_ms;
    for _ in 0..10 {
        world.now_ms += IDLE_MS;
        world.archive_put();
    }
    world.now_ms -= 4 * IDLE_MS;
    world.archive_puts(3);
    let twice = world.restore(Goal::Time(world.now_ms));
    assert!(matches!(twice, Err(Error::TimeRepeats { first: 7, last: 13 })), "{twice:?}");
    assert_eq!(
        [Goal::Time(once_ms), Goal::Revision(13)].map(|it| revision_at(&world, it)),
        [1, 13]
    );
}

#[test]
fn leaders_clock_that_is_a_little_behind_repeats_no_time() {
    let mut world = World::begun();
    world.archive_puts(9);
    world.now_ms -= 1000;
    let time_ms = world.now_ms + 400;
    world.elect(1);
    world.archive_puts(9);
    assert_eq!(revision_at(&world, Goal::Time(time_ms)), 7);
}

#[test]
fn encrypted_archive_is_continued_without_its_key_and_restored_only_with_it() {
    let [own, other] = [(); 2].map(|()| BackupKeyPair::generate(BackupKeySuite::Hybrid).unwrap());
    let mut world =
        World::new(Arc::default(), Some(BackupRecipients::parse(&own.public).unwrap()), 0);
    world.put("a secret");
    world.base().unwrap();
    world.put("a secret");
    world.elect(1);
    world.archive_put();
    assert_eq!(world.stretches(), [(true, 2, 4)]);
    assert!(
        world.target.objects().by_name.values().all(|it| !it.windows(6).any(|it| it == b"secret"))
    );
    let with = |pair: &BackupKeyPair| {
        world.restore_with(Goal::Latest, Some(&BackupIdentities::parse(&pair.private).unwrap()))
    };
    assert!(matches!(world.restore(Goal::Latest), Err(Error::Encrypted(_))));
    assert!(matches!(with(&other), Err(Error::Cipher { .. })));
    assert_eq!(with(&own).unwrap().revision, 4);
}

#[test]
fn member_without_the_public_key_adds_nothing_to_an_encrypted_history() {
    let pair = BackupKeyPair::generate(BackupKeySuite::Hybrid).unwrap();
    let mut world =
        World::new(Arc::default(), Some(BackupRecipients::parse(&pair.public).unwrap()), 0);
    world.base().unwrap();
    world.members[1].1 = Archiver::new(Arc::clone(&world.target) as _, None);
    world.put("a secret");
    let before = world.target.names("");
    let (member, plain) = &mut world.members[1];
    assert!(matches!(world::at_once(plain.fill(member)), Err(Error::WouldExpose(_))));
    assert!(matches!(world.lead(1), Err(Error::WouldExpose(_))));
    world.members[1].0.restart();
    assert!(matches!(world.lead(1), Err(Error::WouldExpose(_))));
    assert_eq!(world.target.names(""), before);
}

#[test]
fn restored_cluster_begins_no_plain_history_beside_its_encrypted_source() {
    let pair = BackupKeyPair::generate(BackupKeySuite::Hybrid).unwrap();
    let mut source =
        World::new(Arc::default(), Some(BackupRecipients::parse(&pair.public).unwrap()), 0);
    source.base().unwrap();
    let history = histories(&*source.target).unwrap().remove(0);
    let own = || Arc::clone(&source.target);
    // The same cluster bootstrapped anew, a restored one, one elsewhere, and a stranger.
    for (target, cluster_id, is_restored, is_refused) in [
        (own(), 7, false, true),
        (own(), 8, true, true),
        (Arc::default(), 8, true, false),
        (own(), 9, false, false),
    ] {
        let mut world = World::new(target, None, 100);
        (world.members[0].0.cluster_id, world.members[0].0.directory) = (cluster_id, 2);
        let note = crate::RestoreNote { history: history.clone(), ..<_>::default() };
        world.members[0].0.census.restored = is_restored.then_some(note);
        assert_eq!(matches!(world.lead(0), Err(Error::WouldExpose(_))), is_refused);
    }
}

#[test]
fn follower_that_encrypts_does_not_count_a_plain_end() {
    let pair = BackupKeyPair::generate(BackupKeySuite::Hybrid).unwrap();
    let mut world = World::begun();
    let recipients = BackupRecipients::parse(&pair.public).unwrap();
    world.members[1].1 = Archiver::new(Arc::clone(&world.target) as _, Some(recipients.into()));
    let ends = |world: &World| world.members[1].1.ends(&world.members[1].0).unwrap().len();
    assert_eq!(ends(&world), 0);
    world.elect(1);
    world.archive_put();
    assert_eq!(ends(&world), 1);
}

#[test]
fn base_after_the_clock_was_set_back_is_the_newest() {
    let mut world = World::begun();
    world.now_ms -= DAY_MS;
    world.base().unwrap();
    assert_eq!(world.members[0].1.base().unwrap().time_ms, world.now_ms);
}

/// `hashes` has what the cluster answered to `HashKV` at each revision.
#[test]
fn archive_of_format_1_is_restored() {
    let home = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/v1");
    let target = Directory::new(home.join("archive"));
    let catalog = Catalog::read(&target, &histories(&target).unwrap()[0]).unwrap();
    let hash = |revision| {
        let (_, state) = restored(&target, &catalog, Goal::Revision(revision), None).unwrap();
        format!("{} {revision}", state.hash_kv(0).unwrap().hash)
    };
    let recorded = std::fs::read_to_string(home.join("hashes")).unwrap();
    assert_eq!((2..=6).map(hash).collect::<Vec<_>>(), recorded.lines().collect::<Vec<_>>());
    let (_, state) = restored(&target, &catalog, Goal::Latest, None).unwrap();
    assert!(state.auth().is_enabled() && state.leases().unwrap().len() == 1);
}
