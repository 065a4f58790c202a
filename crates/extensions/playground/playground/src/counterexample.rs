//! Replays a counterexample that `quorate-sim explore` has saved.
//!
//! The model checker has no clock: its script names every timer, delivery and completed write. The
//! page shows them at equal intervals. The checker's invariants are stricter than the five
//! properties, so its verdict is taken from the script's first comment.

use std::collections::BTreeMap;

use quorate_raft::{Membership, Message, NodeId, SnapshotMeta, Timer};
use serde_json::{Map, Value, json};

use crate::{
    node::{Clock, Input},
    run::{self, Action, Bug, Setup, quoted},
    trace::put,
    world::World,
};

/// A counterexample for the page's menu: `quorate-sim explore --bound E --bug read-locally`.
pub(crate) const EXAMPLE: &str = include_str!("../testdata/read-locally.txt");

/// The most commands of a script.
pub(crate) const COMMANDS_MAX: usize = 500;
/// The time between two commands.
const COMMAND_MS: u64 = 30;
/// The command with which every script of the model checker begins.
const CLUSTER: &str = "cluster 3 entries=2 window=2 timeless=yes";

/// The trace of a script, with one chapter that gives the checker's verdict.
pub(crate) fn record(script: &str) -> Result<Map<String, Value>, String> {
    let (world, bug) = replay(script)?;
    let comments = script.lines().filter_map(|line| line.trim().strip_prefix("# "));
    let verdict: Vec<_> = comments.take_while(|line| !line.starts_with("explore ")).collect();
    let cause = if bug == Bug::None { String::new() } else { format!(", with the bug {bug}") };
    let caveat = match world.violation {
        Some(_) => "",
        None => " Its invariants are stricter than the five properties, which still hold here.",
    };
    let text = format!(
        "The model checker found this run{cause}. It chooses every timeout, delivery and completed \
         write, so no timers run. Its verdict on the last step: “{}”.{caveat}",
        verdict.join(" ")
    );
    let mut trace = world.trace.unwrap_or_default().finish(world.now_ms, world.violation);
    put(&mut trace, "title", "A counterexample");
    put(&mut trace, "chapters", json!([{ "text": text, "end": world.now_ms }]));
    Ok(trace)
}

pub(crate) fn replay(script: &str) -> Result<(World, Bug), String> {
    let lines = (1..).zip(script.lines().map(str::trim));
    let mut commands = lines
        .filter_map(|(number, line)| Some((number, line.strip_prefix('(')?.strip_suffix(')')?)));
    if !commands.next().is_some_and(|(_, first)| first.starts_with(CLUSTER)) {
        return Err(format!(
            "this is no counterexample of `quorate-sim explore`, which begins with `({CLUSTER})`"
        ));
    }
    let flag = |name| script.split_once(name).and_then(|(_, rest)| rest.split_whitespace().next());
    if flag("# explore --bound ") == Some("G") {
        return Err("bound G has a witness, which the playground does not draw".to_owned());
    }
    let bug = flag(" --bug ").map_or(Ok(Bug::None), Bug::parse)?;
    let setup = Setup { nodes: 3, seed: 0, batch: 2, pre_vote: true, bug };
    let world = World::new(setup, Clock::Stopped);
    let mut replay = Replay { world, snapshots: BTreeMap::new() };
    replay.world.begin_trace();
    for (done, (number, command)) in commands.enumerate() {
        if done == COMMANDS_MAX {
            return Err(format!("a counterexample has at most {COMMANDS_MAX} commands"));
        }
        if replay.world.has_ended() {
            break;
        }
        replay.world.now_ms += COMMAND_MS;
        replay.command(command).map_err(|reason| format!("line {number}: {reason}"))?;
    }
    Ok((replay.world, bug))
}

struct Replay {
    world: World,
    /// The last snapshot from each sender to each receiver.
    snapshots: BTreeMap<(NodeId, NodeId), SnapshotMeta>,
}

impl Replay {
    fn command(&mut self, command: &str) -> Result<(), String> {
        // Only the text of a message is in quotes.
        let mut parts = command.split('"');
        let words: Vec<_> = parts.next().unwrap_or_default().split_whitespace().collect();
        let unknown = || format!("unknown command {}", quoted(command));
        let [verb, id, ref rest @ ..] = *words else { return Err(unknown()) };
        let id = NodeId(run::number("a node", id, 1, 3)?);
        let world = &mut self.world;
        match (verb, rest) {
            ("deliver", [to]) => {
                let text = parts.next().unwrap_or_default();
                self.deliver(id, run::node(to)?, text, parts.next().unwrap_or_default())?;
            }
            ("due", [name]) => {
                let timer = timer(name).ok_or_else(unknown)?;
                make_due(world, id, timer);
                if timer != Timer::Silence {
                    world.step(id, Input::Wake, None);
                }
            }
            ("sync", ["count=1"]) => world.step(id, Input::Synced, None),
            ("propose", ["1"]) => world.act(&Action::Write(id)),
            ("read", []) => world.act(&Action::Read(id)),
            ("compact", []) => world.act(&Action::Compact(id)),
            ("unreachable", [to]) => world.step(id, Input::Unreachable(run::node(to)?), None),
            ("change", voters) => {
                world.step(id, Input::Change(&Membership::of_voters(run::nodes(voters)?)), None);
            }
            ("reboot", [kept]) => {
                let kept = kept.strip_prefix("kept=").and_then(|count| count.parse().ok());
                let kept = kept.ok_or_else(unknown)?;
                world.node_mut(id).ok_or_else(unknown)?.crash(kept);
                world.restart(id);
            }
            ("sent", [to] | [to, "failed=yes"]) => {
                let to = run::node(to)?;
                let snapshot = self.snapshots.get(&(id, to)).filter(|_| rest.len() == 1);
                world.step(id, Input::SnapshotSent { to, snapshot }, None);
            }
            _ => return Err(unknown()),
        }
        for packet in self.world.flying.iter().map(|flight| &flight.packet) {
            if let Message::InstallSnapshot { snapshot, .. } = &packet.message {
                self.snapshots.insert((packet.from, packet.to), snapshot.clone());
            }
        }
        Ok(())
    }

    fn deliver(
        &mut self,
        from: NodeId,
        to: NodeId,
        text: &str,
        options: &str,
    ) -> Result<(), String> {
        let has = |option| options.split_whitespace().any(|word| word == option);
        let context = options.split_whitespace().find_map(|word| word.strip_prefix("number="));
        let context = context.and_then(|context| context.parse().ok());
        let world = &mut self.world;
        let flight = world.flying.iter().find(|flight| {
            let packet = &flight.packet;
            (packet.from, packet.to, packet.read_context()) == (from, to, context)
                && packet.text() == text
        });
        let flight = flight.cloned().ok_or_else(|| {
            format!("no message {} from node {from} to node {to} is in flight", quoted(text))
        })?;
        if !has("keep=yes") {
            world.flying.retain(|other| other.id != flight.id);
        }
        if has("silent=yes") {
            make_due(world, to, Timer::Silence);
        }
        world.step(to, Input::Receive(&flight.packet), Some(flight.id));
        Ok(())
    }
}

fn make_due(world: &mut World, id: NodeId, timer: Timer) {
    if let Some(node) = world.node_mut(id) {
        node.make_due(timer);
    }
}

fn timer(name: &str) -> Option<Timer> {
    Some(match name {
        "election" => Timer::Election,
        "silence" => Timer::Silence,
        "heartbeat" => Timer::Heartbeat,
        "quorum" => Timer::Quorum,
        "stall" => Timer::Stall,
        "reads" => Timer::Reads,
        _ => return None,
    })
}
