//! How long a silent leader is waited for, where that may follow what is seen ([`Config::adaptive_timeout`]).
//!
//! An election timeout is set for a bad day: a process that stands still, a network that holds things up. On every other day everybody waits
//! longer for a new leader than they have to. So a member remembers the longest silence of a leader that was alive after all, and waits for a few
//! times that: never less than a few heartbeats, never longer than the election timeout. A longer silence teaches at once, and is forgotten over
//! minutes.
//!
//! Members ask for votes in turn: whose turn it is, the leader says with its heartbeats, by how much they have of the log, and then by how soon they
//! answer. So two of them seldom ask at once, and nobody has to wait for a random time. A member whose own process stood still asks later: what it has
//! not read yet may be from a leader.
//!
//! If the driver sees that the leader's process has ended ([`Event::Gone`](crate::Event::Gone)), there is nothing to wait for.
//!
//! All of this decides when somebody asks, and for how long a member that has heard its leader refuses. Who may win does not depend on it:
//! terms, votes and logs are compared as always. Whoever is wrong alone disturbs nobody; where most are, a living leader is replaced, and that is
//! a lesson to all of them. Leases count the age of entries, not these times.
//!
//! Sources: "Dynatune" (IPDPS Workshops 2025) for timeouts that follow the network; Dadgar and others, "Lifeguard", 2018, for doubting oneself first; "ESCAPE" (ICDCS
//! 2022) for turns.

use crate::election::State;
use crate::machine::{Core, StepContext};
use crate::progress::Progress;
use crate::{Config, Mono, Mutant, NodeId, Role, Term, Verdict};

/// How many times the longest silence is waited for.
const SILENCES: u64 = 4;
/// How long a silence counts in full, in election timeouts.
const EPOCH_TIMEOUTS: u64 = 10;
/// The part of it that is forgotten with each such time, once this member has seen so many of them; before, more.
pub(crate) const FORGOTTEN: u64 = 16;
/// How long a silence it is, in election timeouts, to have given up a leader that others give up as well, and that lives.
const FALSE_ALARM_TIMEOUTS: u64 = 4;
/// How long nobody is believed to be gone after one was who was not, in election timeouts.
const DOUBT_TIMEOUTS: u64 = 600;
/// The first to ask waits for this part of a heartbeat interval after the leader has gone: the others are to know it as well.
const HEAD_START: u64 = 16;

/// What a member has seen of silent leaders.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AdaptiveTimeout {
    /// The longest silence of a leader that was alive, as far as it is remembered, in nanoseconds. Zero: none was seen yet.
    pub(crate) silence_ns: u64,
    /// The longest since the present epoch began.
    pub(crate) newest_ns: u64,
    pub(crate) epoch_end: Mono,
    /// How many epochs have ended, up to [`FORGOTTEN`].
    pub(crate) epochs: u64,
    /// How many others ask before this member.
    pub(crate) turn: u8,
    /// How many times it has asked in vain since it heard a leader.
    pub(crate) asked: u32,
    /// It stood still itself since then, and has waited longer for that.
    pub(crate) slept: bool,
    /// The leader that it has waited for in vain.
    pub(crate) given_up: Option<NodeId>,
    /// The leader whose process has ended, it seemed, and its term.
    pub(crate) gone: Option<(NodeId, Term)>,
    /// Until then nobody is believed to be gone.
    pub(crate) doubts_until: Mono,
}

impl AdaptiveTimeout {
    /// How long a leader may be silent, in nanoseconds.
    fn timeout_ns(&self, config: &Config) -> u64 {
        let most_ns = config.election_timeout_ns;
        if self.silence_ns == 0 {
            return most_ns;
        }
        let least_ns = config.heartbeat_interval_ns.saturating_mul(SILENCES).min(most_ns);
        self.silence_ns.saturating_mul(SILENCES).clamp(least_ns, most_ns)
    }

    /// A leader was heard after a silence. Whether that changes how long one is waited for.
    fn learn(&mut self, silence_ns: u64, config: &Config, now: Mono) -> bool {
        let before_ns = self.timeout_ns(config);
        if self.silence_ns == 0 {
            // Nothing is known yet: as patient as can be.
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
        self.timeout_ns(config) != before_ns
    }
}

impl Core {
    /// How long a leader may be silent before somebody asks for votes, in nanoseconds.
    pub(crate) fn timeout_ns(&self) -> u64 {
        let config = &self.config;
        if config.adaptive_timeout {
            self.adaptive.timeout_ns(config)
        } else {
            config.election_timeout_ns
        }
    }

    /// How long a leader is taken for alive, in nanoseconds: whoever asks for votes meanwhile is refused.
    pub(crate) fn trust_ns(&self) -> u64 {
        let Config { adaptive_timeout, heartbeat_interval_ns, .. } = self.config;
        // Whoever is the first to ask must not be too early for the others, who may have heard one heartbeat more.
        self.timeout_ns() - if adaptive_timeout { heartbeat_interval_ns } else { 0 }
    }

    /// How long to wait now, in nanoseconds.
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
            // Others may not have missed the leader yet, or answers take longer than that.
            State::PreCandidate(_) => {
                let least_ns =
                    heartbeat_interval_ns.saturating_mul(1 << self.adaptive.asked.min(16));
                self.random.timeout(least_ns.min(election_timeout_ns))
            }
            State::Candidate(_) | State::Leader(_) => self.random.timeout(election_timeout_ns),
        }
    }

    /// How much later than the first this member asks, in nanoseconds.
    fn turn_ns(&self) -> u64 {
        self.config.heartbeat_interval_ns.saturating_mul(u64::from(self.adaptive.turn))
    }

    /// A leader is heard, for the first time since `leader_seen`. Whether this member waits anew, and not as long as before.
    pub(crate) fn note_heard(&mut self, leader: NodeId, now: Mono) -> bool {
        if !self.config.adaptive_timeout {
            return false;
        }
        let was_given_up = self.adaptive.given_up.take() == Some(leader);
        let is_news = self.adaptive.asked > 0 || self.leader != Some(leader);
        self.doubt_if_back(leader, self.term, now);
        (self.adaptive.asked, self.adaptive.slept) = (0, false);
        let silence_ns = now.since(self.leader_seen);
        let counts = was_given_up || !is_news;
        let is_changed = counts && self.adaptive.learn(silence_ns, &self.config, now);
        is_changed || is_news
    }

    /// The leader says whose turn it is.
    pub(crate) fn note_turn(&mut self, turn: u8, now: Mono) {
        if std::mem::replace(&mut self.adaptive.turn, turn) != turn {
            self.arm(now);
        }
    }

    /// This member has given its vote: the winner has to make it durable that it leads, and its followers that they follow.
    pub(crate) fn wait_for_winner(&mut self, now: Mono) {
        self.wait_on(now);
        if self.config.adaptive_timeout {
            self.wait_ns = self.random.timeout(self.config.election_timeout_ns);
        }
    }

    /// Whoever was believed to be gone still leads the same term: others may be cut off from it, or it from them, but its process lives.
    fn doubt_if_back(&mut self, leader: NodeId, term: Term, now: Mono) {
        if self.adaptive.gone.take_if(|gone| *gone == (leader, term)).is_some() {
            let doubt_ns = self.config.election_timeout_ns.saturating_mul(DOUBT_TIMEOUTS);
            self.adaptive.doubts_until = now.after(doubt_ns);
        }
    }

    /// A leader of an earlier term is heard. If it was given up, it is alive after all: nobody is to be so quick again soon.
    pub(crate) fn note_outlived(&mut self, from: NodeId, term: Term, now: Mono) {
        if !self.config.adaptive_timeout {
            return;
        }
        self.doubt_if_back(from, term, now);
        if self.adaptive.given_up.take_if(|node| *node == from).is_some() {
            self.note_false_alarm(now);
        }
    }

    /// Others have elected a new leader, or are about to, though the old one may live: this member, or the one that it follows.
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

    /// Its leader was silent for long enough. Whether this member has stood still itself meanwhile, and waits on for once.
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

    /// Says to every peer whose turn it is: those who have more of what is committed come first, then those who answer sooner.
    pub(crate) fn give_turns(&mut self) {
        let (commit, quorum) = (self.commit, &self.quorum);
        let State::Leader(lead) = &mut self.state else { return };
        if !self.config.adaptive_timeout {
            return;
        }
        let rank = |peer: &Progress| {
            // What differs by less is no difference.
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

    /// The leader's process has ended, as the driver sees it: its successor is wanted now.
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
