//! The family `prediction`: which member fails within ten minutes, and how often that was right.
//!
//! A member has *failed* when it is silent, damaged or lagging, or when its syncs have taken a
//! second for three ticks. Three predictors are scored alike: the comparison of peers, a plain
//! threshold, and a model that is trained on this cluster's own failures. The model is scored on
//! each failure before it learns from it, and stays in shadow until its F1 is better than the
//! threshold's over at least five failures. Its prior speaks from the first day: a disk that
//! exceeds the threshold while its peers are much faster. No prediction leads to an action.

mod features;
mod model;
mod score;
#[cfg(test)]
mod tests;
mod trace;

use std::collections::{BTreeMap, VecDeque};

use quorate_random::SplitMix64;
use quorate_sorted::SharedSort;
use serde::{Deserialize, Serialize};

pub use self::trace::replay;
use self::{
    features::{FEATURE_NAMES, Features, Windows},
    model::Model,
    score::{Ending, Prediction, Predictor, Tally},
};
use crate::{
    AdviceMode, Family, FamilyContext, FamilyReport, HealthFinding, MemberView, ObservedCluster,
    ReportTable, Series, Severity, Symptom, SymptomKind, codes, observe::duration_text,
};

/// The time span that a prediction covers.
const HORIZON_MS: u64 = 600_000;
/// The interval at which a member's features become a training example.
const EXAMPLE_EVERY_MS: u64 = 10_000;
/// The failures on which the model must have been scored before it may leave the shadow.
const FAILURES_TO_JUDGE: u64 = 5;
/// A member is watched once it has been well for this long: a start is no failure, and one
/// failure counts once.
const WELL_FOR_MS: u64 = 60_000;
/// The scored predictions that are shown; the tallies count all.
const PREDICTIONS_KEPT_MAX: usize = 30;

/// The state that survives a restart.
#[derive(Debug, Default, Deserialize, Serialize)]
struct Learned {
    model: Model,
    tallies: BTreeMap<Predictor, Tally>,
    /// The newest first.
    scored: VecDeque<(Prediction, Ending)>,
}

impl Learned {
    fn score(&mut self, prediction: Prediction, ending: Ending) {
        self.tallies.entry(prediction.predictor).or_default().count(ending);
        self.scored.push_front((prediction, ending));
        self.scored.truncate(PREDICTIONS_KEPT_MAX);
    }

    fn tally(&self, predictor: Predictor) -> Tally {
        self.tallies.get(&predictor).copied().unwrap_or_default()
    }

    fn trusts_model(&self) -> bool {
        let model = self.tally(Predictor::Model);
        let plain = self.tally(Predictor::Threshold);
        model.hits + model.misses >= FAILURES_TO_JUDGE && model.f1() > plain.f1()
    }
}

/// One member under observation.
#[derive(Debug, Default)]
struct Watched {
    windows: Windows,
    well_since_ms: Option<u64>,
    stalled_ticks: u32,
    /// Examples whose label is not known yet, the oldest first.
    unlabelled: VecDeque<(u64, Features)>,
    open: Vec<Prediction>,
}

/// The family.
#[derive(Debug)]
pub struct FailurePrediction {
    learned: Learned,
    watched: BTreeMap<u64, Watched>,
    random: SplitMix64,
    now_ms: u64,
    fit_at_ms: u64,
}

impl FailurePrediction {
    /// An untrained instance. The seed picks the examples that are kept.
    pub fn new(seed: u64) -> Self {
        let learned = Learned::default();
        let watched = BTreeMap::new();
        Self { learned, watched, random: SplitMix64::new(seed), now_ms: 0, fit_at_ms: 0 }
    }

    fn observe(&mut self, now_ms: u64, cluster: &ObservedCluster, symptoms: &[Symptom]) {
        // After a pause, nothing is known of the time between.
        let is_continuous = now_ms < self.now_ms + WELL_FOR_MS;
        self.watched.retain(|id, _| is_continuous && cluster.member(*id).is_some());
        self.now_ms = now_ms;
        for member in &cluster.members {
            self.watch(cluster, symptoms, member);
        }
        if now_ms >= self.fit_at_ms {
            self.learned.model.fit();
            self.fit_at_ms = now_ms + 3_600_000;
        }
    }

    fn watch(&mut self, cluster: &ObservedCluster, symptoms: &[Symptom], member: &MemberView) {
        let Self { learned, random, now_ms, .. } = self;
        let now_ms = *now_ms;
        let watched = self.watched.entry(member.id).or_default();
        let has = |kinds: &[SymptomKind]| {
            symptoms.iter().find(|it| it.member == member.id && kinds.contains(&it.kind))
        };
        watched.windows.add(cluster, member);
        let is_stalled = member.value(Series::FsyncMean) >= 1.0;
        watched.stalled_ticks =
            if is_stalled { watched.stalled_ticks.saturating_add(1) } else { 0 };
        let failure = has(&[SymptomKind::Silent, SymptomKind::Damaged, SymptomKind::Lagging]);
        let failure = failure.map(|it| it.kind.name());
        let is_watched = watched.well_since_ms.is_some_and(|since| now_ms >= since + WELL_FOR_MS);
        let prediction = |predictor, features| {
            let name = format!("{:.64}", cluster.name(member.id));
            Prediction { predictor, name, at_ms: now_ms, features }
        };
        if let Some(failure) = failure.or((watched.stalled_ticks >= 3).then_some("stalled disk")) {
            if is_watched {
                for predictor in Predictor::ALL {
                    match watched.open.iter().find(|it| it.predictor == predictor).cloned() {
                        Some(open) => {
                            let lead_ms = now_ms - open.at_ms;
                            learned.score(open, Ending::Hit { lead_ms });
                        }
                        None => learned.score(prediction(predictor, failure.into()), Ending::Miss),
                    }
                }
                watched
                    .unlabelled
                    .iter()
                    .for_each(|(_, it)| learned.model.learn(*it, true, random));
                learned.model.fit();
            }
            *watched = Watched { stalled_ticks: watched.stalled_ticks, ..Watched::default() };
            return;
        }
        watched.well_since_ms.get_or_insert(now_ms);
        for over in watched.open.extract_if(.., |it| now_ms >= it.at_ms + HORIZON_MS) {
            learned.score(over, Ending::FalseAlarm);
        }
        // Samples taken while a failure is being confirmed have no predictive value.
        if !is_watched || is_stalled || member.vitals.is_none() {
            return;
        }
        let features = watched.windows.features();
        if watched.unlabelled.back().is_none_or(|(at_ms, _)| now_ms >= at_ms + EXAMPLE_EVERY_MS) {
            watched.unlabelled.push_back((now_ms, features));
        }
        while let Some((_, example)) =
            watched.unlabelled.pop_front_if(|it| now_ms >= it.0 + HORIZON_MS)
        {
            learned.model.learn(example, false, random);
        }
        for predictor in Predictor::ALL {
            if watched.open.iter().any(|it| it.predictor == predictor) {
                continue;
            }
            let slow = [SymptomKind::SlowDisk, SymptomKind::SlowLink, SymptomKind::Memory];
            let alarm = match predictor {
                Predictor::Peers => has(&slow).map(|it| it.evidence.clone()),
                Predictor::Threshold => {
                    watched.windows.exceeds_threshold().then(|| leading(&features, &features))
                }
                Predictor::Model => (learned.model.score(&features) >= Some(0.5))
                    .then(|| leading(&features, &learned.model.contributions(&features)))
                    .or_else(|| watched.windows.degraded_disk()),
            };
            watched.open.extend(alarm.map(|features| prediction(predictor, features)));
        }
    }

    fn row(&self, prediction: &Prediction, ending: Option<Ending>) -> Vec<String> {
        let seconds = |millis: u64| duration_text((millis / 1000) as f64);
        let ending = match ending {
            None => "open".to_owned(),
            Some(Ending::Hit { lead_ms }) => format!("hit, {} ahead", seconds(lead_ms)),
            Some(Ending::Miss) => "miss".to_owned(),
            Some(Ending::FalseAlarm) => "false alarm".to_owned(),
        };
        let Prediction { predictor, name, at_ms, features } = prediction.clone();
        let when = format!("{} ago", seconds(self.now_ms.saturating_sub(at_ms)));
        vec![when, name, predictor.name().to_owned(), ending, features]
    }
}

/// The three features with the most weight, as ratios.
fn leading(features: &Features, weight: &Features) -> String {
    let mut all: Vec<_> = FEATURE_NAMES.iter().zip(features).zip(weight).collect();
    all.shared_sort_by(|one, other| other.1.total_cmp(one.1));
    let named = all.iter().take(3).map(|((name, value), _)| format!("{name} x{:.1}", value.exp()));
    named.collect::<Vec<_>>().join(", ")
}

impl Family for FailurePrediction {
    fn name(&self) -> &'static str {
        "prediction"
    }

    fn default_mode(&self) -> AdviceMode {
        AdviceMode::Advise
    }

    fn tick(&mut self, cx: &mut FamilyContext<'_>) {
        self.observe(cx.now_ms, cx.cluster, cx.symptoms);
    }

    fn report(&self, _: &ObservedCluster) -> FamilyReport {
        let learned = &self.learned;
        let trusts_model = self.learned.trusts_model();
        let open = self.watched.values().flat_map(|watched| &watched.open);
        // The doctor already reports the symptoms.
        let speaks = |it: &&Watched| trusts_model || it.windows.degraded_disk().is_some();
        let warnings = self.watched.values().filter(speaks).flat_map(|watched| &watched.open);
        let warnings = warnings.filter(|it| it.predictor == Predictor::Model);
        let findings = warnings.map(|it| HealthFinding {
            code: codes::FAILURE_PREDICTED.name.to_owned(),
            severity: Severity::Warning,
            what: format!(
                "The model expects {} to fail within ten minutes: {}.",
                it.name, it.features
            ),
            remedy: "Move the leader and the clients away from it, and look at its machine.".into(),
        });
        let scored = learned.scored.iter().map(|(it, ending)| self.row(it, Some(*ending)));
        let rows = open.clone().map(|it| self.row(it, None)).chain(scored).collect();
        let columns = ["made", "member", "predictor", "outcome", "features"];
        let (failing, healthy) = learned.model.examples();
        let model = if trusts_model { "has beaten" } else { "is in shadow until it beats" };
        FamilyReport {
            state: format!(
                "open predictions: {}; the trained model {model} the threshold",
                open.count()
            ),
            evidence: vec![(
                "examples".into(),
                format!("{failing} before failures, {healthy} healthy"),
            )],
            record: Predictor::ALL.map(|it| (it.name().into(), learned.tally(it).text())).into(),
            tables: vec![ReportTable::new("Predictions", &columns, rows)],
            findings: findings.collect(),
        }
    }

    fn save(&self) -> Vec<u8> {
        postcard::to_vec(&self.learned).unwrap_or_default()
    }

    fn restore(&mut self, saved: &[u8]) {
        self.learned = postcard::from_bytes(saved).unwrap_or_default();
    }
}
