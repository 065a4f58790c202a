//! Random runs: many seeds, all faults at once, checked after every step. Then the faults heal and
//! the group must make progress.
//!
//! Sources of the mix: openraft's `tests-turmoil`, the scenarios of etcd raft, and the list in the
//! robustness page.

use quorate_raft::{Config, EntryRange, Fault, Index, NodeId, Role};
use quorate_test_support::cases;

use crate::cluster::{Cluster, Dice, Input, MILLISECOND, Weather};

/// Small limits, so that every one of them is reached.
fn config(dice: &mut Dice) -> Config {
    Config {
        heartbeat_interval_ns: 10 * MILLISECOND,
        election_timeout_ns: 100 * MILLISECOND,
        append_bytes_max: 50 + dice.below(400),
        append_entries_max: 1 + dice.below(8),
        inflight_appends_max: 1 + usize::try_from(dice.below(4)).unwrap(),
        inflight_bytes_max: 100 + dice.below(1000),
        uncommitted_bytes_max: 300 + dice.below(2000),
        uncommitted_entries_max: 10 + dice.below(40),
        reads_max: 1 + usize::try_from(dice.below(20)).unwrap(),
        ..Config::default()
    }
}

fn weather(dice: &mut Dice) -> Weather {
    let slow_net = dice.chance(20);
    let slow_disk = dice.chance(20);
    Weather {
        loss_percent: if dice.chance(50) { dice.below(30) } else { 0 },
        duplicate_percent: dice.below(20),
        delay_ns: (0, if slow_net { 150 } else { 5 } * MILLISECOND),
        sync_ns: (0, if slow_disk { 250 } else { 5 } * MILLISECOND),
    }
}

fn any(dice: &mut Dice, ids: &[NodeId]) -> NodeId {
    ids[usize::try_from(dice.below(ids.len() as u64)).unwrap()]
}

/// Injects one fault or request.
fn disturb(cluster: &mut Cluster, dice: &mut Dice) {
    let ids = cluster.ids();
    let id = any(dice, &ids);
    let likely = cluster.leader().filter(|_| dice.chance(70)).unwrap_or(id);
    match dice.below(100) {
        0..4 => cluster.crash(id, usize::try_from(dice.below(3)).unwrap()),
        4..12 if !cluster.is_running(id) => cluster.restart(id),
        12..16 => cluster.isolate(likely),
        16..19 => {
            let other = any(dice, &ids);
            cluster.cut(&[id], &[other]);
        }
        19..20 => {
            let other = any(dice, &ids);
            cluster.cut.insert((id, other));
        }
        20..22 => {
            let (one, other) = ids.split_at(ids.len() / 2);
            cluster.cut(one, other);
        }
        22..28 => cluster.cut.clear(),
        28..31 => cluster.weather = weather(dice),
        _ if !cluster.is_running(likely) => cluster.restart(likely),
        31..34 => compact(cluster, likely, dice),
        34..37 => {
            cluster.step(likely, &Input::Transfer(id));
        }
        37..39 => {
            cluster.step(likely, &Input::Unreachable(id));
        }
        39..41 => fault(cluster, likely, dice),
        41..46 => {
            cluster.step(likely, &Input::Repaired);
        }
        46..50 => change(cluster, likely, id, dice),
        50..66 => read(cluster, likely),
        _ => {
            let count = 1 + dice.below(6);
            cluster.propose(likely, count);
        }
    }
}

/// Reads mainly at members that believe they lead, since all but one of them are stale.
fn read(cluster: &mut Cluster, likely: NodeId) {
    cluster.read(likely);
    for id in cluster.running() {
        if cluster.view(id).role == Role::Leader {
            cluster.read(id);
        }
    }
}

/// Makes a random change: removes a member, promotes a learner, adds a node, replaces the voters or
/// changes the lease.
fn change(cluster: &mut Cluster, likely: NodeId, id: NodeId, dice: &mut Dice) {
    let mut next = cluster.view(likely).membership.clone();
    next.voters_outgoing.clear();
    if dice.chance(30) {
        next.learners.clear();
        // The second one comes too early.
        for _ in 0..2 {
            next.voters = cluster.ids().into_iter().filter(|_| dice.chance(50)).collect();
            cluster.step(likely, &Input::Change(next.clone()));
        }
        return;
    }
    if dice.chance(20) {
        next.lease_ms = if dice.chance(30) { 0 } else { u32::try_from(dice.below(900)).unwrap() };
    }
    let is_new = !next.voters.remove(&id) && !next.learners.remove(&id);
    if is_new && dice.chance(70) {
        next.learners.insert(id);
    } else if is_new || next.voters.is_empty() || dice.chance(40) {
        next.voters.insert(id);
    }
    cluster.step(likely, &Input::Change(next));
}

fn compact(cluster: &mut Cluster, id: NodeId, dice: &mut Dice) {
    let upto = cluster.view(id).emitted.0.saturating_sub(dice.below(5));
    cluster.step(id, &Input::Compact(Index(upto)));
}

fn fault(cluster: &mut Cluster, id: NodeId, dice: &mut Dice) {
    let fault = match dice.below(3) {
        0 => Fault::DiskFull,
        1 => Fault::SlowDisk { stalled_for_ns: 1 },
        _ => Fault::Corrupt(EntryRange { first: Index(1), last: Index(2) }),
    };
    cluster.step(id, &Input::Fault(fault));
}

fn run(seed: u64, steps: u64) -> Cluster {
    run_with(seed, steps, |_| {})
}

fn run_with(seed: u64, steps: u64, tweak: impl Fn(&mut Config)) -> Cluster {
    let mut dice = Dice::new(seed);
    let voters = [1, 2, 3, 3, 3, 4, 5, 5][usize::try_from(dice.below(8)).unwrap()];
    let learners = u64::from(dice.chance(30));
    let spares = dice.below(3);
    let mut config = config(&mut dice);
    tweak(&mut config);
    let cluster = Cluster::with_spares(&config, voters, learners, spares, seed);
    go_through(cluster, &mut dice, steps)
}

/// Injects all kinds of faults, then expects progress.
fn go_through(mut cluster: Cluster, dice: &mut Dice, steps: u64) -> Cluster {
    cluster.weather = weather(dice);
    for _ in 0..steps {
        disturb(&mut cluster, dice);
        let span = dice.below(40 * MILLISECOND);
        cluster.run_for(span);
    }
    cluster.heal_and_expect_progress();
    cluster
}

/// Three data members and one or two witnesses, with membership changes.
#[test]
fn witnesses_vote_and_never_lead() {
    for seed in 0..cases(10, 400) {
        let mut dice = Dice::new(seed);
        let config = config(&mut dice);
        let witnesses = (1..=1 + u32::from(dice.chance(50))).map(NodeId::witness);
        let voters = (1..=3).map(NodeId).chain(witnesses).collect();
        let spares = [NodeId(4), NodeId::witness(3)].into();
        let cluster = Cluster::of_members(&config, [voters, [].into(), spares], seed);
        let cluster = go_through(cluster, &mut dice, 150);
        assert!(!cluster.leader().unwrap().is_witness());
    }
}

/// A leader that reaches only the witness can commit nothing. If the witness received its further
/// entries, the other members could not get the witness's vote.
#[test]
fn the_others_go_on_without_a_leader_that_only_a_witness_hears() {
    for seed in 0..cases(3, 50) {
        let config = config(&mut Dice::new(seed));
        let timeout = config.election_timeout_ns;
        let voters = [NodeId(1), NodeId(2), NodeId(3), NodeId::witness(1)].into();
        let mut cluster = Cluster::of_members(&config, [voters, [].into(), [].into()], seed);
        assert!(cluster.run_until(20 * timeout, |cluster| cluster.leader().is_some()));
        let old = cluster.leader().unwrap();
        cluster.run_for(5 * timeout);
        let others: Vec<_> = (1..=3).map(NodeId).filter(|node| *node != old).collect();
        cluster.cut(&[old], &others);
        for _ in 0..200 {
            if cluster.view(old).role == Role::Leader {
                cluster.propose(old, 1);
            }
            cluster.run_for(timeout / 50);
        }
        let is_led =
            |cluster: &Cluster| others.iter().any(|id| cluster.view(*id).role == Role::Leader);
        assert!(cluster.run_until(30 * timeout, is_led), "seed {seed}: {}", cluster.describe());
    }
}

/// A returning follower has a long backlog but replies to heartbeats meanwhile. Commits must not
/// wait for it.
#[test]
fn nobody_waits_for_a_member_that_lags_where_a_witness_will_do() {
    for seed in 0..cases(3, 50) {
        let config = Config {
            append_entries_max: 1,
            inflight_appends_max: 1,
            uncommitted_entries_max: 1_000,
            uncommitted_bytes_max: 1 << 20,
            ..config(&mut Dice::new(seed))
        };
        let timeout = config.election_timeout_ns;
        let voters = [NodeId(1), NodeId(2), NodeId::witness(1)].into();
        let mut cluster = Cluster::of_members(&config, [voters, [].into(), [].into()], seed);
        cluster.weather.delay_ns = (MILLISECOND, 2 * MILLISECOND);
        assert!(cluster.run_until(20 * timeout, |cluster| cluster.leader().is_some()));
        let leader = cluster.leader().unwrap();
        let follower = NodeId(3 - leader.0);
        cluster.run_for(5 * timeout);
        cluster.crash(follower, 0);
        let commit = |cluster: &mut Cluster, count: u64, within_ns: u64| {
            cluster.propose(leader, count);
            let last = cluster.view(leader).last.index;
            let is_done = |cluster: &Cluster| cluster.view(leader).commit >= last;
            assert!(cluster.run_until(within_ns, is_done), "seed {seed}: {}", cluster.describe());
        };
        commit(&mut cluster, 500, 100 * timeout);
        cluster.restart(follower);
        for _ in 0..5 {
            cluster.run_for(30 * MILLISECOND);
            commit(&mut cluster, 1, 30 * MILLISECOND);
        }
        assert!(cluster.view(follower).last.index < cluster.view(leader).commit);
    }
}

/// While the data members form a quorum, no member is ahead of all the other data members, so the
/// group survives the failure of any one.
#[test]
fn a_witness_is_never_the_only_one_that_knows_more() {
    for seed in 0..cases(3, 50) {
        let config = config(&mut Dice::new(seed));
        let timeout = config.election_timeout_ns;
        let witness = NodeId::witness(1);
        let voters = [NodeId(1), NodeId(2), witness].into();
        let mut cluster = Cluster::of_members(&config, [voters, [].into(), [].into()], seed);
        let mut commits = Index(0);
        let mut dice = Dice::new(seed);
        for round in 0..20 {
            assert!(cluster.run_until(20 * timeout, |cluster| cluster.leader().is_some()));
            let leader = cluster.leader().unwrap();
            cluster.run_for(2 * timeout);
            for _ in 0..10 {
                cluster.propose(leader, 1 + dice.below(4));
                let span = dice.below(5 * MILLISECOND);
                cluster.run_for(span);
            }
            // One of the three is gone for a while. With a follower gone, the witness's copies
            // count.
            let gone = [leader, witness, NodeId(3 - leader.0)][round % 3];
            cluster.crash(gone, 0);
            assert!(
                cluster.run_until(30 * timeout, |cluster| {
                    cluster.leader().is_some_and(|leader| cluster.view(leader).commit > commits)
                }),
                "seed {seed}, round {round}: {}",
                cluster.describe()
            );
            commits = cluster.view(cluster.leader().unwrap()).commit;
            cluster.restart(gone);
            cluster.run_for(20 * timeout);
        }
    }
}

/// With round trips just under the minimum election timeout, there is a stable leader. With longer
/// ones no leader can confirm its quorum, but terms rise no faster than elections are due. Source:
/// cockroach#15702, d-engine#352.
#[test]
fn a_slow_network_brings_no_storm_of_terms() {
    for seed in 0..cases(2, 20) {
        let config = config(&mut Dice::new(seed));
        let timeout = config.election_timeout_ns;
        let mut cluster = Cluster::new(&config, 3 + 2 * (seed % 2), 0, seed);
        cluster.weather.delay_ns = (timeout * 3 / 10, timeout * 48 / 100);
        let latest =
            |cluster: &Cluster| cluster.ids().into_iter().map(|id| cluster.view(id).term.0).max();
        assert!(
            cluster.run_until(20 * timeout, |cluster| cluster.leader().is_some()),
            "seed {seed}"
        );
        cluster.run_for(10 * timeout);
        let settled = latest(&cluster);
        cluster.run_for(100 * timeout);
        assert_eq!(
            (latest(&cluster), settled < Some(8)),
            (settled, true),
            "seed {seed}: {}",
            cluster.describe()
        );
        cluster.weather.delay_ns = (timeout * 6 / 10, timeout * 9 / 10);
        cluster.run_for(50 * timeout);
        assert!(
            latest(&cluster) < settled.map(|term| term + 50),
            "seed {seed}: {}",
            cluster.describe()
        );
        cluster.heal_and_expect_progress();
    }
}

/// Killing the leader under load costs one election, even if two members campaign at once or the
/// first to campaign has the shorter log.
#[test]
fn a_killed_leader_costs_one_election() {
    for seed in 0..150 {
        let config = config(&mut Dice::new(seed));
        let timeout = config.election_timeout_ns;
        let mut cluster = Cluster::new(&config, 3 + 2 * (seed % 2), 0, seed);
        cluster.weather.delay_ns = (timeout / 40, timeout / 20);
        assert!(cluster.run_until(20 * timeout, |cluster| cluster.leader().is_some()));
        for _ in 0..50 {
            cluster.run_for(timeout / 150);
            if let Some(leader) = cluster.leader() {
                cluster.propose(leader, 1);
            }
        }
        let Some(killed) = cluster.leader() else { continue };
        cluster.crash(killed, 0);
        let is_led = |cluster: &Cluster| cluster.leader().is_some_and(|leader| leader != killed);
        assert!(cluster.run_until(3 * timeout, is_led), "seed {seed}: {}", cluster.describe());
    }
}

/// The number of seeds; `QUORATE_SEEDS=10000 cargo test -p quorate-raft random` runs more.
fn seeds() -> u64 {
    std::env::var("QUORATE_SEEDS")
        .ok()
        .and_then(|count| count.parse().ok())
        .unwrap_or(cases(10, 100))
}

#[test]
fn any_mix_of_faults_is_safe_and_ends_in_progress() {
    let mut elections = 0;
    let mut grants = 0;
    let mut commits = 0;
    for seed in 0..seeds() {
        let cluster =
            std::panic::catch_unwind(|| run(seed, 250)).unwrap_or_else(|_| panic!("seed {seed}"));
        elections += cluster.judge.elections;
        grants += cluster.judge.grants;
        commits += cluster.judge.commit_index().0;
    }
    assert!(
        elections > 3 * seeds() && grants > 3 * seeds() && commits > 30 * seeds(),
        "{elections} elections, {grants} reads, {commits} commits"
    );
}

/// Each mutant of membership changes must be detected by some seed.
#[cfg(feature = "mutants")]
#[test]
fn bugs_of_the_core_that_changes_show_are_caught() {
    use quorate_raft::Mutant;

    let bugs = [
        Mutant::ChangeWithoutJoint,
        Mutant::TwoChangesAtOnce,
        Mutant::JointNotLeft,
        Mutant::ReplacedChangeCounts,
    ];
    for bug in bugs {
        let breaks = |seed: &u64| {
            let run = || run_with(*seed, 250, |config| config.mutant = Some(bug));
            std::panic::catch_unwind(run).is_err()
        };
        let seed = (0..seeds().max(100)).find(breaks);
        println!("{bug:?}: {seed:?}");
        assert!(seed.is_some(), "nobody notices that {}", bug.title());
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let story = |seed| {
        let cluster = run(seed, 150);
        (cluster.describe(), cluster.judge.committed().to_vec(), cluster.now)
    };
    assert_eq!(story(7), story(7));
}
