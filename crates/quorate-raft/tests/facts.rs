//! Facts about a single member that figure 2 does not name: what it rejects, what it tolerates, and
//! joint quorums.

use quorate_raft::{
    Append, AppendOutcome, Config, EntryId, Event, Index, Io, IoToken, Message, NodeId, Notice,
    Origin, ProgressState, ReadContext, ReadGrant, Recovered, Reject, Role, SnapshotMeta,
    TERM_JUMP_MAX, TERM_MAX, Term, Verdict,
};

use crate::cluster::Cluster;
use crate::solo::{Solo, append, id, initial, metas, range, recovered};

fn malformed(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::Rejected(Reject::Malformed(_)))
}

/// tikv#7353, cockroach#128663: the follower lost a tail that its leader believes it has.
#[test]
fn a_commit_index_beyond_the_log_is_a_loss_and_commits_nothing() {
    let mut solo = Solo::new(3, 1, &[1, 1]);
    solo.hear(
        2,
        Message::Heartbeat { term: Term(1), commit: Index(9), round: 0, turn: 0, quiesce: false },
    );
    assert_eq!((solo.core.view().commit, solo.out.commit), (Index(0), None));
    let outcome = AppendOutcome::Lost { last: id(1, 2) };
    let told = Message::AppendEntriesReply { term: Term(1), round: 0, outcome };
    assert_eq!(solo.out.send.first().map(|sent| &sent.message), Some(&told));
}

/// The leader of term 2 had replaced entries 2 and 3, and the follower's disk has them back.
#[test]
fn a_heartbeat_does_not_commit_a_tail_that_an_old_disk_brought_back() {
    let heartbeat =
        Message::Heartbeat { term: Term(2), commit: Index(3), round: 0, turn: 0, quiesce: false };
    for (terms, commit) in [([1, 1, 1], 0), ([1, 2, 2], 3)] {
        let mut solo = Solo::new(3, 2, &terms);
        solo.hear(2, heartbeat.clone());
        assert_eq!(solo.core.view().commit, Index(commit), "{terms:?}");
    }
}

/// openraft#511, databend#7112: what lies before the log was committed, so it matches.
#[test]
fn an_append_from_before_the_log_matches() {
    let mut solo = Solo::start(Recovered {
        snapshot: SnapshotMeta { last: id(1, 5), ..initial(3) },
        applied: id(1, 5),
        entries: metas(&[1]),
        ..recovered(3, 2, None, &[])
    });
    solo.append(2, id(1, 3), &[1, 1, 1, 2], 5);
    let append = Append { range: range(7, 7), origin: Origin::Received { skip: 3 } };
    assert!(matches!(&solo.out.io[..], [Io::Save { append: Some(found), .. }] if *found == append));
    solo.append(2, id(1, 2), &[1], 5);
    let outcome = AppendOutcome::Matched(Index(5));
    assert_eq!(solo.sent(2).0, Message::AppendEntriesReply { term: Term(2), round: 0, outcome });
}

/// Leader completeness, from the follower's side.
#[test]
fn an_append_that_contradicts_a_committed_entry_is_refused() {
    let mut solo = Solo::new(3, 2, &[1, 1, 1]);
    solo.append(2, id(1, 3), &[], 2);
    let conflict = |index| {
        let index = Index(index);
        let committed = Term(1);
        let offered = Term(2);
        Verdict::Rejected(Reject::Conflict { index, committed, offered })
    };
    assert_eq!(solo.append(3, id(1, 1), &[2, 2], 0), conflict(2));
    assert_eq!(solo.append(3, id(2, 2), &[], 0), conflict(2));
    assert_eq!((solo.core.view().term, solo.core.view().last), (Term(2), id(1, 3)));
}

/// Election safety, from the follower's side.
#[test]
fn a_second_leader_in_a_term_is_refused() {
    let mut solo = Solo::new(3, 2, &[]);
    solo.append(2, id(0, 0), &[], 0);
    assert!(malformed(solo.hear(3, append(2, id(0, 0), &[], 0))));
    assert_eq!(solo.core.view().leader, Some(NodeId(2)));
    let mut leader = Solo::new(3, 0, &[]);
    leader.lead();
    assert!(malformed(leader.append(1, id(0, 0), &[], 0)));
}

/// openraft cecb5de8: the log that an acknowledgement of an earlier term covered may be gone.
#[test]
fn an_acknowledgement_of_an_earlier_term_counts_for_nothing() {
    let mut solo = Solo::new(3, 4, &[1, 2]);
    solo.lead();
    let outcome = AppendOutcome::Matched(Index(2));
    assert_eq!(
        solo.hear(2, Message::AppendEntriesReply { term: Term(4), round: 0, outcome }),
        Verdict::Stale
    );
    assert_eq!(solo.core.view().peers().next().unwrap().match_index, Index(0));
}

/// CCF#5674, "Smart Casual Verification": a rejection moves neither match nor commit, whatever it
/// hints.
#[test]
fn a_refusal_is_never_an_acknowledgement() {
    let mut solo = Solo::new(3, 1, &[1, 1]);
    solo.lead();
    let outcome = AppendOutcome::Rejected { prev: Index(2), hint: id(2, 3) };
    solo.hear(2, Message::AppendEntriesReply { term: Term(2), round: 0, outcome });
    assert_eq!(solo.core.view().peers().next().unwrap().match_index, Index(0));
    assert_eq!(solo.core.view().commit, Index(0));
}

#[test]
fn answers_to_what_was_never_sent_are_refused() {
    let mut solo = Solo::new(3, 0, &[]);
    solo.lead();
    assert!(malformed(solo.matched(2, 2)));
    assert!(malformed(solo.hear(2, Message::HeartbeatReply { term: Term(1), round: 1 })));
    assert!(malformed(solo.give(Event::IoDone { token: IoToken(99) })));
    assert_eq!(solo.matched(9, 1), Verdict::Stale, "it is no member, or no more");
    assert_eq!(solo.matched(1, 1), Verdict::Rejected(Reject::UnknownPeer(NodeId(1))));
}

/// openraft#1220: adopting a candidate's term is not a vote for it.
#[test]
fn a_higher_term_is_not_a_vote() {
    let mut solo = Solo::new(3, 1, &[1, 1]);
    solo.request_vote(2, 5, id(1, 1));
    let view = solo.core.view();
    assert_eq!((view.term, view.vote), (Term(5), None));
    solo.request_vote(3, 5, id(1, 2));
    assert_eq!(solo.core.view().vote, Some(NodeId(3)));
}

/// One proposal is one message per follower, unless it exceeds the message size limit.
#[test]
fn a_batch_travels_as_one_message() {
    let mut solo = Solo::new(3, 0, &[]);
    solo.lead();
    solo.matched(2, 1);
    solo.matched(3, 1);
    solo.propose(500);
    assert_eq!(solo.receivers(), [2, 3]);
    solo.give(Event::Propose { sizes: &[200_000, 200_000] });
    assert_eq!(solo.receivers(), [2, 2, 3, 3]);
    assert!(solo.core.view().peers().all(|peer| peer.state == ProgressState::Replicate));
}

#[test]
fn an_early_wake_does_nothing() {
    let mut solo = Solo::new(3, 0, &[]);
    solo.lead();
    assert_eq!(
        (solo.give(Event::Wake), &solo.out),
        (Verdict::Ok, &quorate_raft::Effects::default())
    );
}

#[test]
fn a_lone_voter_needs_no_timer() {
    let mut solo = Solo::new(1, 0, &[]);
    assert_eq!(solo.core.next_deadline(), Some(solo.now));
    solo.wake();
    solo.sync();
    assert_eq!(solo.core.next_deadline(), None);
    assert_eq!((solo.core.view().role, solo.core.view().commit), (Role::Leader, Index(1)));
}

/// A restarted member starts as a follower, even if it led (openraft#1246, L18).
#[test]
fn a_restarted_leader_does_not_lead() {
    let solo = Solo::start(recovered(3, 7, Some(1), &[7]));
    assert_eq!((solo.core.view().role, solo.core.view().leader), (Role::Follower, None));
}

#[test]
fn a_read_without_a_leader_is_dropped_at_once() {
    let mut solo = Solo::new(3, 0, &[]);
    solo.give(Event::Read { context: ReadContext(5) });
    assert_eq!(solo.out.reads_dropped, [ReadContext(5)]);
}

/// A joint configuration (Raft paper 6): members 1 to 3 are incoming, members 1, 4 and 5 outgoing.
fn joint() -> Solo {
    let mut membership = initial(3).membership;
    membership.voters_outgoing = [1, 4, 5].map(NodeId).into();
    let snapshot = SnapshotMeta { membership, ..initial(3) };
    Solo::start(Recovered { snapshot, ..recovered(3, 0, None, &[]) })
}

fn lead_joint() -> Solo {
    let mut solo = joint();
    solo.wake();
    assert_eq!(solo.receivers(), [2, 3, 4, 5]);
    for voter in [2, 3, 4] {
        assert_eq!(solo.core.view().role, Role::PreCandidate);
        solo.hear(
            voter,
            Message::RequestVoteReply { term: Term(1), pre_vote: true, granted: true },
        );
    }
    solo.sync();
    for voter in [2, 3, 5] {
        assert_eq!(solo.core.view().role, Role::Candidate);
        solo.hear(
            voter,
            Message::RequestVoteReply { term: Term(1), pre_vote: false, granted: true },
        );
    }
    assert_eq!(solo.core.view().role, Role::Leader);
    solo.sync();
    solo
}

/// Raft paper 6: "Agreement (for elections and entry commitment) requires separate majorities from
/// both".
#[test]
fn a_joint_configuration_elects_and_commits_by_both_halves() {
    let mut solo = lead_joint();
    solo.matched(2, 1);
    solo.matched(3, 1);
    assert_eq!(solo.core.view().commit, Index(0));
    solo.matched(5, 1);
    assert_eq!(solo.core.view().commit, Index(1));
}

/// CCF 6.0.17, #7375: a leader must hear from a majority of each half.
#[test]
fn a_joint_configuration_loses_its_quorum_by_one_half() {
    let mut solo = lead_joint();
    let lost = Notice::QuorumLost { term: Term(1) };
    for _ in 0..30 {
        solo.wake();
        if solo.out.notices.contains(&lost) {
            assert_eq!(solo.core.view().role, Role::Follower);
            return;
        }
        for voter in [2, 3] {
            solo.hear(voter, Message::HeartbeatReply { term: Term(1), round: 0 });
        }
    }
    panic!("it leads on without the outgoing half");
}

/// The followers may still hear a leader that hears none of them.
#[test]
fn a_deaf_leader_hands_over_one_election_timeout_after_the_last_reply() {
    let Config { election_timeout_ns, heartbeat_interval_ns, .. } = Config::default();
    // The silence begins at every phase of the periodic check.
    for answered in 1..=12 {
        let mut solo = Solo::new(3, 0, &[]);
        solo.lead();
        for _ in 0..answered {
            solo.wake();
            solo.hear(2, Message::HeartbeatReply { term: Term(1), round: 0 });
        }
        let heard_at = solo.now;
        for _ in 0..30 {
            if solo.core.view().role == Role::Leader {
                solo.wake();
            }
        }
        let bounds = election_timeout_ns..=election_timeout_ns + heartbeat_interval_ns;
        assert!(bounds.contains(&solo.now.since(heard_at)), "{answered}: {:?}", solo.now);
        let sent: Vec<_> = solo.out.send.iter().map(|send| &send.message).collect();
        assert_eq!(sent, [&Message::TimeoutNow { term: Term(1) }]);
    }
}

/// One frame must not exhaust the terms: any message raises the term by a bounded amount, and the
/// notice names its sender.
#[test]
fn no_message_raises_the_term_by_more_than_a_jump() {
    let far = Term(TERM_MAX);
    let messages: [Message<Vec<u64>>; 6] = [
        Message::RequestVote { term: far, pre_vote: false, last: id(9, 9), transfer: true },
        Message::RequestVoteReply { term: far, pre_vote: false, granted: false },
        append(TERM_MAX, id(0, 0), &[9], 0),
        Message::Heartbeat { term: far, commit: Index(0), round: 0, turn: 0, quiesce: false },
        Message::HeartbeatReply { term: far, round: 0 },
        Message::TimeoutNow { term: far },
    ];
    for message in messages {
        let mut solo = Solo::new(3, 2, &[1]);
        solo.hear(2, message.clone());
        let view = solo.core.view();
        let raised = Term(2 + TERM_JUMP_MAX);
        assert_eq!((view.term, view.leader, view.vote), (raised, None, None), "{message:?}");
        assert_eq!(view.last, id(1, 1), "nothing else is taken in: {message:?}");
        let jump = Notice::TermJump { from: NodeId(2), claimed: far, term: raised };
        assert!(solo.out.notices.contains(&jump), "{message:?}: {:?}", solo.out.notices);
        solo.sync();
        solo.wake();
        assert_eq!(solo.core.view().role, Role::PreCandidate, "it can still be elected");
    }
}

/// A pre-vote raises no member's term, however far ahead it is.
#[test]
fn a_pre_vote_in_a_far_term_changes_nothing() {
    let mut solo = Solo::new(3, 2, &[1]);
    let far = Term(TERM_MAX);
    solo.hear(
        2,
        Message::RequestVote { term: far, pre_vote: true, last: id(9, 9), transfer: true },
    );
    assert_eq!((solo.core.view().term, &solo.out.io[..]), (Term(2), &[][..]));
}

/// The others eventually catch up with a member that really is so far ahead.
#[test]
fn members_whose_terms_are_many_jumps_apart_come_together() {
    let mut cluster = Cluster::new(&Config::default(), 3, 0, 1);
    cluster.forge(NodeId(3), &[], 4 * TERM_JUMP_MAX + 7);
    cluster.heal_and_expect_progress();
    assert!(cluster.view(NodeId(1)).term > Term(4 * TERM_JUMP_MAX));
}

/// Of two candidates the better one retries soon. The sender of a pre-vote may still vote for it,
/// so it keeps waiting in that case.
#[test]
fn a_candidate_hurries_when_a_worse_one_stands_beside_it() {
    let mut solo = Solo::new(5, 3, &[2, 3]);
    solo.wake();
    for voter in 2..=3 {
        let granted = Message::RequestVoteReply { term: Term(4), pre_vote: true, granted: true };
        solo.hear(voter, granted);
    }
    let asks = |pre_vote| Message::RequestVote {
        term: Term(4),
        pre_vote,
        last: id(2, 1),
        transfer: false,
    };
    let due = solo.core.next_deadline();
    solo.hear(4, asks(true));
    assert_eq!((solo.core.view().role, solo.core.next_deadline()), (Role::Candidate, due));
    solo.hear(4, asks(false));
    let soon = solo.now.after(Config::default().election_timeout_ns);
    assert_eq!(solo.core.view().role, Role::Candidate);
    assert!(solo.core.next_deadline() < due.min(Some(soon)));
}

/// All earlier entries are known to be committed; only the leader's own no-op is not.
#[test]
fn a_new_leader_answers_reads_before_it_commits_anything_if_nothing_was_open() {
    let answers = |commit: u64| {
        let mut solo = Solo::new(3, 0, &[]);
        solo.append(1, EntryId::default(), &[1, 1], commit);
        solo.sync();
        solo.lead();
        solo.give(Event::Read { context: ReadContext(7) });
        let term = solo.core.view().term;
        let round = 1;
        solo.hear(2, Message::HeartbeatReply { term, round });
        solo.out.reads.clone()
    };
    assert_eq!(answers(2), [ReadGrant { context: ReadContext(7), index: Index(2) }]);
    assert_eq!(answers(1), [], "the second entry may have been committed");
}

#[test]
fn reads_beyond_four_rounds_wait_together_for_the_next() {
    let mut solo = Solo::new(3, 1, &[]);
    solo.append(1, id(0, 0), &[], 0);
    let mut asked = Vec::new();
    for read in 0..9 {
        solo.give(Event::Read { context: ReadContext(read) });
        asked.append(&mut solo.out.send);
    }
    assert_eq!(asked.len(), 4);
    let answer = |solo: &mut Solo, question| {
        let Message::ReadIndex { term, context } = question else { panic!("{question:?}") };
        solo.hear(2, Message::ReadIndexReply { term, context, index: Some(Index(0)) });
        solo.out.reads.len()
    };
    assert_eq!(answer(&mut solo, asked.remove(3).message), 4);
    let next = solo.sent(2).0;
    assert_eq!(answer(&mut solo, next), 5);
}

#[test]
fn a_read_that_a_living_leader_never_answers_is_dropped_after_four_election_timeouts() {
    let mut solo = Solo::new(3, 1, &[]);
    solo.append(1, id(0, 0), &[], 0);
    solo.sync();
    solo.give(Event::Read { context: ReadContext(7) });
    for halves in 1..=8 {
        solo.now = solo.now.after(Config::default().election_timeout_ns / 2);
        solo.give(Event::Wake);
        assert_eq!(solo.out.reads_dropped.len(), usize::from(halves == 8), "{halves}");
        solo.append(1, id(0, 0), &[], 0);
    }
}
