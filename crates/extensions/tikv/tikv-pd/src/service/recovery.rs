//! The route of `quorate ctl store recover`: `GET` plans, and `POST` also takes steps.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use http::request::Parts;
use quorate_tikv_placement::{KEYSPACES_MAX, check_keyspace_name};
use quorate_tikv_proto::hex;
use quorate_tikv_region::{PLACEMENT_REGION, RecoveredRange, RecoverySource};
use serde_json::{Value, json};

use super::{
    request::{Failure, parameter, parse},
    routes::{self, HttpRoute},
};
use crate::{
    PdError,
    agent::{Core, RecoveryOutcome, RecoveryRequest},
};

/// A request of this route to a member whose store is missing.
#[derive(Debug)]
pub struct TotalRecovery {
    /// The stores that the operator calls lost.
    pub lost: BTreeSet<u32>,
    /// Whether the stores are given up, or only listed.
    pub acts: bool,
}

impl TotalRecovery {
    /// `None` unless it is a valid request of this route.
    pub fn of(head: &Parts) -> Option<Self> {
        let (route, _) = routes::find(head).ok()?;
        let acts = route == HttpRoute::Recover;
        let lost = lost_stores(head).ok()?;
        (acts || route == HttpRoute::PlanRecovery).then_some(Self { lost, acts })
    }

    /// The answer while there is no plan yet.
    pub fn waiting(why: &str) -> Value {
        json!({ "state": "waiting", "why": why })
    }

    /// The plan of the member that lacks `store`. It knows no regions, so it has one range.
    pub fn plan(store: u32, survivors: &BTreeSet<u32>, retires: &BTreeSet<u32>) -> Value {
        let (source, loss) = if survivors.is_empty() {
            ("nothing", "all keys and keyspaces of TiKV's API, which only a restore brings back")
        } else {
            let loss = "all that reached only lost stores. Without --yes, a surviving store's \
                        address in --endpoints lists that by region";
            ("survivor", loss)
        };
        let all = json!({
            "region": null,
            "is_placement": false,
            "start_key": "",
            "end_key": "",
            "store": survivors.first().unwrap_or(&store),
            "source": source,
            "may_lose": loss,
        });
        json!({ "state": "planned", "survivors": survivors, "retires": retires, "ranges": [all] })
    }
}

pub(super) fn lost_stores(head: &Parts) -> Result<BTreeSet<u32>, Failure> {
    parameter(head, "lost").unwrap_or_default().split_terminator(',').map(parse).collect()
}

/// The plan as it was before this call's steps, or why there is none yet.
pub(super) async fn recover(core: &Arc<Core>, request: &RecoveryRequest) -> Result<Value, PdError> {
    let RecoveryOutcome { survivors, retires, plan } = match core.recover(request).await {
        Err(PdError::Unavailable(why)) => return Ok(json!({ "state": "waiting", "why": why })),
        outcome => outcome?,
    };
    if let Some(region) = plan.waits_for.first().filter(|_| plan.steps.is_empty()) {
        let why = format!("a replica of region {region} has to catch up first");
        return Ok(json!({ "state": "waiting", "why": why }));
    }
    Ok(json!({
        "state": if plan.is_empty() { "whole" } else { "planned" },
        "survivors": survivors,
        "retires": retires,
        "ranges": plan.ranges.iter().map(range).collect::<Value>(),
    }))
}

/// Parses a list such as `1:payroll,2:guests`.
pub(super) fn keyspace_names(list: Option<&str>) -> Result<BTreeMap<u32, String>, PdError> {
    let mut names = BTreeMap::new();
    for item in list.unwrap_or_default().split_terminator(',') {
        let invalid = |why: &str| PdError::Invalid(format!("the keyspace {item:?}: {why}"));
        let (id, name) = item.split_once(':').ok_or_else(|| invalid("write ID:NAME"))?;
        let id = id.parse().ok().filter(|id| (1..=KEYSPACES_MAX).contains(id));
        let id = id.ok_or_else(|| invalid(&format!("an id is from 1 to {KEYSPACES_MAX}")))?;
        check_keyspace_name(name).map_err(|why| invalid(&why))?;
        if names.values().any(|other| other == name) || names.insert(id, name.to_owned()).is_some()
        {
            return Err(invalid("give each id and each name once"));
        }
    }
    Ok(names)
}

fn range(range: &RecoveredRange) -> Value {
    let is_placement = range.region == Some(PLACEMENT_REGION);
    let (source, loss) = match range.source {
        RecoverySource::Survivor if is_placement => {
            ("survivor", "changes of keyspaces and settings that reached only lost stores")
        }
        RecoverySource::Survivor => ("survivor", "writes that reached only lost stores"),
        RecoverySource::Damaged => {
            ("damaged", "writes that this replica lacks, and keys that it cannot read")
        }
        RecoverySource::Outdated => ("outdated", "all writes since a split or a merge"),
        RecoverySource::Nothing if is_placement => {
            ("nothing", "the names and settings of keyspaces, whose data stays")
        }
        RecoverySource::Nothing => ("nothing", "all its data, which only a restore brings back"),
    };
    json!({
        "region": range.region,
        "is_placement": is_placement,
        "start_key": hex::encode(&range.start),
        "end_key": hex::encode(&range.end),
        "store": range.store,
        "source": source,
        "may_lose": loss,
    })
}
