//! The core: its fields, `step`, and the work that ends every step.
//!
//! A step has four phases:
//! 1. an event that contradicts the protocol, or itself, is rejected before anything changes
//!    ([`validate`](crate::validate));
//! 2. the event's module handles it: election, append, replication, read, snapshot, transfer or
//!    fault;
//! 3. entries that are both committed *and* locally durable are emitted
//!    ([`commit`](crate::commit));
//! 4. the step's changes to term, vote and log become one atomic write with one token
//!    ([`durability`](crate::durability)).
//!
//! Fields and invariants (all checked in [`invariants`](crate::invariants)):
//! - `emitted <= commit <= log.last`; neither ever decreases.
//! - `vote` belongs to `term`; both are staged for writing in the step that changes them.
//! - `leader`, if known, leads `term`; it is this member exactly when the state is `Leader`.
//! - a faulted member neither campaigns nor leads.
//!
//! Left out: the content of entries except for memberships.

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
    pub(crate) configurations: Configurations,
    /// The voters of the newest membership, prepared for counting.
    pub(crate) quorum: Quorum,
    pub(crate) term: Term,
    pub(crate) vote: Option<NodeId>,
    pub(crate) log: Log,
    pub(crate) durability: Durability,
    pub(crate) commit: Index,
    /// The last committed index emitted to the driver.
    pub(crate) emitted: Index,
    pub(crate) state: State,
    pub(crate) leader: Option<NodeId>,
    /// The time at which the leader was last heard. Meaningless without a leader.
    pub(crate) leader_seen: Mono,
    /// The election is due `wait_ns` after this, unless it is postponed.
    pub(crate) armed: Mono,
    pub(crate) wait_ns: u64,
    pub(crate) adaptive: AdaptiveTimeout,
    /// `None` unless a [tuning](crate::tuning) is in force.
    pub(crate) tuned: Option<Box<Tuned>>,
    pub(crate) fault: Option<Fault>,
    /// The group is hibernating, so this member has no deadline.
    pub(crate) is_quiet: bool,
    pub(crate) reads: Reads,
    /// As leader, this member commits nothing before this time, because another member may hold a
    /// lease. Zero if no lease is outstanding.
    pub(crate) held_until: Mono,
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
        let before = self.standing();
        let mut ctx = StepContext { now, out };
        let verdict = self.dispatch(event, &mut ctx).unwrap_or_else(Verdict::Rejected);
        self.emit_commits(&mut ctx);
        self.flush(&mut ctx);
        let (role, term, leader) = self.standing();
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
    fn standing(&self) -> (Role, Term, Option<NodeId>) {
        (self.state.role(), self.term, self.leader)
    }

    /// Combines the step's changes into one write.
    fn flush(&mut self, ctx: &mut StepContext<'_>) {
        let Some(token) = self.durability.take_staged() else { return };
        let Staged { hard_state, append, install } = std::mem::take(&mut self.staged);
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

    /// Stages the appended `range` for this step's write.
    pub(crate) fn stage_append(
        &mut self,
        range: EntryRange,
        origin: Origin,
        ctx: &StepContext<'_>,
    ) {
        self.rouse(ctx.now);
        self.note_made(range.last, ctx.now);
        self.staged.append = Some(Append { range, origin });
        self.durability.stage_entries(ctx.now, range.last);
    }

    /// Sends a message of the current term once that term is durable.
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

    fn on_io_done(&mut self, token: IoToken, ctx: &mut StepContext<'_>) -> Result<Verdict, Reject> {
        match self.durability.complete(token) {
            None => Err(Reject::Malformed("this io token was never issued")),
            Some(false) => Ok(Verdict::Stale),
            Some(true) => {
                self.ask_witnesses(ctx);
                self.maybe_commit(ctx);
                Ok(Verdict::Ok)
            }
        }
    }

    /// Handles the driver's compaction of the log.
    fn on_compacted(&mut self, upto: Index) -> Result<Verdict, Reject> {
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
