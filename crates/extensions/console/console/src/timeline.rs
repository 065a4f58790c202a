//! The cluster's events, merged from what its members remember: their logs of events, the leaders
//! and uptimes in their reports, and placement's recent plans.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quorate_duties::Severity;
use quorate_sorted::SharedSort;
use serde_json::{Value, json};

use crate::{
    cluster::{ListedMember, listed},
    continuity::age_of,
    events::{EVENTS_PER_KIND_MAX, Event, EventKind},
    member::Question,
};

/// Members that report the same text within so many seconds have seen the same event.
const SAME_EVENT_SECONDS: f64 = 10.0;

/// The `events`, newest first, and the `missing` sources. `cluster` is the overview, and `plans`
/// placement's answer, if the cluster has stores.
pub(crate) async fn gather<F>(
    cluster: &Value,
    plans: Option<&Result<Value, String>>,
    ask: impl Fn(u64, Question) -> F,
) -> Value
where
    F: Future<Output = Result<Value, String>>,
{
    let members = listed(cluster);
    let mut events = elections(&members);
    let mut missing = Vec::new();
    let (answering, silent): (Vec<&ListedMember<'_>>, Vec<_>) =
        members.iter().partition(|it| it.report.is_some());
    missing.extend(silent.iter().map(|it| format!("the events of {}: no answer", it.name)));
    let asked: Vec<_> = answering.iter().map(|it| ask(it.id, Question::Events)).collect();
    for (member, answer) in answering.into_iter().zip(join_all(asked).await) {
        let uptime = member.report.and_then(|report| report.get("uptime")?.as_f64());
        let started = format!("{} started.", member.name);
        events.extend(uptime.map(|age| Event::new(age, EventKind::Member, &started)));
        let read = |log| serde_json::from_value::<Vec<Event>>(log).map_err(|it| it.to_string());
        match answer.and_then(read) {
            Ok(log) => add(&mut events, member.name, log),
            Err(why) => missing.push(format!("the events of {}: {why}", member.name)),
        }
    }
    match plans {
        Some(Ok(plans)) => events.extend(list(plans, "plans").iter().filter_map(moved)),
        Some(Err(why)) => missing.push(format!("the moves of regions: {why}")),
        None => {}
    }
    json!({ "events": newest(events), "missing": missing })
}

fn list<'v>(value: &'v Value, field: &str) -> &'v [Value] {
    value.get(field).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// One event for each term that had a leader, at the time when the first member learned of it.
fn elections(members: &[ListedMember<'_>]) -> Vec<Event> {
    let mut terms = BTreeMap::<(&str, &str), f64>::new();
    for reign in members.iter().filter_map(|it| it.report).flat_map(|it| list(it, "reigns")) {
        let text = |field: &str| reign.get(field).and_then(Value::as_str);
        if let Some(term) = text("term").zip(text("leader")) {
            let age = terms.entry(term).or_default();
            *age = age.max(reign.get("age").and_then(Value::as_f64).unwrap_or(0.0));
        }
    }
    let event = |((term, leader), age): ((&str, &str), f64)| {
        let member = members.iter().find(|it| crate::hex(it.id) == leader);
        let name = member.map_or(leader, |it| it.name);
        Event::new(age, EventKind::Election, &format!("{name} became the leader of term {term}."))
    };
    terms.into_iter().map(event).collect()
}

/// Adds one member's log. An event that another member has reported gets one more name.
fn add(events: &mut Vec<Event>, member: &str, log: Vec<Event>) {
    // A peer of `--consensus bft` may lie about the length too.
    for told in newest(log) {
        let event =
            Event { severity: told.severity, ..Event::new(told.age, told.kind, &told.text) };
        let is_same = |known: &&mut Event| {
            (known.kind, &known.text) == (event.kind, &event.text)
                && (known.age - event.age).abs() < SAME_EVENT_SECONDS
                && !known.seen_by.iter().any(|name| name == member)
        };
        match events.iter_mut().find(is_same) {
            Some(known) => known.seen_by.push(member.to_owned()),
            None => events.push(Event { seen_by: vec![member.to_owned()], ..event }),
        }
    }
}

/// A plan that has begun. Its keys are left out: the steps of a split name them, and a note may.
fn moved(plan: &Value) -> Option<Event> {
    let text = |field: &str| plan.get(field).and_then(Value::as_str);
    let state = text("state").filter(|state| !matches!(*state, "proposed" | "cancelled"))?;
    let severity = (state == "failed").then_some(Severity::Warning);
    let steps = list(plan, "steps").iter().filter_map(Value::as_str);
    let steps = match text("kind")? {
        "split" => format!("split region {}", plan.get("region")?),
        _ => steps.collect::<Vec<_>>().join(", then "),
    };
    let age = age_of(plan.get("created")?.as_u64()?.saturating_mul(1000))?;
    let text = format!("Plan to {steps} ({state}): {}.", text("reason")?);
    let age = f64::from(u32::try_from(age).unwrap_or(u32::MAX));
    Some(Event { severity, ..Event::new(age, EventKind::Move, &text) })
}

/// The newest events of each kind, newest first.
fn newest(mut events: Vec<Event>) -> Vec<Event> {
    events.shared_sort_by(|one, other| one.age.total_cmp(&other.age));
    let mut counts = BTreeMap::<EventKind, usize>::new();
    events.retain(|event| {
        let count = counts.entry(event.kind).or_default();
        *count += 1;
        *count <= EVENTS_PER_KIND_MAX
    });
    events
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use quorate_host::wall_clock_ms;

    use super::*;

    fn member(id: &str, name: &str, uptime: f64) -> Value {
        let reigns = json!([{ "age": uptime - 1.0, "term": "2", "leader": "1" }]);
        json!({ "id": id, "name": name, "report": { "uptime": uptime, "reigns": reigns } })
    }

    #[tokio::test]
    async fn members_events_are_merged_and_no_key_is_named() {
        let silent = json!({ "id": "3", "name": "c", "report": null });
        let cluster =
            json!({ "members": [member("1", "a", 9000.0), member("2", "b", 5000.0), silent] });
        let plan = |kind: &str, state: &str, step: &str| {
            json!({
                "region": 7, "kind": kind, "state": state, "steps": [step], "reason": "why",
                "note": "6B6579", "created": wall_clock_ms() / 1000,
            })
        };
        let plans = [plan("split", "failed", "split at 6B6579"), plan("move", "proposed", "place")];
        let log = |id, _| {
            let ages = if id == 1 { vec![4000.0, 4001.0] } else { vec![4002.0] };
            let down = ages.into_iter().map(|age| Event::new(age, EventKind::Finding, "down"));
            ready(Ok(json!(down.collect::<Vec<_>>())))
        };
        let timeline = gather(&cluster, Some(&Ok(json!({ "plans": plans }))), log).await;
        let row = |it: &Value| format!("{} {}", it["text"].as_str().unwrap(), it["seen_by"]);
        let expected = [
            "Plan to split region 7 (failed): why. []",
            r#"down ["a","b"]"#,
            r#"down ["a"]"#,
            "b started. []",
            "a became the leader of term 2. []",
            "a started. []",
        ];
        assert_eq!(list(&timeline, "events").iter().map(row).collect::<Vec<_>>(), expected);
        assert_eq!(timeline["missing"], json!(["the events of c: no answer"]));
    }

    #[test]
    fn timeline_keeps_the_newest_of_each_kind() {
        let findings = (0..999).map(|age| Event::new(f64::from(age), EventKind::Finding, ""));
        let kept = newest(findings.rev().chain([Event::new(1e6, EventKind::Backup, "")]).collect());
        assert_eq!(kept.len(), EVENTS_PER_KIND_MAX + 1);
        assert!(kept[0].age < 1.0 && kept[EVENTS_PER_KIND_MAX].kind == EventKind::Backup);
    }
}
