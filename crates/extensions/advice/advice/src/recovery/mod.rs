//! The family `recovery`: from a symptom to a remedy, and a record of how that went.
//!
//! The leader takes the most pressing symptom, and of the remedies whose preconditions hold the one
//! with the best record. It runs that at once if it is automatic, and otherwise proposes it and
//! waits for approval. One recovery runs at a time. Members share the log, so the record and the
//! proposals outlast a leader.
//!
//! | File | Topic |
//! |---|---|
//! | `remedy` | the remedies, their preconditions, steps and roll-backs |
//! | `choice` | their ranking |
//! | `run` | one recovery from its first step to its verdict |
//! | `log` | the records |
//! | `commands` | `ctl recovery`, and the report |

mod choice;
mod commands;
mod log;
mod remedy;
mod run;
#[cfg(test)]
mod tests;

pub use choice::RecoveryPolicy;
pub use remedy::AutomaticRemedies;

use self::{
    choice::Candidate,
    log::{Record, RecoveryLog, Stage},
    remedy::Remedy,
    run::{Harm, Run},
};
use crate::{
    AdviceMode, ClusterAction, Family, FamilyContext, FamilyReport, ObservedCluster, Symptom,
    SymptomKind,
};

/// The most recoveries that begin within an hour without approval.
const RECOVERIES_PER_HOUR_MAX: usize = 12;
/// The time for which a member must be silent before recovery acts. A restart takes less.
const SILENT_FOR_MS: u64 = 120_000;
/// The time for which a demoted member must be healthy before it is promoted again.
const WELL_FOR_MS: u64 = 60_000;

/// The family.
#[derive(Debug, Default)]
pub struct RecoveryManager {
    automatic: AutomaticRemedies,
    policy: RecoveryPolicy,
    log: RecoveryLog,
    run: Option<Run>,
    harm: Harm,
    /// The record whose demoted member is well again, and since when.
    well: Option<(u64, u64)>,
}

impl RecoveryManager {
    /// One with an empty log.
    pub fn new(automatic: AutomaticRemedies) -> Self {
        Self { automatic, ..Self::default() }
    }

    /// The same with another way to choose, as a baseline.
    #[must_use]
    pub fn with_policy(self, policy: RecoveryPolicy) -> Self {
        Self { policy, ..self }
    }

    fn candidates(&self, cx: &FamilyContext<'_>, symptom: &Symptom) -> Vec<Candidate> {
        choice::rank(cx, symptom, &self.log, self.policy)
    }

    /// The best possible remedy, and whether it runs without approval. An automatic one goes first.
    fn pick<'c>(
        &self,
        cx: &FamilyContext<'_>,
        symptom: &Symptom,
        candidates: &'c [Candidate],
    ) -> Option<(&'c Candidate, bool)> {
        let mut possible = candidates.iter().filter(|it| it.plan.is_ok());
        let may_act = cx.mode == AdviceMode::Act
            && self.log.begun_since(cx.now_ms.saturating_sub(3_600_000)) < RECOVERIES_PER_HOUR_MAX;
        let automatic =
            possible.clone().find(|it| may_act && self.automatic.allows(symptom.kind, it.remedy));
        automatic.map(|it| (it, true)).or_else(|| possible.next().map(|it| (it, false)))
    }

    /// The leader's work while no recovery runs.
    fn decide(&mut self, cx: &mut FamilyContext<'_>) {
        let mut standing = Vec::new();
        for symptom in cx.symptoms {
            let lasted_ms = cx.now_ms.saturating_sub(symptom.since_ms);
            if symptom.kind == SymptomKind::Silent && lasted_ms < SILENT_FOR_MS {
                continue;
            }
            let candidates = self.candidates(cx, symptom);
            let Some((best, is_automatic)) = self.pick(cx, symptom, &candidates) else { continue };
            if !is_automatic {
                standing.push(self.log.propose(cx, symptom, best, &candidates));
            } else if cx.obstacle().is_none() {
                let id = self.log.propose(cx, symptom, best, &candidates);
                return self.begin(cx, id, best, "automatic");
            }
        }
        self.log.withdraw_others(cx.now_ms, &standing);
        self.give_vote_back(cx);
    }

    fn begin(&mut self, cx: &mut FamilyContext<'_>, id: u64, chosen: &Candidate, authority: &str) {
        let (Some(record), Ok(plan)) = (self.log.change(cx.now_ms, id), &chosen.plan) else {
            return;
        };
        (record.remedy, record.began_ms) = (chosen.remedy, cx.now_ms);
        (record.stage, record.owner) = (Stage::Running, cx.cluster.me);
        record.is_demoted = chosen.remedy == Remedy::Demote;
        record.note(cx.now_ms, authority);
        let mut run = Run::new(cx, id, plan.clone(), self.harm.recent());
        if run.advance(cx, record, &self.harm) {
            self.run = Some(run);
        }
    }

    /// Rolls a demotion back once its member is well.
    fn give_vote_back(&mut self, cx: &mut FamilyContext<'_>) {
        let demoted: Vec<_> = self.log.demoted().map(|it| (it.id, it.member)).collect();
        let mut well = None;
        for (id, member) in demoted {
            let promote = ClusterAction::Promote { member };
            if cx.cluster.member(member).is_none_or(|it| it.is_voter) {
                if let Some(record) = self.log.change(cx.now_ms, id) {
                    record.is_demoted = false;
                    record.note(cx.now_ms, "it is no learner any more");
                }
            } else if well.is_none() && cx.check(&promote).is_ok() {
                let since_ms = self.well.filter(|it| it.0 == id).map_or(cx.now_ms, |it| it.1);
                well = Some((id, since_ms));
                if cx.now_ms >= since_ms + WELL_FOR_MS && cx.obstacle().is_none() {
                    // After a refusal it is tried again at the next tick.
                    let _ = cx.take_step(promote);
                }
            }
        }
        self.well = well;
    }
}

impl Family for RecoveryManager {
    fn name(&self) -> &'static str {
        "recovery"
    }

    fn default_mode(&self) -> AdviceMode {
        AdviceMode::Act
    }

    fn tick(&mut self, cx: &mut FamilyContext<'_>) {
        self.harm.note(cx.cluster);
        for member in cx.cluster.members.iter().filter(|it| it.id != cx.cluster.me) {
            self.log.merge(cx.now_ms, cx.shared(member.id).unwrap_or_default());
        }
        if let Some(mut run) = self.run.take() {
            let record = self.log.change(cx.now_ms, run.id).filter(|it| it.stage == Stage::Running);
            if record.is_some_and(|record| run.advance(cx, record, &self.harm)) {
                self.run = Some(run);
            }
        } else if cx.cluster.leads() && !self.log.runs_elsewhere(cx.now_ms) {
            self.decide(cx);
        }
    }

    fn report(&self, _: &ObservedCluster) -> FamilyReport {
        commands::report(self)
    }

    fn command(
        &mut self,
        cx: &mut FamilyContext<'_>,
        words: &[String],
    ) -> Result<FamilyReport, String> {
        commands::run(self, cx, words)
    }

    fn finished(&mut self, _: u64, _: &ClusterAction, outcome: &Result<(), String>) {
        if let Some(run) = &mut self.run {
            run.outcome = Some(outcome.clone());
        }
    }

    fn demoted(&self) -> Vec<u64> {
        self.log.demoted().map(|record: &Record| record.member).collect()
    }

    fn share(&self, now_ms: u64) -> Vec<u8> {
        self.log.news(now_ms)
    }

    fn save(&self) -> Vec<u8> {
        self.log.encode()
    }

    fn restore(&mut self, saved: &[u8]) {
        self.log.merge(0, saved);
    }
}
