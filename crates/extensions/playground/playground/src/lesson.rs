//! The lessons. Each is a golden script in `lessons/`, whose comments are its narration.
//!
//! The first paragraph has the title, and the section of the book that explains the lesson. The
//! first block prepares the cluster, and is not shown. Every later block is a chapter. Its expected
//! output lists the events and the nodes' states, so a test fails if the core no longer does what
//! the narration says.
//!
//! Commands:
//! - `cluster SETTING=VALUE...` starts a run.
//! - Any action of a run, such as `crash 1`, happens one millisecond later. `drop` and `delay` take
//!   `from=ID` and `to=ID`, and apply to all such messages in flight.
//! - `run MS` lets time pass. So does `until CONDITION`, which fails if the condition does not come
//!   true.
//! - `expect CONDITION` fails unless the condition holds now. It states a claim of the narration,
//!   which then survives a rewrite of the expected output.
//!
//! Conditions: `leader ID`, `candidate ID`, `precandidate ID`, `follower ID`, `term ID TERM`,
//! `vote ID CANDIDATE`, `commit ID INDEX`, `last ID TERM INDEX`, `x ID VALUE`,
//! `match LEADER ID INDEX`, `flying NAME`, `quiet` for an empty network, and `not CONDITION`.

use quorate_raft::{Index, Role, View};
use serde_json::{Map, Value, json};

use crate::{
    node::Node,
    packet::Flight,
    run::{self, Action, Run, TIME_MS_MAX, quoted},
    trace::put,
    world::World,
};

/// The longest wait of `until`.
const WAIT_MS_MAX: u64 = 2000;

macro_rules! lessons {
    ($($name:literal,)*) => {
        [$(Lesson { name: $name, script: include_str!(concat!("../lessons/", $name, ".txt")) },)*]
    };
}

/// In the order of the page's menu. Those before `pre-vote` hold no pre-votes.
pub(crate) const LESSONS: [Lesson; 13] = lessons![
    "write",
    "election",
    "split-vote",
    "stale-log",
    "log-repair",
    "partition",
    "figure-8",
    "figure-8-commit",
    "pre-vote",
    "linearizable-read",
    "snapshot",
    "joint-consensus",
    "pipelining",
];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Lesson {
    pub(crate) name: &'static str,
    pub(crate) script: &'static str,
}

impl Lesson {
    pub(crate) fn title(self) -> &'static str {
        self.script.lines().next().unwrap_or_default().trim_start_matches("# ")
    }

    /// The anchor of its section in `docs/book/raft.md`.
    pub(crate) fn section(self) -> &'static str {
        self.script.lines().nth(1).unwrap_or_default().trim_start_matches("# Section: ")
    }

    /// Plays the lesson. Returns its trace with the title, the chapters and the run's text.
    pub(crate) fn record(self) -> Result<Map<String, Value>, String> {
        let mut player = Player::default();
        let mut chapters = Vec::new();
        for block in self.script.split("\n\n").skip(1) {
            let lines = block.lines().take_while(|line| *line != "---");
            let (comments, commands): (Vec<_>, Vec<_>) = lines.partition(|it| it.starts_with('#'));
            commands.into_iter().try_for_each(|command| player.command(command))?;
            if player.world.trace.is_none() {
                player.world.begin_trace();
                continue;
            }
            let text: Vec<_> = comments.iter().map(|line| line.trim_start_matches("# ")).collect();
            chapters.push(json!({ "text": text.join(" "), "end": player.world.now_ms }));
        }
        let Player { run, world } = player;
        let mut trace = world.trace.unwrap_or_default().finish(world.now_ms, world.violation);
        put(&mut trace, "title", self.title());
        put(&mut trace, "section", self.section());
        put(&mut trace, "chapters", chapters);
        put(&mut trace, "run", run.to_string());
        Ok(trace)
    }
}

/// Carries out a lesson's commands, and collects the run that does the same.
#[derive(Debug)]
pub(crate) struct Player {
    run: Run,
    pub(crate) world: World,
}

impl Default for Player {
    fn default() -> Self {
        let run = Run::default();
        Self { world: World::timed(run.setup), run }
    }
}

impl Player {
    pub(crate) fn command(&mut self, line: &str) -> Result<(), String> {
        match *line.split(' ').collect::<Vec<_>>() {
            ["cluster", ref settings @ ..] => {
                for (name, value) in settings.iter().map(|word| pair(word)) {
                    self.run.setup.set(name, value)?;
                }
                self.world = World::timed(self.run.setup);
            }
            ["run", time] => self.wait(run::number("a time", time, 1, TIME_MS_MAX)?),
            ["until", ref condition @ ..] => {
                let end_ms = self.world.now_ms + WAIT_MS_MAX;
                while !self.holds(condition)? {
                    if self.world.now_ms == end_ms || self.world.has_ended() {
                        return Err(format!("{} does not come true", quoted(line)));
                    }
                    self.wait(1);
                }
            }
            ["expect", ref condition @ ..] => {
                if !self.holds(condition)? {
                    return Err(format!("{} fails at {} ms", quoted(line), self.world.now_ms));
                }
            }
            [verb @ ("drop" | "delay"), ref ends @ ..] => {
                self.wait(1);
                for id in self.messages(ends)? {
                    self.act(if verb == "drop" { Action::Drop(id) } else { Action::Delay(id) });
                }
            }
            ref words => {
                self.wait(1);
                self.act(Action::parse(words)?);
            }
        }
        Ok(())
    }

    fn wait(&mut self, time_ms: u64) {
        self.world.run_until(self.world.now_ms + time_ms);
    }

    fn act(&mut self, action: Action) {
        self.world.act(&action);
        self.run.actions.push((self.world.now_ms, action));
    }

    /// The ids of the messages in flight between these ends. There must be one.
    fn messages(&self, ends: &[&str]) -> Result<Vec<u64>, String> {
        let mut flights: Vec<&Flight> = self.world.flying.iter().collect();
        for (end, id) in ends.iter().map(|word| pair(word)) {
            let id = run::node(id)?;
            flights.retain(|it| id == if end == "from" { it.packet.from } else { it.packet.to });
        }
        if flights.is_empty() {
            return Err(format!("no message {} is in flight", ends.join(" ")));
        }
        Ok(flights.iter().map(|flight| flight.id).collect())
    }

    fn holds(&self, condition: &[&str]) -> Result<bool, String> {
        let number = |word| run::number("an index, a term or a value", word, 0, u64::MAX);
        let at = |id, holds: &dyn Fn(View<'_>) -> bool| {
            Ok(self.world.node(run::node(id)?).and_then(Node::view).is_some_and(holds))
        };
        match *condition {
            ["not", ref condition @ ..] => Ok(!self.holds(condition)?),
            ["quiet"] => Ok(self.world.flying.is_empty()),
            ["flying", name] => Ok(self.world.flying.iter().any(|it| it.packet.name() == name)),
            ["leader", id] => at(id, &|view| view.role == Role::Leader),
            ["candidate", id] => at(id, &|view| view.role == Role::Candidate),
            ["precandidate", id] => at(id, &|view| view.role == Role::PreCandidate),
            ["follower", id] => at(id, &|view| view.role == Role::Follower),
            ["term", id, term] => {
                let term = number(term)?;
                at(id, &|view| view.term.0 == term)
            }
            ["vote", id, candidate] => {
                let candidate = run::node(candidate)?;
                at(id, &|view| view.vote == Some(candidate))
            }
            ["x", id, value] => {
                Ok(self.world.node(run::node(id)?).and_then(Node::value) == Some(number(value)?))
            }
            ["commit", id, index] => {
                let index = Index(number(index)?);
                at(id, &|view| view.commit >= index)
            }
            ["last", id, term, index] => {
                let last = (number(term)?, number(index)?);
                at(id, &|view| (view.last.term.0, view.last.index.0) == last)
            }
            ["match", id, peer, index] => {
                let peer = run::node(peer)?;
                let index = Index(number(index)?);
                at(id, &|view| view.peers().any(|it| it.node == peer && it.match_index >= index))
            }
            _ => Err(format!("unknown condition {}", quoted(&condition.join(" ")))),
        }
    }
}

fn pair(word: &str) -> (&str, &str) {
    word.split_once('=').unwrap_or((word, ""))
}
