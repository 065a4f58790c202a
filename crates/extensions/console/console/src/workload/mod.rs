//! A member's sampled requests of the last hour. `ranking` finds the sources of load in them, and
//! `heat` shows which keys were used when.
//!
//! Samples come in windows of some seconds. A window is thinned as it ages, so an hour fits into a
//! few megabytes at any rate. Keys are Base64 in JSON.

#![allow(clippy::cast_precision_loss, reason = "counts become estimated rates")]

mod heat;
mod ranking;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_rpc::sampling::{RequestSample, SampleBatch, SampledApi};
use quorate_sorted::SharedSort;
use serde::{Deserialize, Serialize};

pub(crate) use self::{heat::heat, ranking::ranking};

/// An hour of windows.
const SAMPLE_WINDOWS_MAX: usize = 720;
/// After this many newer windows, a window is thinned to this many samples and slowest requests.
const THINNING: [(usize, usize, usize); 2] = [(13, 128, 8), (121, 32, 2)];

/// The requests between two times, counted from the opening of the console.
#[derive(Debug)]
pub(crate) struct Window {
    from: Duration,
    to: Duration,
    batch: SampleBatch,
}

impl Window {
    fn seconds(&self) -> f64 {
        self.to.saturating_sub(self.from).as_secs_f64()
    }
}

/// The windows, oldest first. A clone shares them, so a question holds no lock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Workload(VecDeque<Arc<Window>>);

impl Workload {
    /// Adds the requests since the last call.
    pub(crate) fn push(&mut self, now: Duration, batch: SampleBatch) {
        let from = self.0.back().map_or(Duration::ZERO, |last| last.to);
        if self.0.len() == SAMPLE_WINDOWS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Arc::new(Window { from, to: now, batch }));
        for (newer, samples, slowest) in THINNING {
            let Some(window) = self.0.iter_mut().nth_back(newer) else { break };
            let slowest = window.batch.slowest.iter().take(slowest).cloned().collect();
            let mut batch = SampleBatch { samples: window.batch.samples.clone(), slowest };
            batch.thin(samples);
            batch.samples.shrink_to_fit();
            *window = Arc::new(Window { from: window.from, to: window.to, batch });
        }
    }

    /// The windows that ended after `time`.
    fn since(&self, time: Duration) -> impl Iterator<Item = &Window> + Clone {
        self.0.iter().map(|window| &**window).filter(move |window| window.to > time)
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Api {
    Etcd,
    Tikv,
}

/// The quantity that is ranked or plotted.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Measure {
    Requests,
    Reads,
    Writes,
    Bytes,
    /// The seconds that requests were in flight.
    Time,
    Errors,
}

impl Measure {
    /// The estimated amount that `sample` stands for.
    fn of(self, sample: &RequestSample) -> f64 {
        f64::from(sample.weight)
            * match self {
                Self::Requests => 1.0,
                Self::Reads => f64::from(!sample.is_write),
                Self::Writes => f64::from(sample.is_write),
                Self::Bytes => sample.bytes as f64,
                Self::Time => sample.took.as_secs_f64(),
                Self::Errors => f64::from(sample.has_failed),
            }
    }
}

/// A filter for samples.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct SampleQuery {
    seconds: u32,
    api: Api,
    measure: Measure,
    /// The first key.
    #[serde(default)]
    from: String,
    /// The first key after the range; empty for no bound.
    #[serde(default)]
    to: String,
    /// A client, as the ranking names it; empty for all.
    #[serde(default)]
    client: String,
}

/// A query with its keys decoded.
struct Filter<'a> {
    query: &'a SampleQuery,
    from: Vec<u8>,
    to: Vec<u8>,
}

impl<'a> Filter<'a> {
    fn new(query: &'a SampleQuery) -> Result<Self, String> {
        let key = |text| BASE64_STANDARD.decode(text).map_err(|_| "a key is not Base64");
        Ok(Self { query, from: key(&query.from)?, to: key(&query.to)? })
    }

    fn span(&self) -> Duration {
        Duration::from_secs(self.query.seconds.max(1).into())
    }

    fn admits(&self, sample: &RequestSample) -> bool {
        let api = match self.query.api {
            Api::Etcd => SampledApi::Etcd,
            Api::Tikv => SampledApi::Tikv,
        };
        let is_inside = |key: &[u8]| *key >= *self.from && (self.to.is_empty() || *key < *self.to);
        let has_no_range = self.from.is_empty() && self.to.is_empty();
        sample.api == api
            && sample.key.as_deref().map_or(has_no_range, is_inside)
            && (self.query.client.is_empty() || self.query.client == client_of(sample))
    }
}

/// `user@host`, or the host alone: a client's connections count together.
fn client_of(sample: &RequestSample) -> String {
    let host = sample.remote.map_or_else(|| "local socket".into(), |it| it.ip().to_string());
    match &sample.user {
        Some(user) => format!("{user}@{host}"),
        None => host,
    }
}

/// Estimates for TiKV's API, whose requests have no counters of their own.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TikvCounts {
    pub(crate) reads: f64,
    pub(crate) writes: f64,
    pub(crate) errors: f64,
    /// In seconds.
    pub(crate) p99: Option<f64>,
}

impl TikvCounts {
    pub(crate) fn of(batch: &SampleBatch) -> Self {
        let mut samples: Vec<_> =
            batch.samples.iter().filter(|it| it.api == SampledApi::Tikv).collect();
        samples.shared_sort_by_key(|it| it.took);
        let sum = |measure: Measure| samples.iter().fold(0.0, |sum, it| sum + measure.of(it));
        let mut slower = sum(Measure::Requests) / 100.0;
        let p99 = samples.iter().rev().find(|it| {
            slower -= f64::from(it.weight);
            slower < 0.0
        });
        Self {
            reads: sum(Measure::Reads),
            writes: sum(Measure::Writes),
            errors: sum(Measure::Errors),
            p99: p99.map(|it| it.took.as_secs_f64()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    pub(super) const WINDOW: Duration = Duration::from_secs(5);

    pub(super) fn sample(key: &str, user: &str, weight: u32) -> RequestSample {
        RequestSample {
            api: SampledApi::Etcd,
            method: "Put",
            key: Some(key.as_bytes().into()),
            user: Some(user.into()),
            remote: Some(([10, 0, 0, 1], 4000).into()),
            is_write: true,
            has_failed: false,
            bytes: 100,
            took: Duration::from_millis(weight.into()),
            weight,
        }
    }

    pub(super) fn workload(windows: impl IntoIterator<Item = Vec<RequestSample>>) -> Workload {
        let mut workload = Workload::default();
        for (number, samples) in (1..).zip(windows) {
            workload.push(WINDOW * number, SampleBatch { slowest: samples.clone(), samples });
        }
        workload
    }

    pub(super) fn query(seconds: u32) -> SampleQuery {
        let query = json!({ "seconds": seconds, "api": "etcd", "measure": "requests" });
        serde_json::from_value(query).unwrap()
    }

    #[test]
    fn workload_keeps_an_hour_and_thins_it_without_losing_weight() {
        let full = vec![sample("a", "ann", 1); 512];
        let workload = workload(std::iter::repeat_n(full, SAMPLE_WINDOWS_MAX + 10));
        assert_eq!(workload.0.len(), SAMPLE_WINDOWS_MAX);
        let samples = workload.0.iter().flat_map(|window| &window.batch.samples);
        assert!(samples.clone().count() < 40_000);
        assert_eq!(samples.map(|it| it.weight as usize).sum::<usize>(), 512 * SAMPLE_WINDOWS_MAX);
    }
}
