//! A member's part of the heat map: ranges of keys as rows, times as columns.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use super::{Filter, SampleQuery, Workload};
use crate::history::rounded;

/// The page joins the rows of all members into fewer.
const HEAT_ROWS_MAX: usize = 128;
const COLUMNS: u32 = 60;
/// The map ends this long ago, so that every member has closed its window for that time.
const LAG: Duration = Duration::from_millis(5500);

/// Rows with equally many of the sampled keys, each with its estimated rates, oldest first.
pub(crate) fn heat(
    workload: &Workload,
    now: Duration,
    query: &SampleQuery,
) -> Result<Value, String> {
    let filter = Filter::new(query)?;
    let width = filter.span().as_secs_f64() / f64::from(COLUMNS);
    let begin = now.as_secs_f64() - (LAG + filter.span()).as_secs_f64();
    // For each key: the windows in which it was sampled, with its rate there.
    let mut keys = BTreeMap::<&[u8], Vec<_>>::new();
    for window in workload.since(now.saturating_sub(LAG + filter.span())) {
        let from = window.from.as_secs_f64() - begin;
        let to = window.to.as_secs_f64() - begin;
        for sample in window.batch.samples.iter().filter(|sample| filter.admits(sample)) {
            let rate = query.measure.of(sample) / window.seconds();
            if let Some(key) = sample.key.as_deref().filter(|_| rate > 0.0) {
                keys.entry(key).or_default().push((from / width, to / width, rate));
            }
        }
    }
    let keys: Vec<_> = keys.into_iter().collect();
    let rows = keys.chunks(keys.len().div_ceil(HEAT_ROWS_MAX).max(1)).map(|row| {
        let rate = |column: u32| {
            let left = f64::from(column);
            let right = f64::from(column + 1);
            let uses = row.iter().flat_map(|(_, uses)| uses);
            let parts = uses.map(|(from, to, rate)| rate * (to.min(right) - from.max(left)));
            rounded(parts.fold(0.0, |sum, part| sum + part.max(0.0)))
        };
        json!({
            "first": row.first().map(|(key, _)| BASE64_STANDARD.encode(key)),
            "last": row.last().map(|(key, _)| BASE64_STANDARD.encode(key)),
            "rates": (0..COLUMNS).map(rate).collect::<Value>(),
        })
    });
    Ok(json!({ "lag": LAG.as_secs_f64(), "rows": rows.collect::<Value>() }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::tests::{WINDOW, query, sample, workload};

    #[test]
    fn heat_map_places_a_key_in_its_time_and_has_few_rows() {
        let crowd = (0..512).map(|number| sample(&format!("b{number}"), "bob", 1)).collect();
        let workload = workload([vec![sample("a", "ann", 50)], crowd]);
        let now = WINDOW * 2 + LAG;
        let all = heat(&workload, now, &query(10)).unwrap();
        assert!(
            (HEAT_ROWS_MAX / 2..=HEAT_ROWS_MAX).contains(&all["rows"].as_array().unwrap().len())
        );
        let first_key = SampleQuery { to: BASE64_STANDARD.encode("b"), ..query(10) };
        let rates: Vec<f64> = [[10.0; 30], [0.0; 30]].concat();
        let expected = json!([{ "first": "YQ==", "last": "YQ==", "rates": rates }]);
        assert_eq!(heat(&workload, now, &first_key).unwrap()["rows"], expected);
    }
}
