//! The decisions about an old copy, from given logs.

use quorate_raft::{EntryId, GroupId, Index, Membership};

use super::{
    super::{
        logs,
        verdict::{Floor, Report, Reports},
    },
    *,
};

fn entry(term: u64, index: u64) -> EntryId {
    EntryId { term: Term(term), index: Index(index) }
}

/// The report of an old copy among three voters. `terms` has the term of each entry.
fn old(id: u64, terms: &[u64], commit: u64) -> Report {
    let entries = (1..).zip(terms).map(|(index, term)| entry(*term, index));
    let mut terms: Vec<_> = [entry(0, 0)].into_iter().chain(entries).collect();
    let last = *terms.last().unwrap();
    terms.dedup_by_key(|it| it.term);
    let log = LogSummary {
        id: NodeId(id),
        term: last.term,
        commit: Index(commit),
        last,
        terms,
        membership: Membership::of_voters([1, 2, 3].map(NodeId)),
        ..LogSummary::default()
    };
    Report {
        stance: Stance { is_old: true, ..Stance::default() },
        logs: [(SYSTEM_GROUP, log)].into(),
    }
}

fn first(report: &mut Report) -> &mut LogSummary {
    report.logs.get_mut(&SYSTEM_GROUP).unwrap()
}

fn seen_by_first(all: &[Report]) -> Reports<'_> {
    Reports { me: NodeId(1), all: (1..).map(NodeId).zip(all).collect() }
}

#[test]
fn floors_are_the_newest_logs_and_the_highest_terms() {
    let mut all = [old(1, &[1], 1), old(2, &[1, 1], 1), old(3, &[1, 2, 2], 3)];
    first(&mut all[1]).term = Term(5);
    let further = old(2, &[4], 0).logs.into_values().map(|log| (GroupId(7), log));
    all[1].logs.extend(further);
    assert_eq!(seen_by_first(&all[..2]).absent(), [NodeId(3)].into());
    let terms = seen_by_first(&all).terms_of_return().unwrap();
    let floors =
        [(5, entry(2, 3)), (4, entry(4, 1))].map(|(term, last)| Floor { term: Term(term), last });
    assert!(terms.floors.into_values().eq(floors));
    assert_eq!(terms.groups, [SYSTEM_GROUP, GroupId(7)].into());
}

#[test]
fn learner_must_answer_only_if_there_are_further_groups() {
    let mut all = [1, 2, 3].map(|id| old(id, &[1], 1));
    first(&mut all[2]).membership.learners.insert(NodeId(4));
    assert!(seen_by_first(&all).absent().is_empty());
    all[0].logs.insert(GroupId(7), LogSummary::default());
    assert_eq!(seen_by_first(&all).absent(), [NodeId(4)].into());
}

#[test]
fn no_return_has_a_log_of_another_history() {
    let mut all = [old(1, &[1], 0), old(2, &[1, 3], 0), old(3, &[1, 2, 2], 0)];
    all[1].stance.has_parted = true;
    assert_eq!(seen_by_first(&all).terms_of_return(), None);
    all[1].stance.is_outvoted = true;
    let terms = seen_by_first(&all).terms_of_return().unwrap();
    assert_eq!(terms.floors[&SYSTEM_GROUP], Floor { term: Term(3), last: entry(2, 3) });
    assert_eq!(Reports { me: NodeId(2), ..seen_by_first(&all) }.terms_of_return(), None);
    all[2].stance.is_outvoted = true;
    assert_eq!(seen_by_first(&all).terms_of_return(), None);
}

#[test]
fn newer_log_of_a_learner_sets_no_floor_and_is_not_covered() {
    let all = [old(1, &[1], 1), old(2, &[1], 1), old(3, &[1, 1], 2), old(4, &[1, 1, 1], 3)];
    let terms = seen_by_first(&all).terms_of_return().unwrap();
    assert_eq!(terms.floors[&SYSTEM_GROUP].last, entry(1, 2));
    assert_eq!(all.map(|it| terms.covers(&it.logs)), [true, true, true, false]);
}

#[test]
fn no_committed_entry_is_given_up_for_a_return() {
    for (commit, may_return) in [(1, true), (2, false)] {
        let all = [old(1, &[1, 3], 1), old(2, &[1, 1], commit), old(3, &[1, 2], 1)];
        assert_eq!(seen_by_first(&all).terms_of_return().is_some(), may_return);
    }
}

#[test]
fn only_a_quorum_with_votes_can_replace_a_member() {
    let mut all = [1, 2, 3].map(|id| old(id, &[1], 1));
    for (at, is_enough) in [(1, false), (2, true)] {
        for it in &mut all {
            first(it).leader = Some(NodeId(2));
        }
        all[at].stance.is_old = false;
        let reports = seen_by_first(&all);
        assert_eq!(
            (reports.leader().is_some(), reports.has_sound_quorum()),
            (is_enough, is_enough)
        );
    }
    all[2].stance.has_parted = true;
    first(&mut all[2]).leader = None;
    assert!(seen_by_first(&all).leader().is_none() && !seen_by_first(&all).has_sound_quorum());
}

#[test]
fn return_waits_for_the_other_old_copies_that_take_part() {
    let mut all = [1, 2].map(|id| old(id, &[1], 1));
    first(&mut all[0]).leader = Some(NodeId(3));
    assert!(seen_by_first(&all).has_waiting_copy());
    all[1].stance.is_outvoted = true;
    assert!(!seen_by_first(&all).has_waiting_copy());
}

#[test]
fn floor_admits_no_second_vote_no_shorter_candidate_and_no_earlier_leader() {
    let floor = Floor { term: Term(5), last: entry(4, 9) };
    let admits =
        |own, message| floor.admits(own, &PeerMessage::Raft { group: SYSTEM_GROUP, message });
    for (term, pre_vote, last, is_admitted) in
        [(6, false, 9, true), (5, false, 9, false), (5, true, 9, true), (6, true, 8, false)]
    {
        let term = Term(term);
        let last = entry(4, last);
        let request = Message::RequestVote { term, pre_vote, last, transfer: false };
        assert_eq!(admits(entry(0, 0), request), is_admitted);
        for granted in [false, true] {
            let reply = Message::RequestVoteReply { term, pre_vote, granted };
            assert_eq!(admits(last, reply), is_admitted || !granted);
        }
    }
    let follows = |term| admits(entry(0, 0), Message::TimeoutNow { term: Term(term) });
    assert_eq!([4, 5].map(follows), [false, true]);
    assert_eq!([entry(4, 9), entry(5, 9)].map(|it| floor.is_reached_by(it)), [false, true]);
}

#[test]
fn standing_has_its_documented_bytes() {
    let standing = Some(Standing {
        run: 5,
        heard: 6,
        stance: Stance { is_old: true, ..Stance::default() },
        lead: Some((Term(3), 7)),
        others: [(NodeId(4), starts(&[9]))].into(),
        ..Standing::default()
    });
    let statement =
        Statement { wants_reply: false, starts: vec![], known: vec![], founders: vec![], standing };
    let statement = statement.with_logs(old(2, &[3], 1).logs);
    let padded = [10, 18, 5, 6, 3, 7, 4, 1, 1, 9, 0].into_iter().flat_map(|it| [0, it]);
    let log = [0, 2, 3, 0, 1, 0, 2, 0, 0, 3, 1, 3, 1, 48, 3, 1, 2, 3, 0, 0];
    let numbers = [0_u64, 0].into_iter().chain(padded).chain(log);
    let bytes: Vec<_> = [32, 0].into_iter().chain(numbers.flat_map(u64::to_le_bytes)).collect();
    assert_eq!(
        statement.encode(),
        PeerMessage::ServiceRequest { id: 0, body: bytes.clone().into() }
    );
    assert_eq!(Statement::decode(&bytes), Some(statement));
    assert_eq!(logs::decode(&bytes[194..bytes.len() - 1]), None);
}

#[test]
fn summary_shows_only_the_newest_terms() {
    let process = SteppedProcess::start(&MemoryVfs::new());
    let firsts = (1..200).map(|it| entry(it, it));
    let log = LogSummary::of(&process.raft.view(SYSTEM_GROUP).unwrap(), firsts);
    assert_eq!((log.terms.len(), log.terms[0]), (64, entry(136, 136)));
    assert_eq!([136, 137].map(|term| log.may_have(entry(term, 100))), [true, false]);
}
