//! The family `tuning`: runs an experiment on the leader, and keeps its winner.
//!
//! Commands: `start OBJECTIVE BUDGET BLOCK` with times in seconds, `poll [ID]`, `stop [ID]` and
//! `reset`. With an id, a command is refused unless that run is this member's latest. A run ends
//! when it is not polled, or when its member stops leading. Followers take the leader's trial
//! setting from its shared data, and share the latencies of their own clients' writes.
//!
//! A winner is kept by every member, across restarts; the newest decision spreads. The leader drops
//! it when writes stay slower than the baseline was.

use std::collections::BTreeMap;

use crate::{
    Advice, AdviceMode, Family, FamilyContext, FamilyReport, LatencyBuckets, ObservedCluster,
};
use quorate_random::SplitMix64;
use serde::{Deserialize, Serialize};

use super::{KnobSetting, TuningExperiment, TuningObjective, TuningPlan};

/// A run ends after this long without a poll.
const POLL_PATIENCE_MS: u64 = 10_000;
/// A knob reverts this long after the last tick that advised it.
const ADVICE_MS: u64 = 5_000;
/// A kept setting is dropped after this many minutes in a row with a p99 above the baseline's.
const SLOW_MINUTES: u32 = 3;
/// By this factor.
const SLOW_FACTOR: f64 = 1.25;

/// The newest decision about the setting between runs.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct KeptSetting {
    /// Orders the decisions of all members.
    stamp_ms: u64,
    setting: KnobSetting,
    baseline_p99: f64,
}

#[derive(Debug, Serialize, Deserialize)]
struct TuningShare {
    at_ms: u64,
    trial: Option<KnobSetting>,
    kept: KeptSetting,
    writes: Vec<(f32, u32)>,
}

/// Tuning on one member.
#[derive(Debug, Default)]
pub struct TuningFamily {
    run: Option<TuningExperiment>,
    /// The id of the latest run. It is neither stored nor shared, since a run ends with its leader.
    run_id: u32,
    polled_ms: u64,
    kept: KeptSetting,
    /// The reason why this member dropped the kept setting.
    dropped: Option<String>,
    /// The setting that the leader tries, if that is another member.
    followed: Option<KnobSetting>,
    /// The tick at which this member last measured, and its own writes then.
    own: (u64, LatencyBuckets),
    /// The tick of each member that was seen at the last tick, and at the one before.
    seen_ms: BTreeMap<u64, [u64; 2]>,
    /// The writes of the present minute, and its seconds so far.
    minute: (LatencyBuckets, u32),
    slow_minutes: u32,
}

impl TuningFamily {
    /// The refusal of a poll whose run is gone. It is part of the protocol: see
    /// `quorate_etcd_client::cause::is_tuning_reverted`.
    pub const REVERTED: &str = "the run is reverted: it was reset, or the leader has changed";
    /// The name of the evidence that holds a run's id.
    pub const RUN_ID: &str = "run id";

    fn run_id(&self) -> Option<String> {
        self.run.as_ref().map(|_| format!("{:08x}", self.run_id))
    }

    fn running(&self) -> Option<&TuningExperiment> {
        self.run.as_ref().filter(|run| !run.is_over())
    }

    fn stop(&mut self, why: &str) {
        if let Some(run) = &mut self.run {
            run.end(format!("stopped and reverted: {why}"));
        }
    }

    fn keep(&mut self, now_ms: u64, setting: KnobSetting, baseline_p99: f64) {
        let stamp_ms = now_ms.max(self.kept.stamp_ms.saturating_add(1));
        self.kept = KeptSetting { stamp_ms, setting, baseline_p99 };
        (self.slow_minutes, self.dropped) = (0, None);
    }

    /// Reads the other members' shared data. Returns all members' writes of the last second.
    fn listen(&mut self, cx: &FamilyContext<'_>) -> LatencyBuckets {
        let mut writes = cx.cluster.write_latency.clone();
        let seen_ms = std::mem::take(&mut self.seen_ms);
        self.followed = None;
        for id in cx.cluster.members.iter().map(|it| it.id).filter(|id| *id != cx.cluster.me) {
            let share = cx.shared(id).and_then(|bytes| postcard::from_bytes(bytes).ok());
            let Some(TuningShare { at_ms, trial, kept, writes: theirs }) = share else { continue };
            if kept.stamp_ms > self.kept.stamp_ms {
                (self.kept, self.dropped) = (kept, None);
            }
            if cx.cluster.leader == Some(id) {
                self.followed = trial;
            }
            // When two members tick at nearly the same time, one second is often seen twice and
            // the next never. So a second counts twice, but no more, since its member may hang.
            let [last_ms, before_ms] = seen_ms.get(&id).copied().unwrap_or_default();
            self.seen_ms.insert(id, [at_ms, last_ms]);
            if before_ms != at_ms {
                writes.add(theirs.into_iter().map(|(bound, count)| (bound.into(), count.into())));
            }
        }
        writes
    }

    fn guard(&mut self, now_ms: u64, writes: &LatencyBuckets) {
        self.minute.0.merge(writes);
        self.minute.1 += 1;
        if self.minute.1 < 60 {
            return;
        }
        let (writes, _) = std::mem::take(&mut self.minute);
        let p99 = writes.quantile(0.99);
        let bar = self.kept.baseline_p99;
        let counts = writes.count() >= TuningObjective::P99.writes_least();
        self.slow_minutes =
            if counts && p99 > SLOW_FACTOR * bar { self.slow_minutes + 1 } else { 0 };
        if self.slow_minutes >= SLOW_MINUTES {
            let setting = self.kept.setting;
            let p99_ms = p99 * 1e3;
            let bar_ms = bar * 1e3;
            self.keep(now_ms, KnobSetting::default(), 0.0);
            self.dropped = Some(format!(
                "reverted {setting}: p99 rose to {p99_ms:.1} ms, and was {bar_ms:.1} ms without it"
            ));
        }
    }

    fn advise(&self, cx: &mut FamilyContext<'_>) {
        let trial = self.running().map(TuningExperiment::setting).or(self.followed);
        let evidence = if trial.is_some() { "a trial of a run" } else { "the winner of a run" };
        for (knob, value) in trial.unwrap_or(self.kept.setting).values() {
            let Some(value) = value else {
                cx.withdraw(knob);
                continue;
            };
            let expires_ms = cx.now_ms + ADVICE_MS;
            let evidence = evidence.to_owned();
            cx.advise(Advice { knob, value, expires_ms, evidence });
        }
    }

    fn start(&mut self, cx: &FamilyContext<'_>, terms: [&str; 3]) -> Result<(), String> {
        let [objective, budget, block] = terms;
        let seconds = |text: &str| text.parse().map_err(|_| format!("{text:?} is not a number"));
        let plan = TuningPlan::new(objective, seconds(budget)?, seconds(block)?)?;
        if cx.mode != AdviceMode::Act {
            return Err("tuning may not act: `quorate ctl advice mode tuning act`".to_owned());
        }
        if !cx.cluster.leads() {
            return Err("this member does not lead: try again when there is a leader".to_owned());
        }
        if self.running().is_some() {
            return Err("a run is under way: `quorate ctl tune reset` ends it".to_owned());
        }
        // The id before tells apart two runs that begin in the same millisecond.
        let seed = cx.now_ms ^ cx.cluster.me ^ (u64::from(self.run_id) << 32);
        self.run_id = SplitMix64::new(seed).draw() as u32;
        self.run = Some(TuningExperiment::new(plan, cx.now_ms));
        self.dropped = None;
        Ok(())
    }
}

impl Family for TuningFamily {
    fn name(&self) -> &'static str {
        "tuning"
    }

    /// It changes nothing before an operator starts a run.
    fn default_mode(&self) -> AdviceMode {
        AdviceMode::Act
    }

    fn tick(&mut self, cx: &mut FamilyContext<'_>) {
        let now_ms = cx.now_ms;
        let writes = self.listen(cx);
        self.own = (now_ms, cx.cluster.write_latency.clone());
        let is_guarded = cx.mode == AdviceMode::Act && cx.cluster.leads();
        if !is_guarded {
            self.stop("the leader or the mode has changed");
        } else if now_ms.saturating_sub(self.polled_ms) > POLL_PATIENCE_MS {
            self.stop("the command has stopped polling");
        }
        if let Some(run) = self.run.as_mut().filter(|run| !run.is_over()) {
            run.second(&writes);
            if let Some(winner) = run.result() {
                let baseline_p99 = run.baseline_p99();
                self.keep(now_ms, winner, baseline_p99);
            }
        } else if is_guarded && self.kept.setting != KnobSetting::default() {
            self.guard(now_ms, &writes);
        }
        self.advise(cx);
    }

    fn report(&self, _: &ObservedCluster) -> FamilyReport {
        let idle = || match self.followed {
            Some(_) => "following the leader's run".to_owned(),
            None => "idle: `quorate ctl tune run` begins a run".to_owned(),
        };
        let state = self.dropped.clone().or(self.run.as_ref().map(TuningExperiment::state));
        let phase = match &self.run {
            None => "none",
            Some(run) if !run.is_over() => "under way",
            Some(run) if run.result().is_some() => "finished",
            Some(_) => "failed",
        };
        let tables = self.run.iter().map(TuningExperiment::table);
        let mut evidence = vec![
            ("run".to_owned(), phase.to_owned()),
            ("kept".to_owned(), self.kept.setting.to_string()),
        ];
        evidence.extend(self.run_id().map(|id| (Self::RUN_ID.to_owned(), id)));
        FamilyReport {
            state: state.unwrap_or_else(idle),
            evidence,
            record: self.run.as_ref().map_or_default(TuningExperiment::record),
            tables: tables.filter(|table| !table.rows.is_empty()).collect(),
            findings: Vec::new(),
        }
    }

    fn command(
        &mut self,
        cx: &mut FamilyContext<'_>,
        words: &[String],
    ) -> Result<FamilyReport, String> {
        match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["start", objective, budget, block] => self.start(cx, [objective, budget, block])?,
            ["poll"] if self.run.is_none() => return Err(Self::REVERTED.to_owned()),
            ["poll" | "stop", id] if self.run_id().as_deref() != Some(id) => {
                return Err(Self::REVERTED.to_owned());
            }
            ["poll"] | ["poll", _] => {}
            ["stop"] | ["stop", _] => self.stop("an operator asked"),
            ["reset"] => {
                self.run = None;
                self.keep(cx.now_ms, KnobSetting::default(), 0.0);
            }
            _ => return Err("the commands of tuning are start, poll, stop and reset".to_owned()),
        }
        self.polled_ms = cx.now_ms;
        self.advise(cx);
        Ok(self.report(cx.cluster))
    }

    fn share(&self, _: u64) -> Vec<u8> {
        let trial = self.running().map(TuningExperiment::setting);
        let is_watched = self.followed.is_some() || self.kept.setting != KnobSetting::default();
        if trial.is_none() && !is_watched && self.kept.stamp_ms == 0 {
            return Vec::new();
        }
        let writes = self.own.1.0.iter().filter(|_| is_watched);
        let writes = writes.map(|(bound, count)| (*bound as f32, *count as u32)).collect();
        let share = TuningShare { at_ms: self.own.0, trial, kept: self.kept, writes };
        postcard::to_vec(&share).unwrap_or_default()
    }

    fn save(&self) -> Vec<u8> {
        postcard::to_vec(&self.kept).unwrap_or_default()
    }

    fn restore(&mut self, saved: &[u8]) {
        self.kept = postcard::from_bytes(saved).unwrap_or_default();
    }
}
