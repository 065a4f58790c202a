//! The support bundle: one JSON file that describes the cluster, for the console's button and for
//! `quorate ctl support-bundle`.
//!
//! It is made only of answers that hold no value, user or sampled key, so it leaves out logs,
//! workload, locks and the bounds of regions. Settings lose their secrets before the console gets
//! them. Since findings and errors may quote anything, every text is searched once more at the end.
//! `docs/book/console.md` lists the fields.

use futures_util::future::join_all;
use quorate_cli_common::flags::secrets::shown;
use quorate_duties::ProcessHealth;
use quorate_etcd_api::{
    ConsoleVisitor,
    backend::{Backend, ServerError},
    errors::EtcdError,
    metrics::Metrics,
};
use quorate_host::wall_clock_ms;
use quorate_rpc::metrics::{Families, MetricsPage};
use quorate_text::hide_private_keys;
use serde_json::{Map, Value, json};
use tonic::Status;

use crate::{
    cluster::{ListedMember, listed},
    member::Question,
};

/// The version of the file. Fields are added without raising it.
const BUNDLE_FORMAT: u32 = 1;
/// The most samples of metrics from one member.
const METRIC_SAMPLES_MAX: usize = 4096;

/// The questions to each member, by the name of their answer in the file.
const PARTS: [(&str, Question); 4] = [
    ("settings", Question::Settings),
    ("process", Question::Process),
    ("advice", Question::Advice),
    ("history", Question::History { seconds: 3600 }),
];

/// Requires the role `root`. A bundle is most needed without a quorum, when that role can't be
/// confirmed; the result is then `false`, and the bundle gets only what any user may see.
pub(crate) async fn confirm(
    handle: &impl Backend,
    visitor: &ConsoleVisitor,
) -> Result<bool, Status> {
    if !visitor.is_root {
        return Err(EtcdError::PermissionDenied.into());
    }
    match handle.confirm_root(visitor.caller.as_ref()).await {
        Ok(()) => Ok(true),
        Err(
            ServerError::NoLeader
            | ServerError::LeaderChanged
            | ServerError::Timeout
            | ServerError::TimeoutDueToLeaderFail,
        ) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// A member's answer to [`Question::Process`]: its subsystems, and its metrics that are not zero.
pub(crate) fn process(handle: &impl Backend, metrics: &Metrics) -> Value {
    let mut page = MetricsPage::default();
    handle.write_metrics(&mut page);
    metrics.write(&mut page);
    metrics.transport.write(&mut page);
    metrics.write_process(&mut page);
    let ProcessHealth { settings, space, .. } = ProcessHealth::of(&metrics.subsystems);
    json!({ "cluster_settings": settings, "space": space, "metrics": samples(&page.into_text()) })
}

fn samples(page: &str) -> Vec<&str> {
    let samples = page.lines().filter(|line| !line.starts_with('#') && !line.ends_with(" 0"));
    samples.take(METRIC_SAMPLES_MAX).collect()
}

/// The parts of a bundle that the serving member gathers once for the whole cluster.
#[derive(Debug)]
pub(crate) struct ClusterParts {
    pub(crate) cluster: Value,
    pub(crate) timeline: Value,
    /// The load and the space of the stores, if the cluster has any.
    pub(crate) stores: Option<Result<Value, String>>,
    /// The result of [`confirm`].
    pub(crate) is_root_confirmed: bool,
}

/// The file's `name` and its text `file`, and the `missing` parts with their reasons.
pub(crate) async fn gather<F>(parts: ClusterParts, ask: impl Fn(u64, Question) -> F) -> Value
where
    F: Future<Output = Result<Value, String>>,
{
    let ClusterParts { cluster, timeline, stores, is_root_confirmed } = parts;
    let gaps = timeline.get("missing").and_then(Value::as_array).into_iter().flatten();
    let mut missing: Vec<String> = gaps.filter_map(Value::as_str).map(str::to_owned).collect();
    let mut asked = Vec::new();
    for member in listed(&cluster) {
        asked.push(of_member(member, is_root_confirmed, &ask));
    }
    let (members, gaps): (Vec<_>, Vec<_>) = join_all(asked).await.into_iter().unzip();
    missing.extend(gaps.into_iter().flatten());
    let stores =
        stores.and_then(|it| it.map_err(|why| missing.push(format!("the stores: {why}"))).ok());
    let made_at = wall_clock_ms() / 1000;
    let bundle = without_secrets(json!({
        "support_bundle": BUNDLE_FORMAT,
        "made_at": made_at,
        "missing": missing,
        "cluster": cluster,
        "events": timeline.get("events"),
        "members": members,
        "stores": stores,
    }));
    let name = format!("quorate-support-{made_at}.json");
    json!({ "name": name, "file": format!("{bundle:#}\n"), "missing": bundle.get("missing") })
}

/// Asks one question at a time, since a member runs few jobs at once.
async fn of_member<F>(
    member: ListedMember<'_>,
    is_root_confirmed: bool,
    ask: &impl Fn(u64, Question) -> F,
) -> (Value, Vec<String>)
where
    F: Future<Output = Result<Value, String>>,
{
    let ListedMember { id, name, report } = member;
    let mut answers = Map::from_iter([("name".to_owned(), json!(name))]);
    if report.is_none() {
        return (answers.into(), vec![format!("all about {name}: no answer")]);
    }
    let mut missing = Vec::new();
    for (part, question) in PARTS {
        let answer = if question.needs_root() && !is_root_confirmed {
            Err("the role root can't be confirmed without a quorum".to_owned())
        } else {
            ask(id, question).await
        };
        match answer {
            Ok(answer) => drop(answers.insert(part.to_owned(), condensed(part, answer))),
            Err(why) => missing.push(format!("the {part} of {name}: {why}")),
        }
    }
    (answers.into(), missing)
}

/// Shortens an answer, so that a person can read the file before sending it: settings lose their
/// help, and each figure of the history takes one line.
fn condensed(part: &str, answer: Value) -> Value {
    match (part, answer) {
        ("settings", Value::Array(mut rows)) => {
            rows.iter_mut()
                .filter_map(Value::as_object_mut)
                .for_each(|row| drop(row.remove("help")));
            rows.into()
        }
        ("history", Value::Object(columns)) => {
            columns.into_iter().map(|(name, column)| (name, column.to_string())).collect()
        }
        (_, answer) => answer,
    }
}

/// Hides private keys, and each word that may be a URL with credentials.
fn without_secrets(value: Value) -> Value {
    let hidden = |text: &str| {
        let text = hide_private_keys(text);
        text.split(' ').map(|word| shown("", word)).collect::<Vec<_>>().join(" ")
    };
    match value {
        Value::String(text) => hidden(&text).into(),
        Value::Array(items) => items.into_iter().map(without_secrets).collect(),
        Value::Object(fields) => fields
            .into_iter()
            .map(|(name, value)| (hidden(&name), without_secrets(value)))
            .collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => value,
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    async fn bundle(is_root_confirmed: bool, answer: Result<Value, String>) -> Value {
        let cluster = json!({ "members": [{ "id": "1", "name": "a", "report": {} }] });
        let parts = ClusterParts { cluster, timeline: json!({}), stores: None, is_root_confirmed };
        gather(parts, |_, _| ready(answer.clone())).await
    }

    #[tokio::test]
    async fn secrets_that_an_answer_or_an_error_quotes_are_hidden() {
        for secret in [
            "https://me:hunter2@host/path",
            "me:hunter2@host:2379",
            "s3://bucket/prefix?token=hunter2",
            "AGE-SECRET-KEY-1hunter2hunter2hunter2",
            "-----BEGIN PRIVATE KEY-----\nhunter2 hunter2\n-----END PRIVATE KEY-----",
        ] {
            let text = format!("cannot use \"{secret}\": refused");
            for answer in [Ok(json!({ &text: [{ "what": text }] })), Err(text.clone())] {
                let told = bundle(true, answer).await.to_string();
                assert!(told.contains("refused") && !told.contains("hunter2"), "{told}");
            }
        }
    }

    #[tokio::test]
    async fn unconfirmed_root_gets_only_what_any_user_sees() {
        let told = bundle(false, Ok(json!("answer"))).await;
        let file: Value = serde_json::from_str(told["file"].as_str().unwrap()).unwrap();
        assert_eq!(
            file["members"],
            json!([{ "name": "a", "advice": "answer", "history": "answer" }])
        );
        assert_eq!(told["missing"].as_array().unwrap().len(), 2);
    }

    #[test]
    fn bundle_has_a_bounded_number_of_samples() {
        assert_eq!(samples("# HELP a\na 0\nb 10\n"), ["b 10"]);
        assert_eq!(samples(&"b 1\n".repeat(2 * METRIC_SAMPLES_MAX)).len(), METRIC_SAMPLES_MAX);
    }
}
