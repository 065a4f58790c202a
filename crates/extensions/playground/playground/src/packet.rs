//! Messages between nodes, and their text, which is that of the core's golden scripts.

use quorate_raft::{AppendOutcome, Message, NodeId};

use crate::entry::Entry;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Packet {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) message: Message<Vec<Entry>>,
    /// The entries that a snapshot stands for. A snapshot travels as one message.
    pub(crate) state: Vec<Entry>,
}

/// A packet in the network.
#[derive(Clone, Debug)]
pub(crate) struct Flight {
    /// Its number in the run, from 1.
    pub(crate) id: u64,
    pub(crate) packet: Packet,
    /// The time of its arrival or loss. `None` in a counterexample, whose script delivers it.
    pub(crate) due_ms: Option<u64>,
    /// It was sent over a cut link, and is lost halfway.
    pub(crate) is_doomed: bool,
}

impl Packet {
    pub(crate) fn entries(&self) -> &[Entry] {
        if let Message::AppendEntries { entries, .. } = &self.message { entries } else { &[] }
    }

    pub(crate) fn name(&self) -> &'static str {
        match self.message {
            Message::RequestVote { pre_vote: true, .. } => "PreVote",
            Message::RequestVote { .. } => "RequestVote",
            Message::RequestVoteReply { pre_vote: true, .. } => "PreVoteReply",
            Message::RequestVoteReply { .. } => "RequestVoteReply",
            Message::AppendEntries { .. } => "AppendEntries",
            Message::AppendEntriesReply { .. } => "AppendEntriesReply",
            Message::Heartbeat { .. } => "Heartbeat",
            Message::HeartbeatReply { .. } => "HeartbeatReply",
            Message::InstallSnapshot { .. } => "Snapshot",
            Message::ReadIndex { .. } => "ReadIndex",
            Message::ReadIndexReply { .. } => "ReadIndexReply",
            Message::TimeoutNow { .. } => "TimeoutNow",
        }
    }

    /// Its name, its term and its fields: `RequestVote t2 last=1/4`.
    pub(crate) fn text(&self) -> String {
        let fields = match &self.message {
            Message::RequestVote { last, transfer, .. } => {
                format!(" last={last}{}", if *transfer { " transfer" } else { "" })
            }
            Message::RequestVoteReply { granted: true, .. } => " granted".to_owned(),
            Message::RequestVoteReply { .. } | Message::ReadIndexReply { index: None, .. } => {
                " refused".to_owned()
            }
            Message::AppendEntries { prev, entries, commit, round, .. } => {
                let terms: Vec<_> = entries.iter().map(|entry| entry.term.to_string()).collect();
                format!(" prev={prev} terms=[{}] commit={commit} round={round}", terms.join(" "))
            }
            Message::AppendEntriesReply { round, outcome, .. } => match outcome {
                AppendOutcome::Matched(index) => format!(" matched={index} round={round}"),
                AppendOutcome::Rejected { prev, hint } => {
                    format!(" rejected={prev} hint={hint} round={round}")
                }
                AppendOutcome::Lost { last } => format!(" lost behind={last} round={round}"),
            },
            Message::Heartbeat { commit, round, .. } => format!(" commit={commit} round={round}"),
            Message::HeartbeatReply { round, .. } => format!(" round={round}"),
            Message::InstallSnapshot { snapshot, .. } => format!(" last={}", snapshot.last),
            Message::ReadIndexReply { index: Some(index), .. } => format!(" index={index}"),
            Message::ReadIndex { .. } | Message::TimeoutNow { .. } => String::new(),
        };
        format!("{} t{}{fields}", self.name(), self.message.term())
    }

    /// The id of a follower's read, which its text lacks.
    pub(crate) fn read_context(&self) -> Option<u64> {
        if let Message::ReadIndex { context, .. } | Message::ReadIndexReply { context, .. } =
            self.message
        {
            return Some(context.0);
        }
        None
    }
}
