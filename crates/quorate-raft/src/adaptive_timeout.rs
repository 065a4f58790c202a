//! An election timeout that adapts to the leader's observed silences
//! ([`Config::adaptive_timeout`]).
//!
//! A fixed timeout is sized for the worst case, a paused process or a congested network, so
//! failover is usually slower than necessary. Here a member remembers the longest silence of a
//! leader that turned out to be alive, and waits a few times that long: at least a few heartbeats,
//! at most the election timeout. A longer silence takes effect at once and decays over minutes.
//!
//! Members campaign in turn. The leader assigns the turns in its heartbeats, by log length and then
//! by response time, so two members seldom campaign at once and none needs a long random wait. A
//! member whose own process was paused campaigns later, since a leader's message may still be
//! unread.
//!
//! If the driver sees that the leader's process has ended ([`Event::Gone`](crate::Event::Gone)),
//! the wait is skipped.
//!
//! This decides only when a member campaigns, and how long one that has heard its leader refuses
//! votes. The winner does not depend on it: terms, votes and logs are compared as always. One
//! mistaken member disrupts nothing; if a majority is mistaken, a live leader is replaced and all
//! of them lengthen their timeouts. Leases count the age of entries, not these times.
//!
//! Sources: "Dynatune" (IPDPS Workshops 2025) for timeouts that follow the network; Dadgar and
//! others, "Lifeguard", 2018, for suspecting oneself first; "ESCAPE" (ICDCS 2022) for turns.

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::progress::Progress;
use crate::{Config, Mono, Mutant, NodeId, Role, Term, Verdict};

/// The timeout, as a multiple of the longest silence.
const SILENCES: u64 = 4;
/// The length of an epoch, for which a silence counts in full, in election timeouts.
const EPOCH_TIMEOUTS: u64 = 10;
/// The remembered silence decays by about one part in this many per epoch, and faster during the
/// first this many epochs.
pub(crate) const FORGOTTEN: u64 = 16;
/// The silence recorded after a live leader was deposed, in election timeouts.
const FALSE_ALARM_TIMEOUTS: u64 = 4;
/// The time for which `Event::Gone` is ignored after a false report, in election timeouts.
const DOUBT_TIMEOUTS: u64 = 600;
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
    pub(crate) newest_ns: u64,
    pub(crate) epoch_end: Mono,
    /// The number of epochs that have ended, up to [`FORGOTTEN`].
    pub(crate) epochs: u64,
    /// The number of members that campaign before this one.
    pub(crate) turn: u8,
    /// The number of failed campaigns since a leader was last heard.
    pub(crate) asked: u32,
    /// This process was paused since then, and has already extended its wait for that.
    pub(crate) slept: bool,
    /// The leader that it timed out on.
    pub(crate) given_up: Option<NodeId>,
    /// The leader whose process appeared to have ended, and its term.
    pub(crate) gone: Option<(NodeId, Term)>,
    /// `Event::Gone` is ignored until then.
    pub(crate) doubts_until: Mono,
}

impl AdaptiveTimeout {
    /// The longest tolerated silence of a leader, in nanoseconds.
    fn timeout_ns(&self, config: &Config) -> u64 {
        let most_ns = config.election_timeout_ns;
        if self.silence_ns == 0 {
            return most_ns;
        }
        let least_ns = config.heartbeat_interval_ns.saturating_mul(SILENCES).min(most_ns);
        self.silence_ns.saturating_mul(SILENCES).clamp(least_ns, most_ns)
    }

    /// Records the silence before a leader's message.
    fn learn(&mut self, silence_ns: u64, config: &Config, now: Mono) {
        if self.silence_ns == 0 {
            // Without a sample, start at the full election timeout.
            self.silence_ns = config.election_timeout_ns / SILENCES;
            self.epoch_end = now.after(config.election_timeout_ns.saturating_mul(EPOCH_TIMEOUTS));
        }
        self.newest_ns = self.newest_ns.max(silence_ns);
        self.silence_ns = self.silence_ns.max(silence_ns);
        if now >= self.epoch_end {
            self.epochs = (self.epochs + 1).min(FORGOTTEN);
            self.silence_ns -= self.silence_ns.saturating_sub(self.newest_ns) / (self.epochs + 1);
            self.newest_ns = 0;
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
    pub(crate) fn trust_ns(&self) -> u64 {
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
                let least_ns =
                    heartbeat_interval_ns.saturating_mul(1 << self.adaptive.asked.min(16));
                self.random.timeout(least_ns.min(election_timeout_ns))
            }
            State::Candidate(_) | State::Leader(_) => self.random.timeout(election_timeout_ns),
        }
    }

    /// This member's campaign delay relative to the first turn, in nanoseconds.
    fn turn_ns(&self) -> u64 {
        self.config.heartbeat_interval_ns.saturating_mul(u64::from(self.adaptive.turn))
    }

    /// Records the first message of a leader since `leader_seen`. Returns whether the wait must be
    /// drawn again.
    pub(crate) fn note_heard(&mut self, leader: NodeId, now: Mono) -> bool {
        if !self.config.adaptive_timeout {
            return false;
        }
        let was_given_up = self.adaptive.given_up.take() == Some(leader);
        let is_news = self.adaptive.asked > 0 || self.leader != Some(leader);
        self.doubt_if_back(leader, self.term, now);
        (self.adaptive.asked, self.adaptive.slept) = (0, false);
        let silence_ns = now.since(self.leader_seen);
        let before_ns = self.timeout_ns();
        if was_given_up || !is_news {
            self.adaptive.learn(silence_ns, &self.config, now);
            self.note_cadence(silence_ns);
        }
        self.timeout_ns() != before_ns || is_news
    }

    /// Takes the turn that the leader assigned.
    pub(crate) fn note_turn(&mut self, turn: u8, now: Mono) {
        if std::mem::replace(&mut self.adaptive.turn, turn) != turn {
            self.arm(now);
        }
    }

    /// Restarts the wait after granting a vote. The winner and its followers need time for their
    /// disk writes.
    pub(crate) fn wait_for_winner(&mut self, now: Mono) {
        self.wait_on(now);
        if self.config.adaptive_timeout {
            self.wait_ns = self.random.timeout(self.config.election_timeout_ns);
        }
    }

    /// Distrusts `Event::Gone` if the leader reported as gone still leads the same term: it may be
    /// partitioned, but its process lives.
    fn doubt_if_back(&mut self, leader: NodeId, term: Term, now: Mono) {
        if self.adaptive.gone.take_if(|gone| *gone == (leader, term)).is_some() {
            let doubt_ns = self.config.election_timeout_ns.saturating_mul(DOUBT_TIMEOUTS);
            self.adaptive.doubts_until = now.after(doubt_ns);
        }
    }

    /// Handles a message from a leader of an earlier term. If this member timed out on it, that was
    /// a false alarm and the timeout grows.
    pub(crate) fn note_outlived(&mut self, from: NodeId, term: Term, now: Mono) {
        if !self.config.adaptive_timeout {
            return;
        }
        self.doubt_if_back(from, term, now);
        if self.adaptive.given_up.take_if(|node| *node == from).is_some() {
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
                self.adaptive.given_up = self.leader.or(self.adaptive.given_up);
            }
        }
    }

    fn note_false_alarm(&mut self, now: Mono) {
        let silence_ns = self.config.election_timeout_ns.saturating_mul(FALSE_ALARM_TIMEOUTS);
        self.adaptive.learn(silence_ns, &self.config, now);
        self.adaptive.epochs = FORGOTTEN;
    }

    /// Called when the leader timed out. Returns whether this process was paused meanwhile, and so
    /// waits once more.
    pub(crate) fn doubts_itself(&mut self, now: Mono) -> bool {
        if !self.config.adaptive_timeout || self.leader.is_none() {
            return false;
        }
        let interval_ns = self.config.heartbeat_interval_ns;
        let overslept = now.since(self.election_due()) > interval_ns / 2;
        if !overslept || std::mem::replace(&mut self.adaptive.slept, true) {
            self.adaptive.given_up = self.leader;
            return false;
        }
        (self.armed, self.wait_ns) = (now, interval_ns);
        true
    }

    /// Assigns the peers' turns: those with all committed entries first, then those that respond
    /// sooner.
    pub(crate) fn give_turns(&mut self) {
        let commit = self.commit;
        let quorum = &self.quorum;
        let State::Leader(lead) = &mut self.state else { return };
        if !self.config.adaptive_timeout {
            return;
        }
        let rank = |peer: &Progress| {
            // Response times are compared by powers of two, to ignore jitter.
            let answer_ns = peer.inflights.window.answer_ns().unwrap_or(u64::MAX);
            (peer.match_index < commit, answer_ns.max(1).ilog2(), peer.node)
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
        self.rouse_without(node, ctx.now);
        self.miss(node, ctx);
        let follows = self.state.role() == Role::Follower && self.leader == Some(node);
        if !follows || !self.config.adaptive_timeout || ctx.now < self.adaptive.doubts_until {
            return Verdict::Stale;
        }
        self.adaptive.gone = Some((node, self.term));
        self.become_follower(self.term, None, ctx);
        if self.config.has(Mutant::GoneLeaderFreesVote) {
            self.vote = None;
        }
        let least_ns = (self.config.heartbeat_interval_ns / HEAD_START).max(1);
        self.armed = ctx.now;
        self.wait_ns = self.random.timeout(least_ns).saturating_add(self.turn_ns());
        Verdict::Ok
    }
}
