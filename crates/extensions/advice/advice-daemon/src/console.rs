//! The console's Advice page, and the samples older than its hour, which the adviser keeps on disk.

#![allow(clippy::cast_precision_loss, reason = "ages become points of plots")]

use std::sync::Arc;

use quorate_advice::{Resolution, Series, SeriesHistory};
use quorate_advice_runner::MemberAdviser;
use quorate_console::{AdviceView, rounded};
use quorate_duties::HealthFinding;
use serde_json::{Value, json};

/// The approximate number of points in a plot.
const POINTS: u64 = 720;

/// The view of a member's adviser.
#[derive(Debug)]
pub(crate) struct AdvicePage(pub(crate) Arc<MemberAdviser>);

impl AdviceView for AdvicePage {
    fn status(&self, findings: Vec<HealthFinding>) -> Result<Value, String> {
        let mut status = self.0.status()?;
        status.findings = findings;
        Ok(json!(status))
    }

    fn prepend_history(&self, samples: &mut Value, seconds: u64) {
        self.0.with_history(|now_ms, history| prepend(samples, history, now_ms, seconds));
    }
}

/// Prepends the archived samples of the last `seconds` to the recent ones in `samples`. Figures
/// that are not archived, and times when the member was down, become gaps.
fn prepend(samples: &mut Value, history: &SeriesHistory, now_ms: u64, seconds: u64) {
    let Some(columns) = samples.as_object_mut() else { return };
    let oldest = columns.get("ages").and_then(|ages| ages.get(0)?.as_f64()).unwrap_or(0.0);
    let reaches = |it: &Resolution| it.millis() * it.steps() / 1000 >= seconds;
    let resolution = Resolution::ALL.into_iter().find(reaches).unwrap_or(Resolution::Minutes10);
    let step_ms = resolution.millis();
    let steps = (seconds.saturating_mul(1000) / step_ms).min(resolution.steps());
    let from_ms = now_ms.saturating_sub(steps * step_ms) / step_ms * step_ms;
    let merged = steps.div_ceil(POINTS).max(1);
    let ends = (1..=steps / merged).map(|point| from_ms + point * merged * step_ms);
    let ages = ends.map(|end_ms| now_ms.saturating_sub(end_ms) as f64 / 1000.0);
    let ages: Vec<_> = ages.take_while(|age| *age > oldest + 5.0).collect();
    let means = |series: &Series| -> Vec<f64> {
        let values = history.series(*series, resolution, from_ms, now_ms);
        values.chunks(usize::try_from(merged).unwrap_or(1)).map(mean).collect()
    };
    // The time before the first sample is left out.
    let first = means(&Series::Writes).iter().position(|it| it.is_finite()).unwrap_or(ages.len());
    for (name, column) in columns {
        let older = match Series::ALL.iter().find(|series| series.name() == name) {
            Some(series) => means(series).into_iter().map(rounded).collect(),
            None if name == "ages" => ages.iter().map(|age| age.round()).collect(),
            None => vec![f64::NAN; ages.len()],
        };
        if let Some(column) = column.as_array_mut() {
            column.splice(..0, older.into_iter().take(ages.len()).skip(first).map(Value::from));
        }
    }
}

fn mean(values: &[f64]) -> f64 {
    let known = values.iter().filter(|value| value.is_finite());
    known.clone().sum::<f64>() / known.count() as f64
}

#[cfg(test)]
mod tests {
    use quorate_advice::SeriesSample;

    use super::*;

    #[test]
    fn samples_from_before_a_restart_precede_the_recent_ones() {
        let mut history = SeriesHistory::default();
        for second in 970..=980 {
            history.record(second * 1000, &SeriesSample::default().with(Series::Writes, 3.0));
        }
        let mut samples = json!({ "ages": [5.0], "writes": [9.0], "tikv_p99": [1.0] });
        prepend(&mut samples, &history, 1_000_000, 120);
        let expected = json!({
            "ages": [25.0, 20.0, 15.0, 5.0],
            "writes": [3.0, 3.0, null, 9.0],
            "tikv_p99": [null, null, null, 1.0],
        });
        assert_eq!(samples, expected);
        prepend(&mut samples, &history, 1_000_000, u64::MAX);
    }
}
