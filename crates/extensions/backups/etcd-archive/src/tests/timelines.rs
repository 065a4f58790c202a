//! Single rules of `lineage`. `operator_model` draws their combinations.

use std::path::Path;

use quorate_archive_target::{Directory, Target};
use quorate_etcd_kv::{Timeline, TimelineId};

use super::{timeline_state::facts, world::MemoryTarget};
use crate::{
    ClusterLabel, Goal, Parent, Point,
    copies::{self, CopyWriter, FullCopy},
    copy_expiry::expired_among,
    lineage::{
        Backup, Inventory, Ledger, MemberFacts, Owner, Record, Refusal, Series, Standing,
        TimelineState,
    },
    removal::{RemovalError, remove_named},
};

pub(super) fn bootstrapped(token: &str, random: u64) -> Timeline {
    Timeline::begin(None, 1, token, random)
}

pub(super) fn restored(parent: &Timeline, parent_revision: i64, random: u64) -> Timeline {
    let left = Timeline { parent_revision, ..Timeline::after(Some(parent)) };
    Timeline::begin(Some(left), 1, "", random)
}

pub(super) fn forked(parent: &Timeline, parent_revision: i64, nonce: u64) -> Timeline {
    let id = TimelineId { nonce, ..parent.id };
    Timeline { id, parent: Some(parent.id), parent_revision, ..parent.clone() }
}

pub(super) fn ledger(timelines: &[&Timeline]) -> Ledger {
    let mut ledger = Ledger::default();
    ledger.extend(timelines.iter().map(|it| Record::of((*it).clone())));
    ledger
}

pub(super) fn claim(ledger: &mut Ledger, own: &Timeline) {
    let record = ledger.claim(own, 0);
    ledger.extend([record]);
}

fn point(revision: i64, time_ms: u64) -> Point {
    Point { index: 0, revision, time_ms }
}

/// A history whose times are its revisions.
pub(super) fn history(name: &str, timeline: Option<&Timeline>, first: u8, last: u8) -> Backup {
    let [from, to] = [first, last].map(|it| point(it.into(), it.into()));
    Backup {
        name: name.to_owned(),
        is_history: true,
        timeline: timeline.map(|it| it.id),
        cluster_id: Some(1),
        ranges: vec![[from, to]],
        end: to,
        complete_until_ms: to.time_ms,
        ..Backup::default()
    }
}

fn copy(name: &str, timeline: Option<&Timeline>, end: Point) -> Backup {
    let ranges = vec![[end; 2]];
    let complete_until_ms = end.time_ms;
    Backup { is_history: false, ranges, end, complete_until_ms, ..history(name, timeline, 0, 0) }
}

pub(super) fn label(token: &str, peer: &str) -> ClusterLabel {
    let peer_urls = peer.split_whitespace().map(str::to_owned).collect();
    ClusterLabel { token: token.to_owned(), names: Vec::new(), peer_urls }
}

/// The choice for the cluster "prod" at the address "a", or the kind of refusal.
pub(super) fn chosen(ledger: &Ledger, backups: &[Backup], goal: Goal) -> String {
    let inventory = Inventory { backups: backups.to_vec(), ledger: ledger.clone() };
    let owner = Owner { label: label("prod", "a"), cluster_id: 9 };
    match inventory.choose(Some(&owner), goal) {
        Ok(backup) => backup.name.clone(),
        Err(refusal) => format!("{refusal:?}").split('(').next().unwrap().to_owned(),
    }
}

pub(super) fn latest(ledger: &Ledger, backups: &[Backup]) -> String {
    chosen(ledger, backups, Goal::Latest)
}

#[test]
fn latest_goes_by_the_log_index_and_then_by_the_time() {
    let own = bootstrapped("prod", 1);
    let of = |points: [(u64, u64); 2]| {
        let named = ["first", "second"].into_iter().zip(points);
        let copies = named.map(|(name, (index, time_ms))| {
            copy(name, Some(&own), Point { index, revision: 5, time_ms })
        });
        latest(&ledger(&[&own]), &copies.collect::<Vec<_>>())
    };
    assert_eq!(of([(9, 1), (8, 2)]), "first");
    assert_eq!(of([(9, 2), (9, 1)]), "first");
    assert_eq!(of([(9, 1), (0, 2)]), "second", "an unknown index is not a low one");
}

#[test]
fn copy_of_stopped_members_must_be_strictly_the_newest() {
    let own = bootstrapped("prod", 1);
    let beside = |revision, time_ms| {
        let stopped =
            Backup { is_of_stopped: true, ..copy("stopped", Some(&own), point(revision, time_ms)) };
        latest(&ledger(&[&own]), &[history("h", Some(&own), 1, 5), stopped])
    };
    assert_eq!([beside(6, 1), beside(4, 9)], ["stopped", "h"]);
    assert_eq!([beside(5, 1), beside(5, 9)], ["Unordered", "Unordered"]);
}

#[test]
fn history_that_restores_nothing_is_not_passed_over_for_an_older_copy() {
    let own = bootstrapped("prod", 1);
    let empty = Backup { ranges: Vec::new(), ..history("h", Some(&own), 1, 7) };
    let beside = |revision| {
        latest(&ledger(&[&own]), &[empty.clone(), copy("c", Some(&own), point(revision, 1))])
    };
    assert_eq!([6, 7].map(beside), ["h", "c"]);
}

#[test]
fn restored_cluster_without_a_backup_does_not_fall_back_to_its_parent() {
    let first = bootstrapped("prod", 1);
    let second = restored(&first, 3, 2);
    assert_eq!(latest(&ledger(&[&first, &second]), &[history("h", Some(&first), 1, 5)]), "Unsaved");
    assert_eq!(latest(&ledger(&[&first]), &[history("old", None, 1, 5)]), "old", "it was upgraded");
}

#[test]
fn refusals_name_the_source_of_a_restore_and_the_newest_backup_of_each_rival() {
    let first = bootstrapped("prod", 1);
    let second = Timeline { source: "h".to_owned(), ..restored(&first, 3, 2) };
    let backups = vec![history("newer", Some(&first), 1, 5), history("older", Some(&first), 1, 2)];
    let refusal = |other: &Timeline| {
        let inventory = Inventory { backups: backups.clone(), ledger: ledger(&[&first, other]) };
        inventory.choose(None, Goal::Latest).unwrap_err().to_string()
    };
    assert!(refusal(&second).ends_with("began from revision 3 of h"));
    assert!(refusal(&bootstrapped("prod", 3)).contains("newer"));
}

#[test]
fn backups_are_grouped_by_their_clusters() {
    let [prod, staging] = [("prod", 1), ("staging", 2)].map(|(token, id)| bootstrapped(token, id));
    let backups = vec![history("own", Some(&prod), 1, 5), history("other", Some(&staging), 1, 2)];
    let inventory = Inventory { backups, ledger: ledger(&[&prod, &staging]) };
    let names = |all: Vec<&Backup>| all.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
    let owner = Owner { label: label("prod", "a"), cluster_id: 9 };
    assert_eq!(names(inventory.of_cluster(Some(&owner))), ["own"]);
    assert_eq!(
        inventory.current().into_iter().map(names).collect::<Vec<_>>(),
        [["own"], ["other"]]
    );
}

#[test]
fn earlier_point_comes_from_the_timeline_that_was_production_then() {
    let first = bootstrapped("prod", 1);
    let abandoned = restored(&first, 10, 2);
    let mut last = restored(&first, 5, 3);
    last.id.number = 3;
    let parent = Some(Parent { history: "legacy".to_owned(), revision: 2, is_restore: true });
    let mut backups = vec![
        history("legacy", None, 1, 2),
        Backup { parent, ..history("first", Some(&first), 3, 20) },
        history("abandoned", Some(&abandoned), 30, 40),
        history("last", Some(&last), 50, 60),
    ];
    let mut ledger = ledger(&[&first, &abandoned, &last]);
    for goal in [Goal::Revision as fn(i64) -> Goal, |at| Goal::Time(at.unsigned_abs())] {
        let of = |at| chosen(&ledger, &backups, goal(at));
        assert_eq!([2, 3, 20, 35, 55].map(of), ["legacy", "first", "first", "abandoned", "last"]);
        assert_eq!(of(45), "last", "the restore refuses it, and lists the ranges");
    }
    let clone = forked(&abandoned, 40, 4);
    ledger.extend([Record::of(clone.clone())]);
    backups.push(history("clone", Some(&clone), 41, 45));
    assert_eq!([35, 45].map(|at| chosen(&ledger, &backups, Goal::Revision(at))), ["last", "last"]);
}

#[test]
fn point_in_a_gap_is_not_taken_from_an_old_cluster_that_ran_then() {
    let first = bootstrapped("prod", 1);
    let second = restored(&first, 3, 2);
    let mut own = history("own", Some(&second), 10, 30);
    own.ranges = vec![[point(10, 10), point(12, 12)], [point(28, 28), own.end]];
    let backups = [history("old", Some(&first), 1, 20), own];
    assert_eq!(chosen(&ledger(&[&first, &second]), &backups, Goal::Time(15)), "own");
}

#[test]
fn parent_gives_only_the_points_from_before_its_child() {
    let first = bootstrapped("prod", 1);
    for (child, of_revision_12) in
        [(forked(&first, 10, 2), "own"), (restored(&first, 10, 2), "parent")]
    {
        let child = Timeline { begun_ms: 11, ..child };
        let mut ledger = ledger(&[&first, &child]);
        claim(&mut ledger, &child);
        let backups =
            [history("parent", Some(&first), 1, 15), history("own", Some(&child), 18, 20)];
        let of = |goal| chosen(&ledger, &backups, goal);
        assert_eq!([10, 11].map(|at| of(Goal::Time(at))), ["parent", "own"]);
        assert_eq!([10, 12].map(|at| of(Goal::Revision(at))), ["parent", of_revision_12]);
    }
}

#[test]
fn claim_overrules_an_old_cluster_that_returns_only_afterwards() {
    let old = bootstrapped("prod", 1);
    let own = restored(&old, 3, 2);
    let mut ledger = ledger(&[&old, &own]);
    claim(&mut ledger, &own);
    assert_eq!((ledger.standing(&old), ledger.disputes(&old)), (Standing::Overruled, Vec::new()));
    claim(&mut ledger, &old);
    assert_eq!(
        [&old, &own].map(|it| ledger.standing(it)),
        [Standing::Production, Standing::Overruled]
    );
}

#[test]
fn legacy_backup_that_is_later_than_a_timeline_refuses_the_latest() {
    let own = bootstrapped("prod", 1);
    let beside = |other| {
        let backups = [history("h", Some(&own), 1, 8), other];
        latest(&ledger(&[&own]), &backups.map(|it| Backup { writers: vec![7], ..it }))
    };
    assert_eq!(
        [8, 9].map(|time_ms| beside(copy("c", None, point(3, time_ms)))),
        ["h", "Unordered"]
    );
    assert_eq!(beside(Backup { is_of_stopped: true, ..copy("c", None, point(3, 9)) }), "h");
}

#[test]
fn legacy_cluster_that_went_on_beside_its_restore_or_its_clone_is_a_rival() {
    let own = Timeline { begun_ms: 6, ..bootstrapped("prod", 2) };
    for is_restore in [true, false] {
        let parent = Some(Parent { history: "old".to_owned(), revision: 5, is_restore });
        let writers = vec![7 + u64::from(is_restore)];
        let new = Backup { writers, parent, ..history("new", Some(&own), 10, 20) };
        let beside = |end| {
            let old = Backup { writers: vec![7], ..history("old", None, 1, end) };
            latest(&ledger(&[&own]), &[old, new.clone()])
        };
        assert_eq!([5, 7].map(beside), ["new", "Rivals"]);
    }
}

#[test]
fn last_claim_decides_and_two_at_once_decide_nothing() {
    let [one, other] = [1, 2].map(|random| bootstrapped("prod", random));
    let mut ledger = ledger(&[&one, &other]);
    let standings = |ledger: &Ledger| [&one, &other].map(|it| ledger.standing(it));
    let open = [Standing::Disputed(vec![other.id]), Standing::Disputed(vec![one.id])];
    assert_eq!(standings(&ledger), open);
    claim(&mut ledger, &one);
    assert_eq!(standings(&ledger), [Standing::Production, Standing::Overruled]);
    claim(&mut ledger, &other);
    assert_eq!(standings(&ledger), [Standing::Overruled, Standing::Production]);
    let at_once = [ledger.claim(&one, 0), ledger.claim(&other, 0)];
    ledger.extend(at_once.map(|mut record| {
        let rival = if record.timeline == one { other.id } else { one.id };
        record.claim.as_mut().unwrap().losers = vec![rival];
        record
    }));
    assert_eq!(standings(&ledger), open);
}

#[test]
fn conflicts_and_claims_are_those_of_one_token() {
    let prod = bootstrapped("prod", 1);
    let staging = bootstrapped("staging", 2);
    let mistyped = Timeline { token: "prod".to_owned(), ..staging.clone() };
    let mut ledger = ledger(&[&prod, &staging, &mistyped]);
    claim(&mut ledger, &staging);
    assert_eq!(ledger.contenders("prod"), [prod.id, staging.id]);
    claim(&mut ledger, &prod);
    ledger.extend([Record::of(restored(&staging, 3, 3))]);
    assert_eq!(ledger.contenders("prod"), [prod.id]);
    assert_eq!(ledger.contenders("staging"), [restored(&staging, 3, 3).id]);
}

#[test]
fn former_token_is_no_cluster_of_its_own() {
    let first = bootstrapped("etcd-cluster", 1);
    let renamed = Timeline { token: "prod".to_owned(), ..first.clone() };
    let second = restored(&renamed, 3, 2);
    let backups = vec![history("old", Some(&first), 1, 3), history("new", Some(&second), 5, 6)];
    let inventory = Inventory { backups, ledger: ledger(&[&first, &renamed, &second]) };
    assert_eq!(inventory.choose(None, Goal::Latest).unwrap().name, "new");
    assert_eq!(inventory.current().len(), 1);
    assert_eq!(
        [first.id, second.id].map(|id| inventory.ledger.may_be_production(id)),
        [false, true]
    );
}

#[test]
fn successor_with_another_token_is_a_rival_until_a_claim_or_a_restore() {
    let prod = bootstrapped("prod", 1);
    let stray = Timeline { token: "other".to_owned(), ..restored(&prod, 3, 2) };
    let mut ledger = ledger(&[&prod, &stray]);
    assert_eq!(ledger.standing(&prod), Standing::Disputed(vec![stray.id]));
    assert_eq!(ledger.standing(&stray), Standing::Production);
    let backups = vec![history("old", Some(&prod), 1, 3), history("new", Some(&stray), 5, 6)];
    let inventory = Inventory { backups, ledger: ledger.clone() };
    assert!(matches!(inventory.choose(None, Goal::Latest), Err(Refusal::Rivals(_))));

    let mut after_restore = ledger.clone();
    let third = Timeline::begin(Some(ledger.restored(Some(&prod), Some("prod"))), 1, "prod", 3);
    after_restore.extend([Record::of(third.clone())]);
    assert_eq!(after_restore.contenders("prod"), [third.id]);
    assert_eq!(after_restore.contenders("other"), [stray.id]);
    claim(&mut ledger, &prod);
    let refreshed = Timeline::begin(Some(ledger.restored(Some(&prod), Some("other"))), 1, "", 4);
    ledger.extend([Record::of(refreshed)]);
    assert_eq!(ledger.contenders("prod"), [prod.id], "the claim has settled whose token that is");
}

#[test]
fn cluster_takes_the_token_that_all_of_its_members_state() {
    let with = |state: TimelineState, member, token: &str| {
        state.next(&MemberFacts { token: token.to_owned(), ..facts(member, 3, 0) }, 1)
    };
    let token = |state: &TimelineState| state.timeline.clone().unwrap().token;
    let started = with(with(with(TimelineState::default(), 3, ""), 1, "prod"), 2, "prod");
    let mistyped = with(started.clone(), 1, "etcd-cluster");
    let changed = with(mistyped.clone(), 2, "etcd-cluster");
    assert_eq!([&started, &mistyped, &changed].map(token), ["prod", "prod", ""]);
}

#[test]
fn no_token_selects_a_drill() {
    let own = bootstrapped("", 1);
    let drill = Timeline::begin(Some(Timeline::after(Some(&own)).into_drill()), 1, "prod", 2);
    assert_eq!((drill.id.lineage, drill.id.number, drill.token.as_str()), (2, 1, ""));
    assert_eq!(ledger(&[&own, &drill]).standing(&own), Standing::Production);
}

#[test]
fn restore_continues_the_lineage_that_its_token_selects() {
    let prod = bootstrapped("prod", 1);
    let second = restored(&prod, 3, 2);
    let staging = bootstrapped("staging", 3);
    let ledger = ledger(&[&prod, &second, &staging]);
    // The restore's token, and then that of the members.
    let begun = |parent, token, stated| {
        let Timeline { id, token, .. } =
            Timeline::begin(Some(ledger.restored(parent, token)), 1, stated, 9);
        format!("{} {} {token}", id.lineage, id.number)
    };
    assert_eq!(begun(Some(&prod), Some("prod"), "prod"), "1 3 prod");
    assert_eq!(begun(Some(&prod), Some("staging"), "staging"), "3 2 staging");
    assert_eq!(begun(Some(&prod), Some("new"), "new"), "9 1 new");
    assert_eq!(begun(None, Some("prod"), "prod"), "1 3 prod");
    assert_eq!(["prod", ""].map(|stated| begun(Some(&prod), None, stated)), ["1 3 prod"; 2]);
    assert_eq!(begun(Some(&prod), None, "staging"), "1 3 staging");
    assert_eq!(begun(Some(&prod), None, "etcd-cluster"), "1 3 ");
    let mut disputed = ledger.clone();
    disputed.extend([Record::of(bootstrapped("prod", 4))]);
    assert_eq!(disputed.restored(None, Some("prod")).id.lineage, 0);
}

#[test]
fn loose_file_is_of_the_timeline_that_its_series_was_on() {
    let first = bootstrapped("prod", 1);
    let moved = forked(&first, 5, 2);
    let mut ledger = Ledger::default();
    for (timeline, after_seconds) in [(&first, 10), (&moved, 20)] {
        let series = Some(Series { id: 7, after_seconds });
        ledger.extend([Record { series, ..Record::of(timeline.clone()) }]);
    }
    let found = [10, 11, 20, 21].map(|seconds| ledger.timeline_of_file(7, seconds));
    assert_eq!(found, [None, Some(first.id), Some(first.id), Some(moved.id)]);
    assert_eq!(ledger.timeline_of_file(8, 21), None);
    assert_eq!(
        [10, 20, 21].map(|seconds| ledger.may_replace_file(7, seconds)),
        [true, false, true]
    );
}

#[test]
fn legacy_backup_belongs_to_a_cluster_by_its_token_or_else_by_its_id_or_a_peer() {
    let none = Ledger::default();
    let with = |token, peer, cluster_id| Backup {
        label: label(token, peer),
        cluster_id: Some(cluster_id),
        ..copy("c", None, point(5, 5))
    };
    for (backup, expected) in [
        (with("prod", "z", 1), "c"),
        (with("staging", "a", 9), "NoBackup"),
        (with("", "z", 9), "c"),
        (with("", "a z", 1), "c"),
        (with("", "", 1), "c"),
        (with("", "z", 1), "NoBackup"),
    ] {
        assert_eq!(latest(&none, std::slice::from_ref(&backup)), expected, "{backup:?}");
    }
    let staging = Backup { label: label("staging", ""), ..history("h", None, 1, 2) };
    assert_eq!(latest(&none, &[with("", "", 1), staging]), "NoBackup", "the id tells the token");
    assert_eq!(latest(&ledger(&[&bootstrapped("staging", 1)]), &[with("", "", 1)]), "NoBackup");
    let other = Backup { name: "other".to_owned(), ..with("staging", "z", 2) };
    assert_eq!(latest(&none, &[with("", "a", 1), other]), "c", "another id tells nothing");
}

#[test]
fn legacy_backups_are_taken_only_as_a_single_chain() {
    let none = Ledger::default();
    let child = |is_restore, cluster_id| {
        let parent = Parent { history: copies::new_name(0, 1, 0), revision: 5, is_restore };
        Backup {
            parent: Some(parent),
            cluster_id: Some(cluster_id),
            ..history("child", None, 10, 20)
        }
    };
    let first = history("first", None, 1, 5);
    assert_eq!(latest(&none, &[first.clone(), child(true, 2)]), "child");
    assert_eq!(latest(&none, &[first.clone(), child(false, 1)]), "Rivals", "it may be a clone's");
    let stranger = Backup { cluster_id: Some(2), ..copy("c", None, point(9, 9)) };
    assert_eq!(latest(&none, &[first.clone(), stranger.clone()]), "Rivals");
    assert_eq!(chosen(&none, &[first.clone(), stranger.clone()], Goal::Revision(9)), "Rivals");
    let labelled = [first.clone(), stranger].map(|it| Backup { label: label("prod", ""), ..it });
    assert_eq!(latest(&none, &labelled), "c");

    let later = copy("later", None, point(4, 6));
    assert_eq!(latest(&none, &[first.clone(), later.clone()]), "Unordered");
    assert_eq!(latest(&none, &[first.clone(), copy("earlier", None, point(4, 5))]), "first");
    assert_eq!(latest(&none, &[first.clone(), copy("same", None, point(5, 6))]), "same");
    assert_eq!(latest(&none, &[first, Backup { is_of_stopped: true, ..later }]), "first");
}

#[test]
fn legacy_backup_that_no_fact_links_is_a_rival_until_a_claim() {
    let target = &MemoryTarget::default();
    let own = bootstrapped("prod", 2);
    save(target, 1, 9, None);
    let newest = save(target, 2, 3, Some(&own));
    let read = || Inventory::read(target).unwrap();
    assert!(matches!(read().choose(None, Goal::Latest), Err(Refusal::Rivals(_))));
    assert!(matches!(read().choose(None, Goal::Revision(3)), Err(Refusal::Rivals(_))));
    assert!(read().legacy_rival(&own, 10).is_some(), "a higher revision is no proof");
    Inventory::claim(target, &own).unwrap();
    assert!(read().legacy_rival(&own, 3).is_none());
    assert_eq!(read().choose(None, Goal::Latest).unwrap().name, newest);
    Inventory::claim(target, &own).unwrap();
    assert_eq!(target.names("-claim-").len(), 1, "a claim that holds is not repeated");
}

fn save(target: &dyn Target, second: u64, revision: i64, timeline: Option<&Timeline>) -> String {
    let timeline = timeline.cloned();
    let facts = FullCopy { cluster_id: 1, revision, timeline, ..FullCopy::default() };
    let name = copies::new_name(second * 1000, 1, 0);
    CopyWriter::begin(target, name, false).finish(facts).unwrap().name
}

#[test]
fn stopped_copy_without_a_token_joins_only_a_timeline_that_is_known() {
    let own = bootstrapped("", 1);
    let stopped =
        FullCopy { is_of_stopped: true, timeline: Some(own.clone()), ..FullCopy::default() };
    for (known, expected) in [(Ledger::default(), None), (ledger(&[&own]), Some(own.id))] {
        let mut inventory = Inventory { ledger: known, ..Inventory::default() };
        inventory.add_copy(&stopped);
        assert_eq!(inventory.backups[0].timeline, expected);
    }
}

#[test]
fn last_copy_of_a_timeline_is_removed_only_once_production_has_one() {
    let first = bootstrapped("prod", 1);
    for (other, is_removed) in [
        (first.clone(), true),
        (restored(&first, 3, 2), true),
        (forked(&first, 3, 2), false),
        (bootstrapped("prod", 2), false),
        (bootstrapped("staging", 2), false),
    ] {
        let target = &MemoryTarget::default();
        let names = [save(target, 1, 3, Some(&first)), save(target, 2, 9, Some(&other))];
        let remove = |name: &str| remove_named(target, name, u64::MAX, false);
        assert_eq!(
            matches!(remove(&names[0]), Err(RemovalError::Last(_))),
            !is_removed,
            "{other:?}"
        );
    }
    let target = &MemoryTarget::default();
    save(target, 1, 3, Some(&first));
    let newest = save(target, 2, 9, Some(&restored(&first, 3, 2)));
    assert!(matches!(remove_named(target, &newest, u64::MAX, false), Err(RemovalError::Last(_))));
}

#[test]
fn copy_expires_only_for_a_later_state_of_its_own_timeline() {
    let own = bootstrapped("prod", 1);
    let of = |day: u64, index, timeline: Option<&Timeline>| FullCopy {
        name: day.to_string(),
        cluster_id: 1,
        index,
        ended_ms: day * super::DAY_MS,
        timeline: timeline.cloned(),
        ..FullCopy::default()
    };
    let expires = |first: FullCopy| {
        let copies = [first, of(2, 5, Some(&own)), of(3, 6, Some(&own))];
        expired_among(&copies, super::DAY_MS, u64::MAX, |_| Ok(true)).unwrap() == ["1"]
    };
    assert!(expires(of(1, 5, Some(&own))));
    assert!(expires(of(1, 0, None)), "the cluster was upgraded");
    assert!(!expires(of(1, 7, Some(&own))), "the clock was set back");
    assert!(!expires(of(1, 4, Some(&forked(&own, 1, 2)))));
}

#[test]
fn damaged_dispute_still_counts_and_a_damaged_claim_is_made_again() {
    let target = &MemoryTarget::default();
    let old = bootstrapped("prod", 1);
    let own = restored(&old, 3, 2);
    let mut ledger = Ledger::read(target).unwrap();
    for timeline in [&old, &own] {
        ledger.put(target, Record::of(timeline.clone())).unwrap();
    }
    ledger.put(target, ledger.disputes(&old).remove(0)).unwrap();
    let damage = |part| target.put(&target.names(part)[0], "damaged".into()).unwrap();
    let standing = || Ledger::read(target).unwrap().standing(&own);
    damage("-disputes-");
    assert_eq!(standing(), Standing::Disputed(vec![old.id]));
    let rival = bootstrapped("prod", 7);
    ledger.put(target, Record::of(rival.clone())).unwrap();
    Inventory::claim(target, &own).unwrap();
    damage("-claim-");
    assert_eq!(standing(), Standing::Disputed(vec![rival.id]));
    target.objects().is_write_once = true;
    Inventory::claim(target, &own).unwrap();
    assert_eq!(standing(), Standing::Production);
}

#[test]
fn repository_with_too_many_timeline_records_is_refused() {
    let target = &MemoryTarget::default();
    let add = |number: u32| target.put(&format!("timelines/{number}"), "".into()).unwrap();
    (0..64).for_each(add);
    assert!(Ledger::read(target).is_ok());
    add(64);
    assert!(Ledger::read(target).is_err());
}

#[test]
fn timelines_of_version_1_are_read() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/timelines-v1/repository");
    let inventory = Inventory::read(&Directory::new(fixture)).unwrap();
    let records = inventory.ledger.records();
    assert!(records.iter().any(|it| it.disputes.is_some()));
    let winner = &records.iter().find(|it| it.claim.is_some()).unwrap().timeline;
    assert_eq!((winner.id.number, winner.token.as_str(), winner.parent_revision), (2, "prod", 2));
    assert_eq!(
        inventory.ledger.standing(inventory.ledger.timeline(winner.parent.unwrap()).unwrap()),
        Standing::Overruled
    );
    assert_eq!(inventory.choose(None, Goal::Latest).unwrap().timeline, Some(winner.id));
    assert!(inventory.backups.iter().all(|it| it.timeline.is_some() && it.end.index > 0));
}

#[test]
fn each_cluster_is_judged_by_its_own_backups() {
    let first = bootstrapped("prod", 1);
    let second = restored(&first, 5, 2);
    let foreign = Backup {
        cluster_id: Some(7),
        label: label("other", "b"),
        ..history("foreign", None, 1, 5)
    };
    let backups = vec![history("before", Some(&first), 1, 5), foreign];
    let groups = |timelines: &[&Timeline], backups: &[Backup]| {
        let inventory = Inventory { backups: backups.to_vec(), ledger: ledger(timelines) };
        let names = |group: Vec<&Backup>| group.iter().map(|it| it.name.clone()).collect();
        inventory.current().into_iter().map(names).collect::<Vec<Vec<_>>>()
    };
    assert_eq!(groups(&[&first, &second], &backups), [["before"], ["foreign"]]);
    let upgraded = [&backups[..], &[history("legacy", None, 1, 2)]].concat();
    assert_eq!(groups(&[&first], &upgraded), [vec!["before", "legacy"], vec!["foreign"]]);
}
