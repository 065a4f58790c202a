//! The adaptive election timeout.

use quorate_raft::{EntryId, Event, Index, Message, NodeId, Role, Term, Verdict};

use crate::solo::Solo;

const MS: u64 = 1_000_000;
const LEADER: NodeId = NodeId(2);

impl Solo {
    /// The leader of term 1 is heard after `silence_ms`; `turn` members campaign before this
    /// member.
    fn heartbeat(&mut self, silence_ms: u64, turn: u8) {
        self.now = self.now.after(silence_ms * MS);
        self.hear(
            LEADER.0,
            Message::Heartbeat { term: Term(1), commit: Index(0), round: 0, turn, quiesce: false },
        );
    }

    /// The time until the election timeout, in milliseconds.
    fn waits_ms(&self) -> u64 {
        self.core.next_deadline().unwrap().since(self.now) / MS
    }

    /// Whether it would vote for member 3.
    fn would_vote(&mut self) -> bool {
        let last = EntryId::default();
        self.hear(3, Message::RequestVote { term: Term(2), pre_vote: true, last, transfer: false });
        matches!(
            self.out.send.first().map(|send| &send.message),
            Some(Message::RequestVoteReply { granted: true, .. })
        )
    }
}

#[test]
fn after_minutes_of_regular_heartbeats_a_few_are_waited_for_and_after_a_long_silence_more() {
    let mut solo = Solo::adaptive();
    solo.heartbeat(100, 0);
    assert!((1_000..1_100).contains(&solo.waits_ms()), "{} ms", solo.waits_ms());
    (0..3_000).for_each(|_| solo.heartbeat(100, 0));
    assert!((400..500).contains(&solo.waits_ms()), "{} ms", solo.waits_ms());
    solo.heartbeat(100, 1);
    assert!(
        (500..600).contains(&solo.waits_ms()),
        "another one asks first: {} ms",
        solo.waits_ms()
    );
    solo.heartbeat(230, 0);
    assert!((920..1_040).contains(&solo.waits_ms()), "{} ms", solo.waits_ms());
}

#[test]
fn a_leader_whose_process_has_ended_is_not_waited_for() {
    let mut solo = Solo::adaptive();
    solo.heartbeat(100, 0);
    assert!(!solo.would_vote());
    assert_eq!(solo.give(Event::Gone { node: NodeId(3) }), Verdict::Stale, "it does not lead");
    assert_eq!(solo.give(Event::Gone { node: LEADER }), Verdict::Ok);
    assert!(solo.waits_ms() < 15 && solo.would_vote());
    solo.wake();
    assert_eq!(solo.core.view().role, Role::PreCandidate);
}

#[test]
fn false_report_of_a_gone_leader_disables_further_reports() {
    let mut solo = Solo::adaptive();
    solo.heartbeat(100, 0);
    assert_eq!(solo.give(Event::Gone { node: LEADER }), Verdict::Ok);
    solo.heartbeat(5, 0);
    assert_eq!(solo.core.view().leader, Some(LEADER));
    assert_eq!(solo.give(Event::Gone { node: LEADER }), Verdict::Stale);
    (0..7_000).for_each(|_| solo.heartbeat(100, 0));
    assert_eq!(solo.give(Event::Gone { node: LEADER }), Verdict::Ok);
}

/// After a pause of its own process, a leader's message may still be unread.
#[test]
fn paused_follower_waits_one_more_heartbeat_once() {
    let mut solo = Solo::adaptive();
    solo.heartbeat(100, 0);
    solo.sync();
    solo.now = solo.core.next_deadline().unwrap().after(200 * MS);
    solo.give(Event::Wake);
    assert_eq!((solo.core.view().role, solo.waits_ms()), (Role::Follower, 100));
    solo.wake();
    assert_eq!(solo.core.view().role, Role::PreCandidate);
}
