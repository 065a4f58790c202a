//! The state of one member, and [`Core::step`], the only way in which an event changes it.
//!
//! Figure 2 of the paper has a server write to stable storage "before responding to RPCs". A step
//! cannot wait for a disk, so it changes the state in memory at once, requests one write, and marks
//! each message with the write that it must wait for.
//!
//! A step has four phases:
//! 1. an event that contradicts the protocol, or itself, is rejected before anything changes
//!    ([`validate`](crate::validate));
//! 2. the event's module handles it, and stages any change to the term, the vote or the log;
//! 3. entries that are both committed *and* locally durable are emitted
//!    ([`commit`](crate::commit));
//! 4. the staged changes become one atomic write with one token
//!    ([`durability`](crate::durability)).
//!
//! | Figure 2 | Here |
//! |---|---|
//! | `currentTerm`, `votedFor`, `log[]` | `term`, `vote`, `log` |
//! | `commitIndex` | `commit` |
//! | `lastApplied` | `emitted`, since the driver does the applying |
//! | `nextIndex[]`, `matchIndex[]` | one [`Progress`](crate::progress::Progress) for each peer |
//!
//! Between steps, these hold ([`invariants`](crate::invariants) checks them):
//! - `emitted <= commit <= log.last`, and neither `emitted` nor `commit` ever decreases;
//! - `vote` belongs to `term`, and both are written by the step that changes them;
//! - `leader`, if known, leads `term`; it is this member exactly when the state is `Leader`;
//! - a faulted member neither campaigns nor leads.

use crate::adaptive_timeout::AdaptiveTimeout;
use crate::configurations::Configurations;
use crate::durability::Durability;
use crate::election::{Leadership, State};
use crate::log::Log;
use crate::quorum::Quorum;
use crate::random::Random;
use crate::read::Reads;
use crate::replication::Replicator;
use crate::tuning::Tuned;
use crate::{
    Append, Config, Effects, EntryRange, Event, Fault, HardState, Index, Io, IoToken, Message,
    Mono, NodeId, Notice, Origin, Reject, Role, Send, SnapshotMeta, Term, Verdict,
};

/// One member of one group: a pure state machine. See the [crate] for how to drive it.
#[derive(Clone, Debug)]
pub struct Core {
    pub(crate) config: Config,
    /// The memberships in the log. The newest is in effect.
    pub(crate) configurations: Configurations,
    /// The voters of the newest membership, prepared for counting.
    pub(crate) quorum: Quorum,
    /// The latest term that this member has seen. It may not be durable yet.
    pub(crate) term: Term,
    /// The candidate that this member voted for in `term`.
    pub(crate) vote: Option<NodeId>,
    /// The log as it will be once all pending writes are durable.
    pub(crate) log: Log,
    pub(crate) durability: Durability,
    /// The greatest index known to be committed. It may be ahead of the local disk.
    pub(crate) commit: Index,
    /// The last committed index emitted to the driver.
    pub(crate) emitted: Index,
    pub(crate) state: State,
    /// The leader of `term`, if known.
    pub(crate) leader: Option<NodeId>,
    /// The time at which the leader was last heard. Meaningless without a leader.
    pub(crate) leader_seen: Mono,
    /// The start of the current election wait.
    pub(crate) wait_start: Mono,
    /// The length of that wait. The election is due at its end, unless it is postponed.
    pub(crate) wait_ns: u64,
    pub(crate) adaptive: AdaptiveTimeout,
    /// `None` unless a [tuning](crate::tuning) is in force.
    pub(crate) tuned: Option<Box<Tuned>>,
    /// The disk's [fault](crate::fault), until it is repaired.
    pub(crate) fault: Option<Fault>,
    /// The group is hibernating, so this member has no deadline.
    pub(crate) is_quiet: bool,
    pub(crate) reads: Reads,
    /// As leader, this member commits nothing before this time, because another member may hold a
    /// lease. Zero if no lease is outstanding.
    pub(crate) commit_blocked_until: Mono,
    pub(crate) random: Random,
    pub(crate) staged: Staged,
}

/// The content of the current step's write; [`Durability`] tracks its token.
#[derive(Clone, Debug, Default)]
pub(crate) struct Staged {
    pub(crate) hard_state: bool,
    pub(crate) append: Option<Append>,
    pub(crate) install: Option<SnapshotMeta>,
}

/// The current step's time and output buffers.
pub(crate) struct StepContext<'a> {
    pub(crate) now: Mono,
    pub(crate) out: &'a mut Effects,
}

impl StepContext<'_> {
    pub(crate) fn send(
        &mut self,
        to: NodeId,
        after: Option<IoToken>,
        message: Message<EntryRange>,
    ) {
        self.out.send.push(Send { to, after, message });
    }

    pub(crate) fn notice(&mut self, notice: Notice) {
        self.out.notices.push(notice);
    }
}

impl Core {
    /// Processes one event and appends its effects to `out`, which may hold the effects of earlier
    /// steps.
    ///
    /// No event causes a panic or blocks, whatever it contains. After [`Verdict::Rejected`] the
    /// state is unchanged. The caller must perform the duties listed at [`Effects`], in order, and
    /// deliver the next [`Event::Wake`] at [`Core::next_deadline`].
    pub fn step(&mut self, now: Mono, event: Event<'_>, out: &mut Effects) -> Verdict {
        let before = self.soft_state();
        let mut ctx = StepContext { now, out };
        let verdict = self.dispatch(event, &mut ctx).unwrap_or_else(Verdict::Rejected);
        self.emit_commits(&mut ctx);
        self.flush(&mut ctx);
        let (role, term, leader) = self.soft_state();
        if before != (role, term, leader) {
            ctx.notice(Notice::RoleChanged { role, term, leader });
        }
        verdict
    }

    fn dispatch(&mut self, event: Event<'_>, ctx: &mut StepContext<'_>) -> Result<Verdict, Reject> {
        match event {
            Event::Wake => Ok(self.on_wake(ctx)),
            Event::Message { from, message, memberships } => {
                self.on_message(from, message, memberships, ctx)
            }
            Event::ChangeMembership { membership } => self.on_change_membership(membership, ctx),
            Event::Propose { sizes } => self.on_propose(sizes, ctx),
            Event::Read { context } => Ok(self.on_read(context, ctx)),
            Event::IoDone { token } => self.on_io_done(token, ctx),
            Event::Fault(fault) => Ok(self.on_fault(fault, ctx)),
            Event::Repaired => self.on_repaired(ctx),
            Event::Unreachable { node } => self.on_unreachable(node, ctx),
            Event::Gone { node } => Ok(self.on_gone(node, ctx)),
            Event::Silent { node } => Ok(self.on_silent(node, ctx)),
            Event::SnapshotSent { to, snapshot } => self.on_snapshot_sent(to, snapshot),
            Event::SnapshotReceived { from, term, snapshot } => {
                self.on_snapshot_received(from, term, snapshot, ctx)
            }
            Event::Compacted { upto } => self.on_compacted(upto),
            Event::TransferLeader { to } => self.on_transfer(to, ctx),
        }
    }

    /// The values that [`Notice::RoleChanged`] reports.
    fn soft_state(&self) -> (Role, Term, Option<NodeId>) {
        (self.state.role(), self.term, self.leader)
    }

    /// Combines the step's changes into one write. A follower may adopt a term and append entries
    /// of that term in one step; separate writes could let a crash leave a log that is ahead of the
    /// saved term.
    fn flush(&mut self, ctx: &mut StepContext<'_>) {
        let Some(token) = self.durability.take_staged() else { return };
        let Staged { hard_state, append, install } = std::mem::take(&mut self.staged);
        debug_assert!(
            install.is_none() || append.is_none(),
            "an installation has no room for entries"
        );
        let state = HardState { term: self.term, vote: self.vote, commit: self.commit };
        ctx.out.io.push(match install {
            Some(snapshot) => Io::Install { token, hard_state: state, snapshot },
            None => Io::Save { token, hard_state: hard_state.then_some(state), append },
        });
    }

    /// Stages a changed term or vote. Messages that depend on them wait for the write.
    pub(crate) fn stage_hard_state(&mut self, ctx: &StepContext<'_>) {
        self.staged.hard_state = true;
        self.durability.stage_hard_state(ctx.now);
    }

    /// Stages `range`, which was just appended to the log, for this step's write.
    pub(crate) fn stage_append(
        &mut self,
        range: EntryRange,
        origin: Origin,
        ctx: &StepContext<'_>,
    ) {
        debug_assert!(self.staged.append.is_none(), "a second append would displace the first");
        debug_assert!(range.last == self.log.last().index, "the write reaches the end of the log");
        self.unquiesce(ctx.now);
        self.note_lease_entry(range.last, ctx.now);
        self.staged.append = Some(Append { range, origin });
        self.durability.stage_entries(ctx.now, range.last);
    }

    /// Sends a message once the current term and vote are durable. If it left earlier, a crash
    /// could make this member forget a term or a vote that a peer relies on.
    pub(crate) fn send(&self, to: NodeId, message: Message<EntryRange>, ctx: &mut StepContext<'_>) {
        ctx.send(to, self.durability.after_hard_state(), message);
    }

    /// Borrows the leader's state and, separately, what it needs to send to its peers. `None`
    /// unless this member leads.
    pub(crate) fn leading(&mut self) -> Option<(&mut Leadership, Replicator<'_>)> {
        let State::Leader(lead) = &mut self.state else { return None };
        let replicator = Replicator {
            witness_end: if lead.has_witnesses() {
                let id = self.config.id;
                let durable = self.quorum.contains(id).then(|| self.durability.durable());
                lead.witness_end(&self.quorum, id, durable, self.commit)
            } else {
                Index(0)
            },
            config: &self.config,
            tuning: self.tuned.as_ref().map(|tuned| &tuned.tuning),
            log: &self.log,
            term: self.term,
            commit: self.commit,
            round: self.reads.asked(),
            after: self.durability.after_hard_state(),
        };
        Some((lead, replicator))
    }

    /// Records that the writes up to `token` are durable.
    fn on_io_done(&mut self, token: IoToken, ctx: &mut StepContext<'_>) -> Result<Verdict, Reject> {
        match self.durability.complete(token) {
            None => Err(Reject::Malformed("this io token was never issued")),
            Some(false) => Ok(Verdict::Stale),
            Some(true) => {
                // A leader's own copy counts from here on, and may complete a quorum.
                self.replicate_to_witnesses(ctx);
                self.maybe_commit(ctx);
                Ok(Verdict::Ok)
            }
        }
    }

    /// Handles the driver's compaction of the log (paper 7).
    fn on_compacted(&mut self, upto: Index) -> Result<Verdict, Reject> {
        // An entry that was not emitted is in no state machine, so dropping it would lose it.
        if upto > self.emitted.min(self.durability.durable()) {
            return Err(Reject::Malformed("compaction beyond what was committed and is durable"));
        }
        if !self.log.compact(upto) {
            return Ok(Verdict::Stale);
        }
        self.configurations.compact(upto);
        Ok(Verdict::Ok)
    }
}
