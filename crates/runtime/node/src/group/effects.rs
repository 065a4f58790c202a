//! Executes the effects of a group's core, and decides when a message may leave.
//!
//! The core knows only the term, kind and size of an entry. This module joins its decisions with
//! the payloads, in steps 4 to 6 of "One write" in `ARCHITECTURE.md`. The code is pure, and runs on
//! the thread that runs the Raft loop's round. Events come from `write_path` and from the peers;
//! the Raft loop passes the output on.
//!
//! | The core asks to | This module |
//! |---|---|
//! | save state and entries | caches the entries, and makes a record for the log loop |
//! | send a message | attaches the entries, and holds it until the write it needs is durable |
//! | commit a range | dispatches the entries to the apply loop in order, and again only after a rewind |
//!
//! Holding messages is Raft's rule that term, vote and log are on stable storage before a member
//! responds (Raft paper, figure 2; thesis, section 3.8). A member that acknowledged an entry and
//! lost it in a crash could undo a commit, and one that forgot its vote could elect two leaders in
//! one term.
//!
//! A message gets its payloads in the step that requests it, because a later step of the same round
//! may replace those entries with another leader's. An append that has to wait for a read of the
//! log is sent only if this member still leads its term.

use bytes::Bytes;
use quorate_raft::{
    Append, Effects, EntryKind, EntryMeta, EntryRange, Event, HardState, Index, Io, IoToken,
    Membership, Message, NodeId, Notice, Origin, Reject, SnapshotMeta, Term, Verdict, View,
};

use super::{Group, Round};
use crate::api::{Apply, NodeIo, Refused, RoleChange, SnapshotOrder};
use crate::command::{EntryDater, Envelope, Unreadable};
use crate::log::{Entry, LogError};
use crate::peers::PeerMessage;
use crate::requests::Spacing;

/// The most payload in one [`Apply`], in bytes. A single larger entry goes alone.
const APPLY_BYTES_MAX: u64 = 4 << 20;

/// The most messages that wait for the disk. A healthy disk keeps only a few waiting.
const HELD_MAX: usize = 4_096;
/// The most appends that wait for a read of the log. The core has fewer in flight to each peer.
const STARVED_MAX: usize = 4_096;

/// The payloads that accompany an event.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    /// The event has no payloads.
    None,
    /// The payloads of the proposals that a leader appends.
    Proposed(&'a [Bytes]),
    /// The entries that a follower has received from its leader.
    Received(&'a [Entry]),
}

impl Group {
    /// Steps the core with `event`, and executes its effects. `content` must hold the payloads of
    /// the entries that the event describes.
    pub(crate) fn step_core(
        &mut self,
        event: Event<'_>,
        content: Content<'_>,
        round: &mut Round<'_>,
    ) -> Verdict {
        let mut effects = round.effects.take().unwrap_or_default();
        effects.clear();
        if let Some(recorder) = &mut self.recorder {
            recorder.before(round.now, &self.core, event);
        }
        let verdict = self.core.step(round.now, event, &mut effects);
        if let Some(recorder) = &mut self.recorder
            && let Err(broken) = recorder.after(&self.core, verdict, &effects)
        {
            // The Raft loop then executes none of this round's effects, and stops.
            round.out.broken.get_or_insert((self.id, broken));
        }
        self.execute_effects(&mut effects, content, round);
        *round.effects = Some(effects);
        verdict
    }

    /// Passes a peer's Raft message to the core, which sees only the metadata of its entries. A
    /// message that cannot be accepted is dropped, which Raft tolerates as a loss.
    pub(crate) fn receive_raft(
        &mut self,
        from: NodeId,
        message: Message<Vec<Entry>>,
        round: &mut Round<'_>,
    ) {
        let mut entries = Vec::new();
        let message = message.map_entries(|received| entries = received);
        // The core counts bytes by the metadata, so a false size would defeat its limits.
        if entries.iter().any(|entry| entry.meta.bytes as usize != entry.payload.len()) {
            return;
        }
        // This member must not acknowledge an entry that it would be unable to apply.
        if let Some(refusal) = self.config.commands.unreadable(&entries) {
            round.out.unreadable.push((from, refusal));
            return;
        }
        // Entries beyond the limit are dropped as if lost in transit. If none fits, the message
        // gets no reply, since the leader would resend at once and that would be dropped too.
        let count = self.unwritten.count_fitting(&entries, round);
        if count == 0 && !entries.is_empty() {
            return;
        }
        entries.truncate(count);
        let metas: Vec<EntryMeta> = entries.iter().map(|entry| entry.meta).collect();
        // A membership takes effect when it is appended, not when it is committed (Raft thesis,
        // section 4.1). So it is the one payload that the core needs.
        let changes = entries.iter().filter(|entry| entry.meta.kind == EntryKind::Membership);
        let memberships: Option<Vec<Membership>> =
            changes.map(|entry| Membership::from_bytes(&entry.payload)).collect();
        let Some(memberships) = memberships else {
            return round.out.unreadable.push((from, Unreadable { count: 1, version: None }));
        };
        let message = message.map_entries(|()| metas.as_slice());
        let event = Event::Message { from, message: &message, memberships: &memberships };
        if let Verdict::Rejected(why) = self.step_core(event, Content::Received(&entries), round) {
            self.report_rejection(from, why, round);
        }
    }

    /// Reports a rejected message, once per round and sender, since a sender may send many.
    fn report_rejection(&self, from: NodeId, why: Reject, round: &mut Round<'_>) {
        if round.out.refused.iter().all(|known| known.from != from) {
            round.out.refused.push(Refused { group: self.id, from, why });
        }
    }

    /// Gives committed entries to the state machine, in log order (Raft paper, section 5.3).
    ///
    /// It stops at the group's allowance, so that a slow state machine does not pull its whole
    /// backlog into memory, or at an entry that has to be read from the log. It is called again
    /// when entries are applied, and at the end of a round.
    pub(crate) fn dispatch_committed(&mut self, round: &mut Round<'_>) {
        while self.handed < self.committed && self.bytes_at_machine < round.allowance.apply_bytes {
            let range = EntryRange { first: self.handed.next(), last: self.committed };
            let bytes_max = APPLY_BYTES_MAX.min(round.allowance.apply_bytes);
            let entries = self.read_prefix(range, bytes_max, round);
            self.is_unread = entries.is_none();
            let Some(entries) = entries else { return };
            for entry in &entries {
                self.note_committed(entry, round);
            }
            let bytes = entries.iter().map(|entry| entry.payload.len() as u64).sum();
            let apply = Apply { group: self.id, first: range.first, entries };
            self.handed = apply.range().last;
            self.at_machine.push_back((self.handed, bytes));
            self.bytes_at_machine += bytes;
            round.out.apply.push(apply);
        }
    }

    /// Discards the entries up to `upto` (Raft paper, section 7).
    pub(crate) fn compact_log_to(&mut self, upto: Index, round: &mut Round<'_>) {
        self.tell(Event::Compacted { upto }, round);
        let view = self.core.view();
        // The log on disk is cut only if the core has agreed. Its base keeps the last index and
        // term for the next consistency check, and the membership at that index.
        if view.compacted.index == upto {
            let membership = self.core.membership_at(upto).clone();
            let base = SnapshotMeta { last: view.compacted, membership };
            round.out.io.push(NodeIo::Compacted { group: self.id, base });
        }
    }

    fn execute_effects(
        &mut self,
        effects: &mut Effects,
        content: Content<'_>,
        round: &mut Round<'_>,
    ) {
        // Writes come first: they put the new entries into the cache, from which the messages take
        // their payloads. Testing a list is cheaper than draining an empty one.
        if !effects.io.is_empty() {
            effects.io.drain(..).for_each(|io| self.persist(io, content, round));
        }
        if !effects.send.is_empty() {
            effects.send.drain(..).for_each(|send| self.send_message(send, round));
        }
        for notice in &effects.notices {
            self.on_notice(*notice, round);
        }
        if let Some(range) = effects.commit {
            self.committed = self.committed.max(range.last);
            self.spacing.committed(round.now, range.last);
            self.dispatch_committed(round);
        }
        for grant in &effects.reads {
            self.reads.grant(grant.context, grant.index);
        }
        for context in &effects.reads_dropped {
            self.reads.refuse(*context, round.now.after(round.config.refused_read_pause_ns()));
        }
        for &to in &effects.snapshots {
            let group = self.id;
            let term = self.core.view().term;
            // Keep the log after the snapshot. If it were compacted during the transfer, the peer
            // would need another snapshot at once.
            self.holds.begin(to, self.checkpoint.min(self.applied), round.now);
            round.out.snapshots.push(SnapshotOrder { group, to, term });
        }
    }

    /// Turns a write that the core asks for into a record for the log loop. Term, vote and entries
    /// are one record, so a crash keeps all of them or none.
    fn persist(&mut self, io: Io, content: Content<'_>, round: &mut Round<'_>) {
        let group = self.id;
        let io = match io {
            Io::Save { token, hard_state, append } => {
                let entries = match append {
                    None => Vec::new(),
                    Some(Append { origin: Origin::Membership { term }, .. }) => {
                        vec![membership_entry(term, self.core.view().membership)]
                    }
                    Some(append) => entries_to_append(append, content, self.dater.as_deref_mut()),
                };
                let first = match append {
                    Some(append) => append.range.first,
                    None => self.core.view().last.index.next(),
                };
                if append.is_some() {
                    // On a follower this also drops a conflicting suffix (Raft paper, section 5.3).
                    self.cache.replace_from(first, &entries);
                }
                let hard_state = Some(hard_state.unwrap_or_else(|| self.hard_state()));
                NodeIo::Save { group, token, hard_state, first, entries }
            }
            Io::Install { token, hard_state, snapshot } => {
                self.skip_to_snapshot(&snapshot, round);
                NodeIo::Install { group, token, hard_state, snapshot }
            }
        };
        self.unwritten.push(&io);
        round.out.io.push(io);
    }

    /// The hard state for a write for which the core gave none; it gives one only when term or vote
    /// change. Raft does not require a durable commit index, but with one a member that restarts
    /// without reaching a peer still applies that much.
    fn hard_state(&self) -> HardState {
        let View { term, vote, commit, .. } = self.core.view();
        HardState { term, vote, commit }
    }

    /// Moves the group past the entries that a received snapshot replaces. They count as
    /// dispatched; `Applied` reports when the state machine has installed the snapshot.
    fn skip_to_snapshot(&mut self, snapshot: &SnapshotMeta, round: &mut Round<'_>) {
        let last = snapshot.last;
        self.cache.replace_from(last.index.next(), &[]);
        self.committed = last.index;
        self.handed = last.index;
        // The snapshot may or may not contain the proposals that were sent. Sending them again
        // could apply them twice, so they fail with an unknown outcome.
        self.proposals.supersede(last.term, &mut round.answer(self.id));
    }

    /// Retries the work that waited for a read of the log. If such appends were dropped instead, a
    /// follower that needs entries beyond the cache would get nothing from a leader that is always
    /// writing.
    pub(crate) fn read_again(&mut self, round: &mut Round<'_>) {
        self.dispatch_committed(round);
        if self.starved.is_empty() {
            return;
        }
        for send in std::mem::take(&mut self.starved) {
            self.send_message(send, round);
        }
    }

    /// Sends a message of the core. Only an append needs payloads.
    fn send_message(&mut self, send: quorate_raft::Send, round: &mut Round<'_>) {
        if let Message::AppendEntries { term, entries, .. } = &send.message {
            let term = *term;
            let range = *entries;
            self.send_append(send, term, range, round);
        } else {
            self.send_or_hold(send, Vec::new(), round);
        }
    }

    /// Sends an append with its entries, or queues it until the log loop has read them.
    fn send_append(
        &mut self,
        send: quorate_raft::Send,
        term: Term,
        range: EntryRange,
        round: &mut Round<'_>,
    ) {
        // A queued append can be outdated. After a change of leader the same indexes may hold other
        // entries, which must not go out under the old term; compacted ones cannot be read.
        let is_wanted =
            self.leads() == Some(term) && range.first > self.core.view().compacted.index;
        // Appends to one peer stay in order. The follower would reject one that overtakes others,
        // and ask for those again.
        let has_earlier = self.starved.iter().any(|other| other.to == send.to);
        let entries = (is_wanted && !has_earlier).then(|| self.read_all(range, round)).flatten();
        if let Some(mut entries) = entries {
            // A witness needs the terms and indexes to vote, but not the commands.
            if send.to.is_witness() {
                self.config.commands.without_content(&mut entries);
            }
            self.send_or_hold(send, entries, round);
        } else if is_wanted && round.out.fault.is_none() && self.starved.len() < STARVED_MAX {
            // If appends at or after this index are queued for the peer, the core has gone back to
            // here and abandoned them.
            self.starved.retain(|other| other.to != send.to || begins_before(other, range.first));
            self.starved.push_back(send);
        } else {
            // The append is dropped, which Raft tolerates for any message. If the cause is an error
            // of the log, the node stops at the end of this round.
            round.out.unsent.insert((self.id, send.to));
        }
    }

    /// Sends a message in this round, unless the write that it depends on is not durable yet. A
    /// group's writes complete in order, so one comparison of tokens decides that.
    fn send_or_hold(
        &mut self,
        send: quorate_raft::Send,
        entries: Vec<Entry>,
        round: &mut Round<'_>,
    ) {
        let quorate_raft::Send { to, after, message } = send;
        let message = message.map_entries(|_| entries);
        let message = PeerMessage::Raft { group: self.id, message };
        match after {
            Some(token) if self.done < Some(token) => self.hold(token, to, message),
            None | Some(_) => round.out.send.push((to, message)),
        }
    }

    /// Holds a message until its write is durable. At [`HELD_MAX`] the oldest is dropped, which
    /// Raft tolerates.
    fn hold(&mut self, token: IoToken, to: NodeId, message: PeerMessage) {
        if self.held.len() >= HELD_MAX {
            self.held.remove(0);
        }
        self.held.push((token, to, message));
    }

    /// Passes a notice of the core on. A change of role also resets what belonged to the old one.
    fn on_notice(&mut self, notice: Notice, round: &mut Round<'_>) {
        if let Notice::RoleChanged { role, term, leader } = notice {
            let leads = self.leads();
            self.holds.clear();
            self.spacing = Spacing::default();
            self.proposals.unbind(leads, &mut round.answer(self.id));
            self.reads.hurry();
            round.out.roles.push(RoleChange { group: self.id, role, term, leader });
            return;
        }
        round.out.notices.push((self.id, notice));
    }

    /// Updates the local proposals for an entry that is committed.
    fn note_committed(&mut self, entry: &Entry, round: &mut Round<'_>) {
        let term = entry.meta.term;
        // Terms never decrease along a log. So a proposal of an earlier term that is not committed
        // by this point never will be, and can be sent again without being applied twice.
        self.proposals.bury(term, &mut round.answer(self.id));
        if entry.meta.kind == EntryKind::Normal
            && let Ok(envelope) = Envelope::open(&entry.payload)
            && envelope.origin == round.config.raft.id
        {
            // The node stops tracking it, and the state machine answers its client.
            self.proposals.committed(term, envelope.sequence);
        }
    }

    /// Reads all entries of `range`. Returns `None` if the log has failed or is still reading.
    fn read_all(&self, range: EntryRange, round: &mut Round<'_>) -> Option<Vec<Entry>> {
        let mut all = Vec::new();
        let mut rest = range;
        while !rest.is_empty() {
            let mut some = self.read_prefix(rest, u64::MAX, round)?;
            rest.first = Index(rest.first.0 + some.len() as u64);
            if all.is_empty() {
                all = some;
            } else {
                all.append(&mut some);
            }
        }
        Some(all)
    }

    /// Reads the first entries of `range`, at least one, from the cache or else the log. Returns
    /// `None` if the log has failed or is still reading.
    fn read_prefix(
        &self,
        range: EntryRange,
        bytes_max: u64,
        round: &mut Round<'_>,
    ) -> Option<Vec<Entry>> {
        debug_assert!(!range.is_empty(), "an empty read would be taken for a gap in the log");
        if let Some(entries) = self.cache.get(range, bytes_max) {
            return Some(entries);
        }
        // The log is asked only for entries before the cache. From there on, the disk may lack
        // entries or still hold ones that were replaced.
        let last = range.last.min(self.cache.first().previous());
        let stored = EntryRange { first: range.first, last };
        let unavailable = LogError::Unavailable { group: self.id, index: range.first };
        let error = match round.log.read(self.id, stored, bytes_max) {
            Ok(entries) if !entries.is_empty() => return Some(entries),
            Ok(_) => unavailable,
            // The log loop reads the range, and `read_again` retries.
            Err(LogError::Busy) => return None,
            Err(error) => error,
        };
        round.out.fault.get_or_insert(error);
        None
    }
}

/// Whether an append's entries begin before `index`.
fn begins_before(send: &quorate_raft::Send, index: Index) -> bool {
    let Message::AppendEntries { entries, .. } = &send.message else { return true };
    entries.first < index
}

/// Builds the entries that the core appends, from the payloads of the event.
fn entries_to_append(
    append: Append,
    content: Content<'_>,
    dater: Option<&mut EntryDater>,
) -> Vec<Entry> {
    let count = usize::try_from(append.range.len()).unwrap_or(usize::MAX);
    match (append.origin, content) {
        // A leader commits entries of earlier terms only through one of its own term, for which it
        // needs no client (Raft paper, sections 5.4.2 and 8).
        (Origin::Noop { term }, _) => {
            let meta = EntryMeta { term, kind: EntryKind::Noop, bytes: 0 };
            vec![Entry { meta, payload: Bytes::new() }]
        }
        (Origin::Proposed { term }, Content::Proposed(payloads)) => {
            let payloads = payloads.iter().take(count);
            match dater.and_then(|dater| Some((dater.time_ms?, dater))) {
                Some((time_ms, dater)) => {
                    payloads.map(|it| command_entry(term, dater.date(it, time_ms))).collect()
                }
                None => payloads.map(|it| command_entry(term, it.clone())).collect(),
            }
        }
        // The follower already has the first `skip` entries of the message.
        (Origin::Received { skip }, Content::Received(entries)) => {
            entries.iter().skip(skip).take(count).cloned().collect()
        }
        (Origin::Proposed { .. } | Origin::Membership { .. } | Origin::Received { .. }, _) => {
            debug_assert!(false, "the core names content that its event did not bring");
            Vec::new()
        }
    }
}

/// Builds the entry that makes `membership` the group's membership.
fn membership_entry(term: Term, membership: &Membership) -> Entry {
    let meta = EntryMeta { term, kind: EntryKind::Membership, bytes: membership.content_bytes() };
    Entry { meta, payload: membership.to_bytes().into() }
}

/// Builds the entry of a proposal.
fn command_entry(term: Term, payload: Bytes) -> Entry {
    let bytes = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    Entry { meta: EntryMeta { term, kind: EntryKind::Normal, bytes }, payload }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{AppendOutcome, Config, EntryId, GroupId, Mono};

    use super::*;
    use crate::api::{NodeEffects, NodeEvent};
    use crate::config::{GroupConfig, NodeConfig};
    use crate::group::recovery::GroupStart;
    use crate::log::{GroupLog, LogRecord, LogStore};
    use crate::node::Node;

    /// A log of empty entries that returns none while it is busy.
    struct SlowLog {
        is_busy: bool,
    }

    const META: EntryMeta = EntryMeta { term: Term(1), kind: EntryKind::Noop, bytes: 0 };

    impl LogStore for SlowLog {
        fn append(&mut self, _: &[LogRecord<'_>]) -> Result<(), LogError> {
            Ok(())
        }

        fn sync(&mut self) -> Result<(), LogError> {
            Ok(())
        }

        fn read(&mut self, _: GroupId, _: EntryRange, _: u64) -> Result<Vec<Entry>, LogError> {
            if self.is_busy {
                Err(LogError::Busy)
            } else {
                Ok(vec![Entry { meta: META, payload: Bytes::new() }])
            }
        }
    }

    /// One of two members, with twice as many entries as may wait. It sends each in an append of
    /// its own.
    fn node() -> Node {
        let hard_state = HardState { term: Term(1), ..HardState::default() };
        let start = GroupStart {
            group: GroupId(0),
            log: GroupLog { hard_state, base: None, entries: vec![META; 2 * STARVED_MAX] },
            memberships: Vec::new(),
            applied: EntryId::default(),
            installed: None,
            first_membership: Membership::of_voters([1, 2].map(NodeId)),
            config: GroupConfig::default(),
        };
        let raft = Config {
            id: NodeId(1),
            append_entries_max: 1,
            inflight_appends_max: 2 * STARVED_MAX,
            ..Config::default()
        };
        Node::recover(NodeConfig::new(raft, 1), [start], Mono(0), 1).unwrap()
    }

    #[test]
    fn only_so_many_appends_wait_for_the_log() {
        let mut node = node();
        let term = Term(2);
        let now = Mono(2 * Config::default().election_timeout_ns);
        let mut round = |event, is_busy| {
            let mut log = SlowLog { is_busy };
            let mut out = NodeEffects::default();
            node.step(now, event, &mut log, &mut out);
            for (group, token) in NodeIo::newest_tokens(&out.io) {
                node.step(now, NodeEvent::IoDone { group, token }, &mut log, &mut out);
            }
            node.finish(now, &mut log, &mut out);
            out.send.len()
        };
        let heard = |message| NodeEvent::Peer {
            from: NodeId(2),
            message: PeerMessage::Raft { group: GroupId(0), message },
        };
        round(NodeEvent::Wake, true);
        for pre_vote in [true, false] {
            round(heard(Message::RequestVoteReply { term, pre_vote, granted: true }), true);
        }
        let outcome = AppendOutcome::Matched(Index(1));
        assert_eq!(round(heard(Message::AppendEntriesReply { term, round: 0, outcome }), true), 0);
        assert_eq!(round(NodeEvent::Wake, false), STARVED_MAX);
    }
}
