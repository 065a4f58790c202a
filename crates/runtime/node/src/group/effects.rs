//! Executes the effects of a group's core: joins entries with their payloads, holds messages back
//! until their writes are durable, and dispatches committed entries to the state machine.
//!
//! A message gets its payloads in the step that requests it, because a later step of the same round
//! may replace those entries with another leader's.

use bytes::Bytes;
use quorate_raft::{
    Append, Effects, EntryKind, EntryMeta, EntryRange, Event, HardState, Index, Io, IoToken,
    Membership, Message, NodeId, Notice, Origin, Reject, SnapshotMeta, Term, Verdict, View,
};

use super::{Group, Round};
use crate::api::{Apply, NodeIo, Refused, RoleChange, SnapshotOrder};
use crate::command::{Envelope, Unreadable};
use crate::log::{Entry, LogError};
use crate::peers::PeerMessage;
use crate::requests::Spacing;

/// The most content of one [`Apply`], in bytes; a single larger entry goes alone.
const APPLY_BYTES_MAX: u64 = 4 << 20;

/// The most messages that wait for the disk. A healthy disk keeps only a few waiting.
const HELD_MAX: usize = 4_096;
/// The most appends that wait for a read of the log. The core has fewer in flight to each peer.
const STARVED_MAX: usize = 4_096;

/// The payloads that accompany an event.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    /// None.
    None,
    /// Proposals.
    Proposed(&'a [Bytes]),
    /// Entries from a leader.
    Received(&'a [Entry]),
}

impl Group {
    /// Steps the core and executes its effects.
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
            round.out.broken.get_or_insert((self.id, broken));
        }
        self.execute_effects(&mut effects, content, round);
        *round.effects = Some(effects);
        verdict
    }

    /// Takes a Raft message. The core sees only the entries' metadata; the payloads stay here.
    pub(crate) fn receive_raft(
        &mut self,
        from: NodeId,
        message: Message<Vec<Entry>>,
        round: &mut Round<'_>,
    ) {
        let mut entries = Vec::new();
        let message = message.map_entries(|received| entries = received);
        if entries.iter().any(|entry| entry.meta.bytes as usize != entry.payload.len()) {
            return;
        }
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
        let changes = entries.iter().filter(|entry| entry.meta.kind == EntryKind::Membership);
        let memberships: Option<Vec<Membership>> =
            changes.map(|entry| Membership::from_bytes(&entry.payload)).collect();
        let Some(memberships) = memberships else {
            return round.out.unreadable.push((from, Unreadable { count: 1, version: None }));
        };
        let message = message.map_entries(|()| metas.as_slice());
        let event = Event::Message { from, message: &message, memberships: &memberships };
        if let Verdict::Rejected(why) = self.step_core(event, Content::Received(&entries), round) {
            self.refused(from, why, round);
        }
    }

    /// Reports a rejected message, once per round and sender, since a sender may send many.
    fn refused(&self, from: NodeId, why: Reject, round: &mut Round<'_>) {
        if round.out.refused.iter().all(|known| known.from != from) {
            round.out.refused.push(Refused { group: self.id, from, why });
        }
    }

    /// Gives committed entries to the state machine, up to its allowance.
    pub(crate) fn dispatch_committed(&mut self, round: &mut Round<'_>) {
        while self.handed < self.committed && self.bytes_at_machine < round.allowance.apply_bytes {
            let range = EntryRange { first: self.handed.next(), last: self.committed };
            let bytes_max = APPLY_BYTES_MAX.min(round.allowance.apply_bytes);
            let entries = self.read_some(range, bytes_max, round);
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

    /// Makes `upto` the start of the log.
    pub(crate) fn compact_log_to(&mut self, upto: Index, round: &mut Round<'_>) {
        self.tell(Event::Compacted { upto }, round);
        let view = self.core.view();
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
        // A step has few kinds of effects, and even an empty list costs something to drain.
        if !effects.io.is_empty() {
            effects.io.drain(..).for_each(|io| self.persist(io, content, round));
        }
        if !effects.send.is_empty() {
            effects.send.drain(..).for_each(|send| self.post(send, round));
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
            self.holds.begin(to, self.checkpoint.min(self.applied), round.now);
            round.out.snapshots.push(SnapshotOrder { group, to, term });
        }
    }

    fn persist(&mut self, io: Io, content: Content<'_>, round: &mut Round<'_>) {
        let group = self.id;
        let io = match io {
            Io::Save { token, hard_state, append } => {
                let entries = match append {
                    None => Vec::new(),
                    Some(Append { origin: Origin::Membership { term }, .. }) => {
                        vec![changed(term, self.core.view().membership)]
                    }
                    Some(append) => appended(append, content),
                };
                let first = match append {
                    Some(append) => append.range.first,
                    None => self.core.view().last.index.next(),
                };
                if append.is_some() {
                    self.cache.replace_from(first, &entries);
                }
                let hard_state = Some(hard_state.unwrap_or_else(|| self.hard_state()));
                NodeIo::Save { group, token, hard_state, first, entries }
            }
            Io::Install { token, hard_state, snapshot } => {
                self.install(&snapshot, round);
                NodeIo::Install { group, token, hard_state, snapshot }
            }
        };
        self.unwritten.push(&io);
        round.out.io.push(io);
    }

    /// Every write records the commit index, so a member that restarts without reaching a peer
    /// still applies that much. The core itself asks for a hard state only when term or vote
    /// change.
    fn hard_state(&self) -> HardState {
        let View { term, vote, commit, .. } = self.core.view();
        HardState { term, vote, commit }
    }

    /// Everything up to the snapshot counts as dispatched. `Applied` reports when the state machine
    /// has installed it.
    fn install(&mut self, snapshot: &SnapshotMeta, round: &mut Round<'_>) {
        let last = snapshot.last;
        self.cache.replace_from(last.index.next(), &[]);
        self.committed = last.index;
        self.handed = last.index;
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
            self.post(send, round);
        }
    }

    fn post(&mut self, send: quorate_raft::Send, round: &mut Round<'_>) {
        if let Message::AppendEntries { term, entries, .. } = &send.message {
            let term = *term;
            let range = *entries;
            self.append(send, term, range, round);
        } else {
            self.post_with(send, Vec::new(), round);
        }
    }

    /// Sends an append in order. The follower would reject one that overtakes others, and ask for
    /// those again.
    fn append(
        &mut self,
        send: quorate_raft::Send,
        term: Term,
        range: EntryRange,
        round: &mut Round<'_>,
    ) {
        let is_wanted =
            self.leads() == Some(term) && range.first > self.core.view().compacted.index;
        let waits = self.starved.iter().any(|other| other.to == send.to);
        let entries = (is_wanted && !waits).then(|| self.read_all(range, round)).flatten();
        if let Some(mut entries) = entries {
            if send.to.is_witness() {
                self.config.commands.without_content(&mut entries);
            }
            self.post_with(send, entries, round);
        } else if is_wanted && round.out.fault.is_none() && self.starved.len() < STARVED_MAX {
            // The core restarts replication at this index and has abandoned the queued appends from
            // there on.
            self.starved.retain(|other| other.to != send.to || begins_before(other, range.first));
            self.starved.push_back(send);
        } else {
            // Dropped, which Raft tolerates for any message. An error of the log stops the node.
            round.out.unsent.insert((self.id, send.to));
        }
    }

    fn post_with(&mut self, send: quorate_raft::Send, entries: Vec<Entry>, round: &mut Round<'_>) {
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

    fn note_committed(&mut self, entry: &Entry, round: &mut Round<'_>) {
        let term = entry.meta.term;
        self.proposals.bury(term, &mut round.answer(self.id));
        if entry.meta.kind == EntryKind::Normal
            && let Ok(envelope) = Envelope::open(&entry.payload)
            && envelope.origin == round.config.raft.id
        {
            self.proposals.committed(term, envelope.sequence);
        }
    }

    /// All entries of `range`.
    fn read_all(&self, range: EntryRange, round: &mut Round<'_>) -> Option<Vec<Entry>> {
        let mut all = Vec::new();
        let mut rest = range;
        while !rest.is_empty() {
            let mut some = self.read_some(rest, u64::MAX, round)?;
            rest.first = Index(rest.first.0 + some.len() as u64);
            if all.is_empty() {
                all = some;
            } else {
                all.append(&mut some);
            }
        }
        Some(all)
    }

    /// The first entries of `range`, at least one, from the cache or else the log. `None`: the log
    /// failed or is still reading them.
    fn read_some(
        &self,
        range: EntryRange,
        bytes_max: u64,
        round: &mut Round<'_>,
    ) -> Option<Vec<Entry>> {
        if let Some(entries) = self.cache.get(range, bytes_max) {
            return Some(entries);
        }
        let last = range.last.min(self.cache.first().previous());
        let stored = EntryRange { first: range.first, last };
        let unavailable = LogError::Unavailable { group: self.id, index: range.first };
        let error = match round.log.read(self.id, stored, bytes_max) {
            Ok(entries) if !entries.is_empty() => return Some(entries),
            Ok(_) => unavailable,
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

/// The entries that an append names, joined with the content of the event.
fn appended(append: Append, content: Content<'_>) -> Vec<Entry> {
    let count = usize::try_from(append.range.len()).unwrap_or(usize::MAX);
    match (append.origin, content) {
        (Origin::Noop { term }, _) => {
            let meta = EntryMeta { term, kind: EntryKind::Noop, bytes: 0 };
            vec![Entry { meta, payload: Bytes::new() }]
        }
        (Origin::Proposed { term }, Content::Proposed(payloads)) => {
            payloads.iter().take(count).map(|payload| normal(term, payload)).collect()
        }
        (Origin::Received { skip }, Content::Received(entries)) => {
            entries.iter().skip(skip).take(count).cloned().collect()
        }
        (Origin::Proposed { .. } | Origin::Membership { .. } | Origin::Received { .. }, _) => {
            debug_assert!(false, "the core names content that its event did not bring");
            Vec::new()
        }
    }
}

/// The entry that changes the membership to this one.
fn changed(term: Term, membership: &Membership) -> Entry {
    let meta = EntryMeta { term, kind: EntryKind::Membership, bytes: membership.content_bytes() };
    Entry { meta, payload: membership.to_bytes().into() }
}

fn normal(term: Term, payload: &Bytes) -> Entry {
    let bytes = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    Entry { meta: EntryMeta { term, kind: EntryKind::Normal, bytes }, payload: payload.clone() }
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
