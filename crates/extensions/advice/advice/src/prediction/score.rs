//! The predictors, their predictions, and how those turned out.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(super) enum Predictor {
    /// A symptom of slow failure, from the comparison of peers.
    Peers,
    Threshold,
    Model,
}

impl Predictor {
    pub(super) const ALL: [Self; 3] = [Self::Peers, Self::Threshold, Self::Model];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Peers => "peers",
            Self::Threshold => "threshold",
            Self::Model => "model",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Ending {
    Hit { lead_ms: u64 },
    Miss,
    FalseAlarm,
}

/// That a member fails within the horizon; or, for a miss, that one did.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Prediction {
    pub(super) predictor: Predictor,
    pub(super) name: String,
    pub(super) at_ms: u64,
    pub(super) features: String,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(super) struct Tally {
    pub(super) hits: u64,
    pub(super) misses: u64,
    pub(super) false_alarms: u64,
    lead_ms: u64,
}

impl Tally {
    pub(super) fn count(&mut self, ending: Ending) {
        match ending {
            Ending::Hit { lead_ms } => {
                self.hits += 1;
                self.lead_ms += lead_ms;
            }
            Ending::Miss => self.misses += 1,
            Ending::FalseAlarm => self.false_alarms += 1,
        }
    }

    /// The harmonic mean of precision and recall.
    pub(super) fn f1(self) -> f64 {
        (2 * self.hits) as f64 / (2 * self.hits + self.misses + self.false_alarms).max(1) as f64
    }

    pub(super) fn text(self) -> String {
        let Self { hits, misses, false_alarms, lead_ms } = self;
        let lead = crate::observe::duration_text(lead_ms as f64 / 1000.0 / hits as f64);
        let f1 = self.f1();
        format!(
            "hits {hits}, misses {misses}, false alarms {false_alarms}, F1 {f1:.2}, mean lead time {lead}"
        )
    }
}
