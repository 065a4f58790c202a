//! Finds the heartbeat replies that only repeat an acknowledgement.
//!
//! A leader answers an idle follower's acknowledgement with a heartbeat that carries the commit
//! index. The reply to that would wake the leader once more for each write, and tell it nothing: it
//! has just heard the same term and read round. So the first such reply is not sent. To Raft that
//! is a lost message, and the next heartbeat is answered.

use quorate_node::PeerMessage;
use quorate_raft::{AppendOutcome, GroupId, Message, Mono, NodeId, Term};

/// The last acknowledgement that this process has sent, in any group.
#[derive(Debug)]
pub(crate) struct Echoes {
    /// For how long an acknowledgement stands for a heartbeat reply, in nanoseconds.
    window_ns: u64,
    last: Option<(Reply, Mono)>,
}

/// The receiver, group, term and read round: all that a heartbeat reply says.
type Reply = (NodeId, GroupId, Term, u64);

impl Echoes {
    pub(crate) fn new(window_ns: u64) -> Self {
        Self { window_ns, last: None }
    }

    /// Notes a message that is about to be sent. Returns whether it can be dropped.
    pub(crate) fn is_echo(&mut self, now: Mono, to: NodeId, message: &PeerMessage) -> bool {
        let PeerMessage::Raft { group, message } = message else { return false };
        if let Message::AppendEntriesReply { term, round, outcome } = message {
            let is_matched = matches!(outcome, AppendOutcome::Matched(_));
            self.last = is_matched.then_some(((to, *group, *term, *round), now));
        }
        let Message::HeartbeatReply { term, round } = message else { return false };
        let last = self.last.take_if(|(reply, _)| *reply == (to, *group, *term, *round));
        last.is_some_and(|(_, at)| now.since(at) < self.window_ns)
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::Index;

    use super::*;

    #[test]
    fn only_the_first_prompt_repetition_of_an_acknowledgement_is_dropped() {
        let mut echoes = Echoes::new(10);
        let term = Term(2);
        let mut is_echo = |now, message| {
            echoes.is_echo(Mono(now), NodeId(1), &PeerMessage::Raft { group: GroupId(0), message })
        };
        let outcome = AppendOutcome::Matched(Index(5));
        let ack = || Message::AppendEntriesReply { term, round: 3, outcome };
        let reply = |round| Message::HeartbeatReply { term, round };
        assert!(!is_echo(0, reply(3)));
        assert!(!is_echo(0, ack()));
        assert!(!is_echo(1, reply(4)), "it confirms a read");
        assert!(is_echo(1, reply(3)));
        assert!(!is_echo(2, reply(3)));
        assert!(!is_echo(2, ack()));
        assert!(!is_echo(12, reply(3)));
    }
}
