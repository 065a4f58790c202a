//! The changes of settings that lower safety, and so need `--force`.

use std::time::Duration;

use anyhow::anyhow;
use quorate_cli_common::CliError;
use quorate_etcd_kv::AutoCompaction;

/// A first retention below this leaves no time to notice a mistake and undo it.
const SAFE_AGE: Duration = Duration::from_hours(1);
/// The same in revisions.
const SAFE_REVISIONS: i64 = 1_000;
/// A store that is down for a day is lost rather than in maintenance.
const SAFE_DOWN_TIME_MS: u64 = 24 * 3_600_000;

/// Refuses a change that has a `risk`, unless it is forced.
pub(super) fn confirm(risk: Option<&str>, is_forced: bool) -> Result<(), CliError> {
    match risk {
        Some(risk) if !is_forced => Err(anyhow!("{risk}: confirm with --force").into()),
        Some(_) | None => Ok(()),
    }
}

/// The risk of a change of automatic compaction.
pub(super) fn of_retention(before: AutoCompaction, after: AutoCompaction) -> Option<&'static str> {
    use AutoCompaction::{Off, Periodic, Revision};
    let keeps_less = match (before, after) {
        (_, Off | Revision(0)) => false,
        (Periodic(before), Periodic(after)) => after < before,
        (Revision(before @ 1..), Revision(after)) => after < before,
        (_, Periodic(after)) => after < SAFE_AGE,
        (_, Revision(after)) => after < SAFE_REVISIONS,
    };
    keeps_less.then_some("a shorter retention deletes history that undo and lagging watches need")
}

/// The risk of a change of one of placement's settings.
pub(super) fn of_placement(name: &str, before: u64, after: u64) -> Option<&'static str> {
    match name {
        "tikv-replicas" => (after < before).then_some(
            "a lower number deletes replicas of every region, so each region survives fewer \
                 losses",
        ),
        "tikv-gc-life-time" => (after < before)
            .then_some("a shorter life time deletes versions that running transactions may need"),
        "tikv-store-down-time" => (after > before.max(SAFE_DOWN_TIME_MS))
            .then_some("a lost store's regions would lack a replica for over a day"),
        "tikv-region-split-size" | "tikv-move-rate" | "tikv-snapshot-rate" | "tikv-raw-splits" => {
            None
        }
        _ => Some("this release does not know whether that change is safe"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_is_risky_if_it_shrinks_or_begins_short() {
        use AutoCompaction::{Off, Revision};
        let minutes = |count| AutoCompaction::Periodic(Duration::from_mins(count));
        for (before, safe, risky) in [
            (Off, [minutes(60), Off], minutes(59)),
            (minutes(5), [minutes(5), minutes(6)], minutes(4)),
            (minutes(600), [minutes(600), Off], minutes(599)),
            (Revision(0), [Revision(1_000), Revision(0)], Revision(999)),
            (Revision(24), [Revision(24), Revision(0)], Revision(23)),
        ] {
            assert_eq!(safe.map(|after| of_retention(before, after)), [None; 2], "{before:?}");
            let risk = of_retention(before, risky);
            assert!(confirm(risk, false).is_err() && confirm(risk, true).is_ok(), "{before:?}");
        }
    }

    #[test]
    fn fewer_copies_fewer_versions_and_late_repair_are_risky() {
        let day = 86_400_000;
        for (name, before, safe, risky) in [
            ("tikv-replicas", 3, 3, 2),
            ("tikv-gc-life-time", 9, 9, 8),
            ("tikv-store-down-time", 9, day, day + 1),
            ("tikv-store-down-time", 3 * day, 2 * day, 4 * day),
        ] {
            assert_eq!(of_placement(name, before, safe), None, "{name}");
            assert!(of_placement(name, before, risky).is_some(), "{name}");
        }
        assert_eq!(of_placement("tikv-move-rate", 9, 1), None);
        assert!(of_placement("tikv-of-a-later-release", 1, 2).is_some());
    }
}
