//! Runs [`quorate_undo`] for the browser: the decoder of Kubernetes' values, and an undo's rules.
//!
//! These calls read no key. The browser sends what the gateway has let it read, and writes through
//! the gateway too.

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_etcd_api::backend::Backend;
use quorate_undo::{
    kubernetes::{Object, View},
    quota::Quota,
    refusals,
    rules::{Choices, Compared, Version},
    tally::Tally,
};
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::Status;

use crate::turns::BrowserTurns;

/// The most values or keys in one call.
const CALL_VALUES_MAX: usize = 500;

/// A call. Keys and values are in base64.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ValuesCall {
    /// One value with its fields.
    Decode(String),
    /// Values without their fields.
    Identify(Vec<String>),
    /// The next keys of an undo, with the tally that the call before returned.
    PlanUndo { choices: Choices, tally: Box<Tally>, keys: Vec<SentKey> },
}

/// See [`Compared`].
#[derive(Debug, Deserialize)]
pub(crate) struct SentKey {
    key: String,
    old: Option<SentVersion>,
    now: Option<SentVersion>,
    is_same_value: bool,
    is_lease_gone: bool,
}

#[derive(Debug, Deserialize)]
struct SentVersion {
    value_bytes: u64,
    lease: String,
    object: Option<Object>,
}

impl ValuesCall {
    pub(crate) async fn answer(
        self,
        handle: &impl Backend,
        turns: &BrowserTurns,
        user: Option<&str>,
    ) -> Result<Value, Status> {
        let status = handle.status();
        let quota = Quota {
            used_bytes: status.db_size_bytes,
            limit_bytes: status.quota_bytes,
            has_alarm: handle.reader().is_out_of_space(),
        };
        let work = async move { tokio::task::spawn_blocking(move || self.compute(quota)).await };
        let answer = turns.decodings.turn(user, work).await?;
        answer.map_err(|_| Status::internal("the decoder did not finish"))?
    }

    fn compute(self, quota: Quota) -> Result<Value, Status> {
        let view =
            |text: &str, with_fields| bytes(text).map(|it| json!(View::of(&it, with_fields)));
        match self {
            Self::Decode(value) => view(&value, true),
            Self::Identify(values) => limited(values)?.iter().map(|it| view(it, false)).collect(),
            Self::PlanUndo { choices, mut tally, keys } => {
                // The browser sends none of the keys around an object.
                let has_object = keys.iter().flat_map(|it| &it.old).any(|it| it.object.is_some());
                let unchecked = if has_object { refusals::refusal(None) } else { None };
                let steps = limited(keys)?.into_iter().map(|it| it.step(choices, &mut tally));
                let steps = steps.collect::<Result<Value, _>>()?;
                let room = quota.check(tally.needed_bytes, tally.has_puts());
                let mut warnings = tally.warnings();
                let refusal = room.map(|warning| warnings.extend(warning)).err();
                Ok(json!({
                    "steps": steps,
                    "tally": tally,
                    "counts": tally.counts(),
                    "warnings": warnings,
                    "refusal": unchecked.or_else(|| tally.refusal()).or(refusal),
                }))
            }
        }
    }
}

impl SentKey {
    /// Null if the key does not differ.
    fn step(self, choices: Choices, tally: &mut Tally) -> Result<Value, Status> {
        let version = |SentVersion { value_bytes, lease, object }| {
            let version = lease.parse().map(|lease| Version { value_bytes, lease, object });
            version.map_err(|_| Status::invalid_argument("a lease must be a decimal number"))
        };
        let compared = Compared {
            key: &bytes(&self.key)?,
            then: self.old.map(version).transpose()?,
            now: self.now.map(version).transpose()?,
            is_same_value: self.is_same_value,
            is_lease_gone: self.is_lease_gone,
            is_before_deletion: false,
        };
        let Some(action) = compared.action(choices) else { return Ok(Value::Null) };
        tally.add(&compared, action);
        Ok(
            json!({ "label": action.label(), "is_write": action.is_write(), "rank": compared.rank() }),
        )
    }
}

fn bytes(text: &str) -> Result<Vec<u8>, Status> {
    let decoded = BASE64_STANDARD.decode(text);
    decoded.map_err(|_| Status::invalid_argument("a key or a value must be in base64"))
}

fn limited<T>(items: Vec<T>) -> Result<Vec<T>, Status> {
    if items.len() > CALL_VALUES_MAX {
        return Err(Status::invalid_argument(format!("send at most {CALL_VALUES_MAX} at a time")));
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(call: Value) -> Result<Value, Status> {
        let quota = Quota { used_bytes: 0, limit_bytes: 1000, has_alarm: false };
        serde_json::from_value::<ValuesCall>(call).unwrap().compute(quota)
    }

    #[test]
    fn values_of_a_call_are_limited() {
        let identify = |count| answer(json!({ "identify": vec![""; count] }));
        assert!(identify(CALL_VALUES_MAX).is_ok() && identify(CALL_VALUES_MAX + 1).is_err());
    }

    #[test]
    fn undo_of_a_kubernetes_object_is_left_to_ctl() {
        let choices = json!({ "only_deleted": true, "without_lease": false, "live_leases": false });
        let old = json!({ "value_bytes": 1, "lease": "0", "object": Object::default() });
        let key =
            json!({ "key": "YQ==", "old": old, "is_same_value": false, "is_lease_gone": false });
        let call = json!({ "choices": choices, "tally": {}, "keys": [key] });
        let plan = answer(json!({ "plan_undo": call })).unwrap();
        assert!(plan["refusal"].as_str().unwrap().contains("ctl undo --kubeconfig"));
    }

    #[test]
    fn undo_is_refused_once_its_calls_together_exceed_the_quota() {
        let choices =
            json!({ "only_deleted": false, "without_lease": false, "live_leases": false });
        let key = json!({
            "key": "YQ==",
            "old": { "value_bytes": 500, "lease": "0" },
            "is_same_value": false,
            "is_lease_gone": false,
        });
        let plan = |tally: &Value| {
            let call = json!({ "choices": choices, "tally": tally, "keys": [key] });
            answer(json!({ "plan_undo": call })).unwrap()
        };
        let first = plan(&json!({}));
        assert!(first["refusal"].is_null() && plan(&first["tally"])["refusal"].is_string());
    }
}
