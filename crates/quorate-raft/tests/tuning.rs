//! Settings that change while a member runs.

use quorate_raft::{Config, Event, Index, Message, NodeId, Role, Term, Tuning};

use crate::solo::{Solo, config};

const MS: u64 = 1_000_000;

fn tuning(heartbeat_ms: u64, margin_percent: u64) -> Tuning {
    let mut tuning = Tuning::default();
    tuning.heartbeat_interval_ns = Some(heartbeat_ms * MS);
    tuning.timeout_margin_percent = Some(margin_percent);
    tuning
}

/// A tuned follower's wait after `count` heartbeats, `gap_ms` apart, in milliseconds.
fn wait_after(solo: &mut Solo, count: u64, gap_ms: u64) -> u64 {
    let beat = || Message::Heartbeat {
        term: Term(1),
        commit: Index(0),
        round: 0,
        turn: 0,
        quiesce: false,
    };
    for _ in 0..count {
        solo.now = solo.now.after(gap_ms * MS);
        solo.hear(2, beat());
    }
    solo.core.next_deadline().unwrap().since(solo.now) / MS
}

#[test]
fn values_are_clamped_to_the_configuration() {
    let config = Config { adaptive_timeout: true, ..config(1) };
    assert_eq!(tuning(0, 0).clamped(&config), tuning(10, 110));
    assert_eq!(tuning(1 << 40, u64::MAX).clamped(&config), tuning(100, 400));
}

#[test]
fn margin_applies_only_to_a_leader_with_frequent_heartbeats() {
    let mut solo = Solo::adaptive();
    assert!(solo.core.tune(solo.now, tuning(20, 125)));
    assert!(!solo.core.tune(solo.now, tuning(20, 125)));
    assert!((200..215).contains(&wait_after(&mut solo, 5_000, 20)));
    assert!((400..415).contains(&wait_after(&mut solo, 20, 100)), "a leader that is not tuned");
}

#[test]
fn full_timeout_outlasts_a_pause_until_a_margin_applies() {
    let mut solo = Solo::adaptive();
    let mut full = Tuning::default();
    full.waits_full_timeout = true;
    solo.core.tune(solo.now, full);
    assert!((1000..1015).contains(&wait_after(&mut solo, 5_000, 100)));
    let mut advised = tuning(20, 125);
    advised.waits_full_timeout = true;
    solo.core.tune(solo.now, advised);
    assert!((200..215).contains(&wait_after(&mut solo, 5_000, 20)));
    solo.core.tune(solo.now, full);
    solo.give(Event::Gone { node: NodeId(2) });
    assert!(solo.core.next_deadline().unwrap().since(solo.now) < 15 * MS, "its process has ended");
}

#[test]
fn changes_at_every_tick_do_not_put_off_an_election() {
    let mut solo = Solo::adaptive();
    solo.core.tune(solo.now, tuning(20, 125));
    wait_after(&mut solo, 100, 20);
    solo.sync();
    let heard = solo.now;
    for nth in 0..50 {
        solo.now = solo.now.after(MS);
        solo.core.tune(solo.now, tuning(20, 400 - nth % 2 * 290));
    }
    solo.wake();
    assert_eq!(solo.core.view().role, Role::PreCandidate);
    assert!(solo.now.since(heard) < 400 * MS);
}
