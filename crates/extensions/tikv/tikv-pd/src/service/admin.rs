//! The routes for the cluster's settings, its safe points and its timestamps.

use std::sync::Arc;

use quorate_tikv_placement::{SafePoints, SettingName};
use quorate_tikv_proto::LOGICAL_BITS;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{PdError, agent::Core};

/// Timestamps are moved further ahead only by force, as in PD.
const UNFORCED_JUMP_MS_MAX: u64 = 24 * 3_600_000;

/// A setting's new value; a time in milliseconds.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SettingChange {
    name: String,
    value: u64,
}

pub(super) async fn settings(
    core: &Arc<Core>,
    change: Option<SettingChange>,
) -> Result<Value, PdError> {
    let named = |SettingChange { name, value }| {
        let found = SettingName::ALL.into_iter().find(|it| it.flag() == name);
        found.map(|name| (name, value)).ok_or_else(|| {
            let names = SettingName::ALL.map(SettingName::flag).join(", ");
            PdError::Invalid(format!("{name:?} is not a setting; expected one of {names}"))
        })
    };
    let change = change.map(named).transpose()?;
    let values = core.cluster_settings(change.into_iter().collect()).await?.into_iter();
    let rows = values.map(
        |(name, value)| json!({ "name": name.flag(), "value": value, "text": name.text(value) }),
    );
    Ok(json!({ "settings": rows.collect::<Value>() }))
}

/// PD's `gc/safepoint`.
pub(super) fn safe_points(core: &Core, gc: &SafePoints) -> Value {
    let now_s = core.proven_seconds();
    let live = gc.services.iter().filter(|(_, claim)| claim.expires_s > now_s);
    let services = live.map(|(name, claim)| {
        json!({
            "service_id": String::from_utf8_lossy(name),
            "expired_at": i64::try_from(claim.expires_s).unwrap_or(i64::MAX),
            "safe_point": claim.point,
        })
    });
    json!({
        "service_gc_safe_points": services.collect::<Value>(),
        "min_service_gc_safe_point": gc.lowest_service(now_s).map_or(0, |(_, claim)| claim.point),
        "gc_safe_point": gc.announced,
    })
}

/// Ends the claim that [`safe_points`] lists under `name`.
pub(super) async fn release(core: &Arc<Core>, name: &[u8]) -> Result<Value, PdError> {
    let gc = core.safe_points().await?;
    let name = String::from_utf8_lossy(name);
    let service = gc.services.into_keys().find(|it| String::from_utf8_lossy(it) == name);
    let unknown = || PdError::Invalid(format!("no service {name:?} holds a safe point"));
    Ok(safe_points(core, &core.hold_safe_point(service.ok_or_else(unknown)?, 0, 0).await?))
}

/// The body of `quorate/safe-points/release`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ServiceName {
    pub(super) service_id: String,
}

/// The body of PD's `admin/reset-ts`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TimestampFloor {
    tso: String,
    #[serde(default, rename = "force-use-larger")]
    is_forced: bool,
}

/// Makes all later timestamps greater than the given one.
pub(super) async fn reset_ts(core: &Arc<Core>, floor: TimestampFloor) -> Result<Value, PdError> {
    let TimestampFloor { tso, is_forced } = floor;
    let floor: u64 =
        tso.parse().map_err(|_| PdError::Invalid(format!("{tso:?} is not a timestamp")))?;
    let now = core.timestamps(1).await?;
    if !is_forced && (floor < now || (floor - now) >> LOGICAL_BITS > UNFORCED_JUMP_MS_MAX) {
        return Err(PdError::Invalid(format!(
            "{floor} is not within a day after the current timestamp {now}: set force-use-larger"
        )));
    }
    if floor >= now {
        core.skip_timestamps(floor).await?;
    }
    Ok(json!("Reset ts successfully."))
}
