//! One sentence on the rule that a step has applied. It is read from the core's input, its effects
//! and its state before and after, and decides nothing.
//!
//! A section number in parentheses is the Raft paper's, unless it says "thesis".

use std::collections::BTreeSet;

use quorate_raft::{
    AppendOutcome, EntryId, Index, Membership, Message, NodeId, Notice, Reject, Role, Term,
    Verdict, View,
};

use crate::{
    entry::{Entry, last_id, prefix},
    node::{Input, Outcome},
    packet::Packet,
    run::list,
};

/// The sentence about a step.
#[derive(Clone, Debug)]
pub(crate) struct Note {
    pub(crate) text: String,
    /// The step changes little, as a heartbeat does. The page's list of events leaves it out.
    pub(crate) is_routine: bool,
}

impl Note {
    pub(crate) fn event(text: String) -> Self {
        Self { text, is_routine: false }
    }

    pub(crate) fn routine(text: String) -> Self {
        Self { text, is_routine: true }
    }
}

macro_rules! event {
    ($($text:tt)*) => { Note::event(format!($($text)*)) };
}

macro_rules! routine {
    ($($text:tt)*) => { Note::routine(format!($($text)*)) };
}

/// A node's state before a step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Before {
    role: Role,
    term: Term,
    leader: Option<NodeId>,
    commit: Index,
    last: EntryId,
    is_joint: bool,
}

impl Before {
    pub(crate) fn of(view: &View<'_>) -> Self {
        let View { role, term, leader, commit, last, .. } = *view;
        Self { role, term, leader, commit, last, is_joint: is_joint(view.membership) }
    }
}

/// One step of one node.
#[derive(Debug)]
pub(crate) struct Step<'a> {
    pub(crate) before: Before,
    pub(crate) after: View<'a>,
    pub(crate) log: &'a [Entry],
    pub(crate) outcome: &'a Outcome,
}

impl Step<'_> {
    /// The sentence; `None` for a timer that changed nothing.
    pub(crate) fn explain(&self, input: Input<'_>) -> Option<Note> {
        let View { id, last, compacted, .. } = self.after;
        let index = last.index;
        if let Verdict::Rejected(reason) = self.outcome.verdict {
            return Some(refusal(id, reason));
        }
        Some(match input {
            Input::Wake => return self.wake(),
            Input::Receive(packet) => self.receive(packet),
            Input::Write(value) => {
                event!("Leader {id} appends x={value} at index {index}, and replicates it (§5.3).")
            }
            Input::Read(read) => self.read(read),
            Input::Change(_) if self.outcome.verdict == Verdict::Stale => {
                event!("These are the voters already.")
            }
            Input::Change(target) => event!(
                "Leader {id} appends a joint configuration: until it ends, every decision needs a \
                 majority of {{{}}} and a majority of {{{}}} (§6).",
                list(&self.after.membership.voters_outgoing, ", "),
                list(&target.voters, ", ")
            ),
            Input::Compact if self.outcome.verdict == Verdict::Stale => {
                event!("Node {id} has no applied entries to discard.")
            }
            Input::Compact => event!(
                "Node {id} saves its state as a snapshot, and discards its log up to index {} (§7).",
                compacted.index
            ),
            Input::Synced if self.commits() => self.commit(),
            Input::Synced => event!(
                "Node {id}'s oldest write is durable, so messages that wait for it may leave."
            ),
            Input::SnapshotSent { to, snapshot } => {
                let result = if snapshot.is_some() { "arrived" } else { "was lost" };
                event!("Node {id} learns that its snapshot for node {to} {result}.")
            }
            Input::Unreachable(to) => event!("Node {id} learns that messages to {to} are lost."),
        })
    }

    fn wake(&self) -> Option<Note> {
        let View { id, term, role, .. } = self.after;
        let outcome = self.outcome;
        if outcome.notices.iter().any(|it| matches!(it, Notice::QuorumLost { .. })) {
            return Some(event!(
                "Leader {id} has heard from no majority for an election timeout, and steps down \
                 (thesis §6.2)."
            ));
        }
        Some(match role {
            Role::Leader if self.before.role != role => self.elected(),
            Role::Leader if !outcome.made.is_empty() => {
                routine!("Leader {id} sends heartbeats, so that no follower times out (§5.2).")
            }
            Role::PreCandidate if self.made("PreVote") => event!(
                "Node {id}'s election timer expires: it stays in term {term}, and asks whether it \
                 could win term {} (thesis §9.6).",
                term.next()
            ),
            Role::Candidate if term > self.before.term => event!(
                "Node {id}'s election timer expires: it begins term {term}, votes for itself, and \
                 asks for votes (§5.2)."
            ),
            Role::Follower if self.before.role == Role::Leader => event!("Node {id} steps down."),
            Role::Follower if self.before.leader != self.after.leader || self.made("PreVote") => {
                routine!("Node {id} hears no leader, but cannot campaign.")
            }
            _ if !outcome.replies.is_empty() => routine!("A read at node {id} times out."),
            Role::Follower | Role::PreCandidate | Role::Candidate | Role::Leader => return None,
        })
    }

    fn read(&self, read: u64) -> Note {
        let View { id, role, leader, .. } = self.after;
        match leader {
            _ if self.outcome.grants_read => {
                event!(
                    "Node {id} serves read {read} from its own state, without asking a majority."
                )
            }
            None => event!("Node {id} knows no leader that could confirm read {read}."),
            Some(_) if role == Role::Leader => event!(
                "Leader {id} holds read {read} until a majority confirms that it still leads \
                 (thesis §6.4)."
            ),
            Some(leader) => event!(
                "Node {id} holds read {read} until leader {leader} names a confirmed commit index \
                 (thesis §6.4)."
            ),
        }
    }

    fn receive(&self, packet: &Packet) -> Note {
        let View { id, term, commit, .. } = self.after;
        let from = packet.from;
        let sent_in = packet.message.term();
        if self.before.role == Role::Leader && term > self.before.term {
            return event!(
                "Node {id} learns of term {term} from node {from}, and steps down (§5.1)."
            );
        }
        match packet.message {
            Message::RequestVote { pre_vote, last, .. } => {
                self.request_vote(from, sent_in, pre_vote, last)
            }
            Message::RequestVoteReply { pre_vote, granted, .. } => {
                self.count_vote(from, pre_vote, granted)
            }
            _ if sent_in < self.before.term => event!(
                "Node {id} is in term {term}, and rejects node {from}'s message of term {sent_in} \
                 (§5.1)."
            ),
            Message::InstallSnapshot { ref snapshot, .. }
                if self.before.last != self.after.last =>
            {
                event!(
                    "Node {id} replaces its state and its log by the snapshot up to index {} (§7).",
                    snapshot.last.index
                )
            }
            _ if self.outcome.verdict == Verdict::Stale => {
                routine!("Node {id} ignores a late {} from node {from}.", packet.name())
            }
            Message::InstallSnapshot { .. } => {
                event!("Node {id} has the snapshot's last entry, and keeps its log (§7).")
            }
            Message::AppendEntries { prev, .. } => self.append(from, prev),
            Message::AppendEntriesReply { outcome, .. } => self.appended(from, outcome),
            Message::Heartbeat { .. } if self.before.leader != Some(from) => {
                event!("Node {id} hears from node {from}, and follows it in term {term} (§5.2).")
            }
            Message::Heartbeat { .. } if self.commits() => routine!(
                "Node {id} learns that the log is committed up to index {commit}, and applies it \
                 (§5.3)."
            ),
            Message::Heartbeat { .. } => {
                routine!("Node {id} hears its leader, and restarts its election timer (§5.2).")
            }
            Message::HeartbeatReply { .. } => self.heard(from),
            Message::ReadIndex { .. } if self.after.role == Role::Leader => event!(
                "Leader {id} must confirm with a majority that it still leads before it answers \
                 node {from} (thesis §6.4)."
            ),
            Message::ReadIndex { .. } => event!("Node {id} does not lead, and confirms no read."),
            Message::ReadIndexReply { index: Some(index), .. } => event!(
                "Node {id} may serve the read once it has applied index {index} (thesis §6.4)."
            ),
            Message::ReadIndexReply { .. } => event!("Node {from} did not confirm the read."),
            Message::TimeoutNow { .. } => {
                event!("Node {from} hands over: it asks node {id} to campaign now (thesis §3.10).")
            }
        }
    }

    fn request_vote(&self, from: NodeId, asked: Term, pre_vote: bool, last: EntryId) -> Note {
        let View { id, term, vote, .. } = self.after;
        let own = self.after.last;
        let granted = self.outcome.made.iter().find_map(|packet| {
            let Message::RequestVoteReply { granted, .. } = packet.message else { return None };
            Some(granted)
        });
        let reason = match (granted, vote) {
            (None, _) if self.after.role == Role::Leader => {
                return event!("Leader {id} ignores node {from}'s request (thesis §4.2.3).");
            }
            (None, _) => {
                return event!(
                    "Node {id} has heard from a leader lately, and ignores node {from}'s request \
                     (thesis §4.2.3)."
                );
            }
            (Some(true), _) if pre_vote => {
                return routine!(
                    "Node {id} would vote for node {from}, and changes nothing (thesis §9.6)."
                );
            }
            (Some(true), _) => {
                return event!(
                    "Node {id} gives its one vote of term {term} to node {from} (§5.2)."
                );
            }
            _ if asked < term || (pre_vote && asked == term) => {
                format!("it is already in term {term} (§5.1)")
            }
            _ if last < own => format!(
                "its own log, with index {} of term {}, is more up to date (§5.4.1)",
                own.index, own.term
            ),
            (_, Some(vote)) if vote == id => format!("it voted for itself in term {term} (§5.2)"),
            (_, Some(vote)) => format!("it voted for node {vote} in term {term} (§5.2)"),
            (_, None) => format!("term {term} has a leader (§5.2)"),
        };
        event!("Node {id} refuses node {from}: {reason}.")
    }

    fn count_vote(&self, from: NodeId, pre_vote: bool, granted: bool) -> Note {
        let View { id, term, role, .. } = self.after;
        let vote = if pre_vote { "pre-vote" } else { "vote" };
        let has_changed = role != self.before.role;
        match role {
            Role::Leader if has_changed => self.elected(),
            Role::Candidate if has_changed => event!(
                "A majority would vote for node {id}, so it begins term {term} and votes for \
                 itself (§5.2)."
            ),
            _ if term > self.before.term => {
                event!("Node {id} learns of term {term} from node {from}, and adopts it (§5.1).")
            }
            Role::Follower if has_changed => {
                event!(
                    "Node {id} can no longer get a majority, and waits for a timeout as a \
                     follower. In the paper it would wait as a candidate (§5.2)."
                )
            }
            _ if self.outcome.verdict == Verdict::Stale => {
                routine!("Node {id} no longer needs node {from}'s {vote}.")
            }
            _ if granted => {
                routine!("Node {id} counts node {from}'s {vote}, and needs more (§5.2).")
            }
            Role::Follower | Role::PreCandidate | Role::Candidate | Role::Leader => {
                routine!("Node {id} does not get node {from}'s {vote}.")
            }
        }
    }

    fn elected(&self) -> Note {
        let View { id, term, .. } = self.after;
        event!(
            "Node {id} has a majority of the votes: it leads term {term}, and appends an empty \
             entry (§5.2, §8)."
        )
    }

    fn append(&self, from: NodeId, prev: EntryId) -> Note {
        let View { id, last, .. } = self.after;
        let is_rejection = |packet: &Packet| {
            matches!(
                packet.message,
                Message::AppendEntriesReply { outcome: AppendOutcome::Rejected { .. }, .. }
            )
        };
        if self.outcome.made.iter().any(is_rejection) {
            return event!(
                "Node {id} rejects the append: it has no entry of term {} at index {} (§5.3).",
                prev.term,
                prev.index
            );
        }
        let truncated = self.outcome.notices.iter().find_map(|notice| {
            if let Notice::LogTruncated { first } = notice { Some(*first) } else { None }
        });
        match truncated {
            Some(first) => event!(
                "Node {id}'s entries from index {first} on conflict with leader {from}'s, and are \
                 replaced (§5.3)."
            ),
            None if last == self.before.last => {
                routine!("Node {id} has nothing to append, and confirms that it matches (§5.3).")
            }
            None => event!(
                "Node {id} matches the leader at index {}, and appends up to index {} (§5.3).",
                prev.index,
                last.index
            ),
        }
    }

    fn appended(&self, from: NodeId, outcome: AppendOutcome) -> Note {
        let View { id, commit, membership, .. } = self.after;
        let index = match outcome {
            _ if self.commits() => return self.commit(),
            _ if self.made("Snapshot") => return self.snapshot(from),
            AppendOutcome::Matched(index) => index,
            AppendOutcome::Rejected { .. } if self.made("AppendEntries") => {
                return event!(
                    "Leader {id} steps back to where node {from}'s log may match, and tries again \
                     (§5.3)."
                );
            }
            AppendOutcome::Rejected { .. } => {
                return routine!("Leader {id} has already acted on a rejection by node {from}.");
            }
            AppendOutcome::Lost { .. } => {
                return event!(
                    "Leader {id} learns that node {from} has lost acknowledged entries."
                );
            }
        };
        let old = last_id(prefix(self.log, index)).term;
        let has_new = self.has_majority(&membership.voters, index);
        let has_old = self.has_majority(&membership.voters_outgoing, index);
        if index > commit && is_joint(membership) && has_new != has_old {
            let (has, lacks) = if has_new { ("new", "old") } else { ("old", "new") };
            event!(
                "A majority of the {has} voters has entry {index}, but leader {id} needs a \
                 majority of the {lacks} voters too (§6)."
            )
        } else if index > commit && has_new && old < self.after.term {
            event!(
                "A majority has entry {index}, but it is from term {old}, so leader {id} does not \
                 commit it by counting (§5.4.2)."
            )
        } else {
            routine!("Leader {id} notes that node {from} matches up to index {index} (§5.3).")
        }
    }

    fn commit(&self) -> Note {
        let View { id, commit, role, membership, .. } = self.after;
        if self.before.is_joint && !is_joint(membership) {
            event!(
                "Both majorities have the joint configuration: leader {id} commits it, and appends \
                 the new voters alone (§6)."
            )
        } else if role != Role::Leader {
            event!("The configuration without node {id} is committed, so it steps down (§6).")
        } else {
            event!(
                "A majority has entry {commit} of the current term, so leader {id} commits up to \
                 it (§5.3, §5.4.2)."
            )
        }
    }

    fn heard(&self, from: NodeId) -> Note {
        let id = self.after.id;
        if self.outcome.grants_read || self.made("ReadIndexReply") {
            event!("A majority has confirmed that node {id} still leads (thesis §6.4).")
        } else if self.made("Snapshot") {
            self.snapshot(from)
        } else if self.made("AppendEntries") {
            routine!("Node {from} is alive but may lack entries, so leader {id} probes its log.")
        } else {
            routine!("Leader {id} notes that node {from} follows it (thesis §6.2).")
        }
    }

    fn snapshot(&self, to: NodeId) -> Note {
        let id = self.after.id;
        event!("Leader {id} has discarded entries that node {to} lacks, and sends a snapshot (§7).")
    }

    fn commits(&self) -> bool {
        self.after.commit > self.before.commit
    }

    fn made(&self, name: &str) -> bool {
        self.outcome.made.iter().any(|packet| packet.name() == name)
    }

    /// Whether the leader knows that a majority of `voters` holds `index`.
    fn has_majority(&self, voters: &BTreeSet<NodeId>, index: Index) -> bool {
        let peers = self.after.peers().filter(|peer| peer.match_index >= index);
        let own = (self.after.durable >= index).then_some(self.after.id);
        let holders = peers.map(|peer| peer.node).chain(own);
        2 * holders.filter(|node| voters.contains(node)).count() > voters.len()
    }
}

fn refusal(id: NodeId, reason: Reject) -> Note {
    if let Reject::NotLeader { leader } = reason {
        let hint = leader.map_or("knows none".to_owned(), |leader| format!("names node {leader}"));
        event!("Node {id} refuses the request: only a leader appends, and it {hint} (§5.1).")
    } else {
        event!("Node {id} refuses: {reason}.")
    }
}

fn is_joint(membership: &Membership) -> bool {
    !membership.voters_outgoing.is_empty()
}
