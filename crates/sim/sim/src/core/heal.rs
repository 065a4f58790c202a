//! The liveness phase: one random quorum is healed, all other members are cut off permanently, and
//! the group must make progress.
//!
//! Progress means that there is a leader, a proposal made after the healing is committed, and a
//! read made after it is granted. Every healthy member must also have the same log, fully applied
//! and with no membership change half done, or at least be closer to that than before. Source:
//! `TigerBeetle`'s simulator.

use quorate_raft::{Fault, PeerView, Role};

use super::network::Matrix;
use super::plan::{MEMBERS_MAX, MILLISECOND, SECOND};
use super::run::{CLIENT, Run};
use super::tape::Act;
use crate::core::world::{Judge, Violation, hold, id_of, seat_of};

/// The time allowed for recovery, in election timeouts. A few votes may be split, and a stale
/// leader may first have to step down.
const PATIENCE_TIMEOUTS: u64 = 40;
/// The interval at which clients retry.
const RETRY_NS: u64 = 250 * MILLISECOND;

impl Run<'_> {
    pub(crate) fn expect_progress(&mut self) -> Result<(), Violation> {
        self.heal()?;
        let commits = self.world.checker.counts.commits;
        let grants = self.world.checker.counts.grants;
        let patience = PATIENCE_TIMEOUTS * self.plan.config.election_timeout_ns;
        let mut end = self.now + patience;
        let mut lag = self.behind();
        while self.now < end {
            self.reunite()?;
            let counts = self.world.checker.counts;
            let served = counts.commits > commits && counts.grants > grants;
            if served && self.is_even() {
                return self.expect_rest();
            }
            if served && self.behind() < lag {
                // A member that gets one entry at a time over a slow network is slow but
                // progressing.
                (end, lag) = (self.now + patience, self.behind());
            }
            if !served {
                self.try_again(counts.commits == commits)?;
            }
            self.run_to(self.now + RETRY_NS)?;
        }
        let detail =
            format!("no progress in {PATIENCE_TIMEOUTS} election timeouts: {}", self.describe());
        Err(Violation::new(Judge::Liveness, detail))
    }

    /// Checks the idle group: it sends few messages, and every healthy member ends up with a
    /// leader, even after losing its connection to it. A quiet leader knows which peers are up.
    fn expect_rest(&mut self) -> Result<(), Violation> {
        let config = &self.plan.config;
        let timeout_ns = config.election_timeout_ns;
        let beat_ns = config.heartbeat_interval_ns;
        self.run_to(self.now + 2 * timeout_ns)?;
        // Prefer a learner, which cannot start an election.
        if let Some(seat) = (0..self.plan.members()).rfind(|seat| self.is_healthy(*seat)) {
            let leader = self.world.view(seat).and_then(|view| view.leader).map(seat_of);
            if let Some(peer) = leader.filter(|leader| *leader != seat) {
                self.act(seat, Act::Unreachable { peer })?;
            }
        }
        self.run_to(self.now + 6 * timeout_ns)?;
        let before = self.sent;
        let members = self.plan.members() as u64;
        self.run_to(self.now + 2 * timeout_ns)?;
        let said = self.sent - before;
        let beats = 2 * timeout_ns / beat_ns + 1;
        hold(said <= 4 * beats * members * members, Judge::Liveness, || {
            format!("{said} messages in {beats} heartbeats while nobody asks for anything")
        })?;
        let leader = self.leader().and_then(|leader| self.world.view(leader));
        // A member that is cut off in one direction may keep asking for votes.
        let may_rest = self.plan.config.quiesces && self.plan.fate < 2 && self.plan.members() > 1;
        hold(!may_rest || leader.is_some_and(|view| view.is_quiet), Judge::Liveness, || {
            format!("a group in which nothing happens does not fall silent: {}", self.describe())
        })?;
        // A member may be in a pre-vote right now because of a late heartbeat.
        let end = self.now + 2 * timeout_ns;
        while self.now < end && self.is_anybody_asking() {
            self.run_to(self.now + beat_ns)?;
        }
        (0..self.plan.members()).try_for_each(|seat| self.look_at_rest(seat))
    }

    fn is_anybody_asking(&self) -> bool {
        let asks = |seat| self.world.view(seat).is_some_and(|view| view.role == Role::PreCandidate);
        (0..self.plan.members()).any(|seat| self.is_healthy(seat) && asks(seat))
    }

    fn look_at_rest(&self, seat: usize) -> Result<(), Violation> {
        let leader = self.leader().and_then(|leader| self.world.view(leader));
        let is_member = leader.is_some_and(|leader| leader.membership.contains(id_of(seat)));
        let Some(view) = self.world.view(seat).filter(|_| is_member && self.is_healthy(seat))
        else {
            return Ok(());
        };
        hold(view.leader.is_some(), Judge::Liveness, || {
            format!("node {} has no leader, and looks for none: {}", id_of(seat), self.describe())
        })?;
        let is_missed =
            |peer: &PeerView| !peer.recent_active && self.is_healthy(seat_of(peer.node));
        let missed = view.peers().find(is_missed).filter(|_| view.is_quiet);
        hold(missed.is_none(), Judge::Liveness, || {
            format!("node {} is quiet, and takes {missed:?} for gone", id_of(seat))
        })
    }

    /// Adds the removed members back, so that all can be compared.
    fn reunite(&mut self) -> Result<(), Violation> {
        let Some(seat) = self.leader().filter(|seat| self.is_healthy(*seat)) else { return Ok(()) };
        let member = self.world.members.get(seat);
        let Some((now, first)) = member.map(|one| (one.log.seats(), one.disk.first)) else {
            return Ok(());
        };
        if now == first { Ok(()) } else { self.act(seat, Act::Change { to: first }) }
    }

    fn try_again(&mut self, write: bool) -> Result<(), Violation> {
        let reader = usize::try_from(self.plan.healthy.trailing_zeros()).unwrap_or(0);
        let Some(seat) = self.leader().filter(|seat| self.is_healthy(*seat)) else {
            // A quiet member that can send but not receive looks for another leader only when it
            // gets a request.
            let is_quiet = self.world.view(reader).is_some_and(|view| view.is_quiet);
            return if is_quiet && self.plan.fate == 2 { self.read(reader) } else { Ok(()) };
        };
        if write {
            self.propose(seat, 1)?;
        }
        self.read(reader)
    }

    fn is_healthy(&self, seat: usize) -> bool {
        self.plan.healthy & (1 << seat) != 0
    }

    /// The number of committed entries that the slowest healthy member has not applied.
    fn behind(&self) -> u64 {
        let emitted = |seat: usize| self.world.view(seat).map_or(0, |view| view.emitted.0);
        let healthy = (0..self.plan.members()).filter(|seat| self.is_healthy(*seat));
        let least = healthy.map(emitted).min().unwrap_or(0);
        self.world.checker.commit_index().0.saturating_sub(least)
    }

    fn is_even(&self) -> bool {
        let last = self.world.checker.last_committed();
        let mut healthy = (0..self.plan.members()).filter(|seat| self.is_healthy(*seat));
        healthy.all(|seat| {
            self.world
                .view(seat)
                .is_some_and(|view| view.last == last && view.emitted == last.index)
                && self.world.checker.reads_open(id_of(seat)) == 0
                && !self.is_joint(seat)
        })
    }

    /// Whether a change of the membership is half done.
    fn is_joint(&self, seat: usize) -> bool {
        self.world.members.get(seat).is_some_and(|one| one.log.seats().outgoing != 0)
    }

    fn record_healing(&mut self) {
        let ids: Vec<String> = (0..self.plan.members())
            .filter(|seat| self.is_healthy(*seat))
            .map(|seat| id_of(seat).to_string())
            .collect();
        let now = self.now;
        if let Some(recorder) = &mut self.watch.recorder {
            let text = format!("only {} are well, and stay so", ids.join(","));
            recorder.fault(None, (now, u64::MAX), text);
        }
    }

    fn heal(&mut self) -> Result<(), Violation> {
        self.record_healing();
        self.set(CLIENT, u64::MAX);
        self.endings.clear();
        self.faults_done = self.plan.faults.len();
        self.arm_fault();
        self.network.mend_all();
        self.network.conditions = self.calm();
        self.hasten(self.now + SECOND);
        for seat in 0..self.plan.members() {
            if self.is_healthy(seat) {
                self.heal_member(seat)?;
            } else if self.plan.fate == 0 {
                self.act(seat, Act::Crash { kept: 0 })?;
            }
        }
        let cuts = self.cut_off();
        self.network.cut(0, cuts);
        Ok(())
    }

    /// Makes all messages in flight arrive by `latest`. A snapshot on a bad link could otherwise
    /// outlast the liveness deadline.
    fn hasten(&mut self, latest: u64) {
        self.heap.bring_forward(latest);
    }

    fn heal_member(&mut self, seat: usize) -> Result<(), Violation> {
        if let Some(until) = self.paused_until.get_mut(seat) {
            *until = 0;
        }
        if let Some(clock) = self.clocks.get_mut(seat) {
            clock.run_at(self.now, 1_000_000);
        }
        self.slow_disk(seat, self.plan.sync_ns);
        if self.world.members.get(seat).is_some_and(|member| member.disk.is_full) {
            self.act(seat, Act::Room)?;
        }
        let fault = self.world.view(seat).and_then(|view| view.fault);
        let doomed = self.world.running(seat).is_some_and(|member| member.doom.is_some());
        if doomed || fault == Some(Fault::SyncFailed) {
            self.act(seat, Act::Crash { kept: 0 })?;
        }
        self.start(seat)?;
        if fault.is_some() {
            self.act(seat, Act::Repaired)?;
        }
        if self.world.running(seat).is_some_and(|member| member.disk.syncing > 0) {
            self.set(MEMBERS_MAX + seat, self.now + self.plan.sync_ns.1);
        }
        self.arm(seat)
    }

    /// The links from and to the unhealthy members.
    fn cut_off(&self) -> Matrix {
        let (hears, is_heard) = match self.plan.fate {
            2 => (false, true),
            3 => (true, false),
            _ => (false, false),
        };
        let mut matrix = [0; MEMBERS_MAX];
        for (from, row) in matrix.iter_mut().enumerate() {
            for to in 0..MEMBERS_MAX {
                let speaks = self.is_healthy(from) || is_heard;
                let listens = self.is_healthy(to) || hears;
                if !(speaks && listens) {
                    *row |= 1 << to;
                }
            }
        }
        matrix
    }

    /// Summarizes each member's state, and a leader's view of each peer.
    fn describe(&self) -> String {
        let member = |seat| match self.world.view(seat) {
            None => format!("{} down", id_of(seat)),
            Some(view) => {
                let peer = |peer: PeerView| {
                    let PeerView { node, state, match_index, next_index, .. } = peer;
                    format!(" {node}:{state:?}/{match_index}/{next_index}")
                };
                let peers: String = view.peers().map(peer).collect();
                format!(
                    "{} {:?} term={} commit={} last={} durable={} fault={:?}{peers}",
                    view.id, view.role, view.term, view.commit, view.last, view.durable, view.fault
                )
            }
        };
        (0..self.plan.members()).map(member).collect::<Vec<_>>().join("; ")
    }
}
