//! Lists of stores, their labels, and their deletion, which is a drain.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use http::{StatusCode, request::Parts};
use quorate_tikv_placement::{StoreMark, StoreStage};
use quorate_tikv_region::StoreId;
use serde_json::{Value, json};

use crate::{
    agent::{Core, StoreView},
    service::{
        cluster, json as shapes,
        meta::store_meta,
        request::{Failure, bad_request, chosen, not_found, parameter},
    },
};

fn list(core: &Core, is_wanted: impl Fn(&StoreView) -> bool) -> Value {
    let mut stores = core.stores();
    stores
        .retain(|it| is_wanted(it) && !(it.is_tombstone() && it.mark == Some(StoreMark::Unlisted)));
    let describe = |store| shapes::store(store, core.store_down_time());
    json!({ "count": stores.len(), "stores": stores.iter().map(describe).collect::<Value>() })
}

/// The stores in these states; without any, those that have not left the cluster.
fn in_states(core: &Core, states: &[&str], state_of: impl Fn(&StoreView) -> String) -> Value {
    list(
        core,
        |it| if states.is_empty() { !it.is_removed } else { states.contains(&&*state_of(it)) },
    )
}

pub(crate) fn by_state(core: &Core, head: &Parts) -> Result<Value, Failure> {
    let states = chosen(head, "state", &["0", "1", "2"])?;
    Ok(in_states(core, &states, |store| store_meta(store).state.to_string()))
}

pub(crate) fn by_state_name(core: &Core, head: &Parts) -> Result<Value, Failure> {
    let states = chosen(head, "state", &["Up", "Disconnected", "Down", "Offline", "Tombstone"])?;
    Ok(in_states(core, &states, |store| shapes::state_name(store, core.store_down_time()).into()))
}

/// PD takes regular expressions. Plain words match as they do there: anywhere, in either case.
pub(crate) fn by_label(core: &Core, head: &Parts) -> Result<Value, Failure> {
    let word = |name| {
        let text = shapes::from_escaped(parameter(head, name).unwrap_or_default())?;
        if !text.iter().all(|it| it.is_ascii_alphanumeric() || b"-_./".contains(it)) {
            return Err(bad_request(format!("{name} must be a word, not a regular expression")));
        }
        Ok(String::from_utf8_lossy(&text).to_lowercase())
    };
    let name = word("name")?;
    let value = word("value")?;
    let matches =
        |it: &(String, String)| it.0.contains(&name) && it.1.to_lowercase().contains(&value);
    Ok(list(core, |store| !store.is_removed && store.info.labels.iter().any(matches)))
}

pub(crate) fn labels(core: &Core) -> Value {
    let stores = core.stores().into_iter().filter(|store| !store.is_removed);
    let labels: BTreeSet<_> = stores.flat_map(|store| store.info.labels).collect();
    labels.iter().map(|(key, value)| json!({ "key": key, "value": value })).collect()
}

pub(crate) async fn find(core: &Core, id: StoreId) -> Result<StoreView, Failure> {
    cluster::store(core, id).await?.ok_or_else(|| not_found(format!("store {id} not found")))
}

/// Labels belong to a store's flags, so only those that it has can be set.
pub(crate) async fn confirm_labels(
    core: &Core,
    id: StoreId,
    labels: BTreeMap<String, String>,
) -> Result<Value, Failure> {
    let present = find(core, id).await?.info.labels;
    match labels.into_iter().find(|label| !present.contains(label)) {
        Some((key, value)) => Err(bad_request(format!(
            "labels are flags: restart store {id} with {key}={value} in --tikv-labels"
        ))),
        None => Ok(json!("The store has these labels.")),
    }
}

pub(crate) fn stage(head: &Parts) -> Result<StoreStage, Failure> {
    match parameter(head, "state") {
        Some("Up") => Ok(StoreStage::Serving),
        Some("Offline") => Ok(StoreStage::Draining),
        _ => Err(bad_request("state is Up or Offline: only a drain makes a tombstone".into())),
    }
}

pub(crate) async fn set_stage(
    core: &Arc<Core>,
    id: StoreId,
    stage: StoreStage,
) -> Result<Value, Failure> {
    // Tools delete a store's disk after a 404, so that must not come from an outdated catalog.
    core.settings().await?;
    if find(core, id).await?.is_tombstone() {
        return Err(Failure(StatusCode::GONE, format!("store {id} is a tombstone")));
    }
    Ok(json!(format!("The store is {}.", core.set_stage(id, stage).await?.stage.name())))
}
