//! Accounts for a group's entries that are not yet durable.
//!
//! While the disk stalls, the groups continue and their writes pile up in memory. So all groups
//! share a limit, beyond which leaders append no proposals and followers accept no entries.
//! Messages without payload, such as heartbeats and votes, are never held up.

use std::collections::VecDeque;

use quorate_raft::IoToken;

use super::Round;
use crate::api::NodeIo;
use crate::log::Entry;
use crate::sharing::Amounts;

/// The records of one group that hold entries and are not durable.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unwritten {
    /// Each record's token and payload bytes.
    records: VecDeque<(IoToken, u64)>,
    bytes: u64,
    /// The newest pending install of a snapshot. Later records wait for the state machine, not for
    /// the disk.
    install: Option<IoToken>,
}

impl Unwritten {
    /// Whether everything is durable.
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty() && self.install.is_none()
    }

    /// The payload that is not yet durable, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The part of it that waits for a snapshot install, in bytes. The disk may be idle meanwhile.
    pub(crate) fn behind_install_bytes(&self) -> u64 {
        self.install.map_or(0, |_| self.bytes)
    }

    /// Counts a new record.
    pub(crate) fn push(&mut self, io: &NodeIo) {
        if let NodeIo::Install { token, .. } = io {
            self.install = Some(*token);
        }
        let bytes = io.bytes();
        if let Some((_, token)) = io.token().filter(|_| bytes > 0) {
            self.records.push_back((token, bytes));
            self.bytes += bytes;
        }
    }

    /// Everything up to `token` is durable.
    pub(crate) fn done(&mut self, token: IoToken) {
        self.install = self.install.filter(|install| *install > token);
        while self.records.front().is_some_and(|(waiting, _)| *waiting <= token) {
            self.bytes -= self.records.pop_front().map_or(0, |(_, bytes)| bytes);
        }
    }

    /// How many more bytes the group may queue for writing.
    pub(crate) fn room_bytes(&self, round: &Round<'_>) -> u64 {
        round.allowance.unwritten_bytes.saturating_sub(self.bytes)
    }

    /// Whether the group may write one entry of any size: it has nothing unwritten, and all groups
    /// together are within the limit. Bytes that wait for a snapshot install count only if this
    /// group waits for one too.
    ///
    /// Without this, an entry larger than the group's share would starve while other groups take
    /// the room that the disk frees. The excess is bounded, since the next such entry waits until
    /// the disk has caught up.
    pub(crate) fn may_exceed(&self, round: &Round<'_>) -> bool {
        let Amounts { unwritten_bytes, behind_install_bytes, .. } = round.held;
        let elsewhere_bytes = self.install.map_or(behind_install_bytes, |_| 0);
        self.bytes == 0 && unwritten_bytes - elsewhere_bytes <= round.config.unwritten_bytes_max
    }

    /// How many of a leader's entries fit, counted from the first.
    pub(crate) fn count_fitting(&self, entries: &[Entry], round: &Round<'_>) -> usize {
        let room_bytes = self.room_bytes(round);
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.payload.len() as u64;
            bytes <= room_bytes
        };
        let least = entries.len().min(usize::from(self.may_exceed(round)));
        entries.iter().take_while(fits).count().max(least)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::{Bytes, BytesMut};
    use quorate_raft::{
        Config, EntryId, EntryKind, EntryMeta, GroupId, Index, Membership, Message, Mono, NodeId,
        Role, SnapshotMeta, Term,
    };

    use crate::api::{NodeEffects, NodeEvent, NodeIo, Proposal, Scope};
    use crate::command::Envelope;
    use crate::config::{GroupConfig, NodeConfig};
    use crate::group::recovery::GroupStart;
    use crate::log::{Entry, GroupLog, MemoryLogStore};
    use crate::node::Node;
    use crate::peers::PeerMessage;

    const GROUPS: u64 = 50;
    const LIMIT_BYTES: u64 = 10_000;
    const ENTRY_BYTES: usize = 1_000;
    /// The most unwritten bytes while no group uses its equal share: the limit plus one entry.
    const MOST_BYTES: u64 = LIMIT_BYTES + ENTRY_BYTES as u64;
    const TWO: NodeId = NodeId(2);

    /// A node with many groups, whose disk writes only on request.
    struct Stalled {
        node: Node,
        log: MemoryLogStore,
        now: Mono,
        staged: Vec<NodeIo>,
        sent: Vec<PeerMessage>,
    }

    impl Stalled {
        fn new(members: u64) -> Self {
            Self::with(members, |_| ())
        }

        fn with(members: u64, lower: fn(&mut NodeConfig)) -> Self {
            let start = |group| GroupStart {
                group: GroupId(group),
                log: GroupLog::default(),
                memberships: Vec::new(),
                applied: EntryId::default(),
                installed: None,
                first_membership: Membership::of_voters((1..=members).map(NodeId)),
                config: GroupConfig { flight_bytes_max: 0, ..GroupConfig::default() },
            };
            let raft = Config { id: NodeId(1), ..Config::default() };
            let mut config =
                NodeConfig { unwritten_bytes_max: LIMIT_BYTES, ..NodeConfig::new(raft, 5) };
            lower(&mut config);
            let node = Node::recover(config, (0..GROUPS).map(start), Mono(0), 1).unwrap();
            let log = MemoryLogStore::default();
            let staged = Vec::new();
            let sent = Vec::new();
            Self { node, log, now: Mono(0), staged, sent }
        }

        fn round(&mut self, events: impl IntoIterator<Item = NodeEvent>) {
            let mut out = NodeEffects::default();
            for event in events {
                self.node.step(self.now, event, &mut self.log, &mut out);
            }
            self.node.finish(self.now, &mut self.log, &mut out);
            self.staged.append(&mut out.io);
            self.sent.extend(out.send.into_iter().map(|(_, message)| message));
        }

        fn staged_bytes(&self) -> u64 {
            self.staged.iter().map(NodeIo::bytes).sum()
        }

        /// Writes all queued records and returns their payload bytes.
        fn write(&mut self) -> u64 {
            let bytes = self.staged_bytes();
            let staged = std::mem::take(&mut self.staged);
            let done = NodeIo::newest_tokens(&staged).into_iter();
            self.round(done.map(|(group, token)| NodeEvent::IoDone { group, token }));
            bytes
        }

        /// Writes one record and returns its group and payload bytes.
        fn write_one(&mut self) -> Option<(GroupId, u64)> {
            let io = (!self.staged.is_empty()).then(|| self.staged.remove(0))?;
            let (group, token) = io.token()?;
            self.round([NodeEvent::IoDone { group, token }]);
            Some((group, io.bytes()))
        }

        /// Makes this node the leader of all groups.
        fn lead(&mut self) {
            let leads =
                |node: &Node, group| node.view(GroupId(group)).unwrap().role == Role::Leader;
            while !(0..GROUPS).all(|group| leads(&self.node, group)) {
                self.now = self.node.next_deadline().unwrap().max(self.now);
                self.round([NodeEvent::Wake]);
                self.write();
            }
            self.write();
        }
    }

    fn command(bytes: usize) -> Bytes {
        let mut out = BytesMut::new();
        Envelope::begin(TWO, 7, &mut out);
        out.resize(bytes, 0);
        out.freeze()
    }

    fn propose(group: u64, sequence: u64, bytes: usize) -> NodeEvent {
        let proposal = Proposal { sequence, payload: command(bytes), scope: Scope::Anywhere };
        NodeEvent::Propose { group: GroupId(group), proposal }
    }

    #[test]
    fn proposals_of_all_groups_wait_while_much_waits_for_the_disk_and_none_is_forgotten() {
        let mut lone = Stalled::new(1);
        lone.lead();
        for sequence in 0..4 * GROUPS {
            lone.round([propose(sequence % GROUPS, sequence, ENTRY_BYTES)]);
        }
        let mut written = 0;
        while written < 4 * GROUPS * ENTRY_BYTES as u64 {
            assert!((1..=2 * LIMIT_BYTES).contains(&lone.staged_bytes()));
            written += lone.write();
        }
    }

    /// Other groups take freed room at once, so an entry larger than that room and than its group's
    /// share could starve.
    #[test]
    fn every_group_gets_its_turn_however_large_its_entries_are_and_however_busy_the_others() {
        const LARGE: (u64, usize) = (40, 3 * ENTRY_BYTES);
        let mut lone = Stalled::new(1);
        lone.lead();
        let bytes = |group| if group == LARGE.0 { LARGE.1 } else { ENTRY_BYTES };
        let all = |round| (0..GROUPS).map(move |group| propose(group, round, bytes(group)));
        (0..20).for_each(|round| lone.round(all(round)));
        let mut written = BTreeMap::new();
        for _ in 0..4 * GROUPS {
            let (group, bytes) = lone.write_one().unwrap();
            *written.entry(group).or_insert(0) += bytes;
            assert!(lone.staged_bytes() <= MOST_BYTES + LARGE.1 as u64);
        }
        assert_eq!(written.len() as u64, GROUPS, "{written:?}");
    }

    fn hear(group: u64, message: Message<Vec<Entry>>) -> NodeEvent {
        let message = PeerMessage::Raft { group: GroupId(group), message };
        NodeEvent::Peer { from: TWO, message }
    }

    fn beat(group: u64) -> NodeEvent {
        hear(
            group,
            Message::Heartbeat {
                term: Term(1),
                commit: Index(0),
                round: 1,
                turn: 0,
                quiesce: false,
            },
        )
    }

    /// The first entries of a group.
    fn append(group: u64, count: usize) -> NodeEvent {
        append_behind(EntryId::default(), group, count)
    }

    fn append_behind(prev: EntryId, group: u64, count: usize) -> NodeEvent {
        let term = Term(1);
        let bytes = u32::try_from(ENTRY_BYTES).unwrap();
        let meta = EntryMeta { term, kind: EntryKind::Normal, bytes };
        let entries = vec![Entry { meta, payload: command(ENTRY_BYTES) }; count];
        let commit = Index(0);
        hear(group, Message::AppendEntries { term, prev, entries, commit, round: 0 })
    }

    /// Records after a snapshot wait for the state machine, possibly for minutes. They must not
    /// block another group's large entry while the disk is idle.
    #[test]
    fn other_groups_are_served_while_many_load_snapshots() {
        let mut follower = Stalled::new(3);
        follower.round((0..GROUPS).map(beat));
        follower.write();
        let last = EntryId { term: Term(1), index: Index(9) };
        let membership = Membership::of_voters((1..=3).map(NodeId));
        let snapshot = SnapshotMeta { last, membership };
        let received = |group| NodeEvent::SnapshotReceived {
            group: GroupId(group),
            from: TWO,
            term: Term(1),
            snapshot: snapshot.clone(),
        };
        follower.round((1..GROUPS).map(received));
        follower.round((1..GROUPS).map(|group| append_behind(last, group, 1)));
        assert!(follower.staged_bytes() >= LIMIT_BYTES, "{}", follower.staged_bytes());
        let before = follower.staged_bytes();
        follower.round([append(0, 1)]);
        assert_eq!(follower.staged_bytes(), before + ENTRY_BYTES as u64);
        assert!(before <= 2 * LIMIT_BYTES, "{before}");
    }

    #[test]
    fn no_entries_are_taken_while_much_waits_for_the_disk_and_heartbeats_are_answered() {
        let mut follower = Stalled::new(3);
        let append = |group| append(group, 1);
        follower.round((0..GROUPS).map(beat));
        follower.write();
        follower.round((0..GROUPS).map(append));
        assert_eq!(follower.staged_bytes(), MOST_BYTES);
        follower.sent.clear();
        follower.round((0..GROUPS).map(beat));
        assert_eq!(follower.sent.len() as u64, GROUPS);
        follower.write();
        follower.round((0..GROUPS).rev().map(append));
        assert_eq!(follower.staged_bytes(), MOST_BYTES, "there is room again");
    }

    #[test]
    fn a_message_is_taken_as_far_as_there_is_room() {
        let mut follower = Stalled::new(3);
        follower.round([append(1, 1), append(2, 30)]);
        assert_eq!(follower.staged_bytes(), LIMIT_BYTES);
        follower.round([append(3, 30), append(4, 30)]);
        assert_eq!(follower.staged_bytes(), MOST_BYTES);
    }

    #[test]
    fn only_so_many_messages_wait_for_a_write() {
        let mut follower = Stalled::new(3);
        (0..5_000).for_each(|_| follower.round([append(0, 1)]));
        follower.sent.clear();
        follower.write();
        assert!((4_096..=4_097).contains(&follower.sent.len()), "{}", follower.sent.len());
    }

    #[test]
    fn proposals_and_reads_beyond_their_limits_are_refused_at_once() {
        let lowered: [fn(&mut NodeConfig); 3] = [
            |config| config.proposals_max = 3,
            |config| config.proposal_bytes_max = 3 * ENTRY_BYTES as u64,
            |config| config.reads_max = 3,
        ];
        for (lower, refused) in lowered.into_iter().zip([(2, 0), (2, 0), (0, 2)]) {
            let Stalled { mut node, mut log, now, .. } = Stalled::with(3, lower);
            let mut out = NodeEffects::default();
            for id in 0..5 {
                node.step(now, propose(0, id, ENTRY_BYTES), &mut log, &mut out);
                node.step(now, NodeEvent::Read { group: GroupId(0), id }, &mut log, &mut out);
            }
            assert_eq!((out.answers.len(), out.reads.len()), refused);
        }
    }
}
