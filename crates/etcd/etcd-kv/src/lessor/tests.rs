//! Tests of etcd's rules for lease expiry, and that no lease expires early.

use std::collections::BTreeMap;

use proptest::prelude::*;
use quorate_test_support::cases;

use super::*;

const EXTEND_NS: u64 = SECOND_NS;

fn granted(lessor: &mut Lessor, now_ns: u64, id: i64, ttl: i64) {
    lessor.apply(now_ns, &LeaseChange::Granted { id, ttl, owner: 0 });
}

fn of(leases: impl IntoIterator<Item = (i64, LeaseRecord)>) -> Lessor {
    Lessor::new(leases, CHECKPOINT_INTERVAL_SECONDS)
}

fn primary() -> Lessor {
    let mut lessor = Lessor::default();
    lessor.promote(0, EXTEND_NS, 1);
    lessor
}

fn seconds(seconds: u64) -> u64 {
    seconds * SECOND_NS
}

/// etcd-semantics#lease-ttl
#[test]
fn the_shortest_time_to_live_follows_the_election_timeout() {
    let cases =
        [(0, 2), (1000, 2), (1334, 3), (5000, 8), (50_000, 75), (u64::MAX, LEASE_TTL_MAX_SECONDS)];
    for (election_timeout_ms, expected) in cases {
        assert_eq!(ttl_min_seconds(election_timeout_ms), expected, "{election_timeout_ms} ms");
    }
}

#[test]
fn a_lease_is_named_at_its_end_and_not_before() {
    let mut lessor = primary();
    granted(&mut lessor, 0, 1, 10);
    assert_eq!(lessor.next_deadline_ns(), Some(seconds(10)));
    assert!(lessor.expired(seconds(10) - 1, 500, |_| 0).is_empty());
    assert_eq!(lessor.remaining(seconds(3) + 1, 1), Some(6));
    assert_eq!(lessor.expired(seconds(10), 500, |_| 0), [1]);
    assert_eq!(lessor.remaining(seconds(11), 1), Some(0));
}

/// etcd-semantics#lease-expiry
#[test]
fn an_expired_lease_is_named_again_only_after_a_while() {
    let mut lessor = primary();
    granted(&mut lessor, 0, 1, 2);
    assert_eq!(lessor.expired(seconds(2), 500, |_| 0), [1]);
    assert!(lessor.expired(seconds(5) - 1, 500, |_| 0).is_empty());
    assert_eq!(lessor.expired(seconds(5), 500, |_| 0), [1]);
    lessor.apply(seconds(6), &LeaseChange::Revoked { id: 1 });
    assert!(lessor.expired(seconds(100), 500, |_| 0).is_empty());
    assert!(lessor.is_empty());
}

/// etcd-semantics#lease-new-leader
#[test]
fn a_new_leader_gives_the_whole_time_and_an_election() {
    let record = LeaseRecord { ttl: 10, remaining_ttl: 0, owner: 0 };
    let mut lessor = of([(1, record)]);
    assert!(lessor.expired(u64::MAX, 500, |_| 0).is_empty(), "a follower ends nothing");
    assert_eq!((lessor.remaining(0, 1), lessor.renew(0, 1)), (None, Renewal::NotPrimary));
    lessor.promote(seconds(100), EXTEND_NS, 1);
    assert!(lessor.expired(seconds(111) - 1, 500, |_| 0).is_empty());
    assert_eq!(lessor.expired(seconds(111), 500, |_| 0), [1]);
    lessor.demote();
    assert!(lessor.expired(u64::MAX, 500, |_| 0).is_empty() && lessor.next_deadline_ns().is_none());
}

/// etcd-semantics#lease-checkpoint
#[test]
fn a_new_leader_goes_by_the_checkpoint() {
    let mut lessor = of([(1, LeaseRecord { ttl: 3600, remaining_ttl: 0, owner: 0 })]);
    lessor.apply(0, &LeaseChange::Checkpointed { id: 1, remaining_ttl: 600 });
    lessor.promote(0, EXTEND_NS, 1);
    assert_eq!(lessor.remaining(0, 1), Some(601));
}

/// etcd-semantics#lease-checkpoint
#[test]
fn a_renewal_takes_the_checkpoint_back_first() {
    let mut lessor = of([(1, LeaseRecord { ttl: 3600, remaining_ttl: 600, owner: 0 })]);
    lessor.promote(0, EXTEND_NS, 1);
    assert_eq!(lessor.renew(0, 1), Renewal::ResetCheckpointFirst);
    assert_eq!(lessor.remaining(0, 1), Some(601), "nothing changed");
    lessor.apply(0, &LeaseChange::Checkpointed { id: 1, remaining_ttl: 0 });
    assert_eq!(lessor.renew(0, 1), Renewal::Renewed { ttl: 3600 });
    assert_eq!(lessor.remaining(0, 1), Some(3600));
}

/// etcd-semantics#lease-checkpoint
#[test]
fn long_leases_are_checkpointed_every_five_minutes() {
    let mut lessor = primary();
    granted(&mut lessor, 0, 1, 3600);
    granted(&mut lessor, 0, 2, 300);
    assert!(lessor.checkpoints(seconds(300) - 1, 500).is_empty());
    assert_eq!(lessor.checkpoints(seconds(300), 500), [(1, 3300)]);
    assert!(lessor.checkpoints(seconds(301), 500).is_empty());
    assert_eq!(lessor.checkpoints(seconds(600), 500), [(1, 3000)]);
    lessor.demote();
    assert!(lessor.checkpoints(u64::MAX, 500).is_empty());
}

/// A checkpoint that is issued but not yet applied would follow a renewal in the log, and undo it.
#[test]
fn a_checkpoint_on_its_way_is_taken_back_before_a_renewal() {
    let mut lessor = primary();
    granted(&mut lessor, 0, 1, 3600);
    assert_eq!(lessor.checkpoints(seconds(300), 500), [(1, 3300)]);
    assert_eq!(lessor.renew(seconds(300), 1), Renewal::ResetCheckpointFirst);
    lessor.apply(seconds(301), &LeaseChange::Checkpointed { id: 1, remaining_ttl: 3300 });
    assert_eq!(lessor.renew(seconds(301), 1), Renewal::ResetCheckpointFirst);
    lessor.apply(seconds(302), &LeaseChange::Checkpointed { id: 1, remaining_ttl: 0 });
    assert_eq!(lessor.renew(seconds(302), 1), Renewal::Renewed { ttl: 3600 });
}

/// A checkpoint issued between the proposal of a reset and its application would follow it in the
/// log, and undo an acknowledged renewal.
#[test]
fn no_checkpoint_is_named_while_one_is_being_taken_back() {
    let mut lessor = of([(1, LeaseRecord { ttl: 3600, remaining_ttl: 3000, owner: 0 })]);
    lessor.promote(0, EXTEND_NS, 1);
    assert_eq!(lessor.renew(seconds(299), 1), Renewal::ResetCheckpointFirst);
    assert_eq!(lessor.checkpoints(seconds(300), 500), []);
    lessor.apply(seconds(301), &LeaseChange::Checkpointed { id: 1, remaining_ttl: 0 });
    assert_eq!(lessor.renew(seconds(301), 1), Renewal::Renewed { ttl: 3600 });
    assert_eq!(lessor.checkpoints(seconds(600), 500), [(1, 3301)], "they go on");
}

#[test]
fn a_checkpoint_taken_back_begins_the_time_anew() {
    let mut lessor = of([(1, LeaseRecord { ttl: 3600, remaining_ttl: 600, owner: 0 })]);
    lessor.promote(0, EXTEND_NS, 1);
    lessor.apply(seconds(10), &LeaseChange::Checkpointed { id: 1, remaining_ttl: 0 });
    assert_eq!(lessor.remaining(seconds(10), 1), Some(3600));
    let whole = LeaseRecord { ttl: 3600, remaining_ttl: 0, owner: 0 };
    let mut lessor = of([(1, whole)]);
    lessor.promote(0, EXTEND_NS, 1);
    lessor.apply(0, &LeaseChange::Checkpointed { id: 1, remaining_ttl: 0 });
    assert_eq!(lessor.remaining(0, 1), Some(3601), "nothing is taken away");
}

/// etcd-semantics#lease-one-leadership
#[test]
fn time_is_kept_for_one_leadership() {
    let mut lessor = of([(1, LeaseRecord { ttl: 10, remaining_ttl: 0, owner: 0 })]);
    lessor.promote(0, EXTEND_NS, 5);
    assert!(lessor.demote_unless(Some(5)));
    assert_eq!(lessor.primary_term(), Some(5));
    assert!(!lessor.demote_unless(Some(7)));
    assert_eq!((lessor.primary_term(), lessor.remaining(0, 1)), (None, None));
    assert!(!lessor.demote_unless(None));
    lessor.promote(seconds(20), EXTEND_NS, 7);
    assert_eq!((lessor.primary_term(), lessor.remaining(seconds(20), 1)), (Some(7), Some(11)));
}

/// etcd-semantics#lease-expiry
#[test]
fn a_pile_up_is_moved_apart_and_nothing_ends_earlier() {
    let record = LeaseRecord { ttl: 10, remaining_ttl: 0, owner: 0 };
    let mut lessor = of((0..3000).map(|id| (id, record)));
    lessor.promote(0, EXTEND_NS, 1);
    let mut revoke = |second| {
        let ids = lessor.expired(seconds(second), usize::MAX, |_| 0);
        for id in &ids {
            lessor.apply(seconds(second), &LeaseChange::Revoked { id: *id });
        }
        ids.len()
    };
    let ended: Vec<usize> = (10..16).map(&mut revoke).collect();
    assert_eq!(ended, [0, 750, 750, 750, 750, 0]);
}

/// etcd-semantics#lease-keep-alive
#[test]
fn keep_alive_knows_unknown_and_ended_leases() {
    let mut lessor = primary();
    granted(&mut lessor, 0, 1, 5);
    assert_eq!(lessor.renew(seconds(4), 1), Renewal::Renewed { ttl: 5 });
    assert!(lessor.expired(seconds(9) - 1, 500, |_| 0).is_empty());
    assert_eq!(lessor.renew(seconds(9), 1), Renewal::Expiring);
    assert_eq!(lessor.renew(0, 2), Renewal::Unknown);
}

#[derive(Clone, Debug)]
enum Step {
    Grant(i64, i64),
    Renew(i64),
    Pass(u64),
    Checkpoint,
    Expire,
    NewLeader,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0..20i64, prop_oneof![2..30i64, 250..2000i64]).prop_map(|(id, ttl)| Step::Grant(id, ttl)),
        4 => (0..20i64).prop_map(Step::Renew),
        6 => prop_oneof![0..3_000_000_000u64, 0..400_000_000_000u64].prop_map(Step::Pass),
        2 => Just(Step::Checkpoint),
        4 => Just(Step::Expire),
        1 => Just(Step::NewLeader),
    ]
}

/// Two servers, one of which leads, and for each lease the expiry that its client was promised. The
/// leader applies the log when it must, the other one when it is elected.
struct Pair {
    lessors: [Lessor; 2],
    log: Vec<LeaseChange>,
    applied: [usize; 2],
    leader: usize,
    now_ns: u64,
    promised_ns: BTreeMap<i64, u64>,
    ttl: BTreeMap<i64, i64>,
}

impl Pair {
    /// Appends, and lets the leader apply everything.
    fn replicate(&mut self, change: &LeaseChange) {
        self.log.push(*change);
        self.apply(self.leader);
    }

    fn apply(&mut self, server: usize) {
        let from = std::mem::replace(&mut self.applied[server], self.log.len());
        self.log[from..].iter().for_each(|change| self.lessors[server].apply(self.now_ns, change));
    }

    fn promise(&mut self, id: i64) {
        self.promised_ns.insert(id, after_seconds(self.now_ns, self.ttl[&id]));
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Pass(ns) => self.now_ns += ns,
            Step::Grant(id, ttl) if !self.ttl.contains_key(&id) => {
                self.ttl.insert(id, ttl);
                self.replicate(&LeaseChange::Granted { id, ttl, owner: 0 });
                self.promise(id);
            }
            Step::Grant(..) => {}
            Step::Renew(id) => self.renew(id),
            Step::Checkpoint => {
                // In the log, but not yet applied by either server.
                let due = self.lessors[self.leader].checkpoints(self.now_ns, 500).into_iter();
                let checkpoint =
                    |(id, remaining_ttl)| LeaseChange::Checkpointed { id, remaining_ttl };
                self.log.extend(due.map(checkpoint));
            }
            Step::Expire => {
                for id in self.lessors[self.leader].expired(self.now_ns, 500, |_| 0) {
                    assert!(self.promised_ns[&id] <= self.now_ns, "lease {id} ended early");
                    self.ttl.remove(&id);
                    self.replicate(&LeaseChange::Revoked { id });
                }
            }
            Step::NewLeader => {
                self.lessors[self.leader].demote();
                self.leader = 1 - self.leader;
                self.apply(self.leader);
                self.lessors[self.leader].promote(self.now_ns, EXTEND_NS, 1);
            }
        }
    }

    fn renew(&mut self, id: i64) {
        let mut renewal = self.lessors[self.leader].renew(self.now_ns, id);
        if renewal == Renewal::ResetCheckpointFirst {
            self.replicate(&LeaseChange::Checkpointed { id, remaining_ttl: 0 });
            renewal = self.lessors[self.leader].renew(self.now_ns, id);
        }
        match renewal {
            Renewal::Renewed { ttl } => {
                assert_eq!(Some(&ttl), self.ttl.get(&id));
                self.promise(id);
            }
            Renewal::Unknown => assert!(!self.ttl.contains_key(&id)),
            Renewal::Expiring => assert!(self.promised_ns[&id] <= self.now_ns),
            Renewal::ResetCheckpointFirst | Renewal::NotPrimary => panic!("{renewal:?}"),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(50, 500), failure_persistence: None, ..ProptestConfig::default() })]

    /// etcd-semantics#lease-new-leader: a promise outlives any change of
    /// leader, and every lease ends at last.
    #[test]
    fn no_lease_ends_before_its_promise(steps in prop::collection::vec(step(), 1..200)) {
        let mut pair = Pair {
            lessors: [Lessor::default(), Lessor::default()],
            log: Vec::new(),
            applied: [0, 0],
            leader: 0,
            now_ns: 0,
            promised_ns: BTreeMap::new(),
            ttl: BTreeMap::new(),
        };
        pair.lessors[0].promote(0, EXTEND_NS, 1);
        for step in &steps {
            pair.step(step);
        }
        let end = seconds(10_000);
        pair.step(&Step::Pass(end));
        pair.step(&Step::Expire);
        prop_assert!(pair.ttl.is_empty());
    }
}

#[test]
fn owner_with_many_leases_delays_no_other() {
    let record = |owner, ttl| LeaseRecord { ttl, remaining_ttl: 0, owner };
    let crowd = (1..=20_000).map(|id| (id, record(7, 10)));
    let mut lessor = of(crowd.chain([(-1, record(3, 11)), (-2, record(9, 11))]));
    lessor.promote(0, 0, 1);
    assert_eq!(lessor.remaining(0, -1), Some(11), "it is not spread out behind the crowd");
    let now_ns = 12 * SECOND_NS;
    assert_eq!([2, 2].map(|most| lessor.expired(now_ns, most, |_| 0)), [[-1, 1], [-2, 2]]);
    assert_eq!(lessor.expired(now_ns, 3, |_| 0), [3, 4, 5]);

    let holdings = lessor.holdings();
    lessor.apply(now_ns, &LeaseChange::Revoked { id: 1 });
    lessor.apply(now_ns, &LeaseChange::Revoked { id: -1 });
    lessor.apply(now_ns, &LeaseChange::Granted { id: -3, ttl: 5, owner: 9 });
    assert_eq!([3, 7, 9].map(|owner| holdings.of(owner)), [0, 19_999, 2]);
    lessor.load([(1, record(3, 10))]);
    assert_eq!([3, 7].map(|owner| holdings.of(owner)), [1, 0]);
}

fn crowd(owner: u32, ids: std::ops::Range<i64>, ttl: i64) -> Lessor {
    let mut lessor = primary();
    ids.for_each(|id| lessor.apply(0, &LeaseChange::Granted { id, ttl, owner }));
    lessor
}

/// etcd-semantics#lease-expiry
#[test]
fn backlog_of_leases_goes_in_small_steps_at_a_steady_rate() {
    for (ttl, due, step) in [(2, 2, [REVOKE_BATCH_MAX, 0]), (3600, 300, [0, CHECKPOINT_BATCH_MAX])]
    {
        let size = step[0] + step[1];
        let mut lessor = crowd(7, 0..i64::try_from(56 * size).unwrap(), ttl);
        let mut at = |half_steps: u64| {
            let LeaseStep { expired, checkpoints } =
                lessor.step(seconds(due) + half_steps * LEASE_STEP_NS / 2, |_| 0);
            ([expired.len(), checkpoints.len()], lessor.has_backlog())
        };
        // A late step makes up for those that were missed, but only for 200 ms of them.
        for (half_steps, steps) in [(0, 1), (1, 0), (3, 1), (4, 1), (8, 2), (400, 50)] {
            assert_eq!(at(half_steps), (step.map(|it| it * steps), true), "{half_steps}");
        }
        assert_eq!(at(402), (step, false));
    }
}

#[test]
fn time_without_a_backlog_earns_no_larger_step() {
    let mut lessor = crowd(7, 0..100, 2);
    assert_eq!(lessor.step(seconds(1), |_| 0), LeaseStep::default());
    assert_eq!(lessor.step(seconds(2), |_| 0).expired.len(), REVOKE_BATCH_MAX);
    lessor.promote(seconds(2), 0, 2);
    assert_eq!(lessor.step(seconds(9), |_| 0).expired.len(), REVOKE_BATCH_MAX);
}

#[test]
fn leases_with_many_keys_are_revoked_one_by_one_and_delay_no_other_owner() {
    let mut lessor = crowd(7, 1..9, 2);
    lessor.apply(0, &LeaseChange::Granted { id: -1, ttl: 3, owner: 9 });
    let keys_of = |id| if id == 1 { REVOKING_KEYS_MAX } else { REVOKING_KEYS_MAX / 2 };
    assert_eq!(lessor.expired(seconds(2), 10, keys_of), [1]);
    assert_eq!(lessor.expired(seconds(3), 10, keys_of), [-1]);
    for id in [1, -1] {
        lessor.apply(seconds(3), &LeaseChange::Revoked { id });
    }
    assert_eq!(lessor.expired(seconds(3), 10, keys_of), [2, 3]);
    assert_eq!(lessor.expired(seconds(6) - 1, 10, keys_of), []);
    assert_eq!(lessor.expired(seconds(6), 10, keys_of), [4, 5], "the proposals were lost");
}

#[test]
fn owners_take_turns_at_checkpoints() {
    let mut lessor = crowd(7, 1..1_000, 3600);
    lessor.apply(seconds(1), &LeaseChange::Granted { id: -1, ttl: 3600, owner: 9 });
    assert_eq!(lessor.checkpoints(seconds(301), 2), [(1, 3299), (-1, 3300)]);
}
