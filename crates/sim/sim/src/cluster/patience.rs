//! Responsiveness checks for a running member: its Raft side handles incoming messages, nothing on
//! their path waits for the disk, a leader whose disk hangs steps down, and every request gets some
//! reply within the request timeout.

use quorate_etcd_api::backend::ServerError;
use quorate_etcd_server::SYSTEM_GROUP;
use quorate_raft::Role;
use quorate_vfs::Counts;

use super::{
    HEALED_LEAST_NS, LIVENESS_NS,
    call::{Answer, Ask, Call},
    member::Member,
    plan::{MS, Plan, SECOND},
    session::Session,
    world::World,
};
use crate::core::world::{Judge, Violation};

/// The longest time that an incoming message may wait for the Raft side.
const UNHEARD_NS: u64 = SECOND;
/// Slack on top of the request timeout, for slow clocks and a round or two.
const SLACK_NS: u64 = 600 * MS;
/// Further slack while the member works on the request: with lowered limits a read takes one turn
/// per key.
const SLICES_NS: u64 = 5 * SECOND;
/// A member that has not advanced a request for this long is not working on it.
const IDLE_NS: u64 = 200 * MS;
/// The election timeouts that a healed cluster may take to settle, after which no request may fail.
const CALM_ELECTIONS: u64 = 15;
/// The time for which the settled cluster is observed.
const CALM_NS: u64 = 12 * SECOND;
/// A client that gives up after waiting longer than this counts as failed.
const GIVEN_UP_NS: u64 = 6 * SECOND;

impl Member {
    /// Records whether the member serves clients.
    pub(super) fn note_service(&mut self, now: u64) {
        if self.running.as_ref().is_none_or(|running| !running.handle.serves()) {
            self.serves_since = now;
        }
    }

    /// Checks that this member is responsive.
    ///
    /// # Errors
    /// It has left peers' messages unread, or still leads with a hung disk.
    pub(super) fn look_awake(&self, now: u64, plan: &Plan) -> Result<(), Violation> {
        let Some(running) = &self.running else { return Ok(()) };
        let number = self.number;
        if let Some(since) = self.unheard_since.filter(|since| now > since + UNHEARD_NS) {
            let waited_ms = (now - since) / MS;
            let detail = format!("member {number} has not heard its peers for {waited_ms} ms");
            return Err(Violation::new(Judge::Liveness, detail));
        }
        // A single member has no other to hand over to.
        let leads = running.raft.view(SYSTEM_GROUP).is_some_and(|view| view.role == Role::Leader);
        let leads = leads && plan.members > 1;
        let since = self.writes_since.filter(|_| leads);
        let hung_ns = since.map_or(0, |since| now.saturating_sub(since.max(self.awake_since)));
        if hung_ns > 2 * plan.election_ns + SECOND {
            let hung_ms = hung_ns / MS;
            let detail = format!("member {number} leads, and its disk has hung for {hung_ms} ms");
            return Err(Violation::new(Judge::Liveness, detail));
        }
        Ok(())
    }
}

impl Session {
    /// Checks that no request outlives the request timeout while its member serves clients and is
    /// not paused.
    ///
    /// # Errors
    /// The overdue request.
    pub(super) fn look_patient(
        &self,
        now: u64,
        member: &Member,
        plan: &Plan,
    ) -> Result<(), Violation> {
        // Finalizing asks each member in turn, and has no time limit as a whole.
        let call = self.call.as_ref().filter(|call| !matches!(call.ask, Ask::Finalize));
        let Some(call) = call else { return Ok(()) };
        let limit_ns = 5 * SECOND + 2 * plan.election_ns;
        let limit_ns = limit_ns + limit_ns * plan.drift_ppm / 1_000_000 + SLACK_NS;
        // These may wait for the member to catch up, and then for their proposal. So may a put
        // whose prefix looks full.
        let waits_twice =
            plan.load.has_landlord || matches!(call.ask, Ask::AsGuest(_) | Ask::RemoveQuota(_));
        let limit_ns = if waits_twice { 2 * limit_ns } else { limit_ns };
        let works = now < call.advanced_at + IDLE_NS;
        let limit_ns = limit_ns + if works { SLICES_NS } else { 0 };
        let begin = call.invoke.max(member.serves_since);
        if now < begin + limit_ns || call.invoke < member.awake_since {
            return Ok(());
        }
        let waited_ms = (now - call.invoke) / MS;
        let detail = format!(
            "client {} has waited {waited_ms} ms for an answer of member {} to {:?}",
            self.who.client, self.member, call.ask
        );
        Err(Violation::new(Judge::Liveness, detail))
    }
}

impl Plan {
    /// The time after healing from which no request may fail; zero if that is not checked.
    fn calm_after_ns(&self) -> u64 {
        if self.is_far() { CALM_ELECTIONS * self.election_ns } else { 0 }
    }

    /// The time per entry when members are far apart and their limits are lowered, at worst to one
    /// entry at a time: a round trip, and a sync on both sides. Otherwise zero, because entries are
    /// batched or fast.
    fn entry_ns(&self) -> u64 {
        if !self.is_far() || self.lower_limits.is_none() {
            return 0;
        }
        let Self { network, disk, .. } = self;
        let way_ns = network.delay_least_ns + network.delay_more_ns;
        2 * (way_ns + disk.sync_least_ns + disk.sync_more_ns)
    }
}

impl World {
    /// Exempts a member that is stalled until `until` from the responsiveness checks.
    pub(super) fn excuse_until(&mut self, member: usize, until: u64) {
        if let Some(one) = self.members.get_mut(member) {
            (one.awake_since, one.unheard_since) = (until + SECOND, None);
        }
    }

    /// Checks that `who`, which heartbeats and votes wait for, has made no disk call since
    /// `before`. Any disk call may hang.
    ///
    /// # Errors
    /// It has made one.
    pub(super) fn look_at_calls(
        &self,
        member: usize,
        before: Counts,
        who: &str,
    ) -> Result<(), Violation> {
        let after = self.members.get(member).map_or_default(|one| one.disk.counts());
        if after.total <= before.total {
            return Ok(());
        }
        let calls = after.total - before.total;
        let reads = after.reads - before.reads;
        let detail =
            format!("{who} of member {member} waited for {calls} calls of its disk, {reads} reads");
        Err(Violation::new(Judge::Contract, detail))
    }

    /// Checks that distant members serve their clients once the cluster has settled: no request
    /// fails with a cluster error, and no client gives up after a long wait.
    ///
    /// # Errors
    /// The request that failed.
    pub(super) fn stay_calm(&mut self) -> Result<(), Violation> {
        if !self.plan.is_far_and_able() {
            return Ok(());
        }
        let calm_at = self.now;
        while self.now < calm_at + CALM_NS {
            self.step()?;
        }
        let failed = |session: &Session| {
            let (invoke, what) = session.failure.clone()?;
            (invoke >= calm_at).then(|| format!("client {}: {what}", session.who.client))
        };
        match self.sessions.iter().find_map(failed) {
            Some(what) => Err(Violation::new(Judge::Liveness, format!("all is well, but {what}"))),
            None => Ok(()),
        }
    }

    /// The time a healed world may take to converge. It is longer if a member may have to fetch the
    /// whole log one entry at a time.
    pub(super) fn patience_ns(&self, committed: u64) -> u64 {
        LIVENESS_NS + self.healed_least_ns() + committed * self.plan.entry_ns()
    }

    /// Starts counting answers, and limits the clients to half of the worst-case throughput. At a
    /// higher rate some of them would legitimately time out.
    pub(super) fn count_answers(&mut self) {
        let pause_least_ns = 2 * self.sessions.len() as u64 * self.plan.entry_ns();
        for session in &mut self.sessions {
            (session.answers, session.pause_least_ns) = (0, pause_least_ns);
        }
    }

    /// The minimum time that a healed world keeps running.
    pub(super) fn healed_least_ns(&self) -> u64 {
        HEALED_LEAST_NS.max(self.plan.calm_after_ns())
    }
}

impl Session {
    /// Checks that no request failed for lack of a leader before its timeout. It is in no log yet,
    /// so it can wait.
    ///
    /// # Errors
    /// The request that was refused early.
    pub(super) fn look_refused(
        &mut self,
        plan: &Plan,
        members: &[Member],
    ) -> Result<(), Violation> {
        let Some((member, waited_ns, what)) = self.refusal.take() else { return Ok(()) };
        let limit_ns = 5 * SECOND + 2 * plan.election_ns;
        let least_ns = limit_ns - limit_ns * plan.drift_ppm / 1_000_000;
        // A member that pauses for its full disk ends its waiting reads at once.
        let running = members.get(member).and_then(|one| one.running.as_ref());
        if waited_ns >= least_ns || running.is_some_and(|it| !it.handle.serves()) {
            return Ok(());
        }
        let detail = format!("client {}: {what}", self.who.client);
        Err(Violation::new(Judge::Contract, detail))
    }

    /// Records a request that timed out or failed with a cluster error.
    pub(super) fn note_failure(
        &mut self,
        now: u64,
        call: &Call,
        outcome: Option<&Result<Answer, ServerError>>,
    ) {
        let what = match outcome {
            Some(Err(
                error @ (ServerError::Timeout
                | ServerError::NoLeader
                | ServerError::TimeoutDueToLeaderFail
                | ServerError::LeaderChanged),
            )) => error.to_string(),
            None if now - call.invoke > GIVEN_UP_NS => "gave up".to_owned(),
            Some(_) | None => return,
        };
        let waited_ns = now - call.invoke;
        let waited_ms = waited_ns / MS;
        let detail =
            format!("{what} after {waited_ms} ms at member {}: {:?}", self.member, call.ask);
        if matches!(outcome, Some(Err(ServerError::NoLeader))) {
            self.refusal = Some((self.member, waited_ns, detail.clone()));
        }
        self.failure = Some((call.invoke, detail));
    }
}
