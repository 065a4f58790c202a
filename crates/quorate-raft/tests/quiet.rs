//! Quiet groups, and the events that wake their members.

use quorate_raft::{
    Config, EntryId, Event, Fault, Index, Membership, Message, NodeId, Role, Term, Verdict,
};

use crate::solo::{Solo, config, id, recovered};

const LEADER: NodeId = NodeId(2);

fn heartbeat(commit: u64, quiesce: bool) -> Message<Vec<u64>> {
    Message::Heartbeat { term: Term(1), commit: Index(commit), round: 0, turn: 0, quiesce }
}

fn sleepy() -> Solo {
    Solo::start_as(Config { quiesces: true, ..config(1) }, recovered(3, 0, None, &[]), 1)
}

/// A quiet follower of member 2 with one committed entry.
fn quiet_follower() -> Solo {
    let mut solo = sleepy();
    solo.append(1, EntryId::default(), &[1], 0);
    solo.sync();
    assert_eq!(solo.hear(LEADER.0, heartbeat(1, false)), Verdict::Ok);
    assert_eq!(solo.receivers(), [2]);
    solo.hear(LEADER.0, heartbeat(1, true));
    assert_eq!((solo.receivers(), solo.core.next_deadline()), (vec![], None));
    assert!(solo.core.view().is_quiet);
    solo
}

impl Solo {
    fn answers_candidate(&mut self) -> bool {
        let last = id(1, 1);
        let pre_vote = true;
        self.hear(3, Message::RequestVote { term: Term(2), pre_vote, last, transfer: false });
        self.receivers().contains(&3)
    }
}

#[test]
fn a_follower_that_lacks_something_answers_and_stays_awake() {
    let mut solo = sleepy();
    solo.append(1, EntryId::default(), &[1], 0);
    solo.hear(LEADER.0, heartbeat(1, true));
    assert_eq!(solo.receivers(), [2], "its entry is not durable");
    assert!(solo.core.next_deadline().is_some());
}

#[test]
fn whoever_asks_a_quiet_follower_for_votes_is_refused_for_an_election_timeout() {
    let mut solo = quiet_follower();
    solo.now = solo.now.after(3_600_000_000_000);
    assert!(!solo.answers_candidate());
    let deadline = solo.core.next_deadline().unwrap();
    assert!(deadline.since(solo.now) >= 1_000_000_000);
    solo.now = solo.now.after(1_000_000_000);
    assert!(solo.answers_candidate());
}

/// Otherwise a member that can neither reach the leader nor lead would make the others presume the
/// leader dead.
#[test]
fn a_quiet_follower_that_is_asked_for_votes_asks_whether_its_leader_is_there() {
    let mut solo = quiet_follower();
    solo.answers_candidate();
    assert_eq!(solo.receivers(), [2]);
    let mut solo = quiet_follower();
    let last = id(1, 1);
    let pre_vote = true;
    solo.hear(9, Message::RequestVote { term: Term(2), pre_vote, last, transfer: false });
    assert!(solo.core.view().is_quiet, "who left and lacks nothing wakes nobody");
}

#[test]
fn a_leader_that_was_quiet_hands_over_to_who_is_there_when_its_disk_fails() {
    let mut solo = quiet_leader();
    solo.give(Event::Fault(Fault::DiskFull));
    let sent: Vec<_> = solo.out.send.iter().map(|send| (send.to.0, &send.message)).collect();
    assert!(matches!(sent[0].1, Message::TimeoutNow { .. }), "{sent:?}");
    assert!(sent.iter().any(|(_, message)| matches!(message, Message::Heartbeat { .. })));
}

#[test]
fn a_quiet_follower_whose_leaders_node_is_silent_has_waited_long_enough() {
    let mut solo = quiet_follower();
    solo.now = solo.now.after(3_600_000_000_000);
    assert_eq!(solo.give(Event::Silent { node: NodeId(3) }), Verdict::Stale, "it does not lead");
    assert_eq!(solo.give(Event::Silent { node: LEADER }), Verdict::Ok);
    assert!(solo.core.next_deadline().unwrap().since(solo.now) <= 1_000_000_000);
    assert!(solo.answers_candidate());
    solo.wake();
    assert_eq!(solo.core.view().role, Role::PreCandidate);
}

/// A quiet leader of three, whose followers have acknowledged everything.
fn quiet_leader() -> Solo {
    let mut solo = sleepy();
    solo.lead();
    for peer in 2..=3 {
        solo.matched(peer, 1);
    }
    for _ in 0..20 {
        solo.wake();
        if solo.core.view().is_quiet {
            assert_eq!((solo.receivers(), solo.core.next_deadline()), (vec![2, 3], None));
            return solo;
        }
        for peer in 2..=3 {
            solo.hear(peer, Message::HeartbeatReply { term: Term(1), round: 0 });
        }
    }
    panic!("it never falls silent: {:?}", solo.core.view());
}

#[test]
fn a_quiet_leader_is_woken_by_whoever_does_not_agree() {
    let mut solo = quiet_leader();
    solo.now = solo.now.after(3_600_000_000_000);
    solo.hear(2, Message::HeartbeatReply { term: Term(1), round: 0 });
    assert_eq!(solo.core.next_deadline(), None, "it answers an earlier heartbeat");
    solo.hear(2, Message::HeartbeatReply { term: Term(1), round: 1 });
    assert_eq!(solo.core.next_deadline(), Some(solo.now));
    solo.wake();
    assert_eq!((solo.receivers(), solo.core.view().role), (vec![2, 3], Role::Leader));
}

/// Otherwise the member would be left with no leader and no deadline.
#[test]
fn a_late_refusal_of_a_later_term_wakes_whoever_is_quiet() {
    for mut solo in [quiet_leader(), quiet_follower()] {
        let term = Term(9);
        let pre_vote = false;
        let granted = false;
        solo.hear(3, Message::RequestVoteReply { term, pre_vote, granted });
        assert_eq!(solo.core.view().leader, None);
        assert!(solo.core.next_deadline().is_some());
    }
}

/// Otherwise the leader would send its next `quiesce` heartbeat at once, as fast as replies arrive.
#[test]
fn whoever_does_not_agree_is_told_once_in_an_interval() {
    let mut solo = quiet_leader();
    solo.now = solo.now.after(1_000_000);
    solo.hear(2, Message::HeartbeatReply { term: Term(1), round: 1 });
    assert_eq!(solo.core.next_deadline(), Some(solo.now.after(99_000_000)));
}

#[test]
fn a_quiet_leader_appends_at_once_and_is_asked_for_votes_in_vain() {
    let mut solo = quiet_leader();
    solo.propose(1);
    assert_eq!(solo.receivers(), [2, 3]);
    let mut solo = quiet_leader();
    assert!(!solo.answers_candidate());
    solo.wake();
    assert_eq!(solo.receivers(), [2, 3]);
}

#[test]
fn who_never_answers_is_left_behind() {
    let mut solo = sleepy();
    solo.lead();
    solo.matched(2, 1);
    let beats = (1..100).find(|_| {
        solo.wake();
        let is_quiet = solo.core.view().is_quiet;
        if !is_quiet {
            solo.hear(2, Message::HeartbeatReply { term: Term(1), round: 0 });
        }
        is_quiet
    });
    assert!(beats.is_some_and(|beats| beats > 40), "{beats:?}");
    let is_last = |to| matches!(solo.sent(to).0, Message::Heartbeat { quiesce: true, .. });
    assert_eq!([2, 3].map(is_last), [true, false], "who lacks entries would take its own for all");
    solo.hear(3, Message::HeartbeatReply { term: Term(1), round: 0 });
    assert!(solo.core.next_deadline().is_some(), "its answer was slow, and it is there");
}

#[test]
fn a_peer_that_is_left_behind_with_all_entries_is_asked_to_reply() {
    let mut solo = sleepy();
    solo.lead();
    solo.matched(2, 1);
    solo.matched(3, 1);
    let falls_silent = (1..100).any(|_| {
        solo.wake();
        let is_quiet = solo.core.view().is_quiet;
        if !is_quiet {
            solo.hear(2, Message::HeartbeatReply { term: Term(1), round: 0 });
        }
        is_quiet
    });
    assert!(falls_silent);
    let is_last = |to| matches!(solo.sent(to).0, Message::Heartbeat { quiesce: true, .. });
    assert_eq!([2, 3].map(is_last), [true, false]);
}

/// One faulted disk must not keep all of its node's groups awake.
#[test]
fn a_follower_whose_disk_is_full_falls_silent_with_the_others() {
    let mut solo = sleepy();
    solo.append(1, EntryId::default(), &[1], 0);
    solo.sync();
    solo.hear(LEADER.0, heartbeat(1, false));
    solo.give(Event::Fault(Fault::DiskFull));
    solo.hear(LEADER.0, heartbeat(1, true));
    assert!(solo.core.view().is_quiet);
}

/// It never learns that it was removed, and requests votes for as long as it runs.
#[test]
fn a_removed_member_that_still_runs_keeps_nobody_awake() {
    let mut solo = quiet_leader();
    let membership = Membership::of_voters([1, 2].map(NodeId));
    solo.give(Event::ChangeMembership { membership: &membership });
    for index in 2..=3 {
        solo.sync();
        solo.matched(2, index);
    }
    assert_eq!(solo.core.view().membership, &membership);
    let falls_silent = (0..100).any(|_| {
        solo.hear(2, Message::HeartbeatReply { term: Term(1), round: 0 });
        assert!(!solo.answers_candidate());
        solo.wake();
        solo.core.view().is_quiet
    });
    assert!(falls_silent);
    assert!(!solo.answers_candidate());
    assert_eq!((solo.core.view().role, solo.core.next_deadline()), (Role::Leader, None));
}
