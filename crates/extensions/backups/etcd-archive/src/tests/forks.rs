//! Copies of a cluster on its target, and the revisions of restored clusters.

use std::sync::Arc;

use bytes::Bytes;

use quorate_etcd_kv::Timeline;

use super::{
    expire_older, revision_at,
    world::{IDLE_MS, World, at_once, restored},
};
use crate::{
    Catalog, DirectoryIncarnation, Goal, HistoryRecord, Parent, REVISION_STEP, RestoreNote,
    copies::{self, CopyWriter, FullCopy},
    histories,
    lineage::timeline_of,
    retention_record::{Mark, RetentionRecord, Scan},
};

/// A cluster at the same position as the original, which has revision 3.
fn copy_of(original: &World) -> World {
    let mut copy = World::new(Arc::clone(&original.target), None, 1);
    let own_ids = std::mem::take(&mut copy.first_id);
    for _ in 0..2 {
        copy.put("value");
    }
    (copy.first_id, copy.now_ms) = (own_ids, original.now_ms);
    copy
}

/// Its directories have the creation stamp 0, and it has archived revision 3.
fn original() -> World {
    let mut world = World::new(Arc::default(), None, 0);
    set_creation_stamp(&mut world, 0);
    world.base().unwrap();
    world.archive_puts(2);
    world
}

fn set_creation_stamp(world: &mut World, creation_stamp: u64) {
    for (id, (member, _)) in (0..).zip(&mut world.members) {
        member.writer.directory =
            Some(DirectoryIncarnation { id, creation_stamp, host: 0, address: 0, is_alone: false });
    }
}

/// Puts the cluster on the timeline with this nonce, or with 0 on none.
fn set_timeline(world: &World, nonce: u64) {
    let timeline = (nonce > 0).then(|| Timeline::begin(None, 7, "", nonce));
    *world.members[0].0.timeline.lock().unwrap() = timeline;
}

/// The nonce of the timeline that the cluster's history names.
fn named_nonce(world: &World) -> Option<u64> {
    timeline_of(&*world.target, &history(world)).unwrap().map(|it| it.id.nonce)
}

fn history(world: &World) -> String {
    world.catalog().history
}

fn lineage(world: &World) -> HistoryRecord {
    HistoryRecord::read(&*world.target, &history(world)).unwrap().unwrap()
}

fn forked_from(history: &str, revision: i64) -> Parent {
    Parent { history: history.to_owned(), revision, is_restore: false }
}

fn objects_of(world: &World, history: &str) -> Vec<(String, Bytes)> {
    let all = world.target.objects().by_name.clone();
    all.into_iter().filter(|(name, _)| name.contains(history)).collect()
}

/// The copy runs with a short retention, and both clusters go on restoring their own states.
fn assert_copy_leaves_no_trace(original: &mut World, copy: &mut World) {
    let parent = history(original);
    let before = objects_of(original, &parent);
    for _ in 0..2 {
        copy.base().unwrap();
        copy.archive_puts(3);
    }
    assert!(expire_older(copy, 1).unwrap() > 0);
    assert_eq!(objects_of(original, &parent), before);
    assert_eq!(lineage(copy).parent, Some(forked_from(&parent, 3)));
    let revision = original.archive_put();
    assert_eq!((history(original), original.stretches()), (parent, vec![(true, 1, revision)]));
    assert_eq!([&*original, copy].map(|it| revision_at(it, Goal::Latest)), [revision, 9]);
}

#[test]
fn copy_that_finds_its_term_claimed_begins_a_child() {
    let mut original = original();
    let mut copy = copy_of(&original);
    original.elect(0);
    original.round().unwrap();
    copy.elect(0);
    assert_copy_leaves_no_trace(&mut original, &mut copy);
}

#[test]
fn copied_files_begin_a_child_while_the_original_is_down() {
    for (leader, has_gap) in [(0, false), (0, true), (2, false)] {
        let mut original = original();
        for (member, archiver) in &mut original.members[1..] {
            at_once(archiver.register(member)).unwrap();
        }
        let mut copy = copy_of(&original);
        set_creation_stamp(&mut copy, 1);
        copy.elect(leader);
        if has_gap {
            copy.members[leader].0.restart();
        }
        assert_copy_leaves_no_trace(&mut original, &mut copy);
    }
}

#[test]
fn later_changes_of_the_original_hide_no_loss_of_its_copy() {
    let scan = |retention_record: &mut RetentionRecord, world: &World| {
        let (present, former) = retention_record.histories.split_last().unwrap();
        let histories = (present.name.as_str(), former);
        let forever = (u64::MAX, IDLE_MS);
        let (keys, _) = Scan::of_keys(&*world.target, histories, &[], forever, false).unwrap();
        retention_record.compare(&keys, &Scan::default());
        (
            retention_record.keys.promised.last().unwrap().to.revision,
            retention_record.keys.lost.len(),
        )
    };
    let mut original = original();
    let mut retention_record = RetentionRecord::default();
    retention_record.enter(&history(&original), Mark::default());
    assert_eq!(scan(&mut retention_record, &original), (3, 0));
    let mut copy = copy_of(&original);
    set_creation_stamp(&mut copy, 1);
    copy.elect(0);
    copy.base().unwrap();
    copy.archive_puts(2);
    original.archive_puts(9);
    retention_record.enter(&history(&copy), Mark::default());
    assert_eq!(scan(&mut retention_record, &copy), (5, 0));
    let bases = format!("{}/bases/", history(&copy));
    copy.target.objects().by_name.retain(|name, _| !name.starts_with(&bases));
    assert_eq!(scan(&mut retention_record, &copy), (5, 1));
}

#[test]
fn restore_below_a_full_copy_is_told_the_bump_that_passes_it() {
    let target = &*original().target;
    let advice = |bump| {
        let note = RestoreNote { revision: 2, bump, ..RestoreNote::default() };
        note.raise_above_copies(&[target]).unwrap().map(|it| it.bump)
    };
    assert_eq!(advice(REVISION_STEP), None);
    let facts = FullCopy { revision: 1_000_000_005, ..FullCopy::default() };
    CopyWriter::begin(target, copies::new_name(0, 1, 0), false).finish(facts).unwrap();
    assert_eq!([1, 2].map(|steps| advice(steps * REVISION_STEP)), [Some(2 * REVISION_STEP), None]);
}

#[test]
fn moved_cluster_stays_in_its_child_whichever_member_leads() {
    let mut world = original();
    let parent = history(&world);
    set_creation_stamp(&mut world, 1);
    world.now_ms -= 10 * IDLE_MS;
    world.elect(0);
    world.base().unwrap();
    for leader in [1, 2, 0] {
        world.elect(leader);
        world.archive_put();
    }
    assert_eq!(histories(&*world.target).unwrap(), [parent, history(&world)]);
    assert_eq!(world.stretches(), [(true, 3, 6)]);
}

#[test]
fn leader_whose_claim_is_overtaken_marks_the_fork() {
    let mut original = original();
    let parent = history(&original);
    let mut clone = copy_of(&original);
    clone.elect(0);
    clone.archive_puts(2);
    assert_eq!(history(&clone), parent, "it looks like a restart");
    for world in [&mut original, &mut clone] {
        world.archive_put();
        world.base().unwrap();
        assert_eq!(lineage(world).parent, Some(forked_from(&parent, 3)));
    }
    let catalog = Catalog::read(&*original.target, &parent).unwrap();
    let (restore_point, _) = restored(&*original.target, &catalog, Goal::Latest, None).unwrap();
    assert_eq!(
        (catalog.is_forked(), catalog.stretches().len(), restore_point.revision),
        (true, 1, 3)
    );
    for world in [&mut original, &mut clone] {
        world.elect(1);
        let revision = world.archive_put();
        assert_eq!(revision_at(world, Goal::Latest), revision);
    }
    assert_eq!(original.target.names("histories/").len(), 3);
}

#[test]
fn inspection_marks_the_fork_of_a_writer_without_a_claim() {
    let mut original = original();
    let parent = history(&original);
    let mut clone = copy_of(&original);
    clone.put("the clone's");
    let (member, archiver) = &mut clone.members[1];
    at_once(archiver.fill(member)).unwrap();
    original.archive_puts(2);
    let (member, archiver) = &mut original.members[0];
    at_once(archiver.inspect(member, original.now_ms)).unwrap();
    assert_eq!(lineage(&original).parent, Some(forked_from(&parent, 3)));
    let stretches = Catalog::read(&*original.target, &parent).unwrap().stretches();
    assert_eq!(stretches.iter().map(|it| it.to.revision).collect::<Vec<_>>(), [3]);
}

#[test]
fn deposed_leader_takes_its_successor_for_no_copy() {
    let mut world = original();
    world.members[0].0.is_cut_off = true;
    world.elect(1);
    world.archive_put();
    world.members[0].0.is_cut_off = false;
    world.members[0].0.follow();
    world.lead(0).unwrap();
    assert_eq!(world.members[0].1.history(), None);
    assert!(!world.catalog().is_forked() && world.target.names("histories/").len() == 1);
}

#[test]
fn original_prefers_its_promised_history_to_the_child_of_an_idle_copy() {
    let mut original = original();
    let own = history(&original);
    let mut copy = copy_of(&original);
    copy.base().unwrap();
    assert_ne!(history(&copy), own);
    for (member, _) in &mut original.members {
        member.writer.promised = Some(own.clone());
    }
    original.elect(1);
    original.archive_put();
    assert_eq!(history(&original), own);
}

#[test]
fn lineage_follows_the_members_at_once_and_the_keys_at_inspections() {
    let mut world = original();
    for (keys, recorded) in [(10, 10), (15, 10), (30, 30), (1, 30)] {
        let census = &mut world.members[0].0.census;
        (census.members, census.keys) = (vec!["a".into(), format!("b{keys}")], Some(keys));
        world.round().unwrap();
        assert_eq!(
            lineage(&world).to_string(),
            format!("members a, b{keys}; {recorded} keys when last counted")
        );
    }
    let (member, archiver) = &mut world.members[0];
    at_once(archiver.inspect(member, world.now_ms)).unwrap();
    world.round().unwrap();
    assert_eq!(lineage(&world).to_string(), "members a, b1; 1 key when last counted");
}

#[test]
fn each_restore_rises_above_the_last_and_a_late_host_joins_it() {
    let source = original();
    let note =
        RestoreNote { history: history(&source), revision: 2, bootstrap_id: 9, ..<_>::default() };
    let bump = |note: &RestoreNote, member| note.raise(&[&*source.target], member).unwrap().bump;
    for (twin, expected) in [(1, REVISION_STEP), (2, 2 * REVISION_STEP)] {
        assert_eq!([1, 2, 3].map(|member| bump(&note, member)), [expected; 3]);
        let mut cluster = World::new(Arc::clone(&source.target), None, twin);
        let member = &mut cluster.members[0].0;
        member.directory += u64::from(twin);
        member.census.restored =
            Some(RestoreNote { bump: expected, regions: Some(<_>::default()), ..note.clone() });
        member.census.awaited = vec![3];
        cluster.base().unwrap();
        assert!(lineage(&cluster).to_string().contains("; restored from "));
        assert_eq!([1, 3].map(|member| bump(&note, member)), [expected + REVISION_STEP, expected]);
        let splits_from = |member| note.raise(&[&*source.target], member).unwrap().splits_from;
        assert_eq!([1, 3].map(splits_from), [Some(history(&cluster)), None]);
        let joins = |member| note.raise(&[&*source.target], member).unwrap().joins;
        assert_eq!([1, 3].map(joins), [None, Some(history(&cluster))]);
        let ran_in = |bump, member| {
            let renamed = RestoreNote { bump, history: "a copy".into(), ..note.clone() };
            renamed.raise(&[&*source.target], member).unwrap().ran_in
        };
        assert_eq!(ran_in(expected, 1), Some(history(&cluster)));
        assert_eq!([ran_in(expected, 3), ran_in(expected + 1, 1)], [None, None]);
        for other in [
            RestoreNote { revision: 1, ..note.clone() },
            RestoreNote { bootstrap_id: 8, ..note.clone() },
        ] {
            assert_eq!(bump(&other, 3), expected + REVISION_STEP);
        }
        cluster.members[0].0.census.awaited.clear();
        cluster.round().unwrap();
        assert_eq!([1, 3].map(splits_from), [None, None]);
    }
}

#[test]
fn damaged_note_of_a_restore_is_no_note() {
    let note =
        RestoreNote { history: "h".into(), revision: 2, bootstrap_id: 9, bump: 5, regions: None };
    let mut content = note.to_file();
    assert_eq!(RestoreNote::from_file(&content), Some(note));
    content[2] ^= 1;
    assert_eq!([&content[..], &[0; 4], &[]].map(RestoreNote::from_file), [None, None, None]);
}

#[test]
fn upgraded_cluster_adopts_its_history_and_keeps_it_on_a_moved_disk() {
    let mut world = original();
    let own = history(&world);
    set_timeline(&world, 1);
    world.round().unwrap();
    assert_eq!(named_nonce(&world), Some(1));
    set_creation_stamp(&mut world, 1);
    world.elect(0);
    world.archive_put();
    assert_eq!(histories(&*world.target).unwrap(), [own]);
}

#[test]
fn history_of_another_timeline_is_not_continued() {
    for nonce in [2, 0] {
        let mut original = original();
        set_timeline(&original, 1);
        original.round().unwrap();
        let mut copy = copy_of(&original);
        set_timeline(&copy, nonce);
        copy.elect(0);
        assert_copy_leaves_no_trace(&mut original, &mut copy);
        assert_eq!(named_nonce(&copy), Some(nonce).filter(|it| *it > 0));
    }
}

#[test]
fn leader_leaves_its_history_when_the_timeline_changes() {
    let mut world = original();
    set_timeline(&world, 1);
    world.round().unwrap();
    let parent = history(&world);
    set_timeline(&world, 2);
    let before = objects_of(&world, &parent);
    world.put("value");
    let (member, archiver) = &mut world.members[0];
    member.follow();
    at_once(archiver.fill(member)).unwrap();
    assert_eq!(objects_of(&world, &parent), before);
    world.round().unwrap();
    set_timeline(&world, 3);
    world.archive_put();
    assert_eq!((named_nonce(&world), world.target.names("histories/").len()), (Some(3), 3));
}

#[test]
fn clusters_that_meet_in_one_history_fork_their_timeline() {
    let mut original = original();
    let mut clone = copy_of(&original);
    set_timeline(&original, 1);
    set_timeline(&clone, 1);
    clone.elect(0);
    clone.archive_puts(2);
    let nonces = [&mut original, &mut clone].map(|world| {
        world.archive_put();
        named_nonce(world).unwrap()
    });
    assert!(nonces[0] != nonces[1] && !nonces.contains(&1), "{nonces:?}");
}

#[test]
fn lost_record_of_a_history_is_written_again() {
    let mut world = original();
    set_timeline(&world, 1);
    world.round().unwrap();
    let name = format!("{}/timeline", history(&world));
    world.target.objects().by_name.remove(&name).unwrap();
    let (member, archiver) = &mut world.members[0];
    at_once(archiver.inspect(member, 0)).unwrap();
    world.round().unwrap();
    assert_eq!(named_nonce(&world), Some(1));
}

#[test]
fn restore_rises_above_copies_that_its_other_hosts_cannot_have_saved() {
    let target = &*original().target;
    let timeline = Some(Timeline { parent_revision: 2, ..Timeline::default() });
    let facts = FullCopy { revision: 1_000_000_005, timeline, ..FullCopy::default() };
    CopyWriter::begin(target, copies::new_name(0, 1, 0), false).finish(facts).unwrap();
    let bump = |revision| {
        RestoreNote { revision, ..RestoreNote::default() }.raise(&[target], 1).unwrap().bump
    };
    assert_eq!([2, 3].map(bump), [REVISION_STEP, 2 * REVISION_STEP]);
}

#[test]
fn highest_revision_is_that_of_the_restore_or_of_any_history_or_copy() {
    let world = original();
    let target = &*world.target;
    let highest = |revision| {
        RestoreNote { revision, ..RestoreNote::default() }.highest_revision(&[target]).unwrap()
    };
    assert_eq!([1, 500].map(highest), [world.revision(), 500]);
    let facts = FullCopy { revision: 900, ..FullCopy::default() };
    CopyWriter::begin(target, copies::new_name(0, 1, 0), false).finish(facts).unwrap();
    assert_eq!(highest(500), 900);
}
