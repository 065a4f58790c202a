//! When a follower gives up on its leader: an election timeout that adapts to the leader's observed
//! silences ([`Config::adaptive_timeout`]).
//!
//! The paper draws each wait at random from a fixed range (paper 5.2, 5.6). That range is sized for
//! the worst case, a paused process or a congested network, so failover is usually slower than
//! necessary. Here a member remembers the longest silence of a leader that turned out to be alive,
//! and waits a few times that long: at least a few heartbeats, at most the election timeout. A
//! longer silence takes effect at once and decays over minutes.
//!
//! Members campaign in turn. The leader assigns the turns in its heartbeats, first to the peers
//! that hold all committed entries and then by round-trip time, so two members seldom campaign at
//! once and none needs a long random wait. A member whose own process was paused campaigns later,
//! since a leader's message may still be unread.
//!
//! If the driver sees that the leader's process has ended ([`Event::Gone`](crate::Event::Gone)),
//! the wait is skipped.
//!
//! This decides only when a member campaigns, and how long one that has heard its leader refuses
//! votes. Safety does not depend on it: terms, votes and logs are compared as always. One mistaken
//! member disrupts nothing; if a majority is mistaken, a live leader is replaced and all of them
//! lengthen their timeouts. Leases count the age of entries, not these times.
//!
//! Sources: "Dynatune" (IPDPS Workshops 2025) for timeouts that follow the network; Dadgar and
//! others, "Lifeguard", 2018, for suspecting oneself first; "ESCAPE" (ICDCS 2022) for turns.

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::progress::Progress;
use crate::{Config, Mono, NodeId, Role, Term, Verdict, injected};

/// The timeout, as a multiple of the longest silence.
const SILENCE_FACTOR: u64 = 4;
/// The length of an epoch, for which a silence counts in full, in election timeouts.
const EPOCH_TIMEOUTS: u64 = 10;
/// The remembered silence decays by about one part in this many per epoch, and faster during the
/// first this many epochs.
pub(crate) const DECAY_EPOCHS: u64 = 16;
/// The silence recorded after a live leader was deposed, in election timeouts.
const FALSE_ALARM_TIMEOUTS: u64 = 4;
/// The time for which `Event::Gone` is ignored after a false report, in election timeouts.
const DISTRUST_TIMEOUTS: u64 = 600;
/// After the leader has gone, the first candidate waits the heartbeat interval divided by this, so
/// that the others notice too.
const HEAD_START: u64 = 16;

/// A member's observations of leader silences.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AdaptiveTimeout {
    /// The longest remembered silence of a live leader, in nanoseconds. Zero if there is no sample
    /// yet.
    pub(crate) silence_ns: u64,
    /// The longest silence in the current epoch.
    pub(crate) epoch_silence_ns: u64,
    pub(crate) epoch_end: Mono,
    /// The number of epochs that have ended, up to [`DECAY_EPOCHS`].
    pub(crate) epochs: u64,
    /// The number of members that campaign before this one.
    pub(crate) turn: u8,
    /// The number of pre-votes begun since a leader was last heard.
    pub(crate) failed_campaigns: u32,
    /// This process was paused since a leader was last heard, and has already extended its wait for
    /// that.
    pub(crate) was_paused: bool,
    /// The leader that this member presumed dead. A further message from it proves a false alarm.
    pub(crate) suspected: Option<NodeId>,
    /// The leader whose process appeared to have ended, and its term.
    pub(crate) gone: Option<(NodeId, Term)>,
    /// `Event::Gone` is ignored until then.
    pub(crate) ignore_gone_until: Mono,
}

impl AdaptiveTimeout {
    /// The longest tolerated silence of a leader, in nanoseconds.
    fn timeout_ns(&self, config: &Config) -> u64 {
        let most_ns = config.election_timeout_ns;
        if self.silence_ns == 0 {
            return most_ns;
        }
        let least_ns = config.heartbeat_interval_ns.saturating_mul(SILENCE_FACTOR).min(most_ns);
        self.silence_ns.saturating_mul(SILENCE_FACTOR).clamp(least_ns, most_ns)
    }

    /// Records the silence before a leader's message.
    fn learn(&mut self, silence_ns: u64, config: &Config, now: Mono) {
        if self.silence_ns == 0 {
            // Without a sample, start at the full election timeout.
            self.silence_ns = config.election_timeout_ns / SILENCE_FACTOR;
            self.epoch_end = now.after(config.election_timeout_ns.saturating_mul(EPOCH_TIMEOUTS));
        }
        self.epoch_silence_ns = self.epoch_silence_ns.max(silence_ns);
        self.silence_ns = self.silence_ns.max(silence_ns);
        if now >= self.epoch_end {
            self.epochs = (self.epochs + 1).min(DECAY_EPOCHS);
            self.silence_ns -=
                self.silence_ns.saturating_sub(self.epoch_silence_ns) / (self.epochs + 1);
            self.epoch_silence_ns = 0;
            self.epoch_end = now.after(config.election_timeout_ns.saturating_mul(EPOCH_TIMEOUTS));
        }
    }
}

impl Core {
    /// The leader silence after which a follower campaigns, in nanoseconds.
    pub(crate) fn timeout_ns(&self) -> u64 {
        let config = &self.config;
        match self.tuned_timeout_ns() {
            Some(timeout_ns) => timeout_ns,
            None if config.adaptive_timeout && !self.tuning().waits_full_timeout => {
                self.adaptive.timeout_ns(config)
            }
            None => config.election_timeout_ns,
        }
    }

    /// The time for which a leader counts as alive, in nanoseconds. Vote requests are refused
    /// meanwhile.
    pub(crate) fn stickiness_ns(&self) -> u64 {
        let Config { adaptive_timeout, heartbeat_interval_ns, .. } = self.config;
        // The first candidate must not be too early for the others, which may have heard one more
        // heartbeat. A leader that is subject to the tuned timeout sends them more often.
        if let Some(timeout_ns) = self.tuned_timeout_ns() {
            return timeout_ns - heartbeat_interval_ns / 4;
        }
        self.timeout_ns() - if adaptive_timeout { heartbeat_interval_ns } else { 0 }
    }

    /// Draws the next election wait, in nanoseconds.
    pub(crate) fn next_wait_ns(&mut self) -> u64 {
        let Config { adaptive_timeout, heartbeat_interval_ns, election_timeout_ns, .. } =
            self.config;
        let timeout_ns = self.timeout_ns();
        match self.state {
            _ if !adaptive_timeout => self.random.timeout(election_timeout_ns),
            State::Follower if self.leader.is_some() => {
                let late_ns = self.random.next() % (heartbeat_interval_ns / 8).max(1);
                timeout_ns.saturating_add(self.turn_ns()).saturating_add(late_ns)
            }
            State::Follower => self.random.timeout(timeout_ns),
            // Back off: the others may not have timed out yet, or their replies may be slow.
            State::PreCandidate(_) => {
                let least_ns = heartbeat_interval_ns
                    .saturating_mul(1 << self.adaptive.failed_campaigns.min(16));
                self.random.timeout(least_ns.min(election_timeout_ns))
            }
            State::Candidate(_) | State::Leader(_) => self.random.timeout(election_timeout_ns),
        }
    }

    /// This member's campaign delay relative to the first turn, in nanoseconds.
    fn turn_ns(&self) -> u64 {
        self.config.heartbeat_interval_ns.saturating_mul(u64::from(self.adaptive.turn))
    }

    /// Records a message from the leader, and learns from the silence since `leader_seen`. Returns
    /// whether the wait must be drawn again.
    pub(crate) fn note_heard(&mut self, leader: NodeId, now: Mono) -> bool {
        if !self.config.adaptive_timeout {
            return false;
        }
        let was_suspected = self.adaptive.suspected.take() == Some(leader);
        let is_new = self.adaptive.failed_campaigns > 0 || self.leader != Some(leader);
        self.distrust_gone_if_alive(leader, self.term, now);
        self.adaptive.failed_campaigns = 0;
        self.adaptive.was_paused = false;
        let silence_ns = now.since(self.leader_seen);
        let before_ns = self.timeout_ns();
        // The gap between two leaders is a failover, not the silence of a live leader.
        if was_suspected || !is_new {
            self.adaptive.learn(silence_ns, &self.config, now);
            self.note_cadence(silence_ns);
        }
        self.timeout_ns() != before_ns || is_new
    }

    /// Takes the turn that the leader assigned.
    pub(crate) fn note_turn(&mut self, turn: u8, now: Mono) {
        if std::mem::replace(&mut self.adaptive.turn, turn) != turn {
            self.reset_election_timer(now);
        }
    }

    /// Restarts the wait after granting a vote. The winner and its followers need time for their
    /// disk writes.
    pub(crate) fn wait_for_winner(&mut self, now: Mono) {
        self.postpone_election(now);
        if self.config.adaptive_timeout {
            self.wait_ns = self.random.timeout(self.config.election_timeout_ns);
        }
    }

    /// Distrusts `Event::Gone` if the leader reported as gone still leads the same term: it may be
    /// partitioned, but its process lives.
    fn distrust_gone_if_alive(&mut self, leader: NodeId, term: Term, now: Mono) {
        if self.adaptive.gone.take_if(|gone| *gone == (leader, term)).is_some() {
            let distrust_ns = self.config.election_timeout_ns.saturating_mul(DISTRUST_TIMEOUTS);
            self.adaptive.ignore_gone_until = now.after(distrust_ns);
        }
    }

    /// Handles a message from a leader of an earlier term. If this member timed out on it, that was
    /// a false alarm and the timeout grows.
    pub(crate) fn note_old_leader_alive(&mut self, from: NodeId, term: Term, now: Mono) {
        if !self.config.adaptive_timeout {
            return;
        }
        self.distrust_gone_if_alive(from, term, now);
        if self.adaptive.suspected.take_if(|node| *node == from).is_some() {
            self.note_false_alarm(now);
        }
    }

    /// Records that a new leader is elected, or about to be, while the old one may be alive. The
    /// old leader is this member or the one that it follows.
    pub(crate) fn note_deposed(&mut self, now: Mono) {
        if !self.config.adaptive_timeout {
            return;
        }
        match &self.state {
            State::Leader(lead) if lead.transfer.is_none() => self.note_false_alarm(now),
            State::Leader(_) => {}
            State::Follower | State::PreCandidate(_) | State::Candidate(_) => {
                self.adaptive.suspected = self.leader.or(self.adaptive.suspected);
            }
        }
    }

    /// Returns to the full election timeout, with the slowest decay, after a live leader was
    /// deposed.
    fn note_false_alarm(&mut self, now: Mono) {
        let silence_ns = self.config.election_timeout_ns.saturating_mul(FALSE_ALARM_TIMEOUTS);
        self.adaptive.learn(silence_ns, &self.config, now);
        self.adaptive.epochs = DECAY_EPOCHS;
    }

    /// Extends an expired wait by one heartbeat interval, once, if the timer fired so late that
    /// this process must have been paused. The leader's messages may then be waiting unread.
    /// Returns whether it did; if not, the leader becomes suspected.
    pub(crate) fn extend_wait_after_pause(&mut self, now: Mono) -> bool {
        if !self.config.adaptive_timeout || self.leader.is_none() {
            return false;
        }
        let interval_ns = self.config.heartbeat_interval_ns;
        let overslept = now.since(self.election_due()) > interval_ns / 2;
        if !overslept || std::mem::replace(&mut self.adaptive.was_paused, true) {
            self.adaptive.suspected = self.leader;
            return false;
        }
        self.wait_start = now;
        self.wait_ns = interval_ns;
        true
    }

    /// Assigns the peers' turns: those with all committed entries first, then those that respond
    /// sooner.
    pub(crate) fn assign_turns(&mut self) {
        let commit = self.commit;
        let quorum = &self.quorum;
        let State::Leader(lead) = &mut self.state else { return };
        if !self.config.adaptive_timeout {
            return;
        }
        let rank = |peer: &Progress| {
            // Response times are compared by powers of two, to ignore jitter.
            let rtt_ns = peer.inflights.window.rtt_ns().unwrap_or(u64::MAX);
            (peer.match_index < commit, rtt_ns.max(1).ilog2(), peer.node)
        };
        let may_lead = |peer: &&Progress| quorum.contains(peer.node) && !peer.node.is_witness();
        let voters = lead.peers.iter().filter(may_lead);
        let ranks: Vec<_> = voters.map(rank).collect();
        for peer in &mut lead.peers {
            let own = rank(peer);
            let before = ranks.iter().filter(|other| **other < own).count();
            peer.turn = u8::try_from(before).unwrap_or(u8::MAX);
        }
    }

    /// Handles the driver's report that the leader's process has ended, by campaigning without the
    /// usual wait.
    pub(crate) fn on_gone(&mut self, node: NodeId, ctx: &mut StepContext<'_>) -> Verdict {
        self.unquiesce_if_relying_on(node, ctx.now);
        self.mark_peer_gone(node, ctx);
        let follows = self.state.role() == Role::Follower && self.leader == Some(node);
        if !follows || !self.config.adaptive_timeout || ctx.now < self.adaptive.ignore_gone_until {
            return Verdict::Stale;
        }
        // Forgetting the leader ends leader stickiness. The vote is kept, since the report may be
        // false and the term has had its leader.
        self.adaptive.gone = Some((node, self.term));
        self.become_follower(self.term, None, ctx);
        injected::after_leader_gone(self);
        let least_ns = (self.config.heartbeat_interval_ns / HEAD_START).max(1);
        self.wait_start = ctx.now;
        self.wait_ns = self.random.timeout(least_ns).saturating_add(self.turn_ns());
        Verdict::Ok
    }
}
