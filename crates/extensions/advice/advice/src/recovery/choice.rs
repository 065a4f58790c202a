//! Ranks the remedies for a symptom by their record.
//!
//! Remedies are tried one after another until one helps, and the expected harm of such a search is
//! least in the order of cost over chance of success. Both are estimated from the latest attempts
//! for the same symptom, on a leader or on a follower, plus one fictitious attempt that puts them
//! in the playbook's order. That attempt is optimistic, so a remedy that keeps failing gives way to
//! one that was never tried. There is no randomness: `dry-run` shows the actual choice.

use quorate_sorted::SharedSort;

use super::{
    log::{RecoveryLog, Stage},
    remedy::{Remedy, Steps},
};
use crate::{FamilyContext, Symptom};

/// The number of recent attempts that are considered.
const ATTEMPTS_COUNTED: usize = 20;
/// The cost of one second of recovery even if no request is affected, in seconds of unavailability.
const TIME_WEIGHT: f64 = 0.1;

/// The policy for choosing a remedy. The playbooks are baselines for measurements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecoveryPolicy {
    /// By the record.
    #[default]
    Record,
    /// The playbook's first possible remedy, and the next one if that has not helped.
    Escalating,
    /// The playbook's first possible remedy, again and again.
    Static,
}

/// A remedy with its current assessment.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) remedy: Remedy,
    pub(super) tried: usize,
    pub(super) helped: usize,
    /// Cost over chance; less is better.
    pub(super) score: f64,
    /// The steps, or the precondition that fails.
    pub(super) plan: Result<Steps, String>,
}

impl Candidate {
    pub(super) fn text(&self) -> String {
        let Self { tried, helped, score, .. } = self;
        match &self.plan {
            Ok(_) => format!("helped {helped} of {tried} times; score {score:.1}"),
            Err(why) => format!("not possible: {why}"),
        }
    }
}

/// All remedies for the symptom, the best first.
pub(super) fn rank(
    cx: &FamilyContext<'_>,
    symptom: &Symptom,
    log: &RecoveryLog,
    policy: RecoveryPolicy,
) -> Vec<Candidate> {
    let leads = cx.cluster.leader == Some(symptom.member);
    let demoted: Vec<_> = log.demoted().map(|record| record.member).collect();
    let candidate = |(place, &remedy): (usize, &Remedy)| {
        let attempts = log.attempts().filter(|it| (it.kind, it.remedy) == (symptom.kind, remedy));
        let alike = attempts.clone().filter(|it| it.led == leads).take(ATTEMPTS_COUNTED);
        let mut tried = 0;
        let mut helped = 0;
        let mut cost = 10.0 + 2.0 * place as f64;
        for record in alike {
            tried += 1;
            helped += usize::from(record.stage == Stage::Helped);
            cost += f64::from(record.cost_seconds) + TIME_WEIGHT * f64::from(record.took_seconds);
        }
        let mut on_member =
            attempts.filter(|it| it.member == symptom.member || it.name_is(cx, symptom));
        let rests = on_member.next().is_some_and(|last| {
            let pause_ms = match last.stage {
                Stage::NoHelp => 600_000,
                Stage::Failed => 120_000,
                Stage::Proposed | Stage::Running | Stage::Helped | Stage::Withdrawn => 0,
            };
            cx.now_ms.abs_diff(last.began_ms) < pause_ms
        });
        let plan = if rests && policy != RecoveryPolicy::Static {
            Err("it was just tried, without success".to_owned())
        } else {
            remedy.plan(cx, symptom, &demoted)
        };
        Candidate { remedy, tried, helped, score: cost / (helped as f64 + 0.75), plan }
    };
    let mut ranked: Vec<_> =
        Remedy::playbook(symptom.kind).iter().enumerate().map(candidate).collect();
    if policy == RecoveryPolicy::Record {
        ranked.shared_sort_by(|one, other| one.score.total_cmp(&other.score));
    }
    ranked
}
