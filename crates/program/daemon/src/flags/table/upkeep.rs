//! The flags for watching a member and keeping it in order.

use std::time::Duration;

use quorate_cli_common::flags::values::{self, ValueError};
use quorate_etcd_api::metrics::Reporting;

use super::{Effect, Flag, Kind};
use crate::flags::{
    settings::Draft,
    upkeep::{COMPACTION_CHECK, INITIAL_CHECK},
};

pub(super) const OLD_NAME: &str = "The same, by its name before etcd 3.6.";

pub(super) const fn flag(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    set: fn(&mut Draft, &str) -> Result<(), ValueError>,
    help: &'static str,
) -> Flag {
    Flag { name, default, kind, effect: Effect::Set(set, help) }
}

/// By subject.
pub(super) const FLAGS: &[Flag] = &[
    flag(
        "metrics",
        Kind::Text,
        "'basic'",
        metrics,
        "'basic', or 'extensive' for a histogram of each gRPC method's time.",
    ),
    flag(
        "warning-unary-request-duration",
        Kind::Duration,
        "'300ms'",
        slow_request,
        "A call that takes longer is logged.",
    ),
    flag(
        "experimental-warning-unary-request-duration",
        Kind::Duration,
        "'300ms'",
        slow_request,
        OLD_NAME,
    ),
    flag(
        "warning-apply-duration",
        Kind::Duration,
        "'100ms'",
        slow_apply,
        "A batch of commands that takes longer to apply is logged.",
    ),
    flag("experimental-warning-apply-duration", Kind::Duration, "'100ms'", slow_apply, OLD_NAME),
    flag(
        "enable-log-rotation",
        Kind::Bool,
        "'false'",
        rotates,
        "The file in --log-outputs is rotated.",
    ),
    flag(
        "log-rotation-config-json",
        Kind::Text,
        "'{\"maxsize\": 100}'",
        rotation,
        "How: maxsize (MiB), maxage (days), maxbackups, compress.",
    ),
    flag(
        "corrupt-check-time",
        Kind::Duration,
        "'0s'",
        history_interval,
        "How often the leader compares the members' histories; 0: never.",
    ),
    flag("experimental-corrupt-check-time", Kind::Duration, "'0s'", history_interval, OLD_NAME),
    flag(
        "compact-hash-check-time",
        Kind::Duration,
        "'1m'",
        compaction_interval,
        "How often it compares their last compaction, with the feature gate CompactHashCheck.",
    ),
    flag(
        "experimental-compact-hash-check-time",
        Kind::Duration,
        "'1m'",
        compaction_interval,
        OLD_NAME,
    ),
    flag(
        "bootstrap-defrag-threshold-megabytes",
        Kind::Text,
        "'0'",
        start_defragment,
        "Defragment after the start if so much of the file is free; 0: don't.",
    ),
    flag(
        "experimental-bootstrap-defrag-threshold-megabytes",
        Kind::Text,
        "'0'",
        start_defragment,
        OLD_NAME,
    ),
    flag(
        "auto-defrag",
        Kind::Bool,
        "'true'",
        auto_defragment,
        "Give space back to the disk without being asked (Quorate's own flag).",
    ),
    flag(
        "wal-dir",
        Kind::Text,
        "''",
        wal_dir,
        "Where etcd's log is read when its directory is taken over. Quorate's own lies in --data-dir.",
    ),
    flag(
        "strict-reconfig-check",
        Kind::Bool,
        "'true' under the name etcd, else 'false'",
        strict_reconfig,
        "Add and remove members only while a majority has been connected for 4.5 s. A change that costs the majority is always refused.",
    ),
    flag(
        "feature-gates",
        Kind::Text,
        "''",
        feature_gates,
        "Name=true,Name=false. InitialCorruptCheck and CompactHashCheck can be switched; etcd's others are accepted.",
    ),
    flag(
        "experimental-initial-corrupt-check",
        Kind::Bool,
        "'false'",
        initial_check,
        "The feature gate InitialCorruptCheck, as it was set before etcd 3.6.",
    ),
    flag(
        "experimental-compact-hash-check-enabled",
        Kind::Bool,
        "'false'",
        compaction_check,
        "The feature gate CompactHashCheck, likewise.",
    ),
];

#[expect(clippy::unnecessary_wraps, reason = "as every flag")]
fn metrics(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.reporting.is_extensive = match value {
        "basic" => false,
        "extensive" => true,
        _ => {
            draft.warnings.push(format!("--metrics {value:?} is taken as basic, as in etcd"));
            false
        }
    };
    Ok(())
}

fn slow_request(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.reporting.slow_request = duration_or(value, Reporting::default().slow_request)?;
    Ok(())
}

fn slow_apply(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.reporting.slow_apply = duration_or(value, Reporting::default().slow_apply)?;
    Ok(())
}

fn rotates(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.log.rotates = values::boolean(value)?;
    Ok(())
}

fn rotation(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.log.rotation =
        serde_json::from_str(&value.to_lowercase()).map_err(|error| error.to_string())?;
    Ok(())
}

fn history_interval(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.history_interval = values::duration(value)?;
    Ok(())
}

fn compaction_interval(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.compaction_interval = values::duration(value)?;
    Ok(())
}

fn auto_defragment(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.defragments_unasked = values::boolean(value)?;
    Ok(())
}

#[expect(clippy::unnecessary_wraps, reason = "as every flag")]
fn wal_dir(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    if !value.is_empty() {
        draft.warnings.push(
            "--wal-dir is only read to import etcd's data: the log lies inside of --data-dir"
                .to_owned(),
        );
        draft.upkeep.etcd_wal_dir = Some(value.into());
    }
    Ok(())
}

fn start_defragment(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.start_defragment_bytes = values::number::<u64>(value)?.saturating_mul(1 << 20);
    Ok(())
}

fn strict_reconfig(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.changes_need_connections = values::boolean(value)?;
    Ok(())
}

fn feature_gates(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    let mut gates: Vec<_> =
        value.split(',').map(str::trim).filter(|gate| !gate.is_empty()).collect();
    // A gate that is named is stronger than its stage.
    gates.sort_by_key(|gate| !gate.starts_with("All"));
    for gate in gates {
        let (name, is_on) =
            gate.split_once('=').ok_or_else(|| format!("missing bool value for {gate}"))?;
        draft.switch_gate(name.trim(), values::boolean(is_on.trim())?)?;
    }
    Ok(())
}

fn initial_check(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.switch_gate(INITIAL_CHECK, values::boolean(value)?)
}

fn compaction_check(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.switch_gate(COMPACTION_CHECK, values::boolean(value)?)
}

/// Zero stands for the default.
fn duration_or(value: &str, default: Duration) -> Result<Duration, ValueError> {
    values::duration(value).map(|given| if given.is_zero() { default } else { given })
}
