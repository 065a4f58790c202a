use quorate_random::SplitMix64;

use super::*;
use crate::wire::{SNAPSHOT, Snapshot, SnapshotMetadata};

const ME: u64 = 9;

fn entry(index: u64, term: u64) -> Entry {
    Entry { term, index, ..Entry::default() }
}

fn from_leader(kind: i32, term: u64, commit: u64) -> Message {
    Message { kind, to: ME, from: term, term, commit, ..Message::default() }
}

fn append(term: u64, after: u64, count: u64, commit: u64) -> Message {
    let entries = (after + 1..=after + count).map(|index| entry(index, term)).collect();
    Message { index: after, entries, ..from_leader(APPEND, term, commit) }
}

fn responses(learner: &mut Learner) -> Vec<(u64, bool)> {
    let all = std::iter::from_fn(|| learner.next_response());
    all.filter(|it| it.kind == APPEND_RESPONSE).map(|it| (it.index, it.reject)).collect()
}

#[test]
fn entries_are_acknowledged_only_once_applied() {
    let mut learner = Learner::new(ME, 0);
    learner.receive(append(1, 0, 3, 2));
    assert_eq!(responses(&mut learner), []);
    assert_eq!(learner.committed(usize::MAX), [entry(1, 1), entry(2, 1)]);
    learner.applied(2);
    assert_eq!(responses(&mut learner), [(2, false)]);
}

#[test]
fn promoted_member_acknowledges_on_arrival() {
    let mut learner = Learner::new(ME, 0);
    learner.set_promoted(true);
    learner.receive(append(1, 0, 3, 0));
    assert_eq!(responses(&mut learner), [(3, false)]);
}

#[test]
fn promoted_member_proposes_its_removal_until_it_has_left() {
    let proposals = |learner: &mut Learner| -> Vec<_> {
        let all = std::iter::from_fn(|| learner.next_response()).filter(|it| it.kind == PROPOSAL);
        all.map(|it| (it.to, it.term, it.entries[0].member_change().unwrap())).collect()
    };
    let mut learner = Learner::new(ME, 0);
    for (index, member) in [(1, ME + 1), (2, ME)] {
        assert_eq!(proposals(&mut learner), []);
        let promotion = Entry { index, term: 1, ..MemberChange { kind: ADD_VOTER, member }.into() };
        learner.receive(Message { entries: vec![promotion], ..append(1, index - 1, 0, index) });
        assert!(!learner.is_promoted());
        learner.applied(index);
    }
    for _ in 0..2 {
        let removal = MemberChange { kind: REMOVE_MEMBER, member: ME };
        assert_eq!(proposals(&mut learner), [(1, 0, removal)]);
        (0..REMOVAL_TICKS).for_each(|_| learner.tick());
    }
}

#[test]
fn only_a_sole_voter_with_every_commit_gets_a_vote() {
    let vote = |sole_voter: Option<u64>, kind, index| {
        let mut learner = Learner::new(ME, 50);
        if let Some(id) = sole_voter {
            learner.set_sole_voter(id);
        }
        learner.receive(Message { index, ..from_leader(kind, 3, 0) });
        learner.next_response().map(|it| (it.kind, it.to, it.term, it.reject))
    };
    assert_eq!(vote(Some(3), VOTE, 50), Some((VOTE_RESPONSE, 3, 3, false)));
    assert_eq!(vote(Some(3), PRE_VOTE, 51), Some((PRE_VOTE_RESPONSE, 3, 3, false)));
    assert_eq!([vote(None, VOTE, 50), vote(Some(4), VOTE, 50), vote(Some(3), VOTE, 49)], [None; 3]);
}

#[test]
fn longer_log_with_another_term_at_the_position_is_not_applied() {
    let after = |message| {
        let mut learner = Learner::new(ME, 50);
        learner.set_position_term(2);
        learner.receive(message);
        (learner.committed(usize::MAX).len(), learner.has_other_log())
    };
    assert_eq!(after(Message { log_term: 2, ..append(3, 50, 5, 55) }), (5, false));
    assert_eq!(after(Message { log_term: 3, ..append(3, 50, 5, 55) }), (0, true));
    assert_eq!(after(append(3, 45, 10, 55)), (0, true));
    assert_eq!(after(append(3, 45, 10, 45)), (0, false), "a deposed leader");
}

#[test]
fn stale_leader_is_not_told_of_entries_that_it_lacks() {
    let mut learner = Learner::new(ME, 50);
    learner.receive(append(1, 10, 2, 10));
    assert_eq!(responses(&mut learner), [(12, false)]);
}

#[test]
fn leader_with_lost_acknowledgements_gets_no_rejection() {
    let mut learner = Learner::new(ME, 0);
    learner.receive(from_leader(HEARTBEAT, 1, 40));
    learner.receive(append(1, 40, 1, 40));
    (0..GAP_TICKS).for_each(|_| learner.tick());
    assert!(learner.has_lost_entries());
    assert_eq!(responses(&mut learner), []);
}

#[test]
fn learner_is_silent_while_it_loads_a_snapshot() {
    let mut learner = Learner::new(ME, 0);
    let snapshot = Some(Snapshot { metadata: Some(SnapshotMetadata { index: 70 }) });
    assert!(learner.receive_snapshot(&Message { snapshot, ..from_leader(SNAPSHOT, 1, 0) }));
    learner.receive(append(1, 70, 1, 71));
    (0..GAP_TICKS).for_each(|_| learner.tick());
    assert_eq!(learner.next_response(), None);
    learner.loaded(70);
    assert_eq!(responses(&mut learner), [(70, false)]);
}

#[test]
fn part_of_a_snapshot_is_continued_only_by_a_snapshot() {
    let mut learner = Learner::new(ME, 5);
    learner.require_snapshot();
    learner.receive(append(1, 5, 3, 8));
    (0..GAP_TICKS).for_each(|_| learner.tick());
    let response = learner.next_response().unwrap();
    assert_eq!((response.reject, response.reject_hint), (true, 0));
    assert_eq!(learner.committed(usize::MAX), []);
    let snapshot = Some(Snapshot { metadata: Some(SnapshotMetadata { index: 70 }) });
    assert!(learner.receive_snapshot(&Message { snapshot, ..from_leader(SNAPSHOT, 1, 0) }));
    learner.loaded(70);
    learner.receive(append(1, 70, 1, 71));
    assert_eq!(learner.committed(usize::MAX), [entry(71, 1)]);
}

#[test]
fn only_a_lasting_leader_with_fewer_commits_has_another_log() {
    let has_other_log = |log_term, commit, is_heard| {
        let mut learner = Learner::new(ME, 50);
        learner.receive(Message { log_term, ..append(2, 10, 0, commit) });
        for _ in 0..OTHER_LOG_TICKS {
            if is_heard {
                learner.receive(from_leader(HEARTBEAT, 2, 0));
            }
            learner.tick();
        }
        learner.has_other_log()
    };
    assert!(has_other_log(2, 10, true));
    assert!(!has_other_log(2, 50, true), "it has all of the position");
    assert!(!has_other_log(1, 10, true), "it has not committed in its term");
    assert!(!has_other_log(2, 10, false), "it was deposed");
}

#[test]
fn held_entries_are_bounded() {
    let mut learner = Learner::new(ME, 0);
    let data = Bytes::from(vec![0; HELD_BYTES_MAX / 2]);
    for after in (0..5).chain(10..15) {
        let entries = vec![Entry { data: data.clone(), ..entry(after + 1, 1) }];
        learner.receive(Message { entries, ..append(1, after, 0, 0) });
    }
    assert_eq!((learner.held.len(), learner.leader.early.len()), (2, 2));
}

/// A leader with optimistic replication, which a successor may replace with a shorter log.
#[derive(Default)]
struct Source {
    term: u64,
    log: Vec<Entry>,
    commit: u64,
    matched: u64,
    next: u64,
}

impl Source {
    fn send(&mut self) -> Message {
        let entries = self.log.iter().skip(self.next.try_into().unwrap()).take(3).cloned();
        let message =
            Message { entries: entries.collect(), ..append(self.term, self.next, 0, self.commit) };
        self.next += message.entries.len() as u64;
        message
    }

    fn hear(&mut self, response: &Message) {
        if response.term != self.term || response.kind != APPEND_RESPONSE {
            return;
        }
        assert!(response.index <= self.log.len() as u64, "an index that etcd would panic at");
        if response.reject {
            self.next = self.matched.max(response.reject_hint.min(self.next));
        } else {
            self.matched = self.matched.max(response.index);
            self.next = self.next.max(self.matched);
        }
    }

    fn elect(&mut self) {
        self.log.truncate(self.commit.try_into().unwrap());
        (self.term, self.matched, self.next) = (self.term + 1, 0, self.commit);
    }
}

#[test]
fn applied_entries_are_the_committed_ones_under_loss_reordering_and_restarts() {
    for seed in 0..300 {
        let mut random = SplitMix64::mixed(seed);
        let mut source = Source { term: 1, ..Source::default() };
        let mut learner = Learner::new(ME, 0);
        let mut network = Vec::new();
        let mut applied: Vec<Entry> = Vec::new();
        for step in 0..1200 {
            let is_calm = step >= 600;
            match if is_calm { 5 + step % 5 } else { random.below(10) } {
                0 if random.one_in(8) => source.elect(),
                1 if random.one_in(8) => learner = Learner::new(ME, applied.len() as u64),
                2 if !network.is_empty() => drop(network.swap_remove(random.index(network.len()))),
                3 => source.log.push(entry(source.log.len() as u64 + 1, source.term)),
                4 => source.commit = random.between(source.commit, source.log.len() as u64),
                5 => network.push(source.send()),
                6 | 7 if !network.is_empty() => {
                    learner.receive(network.swap_remove(random.index(network.len())));
                }
                8 => {
                    applied.extend(learner.committed(200));
                    learner.applied(applied.len() as u64);
                }
                _ => learner.tick(),
            }
            while let Some(response) = learner.next_response() {
                assert!(response.reject || response.index <= applied.len() as u64, "seed {seed}");
                source.hear(&response);
            }
            assert!(applied.len() as u64 <= source.commit, "seed {seed}");
            assert!(source.log.starts_with(&applied), "seed {seed}");
        }
        assert_eq!(applied.len() as u64, source.commit, "seed {seed}");
    }
}
