//! A run and its text, which is the query of a URL: `nodes=5&seed=1&do=400.write.1_450.crash.2`.
//! Each action is a time in milliseconds, a verb and its numbers.

use std::{collections::BTreeSet, fmt};

use quorate_raft::NodeId;

/// The fewest voters.
pub(crate) const NODES_MIN: u64 = 3;
/// The most nodes, and so the greatest id.
pub(crate) const NODES_MAX: u64 = 7;
/// The most actions of one run.
pub(crate) const ACTIONS_MAX: usize = 200;
/// The most steps of one run.
pub(crate) const STEPS_MAX: usize = 10_000;
/// The longest run, in simulated milliseconds.
pub(crate) const TIME_MS_MAX: u64 = 120_000;
/// The most entries in one `AppendEntries`, unless the run asks for fewer.
const BATCH_MAX: u64 = 8;
/// An error repeats at most this much of the user's text.
const QUOTED_CHARS_MAX: usize = 80;

/// The settings of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Setup {
    /// The number of voters at the start.
    pub(crate) nodes: u64,
    /// Decides the election timeouts and the latency of each link.
    pub(crate) seed: u64,
    /// The most entries in one `AppendEntries`.
    pub(crate) batch: u64,
    /// Without it, a timeout begins a new term at once, as in the paper.
    pub(crate) pre_vote: bool,
    pub(crate) bug: Bug,
}

impl Default for Setup {
    fn default() -> Self {
        Self { nodes: 5, seed: 1, batch: BATCH_MAX, pre_vote: true, bug: Bug::None }
    }
}

impl Setup {
    /// Changes the setting `name`.
    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        match name {
            "nodes" => self.nodes = number(name, value, NODES_MIN, NODES_MAX)?,
            "seed" => self.seed = number(name, value, 0, u64::MAX)?,
            "batch" => self.batch = number(name, value, 1, BATCH_MAX)?,
            "prevote" => self.pre_vote = number(name, value, 0, 1)? == 1,
            "bug" => self.bug = Bug::parse(value)?,
            _ => return Err(format!("unknown setting {}", quoted(name))),
        }
        Ok(())
    }
}

/// A deliberate bug, named as by `quorate-sim explore --bug`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    None,
    /// A crash loses the vote.
    ForgetVote,
    /// Messages leave before the writes that they depend on are durable.
    AckBeforeDurable,
    /// The disk reports writes as durable, and loses them.
    LoseWrites,
    /// Every node serves reads from its own state.
    ReadLocally,
    /// One of the core's injected bugs.
    #[cfg(feature = "mutants")]
    Core(quorate_raft::Mutant),
}

impl Bug {
    const NAMED: [(&str, Self); 5] = [
        ("none", Self::None),
        ("forget-vote", Self::ForgetVote),
        ("ack-before-durable", Self::AckBeforeDurable),
        ("lose-writes", Self::LoseWrites),
        ("read-locally", Self::ReadLocally),
    ];

    pub(crate) fn parse(name: &str) -> Result<Self, String> {
        let id = name.strip_prefix("core-").and_then(|id| id.parse().ok());
        match id.and_then(quorate_raft::Mutant::from_id) {
            #[cfg(feature = "mutants")]
            Some(mutant) => Ok(Self::Core(mutant)),
            #[cfg(not(feature = "mutants"))]
            Some(_) => Err(format!(
                "the bug {} is not in this build's core: build with --features mutants",
                quoted(name)
            )),
            None => {
                let known = Self::NAMED.iter().find(|(known, _)| *known == name);
                known.map(|(_, bug)| *bug).ok_or_else(|| format!("unknown bug {}", quoted(name)))
            }
        }
    }
}

impl fmt::Display for Bug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        #[cfg(feature = "mutants")]
        if let Self::Core(mutant) = self {
            return write!(f, "core-{}", mutant.id());
        }
        f.write_str(Self::NAMED.iter().find(|(_, bug)| bug == self).map_or("", |(name, _)| name))
    }
}

/// Something that the visitor does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Write(NodeId),
    Read(NodeId),
    Crash(NodeId),
    Restart(NodeId),
    /// Lets the node's election timer expire now.
    Timeout(NodeId),
    /// Replaces the node's applied entries by a snapshot.
    Compact(NodeId),
    /// Cuts all links of the node.
    Isolate(NodeId),
    Cut(NodeId, NodeId),
    Mend(NodeId, NodeId),
    /// Mends all links.
    Heal,
    /// Drops the message with this number.
    Drop(u64),
    /// Delays the message with this number.
    Delay(u64),
    /// Asks the leader to change the voters to these.
    Voters(BTreeSet<NodeId>),
}

impl Action {
    /// Parses a verb and its numbers.
    pub(crate) fn parse(words: &[&str]) -> Result<Self, String> {
        let message = |word| number("a message", word, 1, u64::MAX);
        Ok(match *words {
            ["write", id] => Self::Write(node(id)?),
            ["read", id] => Self::Read(node(id)?),
            ["crash", id] => Self::Crash(node(id)?),
            ["restart", id] => Self::Restart(node(id)?),
            ["timeout", id] => Self::Timeout(node(id)?),
            ["compact", id] => Self::Compact(node(id)?),
            ["isolate", id] => Self::Isolate(node(id)?),
            ["cut" | "mend", one, other] if node(one)? == node(other)? => {
                return Err("a link joins two different nodes".to_owned());
            }
            ["cut", one, other] => Self::Cut(node(one)?, node(other)?),
            ["mend", one, other] => Self::Mend(node(one)?, node(other)?),
            ["heal"] => Self::Heal,
            ["drop", id] => Self::Drop(message(id)?),
            ["delay", id] => Self::Delay(message(id)?),
            ["voters", ref ids @ ..] => {
                let voters = nodes(ids)?;
                if (voters.len() as u64) < NODES_MIN {
                    return Err(format!("a cluster needs at least {NODES_MIN} voters here"));
                }
                Self::Voters(voters)
            }
            _ => return Err(format!("unknown action {}", quoted(&words.join(" ")))),
        })
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write(id) => write!(f, "write.{id}"),
            Self::Read(id) => write!(f, "read.{id}"),
            Self::Crash(id) => write!(f, "crash.{id}"),
            Self::Restart(id) => write!(f, "restart.{id}"),
            Self::Timeout(id) => write!(f, "timeout.{id}"),
            Self::Compact(id) => write!(f, "compact.{id}"),
            Self::Isolate(id) => write!(f, "isolate.{id}"),
            Self::Cut(one, other) => write!(f, "cut.{one}.{other}"),
            Self::Mend(one, other) => write!(f, "mend.{one}.{other}"),
            Self::Heal => f.write_str("heal"),
            Self::Drop(id) => write!(f, "drop.{id}"),
            Self::Delay(id) => write!(f, "delay.{id}"),
            Self::Voters(voters) => write!(f, "voters.{}", list(voters, ".")),
        }
    }
}

/// Everything that decides what happens in a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) setup: Setup,
    /// In order of their times. An action follows all other steps of its millisecond.
    pub(crate) actions: Vec<(u64, Action)>,
}

impl Run {
    /// Takes one parameter of the run's text.
    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        if name != "do" {
            return self.setup.set(name, value);
        }
        for text in value.split('_').filter(|text| !text.is_empty()) {
            let (time, action) = text.split_once('.').unwrap_or((text, ""));
            let earliest_ms = self.actions.last().map_or(1, |(at_ms, _)| *at_ms);
            let at_ms = number("the time of an action", time, earliest_ms, TIME_MS_MAX)?;
            let action = Action::parse(&action.split('.').collect::<Vec<_>>())?;
            if self.actions.len() == ACTIONS_MAX {
                return Err(format!("a run has at most {ACTIONS_MAX} actions"));
            }
            self.actions.push((at_ms, action));
        }
        Ok(())
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Setup { nodes, seed, batch, pre_vote, bug } = self.setup;
        write!(f, "nodes={nodes}&seed={seed}")?;
        if batch != BATCH_MAX {
            write!(f, "&batch={batch}")?;
        }
        if !pre_vote {
            f.write_str("&prevote=0")?;
        }
        if bug != Bug::None {
            write!(f, "&bug={bug}")?;
        }
        let mut separator = "&do=";
        for (at_ms, action) in &self.actions {
            write!(f, "{separator}{at_ms}.{action}")?;
            separator = "_";
        }
        Ok(())
    }
}

/// Parses a number from `least` to `most`. `what` names it in the error.
pub(crate) fn number(what: &str, word: &str, least: u64, most: u64) -> Result<u64, String> {
    let parsed = word.parse().ok().filter(|value| (least..=most).contains(value));
    parsed.ok_or_else(|| {
        format!("{what} must be a number from {least} to {most}, not {}", quoted(word))
    })
}

pub(crate) fn node(word: &str) -> Result<NodeId, String> {
    number("a node", word, 1, NODES_MAX).map(NodeId)
}

pub(crate) fn nodes(words: &[&str]) -> Result<BTreeSet<NodeId>, String> {
    words.iter().map(|word| node(word)).collect()
}

pub(crate) fn list(nodes: &BTreeSet<NodeId>, separator: &str) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(separator)
}

/// The start of a user's text, for an error.
pub(crate) fn quoted(text: &str) -> String {
    format!("`{}`", text.chars().take(QUOTED_CHARS_MAX).collect::<String>())
}
