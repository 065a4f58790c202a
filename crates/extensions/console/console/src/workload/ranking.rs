//! The sources of a member's load: its busiest clients, prefixes, keys and methods, and its slowest
//! requests.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_rpc::sampling::RequestSample;
use quorate_sorted::SharedSort;
use serde_json::{Value, json};

use super::{Filter, Measure, SampleQuery, Window, Workload, client_of};
use crate::history::rounded;

/// The most rows in each list. The page sums them over all members, and shows fewer.
const RANKED_MAX: usize = 40;
/// The most segments in a key's prefix, after the part that the query gives.
const PREFIX_SEGMENTS: usize = 2;
/// The length of a prefix in a key without separators: that of a table's rows in TiDB.
const PREFIX_BYTES: usize = 11;

/// Lists of estimated rates per second.
pub(crate) fn ranking(
    workload: &Workload,
    now: Duration,
    query: &SampleQuery,
) -> Result<Value, String> {
    let filter = Filter::new(query)?;
    let windows = workload.since(now.saturating_sub(filter.span()));
    let seconds: f64 = windows.clone().map(Window::seconds).sum();
    let samples = windows.clone().flat_map(|window| &window.batch.samples);
    let samples: Vec<_> = samples.filter(|sample| filter.admits(sample)).collect();
    let list = |name_of: &dyn Fn(&RequestSample) -> Option<String>| {
        let mut groups = BTreeMap::<String, Vec<&RequestSample>>::new();
        for (name, sample) in samples.iter().filter_map(|it| Some((name_of(it)?, *it))) {
            groups.entry(name).or_default().push(sample);
        }
        let mut groups: Vec<_> = groups.iter().map(|it| (sum(it.1, query.measure), it)).collect();
        groups.shared_sort_by(|one, other| other.0.total_cmp(&one.0));
        let rows = groups.iter().take(RANKED_MAX);
        rows.map(|(_, (name, samples))| row(name, samples, seconds)).collect::<Value>()
    };
    let mut slowest: Vec<_> = windows
        .flat_map(|window| window.batch.slowest.iter().map(|sample| (window.to, sample)))
        .filter(|(_, sample)| filter.admits(sample))
        .collect();
    slowest.shared_sort_by_key(|(_, sample)| Reverse(sample.took));
    let slowest = slowest.iter().take(RANKED_MAX);
    Ok(json!({
        "samples": samples.len(),
        "total": row("", &samples, seconds),
        "clients": list(&|it| Some(client_of(it))),
        "methods": list(&|it| Some(it.method.into())),
        "keys": list(&|it| it.key.as_ref().map(|key| BASE64_STANDARD.encode(key))),
        "prefixes": list(&|it| {
            it.key.as_ref().map(|key| BASE64_STANDARD.encode(prefix(key, &filter.from)))
        }),
        "slowest": slowest.map(|(at, it)| slow(it, now.saturating_sub(*at))).collect::<Value>(),
    }))
}

fn sum(samples: &[&RequestSample], measure: Measure) -> f64 {
    samples.iter().fold(0.0, |sum, sample| sum + measure.of(sample))
}

fn row(name: &str, samples: &[&RequestSample], seconds: f64) -> Value {
    let rate = |measure| if seconds > 0.0 { rounded(sum(samples, measure) / seconds) } else { 0.0 };
    json!({
        "name": name,
        "requests": rate(Measure::Requests),
        "reads": rate(Measure::Reads),
        "writes": rate(Measure::Writes),
        "bytes": rate(Measure::Bytes),
        "time": rate(Measure::Time),
        "errors": rate(Measure::Errors),
    })
}

fn slow(sample: &RequestSample, age: Duration) -> Value {
    json!({
        "age": age.as_secs_f64(),
        "took": sample.took.as_secs_f64(),
        "method": sample.method,
        "key": sample.key.as_ref().map(|key| BASE64_STANDARD.encode(key)),
        "client": client_of(sample),
        "port": sample.remote.map(|remote| remote.port()),
        "bytes": sample.bytes,
        "has_failed": sample.has_failed,
    })
}

/// The prefix by which `key` is grouped: a few segments that end in `/` or `:`, or without
/// separators its text up to a digit. Both are counted from the end of `known`, so that a query for
/// a prefix shows the next level.
fn prefix<'a>(key: &'a [u8], known: &[u8]) -> &'a [u8] {
    let rest = key.strip_prefix(known).unwrap_or(key);
    let behind_first = || rest.iter().zip(0..).skip(1);
    let separators = behind_first().filter(|(byte, _)| matches!(byte, b'/' | b':'));
    let length = separators.take(PREFIX_SEGMENTS).last().map(|(_, at)| at + 1);
    let length = length.unwrap_or_else(|| {
        let text = behind_first().take_while(|(byte, _)| byte.is_ascii_graphic());
        let digit = text.take(PREFIX_BYTES).find(|(byte, _)| byte.is_ascii_digit());
        digit.map_or(PREFIX_BYTES, |(_, at)| at)
    });
    key.get(..key.len() - rest.len() + length).unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::tests::{WINDOW, query, sample, workload};

    #[test]
    fn prefixes_follow_separators_or_end_at_a_number() {
        for (key, known, expected) in [
            ("/registry/pods/default/web", "", "/registry/pods/"),
            ("/registry/pods/default/web", "/registry/pods/", "/registry/pods/default/"),
            ("session:17", "", "session:"),
            ("user0042", "", "user"),
            ("t\0\0\0\0\0\0\x001_r\0\0", "", "t\0\0\0\0\0\0\x001_r"),
            ("short", "short", "short"),
            ("", "a", ""),
        ] {
            assert_eq!(prefix(key.as_bytes(), known.as_bytes()), expected.as_bytes(), "{key}");
        }
    }

    #[test]
    fn ranking_is_weighted_filtered_and_bounded() {
        let crowd = (0..100).map(|number| sample(&format!("/many/{number}"), "bob", 1));
        let recent = crowd.chain([sample("/hot/key", "ann", 400)]).collect();
        let workload = workload([vec![sample("/old/key", "eve", 9000)], recent]);
        let all = ranking(&workload, WINDOW * 2, &query(5)).unwrap();
        assert_eq!(all["total"]["writes"], 100.0);
        assert_eq!(all["clients"][0]["name"], "ann@10.0.0.1");
        assert_eq!(all["prefixes"][1]["name"], BASE64_STANDARD.encode("/many/"));
        assert_eq!(all["slowest"][0]["took"], 0.4);
        for list in ["keys", "slowest"] {
            assert_eq!(all[list].as_array().unwrap().len(), RANKED_MAX);
        }
        let of_bob = SampleQuery { client: "bob@10.0.0.1".into(), ..query(10) };
        assert_eq!(ranking(&workload, WINDOW * 2, &of_bob).unwrap()["total"]["requests"], 10.0);
        let malformed = SampleQuery { from: "?".into(), ..query(10) };
        assert!(ranking(&workload, WINDOW * 2, &malformed).is_err());
    }
}
