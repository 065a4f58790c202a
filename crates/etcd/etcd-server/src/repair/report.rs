//! Tells the operator of damage in the state.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use quorate_duties::{
    HealthFinding,
    Severity::{Critical, Note, Warning},
    codes::damage::FILE_DAMAGED,
};

use crate::shared::Shared;

/// How long damage is still reported after its repair.
const REPAIR_REPORTED: Duration = Duration::from_hours(24);

/// The damage that is being repaired, with its effect and the way out.
pub(crate) fn describe(shared: &Shared) -> Option<String> {
    let damage = shared.state.reader.load().damage().filter(|_| shared.state.is_repaired())?;
    let effect = if shared.damage.is_stalled.load(Relaxed) {
        "This member applies no entries until that is repaired"
    } else {
        "Reads of those keys fail at this member"
    };
    let remedy = if shared.damage.is_stuck.load(Relaxed) {
        "No other member has sent them. Keep the data directory, and start a member that has them; \
         it is then asked again. If there is none, restore a backup with `quorate backup restore`; \
         `quorate backup save --data-dir DIR --allow-incomplete` makes one of the other keys"
    } else {
        "It is fetching them from another member"
    };
    Some(format!("Some keys of the state are damaged: {damage}. {effect}. {remedy}."))
}

/// The finding for damage that is being repaired, or was lately.
pub(crate) fn finding(shared: &Shared) -> Option<HealthFinding> {
    if let Some(what) = describe(shared) {
        let severity = if shared.damage.is_stuck.load(Relaxed) { Critical } else { Warning };
        return Some(FILE_DAMAGED.finding(severity, what));
    }
    let (at, damage) = shared.damage.repaired.lock().clone()?;
    let what = format!("The member has repaired damage in its state: {damage}.");
    (shared.host.clock.elapsed(at) < REPAIR_REPORTED).then(|| FILE_DAMAGED.finding(Note, what))
}
