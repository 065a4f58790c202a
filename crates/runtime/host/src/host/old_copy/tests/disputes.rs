//! Whose word counts, and who keeps a vote.

use std::collections::BTreeMap;

use super::*;

/// Starts a directory whose earlier run has left the logs with another mark than they have now.
fn started_after_writes(vfs: &MemoryVfs) -> Guarded {
    let earlier = Guarded::off(vfs);
    earlier.guard.open(settings()).unwrap();
    earlier.guard.state().record.lock().first_mark ^= 1;
    earlier.guard.count_start(2).unwrap();
    drop(earlier);
    Guarded::start(vfs, 3)
}

fn with_step(mut starts: Vec<Generation>) -> Vec<Generation> {
    starts.last_mut().unwrap().step = 1;
    starts
}

#[test]
fn start_is_stored_only_from_a_process_that_gets_the_messages() {
    let one = Guarded::start(&MemoryVfs::new(), 1);
    one.hear_process(starts(&[7]), &[], one.standing());
    one.hear_process(starts(&[7, 8]), &[], Standing { heard: 0, ..one.standing() });
    let question = one.said().pop().unwrap();
    assert_eq!((question.wants_reply, question.known), (true, starts(&[7])));
    assert_eq!(question.standing.unwrap().heard, 77);
    one.hear_process(starts(&[7, 8]), &[], one.standing());
    assert_eq!(one.said().pop().unwrap().known, starts(&[7, 8]));
}

#[test]
fn started_copy_of_a_peer_takes_no_vote() {
    let mut one = Guarded::start(&MemoryVfs::new(), 1);
    let later = one.own_starts(&[1, 2]);
    one.hear_process(starts(&[7]), &later, Standing { heard: 0, ..one.standing() });
    assert!(one.end().is_none() && !one.guard.is_old() && !one.passes_message());
    one.hear_process(starts(&[7]), &later[..1], one.standing());
    assert!(one.passes_message());
}

#[test]
fn writes_count_as_going_on_only_if_they_follow_the_copy() {
    for has_seen_the_writer in [false, true] {
        let vfs = MemoryVfs::new();
        drop(Guarded::start(&vfs, 1));
        let mut one = started_after_writes(&vfs);
        one.guard.greet(TWO);
        let mut lost = Generations { own: one.said().pop().unwrap().starts, ..Default::default() };
        lost.own.truncate(1 + usize::from(has_seen_the_writer));
        // However often the lost history has started.
        (10..20).for_each(|nonce| lost.begin(nonce));
        one.hear_process(starts(&[7]), &lost.own, one.standing());
        assert!(one.end().is_none() && !one.passes_message());
        let stance = one.guard.state().dispute.lock().stance();
        assert_eq!((stance.is_old, stance.has_parted), (has_seen_the_writer, !has_seen_the_writer));
    }
}

#[test]
fn old_copy_drops_the_messages_that_had_passed_the_gate() {
    let mut one = Guarded::start(&MemoryVfs::new(), 1);
    one.hear_process(starts(&[7]), &one.own_starts(&[1, 2]), one.standing());
    assert!(one.end().is_none());
    let last = quorate_raft::EntryId::default();
    let message = Message::RequestVote { term: Term(9), pre_vote: false, last, transfer: true };
    one.process.host.take_peer_message(TWO, PeerMessage::Raft { group: SYSTEM_GROUP, message });
    assert!(one.end().is_none());
    assert_ne!(one.process.raft.view(SYSTEM_GROUP).unwrap().term, Term(9));
}

#[test]
fn peer_on_an_old_copy_or_without_a_majority_is_ignored() {
    let one = Guarded::start(&MemoryVfs::new(), 1);
    let known = [one.shown()];
    let stance = Stance { is_old: true, is_outvoted: true, has_parted: true };
    for (shown, stance, passes) in [
        (&[7, 8][..], Stance::default(), true),
        (&[7, 9], Stance::default(), false),
        (&[7, 8, 10], Stance::default(), true),
        (&[7, 8, 10], stance, false),
    ] {
        one.hear_process(starts(shown), &known, Standing { stance, ..one.standing() });
        assert_eq!(one.passes_message(), passes);
    }
    assert!(one.guard.evidence_for(TWO).is_none());
}

#[test]
fn liar_cannot_part_two_members_by_its_starts() {
    for distrusts in [false, true] {
        let start = if distrusts { Guarded::distrusting } else { Guarded::start };
        let one = start(&MemoryVfs::new(), 1);
        let third = NodeId(3);
        one.guard.state().record.lock().shown.peers.insert(third, with_step(starts(&[5, 6])));
        let others = [(third, with_step(starts(&[5, 7])))].into();
        one.hear_process(starts(&[7]), &[one.shown()], Standing { others, ..one.standing() });
        assert_eq!(one.passes_message(), distrusts);
    }
}

#[test]
fn outvoted_peer_makes_no_second_history() {
    let one = Guarded::start(&MemoryVfs::new(), 1);
    let third = NodeId(3);
    one.guard.state().record.lock().shown.peers.insert(third, with_step(starts(&[5, 6])));
    for is_outvoted in [false, true] {
        let others = [(third, with_step(starts(&[5, 7])))].into();
        let stance = Stance { is_old: true, is_outvoted, has_parted: false };
        one.hear_process(starts(&[7]), &[], Standing { stance, others, ..one.standing() });
        assert_eq!(one.guard.parted_peers().is_empty(), is_outvoted);
        assert!(!one.passes_message());
    }
}

#[test]
fn only_later_starts_of_the_same_history_are_learnt_from_another_member() {
    let third = NodeId(3);
    for (theirs, is_learnt) in [
        (with_step(starts(&[5, 6, 7])), true),
        (starts(&[5, 6, 7]), false),
        (with_step(starts(&[5, 8, 9])), false),
        (with_step(starts(&[5, 6].into_iter().chain(10..70).collect::<Vec<_>>())).repeat(2), false),
    ] {
        let mut record = Record::default();
        record.shown.peers.insert(third, starts(&[5, 6]));
        record.learn(&[(third, theirs.clone())].into());
        assert_eq!(record.shown.peers[&third] == theirs, is_learnt);
    }
}

#[test]
fn starts_of_a_former_member_stay_until_each_peer_has_followed_the_leader() {
    let former = NodeId(3);
    let peers = [TWO].into();
    let mut record = Record::default();
    record.shown.peers = [(TWO, starts(&[7])), (former, starts(&[5]))].into();
    assert!(record.note_starts(TWO, &with_step(starts(&[7])), Some(Term(2))));
    for (term, stays) in [(None, true), (Some(Term(3)), true), (Some(Term(2)), false)] {
        record.retain(&peers, term);
        assert_eq!(record.shown.peers.contains_key(&former), stays);
    }
}

#[test]
fn unmet_members_are_learnt_from_the_same_history_and_shown_once_they_are_stored() {
    let vfs = MemoryVfs::new();
    let one = Guarded::start(&vfs, 1);
    let others: BTreeMap<_, _> = [(NodeId(3), starts(&[5, 6]))].into();
    one.hear_process(starts(&[7]), &[], Standing { others: others.clone(), ..one.standing() });
    assert_eq!(one.guard.statement(TWO, false).standing.unwrap().others, [].into());

    let mut record = Record::default();
    assert!(record.learn_unmet(&others) && !record.learn_unmet(&others));
    assert_eq!(record.shown.peers, [].into());
    let draft = record.draft();
    assert_eq!(draft.content.peers, others);
    record.finish(draft, true);
    assert!(record.shown.peers == others && !record.learn_unmet(&others));
}

#[test]
fn forgotten_starts_and_those_beyond_the_limits_are_not_learnt() {
    let of = |member, starts| [(NodeId(member), starts)].into();
    let mut record = Record::default();
    record.forget(NodeId(3));
    record.learn(&of(3, with_step(starts(&[5]))));
    assert!(!record.learn_unmet(&of(3, starts(&[5]))) && record.shown.peers[&NodeId(3)].is_empty());
    assert!(!record.learn_unmet(&of(4, Vec::new())));
    assert!(!record.learn_unmet(&of(4, starts(&[5]).repeat(65))));
    assert_eq!((10..100).filter(|it| record.learn_unmet(&of(*it, starts(&[5])))).count(), 63);

    let mut record = Record::default();
    record.shown.peers = of(TWO.0, starts(&[7]));
    record.note_starts(TWO, &with_step(starts(&[7])), Some(Term(2)));
    for (term, is_learnt) in [(2, false), (3, true)] {
        record.retain(&[TWO].into(), Some(Term(term)));
        assert_eq!(record.learn_unmet(&of(3, starts(&[5]))), is_learnt);
    }
}

#[test]
fn leader_answers_only_a_peer_that_has_shown_the_same_history() {
    let one = Guarded::start(&MemoryVfs::new(), 1);
    assert!(!one.guard.may_lead(TWO) && one.said().pop().unwrap().wants_reply);
    one.hear_process(starts(&[7]), &[], one.standing());
    assert!(one.guard.may_lead(TWO));
    one.hear_process(starts(&[7]), &one.own_starts(&[1, 2]), one.standing());
    assert!(!one.guard.may_lead(TWO));
    assert!(Guarded::off(&MemoryVfs::new()).guard.may_lead(TWO));
}

#[test]
fn starts_of_former_members_are_bounded() {
    let mut record = Record::default();
    for (count, kept) in [(64, 64), (65, 1)] {
        record.shown.peers = (1..=count).map(|it| (NodeId(it), starts(&[it]))).collect();
        record.retain(&[TWO].into(), None);
        assert_eq!(record.shown.peers.len(), kept);
    }
}

#[test]
fn first_step_follows_the_first_entry_at_once() {
    let one = Guarded::start(&MemoryVfs::new(), 1);
    one.guard.state().log_was_synced.store(true, Relaxed);
    one.tick_after(STEP);
    one.run_jobs();
    assert_eq!(one.shown().step, 0);
    one.write_log();
    one.tick_after(Duration::ZERO);
    one.run_jobs();
    assert_eq!(one.shown().step, 1);
}

#[test]
fn first_step_of_a_peer_is_stored_at_once() {
    let vfs = MemoryVfs::new();
    let one = Guarded::start(&vfs, 1);
    for shown in [starts(&[7]), with_step(starts(&[7]))] {
        one.hear_process(shown, &[], one.standing());
    }
    drop(one);
    let one = Guarded::start(&vfs, 2);
    one.guard.greet(TWO);
    assert_eq!(one.said().pop().unwrap().known, with_step(starts(&[7])));
}

#[test]
fn adopted_generation_covers_only_the_earlier_steps_of_its_start() {
    let mut record = Record::default();
    record.shown.begin(1);
    let mut later = with_step(starts(&[1, 2]))[1];
    record.adopt(later);
    let steps = [0, 1, 2].map(|step| {
        later.step = step;
        record.has_reached(later)
    });
    assert_eq!(steps, [true, true, false]);
    assert!(!record.has_reached(starts(&[1, 3])[1]));
}

#[test]
fn forgotten_starts_leave_the_file() {
    let mut record = Record::default();
    record.shown.peers.insert(TWO, starts(&[7]));
    record.forget(TWO);
    assert!(record.has_unwritten);
}

#[test]
fn accusation_ends_with_the_next_statement_or_the_membership_of_its_peer() {
    for is_removed in [false, true] {
        let vfs = MemoryVfs::new();
        drop(Guarded::start(&vfs, 1));
        let mut one = started_after_writes(&vfs);
        assert!(!one.guard.is_reached());
        one.hear_process(starts(&[7]), &one.own_starts(&[1, 9]), one.standing());
        assert!(one.end().is_none() && one.guard.is_reached());
        assert_eq!(one.guard.left_behind(), [TWO].into());
        if is_removed {
            one.guard.state().dispute.lock().retain(&[].into());
        } else {
            one.hear_process(starts(&[7]), &[one.shown()], one.standing());
        }
        assert_eq!(one.guard.state().dispute.lock().stance(), Stance::default());
    }
}

#[test]
fn known_old_copy_stays_up_for_five_election_timeouts() {
    let vfs = MemoryVfs::new();
    let mut one = Guarded::start(&vfs, 1);
    one.hear(starts(&[7]), one.own_starts(&[1, 2]).pop());
    assert!(one.end().is_none());
    one.run_jobs();
    drop(one);
    let mut again = Guarded::start(&vfs, 3);
    again.hear(starts(&[7]), None);
    let timeout = again.process.host.config.election_timeout;
    for time in [timeout * 4, Duration::ZERO, Duration::ZERO] {
        again.tick_after(time);
        again.run_jobs();
        assert!(again.end().is_none());
    }
    assert!(again.guard.why_without_vote().unwrap().ends_with("or all voters run"));
    assert!(again.end_in_time().is_some());
}
