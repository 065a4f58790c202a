//! What a running member owes to whoever waits: its Raft side looks at what came in, nothing on the way there waits for the
//! disk, a leader whose disk hangs leads no longer, and every request gets some answer within the time of a request.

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

/// How long what came in may wait for the Raft side.
const UNHEARD_NS: u64 = SECOND;
/// How long a client waits longer than a member may take, for clocks that run slow and a round or two.
const SLACK_NS: u64 = 600 * MS;
/// How much longer, while its member works for it: where limits are lowered a read takes one key at a time, and a turn each.
const SLICES_NS: u64 = 5 * SECOND;
/// A member that has done nothing for a client for so long does not work for it.
const IDLE_NS: u64 = 200 * MS;
/// How long a cluster that was mended may take to come to itself, before nothing may fail any more: some elections.
const CALM_ELECTIONS: u64 = 15;
/// How long it is looked at then.
const CALM_NS: u64 = 12 * SECOND;
/// A client that waits longer than this did not lack patience.
const GIVEN_UP_NS: u64 = 6 * SECOND;

impl Member {
    /// Notes whether clients are served.
    pub(super) fn note_service(&mut self, now: u64) {
        if self.running.as_ref().is_none_or(|running| !running.handle.serves()) {
            self.serves_since = now;
        }
    }

    /// Looks whether this member neglects anybody.
    ///
    /// # Errors
    /// Whom.
    pub(super) fn look_awake(&self, now: u64, plan: &Plan) -> Result<(), Violation> {
        let Some(running) = &self.running else { return Ok(()) };
        let number = self.number;
        if let Some(since) = self.unheard_since.filter(|since| now > since + UNHEARD_NS) {
            let waited_ms = (now - since) / MS;
            let detail = format!("member {number} has not heard its peers for {waited_ms} ms");
            return Err(Violation::new(Judge::Liveness, detail));
        }
        // Where there is nobody else, nobody else can lead.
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
    /// Looks whether a request has no answer after the time of a request, though its member served clients and ran without
    /// standing still.
    ///
    /// # Errors
    /// Which.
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
        // Who is refused at first waits until the member has caught up, and then for its proposal.
        let limit_ns = if matches!(call.ask, Ask::AsGuest(_)) { 2 * limit_ns } else { limit_ns };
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
    /// How long after everything was mended nothing may fail any more; zero where that is not looked at.
    fn calm_after_ns(&self) -> u64 {
        if self.is_far() { CALM_ELECTIONS * self.election_ns } else { 0 }
    }

    /// How long an entry takes where members are far apart and their limits are lowered, at worst to one entry at a time: there and
    /// back, and a sync on both sides. Zero elsewhere: entries travel together, or soon.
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
    /// What stands still until then has not neglected anybody before.
    pub(super) fn excuse_until(&mut self, member: usize, until: u64) {
        if let Some(one) = self.members.get_mut(member) {
            (one.awake_since, one.unheard_since) = (until + SECOND, None);
        }
    }

    /// Looks whether somebody for whom heartbeats and votes wait has used the disk since `before`, which may hang at any call.
    ///
    /// # Errors
    /// Who has.
    pub(super) fn look_at_calls(
        &self,
        member: usize,
        before: Counts,
        who: &str,
    ) -> Result<(), Violation> {
        let after = self.members.get(member).map(|one| one.disk.counts()).unwrap_or_default();
        if after.total <= before.total {
            return Ok(());
        }
        let (calls, reads) = (after.total - before.total, after.reads - before.reads);
        let detail =
            format!("{who} of member {member} waited for {calls} calls of its disk, {reads} reads");
        Err(Violation::new(Judge::Contract, detail))
    }

    /// Clients whose members are far apart must get their answers, once all is well: no request ends with an error of the
    /// cluster, and nobody gives up after a long time.
    ///
    /// # Errors
    /// Who did not.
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

    /// How long a mended world may take to come to itself: longer where a member may lack all that was committed, and gets it
    /// entry by entry.
    pub(super) fn patience_ns(&self, committed: u64) -> u64 {
        LIVENESS_NS + self.healed_least_ns() + committed * self.plan.entry_ns()
    }

    /// From here on answers are counted, and clients ask for half of what is carried at worst: if they asked for more, some of
    /// them would wait in vain, rightly.
    pub(super) fn count_answers(&mut self) {
        let pause_least_ns = 2 * self.sessions.len() as u64 * self.plan.entry_ns();
        for session in &mut self.sessions {
            (session.answers, session.pause_least_ns) = (0, pause_least_ns);
        }
    }

    /// How long a mended world goes on at least.
    pub(super) fn healed_least_ns(&self) -> u64 {
        HEALED_LEAST_NS.max(self.plan.calm_after_ns())
    }
}

impl Session {
    /// Looks whether a request was refused for want of a leader although it still had time: in nobody's log, it can wait.
    ///
    /// # Errors
    /// Which.
    pub(super) fn look_refused(&mut self, plan: &Plan) -> Result<(), Violation> {
        let Some((waited_ns, what)) = self.refusal.take() else { return Ok(()) };
        let limit_ns = 5 * SECOND + 2 * plan.election_ns;
        let least_ns = limit_ns - limit_ns * plan.drift_ppm / 1_000_000;
        if waited_ns >= least_ns {
            return Ok(());
        }
        let detail = format!("client {}: {what}", self.who.client);
        Err(Violation::new(Judge::Contract, detail))
    }

    /// Notes how a request ended, if it was not answered as it should be.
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
            self.refusal = Some((waited_ns, detail.clone()));
        }
        self.failure = Some((call.invoke, detail));
    }
}
