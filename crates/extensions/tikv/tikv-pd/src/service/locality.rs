//! The routes that `quorate ctl place` uses: the origins of requests, and the rules for zones.

use std::sync::Arc;

use quorate_tikv_placement::ZoneRule;
use quorate_tikv_proto::hex;
use quorate_tikv_txn::memcomparable;
use serde::Deserialize;
use serde_json::{Value, json};

use super::json::from_hex;
use crate::{PdError, agent::Core};

/// A [`ZoneRule`] in JSON.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RuleShape {
    start_key: String,
    end_key: String,
    permitted: Vec<String>,
    zones: Vec<String>,
    leader: String,
}

pub(super) fn origins(core: &Core) -> Value {
    let all = core.origin_counts();
    let rows = all.counts.iter().map(|((region, client), counts)| {
        json!({ "region": region.0, "client": client.to_string(), "counts": counts })
    });
    json!({ "origins": rows.collect::<Value>(), "uncounted": all.uncounted })
}

pub(super) async fn rules(
    core: &Arc<Core>,
    new: Option<Vec<RuleShape>>,
    is_forced: bool,
) -> Result<Value, PdError> {
    let rule = |RuleShape { start_key, end_key, permitted, zones, leader }| {
        Ok(ZoneRule { start: bound(&start_key)?, end: bound(&end_key)?, permitted, zones, leader })
    };
    let new = new.map(|new| new.into_iter().map(rule).collect::<Result<Vec<_>, PdError>>());
    let new = new.transpose()?;
    // Placement refuses invalid rules itself, with the better reason.
    if let Some(new) = new.as_ref().filter(|new| !is_forced && ZoneRule::are_valid(new)) {
        core.check_rules(new).await?;
    }
    let shape = |ZoneRule { start, end, permitted, zones, leader }| {
        json!({
            "start_key": hex::encode(&start),
            "end_key": hex::encode(&end),
            "permitted": permitted,
            "zones": zones,
            "leader": leader,
        })
    };
    let rules: Value = core.rules(new).await?.into_iter().map(shape).collect();
    Ok(json!({ "replicas": core.replicas(), "rules": rules }))
}

fn bound(text: &str) -> Result<bytes::Bytes, PdError> {
    let key = from_hex(text)?;
    let refusal = || PdError::Invalid(format!("{text:?} is not a memcomparable key"));
    memcomparable::decode(&key).map(|_| key).ok_or_else(refusal)
}
