//! Failures that model checking and Jepsen found in other implementations; `docs/raft-scenarios.md`
//! has the sources.

use quorate_raft::{AppendOutcome, Index, Message, NodeId, Role, Term};

use crate::solo::{Solo, id, range};

/// The leader of term 2 among three, whose own first entry follows two older ones.
fn leader() -> Solo {
    let mut solo = Solo::new(3, 1, &[1, 1]);
    solo.lead();
    solo
}

/// bakwc/PySyncObj#166.
#[test]
fn a_new_leader_that_knows_less_takes_no_commit_back() {
    let mut solo = leader();
    solo.matched(2, 3);
    solo.append(3, id(2, 3), &[3], 1);
    assert_eq!((solo.core.view().last, solo.core.view().commit), (id(3, 4), Index(3)));
}

/// bakwc/PySyncObj#167, zhebrak/raftos#25.
#[test]
fn answers_out_of_order_move_neither_match_nor_next_back() {
    let mut solo = leader();
    solo.matched(2, 3);
    solo.matched(2, 1);
    refuse_all(&mut solo);
    let peer = solo.core.view().peers().next().unwrap();
    assert_eq!((peer.match_index, peer.next_index), (Index(3), Index(4)));
}

/// Member 2 answers the first append: its log is empty.
fn refuse_all(solo: &mut Solo) {
    let outcome = AppendOutcome::Rejected { prev: Index(2), hint: id(0, 0) };
    solo.hear(2, Message::AppendEntriesReply { term: Term(2), round: 0, outcome });
}

/// willemt/raft#118.
#[test]
fn a_retry_carries_the_entries_that_are_missing() {
    let mut solo = leader();
    refuse_all(&mut solo);
    let (sent, _) = solo.sent(2);
    assert!(matches!(sent, Message::AppendEntries { entries, .. } if entries == range(1, 3)));
}

/// bakwc/PySyncObj#169, zhebrak/raftos#30.
#[test]
fn older_entries_neither_commit_alone_nor_hold_up_a_newer_one() {
    let mut solo = leader();
    for (matched, commit) in [(2, 0), (3, 3)] {
        solo.matched(2, matched);
        assert_eq!(solo.core.view().commit, Index(commit));
    }
}

/// daos-stack/raft#70.
#[test]
fn a_leader_votes_for_nobody_else() {
    let mut solo = leader();
    for term in [2, 3] {
        solo.request_vote(3, term, id(2, 3));
        assert_eq!((solo.core.view().role, solo.core.view().vote), (Role::Leader, Some(NodeId(1))));
    }
}

/// xnnyygn/xraft#33.
#[test]
fn a_vote_of_an_earlier_term_elects_nobody() {
    let mut solo = Solo::new(3, 1, &[]);
    solo.stand();
    solo.hear(2, Message::RequestVoteReply { term: Term(1), pre_vote: false, granted: true });
    assert_eq!(solo.core.view().role, Role::Candidate);
}
