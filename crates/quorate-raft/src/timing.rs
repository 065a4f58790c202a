//! Timers: the core's next deadline, and the work that is due at it.
//!
//! There is one timer. A leader wakes to send heartbeats, check its quorum, detect a stalled disk,
//! abort a transfer, and commit after an inherited lease. Other members wake to start an election.
//! Any member wakes to expire reads. A deadline in the past is due. Waking early does nothing, and
//! waking late does the missed work once.
//!
//! A group with several members always has a deadline, unless it is [quiet](crate::quiesce); a lone
//! voter without peers has none.

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::{Mono, Mutant, Notice, Verdict};

/// The earlier of two deadlines. It compiles to a comparison, which `flatten().min()` does not.
#[inline]
fn earlier(one: Option<Mono>, other: Option<Mono>) -> Option<Mono> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}

impl Core {
    /// The time at which [`Event::Wake`](crate::Event::Wake) is due; `None` while only other events
    /// can change anything.
    pub fn next_deadline(&self) -> Option<Mono> {
        if self.is_quiet {
            return None;
        }
        let timeout = self.config.election_timeout_ns;
        let follows = !matches!(self.state, State::Leader(_));
        let reads = self.reads.due(timeout, follows);
        let role = match &self.state {
            State::Leader(lead) => {
                let peers =
                    (!lead.peers.is_empty()).then_some(lead.heartbeat_due.min(lead.quorum_due));
                let transfer = lead.transfer.map(|transfer| transfer.due);
                let others = earlier(self.stall_due(), self.held_due());
                earlier(earlier(peers, transfer), earlier(others, self.extra_beat_due()))
            }
            State::Follower | State::PreCandidate(_) | State::Candidate(_) => {
                let waits = self.leader.is_some() || self.must_look_for_leader();
                (self.may_campaign() || waits).then_some(self.election_due())
            }
        };
        earlier(role, reads)
    }

    pub(crate) fn on_wake(&mut self, ctx: &mut StepContext<'_>) -> Verdict {
        self.rouse(ctx.now);
        if matches!(self.state, State::Leader(_)) {
            self.wake_leader(ctx);
        } else if self.election_due() <= ctx.now {
            self.wake_election(ctx);
        }
        self.expire_reads(ctx);
        Verdict::Ok
    }

    /// Restarts the election timer with a new wait: a random one (5.2), or until this member's
    /// turn.
    pub(crate) fn arm(&mut self, now: Mono) {
        self.armed = now;
        self.wait_ns = self.next_wait_ns();
        if self.config.has(Mutant::SameElectionTimeouts) {
            self.wait_ns = self.config.election_timeout_ns;
        }
    }

    /// Restarts the current wait, because there is a leader or soon may be.
    pub(crate) fn wait_on(&mut self, now: Mono) {
        if self.wait_ns < self.timeout_ns() {
            return self.arm(now);
        }
        self.armed = now;
    }

    /// Shortens the wait to between a half and a whole election timeout. That leaves a likely
    /// winner time for two durable writes and a first message. The wait is random because other
    /// members may also be hurrying.
    pub(crate) fn hurry(&mut self, now: Mono) {
        if self.config.has(Mutant::SameElectionTimeouts) {
            return;
        }
        let wait_ns = self.random.timeout(self.timeout_ns() / 2);
        if now.after(wait_ns) < self.election_due() {
            (self.armed, self.wait_ns) = (now, wait_ns);
        }
    }

    pub(crate) fn election_due(&self) -> Mono {
        self.armed.after(self.wait_ns)
    }

    /// The time at which the oldest pending write counts as stalled. `None` if no write is pending,
    /// or no other voter could take over.
    pub(crate) fn stall_due(&self) -> Option<Mono> {
        let since = self.durability.oldest_since()?;
        (!self.quorum.is_lone(self.config.id))
            .then_some(since.after(self.config.election_timeout_ns))
    }

    /// Whether the disk has stalled, so that a vote or an entry could not be made durable in time.
    pub(crate) fn is_stalled(&self, now: Mono) -> bool {
        self.stall_due().is_some_and(|due| due <= now)
    }

    fn wake_leader(&mut self, ctx: &mut StepContext<'_>) {
        if self.is_stalled(ctx.now) {
            ctx.notice(Notice::DiskStalled { term: self.term });
            self.hand_over(ctx);
            return self.become_follower(self.term, None, ctx);
        }
        if self.is_quorum_lost(ctx.now) {
            ctx.notice(Notice::QuorumLost { term: self.term });
            return self.become_follower(self.term, None, ctx);
        }
        self.expire_transfer(ctx.now);
        self.broadcast_heartbeat(ctx);
        self.send_extra_beat(ctx);
        self.end_hold(ctx);
    }

    /// Handles the election timeout.
    fn wake_election(&mut self, ctx: &mut StepContext<'_>) {
        if self.doubts_itself(ctx.now) {
            return;
        }
        if self.may_campaign() && !self.is_stalled(ctx.now) {
            return self.pre_campaign(ctx);
        }
        self.become_follower(self.term, None, ctx);
        self.arm(ctx.now);
        if self.must_look_for_leader() {
            self.request_votes(self.term.next(), true, false, ctx);
        }
    }
}
