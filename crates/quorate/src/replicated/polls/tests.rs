use quorate_raft::Index;

use super::*;
use crate::{
    command::Command,
    replicated::{Change, Goal, Record, Shortfall, library_state, removed::REMOVALS_MAX},
};

const CALL: u64 = 9;

fn entry(index: u64) -> EntryId {
    EntryId { term: Term(2), index: Index(index) }
}

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// Applies a step as the log carries it.
fn step(records: &mut Records, change: PollChange) -> Result<(), Error> {
    let bytes = Command::Change(Box::default(), Change::Poll(7, change)).encode();
    let Some(Command::Change(seed, change)) = Command::decode(&bytes) else { panic!() };
    records.apply(*seed, change)
}

/// Four members. Group 7 is on the last three, and member 1 has opened a poll.
fn polled(removes: bool) -> Records {
    let voter = |id| {
        let address = format!("host-{id}:1");
        Record { node: NodeId(id), id, address, goal: Goal::Voter, follows_config: false }
    };
    let mut records = Records { members: (1..=4).map(voter).collect(), ..Records::default() };
    records.apply(Records::default(), Change::CreateCounted(7, [2, 3, 4].into())).unwrap();
    step(&mut records, PollChange::Open { node: NodeId(1), call: CALL, removes }).unwrap();
    answer(&mut records, 1, Answer { copy: CopyOutcome::Waived, ..Answer::default() });
    records
}

fn copied(index: u64, copy: CopyOutcome) -> Answer {
    let standing = Standing { leads: false, last: entry(index) };
    let replica = SeenReplica { incarnation: 0, standing, voters: nodes(&[2, 3, 4]) };
    Answer { replica: Some(replica), copy, hears: BTreeSet::new() }
}

fn saved(index: u64) -> Answer {
    copied(index, CopyOutcome::Saved)
}

fn answer(records: &mut Records, node: u64, answer: Answer) {
    step(records, PollChange::Answer { call: CALL, node: NodeId(node), answer }).unwrap();
}

fn down(records: &mut Records, ids: &[u64]) {
    step(records, PollChange::Down { call: CALL, nodes: nodes(ids) }).unwrap();
}

fn switch(newest: Option<u64>) -> PollChange {
    let newest = newest.map(entry);
    PollChange::Switch { call: CALL, source: 1, base: 1000, keeps_undo: false, newest }
}

fn allows(records: &Records, change: PollChange) -> bool {
    let mut changed = records.clone();
    let outcome = step(&mut changed, change);
    assert!(outcome.is_ok() || (outcome == Err(OBJECTED) && changed == *records), "{outcome:?}");
    outcome.is_ok()
}

#[test]
fn switch_waits_for_every_member_that_anyone_hears() {
    let mut records = polled(false);
    answer(&mut records, 2, Answer { hears: nodes(&[3]), ..saved(5) });
    answer(&mut records, 4, copied(5, CopyOutcome::Pending));
    down(&mut records, &[3, 4]);
    assert!(!allows(&records, switch(None)), "member 2 hears member 3");
    down(&mut records, &[2]);
    assert!(allows(&records, switch(None)), "the hearing of a member that is down is outdated");
    answer(&mut records, 2, saved(5));
    answer(&mut records, 4, copied(5, CopyOutcome::Pending));
    assert!(!allows(&records, switch(None)), "member 4 has returned, and is copying");
    answer(&mut records, 4, copied(5, CopyOutcome::Failed("full".into())));
    assert!(!allows(&records, switch(None)));
    answer(&mut records, 4, saved(5));
    assert!(allows(&records, switch(None)));
}

#[test]
fn only_a_rollback_replaces_a_leader_or_later_entries() {
    let mut records = polled(false);
    down(&mut records, &[3, 4]);
    answer(&mut records, 2, saved(5));
    assert!(allows(&records, switch(Some(5))) && !allows(&records, switch(Some(4))));
    let mut leader = saved(5);
    leader.replica.as_mut().unwrap().standing.leads = true;
    answer(&mut records, 3, leader);
    assert!(!allows(&records, switch(Some(5))) && allows(&records, switch(None)));
}

#[test]
fn replica_whose_term_is_hidden_is_compared_by_its_index() {
    let last = EntryId { term: Term(0), index: Index(5) };
    let is_ahead = [4, 5, 6].map(|index| Standing { leads: false, last }.is_ahead_of(entry(index)));
    assert_eq!(is_ahead, [true, false, false]);
}

#[test]
fn answers_end_with_their_hold() {
    let release = |call| Change::Restore(7, RestoreChange::Release { call });
    let other = Change::Restore(7, RestoreChange::Hold { node: NodeId(2), call: 1 });
    for (change, stays) in [
        (release(1), true),
        (release(CALL), false),
        (other, false),
        (Change::RemoveGroup(7), false),
    ] {
        let mut records = polled(false);
        records.apply(Records::default(), change).unwrap();
        assert_eq!(records.polls.open.contains_key(&7), stays);
    }
    let mut records = polled(false);
    step(&mut records, PollChange::Open { node: NodeId(2), call: 1, removes: true }).unwrap();
    let late = PollChange::Answer { call: CALL, node: NodeId(2), answer: saved(5) };
    for change in [late, switch(None), PollChange::Remove { call: CALL }] {
        assert_eq!(step(&mut records, change), Err(OVERTAKEN));
    }
}

#[test]
fn switch_keeps_the_placement_and_adds_the_caller() {
    for (before, after) in [(Some([2, 3]), Some([1, 2, 3].into())), (None, None)] {
        let mut records = polled(false);
        records.placements.get_mut(&7).unwrap().members = before.unwrap_or_default().into();
        records.placements.retain(|_, _| before.is_some());
        down(&mut records, &[2, 3, 4]);
        step(&mut records, switch(None)).unwrap();
        assert_eq!(records.placements.get(&7).map(|it| it.members.clone()), after);
        assert_eq!(records.groups[&7], nodes(&[1]));
        assert!(records.lineage(7).is_filling && records.polls.unmoved.contains(&7));
        records.apply(Records::default(), Change::PlaceGroup(7, [1, 2, 3].into())).unwrap();
        assert_eq!(records.polls, Polls::default());
    }
    let mut alone = polled(false);
    alone.placements.get_mut(&7).unwrap().members = [1].into();
    down(&mut alone, &[2, 3, 4]);
    step(&mut alone, switch(None)).unwrap();
    assert!(!alone.lineage(7).is_filling);
    let mut lost = polled(false);
    lost.groups.insert(7, nodes(&[0]));
    down(&mut lost, &[2, 3, 4]);
    step(&mut lost, switch(None)).unwrap();
    assert!(lost.placements[&7].members == [1].into() && !lost.lineage(7).is_filling);
}

#[test]
fn removal_needs_a_whole_copy_of_the_newest_replica() {
    let remove = || PollChange::Remove { call: CALL };
    let mut records = polled(true);
    answer(&mut records, 2, copied(5, CopyOutcome::Pending));
    assert!(!allows(&records, remove()));
    answer(&mut records, 2, copied(5, CopyOutcome::Partial("full".into())));
    for (other, is_enough) in
        [(saved(4), false), (copied(5, CopyOutcome::Waived), false), (saved(5), true)]
    {
        answer(&mut records, 3, other);
        assert_eq!(allows(&records, remove()), is_enough);
    }
}

/// Member 2 has lagged, and the other two were down at the removal. One has returned.
fn removed() -> Records {
    let mut records = polled(true);
    answer(&mut records, 2, saved(3));
    step(&mut records, PollChange::Remove { call: CALL }).unwrap();
    assert_eq!(records.removal(7).unwrap().shortfall(0, entry(3)), Some(Shortfall::Unanswered));
    answer(&mut records, 3, saved(5));
    records
}

#[test]
fn copy_of_a_removed_group_is_whole_if_it_is_the_newest_of_a_majority() {
    let records = removed();
    let removal = records.removal(7).unwrap();
    assert_eq!(removal.shortfall(0, entry(3)), Some(Shortfall::Shorter(NodeId(3), entry(5))));
    assert_eq!(removal.shortfall(0, entry(5)), None);
    assert_eq!(removal.answer_of(NodeId(3)), Some(&saved(5)));
    assert_eq!(removal.answer_of(NodeId(4)), None);
    assert!(removal.is_saved(entry(5)) && !removal.is_saved(entry(6)));

    // A voter that never created its replica has acknowledged nothing.
    let mut records = polled(true);
    answer(&mut records, 2, saved(3));
    answer(&mut records, 3, Answer { copy: CopyOutcome::Waived, ..Answer::default() });
    step(&mut records, PollChange::Remove { call: CALL }).unwrap();
    assert_eq!(records.removal(7).unwrap().shortfall(0, entry(3)), None);
}

#[test]
fn replica_of_an_ended_timeline_says_nothing_of_a_removed_group() {
    let mut records = polled(false);
    down(&mut records, &[2, 3, 4]);
    step(&mut records, switch(None)).unwrap();
    step(&mut records, PollChange::Open { node: NodeId(1), call: CALL, removes: true }).unwrap();
    let mut current = saved(3);
    let replica = current.replica.as_mut().unwrap();
    replica.incarnation = 1;
    replica.voters = [records.replica_on(7, NodeId(1))].into();
    answer(&mut records, 1, current);
    step(&mut records, PollChange::Remove { call: CALL }).unwrap();
    answer(&mut records, 2, saved(9));
    let removal = records.removal(7).unwrap();
    assert_eq!(removal.shortfall(1, entry(3)), None);
    assert_eq!(removal.shortfall(0, entry(9)), Some(Shortfall::Shorter(NodeId(1), entry(3))));
}

#[test]
fn remembered_removals_are_bounded() {
    let mut records = removed();
    for group in 8..8 + REMOVALS_MAX as u64 {
        assert!(records.removal(7).is_some());
        records.remember_removal(Removal::of(&records, group, &Poll::default()));
    }
    assert!(records.removal(7).is_none() && records.polls.removals.len() == REMOVALS_MAX);
}

#[test]
fn fixture_keeps_its_polls_and_removals() {
    let mut records = polled(false);
    answer(&mut records, 2, Answer { hears: nodes(&[1]), ..copied(5, CopyOutcome::Pending) });
    answer(&mut records, 3, copied(5, CopyOutcome::Partial("damaged".into())));
    answer(&mut records, 4, copied(5, CopyOutcome::Failed("full".into())));
    down(&mut records, &[4]);
    records.polls.unmoved.insert(8);
    records.polls.removals = removed().polls.removals;
    let encoded = library_state::of_records(&records);
    for bytes in [&include_bytes!("../../../testdata/library-state-9")[..], &encoded] {
        assert_eq!(library_state::records(bytes).unwrap(), records);
    }
    records.bases.insert(7, 1 << 50);
    let encoded = library_state::of_records(&records);
    for bytes in [&include_bytes!("../../../testdata/library-state-10")[..], &encoded] {
        assert_eq!(library_state::records(bytes).unwrap(), records);
    }
    let restored = library_state::for_restore(&encoded, |_| true).unwrap();
    assert_eq!(restored.first(), Some(&1));
}
