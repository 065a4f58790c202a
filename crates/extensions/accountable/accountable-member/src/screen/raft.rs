//! Checks a peer's Raft messages and forwarded proposals against this member's core.
//!
//! A refused message is dropped, cut short or replaced by one that only raises the term. To Raft
//! that is a loss or a late message, so none of it touches safety.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use quorate_accountable::PeerAnomaly;
use quorate_node::{Entry, Envelope, PeerMessage};
use quorate_raft::{Core, EntryKind, Index, Membership, Message, Mono, NodeId, Term, View};

use super::{commands, sizes};
use crate::account::Anomalies;

/// How far one peer may raise this member's term: at once, and then in each second. An honest
/// member follows at the same rate, so a liar cannot leave it behind.
pub(crate) const TERM_RISE_MAX: Rate = Rate { burst: 1 << 16, per_second: 1 << 14 };
/// The most entries behind the commit index, and the most committed ones that are not applied. An
/// honest leader appends 262,144.
pub(crate) const TAIL_ENTRIES_MAX: u64 = 300_000;
/// The same in bytes. An honest leader appends 64 MiB.
pub(crate) const TAIL_BYTES_MAX: u64 = 80 << 20;
/// The empty entries that one peer may add to a full tail: at once, and then in each second. A
/// leader that inherits a full tail commits it with its own first entry.
pub(crate) const TAIL_NOOPS_MAX: Rate = Rate { burst: 64, per_second: 1 };
/// The most processes of one peer that forward proposals in one term.
pub(crate) const INCARNATIONS_MAX: usize = 1024;
/// A leader may grow the state beyond the quota by two more quotas and this much. An honest one
/// takes a liar's forwarded writes up to twice the quota, and then still has a log of them.
pub(crate) const OVERSHOOT_SPARE_BYTES: u64 = 256 << 20;

const SECOND_NS: u64 = 1_000_000_000;

/// This member, when a message arrives.
pub(crate) struct Situation<'a> {
    pub(crate) now: Mono,
    pub(crate) core: &'a Core,
    pub(crate) applied: Index,
    pub(crate) live_bytes: u64,
    pub(crate) quota_bytes: u64,
}

impl Situation<'_> {
    fn is_backlogged(&self) -> bool {
        let View { commit, compacted, .. } = self.core.view();
        commit.0.saturating_sub(self.applied.max(compacted.index).0) > TAIL_ENTRIES_MAX
            || self.core.log_bytes(self.applied, commit) > TAIL_BYTES_MAX
    }
}

/// The size and the refill rate of a token bucket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    pub(crate) burst: u64,
    pub(crate) per_second: u64,
}

/// A token bucket, as the moment at which it is full again.
#[derive(Clone, Copy, Debug, Default)]
struct Allowance(Mono);

impl Allowance {
    /// Takes up to `wanted` tokens, and returns how many.
    fn take(&mut self, now: Mono, rate: Rate, wanted: u64) -> u64 {
        let Rate { burst, per_second } = rate;
        let token_ns = SECOND_NS / per_second;
        let owed_ns = self.0.since(now);
        let taken = wanted.min(burst.saturating_sub(owed_ns.div_ceil(token_ns)));
        self.0 = now.after(owed_ns + taken * token_ns);
        taken
    }
}

/// What one peer has used.
#[derive(Debug, Default)]
struct Usage {
    terms: Allowance,
    noops: Allowance,
    /// The processes that have forwarded in this term.
    incarnations: (Term, BTreeSet<u64>),
    /// How far the state has grown beyond the quota while this peer led.
    overshoot_bytes: u64,
}

#[derive(Debug)]
pub(crate) struct RaftScreen {
    anomalies: Arc<Anomalies>,
    peers: BTreeMap<NodeId, Usage>,
    /// The last term that had a leader. The core forgets a leader that falls silent.
    led: Option<(Term, NodeId)>,
    /// The state's size at the last message.
    live_bytes: Option<u64>,
}

impl RaftScreen {
    pub(crate) fn new(anomalies: Arc<Anomalies>) -> Self {
        Self { anomalies, peers: BTreeMap::new(), led: None, live_bytes: None }
    }

    pub(crate) fn note_leader(&mut self, view: &View<'_>) {
        self.led = view.leader.map(|leader| (view.term, leader)).or(self.led);
    }

    pub(crate) fn admit(
        &mut self,
        at: &Situation<'_>,
        from: NodeId,
        mut message: PeerMessage,
    ) -> Option<PeerMessage> {
        self.note_growth(at);
        let checked = if let PeerMessage::Raft { message, .. } = &mut message {
            self.check_raft(at, from, message)
        } else if let PeerMessage::Forward { term, incarnation, proposals, .. } = &mut message {
            self.check_forward(at, from, *term, *incarnation, proposals)
        } else {
            Ok(())
        };
        checked.map_err(|anomaly| self.anomalies.count(from, anomaly)).ok().map(|()| message)
    }

    fn note_growth(&mut self, at: &Situation<'_>) {
        let excess = at.live_bytes.saturating_sub(at.quota_bytes);
        // Both by today's quota, so that lowering it is not charged to the leader.
        let before = self.live_bytes.replace(at.live_bytes).unwrap_or(at.live_bytes);
        let before = before.saturating_sub(at.quota_bytes);
        if let Some((_, leader)) = self.led.filter(|_| excess != before) {
            let own = &mut self.peers.entry(leader).or_default().overshoot_bytes;
            *own = (*own + excess).saturating_sub(before);
        }
        for usage in self.peers.values_mut() {
            usage.overshoot_bytes = usage.overshoot_bytes.min(excess);
        }
    }

    fn check_raft(
        &mut self,
        at: &Situation<'_>,
        from: NodeId,
        message: &mut Message<Vec<Entry>>,
    ) -> Result<(), PeerAnomaly> {
        let view = at.core.view();
        let term = message.term();
        let is_hypothetical = matches!(
            message,
            Message::RequestVote { pre_vote: true, .. }
                | Message::RequestVoteReply { pre_vote: true, granted: true, .. }
        );
        if term < view.term || is_hypothetical {
            return Ok(());
        }
        let leads = matches!(
            message,
            Message::AppendEntries { .. }
                | Message::Heartbeat { .. }
                | Message::InstallSnapshot { .. }
                | Message::TimeoutNow { .. }
        );
        // The core refuses a second leader while it knows the first. Later, following the second
        // would break its invariant, and ignoring it might ignore the honest one: so the term ends.
        let is_second = leads
            && view.leader.is_none()
            && self.led.is_some_and(|(led, leader)| led == term && leader != from);
        let usage = self.peers.entry(from).or_default();
        let ends_term = is_second || matches!(message, Message::TimeoutNow { .. });
        let wanted = (term.0 - view.term.0).saturating_add(ends_term.into());
        let rise = usage.terms.take(at.now, TERM_RISE_MAX, wanted);
        if is_second || rise < wanted {
            let anomaly =
                if is_second { PeerAnomaly::Contradictory } else { PeerAnomaly::TermJump };
            self.anomalies.count(from, anomaly);
            *message = Message::HeartbeatReply { term: Term(view.term.0 + rise), round: 0 };
            return Ok(());
        }
        let Message::AppendEntries { prev, entries, commit, .. } = message else { return Ok(()) };
        if entries.is_empty() || prev.index > view.last.index {
            return Ok(());
        }
        if usage.overshoot_bytes.saturating_sub(OVERSHOOT_SPARE_BYTES)
            > at.quota_bytes.saturating_mul(2)
        {
            return Err(PeerAnomaly::OverQuota);
        }
        if at.is_backlogged() {
            return Err(PeerAnomaly::Flooded);
        }
        let Some((count, anomaly)) = first_refused(at, usage, prev.index, *commit, entries) else {
            return Ok(());
        };
        // An answer to no entries would make the leader resend at once.
        if count == 0 {
            return Err(anomaly);
        }
        self.anomalies.count(from, anomaly);
        entries.truncate(count);
        Ok(())
    }

    /// Empties the proposals that are refused, which the node then reports to their sender.
    fn check_forward(
        &mut self,
        at: &Situation<'_>,
        from: NodeId,
        term: Term,
        incarnation: u64,
        proposals: &mut [Bytes],
    ) -> Result<(), PeerAnomaly> {
        if term != at.core.view().term {
            return Ok(());
        }
        let known = &mut self.peers.entry(from).or_default().incarnations;
        if known.0 != term {
            *known = (term, BTreeSet::new());
        }
        let is_full = known.1.len() >= INCARNATIONS_MAX && !known.1.contains(&incarnation);
        if is_full || at.is_backlogged() {
            return Err(PeerAnomaly::Flooded);
        }
        known.1.insert(incarnation);
        // An honest member refuses its clients at the quota.
        let is_over = at.live_bytes / 2 > at.quota_bytes;
        for proposal in proposals {
            let envelope = Envelope::open(proposal).ok().filter(|it| it.origin == from);
            let command = envelope.and_then(|it| commands::decode(it.command));
            match command.filter(|it| commands::may_forward(it, from)) {
                Some(command) if !is_over || commands::is_exempt_from_quota(&command) => continue,
                Some(_) => self.anomalies.count(from, PeerAnomaly::OverQuota),
                None => {}
            }
            proposal.clear();
        }
        Ok(())
    }
}

/// The first of the `entries` behind `prev` that the log must not take, and why.
fn first_refused(
    at: &Situation<'_>,
    usage: &mut Usage,
    prev: Index,
    told_commit: Index,
    entries: &[Entry],
) -> Option<(usize, PeerAnomaly)> {
    let core = at.core;
    let view = at.core.view();
    let commit = view.commit.max(told_commit);
    // The core keeps its own version of these, whatever the message holds.
    let held = held_of(core, prev, entries);
    let end = Index(prev.0 + held as u64);
    let mut bytes = core.log_bytes(commit, end);
    let mut changed = None;
    for (nth, entry) in entries.iter().enumerate().skip(held) {
        let behind = (prev.0 + 1 + nth as u64).saturating_sub(commit.0);
        let is_noop = entry.meta.kind == EntryKind::Noop;
        if is_noop && !entry.payload.is_empty() {
            return Some((nth, PeerAnomaly::BadCommand));
        }
        if entry.meta.kind == EntryKind::Membership {
            let before = changed.as_ref().unwrap_or_else(|| core.membership_at(end));
            // A new member does not know the memberships before its own, which are committed.
            let next = (entry.payload.len() <= 16 * sizes::ACCOUNTABLE_MEMBERS_MAX)
                .then(|| Membership::from_bytes(&entry.payload))
                .flatten()
                .filter(|next| sizes::is_small(next) && (behind == 0 || follows(before, next)));
            if next.is_none() {
                return Some((nth, PeerAnomaly::Contradictory));
            }
            changed = next;
        }
        bytes += if behind > 0 { entry.payload.len() as u64 } else { 0 };
        let is_full = behind > TAIL_ENTRIES_MAX || bytes > TAIL_BYTES_MAX;
        if is_full && !(is_noop && usage.noops.take(at.now, TAIL_NOOPS_MAX, 1) == 1) {
            return Some((nth, PeerAnomaly::Uncommitted));
        }
    }
    None
}

/// How many of the `entries` behind `prev` the log has, by their terms.
fn held_of(core: &Core, prev: Index, entries: &[Entry]) -> usize {
    let view = core.view();
    if prev >= view.last.index {
        return 0;
    }
    let mut runs = core.log_terms().peekable();
    let mut term = view.compacted.term;
    let mut is_held = |(index, entry): &(u64, &Entry)| {
        while let Some(run) = runs.next_if(|run| run.index.0 <= *index) {
            term = run.term;
        }
        *index <= view.commit.0 || (*index <= view.last.index.0 && term == entry.meta.term)
    };
    (prev.0 + 1..).zip(entries).take_while(&mut is_held).count()
}

/// Whether a leader can make this change: voters change only through a joint configuration.
fn follows(before: &Membership, next: &Membership) -> bool {
    if next.voters_outgoing.is_empty() {
        next.voters == before.voters
    } else {
        next.voters_outgoing == before.voters && before.voters_outgoing.is_empty()
    }
}
