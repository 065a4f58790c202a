//! One recovery: its steps, the wait for their effect, and the roll-back if there is none.

use std::collections::VecDeque;

use super::{
    log::{Record, Stage},
    remedy::{Remedy, Steps},
};
use crate::{ClusterAction, FamilyContext, ObservedCluster, Series, Symptom, SymptomKind};

/// The time for which a step's guard may refuse: the previous step takes a moment to show.
const STEP_WAIT_MS: u64 = 10_000;
/// After a pause of this length the steps that are left are dropped: their reason may be gone.
const PAUSE_MS: u64 = 10_000;
/// The time in which a remedy must help after its last step.
const SETTLE_MS: u64 = 30_000;
/// The time in which a rebuilt member must become a voter.
const REBUILD_MS: u64 = 1_800_000;
/// The time that a symptom takes to show on a rebuilt member.
const RELAPSE_MS: u64 = 12_000;
/// A member's writes count as unavailable from this mean latency on, in seconds.
const SLOW_WRITE: f64 = 0.1;
/// The ticks over which harm is averaged.
const HARM_TICKS: usize = 5;

/// The share of requests that failed or were slow, in each of the last ticks, the newest first.
#[derive(Debug, Default)]
pub(super) struct Harm(VecDeque<f64>);

impl Harm {
    pub(super) fn note(&mut self, cluster: &ObservedCluster) {
        let mut bad = 0.0;
        let mut all = 0.0;
        for member in &cluster.members {
            let rate = |series| member.value(series).max(0.0);
            let is_slow = member.value(Series::WriteMean) >= SLOW_WRITE;
            bad += rate(Series::Errors) + if is_slow { rate(Series::Writes) } else { 0.0 };
            all += rate(Series::Errors) + rate(Series::Writes) + rate(Series::Reads);
        }
        self.0.push_front(if cluster.leader.is_none() { 1.0 } else { (bad / all).max(0.0) });
        self.0.truncate(HARM_TICKS);
    }

    pub(super) fn recent(&self) -> f64 {
        self.0.iter().sum::<f64>() / self.0.len().max(1) as f64
    }
}

#[derive(Debug)]
pub(super) struct Run {
    pub(super) id: u64,
    /// The outcome of the running step.
    pub(super) outcome: Option<Result<(), String>>,
    todo: VecDeque<ClusterAction>,
    back: Option<ClusterAction>,
    is_waiting: bool,
    has_changed: bool,
    /// When the last step ended.
    since_ms: u64,
    /// When it last went on.
    advanced_ms: u64,
    /// Set while the roll-back runs.
    verdict: Option<Stage>,
    harm_before: f64,
    voters_before: usize,
    /// Since when a rebuilt member votes again.
    rebuilt_ms: Option<u64>,
}

impl Run {
    pub(super) fn new(cx: &FamilyContext<'_>, id: u64, steps: Steps, harm_before: f64) -> Self {
        Self {
            id,
            outcome: None,
            todo: steps.forward.into(),
            back: steps.back,
            is_waiting: false,
            has_changed: false,
            since_ms: cx.now_ms,
            advanced_ms: cx.now_ms,
            verdict: None,
            harm_before,
            voters_before: cx.cluster.voters().count(),
            rebuilt_ms: None,
        }
    }

    /// Advances by one tick. Returns false when the recovery is over.
    pub(super) fn advance(
        &mut self,
        cx: &mut FamilyContext<'_>,
        record: &mut Record,
        harm: &Harm,
    ) -> bool {
        let now_ms = cx.now_ms;
        let took = now_ms.saturating_sub(record.began_ms) as f32 / 1000.0;
        let share = harm.0.front().copied().unwrap_or(0.0) as f32;
        record.cost_seconds += share * (took - record.took_seconds);
        record.took_seconds = took;
        if let Some(outcome) = self.outcome.take() {
            (self.is_waiting, self.since_ms) = (false, now_ms);
            self.has_changed |= outcome.is_ok();
            if let Err(why) = outcome {
                self.give_up(now_ms, record, Stage::Failed, &format!("failed: {why}"));
            }
        }
        let paused_ms = now_ms.saturating_sub(std::mem::replace(&mut self.advanced_ms, now_ms));
        if paused_ms >= PAUSE_MS && self.verdict.is_none() && !self.todo.is_empty() {
            // A step that is still under way may take effect.
            self.has_changed |= self.is_waiting;
            self.give_up(now_ms, record, Stage::Failed, "it was interrupted");
        }
        if self.is_waiting {
            return true;
        }
        if let Some(&step) = self.todo.front() {
            match cx.take_step(step) {
                Ok(()) => {
                    let prefix = if self.verdict.is_some() { "roll back: " } else { "" };
                    record.note(now_ms, &format!("{prefix}{}", step.describe(cx.cluster)));
                    self.todo.pop_front();
                    self.is_waiting = true;
                }
                Err(why) if now_ms >= self.since_ms + STEP_WAIT_MS => {
                    self.give_up(now_ms, record, Stage::Failed, &format!("refused: {why}"));
                }
                Err(_) => {}
            }
            return true;
        }
        if let Some(verdict) = self.verdict {
            record.stage = verdict;
            return false;
        }
        let Some(has_helped) = self.judge(cx, record, harm) else { return true };
        let before = self.harm_before * 100.0;
        let after = harm.recent() * 100.0;
        let figures = format!("failed or slow requests: {before:.0} % before, {after:.0} % after");
        if has_helped {
            record.note(now_ms, &figures);
            record.stage = Stage::Helped;
        } else {
            self.give_up(now_ms, record, Stage::NoHelp, &figures);
        }
        !has_helped
    }

    /// Drops the steps that are left, and undoes those that were done.
    fn give_up(&mut self, now_ms: u64, record: &mut Record, verdict: Stage, why: &str) {
        record.note(now_ms, why);
        self.verdict.get_or_insert(verdict);
        self.todo = self.back.take().filter(|_| self.has_changed).into_iter().collect();
        self.since_ms = now_ms;
    }

    /// Whether the remedy has helped; `None` if that is not known yet.
    fn judge(&mut self, cx: &FamilyContext<'_>, record: &Record, harm: &Harm) -> Option<bool> {
        let waited_ms = cx.now_ms.saturating_sub(self.since_ms);
        let is_same = |it: &Symptom| {
            let is_there = it.member == record.member || record.name_is(cx, it);
            it.kind == record.kind && (is_there || it.kind == SymptomKind::Overload)
        };
        let is_gone = !cx.symptoms.iter().any(is_same);
        let has_settled = waited_ms > 1000 * HARM_TICKS as u64;
        let is_relieved = has_settled && harm.recent() <= (0.6 * self.harm_before).max(0.01);
        let has_helped = match record.remedy {
            // An overload is the leader's symptom, so it vanishes for a while with any move.
            Remedy::MoveLeader if record.kind == SymptomKind::Overload => {
                is_gone && waited_ms >= RELAPSE_MS + 8000
            }
            Remedy::MoveLeader | Remedy::Demote => is_gone || is_relieved,
            Remedy::Throttle => is_gone,
            Remedy::Replace => true,
            Remedy::Rebuild => {
                let is_new = cx.cluster.member(record.member).is_none();
                if !is_new || cx.cluster.voters().count() < self.voters_before {
                    let patience_ms = if is_new { REBUILD_MS } else { 2 * SETTLE_MS };
                    return (waited_ms >= patience_ms).then_some(false);
                }
                let since_ms = *self.rebuilt_ms.get_or_insert(cx.now_ms);
                return (cx.now_ms >= since_ms + RELAPSE_MS).then_some(is_gone);
            }
        };
        (has_helped || waited_ms >= SETTLE_MS).then_some(has_helped)
    }
}
