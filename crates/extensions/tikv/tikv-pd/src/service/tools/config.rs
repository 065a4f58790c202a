//! PD's configuration and store limits.

use std::{collections::BTreeMap, sync::Arc};

use http::request::Parts;
use quorate_tikv_placement::{
    SchedulerChange, SchedulerMode, SettingName, duration_millis, duration_text,
};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::{
    agent::Core,
    service::{
        meta::TIKV_VERSION,
        request::{Failure, bad_request, chosen, not_found},
    },
};

/// PD's store limit that means none.
const UNLIMITED: u64 = 100_000_000;
const SECTIONS: [&str; 3] = ["replication", "schedule", "pd-server"];

/// The items that have a meaning here. PD writes booleans and lists as strings.
fn whole(core: &Core) -> Value {
    let scheduler = core.known_settings();
    json!({
        "cluster-version": TIKV_VERSION,
        "replication": {
            "max-replicas": core.replicas(),
            "location-labels": "zone,rack,host",
            "strictly-match-label": "false",
            "enable-placement-rules": "false",
            "isolation-level": "",
        },
        "schedule": {
            "max-store-down-time": duration_text(core.known_setting(SettingName::StoreDownTime)),
            "region-schedule-limit": scheduler.moves,
            "leader-schedule-limit": scheduler.moves,
            "halt-scheduling": (scheduler.mode == SchedulerMode::Paused).to_string(),
        },
        "pd-server": { "dashboard-address": "none" },
    })
}

/// One section, or all if it is empty.
pub(crate) async fn show(core: &Arc<Core>, section: &str) -> Result<Value, Failure> {
    core.refresh().await?;
    let config = whole(core);
    let found = match section {
        "" => Some(&config),
        "replicate" => config.get("replication"),
        _ => config.get(section),
    };
    found.cloned().ok_or_else(|| not_found(format!("Quorate has no configuration {section:?}")))
}

/// Checks all items before it changes any. An item that is fixed may be set to its value.
pub(crate) async fn change(core: &Arc<Core>, items: Map<String, Value>) -> Result<Value, Failure> {
    core.refresh().await?;
    let config = whole(core);
    let mut values = BTreeMap::new();
    let mut change = SchedulerChange::default();
    for (key, value) in &items {
        let (section, name) = key.split_once('.').unwrap_or(("", key));
        let mut sections = SECTIONS.iter().filter(|it| section.is_empty() || **it == section);
        let present = sections.find_map(|it| config.get(it)?.get(name)).map(plain);
        let present =
            present.ok_or_else(|| bad_request(format!("{key:?} has no equivalent in Quorate")))?;
        let text = plain(value);
        let invalid = |form| bad_request(format!("{key} is {form}, not {value}"));
        match name {
            _ if text == present => {}
            "max-replicas" => {
                values.insert(SettingName::Replicas, text.parse().map_err(|_| invalid("a count"))?);
            }
            "max-store-down-time" => {
                let millis = duration_millis(&text).ok_or_else(|| invalid("a time like 1h30m"))?;
                values.insert(SettingName::StoreDownTime, millis);
            }
            "region-schedule-limit" => {
                change.moves = Some(text.parse().map_err(|_| invalid("a count"))?);
            }
            "leader-schedule-limit" => return Err(invalid("the same as region-schedule-limit")),
            "halt-scheduling" => {
                let halts = text.parse().map_err(|_| invalid("true or false"))?;
                change.mode = Some(if halts { SchedulerMode::Paused } else { SchedulerMode::Auto });
            }
            _ => return Err(bad_request(format!("{key} is always {present:?} in Quorate"))),
        }
    }
    core.known_settings().change(change).map_err(bad_request)?;
    if !values.is_empty() {
        core.cluster_settings(values).await?;
    }
    if change != SchedulerChange::default() {
        core.set_settings(change).await?;
    }
    Ok(json!("The config is updated."))
}

fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The replicas per minute that each store may gain and lose.
pub(crate) async fn limits(core: &Arc<Core>, head: &Parts) -> Result<Value, Failure> {
    let kinds = chosen(head, "type", &["add-peer", "remove-peer"])?;
    core.refresh().await?;
    let rate = core.known_setting(SettingName::MoveRate);
    let rates =
        [("add-peer", if rate == 0 { UNLIMITED } else { rate }), ("remove-peer", UNLIMITED)];
    let limit: Value =
        rates.into_iter().filter(|it| kinds.iter().all(|kind| *kind == it.0)).collect();
    let stores = core.stores().into_iter().filter(|store| !store.is_tombstone());
    Ok(stores.map(|store| (store.info.id.to_string(), limit.clone())).collect())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewLimit {
    rate: std::num::NonZeroU64,
    #[serde(rename = "type")]
    kind: Option<String>,
}

pub(crate) async fn set_limits(core: &Arc<Core>, limit: NewLimit) -> Result<Value, Failure> {
    if let Some(kind) = limit.kind.filter(|kind| kind != "add-peer") {
        return Err(bad_request(format!("only the type add-peer has a limit, not {kind:?}")));
    }
    let rate = if limit.rate.get() < UNLIMITED { limit.rate.get() } else { 0 };
    core.cluster_settings([(SettingName::MoveRate, rate)].into()).await?;
    Ok(json!("The limit is set."))
}
