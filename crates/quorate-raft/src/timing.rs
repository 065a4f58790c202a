//! Timers: the core's next deadline, and the work that is due at it (paper 5.2, 5.6).
//!
//! Timers here decide only how soon the group makes progress. Safety depends on time only with
//! [read leases](crate::lease).
//!
//! The core has no ticks. It reports one deadline, the earliest of all that it waits for, so an
//! idle member costs nothing in between. A leader wakes to send heartbeats, check its quorum,
//! detect a stalled disk, abort a transfer, and commit after an inherited lease. Other members wake
//! to start an election. Any member wakes to expire reads. A deadline in the past is due. Waking
//! early does nothing, and waking late does the missed work once.
//!
//! A group with several members always has a deadline, unless it is [quiet](crate::quiesce); a sole
//! voter without peers has none.

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::{Mono, Notice, Verdict, injected};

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
                let others = earlier(self.stall_due(), self.commit_resume_due());
                earlier(earlier(peers, transfer), earlier(others, self.extra_heartbeat_due()))
            }
            State::Follower | State::PreCandidate(_) | State::Candidate(_) => {
                // A member that cannot campaign still times out, to forget a silent leader.
                let waits = self.leader.is_some() || self.must_look_for_leader();
                (self.may_campaign() || waits).then_some(self.election_due())
            }
        };
        earlier(role, reads)
    }

    /// Does all the work that is due.
    pub(crate) fn on_wake(&mut self, ctx: &mut StepContext<'_>) -> Verdict {
        self.unquiesce(ctx.now);
        if matches!(self.state, State::Leader(_)) {
            self.wake_leader(ctx);
        } else if self.election_due() <= ctx.now {
            self.wake_election(ctx);
        }
        self.expire_reads(ctx);
        Verdict::Ok
    }

    /// Restarts the election timer with a new wait: a random one, so that votes seldom split (paper
    /// 5.2), or until this member's [turn](crate::adaptive_timeout).
    pub(crate) fn reset_election_timer(&mut self, now: Mono) {
        self.wait_start = now;
        let wait_ns = self.next_wait_ns();
        self.wait_ns = injected::wrong_wait(self).unwrap_or(wait_ns);
    }

    /// Restarts the current wait, because there is a leader or soon may be.
    pub(crate) fn postpone_election(&mut self, now: Mono) {
        // A shortened wait must not be reused, or this member would time out on a healthy leader.
        if self.wait_ns < self.timeout_ns() {
            return self.reset_election_timer(now);
        }
        self.wait_start = now;
    }

    /// Shortens the wait to between a half and a whole election timeout. That leaves a likely
    /// winner time for two durable writes and a first message. The wait is random because other
    /// members may be shortening theirs too.
    pub(crate) fn shorten_election_wait(&mut self, now: Mono) {
        if injected::skips_shorter_wait(self) {
            return;
        }
        let wait_ns = self.random.timeout(self.timeout_ns() / 2);
        if now.after(wait_ns) < self.election_due() {
            self.wait_start = now;
            self.wait_ns = wait_ns;
        }
    }

    pub(crate) fn election_due(&self) -> Mono {
        self.wait_start.after(self.wait_ns)
    }

    /// The time at which the oldest pending write counts as stalled. `None` if no write is pending,
    /// or no other voter could take over.
    pub(crate) fn stall_due(&self) -> Option<Mono> {
        let since = self.durability.oldest_since()?;
        (!self.quorum.is_sole_voter(self.config.id))
            .then_some(since.after(self.config.election_timeout_ns))
    }

    /// Whether the disk has stalled, so that a vote or an entry could not be made durable in time.
    pub(crate) fn is_stalled(&self, now: Mono) -> bool {
        self.stall_due().is_some_and(|due| due <= now)
    }

    fn wake_leader(&mut self, ctx: &mut StepContext<'_>) {
        // Heartbeats need no disk, so a leader with a stalled one would keep its followers while it
        // could apply nothing.
        if self.is_stalled(ctx.now) {
            ctx.notice(Notice::DiskStalled { term: self.term });
            self.hand_over(ctx);
            return self.become_follower(self.term, None, ctx);
        }
        self.notice_silence(ctx.now);
        if self.is_quorum_lost(ctx.now) {
            ctx.notice(Notice::QuorumLost { term: self.term });
            // Followers that still hear this leader would wait another election timeout.
            self.hand_over(ctx);
            return self.become_follower(self.term, None, ctx);
        }
        self.expire_transfer(ctx.now);
        self.broadcast_heartbeat(ctx);
        self.send_extra_heartbeat(ctx);
        self.resume_commits(ctx);
    }

    /// Handles the election timeout.
    fn wake_election(&mut self, ctx: &mut StepContext<'_>) {
        if self.extend_wait_after_pause(ctx.now) {
            return;
        }
        if self.may_campaign() && !self.is_stalled(ctx.now) {
            return self.pre_campaign(ctx);
        }
        self.become_follower(self.term, None, ctx);
        self.reset_election_timer(ctx.now);
        // This member cannot campaign. Its pre-vote only wakes a quiet leader, and as a follower it
        // counts no replies.
        if self.must_look_for_leader() {
            self.request_votes(self.term.next(), true, false, ctx);
        }
    }
}
