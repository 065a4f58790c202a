//! Lets a leader's small messages leave with later ones, which saves a follower a wake-up each.
//!
//! - The acknowledgement of a small forward waits for the next urgent message to its sender:
//!   usually the commit notice, and at the latest a heartbeat. The sender resends after two.
//! - While the node holds a batch back, a commit notice waits for that append, which replaces it.
//!   A follower that waits for a write or a read of its own gets its notice at once.
//!
//! No timer is needed, and to Raft these are late or lost messages. Only the system group is
//! concerned.

use quorate_node::{Node, PeerMessage};
use quorate_raft::{Index, Message, NodeId, Role, Term};

use crate::datadir::SYSTEM_GROUP;

/// A larger forward is acknowledged at once: this is half of its sender's smallest window.
const SMALL_FORWARD_BYTES: u64 = 32 << 10;

type Outbox = Vec<(NodeId, PeerMessage)>;

/// The messages that wait for others.
#[derive(Debug, Default)]
pub(crate) struct Riders {
    /// Empty unless this member leads.
    followers: Vec<Follower>,
    has_large_forward: bool,
}

#[derive(Debug)]
struct Follower {
    node: NodeId,
    ack: Option<PeerMessage>,
    /// The commit index of the notice that waits. Its other fields are those of `beat`.
    notice: Option<Index>,
    /// The term, read round and turn of the last heartbeat.
    beat: (Term, u64, u8),
    /// The highest commit index that was sent.
    told: Index,
    /// The commit index that the follower's own requests need.
    awaited: Index,
}

/// A leader's state at the end of a round.
#[derive(Clone, Copy)]
struct Lead {
    holds_batch: bool,
    /// No accepted forward gets a later index.
    forwarded_end: Index,
}

impl Riders {
    /// Takes note of a received message.
    pub(crate) fn hear(&mut self, message: &PeerMessage) {
        self.has_large_forward |= matches!(message, PeerMessage::Forward { .. })
            && message.content_bytes() > SMALL_FORWARD_BYTES;
    }

    /// Takes the messages that can wait out of a round's `outbox`, and adds those that are due.
    pub(crate) fn sort(&mut self, node: &Node, is_stopping: bool, outbox: &mut Outbox) {
        if outbox.is_empty() && self.followers.iter().all(|it| it.notice.is_none()) {
            return;
        }
        let leads = !is_stopping && node.role(SYSTEM_GROUP) == Some(Role::Leader);
        let lead = leads.then(|| node.view(SYSTEM_GROUP).zip(node.progress(SYSTEM_GROUP)));
        let lead = lead.flatten().map(|(view, progress)| Lead {
            holds_batch: progress.holds_batch,
            forwarded_end: Index(view.last.index.0 + progress.forwarded.0 as u64),
        });
        self.sort_for(lead, outbox);
    }

    fn sort_for(&mut self, lead: Option<Lead>, outbox: &mut Outbox) {
        let is_small = !std::mem::take(&mut self.has_large_forward);
        let Some(lead) = lead else {
            while let Some(mut follower) = self.followers.pop() {
                follower.release(outbox);
            }
            return;
        };
        outbox.retain(|(to, message)| {
            message.group() != Some(SYSTEM_GROUP)
                || !self.follower(*to).takes(message, lead, is_small)
        });
        for follower in &mut self.followers {
            let is_due = follower.notice.is_some() && (!lead.holds_batch || follower.waits());
            let has_riders = follower.notice.is_some() || follower.ack.is_some();
            let has_ride = || outbox.iter().any(|(to, it)| *to == follower.node && it.is_urgent());
            if is_due || (has_riders && has_ride()) {
                follower.release(outbox);
            }
        }
    }

    fn follower(&mut self, node: NodeId) -> &mut Follower {
        let nth = self.followers.iter().position(|it| it.node == node).unwrap_or_else(|| {
            self.followers.push(Follower::new(node));
            self.followers.len() - 1
        });
        self.followers.get_mut(nth).expect("it was found or added")
    }
}

impl Follower {
    fn new(node: NodeId) -> Self {
        let beat = (Term(0), 0, 0);
        Self { node, ack: None, notice: None, beat, told: Index(0), awaited: Index(0) }
    }

    fn waits(&self) -> bool {
        self.told < self.awaited
    }

    /// Notes a message that is about to be sent. Returns whether it waits here instead.
    fn takes(&mut self, message: &PeerMessage, lead: Lead, is_small: bool) -> bool {
        if let PeerMessage::ForwardAck { gap, .. } = message {
            self.awaited = self.awaited.max(lead.forwarded_end);
            // A second one leaves at once, and takes the first along.
            let can_wait = is_small && !gap && self.ack.is_none();
            if can_wait {
                self.ack = Some(message.clone());
            }
            return can_wait;
        }
        let PeerMessage::Raft { message, .. } = message else { return false };
        if let Message::Heartbeat { term, commit, round, turn, quiesce } = *message {
            let is_notice = self.beat == (term, round, turn) && commit > self.told && !quiesce;
            let can_wait = is_notice && lead.holds_batch && !self.waits();
            self.beat = (term, round, turn);
            self.notice = can_wait.then_some(commit);
            if can_wait {
                return true;
            }
            self.told = self.told.max(commit);
        } else if let Message::AppendEntries { prev, entries, commit, .. } = message {
            let last = Index(prev.index.0 + entries.len() as u64);
            self.told = self.told.max(last.min(*commit));
            self.notice = self.notice.filter(|commit| *commit > self.told);
        } else if let Message::ReadIndexReply { index: Some(index), .. } = message {
            self.awaited = self.awaited.max(*index);
        }
        false
    }

    /// Puts the waiting messages before those of the round, which are younger.
    fn release(&mut self, outbox: &mut Outbox) {
        if let Some(commit) = self.notice.take() {
            self.told = commit;
            let (term, round, turn) = self.beat;
            let message = Message::Heartbeat { term, commit, round, turn, quiesce: false };
            outbox.insert(0, (self.node, PeerMessage::Raft { group: SYSTEM_GROUP, message }));
        }
        if let Some(ack) = self.ack.take() {
            outbox.insert(0, (self.node, ack));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{EntryId, GroupId, ReadContext};

    use super::*;

    const TERM: Term = Term(2);
    const FREE: Option<Lead> = Some(Lead { holds_batch: false, forwarded_end: Index(5) });
    const HOLDING: Option<Lead> = Some(Lead { holds_batch: true, forwarded_end: Index(5) });

    fn raft(message: Message<Vec<quorate_node::Entry>>) -> PeerMessage {
        PeerMessage::Raft { group: SYSTEM_GROUP, message }
    }

    fn beat(commit: u64, round: u64) -> PeerMessage {
        let commit = Index(commit);
        raft(Message::Heartbeat { term: TERM, commit, round, turn: 1, quiesce: false })
    }

    fn append(prev: u64, commit: u64) -> PeerMessage {
        let prev = EntryId { term: TERM, index: Index(prev) };
        let commit = Index(commit);
        raft(Message::AppendEntries { term: TERM, prev, entries: Vec::new(), commit, round: 0 })
    }

    fn ack(next: u64, gap: bool) -> PeerMessage {
        PeerMessage::ForwardAck { group: SYSTEM_GROUP, term: TERM, incarnation: 1, next, gap }
    }

    /// Has sent one heartbeat to member 2.
    fn riders() -> Riders {
        let mut riders = Riders::default();
        check(&mut riders, HOLDING, &[beat(1, 0)], &[beat(1, 0)]);
        riders
    }

    /// A round that has `made` messages for member 2 sends `sent`.
    #[track_caller]
    fn check(riders: &mut Riders, lead: Option<Lead>, made: &[PeerMessage], sent: &[PeerMessage]) {
        let addressed = |all: &[PeerMessage]| -> Outbox {
            all.iter().map(|message| (NodeId(2), message.clone())).collect()
        };
        let mut outbox = addressed(made);
        riders.sort_for(lead, &mut outbox);
        assert_eq!(outbox, addressed(sent));
    }

    #[test]
    fn acknowledgement_leaves_with_the_next_urgent_message_to_its_member() {
        let riders = &mut riders();
        check(riders, FREE, &[ack(1, false), append(4, 1)], &[append(4, 1)]);
        let mut outbox = vec![(NodeId(3), beat(5, 0))];
        riders.sort_for(FREE, &mut outbox);
        assert_eq!(outbox.len(), 1);
        check(riders, FREE, &[beat(5, 0)], &[ack(1, false), beat(5, 0)]);
    }

    #[test]
    fn only_one_acknowledgement_of_a_small_forward_waits() {
        let riders = &mut riders();
        let forward = |bytes| PeerMessage::Forward {
            group: SYSTEM_GROUP,
            term: TERM,
            incarnation: 1,
            number: 0,
            proposals: vec![vec![0; usize::try_from(bytes).unwrap()].into()],
        };
        check(riders, FREE, &[ack(0, true)], &[ack(0, true)]);
        riders.hear(&forward(SMALL_FORWARD_BYTES + 1));
        check(riders, FREE, &[ack(1, false)], &[ack(1, false)]);
        riders.hear(&forward(SMALL_FORWARD_BYTES));
        check(riders, FREE, &[ack(2, false)], &[]);
        check(riders, FREE, &[ack(3, false)], &[ack(2, false), ack(3, false)]);
    }

    #[test]
    fn held_batch_replaces_a_notice_if_it_tells_as_much() {
        let riders = &mut riders();
        check(riders, HOLDING, &[beat(2, 0)], &[]);
        check(riders, HOLDING, &[], &[]);
        check(riders, FREE, &[append(2, 2)], &[append(2, 2)]);
        check(riders, HOLDING, &[beat(4, 0)], &[]);
        check(riders, FREE, &[append(3, 4)], &[beat(4, 0), append(3, 4)]);
    }

    #[test]
    fn notice_leaves_when_the_hold_or_the_leadership_ends() {
        for lead in [FREE, None] {
            let riders = &mut riders();
            check(riders, HOLDING, &[beat(2, 0), beat(3, 0)], &[]);
            check(riders, lead, &[], &[beat(3, 0)]);
            check(riders, lead, &[beat(4, 0)], &[beat(4, 0)]);
        }
    }

    #[test]
    fn follower_that_waits_is_told_at_once() {
        let riders = &mut riders();
        check(riders, HOLDING, &[ack(1, false)], &[]);
        check(riders, HOLDING, &[beat(5, 0)], &[ack(1, false), beat(5, 0)]);
        check(riders, HOLDING, &[beat(6, 0)], &[]);
        let index = Some(Index(7));
        let grant = || raft(Message::ReadIndexReply { term: TERM, context: ReadContext(1), index });
        check(riders, HOLDING, &[grant()], &[beat(6, 0), grant()]);
        check(riders, HOLDING, &[beat(7, 0)], &[beat(7, 0)]);
    }

    #[test]
    fn heartbeats_read_rounds_and_other_groups_do_not_wait() {
        let group = GroupId(9);
        let other =
            PeerMessage::ForwardAck { group, term: TERM, incarnation: 1, next: 1, gap: false };
        for message in [[beat(1, 0)], [beat(2, 1)], [other]] {
            check(&mut riders(), HOLDING, &message, &message);
        }
    }
}
