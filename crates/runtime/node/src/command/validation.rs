//! Keeps commands out of the log unless every member can apply them.
//!
//! An entry that cannot be applied stops every member that reaches it, again at each restart. So a
//! leader validates its own and forwarded proposals before it appends them, and a follower
//! validates a leader's entries: each must be a known envelope around a readable command. The
//! [`CommandPort`] parses commands; this crate knows only their versions. A leader appends nothing
//! newer than all members can apply ([`NodeEvent::CommandVersion`](crate::NodeEvent)).

use bytes::Bytes;

use super::envelope::Envelope;
use crate::log::Entry;
use quorate_raft::{EntryKind, EntryMeta};

/// The state machine's functions for classifying commands.
#[derive(Clone, Copy, Debug)]
pub struct CommandPort {
    /// The newest version that this member's state machine can apply.
    pub newest: u8,
    /// The version that a state machine needs to apply the command; `None` if the bytes are no
    /// command of any known version. For a later version, only the version itself is read.
    pub version_of: fn(&Bytes) -> Option<u8>,
    /// Whether witnesses receive this command too. They get what membership needs, and no data.
    pub is_for_witnesses: fn(&Bytes) -> bool,
}

impl Default for CommandPort {
    /// A state machine that applies whatever it is given.
    fn default() -> Self {
        Self { newest: 0, version_of: |_| Some(0), is_for_witnesses: |_| false }
    }
}

impl CommandPort {
    /// The version that a member needs to apply this sealed command; `None` if it is malformed.
    fn version_of_sealed(&self, payload: &Bytes) -> Option<u8> {
        (self.version_of)(&command_of(payload)?)
    }

    /// As [`Self::admit`], for a proposal. It must bring no time, which is the leader's to give.
    pub(crate) fn admit_proposal(
        &self,
        payload: &Bytes,
        version_max: u8,
    ) -> Result<(), Option<u8>> {
        if Envelope::is_dated(payload) { Err(None) } else { self.admit(payload, version_max) }
    }

    /// Checks that the sealed command needs at most `version_max`. The error is the version that it
    /// needs, if readable.
    pub(crate) fn admit(&self, payload: &Bytes, version_max: u8) -> Result<(), Option<u8>> {
        match self.version_of_sealed(payload) {
            Some(version) if version <= version_max => Ok(()),
            other => Err(other),
        }
    }

    /// Strips entries for a witness: all keep their position, and only commands for witnesses keep
    /// their payload.
    pub(crate) fn without_content(&self, entries: &mut [Entry]) {
        for entry in entries.iter_mut().filter(|entry| entry.meta.kind == EntryKind::Normal) {
            let command = command_of(&entry.payload).unwrap_or_default();
            if !(self.is_for_witnesses)(&command) {
                let meta = EntryMeta { term: entry.meta.term, kind: EntryKind::Noop, bytes: 0 };
                *entry = Entry { meta, payload: Bytes::new() };
            }
        }
    }

    /// Counts the entries of a leader that this member cannot apply.
    pub(crate) fn unreadable(&self, entries: &[Entry]) -> Option<Unreadable> {
        let normal = entries.iter().filter(|entry| entry.meta.kind == EntryKind::Normal);
        let found = normal.filter_map(|entry| self.admit(&entry.payload, self.newest).err());
        tally(found)
    }
}

/// The command in an envelope.
#[inline]
fn command_of(payload: &Bytes) -> Option<Bytes> {
    Some(payload.slice(payload.len() - Envelope::open(payload).ok()?.command.len()..))
}

/// The entries or proposals of one message that were rejected because they cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreadable {
    /// How many entries or proposals.
    pub count: u64,
    /// The newest readable version among them, which is too new for some member. `None`: all are
    /// malformed.
    pub version: Option<u8>,
}

/// Sums up the rejected commands; `None` if there are none.
pub(crate) fn tally(found: impl Iterator<Item = Option<u8>>) -> Option<Unreadable> {
    let add = |sum: Option<Unreadable>, version: Option<u8>| {
        let before = sum.unwrap_or(Unreadable { count: 0, version: None });
        Some(Unreadable { count: before.count + 1, version: before.version.max(version) })
    };
    found.fold(None, add)
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};
    use quorate_raft::{
        Config, EntryId, GroupId, Index, Membership, Message, Mono, NodeId, Role, Term,
    };

    use super::*;
    use crate::api::{NodeEffects, NodeEvent, NodeIo};
    use crate::config::{GroupConfig, NodeConfig};
    use crate::group::GroupStart;
    use crate::log::{GroupLog, MemoryLogStore};
    use crate::node::Node;
    use crate::peers::PeerMessage;

    const GROUP: GroupId = GroupId(0);
    const TWO: NodeId = NodeId(2);

    /// One of three members, and its latest effects.
    struct Member {
        node: Node,
        log: MemoryLogStore,
        out: NodeEffects,
        now: Mono,
    }

    /// A command is its version; 0 is none.
    fn config() -> GroupConfig {
        let version_of = |command: &Bytes| command.first().copied().filter(|version| *version > 0);
        let commands = CommandPort { newest: 3, version_of, ..CommandPort::default() };
        GroupConfig { commands, ..GroupConfig::default() }
    }

    impl Member {
        fn new() -> Self {
            let start = GroupStart {
                group: GROUP,
                log: GroupLog::default(),
                memberships: Vec::new(),
                applied: EntryId::default(),
                installed: None,
                first_membership: Membership::of_voters([1, 2, 3].map(NodeId)),
                config: config(),
            };
            let raft = Config { id: NodeId(1), ..Config::default() };
            let node = Node::recover(NodeConfig::new(raft, 5), [start], Mono(0), 1).unwrap();
            let log = MemoryLogStore::default();
            let out = NodeEffects::default();
            let mut member = Self { node, log, out, now: Mono(0) };
            member.give(NodeEvent::CommandVersion { version: 2 });
            member
        }

        fn give(&mut self, event: NodeEvent) {
            self.out.clear();
            self.node.step(self.now, event, &mut self.log, &mut self.out);
            self.node.finish(self.now, &mut self.log, &mut self.out);
        }

        fn hear(&mut self, message: PeerMessage) {
            self.give(NodeEvent::Peer { from: TWO, message });
        }

        fn raft(&mut self, message: Message<Vec<Entry>>) {
            self.hear(PeerMessage::Raft { group: GROUP, message });
        }

        fn lead(&mut self) -> Term {
            self.now = self.node.next_deadline().unwrap();
            self.give(NodeEvent::Wake);
            self.raft(Message::RequestVoteReply { term: Term(1), pre_vote: true, granted: true });
            for (group, token) in self.out.tokens() {
                self.give(NodeEvent::IoDone { group, token });
            }
            self.raft(Message::RequestVoteReply { term: Term(1), pre_vote: false, granted: true });
            let view = self.node.view(GROUP).unwrap();
            assert_eq!(view.role, Role::Leader);
            view.term
        }

        /// The payloads that it asks to make durable.
        fn written(&self) -> Vec<Bytes> {
            let entries = self.out.io.iter().flat_map(|io| match io {
                NodeIo::Save { entries, .. } => entries.clone(),
                NodeIo::Install { .. } | NodeIo::Compacted { .. } | NodeIo::Removed { .. } => {
                    Vec::new()
                }
            });
            entries.map(|entry| entry.payload).collect()
        }
    }

    fn sealed(version: u8) -> Bytes {
        let mut out = BytesMut::new();
        Envelope::begin(TWO, 7, &mut out);
        out.put_u8(version);
        out.freeze()
    }

    /// One malformed entry would stop every member, at each restart.
    #[test]
    fn a_leader_appends_only_what_all_can_apply_and_says_what_it_refused() {
        let mut leader = Member::new();
        let term = leader.lead();
        let garbage = Bytes::from_static(&[9; 40]);
        let proposals = vec![garbage, sealed(2), sealed(3), sealed(0), Bytes::new(), sealed(1)];
        let group = GROUP;
        let incarnation = 9;
        let number = 0;
        leader.hear(PeerMessage::Forward { group, term, incarnation, number, proposals });
        assert_eq!(leader.written(), [sealed(2), sealed(1)]);
        let numbers = vec![0, 2, 3, 4];
        let refused = PeerMessage::ForwardRefused { group, term, incarnation, numbers };
        let ack = PeerMessage::ForwardAck { group, term, incarnation, next: 6, gap: false };
        assert_eq!(leader.out.send[..2], [(TWO, refused), (TWO, ack)]);
        assert_eq!(leader.out.unreadable, [(TWO, Unreadable { count: 4, version: Some(3) })]);
    }

    #[test]
    fn leader_dates_forwarded_proposals_and_refuses_one_that_brings_a_time() {
        let mut leader = Member::new();
        let term = leader.lead();
        let mut forward = |number, payload: Bytes, time_ms: Option<u64>| {
            let proposals = vec![payload];
            let message =
                PeerMessage::Forward { group: GROUP, term, incarnation: 9, number, proposals };
            let Member { node, log, out, now } = &mut leader;
            out.clear();
            node.step(*now, NodeEvent::Peer { from: TWO, message }, log, out);
            if let Some(time_ms) = time_ms.filter(|_| node.has_proposals_to_append(GROUP)) {
                node.date_entries(GROUP, time_ms);
            }
            node.finish(*now, log, out);
            let last = node.view(GROUP).unwrap().last.index;
            let bytes = node.core(GROUP).unwrap().log_bytes(last.previous(), last);
            (leader.written(), bytes)
        };
        let (written, bytes) = forward(0, sealed(1), Some(77));
        let opened = Envelope::open(&written[0]).unwrap();
        assert_eq!(opened, Envelope { origin: TWO, sequence: 7, time_ms: Some(77), command: &[1] });
        assert_eq!(bytes, written[0].len() as u64, "the core counts the time");
        assert_eq!(forward(1, sealed(1), None).0, [sealed(1)], "a time is for one round");
        assert!(forward(2, written[0].clone(), Some(78)).0.is_empty());
    }

    #[test]
    fn witness_keeps_its_dated_commands() {
        let commands = CommandPort { is_for_witnesses: |it| **it == [2], ..config().commands };
        let mut entries = [1, 2].map(|version| {
            let payload = crate::command::EntryDater::default().date(&sealed(version), 77);
            Entry { meta: EntryMeta { term: Term(1), kind: EntryKind::Normal, bytes: 24 }, payload }
        });
        assert_eq!(commands.unreadable(&entries), None);
        commands.without_content(&mut entries);
        assert_eq!(entries.map(|it| it.payload.len()), [0, 24]);
    }

    #[test]
    fn a_follower_takes_from_a_leader_only_what_it_can_apply() {
        let mut follower = Member::new();
        let mut append = |payload: Bytes| {
            let bytes = u32::try_from(payload.len()).unwrap();
            let meta = EntryMeta { term: Term(1), kind: EntryKind::Normal, bytes };
            let entries = vec![Entry { meta, payload }];
            let term = Term(1);
            let prev = EntryId::default();
            let commit = Index(1);
            let round = 0;
            follower.raft(Message::AppendEntries { term, prev, entries, commit, round });
            (follower.written(), follower.out.unreadable.clone())
        };
        let refusal = |version| vec![(TWO, Unreadable { count: 1, version })];
        assert_eq!(append(Bytes::new()), (vec![], refusal(None)));
        assert_eq!(append(sealed(4)), (vec![], refusal(Some(4))));
        // A follower accepts its own version even if other members lack it: the leader checks that.
        assert_eq!(append(sealed(3)), (vec![sealed(3)], vec![]));
    }
}
