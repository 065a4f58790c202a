//! Runs of a visitor: random ones, broken ones, and those at the limits.

use quorate_raft::{NodeId, Role};
use quorate_random::SplitMix64;
use quorate_test_support::cases;
use serde_json::Value;

use super::{get, items};
use crate::{
    node::Node,
    respond,
    run::{ACTIONS_MAX, Action, NODES_MAX, NODES_MIN, Run, STEPS_MAX, Setup, TIME_MS_MAX},
    world::World,
};

fn random_action(random: &mut SplitMix64, world: &World) -> Action {
    let mut node = || NodeId(random.between(1, NODES_MAX));
    let any = node();
    let other = NodeId(any.0 % NODES_MAX + 1);
    let voters = (0..5).map(|_| node()).chain([any, other, NodeId(other.0 % NODES_MAX + 1)]);
    let voters = voters.skip(2).collect();
    let leader = leader(world).unwrap_or(any);
    let down = world.nodes.iter().find(|node| node.core().is_none()).map_or(any, |node| node.id);
    let message = random.choose(&world.flying).map_or(1, |flight| flight.id);
    match random.below(20) {
        0..=3 => Action::Write(leader),
        4 => Action::Write(any),
        5 | 6 => Action::Read(any),
        7 => Action::Crash(random.one_of([any, leader])),
        8 | 9 => Action::Restart(down),
        10 => Action::Timeout(any),
        11 | 12 => Action::Compact(random.one_of([any, leader])),
        13 => Action::Isolate(random.one_of([any, leader])),
        14 => Action::Cut(any, other),
        15 => random.pick([Action::Heal, Action::Mend(any, other)]).unwrap(),
        16 => Action::Heal,
        17 => Action::Drop(message),
        18 => Action::Delay(message),
        _ => Action::Voters(voters),
    }
}

fn leader(world: &World) -> Option<NodeId> {
    let leaders = world.nodes.iter().filter_map(Node::view).filter(|it| it.role == Role::Leader);
    leaders.max_by_key(|view| view.term).map(|view| view.id)
}

/// The nodes after all steps of a trace, as the page computes them.
fn folded(trace: &Value) -> Value {
    let mut nodes = trace["base"]["nodes"].clone();
    let changes = items(&trace["steps"]).iter().filter_map(|step| step["nodes"].as_object());
    for (id, fields) in changes.flatten() {
        for (name, value) in fields.as_object().unwrap() {
            nodes[id][name] = value.clone();
        }
    }
    nodes
}

#[test]
fn random_actions_break_nothing_and_replay_from_their_text() {
    let mut sentences = String::new();
    for seed in 0..cases(5, 20) {
        let mut random = SplitMix64::mixed(seed);
        let nodes = random.between(NODES_MIN, NODES_MAX);
        let batch = random.between(1, 8);
        let setup = Setup { nodes, seed, batch, pre_vote: seed % 3 != 2, ..Setup::default() };
        let mut run = Run { setup, actions: Vec::new() };
        let mut world = World::timed(setup);
        let mut act = |world: &mut World, action: Action| {
            world.act(&action);
            run.actions.push((world.now_ms, action));
        };
        for _ in 0..100 {
            world.run_until(world.now_ms + random.between(1, 80));
            let action = random_action(&mut random, &world);
            act(&mut world, action);
        }
        // Without faults, the cluster commits again.
        act(&mut world, Action::Heal);
        (1..=NODES_MAX).for_each(|id| act(&mut world, Action::Restart(NodeId(id))));
        world.run_until(world.now_ms + 2000);
        assert_eq!(world.violation, None, "{run}");
        let view = leader(&world).and_then(|id| world.node(id)?.view());
        assert!(view.is_some_and(|view| view.commit == view.last.index), "{run}");

        let end_ms = world.now_ms;
        let trace = get(&format!("/run?{run}&until={end_ms}"));
        world.begin_trace();
        let state = Value::from(world.trace.unwrap().finish(end_ms, None));
        assert_eq!(folded(&trace), state["base"]["nodes"], "{run}");
        sentences += &trace["texts"].to_string();
    }
    for rule in ["by the snapshot", "are replaced", "Both majorities", "still leads", "steps down"]
    {
        assert!(sentences.contains(rule), "no run has: {rule}");
    }
}

#[test]
fn deliberate_bugs_break_their_properties() {
    for (bug, actions, property) in [
        (
            "forget-vote",
            "1.cut.1.3_2.timeout.1_30.timeout.3_65.crash.2_66.restart.2",
            "Election safety",
        ),
        (
            "lose-writes",
            "1.isolate.3_2.timeout.1_200.crash.1_201.crash.2_202.restart.2_203.heal_204.timeout.3",
            "Election safety",
        ),
        ("read-locally", "1.isolate.3_2.timeout.1_200.read.3", "Linearizable reads"),
    ] {
        let run = format!("/run?nodes=3&do={actions}&until=1000");
        assert_eq!(get(&run)["violation"], Value::Null, "{actions}");
        assert_eq!(get(&format!("{run}&bug={bug}"))["violation"]["property"], property, "{bug}");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn vote_for_a_stale_log_breaks_leader_completeness() {
    let actions = "1.isolate.3_2.timeout.1_200.crash.1_201.crash.2_202.restart.2_203.heal";
    let trace =
        get(&format!("/run?nodes=3&bug=core-5&do={actions}_204.timeout.3_260.timeout.3&until=600"));
    assert_eq!(trace["violation"]["property"], "Leader completeness");
}

#[test]
fn cut_off_node_deposes_the_leader_only_without_pre_vote() {
    let run = "/run?nodes=3&do=1.timeout.1_200.isolate.3_700.heal&until=900";
    let is_deposed = |run: &str| get(run)["texts"].to_string().contains("and steps down (§5.1)");
    assert!(!is_deposed(run));
    assert!(is_deposed(&format!("{run}&prevote=0")));
}

#[test]
fn action_on_a_missing_node_says_so() {
    for action in ["crash.6", "isolate.6", "cut.1.6", "mend.1.6", "mend.6.1"] {
        let trace = get(&format!("/run?do=1.{action}&until=1"));
        assert_eq!(trace["texts"][0], "Nothing happens: there is no node 6.", "{action}");
    }
}

#[test]
fn run_ends_at_its_limits() {
    let busy = get(&format!("/run?nodes=7&after={TIME_MS_MAX}"));
    assert_eq!(busy["limit"], format!("A run has at most {STEPS_MAX} steps."));
    let idle = get("/run?nodes=3&do=1.crash.1_1.crash.2_1.crash.3&until=99999999999");
    assert_eq!(idle["end"], TIME_MS_MAX);
    assert!(idle["limit"].is_string());
}

#[test]
fn bad_or_large_run_is_refused() {
    let many = format!("do={}", "1.heal_".repeat(ACTIONS_MAX + 1));
    for (query, reason) in [
        ("nodes=2", "nodes must be a number from 3 to 7, not `2`"),
        ("nodes=8", "nodes must be a number from 3 to 7, not `8`"),
        ("seed=-1", "seed must be a number"),
        ("prevote=no", "prevote must be a number from 0 to 1"),
        ("colour=red", "unknown setting `colour`"),
        ("bug=moth", "unknown bug `moth`"),
        ("do=5.crash.8", "a node must be a number from 1 to 7"),
        ("do=5.crash", "unknown action `crash`"),
        ("do=5.cut.1.1", "two different nodes"),
        ("do=5.voters.1.2.2", "at least 3 voters"),
        ("do=5.heal_4.heal", "the time of an action must be a number from 5"),
        (&many, "at most 200 actions"),
    ] {
        let response = respond("GET", &format!("/run?{query}"), &[]);
        assert_eq!(response.status, 400, "{query}");
        assert!(response.body.contains(reason), "{}", response.body);
    }
    assert_eq!(respond("GET", "/../Cargo.toml", &[]).status, 404);
    assert_eq!(respond("PUT", "/", &[]).status, 405);
}
